# Collector on each node: receives OTLP from the agent on this node, adds attributes of the host, and sends everything to
# the gateway (gateway.yaml). Set GATEWAY to its HOST:PORT.
receivers:
  otlp:
    protocols:
      # Without an endpoint, the collector listens on localhost only, which agents in pods cannot reach.
      grpc: {endpoint: "0.0.0.0:4317"}

processors:
  memory_limiter: {check_interval: 1s, limit_percentage: 80, spike_limit_percentage: 20}
  resource_detection:
    # `env` adds what the collector's own OTEL_RESOURCE_ATTRIBUTES has, such as k8s.cluster.name=production. Add `ec2`, `gcp`
    # or `azure` for a cloud's attributes.
    detectors: [env, system]
    # The agent knows its node's name. In a container, the collector would replace it by the container's.
    override: false
  # No k8s_attributes: it would add the pod of the agent. With --otlp-resources, workloads have their own attributes.

exporters:
  otlp_grpc:
    endpoint: ${env:GATEWAY}
    tls: {insecure: true}

service:
  pipelines:
    metrics: {receivers: [otlp], processors: [memory_limiter, resource_detection], exporters: [otlp_grpc]}
    traces: {receivers: [otlp], processors: [memory_limiter, resource_detection], exporters: [otlp_grpc]}
    logs: {receivers: [otlp], processors: [memory_limiter, resource_detection], exporters: [otlp_grpc]}
