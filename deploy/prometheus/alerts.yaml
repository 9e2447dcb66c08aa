# Rendered from deploy/mixin: `cargo xtask mixin`.
groups:
- name: "warren-problems"
  rules:
  - alert: "WarrenServiceFails"
    annotations:
      description: "The requests of {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.name }} fail. `warren why {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.name }}` says why, and how to undo the change that came before."
      summary: "The requests of a service fail"
    expr: |
      max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", severity="critical", kind="requests_failing"})
    for: "30s"
    labels:
      severity: "critical"
  - alert: "WarrenCriticalProblem"
    annotations:
      description: "{{ $labels.kind }}: {{ $labels.object }} {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.name }}. `warren problems` says why, and what to do next."
      summary: "The cluster has a critical problem"
    expr: |
      max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", severity="critical", kind!~"requests_failing|node_down"})
        unless on (object, name) label_replace(label_replace((max by (node) (warren_node_availability{job="warren-manager", availability="drained"})
        or (max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} == 1) unless max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} offset 15m == 1))), "name", "$1", "node", "(.+)"), "object", "node", "", "")
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenBackupFails"
    annotations:
      description: "{{ $labels.kind }}. `warren backup ls` and `warren problems` say why."
      summary: "A backup has failed, or is overdue"
    expr: |
      max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", severity="warning", kind=~"backup_.*"})
    labels:
      severity: "warning"
  - alert: "WarrenProblem"
    annotations:
      description: "{{ $labels.kind }}: {{ $labels.object }} {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.name }}. `warren problems` says why, and what to do next."
      summary: "The cluster has a lasting problem"
    expr: |
      max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", severity="warning", object!~"node|manager", kind!~"backup_.*|service_degraded"})
        or max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", severity="warning", kind=~"node_unsteady|manager_behind"})
    for: "15m"
    labels:
      severity: "warning"
- name: "warren-control-plane"
  rules:
  - alert: "WarrenTargetDown"
    annotations:
      description: "{{ $labels.job }} on {{ $labels.instance }} has not answered for two minutes. Running containers are not affected."
      summary: "A Warren process cannot be scraped"
    expr: |
      up{job="warren-manager"} == 0
        or (max by (job, instance) (max_over_time(up{job="warren-manager", via="otlp"}[1h]))
          unless max by (job, instance) (max_over_time(up{job="warren-manager", via="otlp"}[3m])))
        or ((up{job="warren-agent"} == 0
        or (max by (job, instance) (max_over_time(up{job="warren-agent", via="otlp"}[1h]))
          unless max by (job, instance) (max_over_time(up{job="warren-agent", via="otlp"}[3m]))))
        unless on (job, instance) (last_over_time(warren_probes_absent{job="warren-agent"}[1d]) and on (node) (max by (node) (warren_node_availability{job="warren-manager", availability="drained"})
        or (max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} == 1) unless max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} offset 15m == 1)))))
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenNoLeader"
    annotations:
      description: "Nothing is scheduled and nothing can be changed. See `warren cluster info` and /ready of the managers."
      summary: "The cluster has no leader"
    expr: |
      sum(warren_raft_is_leader{job="warren-manager"}) == 0
    for: "1m"
    labels:
      severity: "critical"
  - alert: "WarrenQuorumLost"
    annotations:
      description: "{{ $labels.instance }} reaches too few of the managers."
      summary: "Raft quorum lost"
    expr: |
      warren_raft_quorum_ok{job="warren-manager"} == 0
    for: "1m"
    labels:
      severity: "critical"
  - alert: "WarrenLeaderFlaps"
    annotations:
      description: "{{ $value | humanize }} changes in 15 minutes. Slow disks and lossy networks are the usual causes."
      summary: "The leader changes often"
    expr: |
      increase(warren_raft_leader_changes_total{job="warren-manager"}[15m]) > 3
    labels:
      severity: "warning"
  - alert: "WarrenLogSyncSlow"
    annotations:
      description: "One in a hundred writes of the Raft log on {{ $labels.instance }} takes {{ $value | humanizeDuration }}."
      summary: "A manager's disk is slow"
    expr: |
      (histogram_quantile(0.99, sum by (instance) (rate(warren_raft_log_sync_duration_seconds{job="warren-manager"}[5m])))
        or histogram_quantile(0.99, sum by (instance, le) (rate(warren_raft_log_sync_duration_seconds_bucket{job="warren-manager"}[5m])))) > 0.512
    for: "10m"
    labels:
      severity: "warning"
  - alert: "WarrenApiFails"
    annotations:
      description: "{{ $value | humanizePercentage }} of the calls of {{ $labels.method }} fail with server errors."
      summary: "API calls fail"
    expr: |
      sum by (method) (rate(warren_api_requests_total{job="warren-manager", status=~"INTERNAL|UNKNOWN|UNAVAILABLE|DATA_LOSS"}[5m]))
        / sum by (method) (rate(warren_api_requests_total{job="warren-manager"}[5m])) > 0.01
    for: "5m"
    labels:
      severity: "warning"
- name: "warren-nodes"
  rules:
  - alert: "WarrenNodeDown"
    annotations:
      description: "{{ $value }} nodes send no heartbeat (`warren node ls`). Their containers are started on other nodes where possible."
      summary: "Nodes are down"
    expr: |
      (warren_nodes_total{job="warren-manager", status="down"} - on () group_left () count(max by (kind, object, stack, name) (warren_problem_start_timestamp_seconds{job="warren-manager", kind="node_down"})
        and on (name) label_replace((max by (node) (warren_node_availability{job="warren-manager", availability="drained"})
        or (max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} == 1) unless max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} offset 15m == 1))), "name", "$1", "node", "(.+)"))
        or warren_nodes_total{job="warren-manager", status="down"}) > 0
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenNodeCondition"
    annotations:
      description: "{{ $labels.node }}: {{ $labels.condition }}. `warren node inspect {{ $labels.node }}` says why. Without containerd, disk space or its network a node is given no containers."
      summary: "A node has a problem"
    expr: |
      warren_node_condition{job="warren-manager"} == 1
        unless on (node) (max by (node) (warren_node_availability{job="warren-manager", availability="drained"})
        or (max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} == 1) unless max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} offset 15m == 1)))
    for: "2m"
    labels:
      severity: "warning"
  - alert: "WarrenTelemetryStale"
    annotations:
      description: "The last telemetry from {{ $labels.node }} is {{ $value | humanizeDuration }} old. Its counts arrive when it is back."
      summary: "A node sends no telemetry"
    expr: |
      warren_telemetry_age_seconds{job="warren-manager"} > 30
        unless on (node) (max by (node) (warren_node_availability{job="warren-manager", availability="drained"})
        or (max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} == 1) unless max by (node) (warren_node_condition{job="warren-manager", condition="shutting_down"} offset 15m == 1)))
    for: "2m"
    labels:
      severity: "warning"
  - alert: "WarrenProbesDown"
    annotations:
      description: "The {{ $labels.probe }} probes of {{ $labels.node }} are not attached: `warren node inspect {{ $labels.node }}` says why."
      summary: "Kernel probes are not attached"
    expr: |
      warren_probe_up{job="warren-manager"} == 0
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenMetricOverflow"
    annotations:
      description: "{{ $labels.instance }} has too many series of a metric: the rest is added up in one series with the label otel_metric_overflow."
      summary: "A metric has too many series"
    expr: |
      count by (instance) ({otel_metric_overflow="true", job="warren-manager"} or {otel_metric_overflow="true", job="warren-agent"}) > 0
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenLogLinesLost"
    annotations:
      description: "{{ $value | humanize }} lines on {{ $labels.instance }} were {{ $labels.result }} in 15 minutes."
      summary: "Logs of containers do not reach the collector"
    expr: |
      increase(warren_otlp_log_lines_total{job="warren-agent", result!="exported"}[15m]) > 0
    labels:
      severity: "warning"
  - alert: "WarrenProbeEventsLost"
    annotations:
      description: "The {{ $labels.probe }} probe on {{ $labels.node }} loses {{ $value | humanize }} events a second ({{ $labels.reason }})."
      summary: "Probes lose events"
    expr: |
      sum by (node, probe, reason) (rate(max without (instance, host_name, service_instance_id) (warren_probe_events_lost_total{job="warren-manager", reason!~"reload|abandoned|frames_missed"})[5m:])) > 0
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
- name: "warren-containers"
  rules:
  - alert: "WarrenContainersPending"
    annotations:
      description: "{{ $value }} containers are pending. `warren cluster health` names their services and what each node lacks."
      summary: "Containers cannot be scheduled"
    expr: |
      warren_scheduling_pending{job="warren-manager"} > 0
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenServiceShort"
    annotations:
      description: "{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} has had only {{ $value }} ready containers for five minutes. `warren service ps {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }}` says why."
      summary: "A service has too few containers"
    expr: |
      sum without (state) (warren_service_containers{job="warren-manager", state=~"ready|completed"})
        < on (instance, stack, service) group_left () warren_service_containers{job="warren-manager", state="desired"}
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenContainersRestart"
    annotations:
      description: "Containers of {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} ended and were replaced {{ $value | humanize }} times in 15 minutes. `warren why {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }}` says why."
      summary: "A service keeps failing"
    expr: |
      sum by (stack, service) (
        warren_container_restarts_total{job="warren-manager"}
          unless warren_container_restarts_total{job="warren-manager"} offset 15m
          and min by (instance) (count_over_time(warren_raft_is_leader{job="warren-manager"}[15m])) - on (instance) group_right () count_over_time(warren_container_restarts_total{job="warren-manager"}[15m]) > 0
        or increase(warren_container_restarts_total{job="warren-manager"}[15m])
      ) > 5
    labels:
      severity: "warning"
  - alert: "WarrenOutOfMemory"
    annotations:
      description: "The kernel killed {{ $value | humanize }} containers of {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} in 15 minutes: raise their memory limit, or reduce their memory use."
      summary: "Containers run out of memory"
    expr: |
      sum by (stack, service) (
        warren_container_out_of_memory_total{job="warren-manager"}
          unless warren_container_out_of_memory_total{job="warren-manager"} offset 15m
          and min by (instance) (count_over_time(warren_raft_is_leader{job="warren-manager"}[15m])) - on (instance) group_right () count_over_time(warren_container_out_of_memory_total{job="warren-manager"}[15m]) > 0
        or increase(warren_container_out_of_memory_total{job="warren-manager"}[15m])
      ) > 0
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
        max without (instance, host_name, service_instance_id) (warren_container_oom_kills_total{job="warren-manager"})
          unless max without (instance, host_name, service_instance_id) (warren_container_oom_kills_total{job="warren-manager"} offset 15m)
          and max without (instance, host_name, service_instance_id) (min by (instance, node) (count_over_time(warren_probe_up{job="warren-manager"}[15m])) - on (instance, node) group_right () count_over_time(warren_container_oom_kills_total{job="warren-manager"}[15m])) > 0
        or increase(max without (instance, host_name, service_instance_id) (warren_container_oom_kills_total{job="warren-manager"})[15m:])
      ) > 0
    labels:
      severity: "warning"
  - alert: "WarrenStartSlow"
    annotations:
      description: "On {{ $labels.node }} one in a hundred container starts takes {{ $value | humanizeDuration }}, from the runtime to the first instruction of the container."
      summary: "Containers start slowly"
    expr: |
      (histogram_quantile(0.99, sum by (node) (rate(warren_container_start_duration_seconds{job="warren-manager"}[5m])))
        or histogram_quantile(0.99, sum by (node, le) (rate(warren_container_start_duration_seconds_bucket{job="warren-manager"}[5m])))) >= 8
    for: "10m"
    labels:
      severity: "warning"
  - alert: "WarrenSigtermIgnored"
    annotations:
      description: "{{ $value | humanize }} containers of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} had no handler for the stop signal and ran until SIGKILL. An init process (--init) or `exec` in the entrypoint script helps."
      summary: "Containers ignore their stop signal"
    expr: |
      sum by (node, namespace, workload, stack, service) (
        max without (instance, host_name, service_instance_id) (warren_container_sigterm_ignored_total{job="warren-manager"})
          unless max without (instance, host_name, service_instance_id) (warren_container_sigterm_ignored_total{job="warren-manager"} offset 1h)
          and max without (instance, host_name, service_instance_id) (min by (instance, node) (count_over_time(warren_probe_up{job="warren-manager"}[1h])) - on (instance, node) group_right () count_over_time(warren_container_sigterm_ignored_total{job="warren-manager"}[1h])) > 0
        or increase(max without (instance, host_name, service_instance_id) (warren_container_sigterm_ignored_total{job="warren-manager"})[1h:])
      ) > 0
    labels:
      severity: "info"
- name: "warren-ingress"
  rules:
  - alert: "WarrenIngressFails"
    annotations:
      description: "{{ $value | humanizePercentage }} of the requests for {{ $labels.host }} that {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.backend }} answers get a status of 500 or more."
      summary: "HTTP requests fail"
    expr: |
      sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_responses_total{job="warren-manager", code=~"5.."})[5m:]))
        / sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_responses_total{job="warren-manager"})[5m:])) > 0.05
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenIngressUnanswered"
    annotations:
      description: "{{ $value | humanizePercentage }} of the requests for {{ $labels.host }} are abandoned because {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.backend }} does not answer. `warren why {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.backend }}` says why."
      summary: "HTTP requests get no answer"
    expr: |
      sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_abandoned_requests_total{job="warren-manager"})[5m:]))
        / sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_responses_total{job="warren-manager"})[5m:])) > 0.05
        and sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_abandoned_requests_total{job="warren-manager"})[5m:])) > 0.02
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenIngressUnavailable"
    annotations:
      description: "Requests for {{ $labels.host }} get status 503: {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.backend }} has no ready container. `warren service ps {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.backend }}` says why."
      summary: "A site has no ready container"
    expr: |
      sum by (host, stack, backend) (rate(max without (instance, host_name, service_instance_id) (warren_ingress_responses_total{job="warren-manager", code="503"})[5m:])) > 0
        unless on (stack, backend) label_replace(warren_service_containers{job="warren-manager", state="ready"} > 0, "backend", "$1", "service", "(.+)")
    for: "2m"
    labels:
      severity: "critical"
  - alert: "WarrenCertificateExpires"
    annotations:
      description: "The certificate in secret {{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.name }} expires in {{ $value | humanizeDuration }}. `warren certificate ls` and `warren ingress ls` say why it was not renewed."
      summary: "A certificate expires soon"
    expr: |
      warren_certificate_expiry_timestamp_seconds{job="warren-manager"} - time()
        < clamp_max(warren_certificate_lifetime_seconds{job="warren-manager"} / 4, 7 * 86400)
    labels:
      severity: "warning"
- name: "warren-dns"
  rules:
  - alert: "WarrenDnsFails"
    annotations:
      description: "{{ $value | humanizePercentage }} of the DNS queries of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} get no answer, or an error."
      summary: "DNS queries fail"
    expr: |
      (sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_dns_lookup_failures_total{job="warren-manager", reason!="nxdomain"})[5m:]))
        or sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_dns_failures_total{job="warren-manager", reason!="nxdomain"})[5m:])))
      / (sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_dns_queries_total{job="warren-manager"})[5m:]))
        - sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_dns_search_misses_total{job="warren-manager"})[5m:]))
        or sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_dns_queries_total{job="warren-manager"})[5m:]))) > 0.05
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenDnsNameFails"
    annotations:
      description: "{{ $value | humanize }} queries of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} for {{ $labels.name }} failed in 15 minutes ({{ $labels.reason }})."
      summary: "A name does not resolve"
    expr: |
      sum by (node, namespace, workload, stack, service, name, reason) (
        max without (instance, host_name, service_instance_id) (warren_dns_name_failures_total{job="warren-manager", name!~"(in-addr|ip6).arpa"})
          unless max without (instance, host_name, service_instance_id) (warren_dns_name_failures_total{job="warren-manager", name!~"(in-addr|ip6).arpa"} offset 15m)
          and max without (instance, host_name, service_instance_id) (min by (instance, node) (count_over_time(warren_probe_up{job="warren-manager"}[15m])) - on (instance, node) group_right () count_over_time(warren_dns_name_failures_total{job="warren-manager", name!~"(in-addr|ip6).arpa"}[15m])) > 0
        or increase(max without (instance, host_name, service_instance_id) (warren_dns_name_failures_total{job="warren-manager", name!~"(in-addr|ip6).arpa"})[15m:])
      ) > 10
    labels:
      severity: "info"
  - alert: "WarrenDnsSlow"
    annotations:
      description: "One in a hundred DNS answers for {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} takes {{ $value | humanizeDuration }}."
      summary: "DNS answers are slow"
    expr: |
      (histogram_quantile(0.99, sum by (node, namespace, workload, stack, service) (rate(warren_dns_query_duration_seconds{job="warren-manager"}[5m])))
        or histogram_quantile(0.99, sum by (node, namespace, workload, stack, service, le) (rate(warren_dns_query_duration_seconds_bucket{job="warren-manager"}[5m])))) >= 1
    for: "10m"
    labels:
      severity: "warning"
- name: "warren-connections"
  rules:
  - alert: "WarrenConnectionsFail"
    annotations:
      description: "{{ $value | humanizePercentage }} of the connections of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} to {{ $labels.peer }} are not established."
      summary: "TCP connections fail"
    expr: |
      sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_connects_total{job="warren-manager", result!="established"})[5m:]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_connects_total{job="warren-manager"})[5m:])) > 0.05
        unless sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_connects_total{job="warren-manager", result!="established", peer="localhost"})[5m:]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_connects_total{job="warren-manager", peer="localhost"})[5m:])) < 0.6
    for: "5m"
    labels:
      severity: "warning"
  - alert: "WarrenRequestsFail"
    annotations:
      description: "{{ $value | humanizePercentage }} of the requests of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} to {{ $labels.peer }} fail or get no answer."
      summary: "Requests to a peer fail"
    expr: |
      sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_requests_total{job="warren-manager", protocol!~"tls|other", peer!="localhost", result=~"failed|unanswered"})[5m:]))
        / sum by (node, namespace, workload, stack, service, peer) (rate(max without (instance, host_name, service_instance_id) (warren_tcp_requests_total{job="warren-manager", protocol!~"tls|other", peer!="localhost"})[5m:])) > 0.05
    for: "5m"
    labels:
      severity: "warning"
- name: "warren-waiting"
  rules:
  - alert: "WarrenCpuThrottled"
    annotations:
      description: "{{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} is throttled in {{ $value | humanizePercentage }} of the periods in which it runs."
      summary: "Containers reach their CPU limit"
    expr: |
      sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_container_cpu_throttled_periods_total{job="warren-manager"})[5m:]))
        / sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_container_cpu_periods_total{job="warren-manager"})[5m:])) > 0.25
        and sum by (node, namespace, workload, stack, service) (rate(max without (instance, host_name, service_instance_id) (warren_container_cpu_throttled_seconds_total{job="warren-manager"})[5m:])) > 0.05
    for: "15m"
    labels:
      severity: "info"
  - alert: "WarrenCpuContended"
    annotations:
      description: "Threads of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} wait {{ $value | humanizeDuration }} a second behind {{ $labels.by }}."
      summary: "Containers wait for a CPU"
    expr: |
      sum by (node, namespace, workload, stack, service, by) (rate(max without (instance, host_name, service_instance_id) (warren_container_preempted_seconds_total{job="warren-manager"})[5m:])) > 0.25
    for: "15m"
    labels:
      severity: "info"
  - alert: "WarrenPressure"
    annotations:
      description: "Containers of {{ $labels.workload }}{{ with $labels.stack }}{{ . }}/{{ end }}{{ $labels.service }} on {{ $labels.node }} wait {{ $value | humanizeDuration }} a second for {{ $labels.resource }}."
      summary: "Containers wait for memory or I/O"
    expr: |
      sum by (node, namespace, workload, stack, service, resource) (rate(max without (instance, host_name, service_instance_id) (warren_container_pressure_seconds_total{job="warren-manager", resource!="cpu"})[5m:])) > 0.1
    for: "15m"
    labels:
      severity: "info"
