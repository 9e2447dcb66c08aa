#!/bin/sh
# Usage: unshare --mount sh firewall.sh PACKAGES STATE PROGRAM [ARGUMENT...]
# Runs a program as if the unpacked PACKAGES of ufw and firewalld were installed. All that they write stays in STATE.
set -eu
packages=$1
state=$2
shift 2

if [ ! -d "$state" ]; then
    mkdir -p "$state/run/dbus" "$state/log" "$state/usr"
    cp -r "$packages/etc" "$state/etc"
    cp -r "$packages/lib" "$state/usr/lib"
    cp "$packages"/usr/share/ufw/iptables/*.rules "$packages/usr/share/ufw/ufw.conf" "$state/etc/ufw"
    # Not every kernel has the modules for logging.
    sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' "$state/etc/ufw/ufw.conf"
fi

mount -t overlay -o "lowerdir=$state/usr:$packages/usr:/usr" none /usr
mount -t overlay -o "lowerdir=$packages/etc:/etc" none /etc
for directory in default firewalld ufw; do
    mount --bind "$state/etc/$directory" "/etc/$directory"
done
mount --bind "$state/log" /var/log
mount --no-mtab --bind "$state/run" /run
PATH=/usr/sbin:/usr/bin exec "$@"
