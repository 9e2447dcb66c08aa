# Rendered from deploy/mixin: `cargo xtask mixin`.
groups:
- name: "warren-agents"
  rules:
  - alert: "WarrenTargetDown"
    annotations:
      description: "{{ $labels.instance }} has not answered for two minutes. Running containers are not affected."
      summary: "An agent cannot be scraped"
    expr: |
      up{job="warren-agent"} == 0
        or (max by (job, instance) (max_over_time(up{job="warren-agent", via="otlp"}[1h]))
          unless max by (job, instance) (max_over_time(up{job="warren-agent", via="otlp"}[3m])))
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenProbesDown"
    annotations:
      description: "The {{ $labels.probe }} probes of {{ $labels.node }} are not attached: the agent's log says why."
      summary: "Kernel probes are not attached"
    expr: |
      warren_probe_up{job="warren-agent"} == 0
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenWorkloadOverflow"
    annotations:
      description: "Containers on {{ $labels.node }} are measured as the workload `other`: raise --max-workloads."
      summary: "A node has too many workloads"
    expr: |
      sum by (node) (
        warren_workload_overflows_total{job!="warren-manager"}
          unless warren_workload_overflows_total{job!="warren-manager"} offset 1h
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[1h])) - on (node) group_right () count_over_time(warren_workload_overflows_total{job!="warren-manager"}[1h]) > 0
        or increase(warren_workload_overflows_total{job!="warren-manager"}[1h])
      ) > 0
    labels:
      severity: "info"
  - alert: "WarrenProbeEventsLost"
    annotations:
      description: "The {{ $labels.probe }} probe on {{ $labels.node }} loses {{ $value | humanize }} events a second ({{ $labels.reason }})."
      summary: "Probes lose events"
    expr: |
      sum by (node, probe, reason) (rate(warren_probe_events_lost_total{job!="warren-manager", reason!~"reload|abandoned|frames_missed"}[5m])) > 0
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenExportFails"
    annotations:
      description: "The OTLP collector has accepted no {{ $labels.signal }} of {{ $labels.instance }} for ten minutes."
      summary: "Telemetry does not reach the collector"
    expr: |
      rate(warren_otlp_exports_total{result="failure"}[10m]) > 0
        unless on (instance, signal) rate(warren_otlp_exports_total{result="success"}[10m]) > 0
    for: "10m"
    labels:
      severity: "warning"
- name: "warren-workloads"
  rules:
  - alert: "WarrenContainersRestart"
    annotations:
      description: "{{ $value | humanize }} containers of {{ $labels.workload }} failed in 15 minutes."
      summary: "A workload keeps failing"
    expr: |
      sum by (namespace, workload) (sum by (namespace, workload, container) (
        warren_container_exits_total{job!="warren-manager", container!="pause", reason=~"error|oom"}
          unless warren_container_exits_total{job!="warren-manager", container!="pause", reason=~"error|oom"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_exits_total{job!="warren-manager", container!="pause", reason=~"error|oom"}[15m]) > 0
        or increase(warren_container_exits_total{job!="warren-manager", container!="pause", reason=~"error|oom"}[15m])
      )
      unless sum by (namespace, workload, container) (
        warren_container_exits_total{job!="warren-manager", container!="pause"}
          unless warren_container_exits_total{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_exits_total{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_exits_total{job!="warren-manager", container!="pause"}[15m])
      ) - sum by (namespace, workload, container) (
        warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}
          unless warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m])
      ) < 3) > 5
    labels:
      severity: "warning"
  - alert: "WarrenContainersStopped"
    annotations:
      description: "Containers of {{ $labels.workload }} were stopped {{ $value | humanize }} times in 15 minutes and started again, as when a liveness probe fails."
      summary: "Containers are stopped and started again and again"
    expr: |
      sum by (namespace, workload) (
        warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}
          unless warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m])
      ) >= 5
      and sum by (namespace, workload) (
        warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}
          unless warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}[15m])
      ) >= 5
      and sum by (namespace, workload) (
        warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}
          unless warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_stop_duration_seconds_count{job!="warren-manager", container!="pause"}[15m])
      ) >= 3 * sum by (namespace, workload) (max_over_time(warren_workload_containers{job!="warren-manager", container!="pause"}[15m]))
      unless 2 * sum by (namespace, workload) (
        warren_container_start_duration_seconds_count{job!="warren-manager", container="pause"}
          unless warren_container_start_duration_seconds_count{job!="warren-manager", container="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_start_duration_seconds_count{job!="warren-manager", container="pause"}[15m]) > 0
        or increase(warren_container_start_duration_seconds_count{job!="warren-manager", container="pause"}[15m])
      ) >= max by (namespace, workload) (sum by (namespace, workload, container) (
        warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}
          unless warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_start_duration_seconds_count{job!="warren-manager", container!="pause"}[15m])
      ))
    labels:
      severity: "warning"
  - alert: "WarrenOutOfMemory"
    annotations:
      description: "The kernel killed {{ $value | humanize }} containers of {{ $labels.workload }} in 15 minutes: raise their memory limit, or reduce their memory use."
      summary: "Containers run out of memory"
    expr: |
      sum by (namespace, workload) (
        warren_container_exits_total{job!="warren-manager", container!="pause", reason="oom"}
          unless warren_container_exits_total{job!="warren-manager", container!="pause", reason="oom"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_exits_total{job!="warren-manager", container!="pause", reason="oom"}[15m]) > 0
        or increase(warren_container_exits_total{job!="warren-manager", container!="pause", reason="oom"}[15m])
      ) > 0
    labels:
      severity: "warning"
  - alert: "WarrenStartFails"
    annotations:
      description: "The runtime failed to start {{ $value | humanize }} containers of {{ $labels.workload }} in 15 minutes."
      summary: "Containers do not start"
    expr: |
      sum by (namespace, workload) (
        warren_container_start_failures_total{job!="warren-manager", container!="pause"}
          unless warren_container_start_failures_total{job!="warren-manager", container!="pause"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_start_failures_total{job!="warren-manager", container!="pause"}[15m]) > 0
        or increase(warren_container_start_failures_total{job!="warren-manager", container!="pause"}[15m])
      ) > 2
    labels:
      severity: "warning"
  - alert: "WarrenDiskFills"
    annotations:
      description: "The file system at {{ $labels.path }} of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} is {{ $value | humanizePercentage }} full."
      summary: "A disk is nearly full"
    expr: |
      max by (node, namespace, workload, stack, service, path) (warren_container_disk_usage_ratio{job!="warren-manager"}) > 0.9
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenOomKills"
    annotations:
      description: "The kernel killed {{ $value | humanize }} processes of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} in 15 minutes. Their containers may still run."
      summary: "Processes run out of memory"
    expr: |
      sum by (node, namespace, workload, stack, service) (
        warren_container_oom_kills_total{job!="warren-manager"}
          unless warren_container_oom_kills_total{job!="warren-manager"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_container_oom_kills_total{job!="warren-manager"}[15m]) > 0
        or increase(warren_container_oom_kills_total{job!="warren-manager"}[15m])
      ) > 0
    labels:
      severity: "warning"
  - alert: "WarrenStartSlow"
    annotations:
      description: "On {{ $labels.node }} one in a hundred container starts takes {{ $value | humanizeDuration }}, from the runtime to the first instruction of the container."
      summary: "Containers start slowly"
    expr: |
      (histogram_quantile(0.99, sum by (node) (rate(warren_container_start_duration_seconds{job!="warren-manager"}[5m])))
        or histogram_quantile(0.99, sum by (node, le) (rate(warren_container_start_duration_seconds_bucket{job!="warren-manager"}[5m])))) >= 8
    for: "10m"
    labels:
      severity: "warning"
  - alert: "WarrenSigtermIgnored"
    annotations:
      description: "{{ $value | humanize }} containers of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} had no handler for the stop signal and ran until SIGKILL. An init process (--init) or `exec` in the entrypoint script helps."
      summary: "Containers ignore their stop signal"
    expr: |
      sum by (node, namespace, workload, stack, service) (
        warren_container_sigterm_ignored_total{job!="warren-manager"}
          unless warren_container_sigterm_ignored_total{job!="warren-manager"} offset 1h
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[1h])) - on (node) group_right () count_over_time(warren_container_sigterm_ignored_total{job!="warren-manager"}[1h]) > 0
        or increase(warren_container_sigterm_ignored_total{job!="warren-manager"}[1h])
      ) > 0
    labels:
      severity: "info"
  - alert: "WarrenDnsFails"
    annotations:
      description: "{{ $value | humanizePercentage }} of the DNS queries of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} get no answer, or an error."
      summary: "DNS queries fail"
    expr: |
      (sum by (node, namespace, workload, stack, service) (rate(warren_dns_lookup_failures_total{job!="warren-manager", reason!="nxdomain"}[5m]))
        or sum by (node, namespace, workload, stack, service) (rate(warren_dns_failures_total{job!="warren-manager", reason!="nxdomain"}[5m])))
      / (sum by (node, namespace, workload, stack, service) (rate(warren_dns_queries_total{job!="warren-manager"}[5m]))
        - sum by (node, namespace, workload, stack, service) (rate(warren_dns_search_misses_total{job!="warren-manager"}[5m]))
        or sum by (node, namespace, workload, stack, service) (rate(warren_dns_queries_total{job!="warren-manager"}[5m]))) > 0.05
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenDnsNameFails"
    annotations:
      description: "{{ $value | humanize }} queries of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} for {{ $labels.name }} failed in 15 minutes ({{ $labels.reason }})."
      summary: "A name does not resolve"
    expr: |
      sum by (node, namespace, workload, stack, service, name, reason) (
        warren_dns_name_failures_total{job!="warren-manager", name!~"(in-addr|ip6).arpa"}
          unless warren_dns_name_failures_total{job!="warren-manager", name!~"(in-addr|ip6).arpa"} offset 15m
          and min by (node) (count_over_time(warren_probe_up{job!="warren-manager"}[15m])) - on (node) group_right () count_over_time(warren_dns_name_failures_total{job!="warren-manager", name!~"(in-addr|ip6).arpa"}[15m]) > 0
        or increase(warren_dns_name_failures_total{job!="warren-manager", name!~"(in-addr|ip6).arpa"}[15m])
      ) > 10
    labels:
      severity: "info"
  - alert: "WarrenDnsSlow"
    annotations:
      description: "One in a hundred DNS answers for {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} takes {{ $value | humanizeDuration }}."
      summary: "DNS answers are slow"
    expr: |
      (histogram_quantile(0.99, sum by (node, namespace, workload, stack, service) (rate(warren_dns_query_duration_seconds{job!="warren-manager"}[5m])))
        or histogram_quantile(0.99, sum by (node, namespace, workload, stack, service, le) (rate(warren_dns_query_duration_seconds_bucket{job!="warren-manager"}[5m])))) >= 1
    for: "10m"
    labels:
      severity: "warning"
  - alert: "WarrenConnectionsFail"
    annotations:
      description: "{{ $value | humanizePercentage }} of the connections of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} to {{ $labels.peer }} are not established."
      summary: "TCP connections fail"
    expr: |
      sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_connects_total{job!="warren-manager", result!="established"}[5m]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_connects_total{job!="warren-manager"}[5m])) > 0.05
        unless sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_connects_total{job!="warren-manager", result!="established", peer="localhost"}[5m]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_connects_total{job!="warren-manager", peer="localhost"}[5m])) < 0.6
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenRequestsFail"
    annotations:
      description: "{{ $value | humanizePercentage }} of the requests of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} to {{ $labels.peer }} fail or get no answer."
      summary: "Requests to a peer fail"
    expr: |
      sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_requests_total{job!="warren-manager", protocol!~"tls|other", peer!="localhost", result=~"failed|unanswered"}[5m]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(warren_tcp_requests_total{job!="warren-manager", protocol!~"tls|other", peer!="localhost"}[5m])) > 0.05
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenCpuThrottled"
    annotations:
      description: "{{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} is throttled in {{ $value | humanizePercentage }} of the periods in which it runs."
      summary: "Containers reach their CPU limit"
    expr: |
      sum by (node, namespace, workload, stack, service) (rate(warren_container_cpu_throttled_periods_total{job!="warren-manager"}[5m]))
        / sum by (node, namespace, workload, stack, service) (rate(warren_container_cpu_periods_total{job!="warren-manager"}[5m])) > 0.25
        and sum by (node, namespace, workload, stack, service) (rate(warren_container_cpu_throttled_seconds_total{job!="warren-manager"}[5m])) > 0.05
    for: "15m"
    labels:
      severity: "info"
  - alert: "WarrenCpuContended"
    annotations:
      description: "Threads of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} wait {{ $value | humanizeDuration }} a second behind {{ $labels.by }}."
      summary: "Containers wait for a CPU"
    expr: |
      sum by (node, namespace, workload, stack, service, by) (rate(warren_container_preempted_seconds_total{job!="warren-manager"}[5m])) > 0.25
    for: "15m"
    labels:
      severity: "info"
  - alert: "WarrenPressure"
    annotations:
      description: "Containers of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} wait {{ $value | humanizeDuration }} a second for {{ $labels.resource }}."
      summary: "Containers wait for memory or I/O"
    expr: |
      sum by (node, namespace, workload, stack, service, resource) (rate(warren_container_pressure_seconds_total{job!="warren-manager", resource!="cpu"}[5m])) > 0.1
    for: "15m"
    labels:
      severity: "info"
