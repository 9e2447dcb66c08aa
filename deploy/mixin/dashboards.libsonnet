// The dashboard of a cluster.
{
  local c = $._config,
  local g = import 'grafana.libsonnet',
  local promql = import 'promql.libsonnet',
  local targets = import 'targets.libsonnet',
  local graph = g.graph,
  local bars = g.bars,

  local manager = c.managerSelector,
  local node = ', node=~"$node"',
  local stack = ', stack=~"$stack"',
  local ofManagers(range) = promql.managers(manager, range),
  local ofNodes(range) = promql.relayed(c.nodeSelector + node, range, c.managerLabels, c.dashboardStep),
  local ofServices(range) = ofNodes(range) { scope:: stack },
  // What only the agents export, and not the leader.
  local ofAgents(range) = promql.agents(c.measuredSelector + node, range) { scope:: stack },

  // A service of a cluster, or a workload of another engine: labels that a series lacks are empty.
  local workload = ['namespace', 'stack', 'workload', 'service'],
  local cluster = targets(ofManagers, []),
  local nodes = targets(ofNodes, ['node']),
  local sites = targets(ofServices, ['host', 'stack', 'backend']),
  local common = (import 'common-panels.libsonnet')(targets(ofServices, workload), targets(ofAgents, workload)),

  // Only the leader exports them.
  local problems(severity) = 'sum(warren_problems{%s, severity="%s"})\n  or 0 * sum(warren_problems{%s})' % [manager, severity, manager],
  local problemLabels = ['severity', 'object', 'stack', 'name', 'kind'],

  // A series for each manager.
  local perManager(expr, legend) = g.target(promql.withMachine(expr), '{{machine}} ' + legend),
  local managerTimes(metric) =
    local q = ofManagers('$__rate_interval');
    local by = 'job, instance, host_name';
    [perManager('(%s) > 0' % q.typical(metric, by), '{{statistic}}'), perManager('%s > 0' % q.quantile(0.99, metric, by), 'p99')],

  local rows = [
    {
      title: 'Is anything wrong?',
      panels: [
        g.alarm('Critical problems', problems('critical'), 'red', 'no leader', 'Users notice them now.'),
        g.alarm('Warnings', problems('warning'), 'orange', 'no leader'),
        g.since(
          'Problems',
          '1000 * min by (%s) (warren_problem_start_timestamp_seconds{%s})' % [std.join(', ', problemLabels), manager],
          problemLabels,
          '-',
          'Those of the whole cluster. `warren problems` has their causes, and what to do next.'
        ),
        graph('Failing requests', 'percentunit', [
          sites.share('warren_ingress_responses_total', ', code=~"5.."', 'warren_ingress_responses_total', 'at the ingress'),
          common.failingShare,
        ], 'Share of the requests that failed: of each site, and of each service.'),
      ],
    },
    { title: 'Services', panels: common.services },
    { title: 'Timed in the kernel', panels: common.timings },
    {
      title: 'Cluster',
      panels: [
        g.stat('Nodes', 'short', [g.now('sum by (status) (warren_nodes_total{%s})' % manager, '{{status}}')]),
        g.stat('Services', 'short', [g.now('max(warren_services_total{%s})' % manager, 'services')]),
        g.stat('Containers', 'short', [g.now('sum by (state) (warren_containers_total{%s})' % manager, '{{state}}')]),
        g.stat('Pending containers', 'short', [g.now('max(warren_scheduling_pending{%s})' % manager, 'pending')]),
        graph('Disks of services', 'percentunit', [
          targets(ofAgents, workload).of('max by (%s, path) (%s)' % [std.join(', ', workload), ofAgents('').series('warren_container_disk_usage_ratio')], ['path']),
        ], 'Used share of the file systems that containers have mounted for writing.'),
        bars('Backups', [cluster.count('warren_backups_total', ['result'])]),
        g.stat('Last complete backup', 'dateTimeFromNow', [
          g.now('max(warren_backup_last_success_timestamp_seconds{%s}) * 1000' % manager),
        ]) { fieldConfig+: { defaults+: { mappings: [{ type: 'value', options: { '0': { text: 'never' } } }] } } },
        graph('Certificates expire in', 's', [
          g.target('bottomk(10, min by (stack, name) (warren_certificate_expiry_timestamp_seconds{%s}) - time())' % (manager + stack), '{{stack}} {{name}}'),
        ]) { fieldConfig+: { defaults+: { noValue: 'No certificates' } } },
      ],
    },
    {
      title: 'Containers',
      panels: common.containers + [
        bars('Restarts', [cluster.count('warren_container_restarts_total', ['stack', 'service'], stack)]),
        graph('Start, by node', 's', nodes.times('warren_container_start_duration_seconds')),
        graph('Phases of a start', 's', [targets(ofNodes, ['phase']).typical('warren_container_phase_duration_seconds')]),
        graph('Scheduling latency', 's', managerTimes('warren_scheduling_latency_seconds')),
      ],
    },
    {
      title: 'Ingress',
      panels: [
        graph('HTTP requests', 'reqps', [sites.rate('warren_ingress_requests_total')]),
        bars('HTTP errors', [sites.count('warren_ingress_responses_total', ['code'], ', code=~"[45].."')]),
        graph('HTTP duration', 's', sites.times('warren_ingress_request_duration_seconds')),
        graph(
          'Time to respond', 's', sites.times('warren_ingress_upstream_duration_seconds'),
          'Time until the container begins to respond, without the transfer to the client.'
        ),
        graph('Avoided containers', 'short', [
          nodes.of('sum by (node, stack, service) (1 - %s)' % ofAgents('').series('warren_ingress_backend_up'), ['stack', 'service']),
        ], 'Ready containers that get no requests from the ingress of a node, because it could not reach them or they did not respond in time.'),
        graph('HTTP connections', 'short', [nodes.gauge('warren_ingress_connections', ['state'])]),
        bars('Certificate requests', [cluster.count('warren_acme_operations_total', ['result'])], 'Requests to the ACME server.'),
      ],
    },
    { title: 'Names', panels: common.dns },
  ] + common.rows + [
    {
      title: 'Control plane',
      panels: [
        graph('API calls', 'reqps', [cluster.rate('warren_api_requests_total', ['method', 'status'])]),
        graph('API duration', 's', [cluster.p99('warren_api_request_duration_seconds', ['method'])]),
        graph('Commit', 's', managerTimes('warren_raft_commit_duration_seconds'), 'From proposal to reply.'),
        graph('Log sync', 's', managerTimes('warren_raft_log_sync_duration_seconds'), 'Time to write the Raft log to the disk.'),
        graph('Raft log', 'short', [
          perManager('warren_raft_log_index{%s}' % manager, 'last'),
          perManager('warren_raft_applied_index{%s}' % manager, 'applied'),
        ]),
        graph('Leader and sessions', 'short', [
          perManager('warren_raft_is_leader{%s} > 0' % manager, 'leads'),
          perManager('warren_agent_sessions{%s} > 0' % manager, 'sessions'),
        ]),
      ],
    },
    {
      title: 'Warren itself',
      panels: common.processes([manager, c.agentSelector]) + common.probes(nodes) + [
        graph('Age of telemetry', 's', [cluster.gauge('warren_telemetry_age_seconds', ['node'])]),
      ],
    },
  ],

  grafanaDashboards+:: {
    'warren.json': g.dashboard(c.dashboardUid, 'Warren', c.dashboardRefresh, [
      g.variable('node', 'label_values(warren_probe_up{%s}, node)' % c.nodeSelector),
      g.variable('stack', 'label_values(warren_service_containers{%s}, stack)' % manager, '.*'),
    ], rows),
  },
}
