{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "warren-agent.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "warren-agent.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Dashboards and alerts select by the job `warren-agent`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "warren-agent.selectorLabels" . | nindent 6 }}
  {{- if .Values.podMonitor.nativeHistograms }}
  scrapeNativeHistograms: true
  scrapeProtocols: [PrometheusProto, OpenMetricsText1.0.0, PrometheusText0.0.4]
  {{- end }}
  podMetricsEndpoints:
    - port: metrics
      {{- if include "warren-agent.tls" . }}
      scheme: https
      {{- end }}
      {{- with .Values.podMonitor.tlsConfig }}
      tlsConfig: {{ toJson . }}
      {{- end }}
      {{- with .Values.podMonitor.interval }}
      interval: {{ . }}
      {{- end }}
      # The labels namespace and container are those of the measured workload, not of the agent's pod.
      honorLabels: true
      relabelings:
        - {action: labeldrop, regex: namespace|container|pod}
        # Series outlive the pod.
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
{{- end }}
