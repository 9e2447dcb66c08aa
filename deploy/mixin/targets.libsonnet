// The queries of graphs, for one source of series. `source(range)` returns its queries, as promql.libsonnet makes them. `owner` has
// the labels that identify what a series is about, like a workload. Each function takes further labels, and further matchers.
function(source, owner) {
  local g = import 'grafana.libsonnet',
  local q = source('$__rate_interval'),
  local by(labels) = std.join(', ', owner + labels),

  of(expr, labels=[], suffix=''):: g.highest(expr, owner + labels, q.zero, suffix),

  gauge(metric, labels=[], filter=''):: self.of('sum by (%s) (%s)' % [by(labels), q.series(metric, filter)], labels),
  rate(metric, labels=[], filter=''):: self.of(q.rate(metric, by(labels), filter), labels),
  // For `bars`.
  count(metric, labels=[], filter='', suffix=''):: self.of(source('$__interval').count(metric, by(labels), filter), labels, suffix),
  // The share that the counter `part`, with a filter, has of the counter `whole`.
  share(part, filter, whole, suffix=''):: self.of('%s\n  / %s' % [q.rate(part, by([]), filter), q.rate(whole, by([]))], [], suffix),

  p99(metric, labels=[], filter=''):: self.of(q.quantile(0.99, metric, by(labels), filter), labels, 'p99'),
  typical(metric, labels=[], filter=''):: self.of(q.typical(metric, by(labels), filter), labels + ['statistic']),
  times(metric, filter=''):: [self.typical(metric, [], filter), self.p99(metric, [], filter)],
}
