apiVersion: v2
name: warren-agent
description: Measures the containers and DNS queries of every node with eBPF, for Prometheus and OpenTelemetry.
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.25.0-0"
