// The panels that both dashboards have. `q` has the queries of the agents' counters; `filter` selects workloads, and the labels `by`
// identify one.
function(q, filter, by, legend) {
  local g = import 'grafana.libsonnet',
  local graph = g.graph,
  // The ten highest results of a query, by workload and further labels.
  local highest(query, metric, labels=[], only='') = [g.target(
    'topk(10, %s)' % query(metric, std.join(', ', [by] + labels), filter + only),
    std.join(' ', [legend] + ['{{%s}}' % label for label in labels]),
  )],
  local p99(metric, by, filter) = q.quantile(0.99, metric, by, filter),

  names: [
    graph('Failing names', 'short', highest(q.increase, 'warren_dns_name_failures_total', ['name', 'reason'])),
    graph(
      'Search-list misses', 'reqps', highest(q.rate, 'warren_dns_search_misses_total'),
      'NXDOMAIN answers that were only a step through the search list. They cost time, but are not failures.'
    ),
  ],

  rows: [
    {
      title: 'TCP connections, by workload and peer',
      panels: [
        graph('Connections', 'cps', highest(q.rate, 'warren_tcp_connects_total', ['peer'], ', result="established"')),
        graph('Failed connections', 'short', highest(q.increase, 'warren_tcp_connects_total', ['peer', 'result'], ', result!="established"')),
        graph('Time to connect, p99', 's', highest(p99, 'warren_tcp_connect_duration_seconds', ['peer'])),
        graph('TCP retransmissions', 'pps', highest(q.rate, 'warren_tcp_retransmits_total', ['peer'])),
        graph('Traffic', 'Bps', highest(q.rate, 'warren_tcp_bytes_total', ['peer', 'direction'])),
      ],
    },
    {
      title: 'Requests, by workload',
      panels: [
        graph('Requests served', 'reqps', highest(q.rate, 'warren_container_requests_total', ['protocol'])),
        graph('Failures of requests served', 'short', highest(q.increase, 'warren_container_requests_total', ['result'], ', result=~"failed|unanswered"')),
        graph('Time to respond, p99', 's', highest(p99, 'warren_container_request_duration_seconds')),
        graph('Requests to peers', 'reqps', highest(q.rate, 'warren_tcp_requests_total', ['peer', 'protocol'])),
        graph('Failures of requests to peers', 'short', highest(q.increase, 'warren_tcp_requests_total', ['peer', 'result'], ', result=~"failed|unanswered"')),
        graph('Response time of peers, p99', 's', highest(p99, 'warren_tcp_request_duration_seconds', ['peer'])),
      ],
    },
    {
      title: 'Waiting, by workload',
      panels: [
        graph('CPU throttling', 's', highest(q.rate, 'warren_container_cpu_throttled_seconds_total'), 'Time at the CPU limit, per second.'),
        graph('Run-queue delay, p99', 's', highest(p99, 'warren_container_runqueue_delay_seconds')),
        graph(
          'Waiting for a CPU', 's', highest(q.rate, 'warren_container_preempted_seconds_total', ['by']),
          'Time per second that threads of the first workload waited while the second had the CPU.'
        ),
        graph('Pressure', 's', highest(q.rate, 'warren_container_pressure_seconds_total', ['resource']), 'Time stalled, per second.'),
        graph('OOM kills of processes', 'short', highest(q.increase, 'warren_container_oom_kills_total')),
      ],
    },
  ],
}
