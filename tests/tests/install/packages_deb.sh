# Installs, uses, upgrades, downgrades, removes and purges the .deb. packages.sh runs it with the cgroup of this test's
# containers.
set -eu
fail() {
    echo "$*"
    diff /mnt/before /mnt/after 2>/dev/null || true
    tail -n 20 /mnt/*.log
    exit 1
}
until_true() {
    for _ in $(seq 1200); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    fail "never: $*"
}
get() { busybox wget -q -O - "http://127.0.0.1:$1"; }
starts() { get 9465/metrics | awk '/^warren_container_start_duration_seconds_count/ { sum += $NF } END { print sum }'; }
has_starts() { [ "$(starts)" = "$1" ]; }
# What an upgrade must not change.
state() {
    ctr --namespace warren tasks ls | sort
    starts
    warren service inspect web --format yaml
    warren service ps --all web --format json | grep '"id"'
    warren secret ls --format json
    find /etc/warren -type f -exec cat {} +
}
has_same_state() { state >/mnt/after && cmp /mnt/before /mnt/after; }
# The program that a service runs. After the name of a replaced one, Linux adds "(deleted)".
program() { readlink "/proc/$(cat "/run/$1.service.pid")/exe"; }

dpkg --install /mnt/older.deb
test ! -e /run/warren-agent.service.pid || fail "an installation starts the agent"
warren --version
warren-agent --version
warren-manager --version
systemd-analyze verify warren-manager.service warren-agent.service warren-observe.service warren-shutdown.service
for page in warren warren-agent warren-manager warren-service-create; do
    test -s "/usr/share/man/man1/$page.1.gz" || test -s "/usr/share/man/man1/$page.1"
done
test -s /usr/share/bash-completion/completions/warren

containerd >/mnt/containerd.log 2>&1 &
until_true ctr version
printf 'bootstrap = true\nhostname = "node-1"\n' >/etc/warren/manager.toml
printf 'hostname = "node-1"\ncgroup_parent = "%s"\ntelemetry_interval_s = 1\n' "$1" >/etc/warren/agent.toml
systemctl start warren-manager.service warren-agent.service
until_true get 9464/ready
until_true get 9465/ready
warren image import /mnt/image.tar
warren secret create key /etc/hostname
warren service create web --image localhost/warren-demo:latest --replicas 2 --secret key --wait --timeout 180 -- \
    sh -c "trap 'exit 0' TERM; while :; do sleep 0.05; done"
until_true has_starts 2

count=2
for package in newer older; do
    state >/mnt/before
    dpkg --install "/mnt/$package.deb"
    for service in warren-agent warren-manager; do
        test "$(program $service)" = "/usr/bin/$service" || fail "$service was not restarted"
    done
    test ! -e /run/warren-observe.service.pid || fail "the $package package starts a service that did not run"
    until_true get 9464/ready
    until_true get 9465/ready
    until_true has_same_state
    # The node still works, and the kernel still counts.
    count=$((count + 1))
    warren service scale web "$count" --wait --timeout 180
    until_true has_starts "$count"
done

dpkg --remove warren
test -d /var/lib/warren/manager
test ! -e /usr/bin/warren
test -z "$(ctr --namespace warren containers ls --quiet)" || fail "containers are left"
test -z "$(nft list tables)" || fail "nftables rules are left"
test "$(ip -o link | wc -l)" = 1 || fail "network interfaces are left: $(ip -o link)"
test ! -e /sys/fs/bpf/warren || fail "eBPF programs are left"
test -z "$(find /sys/fs/cgroup -maxdepth 2 -path "*$1*")" || fail "cgroups are left"
dpkg --purge warren
! cut -d " " -f 5 /proc/self/mountinfo | grep warren || fail "mounts are left"
test ! -e /run/warren || fail "/run/warren is left"
