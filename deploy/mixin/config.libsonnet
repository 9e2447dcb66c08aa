// What an installation may want to change: import the mixin and override `_config`.
{
  _config+:: {
    // The scrape jobs. The leading manager exports what every node's agent has measured; an agent exports its own node's.
    managerSelector: 'job="warren-manager"',
    agentSelector: 'job="warren-agent"',
    // What agents have measured. With --otlp-resources, each workload is a job of its own.
    local hasDefaultJobs = self.managerSelector == 'job="warren-manager"' && self.agentSelector == 'job="warren-agent"',
    measuredSelector: if hasDefaultJobs then 'job!="warren-manager"' else self.agentSelector,
    // Where a cluster's container and DNS metrics come from. Both jobs at once would count everything twice.
    nodeSelector: self.managerSelector,
    // The target labels in which the managers of one cluster differ. VictoriaMetrics adds the last two to pushed series.
    managerLabels: 'instance, host_name, service_instance_id',
    // Time without a push after which a process is down.
    pushSilence: '3m',
    // Time for which a node that has shut down in order raises no alert.
    rebootTime: '15m',

    // Seconds. With --metrics-lean, no quantile is above these values of startSlow and dnsSlow.
    logSyncSlow: 0.512,
    startSlow: 8,
    dnsSlow: 1,
    telemetryStale: 30,
    // Shares.
    dnsFailing: 0.05,
    apiFailing: 0.01,
    ingressFailing: 0.05,
    connectsFailing: 0.05,
    requestsFailing: 0.05,
    periodsThrottled: 0.25,
    diskUsed: 0.9,
    // Seconds per second.
    throttled: 0.05,
    preempted: 0.25,
    pressure: 0.1,
    // Queries in 15 minutes.
    dnsNameFailures: 10,

    dashboardUid: 'warren-overview',
    agentDashboardUid: 'warren-agents',
    dashboardRefresh: '10s',
    // The step of subqueries in dashboards: at most the scrape interval.
    dashboardStep: '15s',
  },
}
