# Runs a Kubernetes cluster of one node, with a DNS server for all names below `test`. platforms.rs runs this in new
# namespaces and an empty directory, which has the logs and `kubeconfig` afterwards.
set -eu
start() { "$@" >"$1.log" 2>&1 & }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.3; done; }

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
hostname node-1

openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=kubernetes -addext "subjectAltName=IP:$ADDRESS"
echo secret,admin,admin,system:masters >tokens
cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://$ADDRESS:6443", certificate-authority: $PWD/crt}}]
users: [{name: admin, user: {token: secret}}]
END
chmod 600 kubeconfig
cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "198.51.100.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}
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
cgroupRoot: $CGROUP
volumePluginDir: $PWD/plugins
failSwapOn: false
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
# A disk that is nearly full must neither evict pods nor remove images.
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
clusterDNS: [$ADDRESS]
END

start dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --local=/test/ --address=/test/203.0.113.1
start etcd --data-dir /run/etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$ADDRESS" --token-auth-file tokens \
    --tls-cert-file crt --tls-private-key-file key --kubelet-preferred-address-types InternalIP \
    --service-account-issuer https://kubernetes --service-account-key-file key --service-account-signing-key-file key
start containerd --config containerd.toml
retry ctr version
for archive in "$IMAGE" "$AGENT_IMAGE"; do ctr --namespace k8s.io images import "$archive"; done
retry kubectl get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --flex-volume-plugin-dir "$PWD/plugins"
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip "$ADDRESS"
wait
