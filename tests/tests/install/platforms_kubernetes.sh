#!/bin/sh
# Runs a Kubernetes cluster of two nodes with kube-proxy and CoreDNS, and a DNS server outside it for all names below `test`.
# platforms.rs runs this in new namespaces and an empty directory, which has the logs and `kubeconfig` afterwards.
set -eu
start() { "$@" >"$1.log" 2>&1 & }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.3; done; }

mount -t tmpfs tmpfs /run
openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca -subj /CN=ca
openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=kubernetes -CA ca -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$ADDRESS,IP:203.0.113.1"
echo secret,admin,admin,system:masters >tokens
cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://$ADDRESS:6443", certificate-authority: $PWD/ca}}]
users: [{name: admin, user: {token: secret}}]
END
chmod 600 kubeconfig

start dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --local=/test/lan/ --address="/test/$ADDRESS" --local-ttl 30
start etcd --data-dir /run/etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$ADDRESS" --token-auth-file tokens \
    --authorization-mode RBAC --service-cluster-ip-range 203.0.113.0/24 \
    --tls-cert-file crt --tls-private-key-file key --kubelet-preferred-address-types InternalIP \
    --service-account-issuer https://kubernetes --service-account-key-file key --service-account-signing-key-file key

ip netns add node-2
ip link set eth1 netns node-2
ip -netns node-2 -batch - <<END
link set lo up
link set eth1 up
address add 192.0.2.2/24 dev eth1
route add default via $ADDRESS
END
ip route add 198.51.100.128/25 via 192.0.2.2
unshare --mount --uts sh -c "$NODE" sh node-1 "$ADDRESS" 198.51.100.0/25 &
echo $! >node-1.pid
nsenter --net=/run/netns/node-2 unshare --mount --uts sh -c "$NODE" sh node-2 192.0.2.2 198.51.100.128/25 &

retry kubectl get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --flex-volume-plugin-dir "$PWD/plugins" \
    --root-ca-file ca
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false

mkdir dns
cp "$(command -v coredns)" dns
printf '. {\n kubernetes cluster.local\n forward . /etc/resolv.conf\n cache 30\n}\n' >dns/Corefile
kubectl create clusterrolebinding coredns --clusterrole view --serviceaccount kube-system:default
retry kubectl --namespace kube-system get serviceaccount default
kubectl --namespace kube-system create --filename - <<END
apiVersion: v1
kind: Pod
metadata: {name: coredns, labels: {app: coredns}}
spec:
  nodeSelector: {kubernetes.io/hostname: node-2}
  dnsPolicy: Default
  volumes: [{name: dns, hostPath: {path: $PWD/dns}}]
  containers:
    - name: coredns
      image: $IMAGE_NAME
      imagePullPolicy: Never
      command: [/dns/coredns, -conf, /dns/Corefile]
      volumeMounts: [{name: dns, mountPath: /dns}]
      readinessProbe: {tcpSocket: {port: 53}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns}
spec: {clusterIP: 203.0.113.10, selector: {app: coredns}, ports: [{port: 53, protocol: UDP}]}
END
wait
