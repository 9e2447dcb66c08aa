#!/bin/sh
# Runs a node of the cluster of platforms_kubernetes.sh, in new namespaces. Arguments: its name, address and subnet of pods.
set -eu
start() { "$@" >"$1.log" 2>&1 & }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.3; done; }

mkdir "$1"
cd "$1"
mount -t tmpfs tmpfs /run
mount -t bpf bpf /sys/fs/bpf
mkdir lib log cni
mount --bind lib /var/lib
mount --bind log /var/log
# The kubelet would change these for the whole machine, unless it reads the values that it wants.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
# For the DaemonSet's mountPropagation.
mount --make-rshared /
hostname "$1"
echo 1 >/proc/sys/net/ipv4/ip_forward
for hierarchy in $(findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET); do
    mkdir "$hierarchy$CGROUP/$1"
    case $hierarchy in */cpuset) cp "$hierarchy/cpuset.cpus" "$hierarchy/cpuset.mems" "$hierarchy$CGROUP/$1" ;; esac
done

printf 'nameserver %s\nsearch lan\n' "$ADDRESS" >resolv.conf
cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$3", "routes": [{"dst": "0.0.0.0/0"}]}}
]}
END
cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$IMAGE_NAME"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupRoot: $CGROUP/$1
volumePluginDir: $PWD/plugins
failSwapOn: false
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
# A disk that is nearly full must neither evict pods nor remove images.
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
clusterDNS: [203.0.113.10]
clusterDomain: cluster.local
resolvConf: $PWD/resolv.conf
END

start containerd --config containerd.toml
retry ctr version
for archive in "$IMAGE" "$AGENT_IMAGE"; do ctr --namespace k8s.io images import "$archive"; done
retry kubectl get --raw /readyz
start kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "$2"
retry kubectl get node "$1"
# The settings of conntrack are those of the whole machine.
start kube-proxy --kubeconfig "$KUBECONFIG" --conntrack-max-per-core 0
wait
