# The agent's image. `cargo xtask dist` builds it; push it to a registry of yours.
image:
  repository: localhost/warren-agent
  # The chart's appVersion unless set.
  tag: ""
  # For example sha256:0123..., instead of a tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Export fewer series for each workload. Recommended.
lean: false
# Export only workloads that match a rule of `include`, if it has any, and none of `exclude`: for example namespace=kube-*,
# name=web or label:tier=batch.
include: []
exclude: []
# What names the peers of connections: local (the node's pods), dns (also the names of Services) or api (also a watch of all
# pods and Services, for which the chart creates a ClusterRole). Recommended: api.
peers: local

# Number of workloads per node that are measured one by one; 500 unless set.
maxWorkloads: null
# Ports treated as DNS; 53 unless set.
dnsPorts: []
# Export the names that workloads look up: those that fail, and those of peers.
dnsNames: true
# Count TCP connections by workload and peer.
tcpConnections: true
# Count and time the requests on those connections.
tcpRequests: true
# Measure how long workloads wait for a CPU.
runqueueDelay: true
# On exit, detach the probes and discard their counts. Without it, the kernel keeps counting while a pod is replaced, and
# also after `helm uninstall`: set it, and wait for the rollout, before you uninstall.
detachOnExit: false

otlp:
  # Collector that telemetry is pushed to, for example http://$(HOST_IP):4317 for one on the same node; with IPv6,
  # http://[$(HOST_IP)]:4317.
  endpoint: ""
  # Secret whose key `headers` has one NAME=VALUE per line, such as an Authorization token.
  headersSecret: ""
  # Give each workload a resource, and push the service graph.
  resources: false
  # Push metrics as the dashboards and alerts need them.
  likeScrape: false

# More flags of `warren-agent observe`.
extraArgs: []
# More environment variables, such as those of OpenTelemetry.
env: []
# Files for the agent, such as a collector's CA certificate for OTEL_EXPORTER_OTLP_CERTIFICATE.
extraVolumes: []
extraVolumeMounts: []

# For the Prometheus Operator. Without it, pods have the annotations prometheus.io/scrape and prometheus.io/port.
podMonitor:
  enabled: false
  # Labels that your Prometheus selects PodMonitors by.
  labels: {}
  # That of your Prometheus unless set.
  interval: ""
  # Needs Prometheus 3 and an operator that knows scrapeNativeHistograms. Drops the classic buckets, which the dashboards need.
  nativeHistograms: false
  # How Prometheus verifies agents that have --metrics-tls-cert.
  tlsConfig: {}

resources:
  requests: {cpu: 10m, memory: 48Mi}
  limits: {memory: 256Mi}
priorityClassName: ""
# Every node is measured.
tolerations: [{operator: Exists}]
nodeSelector: {kubernetes.io/os: linux}
affinity: {}
updateStrategy:
  # Nothing is lost meanwhile: the kernel keeps counting.
  rollingUpdate: {maxUnavailable: 10%}
# Share the node's PID namespace. If your policy forbids that, set it to false: the pods then mount the node's /proc.
hostPID: true
podAnnotations: {}
podLabels: {}
seccompProfile: {type: RuntimeDefault}
capabilities:
  - BPF             # loads the eBPF programs and their maps
  - PERFMON         # attaches programs to tracepoints and reads kernel memory in them
  - NET_ADMIN       # attaches programs to the sockets of a cgroup, for DNS and TCP
  - SYS_RESOURCE    # only before Linux 5.11, where maps count against the limit of locked memory
