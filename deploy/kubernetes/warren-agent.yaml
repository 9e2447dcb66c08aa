# Measures the containers and DNS queries of every node with eBPF. Each pod serves its node's metrics on port 9465.
# docs/standalone-agent.md has the metrics' names and labels.
apiVersion: v1
kind: Namespace
metadata:
  name: warren
  labels:
    # For hostPID and the mounts of the node's directories.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: warren-agent
  namespace: warren
  labels: {app.kubernetes.io/name: warren-agent}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: warren-agent}
  updateStrategy:
    # Nothing is lost meanwhile: the kernel keeps counting.
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: warren-agent}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9465"
    spec:
      # Only --kubernetes-peers=api needs it.
      serviceAccountName: warren-agent
      serviceAccount: warren-agent
      # The kernel reports processes by the node's PIDs. They identify containers that ran before the agent. Without
      # hostPID, mount the node's /proc (read-only) at /host/proc and set --proc-root=/host/proc.
      hostPID: true
      tolerations: [{operator: Exists}]
      nodeSelector: {kubernetes.io/os: linux}
      containers:
        - name: agent
          # `cargo xtask dist` builds this image; push it to a registry of yours.
          image: localhost/warren-agent:0.4.0
          imagePullPolicy: IfNotPresent
          # If the probes cannot be loaded, the pod reports the reason in its metrics, and tries again after ten minutes.
          args: [observe, --hostname, $(NODE_NAME), --exit-delay-s=600, --metrics-lean, --kubernetes-peers=api]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            # For a collector on the same node: --otlp-endpoint=http://$(HOST_IP):4317
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            # Otherwise it would be the pod's name.
            - {name: OTEL_RESOURCE_ATTRIBUTES, value: "host.name=$(NODE_NAME),k8s.node.name=$(NODE_NAME)"}
          ports: [{name: metrics, containerPort: 9465}]
          readinessProbe: {httpGet: {path: /ready, port: metrics}}
          livenessProbe: {httpGet: {path: /live, port: metrics}, initialDelaySeconds: 10}
          # `kubectl describe pod` then shows why the probes cannot be loaded.
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 10m, memory: 48Mi}
            limits: {memory: 256Mi}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            seccompProfile: {type: RuntimeDefault}
            # Runtimes' default profile denies writes to /sys/fs/bpf. Before Kubernetes 1.30, remove this line and give the
            # pod the annotation `container.apparmor.security.beta.kubernetes.io/agent: unconfined`.
            appArmorProfile: {type: Unconfined}
            # As AppArmor, on nodes with SELinux.
            seLinuxOptions: {type: spc_t}
            capabilities:
              drop: [ALL]
              add:
                - BPF             # loads the eBPF programs and their maps
                - PERFMON         # attaches programs to tracepoints and reads kernel memory in them
                - NET_ADMIN       # attaches programs to the sockets of a cgroup, for DNS and TCP
                - SYS_RESOURCE    # before Linux 5.11, maps count against the limit of locked memory
          volumeMounts:
            # Programs and counts are pinned here, so that they outlive the pod.
            - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
            # Queries of all cgroups are measured, not only those of this pod's.
            - {name: cgroup, mountPath: /sys/fs/cgroup, readOnly: true}
            # Sockets of containerd, CRI-O or Docker, which know the containers' names. With propagation, what is
            # unmounted on the node is not kept busy here.
            - {name: run, mountPath: /run, readOnly: true, mountPropagation: HostToContainer}
      volumes:
        - {name: bpf, hostPath: {path: /sys/fs/bpf, type: Directory}}
        - {name: cgroup, hostPath: {path: /sys/fs/cgroup, type: Directory}}
        - {name: run, hostPath: {path: /run, type: Directory}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: warren-agent
  namespace: warren
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: warren:warren-agent
rules:
  - {apiGroups: [""], resources: [pods, services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: warren:warren-agent
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: warren:warren-agent
subjects:
  - kind: ServiceAccount
    name: warren-agent
    namespace: warren
