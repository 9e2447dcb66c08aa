// The alerts of a cluster.
{
  local c = $._config,
  local promql = import 'promql.libsonnet',
  local managers(range) = promql.managers(c.managerSelector, range),
  local nodes(range) = promql.relayed(c.nodeSelector, range, c.managerLabels),
  local common = (import 'common-alerts.libsonnet')(c, nodes),
  local alert = common.alert,
  local qualified = { [label]: common.qualified(label) for label in ['service', 'backend', 'name'] },
  local responses(filter='') = nodes('5m').rate('warren_ingress_responses_total', 'host, stack, backend', filter),
  local abandoned = nodes('5m').rate('warren_ingress_abandoned_requests_total', 'host, stack, backend'),

  // Nodes that are meant to be out of service, by the label `node`: drained ones, and those that have just begun a reboot.
  local shuttingDown(offset='') = 'max by (node) (warren_node_condition{%s, condition="shutting_down"}%s == 1)' % [c.managerSelector, offset],
  local inMaintenance = '(max by (node) (warren_node_availability{%s, availability="drained"})\n  or (%s unless %s))' % [
    c.managerSelector,
    shuttingDown(),
    shuttingDown(' offset ' + c.rebootTime),
  ],
  local nodesInMaintenance = 'label_replace(%s, "name", "$1", "node", "(.+)")' % inMaintenance,
  // An agent that is down has no series, so its node is the one that it had last.
  local agentsInMaintenance = '(last_over_time(warren_probes_absent{%s}[1d]) and on (node) %s)' % [c.agentSelector, inMaintenance],

  // Without the leader's labels, so that an alert lasts through an election.
  local problems(filter) = 'max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{%s, %s})' % [c.managerSelector, filter],
  local problem = '{{ $labels.kind }}: {{ $labels.object }} %(name)s. `warren problems` says why, and what to do next.' % qualified,

  prometheusAlerts+:: {
    groups+: [
      {
        name: 'warren-problems',
        rules: [
          alert(
            'WarrenServiceFails', 'critical', '30s',
            problems('severity="critical", kind="requests_failing"'),
            'The requests of a service fail',
            'The requests of %(name)s fail. `warren why %(name)s` says why, and how to undo the change that came before.' % qualified,
          ),
          alert(
            'WarrenCriticalProblem', 'critical', '2m',
            '%s\n  unless on (object, name) label_replace(%s, "object", "node", "", "")' % [
              problems('severity="critical", kind!~"requests_failing|node_down"'),
              nodesInMaintenance,
            ],
            'The cluster has a critical problem',
            problem,
          ),
          alert(
            'WarrenBackupFails', 'warning', null,
            problems('severity="warning", kind=~"backup_.*"'),
            'A backup has failed, or is overdue',
            '{{ $labels.kind }}. `warren backup ls` and `warren problems` say why.',
          ),
          alert(
            'WarrenProblem', 'warning', '15m',
            // Backups, missing containers, and the other problems of nodes and managers have alerts of their own.
            '%s\n  or %s' % [
              problems('severity="warning", object!~"node|manager", kind!~"backup_.*|service_degraded"'),
              problems('severity="warning", kind=~"node_unsteady|manager_behind"'),
            ],
            'The cluster has a lasting problem',
            problem,
          ),
        ],
      },
      {
        name: 'warren-control-plane',
        rules: [
          alert(
            'WarrenTargetDown', 'critical', '2m',
            '%s\n  or ((%s)\n  unless on (job, instance) %s)' % [
              promql.down(c.managerSelector, c.pushSilence),
              promql.down(c.agentSelector, c.pushSilence),
              agentsInMaintenance,
            ],
            'A Warren process cannot be scraped',
            '{{ $labels.job }} on {{ $labels.instance }} has not answered for two minutes. Running containers are not affected.',
          ),
          alert(
            'WarrenNoLeader', 'critical', '1m',
            'sum(warren_raft_is_leader{%s}) == 0' % c.managerSelector,
            'The cluster has no leader',
            'Nothing is scheduled and nothing can be changed. See `warren cluster info` and /ready of the managers.',
          ),
          alert(
            'WarrenQuorumLost', 'critical', '1m',
            'warren_raft_quorum_ok{%s} == 0' % c.managerSelector,
            'Raft quorum lost',
            '{{ $labels.instance }} reaches too few of the managers.',
          ),
          alert(
            'WarrenLeaderFlaps', 'warning', null,
            'increase(warren_raft_leader_changes_total{%s}[15m]) > 3' % c.managerSelector,
            'The leader changes often',
            '{{ $value | humanize }} changes in 15 minutes. Slow disks and lossy networks are the usual causes.',
          ),
          alert(
            'WarrenLogSyncSlow', 'warning', '10m',
            managers('5m').quantile(0.99, 'warren_raft_log_sync_duration_seconds', 'instance') + ' > %g' % c.logSyncSlow,
            "A manager's disk is slow",
            'One in a hundred writes of the Raft log on {{ $labels.instance }} takes {{ $value | humanizeDuration }}.',
          ),
          alert(
            'WarrenApiFails', 'warning', '5m',
            |||
              sum by (method) (rate(warren_api_requests_total{%(s)s, status=~"INTERNAL|UNKNOWN|UNAVAILABLE|DATA_LOSS"}[5m]))
                / sum by (method) (rate(warren_api_requests_total{%(s)s}[5m])) > %(share)g
            ||| % { s: c.managerSelector, share: c.apiFailing },
            'API calls fail',
            '{{ $value | humanizePercentage }} of the calls of {{ $labels.method }} fail with server errors.',
          ),
        ],
      },
      {
        name: 'warren-nodes',
        rules: [
          alert(
            'WarrenNodeDown', 'critical', '2m',
            '(%(down)s - on () group_left () count(%(problems)s\n  and on (name) %(planned)s)\n  or %(down)s) > 0' % {
              down: 'warren_nodes_total{%s, status="down"}' % c.managerSelector,
              problems: problems('kind="node_down"'),
              planned: nodesInMaintenance,
            },
            'Nodes are down',
            '{{ $value }} nodes send no heartbeat (`warren node ls`). Their containers are started on other nodes where possible.',
          ),
          alert(
            'WarrenNodeCondition', 'warning', '2m',
            'warren_node_condition{%s} == 1\n  unless on (node) %s' % [c.managerSelector, inMaintenance],
            'A node has a problem',
            '{{ $labels.node }}: {{ $labels.condition }}. `warren node inspect {{ $labels.node }}` says why. Without containerd, disk space or its network a node is given no containers.',
          ),
          alert(
            'WarrenTelemetryStale', 'warning', '2m',
            'warren_telemetry_age_seconds{%s} > %g\n  unless on (node) %s' % [c.managerSelector, c.telemetryStale, inMaintenance],
            'A node sends no telemetry',
            'The last telemetry from {{ $labels.node }} is {{ $value | humanizeDuration }} old. Its counts arrive when it is back.',
          ),
          alert(
            'WarrenProbesDown', 'warning', '5m',
            'warren_probe_up{%s} == 0' % c.nodeSelector,
            'Kernel probes are not attached',
            'The {{ $labels.probe }} probes of {{ $labels.node }} are not attached: `warren node inspect {{ $labels.node }}` says why.',
          ),
          alert(
            'WarrenMetricOverflow', 'warning', '5m',
            'count by (instance) ({otel_metric_overflow="true", %s} or {otel_metric_overflow="true", %s}) > 0'
            % [c.managerSelector, c.agentSelector],
            'A metric has too many series',
            '{{ $labels.instance }} has too many series of a metric: the rest is added up in one series with the label otel_metric_overflow.',
          ),
          alert(
            'WarrenLogLinesLost', 'warning', null,
            'increase(warren_otlp_log_lines_total{%s, result!="exported"}[15m]) > 0' % c.agentSelector,
            'Logs of containers do not reach the collector',
            '{{ $value | humanize }} lines on {{ $labels.instance }} were {{ $labels.result }} in 15 minutes.',
          ),
        ] + common.telemetry,
      },
      {
        name: 'warren-containers',
        rules: [
          alert(
            'WarrenContainersPending', 'warning', '5m',
            'warren_scheduling_pending{%s} > 0' % c.managerSelector,
            'Containers cannot be scheduled',
            '{{ $value }} containers are pending. `warren cluster health` names their services and what each node lacks.',
          ),
          alert(
            'WarrenServiceShort', 'warning', '5m',
            |||
              sum without (state) (warren_service_containers{%(s)s, state=~"ready|completed"})
                < on (instance, stack, service) group_left () warren_service_containers{%(s)s, state="desired"}
            ||| % { s: c.managerSelector },
            'A service has too few containers',
            '%(service)s has had only {{ $value }} ready containers for five minutes. `warren service ps %(service)s` says why.' % qualified,
          ),
          alert(
            'WarrenContainersRestart', 'warning', null,
            managers('15m').increase('warren_container_restarts_total', 'stack, service') + ' > 5',
            'A service keeps failing',
            'Containers of %(service)s ended and were replaced {{ $value | humanize }} times in 15 minutes. `warren why %(service)s` says why.' % qualified,
          ),
          alert(
            'WarrenOutOfMemory', 'warning', null,
            managers('15m').increase('warren_container_out_of_memory_total', 'stack, service') + ' > 0',
            'Containers run out of memory',
            'The kernel killed {{ $value | humanize }} containers of %(service)s in 15 minutes: raise their memory limit, or reduce their memory use.' % qualified,
          ),
        ] + common.containers,
      },
      {
        name: 'warren-ingress',
        rules: [
          alert(
            'WarrenIngressFails', 'warning', '5m',
            '%s\n  / %s > %g' % [responses(', code=~"5.."'), responses(), c.ingressFailing],
            'HTTP requests fail',
            '{{ $value | humanizePercentage }} of the requests for {{ $labels.host }} that %(backend)s answers get a status of 500 or more.' % qualified,
          ),
          alert(
            'WarrenIngressUnanswered', 'critical', '2m',
            // More than one a minute, so that a single visitor of a quiet site does not set it off.
            '%s\n  / %s > %g\n  and %s > 0.02' % [abandoned, responses(), c.ingressFailing, abandoned],
            'HTTP requests get no answer',
            '{{ $value | humanizePercentage }} of the requests for {{ $labels.host }} are abandoned because %(backend)s does not answer. `warren why %(backend)s` says why.' % qualified,
          ),
          alert(
            'WarrenIngressUnavailable', 'critical', '2m',
            |||
              %(unavailable)s > 0
                unless on (stack, backend) label_replace(warren_service_containers{%(m)s, state="ready"} > 0, "backend", "$1", "service", "(.+)")
            ||| % { unavailable: responses(', code="503"'), m: c.managerSelector },
            'A site has no ready container',
            'Requests for {{ $labels.host }} get status 503: %(backend)s has no ready container. `warren service ps %(backend)s` says why.' % qualified,
          ),
          alert(
            'WarrenCertificateExpires', 'warning', null,
            // Automatic renewal begins after two thirds of the lifetime.
            |||
              warren_certificate_expiry_timestamp_seconds{%(s)s} - time()
                < clamp_max(warren_certificate_lifetime_seconds{%(s)s} / 4, 7 * 86400)
            ||| % { s: c.managerSelector },
            'A certificate expires soon',
            'The certificate in secret %(name)s expires in {{ $value | humanizeDuration }}. `warren certificate ls` and `warren ingress ls` say why it was not renewed.' % qualified,
          ),
        ],
      },
      { name: 'warren-dns', rules: common.dns },
      { name: 'warren-connections', rules: common.connections },
      { name: 'warren-waiting', rules: common.waiting },
    ],
  },
}
