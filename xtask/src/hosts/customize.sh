#!/bin/sh
# Prepares the new Debian system in the directory $1 for the tests in tests/tests/install/hosts.rs.
set -eu
cd "$1"

# The machine reaches no archive, so apt finds what Warren's package recommends in its cache.
cp "$PACKAGE" tmp/warren.deb
chroot . apt-get clean
chroot . apt-get install --quiet=2 --download-only --install-recommends /tmp/warren.deb
rm tmp/warren.deb

echo node-1 >etc/hostname
echo '127.0.0.1 localhost node-1' >etc/hosts
echo 'nameserver 198.51.100.254' >etc/resolv.conf
cat >etc/systemd/network/wired.network <<'END'
[Match]
Driver=virtio_net

[Network]
Address=198.51.100.1/24
Gateway=198.51.100.254
LinkLocalAddressing=no
END

# The tests' way in: a shell for each connection. Only they are on the machine's network.
cat >etc/systemd/system/shell.socket <<'END'
[Socket]
ListenStream=0.0.0.0:23
Accept=yes
TriggerLimitIntervalSec=0

[Install]
WantedBy=sockets.target
END
cat >etc/systemd/system/shell@.service <<'END'
[Unit]
After=multi-user.target

[Service]
ExecStart=-/bin/bash
StandardInput=socket
Environment=HOME=/root DEBIAN_FRONTEND=noninteractive
END
chroot . systemctl --quiet enable shell.socket systemd-networkd systemd-networkd-wait-online

# Each of these takes an emulated processor many seconds. Of the profiles, only those of the runtimes matter here.
chroot . systemctl --quiet mask ldconfig systemd-hwdb-update serial-getty@ttyS0 getty@tty1 \
    apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer
find etc/apparmor.d -maxdepth 1 -type f ! -name runc ! -name crun -delete
