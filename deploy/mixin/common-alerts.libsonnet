// The alerts that clusters and agents in observe mode have in common. `nodes(range)` returns the queries of the agents' counters.
function(c, nodes) {
  alert(name, severity, wait, expr, summary, description):: {
    alert: name,
    // With a final newline it is rendered as a block of YAML, without escapes.
    expr: std.rstripChars(expr, '\n') + '\n',
    [if wait != null then 'for']: wait,
    labels: { severity: severity },
    annotations: { summary: summary, description: description },
  },
  // The template of the qualified name of the object in a label, as commands take it.
  qualified(label):: '{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.%s }}' % label,
  local alert = self.alert,
  local rate = nodes('5m').rate,
  local quantile = nodes('5m').quantile,
  // A service of a cluster, or a workload of another engine.
  local workload = 'node, namespace, workload, stack, service',
  local whose = '{{ $labels.workload }}%s on {{ $labels.node }}' % self.qualified('service'),

  telemetry: [
    alert(
      'WarrenProbeEventsLost', 'warning', '5m',
      // Each upgrade of a busy node loses a few for these reasons.
      rate('warren_probe_events_lost_total', 'node, probe, reason', ', reason!~"reload|abandoned|frames_missed"') + ' > 0',
      'Probes lose events',
      'The {{ $labels.probe }} probe on {{ $labels.node }} loses {{ $value | humanize }} events a second ({{ $labels.reason }}).',
    ),
    alert(
      'WarrenExportFails', 'warning', '10m',
      |||
        rate(warren_otlp_exports_total{result="failure"}[10m]) > 0
          unless on (instance, signal) rate(warren_otlp_exports_total{result="success"}[10m]) > 0
      |||,
      'Telemetry does not reach the collector',
      'The OTLP collector has accepted no {{ $labels.signal }} of {{ $labels.instance }} for ten minutes.',
    ),
  ],

  containers: [
    alert(
      'WarrenDiskFills', 'warning', '5m',
      'max by (%s, path) (warren_container_disk_usage_ratio{%s}) > %g' % [workload, c.measuredSelector, c.diskUsed],
      'A disk is nearly full',
      'The file system at {{ $labels.path }} of ' + whose + ' is {{ $value | humanizePercentage }} full.',
    ),
    alert(
      'WarrenOomKills', 'warning', null,
      nodes('15m').increase('warren_container_oom_kills_total', workload) + ' > 0',
      'Processes run out of memory',
      'The kernel killed {{ $value | humanize }} processes of ' + whose + ' in 15 minutes. Their containers may still run.',
    ),
    alert(
      'WarrenStartSlow', 'warning', '10m',
      quantile(0.99, 'warren_container_start_duration_seconds', 'node') + ' >= %g' % c.startSlow,
      'Containers start slowly',
      'On {{ $labels.node }} one in a hundred container starts takes {{ $value | humanizeDuration }}, from the runtime to the first instruction of the container.',
    ),
    alert(
      'WarrenSigtermIgnored', 'info', null,
      nodes('1h').increase('warren_container_sigterm_ignored_total', workload) + ' > 0',
      'Containers ignore their stop signal',
      '{{ $value | humanize }} containers of ' + whose + ' had no handler for the stop signal and ran until SIGKILL. An init process (--init) or `exec` in the entrypoint script helps.',
    ),
  ],

  dns: [
    alert(
      'WarrenDnsFails', 'warning', '5m',
      // What follows `or` is for agents of earlier versions.
      |||
        (%(lookups)s
          or %(failures)s)
        / (%(queries)s
          - %(misses)s
          or %(queries)s) > %(share)g
      ||| % {
        lookups: rate('warren_dns_lookup_failures_total', workload, ', reason!="nxdomain"'),
        failures: rate('warren_dns_failures_total', workload, ', reason!="nxdomain"'),
        queries: rate('warren_dns_queries_total', workload),
        misses: rate('warren_dns_search_misses_total', workload),
        share: c.dnsFailing,
      },
      'DNS queries fail',
      '{{ $value | humanizePercentage }} of the DNS queries of ' + whose + ' get no answer, or an error.',
    ),
    alert(
      'WarrenDnsNameFails', 'info', null,
      // Many addresses have no name.
      nodes('15m').increase('warren_dns_name_failures_total', workload + ', name, reason', ', name!~"(in-addr|ip6).arpa"')
      + ' > %g' % c.dnsNameFailures,
      'A name does not resolve',
      '{{ $value | humanize }} queries of ' + whose + ' for {{ $labels.name }} failed in 15 minutes ({{ $labels.reason }}).',
    ),
    alert(
      'WarrenDnsSlow', 'warning', '10m',
      quantile(0.99, 'warren_dns_query_duration_seconds', workload) + ' >= %g' % c.dnsSlow,
      'DNS answers are slow',
      'One in a hundred DNS answers for ' + whose + ' takes {{ $value | humanizeDuration }}.',
    ),
  ],

  local connects(filter='') = rate('warren_tcp_connects_total', workload + ', peer', filter),
  // In other protocols, a message may expect no response.
  local requests(filter='') = rate('warren_tcp_requests_total', workload + ', peer', ', protocol!~"tls|other", peer!="localhost"' + filter),
  connections: [
    alert(
      'WarrenConnectionsFail', 'warning', '5m',
      // Clients try ::1 and then 127.0.0.1, so up to half of their attempts fail although all is well.
      '%s\n  / %s > %g\n  unless %s\n  / %s < 0.6' % [
        connects(', result!="established"'),
        connects(),
        c.connectsFailing,
        connects(', result!="established", peer="localhost"'),
        connects(', peer="localhost"'),
      ],
      'TCP connections fail',
      '{{ $value | humanizePercentage }} of the connections of ' + whose + ' to {{ $labels.peer }} are not established.',
    ),
    alert(
      'WarrenRequestsFail', 'warning', '5m',
      '%s\n  / %s > %g' % [requests(', result=~"failed|unanswered"'), requests(), c.requestsFailing],
      'Requests to a peer fail',
      '{{ $value | humanizePercentage }} of the requests of ' + whose + ' to {{ $labels.peer }} fail or get no answer.',
    ),
  ],

  waiting: [
    alert(
      'WarrenCpuThrottled', 'info', '15m',
      // Periods pass only while a container runs, so their share alone can be high for one that is nearly idle.
      '%s\n  / %s > %g\n  and %s > %g' % [
        rate('warren_container_cpu_throttled_periods_total', workload),
        rate('warren_container_cpu_periods_total', workload),
        c.periodsThrottled,
        rate('warren_container_cpu_throttled_seconds_total', workload),
        c.throttled,
      ],
      'Containers reach their CPU limit',
      whose + ' is throttled in {{ $value | humanizePercentage }} of the periods in which it runs.',
    ),
    alert(
      'WarrenCpuContended', 'info', '15m',
      rate('warren_container_preempted_seconds_total', workload + ', by') + ' > %g' % c.preempted,
      'Containers wait for a CPU',
      'Threads of ' + whose + ' wait {{ $value | humanizeDuration }} a second behind {{ $labels.by }}.',
    ),
    alert(
      'WarrenPressure', 'info', '15m',
      rate('warren_container_pressure_seconds_total', workload + ', resource', ', resource!="cpu"') + ' > %g' % c.pressure,
      'Containers wait for memory or I/O',
      'Containers of ' + whose + ' wait {{ $value | humanizeDuration }} a second for {{ $labels.resource }}.',
    ),
  ],
}
