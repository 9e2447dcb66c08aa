// The alerts for `warren-agent observe`, without managers.
{
  local c = $._config,
  local promql = import 'promql.libsonnet',
  local agents(range) = promql.agents(c.measuredSelector, range),
  local common = (import 'common-alerts.libsonnet')(c, agents),
  local alert = common.alert,
  // Without the sandboxes of Kubernetes pods.
  local containers(metric, filter='', by='') = agents('15m').increase(metric, 'namespace, workload' + by, ', container!="pause"' + filter),

  prometheusAgentAlerts+:: {
    groups+: [
      {
        name: 'warren-agents',
        rules: [
          alert(
            'WarrenTargetDown', 'critical', '2m',
            promql.down(c.agentSelector, c.pushSilence),
            'An agent cannot be scraped',
            '{{ $labels.instance }} has not answered for two minutes. Running containers are not affected.',
          ),
          alert(
            'WarrenProbesDown', 'warning', '5m',
            'warren_probe_up{%s} == 0' % c.agentSelector,
            'Kernel probes are not attached',
            "The {{ $labels.probe }} probes of {{ $labels.node }} are not attached: the agent's log says why.",
          ),
          alert(
            'WarrenWorkloadOverflow', 'info', null,
            agents('1h').increase('warren_workload_overflows_total', 'node') + ' > 0',
            'A node has too many workloads',
            'Containers on {{ $labels.node }} are measured as the workload `other`: raise --max-workloads.',
          ),
        ] + common.telemetry,
      },
      {
        name: 'warren-workloads',
        rules: [
          alert(
            'WarrenContainersRestart', 'warning', null,
            // Many programs exit with an error code when they are stopped.
            'sum by (namespace, workload) (%s\nunless %s - %s < 3) > 5' % [
              containers('warren_container_exits_total', ', reason=~"error|oom"', by=', container'),
              containers('warren_container_exits_total', by=', container'),
              containers('warren_container_stop_duration_seconds_count', by=', container'),
            ],
            'A workload keeps failing',
            '{{ $value | humanize }} containers of {{ $labels.workload }} failed in 15 minutes.',
          ),
          alert(
            'WarrenContainersStopped', 'warning', null,
            // A rollout stops each container once, and a scale-down starts none. Many rollouts start as many pods.
            '%(stops)s >= 5\nand %(starts)s >= 5\nand %(stops)s >= 3 * %(running)s\nunless 2 * %(pods)s >= max by (namespace, workload) (%(each)s)' % {
              stops: containers('warren_container_stop_duration_seconds_count'),
              starts: containers('warren_container_start_duration_seconds_count'),
              pods: agents('15m').increase('warren_container_start_duration_seconds_count', 'namespace, workload', ', container="pause"'),
              each: containers('warren_container_start_duration_seconds_count', by=', container'),
              running: 'sum by (namespace, workload) (max_over_time(warren_workload_containers{%s, container!="pause"}[15m]))' % c.measuredSelector,
            },
            'Containers are stopped and started again and again',
            'Containers of {{ $labels.workload }} were stopped {{ $value | humanize }} times in 15 minutes and started again, as when a liveness probe fails.',
          ),
          alert(
            'WarrenOutOfMemory', 'warning', null,
            containers('warren_container_exits_total', ', reason="oom"') + ' > 0',
            'Containers run out of memory',
            'The kernel killed {{ $value | humanize }} containers of {{ $labels.workload }} in 15 minutes: raise their memory limit, or reduce their memory use.',
          ),
          alert(
            'WarrenStartFails', 'warning', null,
            containers('warren_container_start_failures_total') + ' > 2',
            'Containers do not start',
            'The runtime failed to start {{ $value | humanize }} containers of {{ $labels.workload }} in 15 minutes.',
          ),
        ] + common.containers + common.dns + common.connections + common.waiting,
      },
    ],
  },
}
