// The panels that both dashboards have. `workloads` and `usage` make the queries, by workload, of what the kernel counts and of what
// containers use: see targets.libsonnet.
function(workloads, usage) {
  local g = import 'grafana.libsonnet',
  local graph = g.graph,
  local bars = g.bars,
  local failed = ', result=~"failed|unanswered"',
  // The sandboxes of Kubernetes pods.
  local withoutPause = ', container!="pause"',

  failingShare: workloads.share('warren_container_requests_total', failed, 'warren_container_requests_total'),

  services: [panel { width:: 8 } for panel in [
    graph('Requests', 'reqps', [workloads.rate('warren_container_requests_total')], 'Requests that containers received from any client.'),
    bars('Errors', [workloads.count('warren_container_requests_total', ['result'], failed)], 'Requests that failed, or got no answer.'),
    graph(
      'Rejected requests', 'percentunit', [workloads.share('warren_container_requests_rejected_total', '', 'warren_container_requests_total')],
      "Share of the requests that got an HTTP status from 400 to 499, or a database's expected error. They are not among the errors."
    ),
    graph('Response time', 's', workloads.times('warren_container_request_duration_seconds')),
    graph('CPU', 'percentunit', [usage.rate('warren_container_cpu_seconds_total', [], withoutPause)], '100 % is one core.'),
    graph('Memory', 'bytes', [usage.gauge('warren_container_memory_bytes', [], withoutPause + ', kind="working_set"')], 'The working set.'),
  ]],

  local timing(title, operation, description) =
    graph(title, 's', workloads.times('warren_container_%s_duration_seconds' % operation, withoutPause), description),
  timings: [
    timing('Create', 'create', "Time of the OCI runtime's create command."),
    timing('Start', 'start', "Time from the OCI runtime's start command to the first instruction of the container's process."),
    timing('Stop', 'stop', 'Time from the first stop signal to the end of the last process.'),
    graph('DNS', 's', workloads.times('warren_dns_query_duration_seconds'), "Time from a query's first packet to its answer."),
  ],

  containers: [
    bars('Exits', [workloads.count('warren_container_exits_total', ['reason'], withoutPause)]),
    bars('Failed starts', [workloads.count('warren_container_start_failures_total', ['reason'], withoutPause)]),
    bars('Slow stops', [
      workloads.count('warren_container_sigterm_ignored_total', [], withoutPause, 'signal ignored'),
      workloads.count('warren_container_stop_escalations_total', [], withoutPause, 'killed'),
    ], 'Containers that had no handler for the stop signal, and those that were killed after the stop timeout.'),
    bars('OOM kills of processes', [workloads.count('warren_container_oom_kills_total')], 'Their containers may still run.'),
  ],

  dns: [
    graph('DNS queries', 'reqps', [workloads.rate('warren_dns_queries_total')]),
    bars('Failed DNS queries', [workloads.count('warren_dns_lookup_failures_total', ['reason'])]),
    bars('Failing names', [workloads.count('warren_dns_name_failures_total', ['name', 'reason'])]),
    graph(
      'Search-list misses', 'reqps', [workloads.rate('warren_dns_search_misses_total')],
      'NXDOMAIN answers that were only a step through the search list. They cost time, but are not failures.'
    ),
  ],

  rows: [
    {
      title: 'Peers',
      panels: [
        graph('Requests to peers', 'reqps', [workloads.rate('warren_tcp_requests_total', ['peer', 'protocol'])]),
        bars('Errors of peers', [workloads.count('warren_tcp_requests_total', ['peer', 'result'], failed)]),
        graph('Response time of peers', 's', [workloads.p99('warren_tcp_request_duration_seconds', ['peer'])]),
        graph('Traffic', 'Bps', [workloads.rate('warren_tcp_bytes_total', ['peer', 'direction'])]),
        graph('Connections', 'cps', [workloads.rate('warren_tcp_connects_total', ['peer'], ', result="established"')]),
        bars('Failed connections', [workloads.count('warren_tcp_connects_total', ['peer', 'result'], ', result!="established"')]),
        graph('Time to connect', 's', [workloads.p99('warren_tcp_connect_duration_seconds', ['peer'])]),
        graph('TCP retransmissions', 'pps', [workloads.rate('warren_tcp_retransmits_total', ['peer'])]),
      ],
    },
    {
      title: 'Waiting',
      panels: [
        graph('CPU throttling', 's', [workloads.rate('warren_container_cpu_throttled_seconds_total')], 'Time at the CPU limit, per second.'),
        graph('Run-queue delay', 's', [workloads.p99('warren_container_runqueue_delay_seconds')]),
        graph(
          'Waiting for a CPU', 's', [workloads.rate('warren_container_preempted_seconds_total', ['by'])],
          'Time per second that threads of the first workload waited while the second had the CPU.'
        ),
        graph('Pressure', 's', [workloads.rate('warren_container_pressure_seconds_total', ['resource'])], 'Time stalled, per second.'),
      ],
    },
  ],

  // `nodes` makes queries by node.
  probes(nodes):: [
    bars('DNS retransmissions', [
      nodes.count('warren_dns_retransmits_total', [], '', 'retransmitted'),
      nodes.count('warren_dns_unmatched_responses_total', [], '', 'unmatched answers'),
    ]),
    bars('Lost by probes', [nodes.count('warren_probe_events_lost_total', ['probe', 'reason'])]),
  ],

  // `selectors` has one for each job.
  processes(selectors)::
    local promql = import 'promql.libsonnet';
    local highest(expr) = [g.target('topk(10, %s)' % promql.withMachine(expr % selector), '{{job}} {{machine}}') for selector in selectors];
    [
      graph("Warren's memory", 'bytes', highest('process_resident_memory_bytes{%s}')),
      graph("Warren's CPU", 'percentunit', highest('rate(process_cpu_seconds_total{%s}[$__rate_interval])')),
    ],
}
