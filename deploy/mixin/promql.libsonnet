// Queries of counters that are right across changes of leader, and for new series: docs/adr/0034-queries-follow-the-node.md.
// Each function returns the queries for one source of series. `filter` has further matchers, each after a comma.
{
  // Counters of the scraped processes. Every scrape has the metric `witness`, for each combination of the labels `owner`.
  local scraped(selector, range, witness, owner) = {
    local q = self,
    // A filter for all queries, by labels that the witness does not have.
    scope:: '',
    series(metric, filter=''):: '%s{%s%s}' % [metric, selector, q.scope + filter],
    merge(expr):: expr,
    samples(series):: '%s[%s]' % [series, range],

    rate(metric, by, filter=''):: 'sum by (%s) (rate(%s))' % [by, q.samples(q.series(metric, filter))],

    // A series that began within the range counts with its whole value, if a scrape has lacked it: otherwise only the scrapes began.
    increase(metric, by, filter='')::
      local series = q.series(metric, filter);
      local missedScrapes = 'min by (%(owner)s) (count_over_time(%(witness)s[%(range)s])) - on (%(owner)s) group_right () count_over_time(%(series)s[%(range)s])'
                            % { owner: owner, witness: '%s{%s}' % [witness, selector], series: series, range: range };
      std.join('\n', [
        'sum by (%s) (' % by,
        '  ' + q.merge(series),
        '    unless ' + q.merge('%s offset %s' % [series, range]),
        '    and %s > 0' % q.merge(missedScrapes),
        '  or increase(%s)' % q.samples(series),
        ')',
      ]),

    // Classic buckets: they are there whatever the server makes of native ones.
    quantile(phi, metric, by, filter='')::
      'histogram_quantile(%g, sum by (%s, le) (rate(%s[%s])))' % [phi, by, q.series(metric + '_bucket', filter), range],
  },

  // The processes that do not answer, and those that have stopped pushing within the last hour.
  down(selector, silence)::
    local pushed(range) = 'max by (job, instance) (max_over_time(up{%s, via="otlp"}[%s]))' % [selector, range];
    'up{%s} == 0\n  or (%s\n    unless %s)' % [selector, pushed('1h'), pushed(silence)],

  managers(selector, range):: scraped(selector, range, 'warren_raft_is_leader', 'instance'),
  // With --otlp-resources, each workload is an instance of its own.
  agents(selector, range):: scraped(selector, range, 'warren_probe_up', 'node'),

  // The agents' counters as the leaders export them, joined to one series at intervals of `step` (default: that of rules).
  relayed(selector, range, managerLabels, step=''):: scraped(selector, range, 'warren_probe_up', 'instance, node') {
    merge(expr):: 'max without (%s) (%s)' % [managerLabels, expr],
    samples(series):: '%s[%s:%s]' % [self.merge(series), range, step],
  },
}
