// The dashboard for `warren-agent observe` on nodes of Kubernetes, Docker or Podman, without managers.
{
  local c = $._config,
  local g = import 'grafana.libsonnet',
  local promql = import 'promql.libsonnet',
  local targets = import 'targets.libsonnet',
  local graph = g.graph,

  local node = '%s, node=~"$node"' % c.measuredSelector,
  local ofNodes(range) = promql.agents(node, range),
  local ofWorkloads(range) = ofNodes(range) { scope:: ', namespace=~"$namespace", workload=~"$workload"' },
  local nodes = targets(ofNodes, ['node']),
  local workloads = targets(ofWorkloads, ['namespace', 'workload']),
  local common = (import 'common-panels.libsonnet')(workloads, workloads),

  local recent = ofWorkloads('15m'),
  local down = promql.down(c.agentSelector, c.pushSilence),
  // The sum of a counter over the last 15 minutes.
  local recently(metric, filter='') = '%s\n  or %s' % [recent.count(metric, '', ', container!="pause"' + filter), recent.zero],

  local rows = [
    {
      title: 'Is anything wrong?',
      panels: [
        g.alarm(
          'Agents down', 'count(%s)\n  or 0 * count(up{%s})' % [down, c.agentSelector], 'red', 'no agents',
          'An agent that cannot load its probes exits and does not respond: its log has the reason.'
        ),
        g.alarm('Error exits, 15 min', recently('warren_container_exits_total', ', reason=~"error|oom"'), 'orange', 'no data'),
        g.alarm('Failed starts, 15 min', recently('warren_container_start_failures_total'), 'orange', 'no data'),
        g.alarm('OOM kills, 15 min', recently('warren_container_oom_kills_total'), 'orange', 'no data'),
        graph('Failing requests', 'percentunit', [common.failingShare], 'Share of the requests that failed, or got no answer.'),
        graph(
          'Failing connections', 'percentunit',
          [workloads.share('warren_tcp_connects_total', ', result!="established", peer!="localhost"', 'warren_tcp_connects_total')],
          'Share of the connections that a workload could not open. A workload without containers shows here, at its clients.'
        ),
      ],
    },
    { title: 'Workloads', panels: common.services },
    { title: 'Timed in the kernel', panels: common.timings },
    { title: 'Containers', panels: common.containers },
    { title: 'Names', panels: common.dns },
  ] + common.rows + [
    {
      title: 'Probes and agents',
      panels: [
        graph('Attached probes', 'short', [g.target('sum by (probe) (warren_probe_up{%s})' % node, '{{probe}}')], 'Number of nodes.'),
        graph('Missing probes', 'short', [nodes.gauge('warren_probes_absent', ['reason'])], '1 while the eBPF programs of a node are not loaded.'),
      ] + common.probes(nodes) + common.processes([c.agentSelector]),
    },
  ],

  // Each workload that has containers or DNS queries.
  local measured(selector) = '{__name__=~"warren_container_start_duration_seconds(_count)?|warren_dns_queries_total", %s}' % selector,

  grafanaDashboards+:: {
    'warren-agent.json': g.dashboard(c.agentDashboardUid, 'Warren agents', c.dashboardRefresh, [
      g.variable('node', 'label_values(warren_probe_up{%s}, node)' % c.agentSelector),
      // Containers of Docker have no namespace.
      g.variable('namespace', 'label_values(%s, namespace)' % measured(node), '.*'),
      g.variable('workload', 'label_values(%s, workload)' % measured(node + ', namespace=~"$namespace"'), '.*'),
    ], rows),
  },
}
