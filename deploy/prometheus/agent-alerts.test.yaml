# `promtool test rules agent-alerts.test.yaml`. The alerts that clusters have too are tested in alerts.test.yaml.
rule_files:
  - agent-alerts.yaml
evaluation_interval: 1m

tests:
  - name: old kills, sandboxes, search-list misses and forwarded repeats raise nothing
    interval: 1m
    input_series:
      - {series: 'warren_probe_up{job="warren-agent", instance="a1", node="n1", probe="dns"}', values: '1x30'}
      - {series: 'warren_container_exits_total{job="warren-agent", instance="a1", node="n1", workload="api", reason="oom"}', values: '8x30'}
      - {series: 'warren_container_exits_total{job="warren-agent", instance="a1", node="n1", workload="api", container="pause", reason="error"}', values: '0+1x30'}
      - {series: 'warren_dns_queries_total{job="warren-agent", instance="a1", node="n1", workload="api"}', values: '0+80x30'}
      - {series: 'warren_dns_failures_total{job="warren-agent", instance="a1", node="n1", workload="api", reason="nxdomain"}', values: '0+60x30'}
      - {series: 'warren_dns_search_misses_total{job="warren-agent", instance="a1", node="n1", workload="api"}', values: '0+60x30'}
      - {series: 'warren_dns_queries_total{job="warren-agent", instance="a1", node="n1", workload="host"}', values: '0+10x30'}
      - {series: 'warren_dns_failures_total{job="warren-agent", instance="a1", node="n1", workload="host", reason="servfail"}', values: '0+10x30'}
      - {series: 'warren_dns_lookup_failures_total{job="warren-agent", instance="a1", node="n1", workload="host", reason="servfail"}', values: '0x30'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 30m}

  - name: a new workload fails eight times before its first scrape
    interval: 1m
    input_series:
      - {series: 'warren_probe_up{job="warren-agent", instance="a1", node="n1", probe="dns"}', values: '1x9'}
      - {series: 'warren_container_exits_total{job="warren-agent", instance="a1", node="n1", workload="api", reason="oom"}', values: '_x3 8x6'}
      - {series: 'warren_container_oom_kills_total{job="warren-agent", instance="a1", node="n1", workload="api"}', values: '_x3 8x6'}
      - {series: 'warren_container_start_failures_total{job="warren-agent", instance="a1", node="n1", workload="api", reason="create"}', values: '_x3 3x6'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WarrenOutOfMemory
        exp_alerts:
          - exp_labels: {severity: warning, workload: api}
            exp_annotations:
              summary: Containers run out of memory
              description: 'The kernel killed 8 containers of api in 15 minutes: raise their memory limit, or reduce their memory use.'
      - eval_time: 3m
        alertname: WarrenContainersRestart
        exp_alerts:
          - exp_labels: {severity: warning, workload: api}
            exp_annotations:
              summary: A workload keeps failing
              description: '8 containers of api failed in 15 minutes.'
      - eval_time: 3m
        alertname: WarrenOomKills
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, workload: api}
            exp_annotations:
              summary: Processes run out of memory
              description: 'The kernel killed 8 processes of api on n1 in 15 minutes. Their containers may still run.'
      - eval_time: 3m
        alertname: WarrenStartFails
        exp_alerts:
          - exp_labels: {severity: warning, workload: api}
            exp_annotations:
              summary: Containers do not start
              description: 'The runtime failed to start 3 containers of api in 15 minutes.'

  - name: search-list misses do not hide failures
    interval: 1m
    input_series:
      - {series: 'warren_dns_queries_total{job="warren-agent", instance="a1", node="n1", workload="api"}', values: '0+80x20'}
      - {series: 'warren_dns_search_misses_total{job="warren-agent", instance="a1", node="n1", workload="api"}', values: '0+60x20'}
      - {series: 'warren_dns_lookup_failures_total{job="warren-agent", instance="a1", node="n1", workload="api", reason="timeout"}', values: '0+2x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WarrenDnsFails
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, workload: api}
            exp_annotations:
              summary: DNS queries fail
              description: '10% of the DNS queries of api on n1 get no answer, or an error.'

  - name: agents
    interval: 1m
    input_series:
      - {series: 'up{job="warren-agent", instance="a2"}', values: '0x9'}
      - {series: 'warren_probe_up{job="warren-agent", instance="a1", node="n1", probe="dns"}', values: '0x9'}
      - {series: 'warren_workload_overflows_total{job="warren-agent", instance="a1", node="n1"}', values: '0+1x9'}
    alert_rule_test:
      - eval_time: 6m
        alertname: WarrenTargetDown
        exp_alerts:
          - exp_labels: {severity: critical, job: warren-agent, instance: a2}
            exp_annotations:
              summary: An agent cannot be scraped
              description: 'a2 has not answered for two minutes. Running containers are not affected.'
      - eval_time: 6m
        alertname: WarrenProbesDown
        exp_alerts:
          - exp_labels: {severity: warning, job: warren-agent, instance: a1, node: n1, probe: dns}
            exp_annotations:
              summary: Kernel probes are not attached
              description: 'The dns probes of n1 are not attached: the agent''s log says why.'
      - eval_time: 6m
        alertname: WarrenWorkloadOverflow
        exp_alerts:
          - exp_labels: {severity: info, node: n1}
            exp_annotations:
              summary: A node has too many workloads
              description: 'Containers on n1 are measured as the workload `other`: raise --max-workloads.'

  - name: errors after a stop signal are no failures, and an agent that no longer pushes is down
    interval: 1m
    input_series:
      - series: 'warren_container_exits_total{job="warren-agent", instance="a", node="a", workload="stopped", reason="error"}'
        values: '0+1x20'
      - series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="stopped"}'
        values: '0+1x20'
      - series: 'warren_container_exits_total{job="warren-agent", instance="a", node="a", workload="crashing", reason="error"}'
        values: '0+1x20'
      - series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="crashing"}'
        values: '0+0x20'
      - series: 'up{job="warren-agent", instance="b", via="otlp"}'
        values: '1+0x10'
    promql_expr_test:
      - expr: count by (alertname, workload, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="WarrenContainersRestart", workload="crashing"}', value: 1}
          - {labels: '{alertname="WarrenTargetDown", instance="b"}', value: 1}

  - name: a liveness probe restarts a container, while a rollout replaces ten and a scale-down stops ten
    interval: 1m
    input_series:
      - {series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="probed"}', values: '0+2x5'}
      - {series: 'warren_container_start_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="probed"}', values: '0+2x5'}
      - {series: 'warren_workload_containers{job="warren-agent", instance="a", node="a", workload="probed"}', values: '1x5'}
      - {series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="rolled"}', values: '0+2x5'}
      - {series: 'warren_container_start_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="rolled"}', values: '0+2x5'}
      - {series: 'warren_workload_containers{job="warren-agent", instance="a", node="a", workload="rolled"}', values: '10x5'}
      # One replica, deployed ten times.
      - {series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="often"}', values: '0+2x5'}
      - {series: 'warren_container_start_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="often"}', values: '0+2x5'}
      - {series: 'warren_container_start_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="often", container="pause"}', values: '0+2x5'}
      - {series: 'warren_container_start_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="probed", container="pause"}', values: '0 1x4'}
      - {series: 'warren_workload_containers{job="warren-agent", instance="a", node="a", workload="often"}', values: '1x5'}
      - {series: 'warren_container_stop_duration_seconds_count{job="warren-agent", instance="a", node="a", workload="shrunk"}', values: '0+2x5'}
      - {series: 'warren_workload_containers{job="warren-agent", instance="a", node="a", workload="shrunk"}', values: '1x5'}
    promql_expr_test:
      - expr: count by (alertname, workload) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="WarrenContainersStopped", workload="probed"}', value: 1}
