// The dashboard for `warren-agent observe` on nodes of Kubernetes, Docker or Podman, without managers.
{
  local c = $._config,
  local g = import 'grafana.libsonnet',
  local target = g.target,
  local graph = g.graph,
  local stat = g.stat,

  local node = '%s, node=~"$node"' % c.measuredSelector,
  local agents(range='$__rate_interval') = (import 'promql.libsonnet').agents(node, range),
  local down = (import 'promql.libsonnet').down(c.agentSelector, c.pushSilence),
  local rate = agents().rate,
  local increase = agents().increase,
  local workload = ', namespace=~"$namespace", workload=~"$workload"',
  // Without the sandboxes of Kubernetes pods.
  local container = workload + ', container!="pause"',
  local by = 'namespace, workload',
  local legend = '{{namespace}} {{workload}}',
  local common = (import 'common-panels.libsonnet')(agents(), workload, by, legend),

  // A node can have hundreds of workloads.
  local highest(expr) = 'topk(10, %s)' % expr,
  local slowest(metric, filter) = [target(highest(agents().quantile(0.99, metric, by, filter)), legend)],
  local total(metric, filter) = increase(metric, '', filter),
  local orZero(expr) = '%s or vector(0)' % expr,

  local rows = [
    {
      title: 'Nodes',
      panels: [
        stat('Agents', 'short', [
          target('count(up{%s} unless on (job, instance) (%s)) or vector(0)' % [c.agentSelector, down], 'scraped'),
          target(orZero('count(%s)' % down), 'not responding'),
        ], 'An agent that cannot load its probes exits and does not respond: its log has the reason.'),
        stat('Workloads', 'short', [
          target('count(count by (%s) (warren_container_start_duration_seconds_count{%s}))' % [by, node + container], 'workloads'),
        ], 'Workloads that have had a container in the last two hours.'),
        stat('OOM kills in one hour', 'short', [
          target(orZero(agents('1h').increase('warren_container_exits_total', '', container + ', reason="oom"')), 'containers'),
        ]),
        stat('DNS failures', 'percentunit', [
          // A comparison drops the NaN of a time without queries.
          target(orZero('%s / (%s - %s) >= 0' % [
            total('warren_dns_lookup_failures_total', workload + ', reason!="nxdomain"'),
            total('warren_dns_queries_total', workload),
            total('warren_dns_search_misses_total', workload),
          ]), 'queries'),
        ], 'Share of the DNS queries without an answer, or with an error other than NXDOMAIN.'),
      ],
    },
    {
      title: 'Containers, by workload',
      panels: [
        graph(
          o.title, 's', slowest('warren_container_%s_duration_seconds' % o.name, container), o.description + ' The ten slowest workloads.'
        )
        for o in [
          { name: 'create', title: 'Create, p99', description: "Time of the OCI runtime's create command." },
          { name: 'start', title: 'Start, p99', description: "Time from the OCI runtime's start command to the first instruction of the container's process." },
          { name: 'stop', title: 'Stop, p99', description: 'From the first stop signal to the end of the last process.' },
        ]
      ] + [
        graph('Exits', 'cps', [target(highest(rate('warren_container_exits_total', by + ', reason', container)), legend + ' {{reason}}')]),
        graph('OOM kills', 'short', [
          target(increase('warren_container_exits_total', by, container + ', reason="oom"'), legend),
        ], 'Containers that the kernel killed because they were out of memory.'),
        graph('Failed starts', 'cps', [
          target(rate('warren_container_start_failures_total', by + ', reason', container), legend + ' {{reason}}'),
        ]),
        graph('Slow stops', 'cps', [
          target(rate('warren_container_sigterm_ignored_total', by, container), legend + ' signal ignored'),
          target(rate('warren_container_stop_escalations_total', by, container), legend + ' killed'),
        ]),
        graph('CPU usage', 'percentunit', [target(highest(rate('warren_container_cpu_seconds_total', by, container)), legend)]),
        graph('Working set', 'bytes', [
          target(highest('sum by (%s) (warren_container_memory_bytes{%s, kind="working_set"})' % [by, node + container]), legend),
        ]),
      ],
    },
    {
      title: 'DNS, by workload',
      panels: [
        graph('DNS queries', 'reqps', [target(highest(rate('warren_dns_queries_total', by, workload)), legend)]),
        graph('DNS duration, p99', 's', slowest('warren_dns_query_duration_seconds', workload), 'The ten slowest workloads.'),
        graph('Failed DNS queries', 'reqps', [
          target(highest(rate('warren_dns_lookup_failures_total', by + ', reason', workload)), legend + ' {{reason}}'),
        ]),
        graph('DNS retransmissions', 'pps', [target(rate('warren_dns_retransmits_total', 'node'), '{{node}}')]),
      ] + common.names,
    },
  ] + common.rows + [
    {
      title: 'Probes and agents',
      panels: [
        graph('Attached probes', 'short', [target('sum by (probe) (warren_probe_up{%s})' % node, '{{probe}}')], 'Number of nodes.'),
        graph('Missing probes', 'short', [
          target('sum by (node, reason) (warren_probes_absent{%s})' % node, '{{node}} {{reason}}'),
        ], '1 while the eBPF programs of a node are not loaded, with the reason; otherwise 0 and the reason none.'),
        graph('Lost by probes', 'cps', [
          target(rate('warren_probe_events_lost_total', 'node, probe, reason'), '{{node}} {{probe}} {{reason}}'),
        ]),
        graph('Memory', 'bytes', [target('process_resident_memory_bytes{%s}' % c.agentSelector, '{{instance}}')]),
        graph('CPU', 'percentunit', [target('rate(process_cpu_seconds_total{%s}[$__rate_interval])' % c.agentSelector, '{{instance}}')]),
      ],
    },
  ],

  // Each workload that has containers or DNS queries.
  local measured(selector) = '{__name__=~"warren_container_start_duration_seconds_count|warren_dns_queries_total", %s}' % selector,

  grafanaDashboards+:: {
    'warren-agent.json': g.dashboard(c.agentDashboardUid, 'Warren agents', c.dashboardRefresh, [
      g.variable('node', 'label_values(warren_probe_up{%s}, node)' % c.agentSelector),
      // Containers of Docker have no namespace.
      g.variable('namespace', 'label_values(%s, namespace)' % measured(node), '.*'),
      g.variable('workload', 'label_values(%s, workload)' % measured(node + ', namespace=~"$namespace"'), '.*'),
    ], rows),
  },
}
