{{- $hasAppArmorField := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- $tls := include "warren-agent.tls" . -}}
{{- $peers := .Values.peers | default "local" -}}
{{- /* Annotations and resource attributes of the values are merged with these: Kubernetes rejects repeated names. */ -}}
{{- $annotations := dict -}}
{{- if not .Values.podMonitor.enabled -}}
{{- $annotations = dict "prometheus.io/scrape" "true" "prometheus.io/port" "9465" -}}
{{- if $tls }}{{ $_ := set $annotations "prometheus.io/scheme" "https" }}{{ end -}}
{{- end -}}
{{- if not $hasAppArmorField -}}
{{- $_ := set $annotations "container.apparmor.security.beta.kubernetes.io/agent" "unconfined" -}}
{{- end -}}
{{- $attributes := dict "name" "OTEL_RESOURCE_ATTRIBUTES" "value" "host.name=$(NODE_NAME),k8s.node.name=$(NODE_NAME)" -}}
{{- $env := list -}}
{{- range .Values.env -}}
{{- if ne .name $attributes.name -}}
{{- $env = append $env . -}}
{{- else if .value -}}
{{- $_ := set $attributes "value" (printf "%s,%s" $attributes.value .value) -}}
{{- else -}}
{{- $attributes = . -}}
{{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "warren-agent.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "warren-agent.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "warren-agent.selectorLabels" . | nindent 6 }}
  updateStrategy:
    {{- toYaml .Values.updateStrategy | nindent 4 }}
  template:
    metadata:
      labels:
        {{- include "warren-agent.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- toYaml (mergeOverwrite $annotations (.Values.podAnnotations | default dict)) | nindent 8 }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if eq $peers "api" }}
      serviceAccountName: {{ include "warren-agent.fullname" . | quote }}
      # Otherwise Kubernetes fills this in, and keeps it when an upgrade or a rollback removes the account.
      serviceAccount: {{ include "warren-agent.fullname" . | quote }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      # The kernel reports processes by the node's PIDs. They identify containers that ran before the agent. Without
      # hostPID, the agent reads them in the node's /proc.
      hostPID: {{ .Values.hostPID }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: agent
          image: {{ include "warren-agent.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - observe
            - --hostname
            - $(NODE_NAME)
            - --exit-delay-s=600
            {{- if .Values.lean }}
            - --metrics-lean
            {{- end }}
            {{- if ne $peers "local" }}
            - --kubernetes-peers={{ $peers }}
            {{- end }}
            {{- with .Values.include }}
            - {{ printf "--include-workloads=%s" (join "," .) | quote }}
            {{- end }}
            {{- with .Values.exclude }}
            - {{ printf "--exclude-workloads=%s" (join "," .) | quote }}
            {{- end }}
            {{- if not .Values.hostPID }}
            - --proc-root=/host/proc
            {{- end }}
            {{- with .Values.maxWorkloads }}
            - --max-workloads={{ int . }}
            {{- end }}
            {{- /* With --reuse-values, these may be missing, which means true. */}}
            {{- if eq (toString .Values.dnsNames) "false" }}
            - --no-dns-names
            {{- end }}
            {{- if eq (toString .Values.tcpConnections) "false" }}
            - --no-tcp-connections
            {{- end }}
            {{- if eq (toString .Values.tcpRequests) "false" }}
            - --no-requests
            {{- end }}
            {{- if eq (toString .Values.runqueueDelay) "false" }}
            - --no-runqueue-delay
            {{- end }}
            {{- with .Values.dnsPorts }}
            - --dns-ports={{ join "," . }}
            {{- end }}
            {{- if .Values.detachOnExit }}
            - --detach
            {{- end }}
            {{- with .Values.otlp.endpoint }}
            - --otlp-endpoint={{ . }}
            {{- end }}
            {{- if .Values.otlp.headersSecret }}
            - --otlp-headers-file=/etc/warren/otlp/headers
            {{- end }}
            {{- if .Values.otlp.resources }}
            - --otlp-resources
            {{- end }}
            {{- if .Values.otlp.likeScrape }}
            - --otlp-like-scrape
            {{- end }}
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- with $env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            # Otherwise host.name would be the pod's name. Last, so that it can refer to the other variables.
            - {{ toJson $attributes }}
          ports: [{name: metrics, containerPort: 9465}]
          readinessProbe: {httpGet: {path: /ready{{ if $tls }}, scheme: HTTPS{{ end }}, port: metrics}}
          livenessProbe: {httpGet: {path: /live{{ if $tls }}, scheme: HTTPS{{ end }}, port: metrics}, initialDelaySeconds: 10}
          # `kubectl describe pod` then shows why the probes cannot be loaded.
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile:
              {{- toYaml .Values.seccompProfile | nindent 14 }}
            {{- if $hasAppArmorField }}
            # Runtimes' default profile denies writes to /sys/fs/bpf.
            appArmorProfile: {type: Unconfined}
            {{- end }}
            # As AppArmor, on nodes with SELinux.
            seLinuxOptions: {type: spc_t}
            capabilities:
              drop: [ALL]
              add:
                {{- /* With --reuse-values, a release of an earlier chart lacks this value. */}}
                {{- .Values.capabilities | default (list "BPF" "PERFMON" "NET_ADMIN" "SYS_RESOURCE") | toYaml | nindent 16 }}
          volumeMounts:
            # Programs and counts are pinned here, so that they outlive the pod.
            - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
            # Queries of all cgroups are measured, not only those of this pod's.
            - {name: cgroup, mountPath: /sys/fs/cgroup, readOnly: true}
            # Sockets of containerd, CRI-O or Docker, which know the containers' names. With propagation, what is
            # unmounted on the node is not kept busy here.
            - {name: run, mountPath: /run, readOnly: true, mountPropagation: HostToContainer}
            {{- if not .Values.hostPID }}
            - {name: proc, mountPath: /host/proc, readOnly: true}
            {{- end }}
            {{- if .Values.otlp.headersSecret }}
            - {name: otlp, mountPath: /etc/warren/otlp, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: bpf, hostPath: {path: /sys/fs/bpf, type: Directory}}
        - {name: cgroup, hostPath: {path: /sys/fs/cgroup, type: Directory}}
        - {name: run, hostPath: {path: /run, type: Directory}}
        {{- if not .Values.hostPID }}
        - {name: proc, hostPath: {path: /proc, type: Directory}}
        {{- end }}
        {{- with .Values.otlp.headersSecret }}
        - {name: otlp, secret: {secretName: {{ . | quote }}}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
