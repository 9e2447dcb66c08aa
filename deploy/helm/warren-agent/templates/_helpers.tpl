{{- define "warren-agent.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "warren-agent.fullname" -}}
{{- $name := include "warren-agent.name" . -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- else if contains $name .Release.Name -}}
{{ .Release.Name | trunc 63 | trimSuffix "-" }}
{{- else -}}
{{ printf "%s-%s" .Release.Name $name | trunc 63 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "warren-agent.selectorLabels" -}}
app.kubernetes.io/name: {{ include "warren-agent.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "warren-agent.labels" -}}
{{ include "warren-agent.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "warren-agent.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}
{{- end }}

{{- /* Not empty if the agent serves HTTPS. */ -}}
{{- define "warren-agent.tls" -}}
{{- range .Values.extraArgs }}{{ if hasPrefix "--metrics-tls-cert" . }}true{{ end }}{{ end -}}
{{- range .Values.env }}{{ if eq .name "WARREN_METRICS_TLS_CERT" }}true{{ end }}{{ end -}}
{{- end }}
