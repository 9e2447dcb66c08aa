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
    // The other series count with the first of `changes` that they have.
    local growth(series, by, changes) =
      local missedScrapes = 'min by (%(owner)s) (count_over_time(%(witness)s[%(range)s])) - on (%(owner)s) group_right () count_over_time(%(series)s[%(range)s])'
                            % { owner: owner, witness: '%s{%s}' % [witness, selector], series: series, range: range };
      std.join('\n', [
        'sum by (%s) (' % by,
        '  ' + q.merge(series),
        '    unless ' + q.merge('%s offset %s' % [series, range]),
        '    and %s > 0' % q.merge(missedScrapes),
      ] + ['  or ' + change for change in changes] + [')']),

    increase(metric, by, filter='')::
      local series = q.series(metric, filter);
      growth(series, by, ['increase(%s)' % q.samples(series)]),

    // Whole events. `increase` extrapolates, and makes 1.33 of one, so it is only for series that were reset or have ended.
    count(metric, by, filter='')::
      local series = q.series(metric, filter);
      growth(series, by, [
        '%s - %s >= 0' % [q.merge(series), q.merge('%s offset %s' % [series, range])],
        'round(increase(%s))' % q.samples(series),
      ]),

    local rateOf(metric, by, filter) = 'sum by (%s) (rate(%s[%s]))' % [by, q.series(metric, filter), range],
    local native(phi, metric, by, filter) = 'histogram_quantile(%g, %s)' % [phi, rateOf(metric, by, filter)],

    // A store has a histogram as a native one, as classic buckets, or as both. The native one is finer.
    quantile(phi, metric, by, filter='')::
      '(%s\n  or histogram_quantile(%g, %s))' % [native(phi, metric, by, filter), phi, rateOf(metric + '_bucket', by + ', le', filter)],

    // The median of a native histogram, else the mean; the label `statistic` says which. A median of classic buckets would be
    // a guess: with --metrics-lean, the first one holds all DNS answers below 2 ms.
    typical(metric, by, filter='')::
      'label_replace(%s, "statistic", "median", "", "")\n  or ignoring (statistic) label_replace(%s / %s, "statistic", "mean", "", "")' % [
        native(0.5, metric, by, filter),
        rateOf(metric + '_sum', by, filter),
        rateOf(metric + '_count', by, filter),
      ],

    // One series with the value 0, while the store has data of these processes.
    zero:: '0 * count(%s{%s})' % [witness, selector],
  },

  // Adds the label `machine` to the series of processes: the hostname of one that pushes, whose `instance` is an ID, else the
  // scraped address. Prometheus has the hostname in target_info, VictoriaMetrics in each series.
  withMachine(expr)::
    local hostnames = 'topk by (job, instance) (1, target_info{host_name!=""})';
    local joined = '(%s) * on (job, instance) group_left (host_name) %s\n  or on (job, instance) (%s)' % [expr, hostnames, expr];
    'label_replace(label_replace(%s, "machine", "$1", "instance", "(.*)"), "machine", "$1", "host_name", "(.+)")' % joined,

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
