#!/bin/sh
# Prints what a container sees, as `topic: value`, without what depends on the machine. Then waits for a signal.
# $CHECK has further commands, which can use the functions here.
# shellcheck disable=SC2016,SC2317,SC2329,SC3045

say() {
    topic=$1
    shift
    printf '%s: %s\n' "$topic" "$("$@" 2>/dev/null | tr -s '\t\n ' ' ')"
}
can() { if "$@" >/dev/null; then echo yes; else echo no; fi; }
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; }
anonymous() { sed -E "s/\b$host\b/HOSTNAME/g"; }
status() { awk -v key="$1:" '$1 == key { $1 = ""; print }' /proc/$$/status; }
file() { say "owner of $1" stat -c %u:%g "$1"; say "mode of $1" stat -c %a "$1"; say "content of $1" content "$1"; }
content() { if [ -d "$1" ]; then ls -A "$1"; else cat "$1"; fi; }
reach() { say "reaches $1" eventually wget -qO- "http://$1/name"; }
miss() { say "reaches $1" can timeout 1 wget -qO- "http://$1/name"; }
lookup() { timeout 2 nslookup -type="$2" "$1." | grep -c '^Name:'; }
count() { [ "$(lookup "$1" a)" = "$2" ] && echo "$2"; }
# The file of cgroup v2, or else that of v1.
cgroup() { cat "/sys/fs/cgroup/$1" "/sys/fs/cgroup/$2" | awk '{ print ($1 == "max" || $1 < 0 || $1 > 1e18) ? "none" : $1 }'; }

open_files() {
    if [ "$(ulimit -Sn)" = "$(ulimit -Hn)" ]; then echo "up to the hard limit"; else ulimit -Sn; fi
}

mounts() {
    # Which parts of /proc and /sys exist to be hidden, and the options of a disk, depend on the machine.
    awk -v memory="$(awk '/^MemTotal/ { print $2 }' /proc/meminfo)" '$5 !~ "^/(proc|sys)/" {
        is_own = $(NF - 2) == "tmpfs" && $4 == "/"
        shown = ""
        count = split($6 "," $NF, options, ",")
        for (i = 2; i <= count && is_own; i++) {
            option = options[i]
            size = substr(option, 6) + 0
            if (option ~ /^size=/ && size > 131072) option = sprintf("size=%.0f%%", 100 * size / memory)
            if (option ~ /^(nosuid|nodev|noexec|size=|mode=|uid=|gid=)/) shown = shown "," option
        }
        print "mount " $5 ": " (is_own ? "tmpfs " : "") options[1] shown
    }' /proc/self/mountinfo
}

trap 'echo "stopped by: TERM"; exit' TERM
trap 'echo "stopped by: USR1"; exit' USR1
host=$(hostname)

say arguments echo "$@"
say "is PID 1" can [ $$ = 1 ]
say user echo "$(id -u):$(id -g)"
say groups status Groups
say directory pwd
say umask umask
say "input ends" can [ ! -p /dev/stdin ]
for set in CapInh CapPrm CapEff CapBnd CapAmb; do say $set status $set; done
for field in NoNewPrivs Seccomp SigBlk; do say $field status $field; done
say "open files" open_files
say "core dumps" can [ "$(ulimit -Hc)" != 0 ]
say memory cgroup memory.max memory/memory.limit_in_bytes
say processes cgroup pids.max pids/pids.max
say cpu cgroup cpu.max cpu/cpu.cfs_quota_us
env -u CHECK -u PWD -u SHLVL | sed 's/^/variable /; s/=/: /' | anonymous
say devices sh -c 'find /dev -type c -o -type b | sort'
mounts
say "hides /proc/keys" can [ -c /proc/keys ]
say "has /.dockerenv" can [ -e /.dockerenv ]
say "has /etc/mtab" can [ -e /etc/mtab ]
say "earlier hostname" cat /tmp/hostname | anonymous
say "writes /tmp" can sh -c 'hostname >/tmp/hostname'

if [ -z "$ON_HOST" ]; then
    echo "hostname: $host" | sed -E 's/ [0-9a-z]{12}$/ 12 characters/'
    say "/etc/hostname" cat /etc/hostname | anonymous
    awk '{ for (i = 2; i <= NF; i++) all[$i] = all[$i] " " $1 } END { for (name in all) print "host " name ":" all[name] }' /etc/hosts |
        anonymous | sed -E 's/ (10|172|198)(\.[0-9]+){3}/ ADDRESS/g; s/( ADDRESS)+/ ADDRESS/; s/ fd[0-9a-f]{2}:[0-9a-f:]+/ IPV6/'
    say nameserver awk '/^nameserver (127|169)/ { print $NF }' /etc/resolv.conf
    say "IPv4 addresses" sh -c 'ip -o -4 address | grep -c eth'
    say "IPv6 addresses" sh -c 'ip -o -6 address | grep -c eth'
    say "unprivileged ports from" cat /proc/sys/net/ipv4/ip_unprivileged_port_start
fi
eval "$CHECK"
echo "end of report"
while :; do sleep 86400 & wait; done
