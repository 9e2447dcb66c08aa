# `promtool test rules alerts.test.yaml`: what raises each alert, and that a healthy cluster raises none.
rule_files:
  - alerts.yaml
evaluation_interval: 1m

tests:
  - name: a healthy cluster raises nothing
    interval: 1m
    input_series:
      - {series: 'up{job="warren-manager", instance="m1"}', values: '1x60'}
      - {series: 'up{job="warren-agent", instance="a1"}', values: '1x60'}
      - {series: 'warren_raft_is_leader{job="warren-manager", instance="m1"}', values: '1x60'}
      - {series: 'warren_raft_is_leader{job="warren-manager", instance="m2"}', values: '0x60'}
      - {series: 'warren_raft_quorum_ok{job="warren-manager", instance="m1"}', values: '1x60'}
      - {series: 'warren_raft_leader_changes_total{job="warren-manager", instance="m1"}', values: '1x60'}
      - {series: 'warren_raft_log_sync_duration_seconds_bucket{job="warren-manager", instance="m1", le="0.004"}', values: '0+60x60'}
      - {series: 'warren_raft_log_sync_duration_seconds_bucket{job="warren-manager", instance="m1", le="+Inf"}', values: '0+60x60'}
      - {series: 'warren_api_requests_total{job="warren-manager", instance="m1", method="GetService", status="OK"}', values: '0+100x60'}
      - {series: 'warren_api_requests_total{job="warren-manager", instance="m1", method="GetService", status="NOT_FOUND"}', values: '0+50x60'}
      - {series: 'warren_nodes_total{job="warren-manager", instance="m1", role="worker", status="ready"}', values: '3x60'}
      - {series: 'warren_nodes_total{job="warren-manager", instance="m1", role="worker", status="down"}', values: '0x60'}
      - {series: 'warren_node_condition{job="warren-manager", instance="m1", node="n1", condition="disk_full"}', values: '0x60'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="desired"}', values: '3x60'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="ready"}', values: '3x60'}
      - {series: 'warren_telemetry_age_seconds{job="warren-manager", instance="m1", node="n1"}', values: '2x60'}
      - {series: 'warren_probe_up{job="warren-manager", instance="m1", node="n1", probe="dns"}', values: '1x60'}
      - {series: 'warren_probe_events_lost_total{job="warren-manager", instance="m1", node="n1", probe="dns", reason="ring"}', values: '7x60'}
      - {series: 'warren_otlp_exports_total{job="warren-manager", instance="m1", signal="metrics", result="success"}', values: '0+4x60'}
      - {series: 'warren_otlp_exports_total{job="warren-manager", instance="m1", signal="metrics", result="failure"}', values: '2x60'}
      - {series: 'warren_scheduling_pending{job="warren-manager", instance="m1"}', values: '0x60'}
      - {series: 'warren_container_restarts_total{job="warren-manager", instance="m1", service="web"}', values: '1x60'}
      - {series: 'warren_container_out_of_memory_total{job="warren-manager", instance="m1", service="web"}', values: '3x60'}
      - {series: 'warren_container_start_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", source="kernel", le="0.125"}', values: '0+6x60'}
      - {series: 'warren_container_start_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", source="kernel", le="+Inf"}', values: '0+6x60'}
      - {series: 'warren_container_sigterm_ignored_total{job="warren-manager", instance="m1", node="n1"}', values: '2x60'}
      - {series: 'warren_dns_queries_total{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="NOERROR", transport="udp"}', values: '0+600x60'}
      - {series: 'warren_dns_failures_total{job="warren-manager", instance="m1", node="n1", service="web", reason="nxdomain"}', values: '0+300x60'}
      - {series: 'warren_dns_failures_total{job="warren-manager", instance="m1", node="n1", service="web", reason="timeout"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 50m, alertname: WarrenTargetDown}
      - {eval_time: 50m, alertname: WarrenNoLeader}
      - {eval_time: 50m, alertname: WarrenQuorumLost}
      - {eval_time: 50m, alertname: WarrenLeaderFlaps}
      - {eval_time: 50m, alertname: WarrenLogSyncSlow}
      - {eval_time: 50m, alertname: WarrenApiFails}
      - {eval_time: 50m, alertname: WarrenNodeDown}
      - {eval_time: 50m, alertname: WarrenTelemetryStale}
      - {eval_time: 50m, alertname: WarrenProbesDown}
      - {eval_time: 50m, alertname: WarrenProbeEventsLost}
      - {eval_time: 50m, alertname: WarrenMetricOverflow}
      - {eval_time: 50m, alertname: WarrenExportFails}
      - {eval_time: 50m, alertname: WarrenContainersPending}
      - {eval_time: 50m, alertname: WarrenContainersRestart}
      - {eval_time: 50m, alertname: WarrenOutOfMemory}
      - {eval_time: 50m, alertname: WarrenNodeCondition}
      - {eval_time: 50m, alertname: WarrenServiceShort}
      - {eval_time: 50m, alertname: WarrenStartSlow}
      - {eval_time: 50m, alertname: WarrenSigtermIgnored}
      - {eval_time: 50m, alertname: WarrenDnsFails}
      - {eval_time: 50m, alertname: WarrenDnsSlow}

  - name: nodes with conditions and services that stay short
    interval: 1m
    input_series:
      - {series: 'warren_node_condition{job="warren-manager", instance="m1", node="n1", condition="disk_full"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="desired"}', values: '3x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="running"}', values: '3x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="ready"}', values: '2x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="job", state="desired"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="job", state="ready"}', values: '0x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="job", state="completed"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: WarrenNodeCondition
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, node: n1, condition: disk_full}
            exp_annotations:
              summary: A node has a problem
              description: 'n1: disk_full. `warren node inspect n1` says why. Without containerd, disk space or its network a node is given no containers.'
      - eval_time: 10m
        alertname: WarrenServiceShort
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, service: web}
            exp_annotations:
              summary: A service has too few containers
              description: 'web has had only 2 ready containers for five minutes. `warren service ps web` says why.'

  - name: the control plane
    interval: 1m
    input_series:
      - {series: 'up{job="warren-agent", instance="a1"}', values: '0x20'}
      - {series: 'warren_raft_is_leader{job="warren-manager", instance="m1"}', values: '0x20'}
      - {series: 'warren_raft_is_leader{job="warren-manager", instance="m2"}', values: '0x20'}
      - {series: 'warren_raft_quorum_ok{job="warren-manager", instance="m1"}', values: '0x20'}
      - {series: 'warren_raft_leader_changes_total{job="warren-manager", instance="m1"}', values: '0+1x20'}
      - {series: 'warren_raft_log_sync_duration_seconds_bucket{job="warren-manager", instance="m1", le="0.512"}', values: '0+50x20'}
      - {series: 'warren_raft_log_sync_duration_seconds_bucket{job="warren-manager", instance="m1", le="1.024"}', values: '0+60x20'}
      - {series: 'warren_raft_log_sync_duration_seconds_bucket{job="warren-manager", instance="m1", le="+Inf"}', values: '0+60x20'}
      - {series: 'warren_api_requests_total{job="warren-manager", instance="m1", method="GetService", status="OK"}', values: '0+90x20'}
      - {series: 'warren_api_requests_total{job="warren-manager", instance="m1", method="GetService", status="UNAVAILABLE"}', values: '0+10x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WarrenTargetDown
        exp_alerts:
          - exp_labels: {severity: critical, job: warren-agent, instance: a1}
            exp_annotations:
              summary: A Warren process cannot be scraped
              description: warren-agent on a1 has not answered for two minutes. Running containers are not affected.
      - eval_time: 3m
        alertname: WarrenNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no leader
              description: Nothing is scheduled and nothing can be changed. See `warren cluster info` and /ready of the managers.
      - eval_time: 3m
        alertname: WarrenQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical, job: warren-manager, instance: m1}
            exp_annotations:
              summary: Raft quorum lost
              description: m1 reaches too few of the managers.
      - eval_time: 16m
        alertname: WarrenLeaderFlaps
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1}
            exp_annotations:
              summary: The leader changes often
              description: 15 changes in 15 minutes. Slow disks and lossy networks are the usual causes.
      - eval_time: 20m
        alertname: WarrenLogSyncSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: A manager's disk is slow
              description: One in a hundred writes of the Raft log on m1 takes 993.3ms.
      - eval_time: 12m
        alertname: WarrenApiFails
        exp_alerts:
          - exp_labels: {severity: warning, method: GetService}
            exp_annotations:
              summary: API calls fail
              description: 10% of the calls of GetService fail with server errors.

  - name: nodes
    interval: 1m
    input_series:
      - {series: 'warren_nodes_total{job="warren-manager", instance="m1", role="worker", status="down"}', values: '2x20'}
      - {series: 'warren_telemetry_age_seconds{job="warren-manager", instance="m1", node="n1"}', values: '30+60x20'}
      - {series: 'warren_probe_up{job="warren-manager", instance="m1", node="n1", probe="dns"}', values: '0x20'}
      - {series: 'warren_probe_events_lost_total{job="warren-manager", instance="m1", node="n1", probe="dns", reason="ring"}', values: '0+60x20'}
      - {series: 'warren_ingress_requests_total{job="warren-manager", instance="m1", otel_metric_overflow="true"}', values: '5x20'}
      - {series: 'warren_otlp_exports_total{job="warren-manager", instance="m1", signal="traces", result="success"}', values: '9x20'}
      - {series: 'warren_otlp_exports_total{job="warren-manager", instance="m1", signal="traces", result="failure"}', values: '0+4x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WarrenNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: warren-manager, instance: m1, role: worker, status: down}
            exp_annotations:
              summary: Nodes are down
              description: 2 nodes send no heartbeat (`warren node ls`). Their containers are started on other nodes where possible.
      - eval_time: 4m
        alertname: WarrenTelemetryStale
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, node: n1}
            exp_annotations:
              summary: A node sends no telemetry
              description: The last telemetry from n1 is 4m 30s old. Its counts arrive when it is back.
      - eval_time: 6m
        alertname: WarrenProbesDown
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, node: n1, probe: dns}
            exp_annotations:
              summary: Kernel probes are not attached
              description: 'The dns probes of n1 are not attached: `warren node inspect n1` says why.'
      - eval_time: 12m
        alertname: WarrenProbeEventsLost
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, probe: dns, reason: ring}
            exp_annotations:
              summary: Probes lose events
              description: The dns probe on n1 loses 1 events a second (ring).
      - eval_time: 6m
        alertname: WarrenMetricOverflow
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: A metric has too many series
              description: 'm1 has too many series of a metric: the rest is added up in one series with the label otel_metric_overflow.'
      - eval_time: 20m
        alertname: WarrenExportFails
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, signal: traces, result: failure}
            exp_annotations:
              summary: Telemetry does not reach the collector
              description: The OTLP collector has accepted no traces of m1 for ten minutes.

  - name: containers and DNS
    interval: 1m
    input_series:
      - {series: 'warren_scheduling_pending{job="warren-manager", instance="m1"}', values: '3x20'}
      - {series: 'warren_container_restarts_total{job="warren-manager", instance="m1", service="web"}', values: '0+1x20'}
      # The kill is well inside the alert's range: Prometheus 3 omits a sample at the very start of a range, Prometheus 2 includes it.
      - {series: 'warren_container_out_of_memory_total{job="warren-manager", instance="m1", service="web"}', values: '0x5 1x15'}
      - {series: 'warren_container_start_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", source="kernel", le="8"}', values: '0+5x20'}
      - {series: 'warren_container_start_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", source="kernel", le="16"}', values: '0+6x20'}
      - {series: 'warren_container_start_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", source="kernel", le="+Inf"}', values: '0+6x20'}
      - {series: 'warren_container_sigterm_ignored_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '0 2x20'}
      - {series: 'warren_dns_queries_total{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="NOERROR", transport="udp"}', values: '0+90x20'}
      - {series: 'warren_dns_queries_total{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="timeout", transport="udp"}', values: '0+10x20'}
      - {series: 'warren_dns_failures_total{job="warren-manager", instance="m1", node="n1", service="web", reason="timeout"}', values: '0+10x20'}
      - {series: 'warren_dns_query_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="NOERROR", le="1"}', values: '0+50x20'}
      - {series: 'warren_dns_query_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="NOERROR", le="2"}', values: '0+100x20'}
      - {series: 'warren_dns_query_duration_seconds_bucket{job="warren-manager", instance="m1", node="n1", service="web", type="A", rcode="NOERROR", le="+Inf"}', values: '0+100x20'}
    alert_rule_test:
      - eval_time: 6m
        alertname: WarrenContainersPending
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1}
            exp_annotations:
              summary: Containers cannot be scheduled
              description: 3 containers are pending. `warren cluster health` names their services and what each node lacks.
      - eval_time: 15m
        alertname: WarrenContainersRestart
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: A service keeps failing
              description: Containers of web ended and were replaced 15 times in 15 minutes. `warren why web` says why.
      - eval_time: 15m
        alertname: WarrenOutOfMemory
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: Containers run out of memory
              description: 'The kernel killed 1 containers of web in 15 minutes: raise their memory limit, or reduce their memory use.'
      - eval_time: 20m
        alertname: WarrenStartSlow
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: Containers start slowly
              description: On n1 one in a hundred container starts takes 15.52s, from the runtime to the first instruction of the container.
      - eval_time: 20m
        alertname: WarrenSigtermIgnored
        exp_alerts:
          - exp_labels: {severity: info, node: n1, service: web}
            exp_annotations:
              summary: Containers ignore their stop signal
              description: 2 containers of web on n1 had no handler for the stop signal and ran until SIGKILL. An init process (--init) or `exec` in the entrypoint script helps.
      - eval_time: 12m
        alertname: WarrenDnsFails
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: web}
            exp_annotations:
              summary: DNS queries fail
              description: 10% of the DNS queries of web on n1 get no answer, or an error.
      - eval_time: 20m
        alertname: WarrenDnsSlow
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: web}
            exp_annotations:
              summary: DNS answers are slow
              description: One in a hundred DNS answers for web on n1 takes 1.98s.

  - name: the ingress
    interval: 1m
    input_series:
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="a.example", backend="web", code="200"}', values: '0+90x20'}
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="a.example", backend="web", code="502"}', values: '0+10x20'}
      - {series: 'warren_certificate_expiry_timestamp_seconds{job="warren-manager", instance="m1", name="site"}', values: '86400x20'}
      - {series: 'warren_certificate_expiry_timestamp_seconds{job="warren-manager", instance="m1", name="other"}', values: '8640000x20'}
      - {series: 'warren_certificate_lifetime_seconds{job="warren-manager", instance="m1", name="site"}', values: '7776000x20'}
      - {series: 'warren_certificate_lifetime_seconds{job="warren-manager", instance="m1", name="other"}', values: '7776000x20'}
      # Two certificates that are valid for six days. The first one is renewed soon; the second one should have been.
      - {series: 'warren_certificate_expiry_timestamp_seconds{job="warren-manager", instance="m1", name="short"}', values: '172800x20'}
      - {series: 'warren_certificate_lifetime_seconds{job="warren-manager", instance="m1", name="short"}', values: '518400x20'}
      - {series: 'warren_certificate_expiry_timestamp_seconds{job="warren-manager", instance="m1", name="late"}', values: '86400x20'}
      - {series: 'warren_certificate_lifetime_seconds{job="warren-manager", instance="m1", name="late"}', values: '518400x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenIngressFails
        exp_alerts:
          - exp_labels: {severity: warning, host: a.example, backend: web}
            exp_annotations:
              summary: HTTP requests fail
              description: 10% of the requests for a.example that web answers get a status of 500 or more.
      - eval_time: 12m
        alertname: WarrenCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, name: site}
            exp_annotations:
              summary: A certificate expires soon
              description: The certificate in secret site expires in 23h 48m 0s. `warren certificate ls` and `warren ingress ls` say why it was not renewed.
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, name: late}
            exp_annotations:
              summary: A certificate expires soon
              description: The certificate in secret late expires in 23h 48m 0s. `warren certificate ls` and `warren ingress ls` say why it was not renewed.

  - name: a site that hangs, and one whose only visitor leaves
    interval: 1m
    input_series:
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="a.example", backend="web", code="499"}', values: '0+12x9'}
      - {series: 'warren_ingress_abandoned_requests_total{job="warren-manager", instance="m1", node="n1", host="a.example", backend="web"}', values: '0+12x9'}
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="b.example", backend="api", code="499"}', values: '0x3 2x5'}
      - {series: 'warren_ingress_abandoned_requests_total{job="warren-manager", instance="m1", node="n1", host="b.example", backend="api"}', values: '0x3 2x5'}
    alert_rule_test:
      - eval_time: 7m
        alertname: WarrenIngressUnanswered
        exp_alerts:
          - exp_labels: {severity: critical, host: a.example, backend: web}
            exp_annotations:
              summary: HTTP requests get no answer
              description: 100% of the requests for a.example are abandoned because web does not answer. `warren why web` says why.

  - name: a database that fails, and a log server that never answers
    interval: 1m
    input_series:
      - {series: 'warren_tcp_requests_total{job="warren-manager", instance="m1", node="n1", service="api", peer="db", protocol="postgresql", result="ok"}', values: '0+90x15'}
      - {series: 'warren_tcp_requests_total{job="warren-manager", instance="m1", node="n1", service="api", peer="db", protocol="postgresql", result="failed"}', values: '0+30x15'}
      - {series: 'warren_tcp_requests_total{job="warren-manager", instance="m1", node="n1", service="api", peer="logs", protocol="other", result="unanswered"}', values: '0+6x15'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenRequestsFail
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: api, peer: db}
            exp_annotations:
              summary: Requests to a peer fail
              description: 25% of the requests of api on n1 to db fail or get no answer.

  - name: an ingress whose service has no ready container
    interval: 1m
    input_series:
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="a.example", backend="web", code="503"}', values: '0+60x20'}
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="b.example", backend="api", code="503"}', values: '0+60x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="ready"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="api", state="ready"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenIngressUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, host: b.example, backend: api}
            exp_annotations:
              summary: A site has no ready container
              description: 'Requests for b.example get status 503: api has no ready container. `warren service ps api` says why.'

  - name: a leader returns
    interval: 1m
    input_series:
      - {series: 'warren_probe_up{job="warren-manager", instance="m1", node="n1", probe="dns"}', values: '1x3 stale _x3 1x9'}
      - {series: 'warren_probe_up{job="warren-manager", instance="m2", node="n1", probe="dns"}', values: '_x4 1x3 stale'}
      - {series: 'warren_container_oom_kills_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '0x3 stale _x3 3x9'}
      - {series: 'warren_container_oom_kills_total{job="warren-manager", instance="m2", node="n1", service="web"}', values: '_x4 0 0 3 3 stale'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenOomKills
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: web}
            exp_annotations:
              summary: Processes run out of memory
              description: 'The kernel killed 3 processes of web on n1 in 15 minutes. Their containers may still run.'

  - name: what was counted before the first scrape of a leader raises nothing
    interval: 1m
    input_series:
      - {series: 'warren_probe_up{job="warren-manager", instance="m1", node="n1", probe="dns"}', values: '1x19 stale'}
      - {series: 'warren_probe_up{job="warren-manager", instance="m2", node="n1", probe="dns"}', values: '_x22 1x9'}
      - {series: 'warren_container_oom_kills_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '7x19 stale'}
      - {series: 'warren_container_oom_kills_total{job="warren-manager", instance="m2", node="n1", service="web"}', values: '_x22 7x9'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 30m}

  - name: the first failures of a name, under an earlier leader
    interval: 1m
    input_series:
      - {series: 'warren_probe_up{job="warren-manager", instance="m1", node="n1", probe="dns"}', values: '1x5 stale'}
      - {series: 'warren_probe_up{job="warren-manager", instance="m2", node="n1", probe="dns"}', values: '_x6 1x9'}
      - {series: 'warren_dns_name_failures_total{job="warren-manager", instance="m1", node="n1", service="web", name="db.prod", reason="nxdomain"}', values: '_x3 20x2 stale'}
      - {series: 'warren_dns_name_failures_total{job="warren-manager", instance="m2", node="n1", service="web", name="db.prod", reason="nxdomain"}', values: '_x6 20x9'}
    alert_rule_test:
      - eval_time: 10m
        alertname: WarrenDnsNameFails
        exp_alerts:
          - exp_labels: {severity: info, node: n1, service: web, name: db.prod, reason: nxdomain}
            exp_annotations:
              summary: A name does not resolve
              description: '20 queries of web on n1 for db.prod failed in 15 minutes (nxdomain).'

  - name: connections and waiting
    interval: 1m
    input_series:
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="redis", result="established"}', values: '0+70x30'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="redis", result="refused"}', values: '0+30x30'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="db", result="established"}', values: '0+900x30'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="localhost", result="established"}', values: '0+60x30'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="localhost", result="refused"}', values: '0+60x30'}
      - {series: 'warren_container_cpu_periods_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '0+600x30'}
      - {series: 'warren_container_cpu_throttled_periods_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '0+360x30'}
      - {series: 'warren_container_cpu_throttled_seconds_total{job="warren-manager", instance="m1", node="n1", service="web"}', values: '0+30x30'}
      - {series: 'warren_container_preempted_seconds_total{job="warren-manager", instance="m1", node="n1", service="web", by="batch"}', values: '0+30x30'}
      - {series: 'warren_container_pressure_seconds_total{job="warren-manager", instance="m1", node="n1", service="web", resource="cpu"}', values: '0+30x30'}
      - {series: 'warren_container_pressure_seconds_total{job="warren-manager", instance="m1", node="n1", service="web", resource="io"}', values: '0+15x30'}
    alert_rule_test:
      - eval_time: 25m
        alertname: WarrenConnectionsFail
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: web, peer: redis}
            exp_annotations:
              summary: TCP connections fail
              description: '30% of the connections of web on n1 to redis are not established.'
      - eval_time: 25m
        alertname: WarrenCpuThrottled
        exp_alerts:
          - exp_labels: {severity: info, node: n1, service: web}
            exp_annotations:
              summary: Containers reach their CPU limit
              description: 'web on n1 is throttled in 60% of the periods in which it runs.'
      - eval_time: 25m
        alertname: WarrenCpuContended
        exp_alerts:
          - exp_labels: {severity: info, node: n1, service: web, by: batch}
            exp_annotations:
              summary: Containers wait for a CPU
              description: 'Threads of web on n1 wait 500ms a second behind batch.'
      - eval_time: 25m
        alertname: WarrenPressure
        exp_alerts:
          - exp_labels: {severity: info, node: n1, service: web, resource: io}
            exp_annotations:
              summary: Containers wait for memory or I/O
              description: 'Containers of web on n1 wait 250ms a second for io.'

  - name: a healthy service does not hide its namesake in another stack
    interval: 1m
    input_series:
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="desired"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", service="web", state="ready"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", stack="prod", service="web", state="desired"}', values: '1x20'}
      - {series: 'warren_service_containers{job="warren-manager", instance="m1", stack="prod", service="web", state="ready"}', values: '0x20'}
      - {series: 'warren_ingress_responses_total{job="warren-manager", instance="m1", node="n1", host="a.example", stack="prod", backend="web", code="503"}', values: '0+60x20'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", service="web", peer="db", result="established"}', values: '0+6000x20'}
      - {series: 'warren_tcp_connects_total{job="warren-manager", instance="m1", node="n1", stack="prod", service="web", peer="db", result="refused"}', values: '0+60x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenServiceShort
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-manager, instance: m1, stack: prod, service: web}
            exp_annotations:
              summary: A service has too few containers
              description: 'prod/web has had only 0 ready containers for five minutes. `warren service ps prod/web` says why.'
      - eval_time: 12m
        alertname: WarrenIngressUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, host: a.example, stack: prod, backend: web}
            exp_annotations:
              summary: A site has no ready container
              description: 'Requests for a.example get status 503: prod/web has no ready container. `warren service ps prod/web` says why.'
      - eval_time: 12m
        alertname: WarrenConnectionsFail
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, stack: prod, service: web, peer: db}
            exp_annotations:
              summary: TCP connections fail
              description: '100% of the connections of prod/web on n1 to db are not established.'

  - name: a dead site is critical within a minute, also through an election
    interval: 30s
    input_series:
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="critical", kind="requests_failing", object="service", stack="shop", name="front"}', values: '1 1 stale'}
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m2", severity="critical", kind="requests_failing", object="service", stack="shop", name="front"}', values: '_ _ 60x4'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WarrenServiceFails
        exp_alerts:
          - exp_labels: {severity: critical, kind: requests_failing, object: service, stack: shop, name: front}
            exp_annotations:
              summary: The requests of a service fail
              description: The requests of shop/front fail. `warren why shop/front` says why, and how to undo the change that came before.

  - name: backups, disks and other problems
    interval: 1m
    input_series:
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="warning", kind="backup_overdue", object="cluster"}', values: '1x20'}
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="warning", kind="job_failed", object="job", name="report"}', values: '1x20'}
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="critical", kind="overlay_broken", object="node", name="n1"}', values: '1x20'}
      - {series: 'warren_container_disk_usage_ratio{job="warren-agent", instance="a1", node="n1", service="db", path="/data"}', values: '0.93x20'}
      - {series: 'warren_container_disk_usage_ratio{job="warren-agent", instance="a1", node="n1", service="web", path="/data"}', values: '0.8x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WarrenBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, kind: backup_overdue, object: cluster}
            exp_annotations:
              summary: A backup has failed, or is overdue
              description: backup_overdue. `warren backup ls` and `warren problems` say why.
      - eval_time: 20m
        alertname: WarrenProblem
        exp_alerts:
          - exp_labels: {severity: warning, kind: job_failed, object: job, name: report}
            exp_annotations:
              summary: The cluster has a lasting problem
              description: 'job_failed: job report. `warren problems` says why, and what to do next.'
      - eval_time: 20m
        alertname: WarrenCriticalProblem
        exp_alerts:
          - exp_labels: {severity: critical, kind: overlay_broken, object: node, name: n1}
            exp_annotations:
              summary: The cluster has a critical problem
              description: 'overlay_broken: node n1. `warren problems` says why, and what to do next.'
      - eval_time: 20m
        alertname: WarrenDiskFills
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, service: db, path: /data}
            exp_annotations:
              summary: A disk is nearly full
              description: The file system at /data of db on n1 is 93% full.

  - name: a drained node that is switched off raises nothing, and one that reboots only if it stays away
    interval: 1m
    input_series:
      - {series: 'warren_node_availability{job="warren-manager", instance="m1", node="n1", availability="drained"}', values: '1x30'}
      - {series: 'warren_node_availability{job="warren-manager", instance="m1", node="n2", availability="active"}', values: '1x30'}
      - {series: 'warren_node_condition{job="warren-manager", instance="m1", node="n2", condition="shutting_down"}', values: '0 1x29'}
      - {series: 'warren_nodes_total{job="warren-manager", instance="m1", role="worker", status="down"}', values: '0 0 2x28'}
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="critical", kind="node_down", object="node", name="n1"}', values: '_ _ 120x28'}
      - {series: 'warren_problem_start_timestamp_seconds{job="warren-manager", instance="m1", severity="critical", kind="node_down", object="node", name="n2"}', values: '_ _ 120x28'}
      - {series: 'warren_telemetry_age_seconds{job="warren-manager", instance="m1", node="n1"}', values: '0+60x30'}
      - {series: 'warren_probes_absent{job="warren-agent", instance="a1", node="n1", reason="none"}', values: '0 0 stale'}
      - {series: 'warren_probes_absent{job="warren-agent", instance="a2", node="n2", reason="none"}', values: '0 0 stale'}
      - {series: 'up{job="warren-agent", instance="a1"}', values: '1 1 0x28'}
      - {series: 'up{job="warren-agent", instance="a2"}', values: '1 1 0x28'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 15m}
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="WarrenNodeCondition", instance="m1"}', value: 1}
          - {labels: '{alertname="WarrenNodeDown", instance="m1"}', value: 1}
          - {labels: '{alertname="WarrenTargetDown", instance="a2"}', value: 1}
