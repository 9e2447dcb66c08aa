{
  local c = $._config,
  local g = import 'grafana.libsonnet',
  local target = g.target,
  local graph = g.graph,
  local stat = g.stat,
  local promql = import 'promql.libsonnet',
  local quantiles(q, metric, by, legend) = [target(q.quantile(phi, metric, by), 'p%d %s' % [phi * 100, legend]) for phi in [0.5, 0.99]],

  local node = '%s, node=~"$node"' % c.nodeSelector,
  local manager = c.managerSelector,
  local nodes = promql.relayed(node, '$__rate_interval', c.managerLabels, c.dashboardStep),
  local stack = ', stack=~"$stack"',
  local services = nodes { scope:: stack },
  local managers = promql.managers(manager, '$__rate_interval'),

  // A service of a cluster, or a workload of another engine: labels that a series lacks are empty.
  local workload = 'namespace, workload, stack, service',
  local workloadLegend = '{{namespace}}{{stack}} {{workload}}{{service}}',
  local common = (import 'common-panels.libsonnet')(services, '', workload, workloadLegend),

  local rows = [
    {
      title: 'Cluster',
      panels: [
        stat('Nodes', 'short', [target('sum by (status) (warren_nodes_total{%s})' % manager, '{{status}}')]),
        stat('Services', 'short', [target('max(warren_services_total{%s})' % manager, 'services')]),
        stat('Containers', 'short', [target('sum by (state) (warren_containers_total{%s})' % manager, '{{state}}')]),
        stat('Pending containers', 'short', [target('max(warren_scheduling_pending{%s})' % manager, 'pending')]),
      ],
    },
    {
      title: 'Containers, timed in the kernel',
      panels: [
        graph(
          o.title, 's', quantiles(nodes, 'warren_container_%s_duration_seconds' % o.name, 'node', '{{node}}'), o.description
        )
        for o in [
          { name: 'create', title: 'Create', description: "Time of the OCI runtime's create command." },
          { name: 'start', title: 'Start', description: "Time from the OCI runtime's start command to the first instruction of the container's process." },
          { name: 'stop', title: 'Stop', description: 'From the first stop signal to the end of the last process.' },
        ]
      ] + [
        graph('Phases, median', 's', [
          target('histogram_quantile(0.5, sum by (phase, le) (rate(warren_container_phase_duration_seconds_bucket{%s}[$__rate_interval])))' % node, '{{phase}}'),
        ], 'Time of each phase of starting a container.'),
        graph('Container exits', 'cps', [
          target(nodes.rate('warren_container_exits_total', 'reason'), '{{reason}}'),
          target(nodes.rate('warren_container_start_failures_total', 'reason'), 'failed {{reason}}'),
        ]),
        graph('Slow stops', 'cps', [
          target(nodes.rate('warren_container_sigterm_ignored_total', 'node'), 'signal ignored, {{node}}'),
          target(nodes.rate('warren_container_stop_escalations_total', 'node'), 'killed, {{node}}'),
        ]),
        graph('Container restarts', 'cps', [target(managers.rate('warren_container_restarts_total', 'stack, service', stack), '{{stack}} {{service}}')]),
        graph('Scheduling latency', 's', quantiles(managers, 'warren_scheduling_latency_seconds', 'instance', '')),
      ],
    },
    {
      title: 'Containers, by workload',
      panels: [
        graph('Start', 's', quantiles(services, 'warren_container_start_duration_seconds', workload, workloadLegend)),
        graph('Stop', 's', quantiles(services, 'warren_container_stop_duration_seconds', workload, workloadLegend)),
        graph('Failures', 'cps', [
          target(services.rate('warren_container_exits_total', workload + ', reason', ', reason=~"error|oom"'), workloadLegend + ' {{reason}}'),
          target(services.rate('warren_container_start_failures_total', workload), workloadLegend + ' not started'),
        ]),
        graph('Stop signal ignored', 'cps', [
          target(services.rate('warren_container_sigterm_ignored_total', workload), workloadLegend),
        ], 'These containers are killed after the stop timeout.'),
      ],
    },
    {
      title: 'Ingress',
      panels: [
        graph('HTTP requests', 'reqps', [target(services.rate('warren_ingress_requests_total', 'host, stack, backend'), '{{host}} {{stack}} {{backend}}')]),
        graph('HTTP duration', 's', quantiles(services, 'warren_ingress_request_duration_seconds', 'host, stack, backend', '{{host}} {{stack}} {{backend}}')),
        graph('HTTP errors', 'short', [
          target(services.increase('warren_ingress_responses_total', 'host, stack, backend, code', ', code=~"[45].."'), '{{host}} {{stack}} {{backend}} {{code}}'),
        ]),
        graph(
          'Time to respond', 's', quantiles(services, 'warren_ingress_upstream_duration_seconds', 'host, stack, backend', '{{host}} {{stack}} {{backend}}'),
          'Time until the container begins to respond, without the transfer to the client.'
        ),
        graph('Avoided containers', 'short', [
          target('sum by (node, stack, service) (1 - warren_ingress_backend_up{%s, node=~"$node"%s})' % [c.agentSelector, stack], '{{stack}} {{service}}, from {{node}}'),
        ], 'Ready containers that get no requests from the ingress of a node, because it could not reach them or they did not respond in time.'),
        graph('HTTP connections', 'short', [target('sum by (node, state) (warren_ingress_connections{%s})' % node, '{{node}} {{state}}')]),
        graph('Certificates expire in', 's', [
          target('min by (stack, name) (warren_certificate_expiry_timestamp_seconds{%s}) - time()' % (manager + stack), '{{stack}} {{name}}'),
        ]),
        graph('Certificate requests', 'short', [
          target('sum by (result) (warren_acme_operations_total{%s})' % manager, '{{result}}'),
        ], 'Requests to the ACME server since the managers started.'),
      ],
    },
    {
      title: 'DNS, seen in the kernel',
      panels: [
        graph('Queries', 'reqps', [target(services.rate('warren_dns_queries_total', workload + ', rcode'), workloadLegend + ' {{rcode}}')]),
        graph('Duration', 's', quantiles(services, 'warren_dns_query_duration_seconds', workload, workloadLegend)),
        graph('Failures', 'reqps', [target(services.rate('warren_dns_lookup_failures_total', workload + ', reason'), workloadLegend + ' {{reason}}')]),
        graph('Retransmissions', 'pps', [
          target(nodes.rate('warren_dns_retransmits_total', 'node'), 'retransmitted, {{node}}'),
          target(nodes.rate('warren_dns_unmatched_responses_total', 'node'), 'unmatched, {{node}}'),
        ]),
      ] + common.names,
    },
  ] + common.rows + [
    {
      title: 'Control plane',
      panels: [
        graph('API calls', 'reqps', [target(managers.rate('warren_api_requests_total', 'method, status'), '{{method}} {{status}}')]),
        graph('API duration, p99', 's', [
          target('histogram_quantile(0.99, sum by (method, le) (rate(warren_api_request_duration_seconds_bucket{%s}[$__rate_interval])))' % manager, '{{method}}'),
        ]),
        graph('Commit', 's', quantiles(managers, 'warren_raft_commit_duration_seconds', 'instance', '{{instance}}'), 'From proposal to reply.'),
        graph('Log sync', 's', quantiles(managers, 'warren_raft_log_sync_duration_seconds', 'instance', '{{instance}}'), 'Time to write the Raft log to the disk.'),
        graph('Raft log', 'short', [
          target('warren_raft_log_index{%s}' % manager, 'last, {{instance}}'),
          target('warren_raft_applied_index{%s}' % manager, 'applied, {{instance}}'),
        ]),
        graph('Leader and sessions', 'short', [
          target('warren_raft_is_leader{%s}' % manager, 'leads, {{instance}}'),
          target('warren_agent_sessions{%s}' % manager, 'sessions, {{instance}}'),
        ]),
      ],
    },
    {
      title: 'Warren itself',
      panels: [
        graph('Memory', 'bytes', [
          target('process_resident_memory_bytes{%s}' % s, '{{job}} {{instance}}')
          for s in [manager, c.agentSelector]
        ]),
        graph('CPU', 'percentunit', [
          target('rate(process_cpu_seconds_total{%s}[$__rate_interval])' % s, '{{job}} {{instance}}')
          for s in [manager, c.agentSelector]
        ]),
        graph('Lost by probes', 'cps', [
          target(nodes.rate('warren_probe_events_lost_total', 'node, probe, reason'), '{{node}} {{probe}} {{reason}}'),
        ]),
        graph('Age of telemetry', 's', [target('warren_telemetry_age_seconds{%s}' % manager, '{{node}}')]),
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
