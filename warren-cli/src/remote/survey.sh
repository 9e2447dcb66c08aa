#!/bin/sh
# Prints what survey.rs needs to know of this machine, in lines like `warren:NAME VALUE`. It runs as root, and changes
# nothing. $managers has a line `HOST PORT ADDRESS` for each manager to try.

# show NAME: prints each line of its input as a value of NAME.
show() {
    while IFS= read -r line || [ -n "$line" ]; do printf 'warren:%s %s\n' "$1" "$line"; done
}
exec 2>/dev/null

date +%s | show time
uname -s | show system
uname -r | show kernel
uname -m | show architecture
uname -n | show hostname
for program in apt-get dnf warren; do command -v "$program" >/dev/null && echo "$program"; done | show has
[ -d /run/systemd/system ] && echo systemd | show has
[ -e /sys/kernel/btf/vmlinux ] && echo btf | show has
grep -q ' cgroup2 ' /proc/mounts && echo cgroup2 | show has
[ -n "$(find /var/lib/warren/unfinished-init -mmin -1440)" ] && echo unfinished-init | show has
WARREN_MANAGER=unix:///run/warren/warren.sock timeout 10 warren cluster info >/dev/null && echo cluster | show has
df -Pk /var/lib | tail -n 1 | show disk

# 0A is the state LISTEN.
cat /proc/net/tcp /proc/net/tcp6 | grep ' 0A ' | show tcp
cat /proc/net/udp /proc/net/udp6 | show udp
show route </proc/net/route

for daemon in manager agent; do
    systemctl is-active --quiet "warren-$daemon" && echo "$daemon" | show running
    show "$daemon-settings" <"/etc/warren/$daemon.toml"
    # An agent beside a manager has enrolled there, and not joined.
    identity=/var/lib/warren/$daemon/identity/identity.pem
    [ -e "$identity" ] || identity=/var/lib/warren/$daemon/enrolled/identity.pem
    # Only the certificate: the file also has its key.
    sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$identity" | show "$daemon-certificate"
done

echo "${managers:-}" | while read -r host port address; do
    # shellcheck disable=SC2016 # The inner shell expands them.
    [ -n "$host" ] && timeout 5 bash -c ': >"/dev/tcp/$0/$1"' "$host" "$port" && echo "$address"
done | show reaches
exit 0
