# Boots this machine's systemd in an overlay of its files. platforms.rs runs this as the first process of new namespaces,
# in an empty directory.
set -eu
mount -t tmpfs tmpfs "$PWD"
cd "$PWD"
mkdir upper work root
mount -t overlay -o "lowerdir=/,upperdir=$PWD/upper,workdir=$PWD/work" overlay root
cd root

# systemd must not change the kernel's settings, except those of its own network.
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -t sysfs sysfs sys
mount -o remount,bind,ro sys
mount -t bpf -o mode=700 bpf sys/fs/bpf
if grep -qv '^0::' /proc/self/cgroup; then
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    mkdir sys/fs/cgroup/unified
    mount -t cgroup2 cgroup2 sys/fs/cgroup/unified
    for controllers in $(cut -d: -f2 /proc/self/cgroup); do
        mkdir "sys/fs/cgroup/${controllers#name=}"
        mount -t cgroup -o "$controllers" cgroup "sys/fs/cgroup/${controllers#name=}"
    done
else
    mount -t cgroup2 cgroup2 sys/fs/cgroup
fi
# Without this machine's console, disks and watchdog.
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do cp -a "/dev/$device" dev; done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
# Images cannot be overlays on an overlay.
mkdir -p var/lib/containerd
for directory in run tmp mnt var/lib/containerd; do mount -t tmpfs tmpfs "$directory"; done
cp "$PACKAGE" mnt/warren.deb
cp "$IMAGE" mnt/image.tar
# OpenSSH's server and sudo.
tar -C "$SERVER_TOOLS" -c . | tar -x --keep-directory-symlink

# Of this machine's units, only the journal starts.
rm -rf etc/systemd/system/* usr/sbin/policy-rc.d var/lib/man-db/auto-update
for target in sysinit multi-user sockets timers local-fs; do rm -rf "lib/systemd/system/$target.target.wants"; done
mkdir etc/systemd/system/sysinit.target.wants
ln -s /lib/systemd/system/systemd-journald.service etc/systemd/system/sysinit.target.wants
ln -s /dev/null etc/systemd/system/systemd-journald-audit.socket
ln -s /dev/null etc/systemd/system/systemd-remount-fs.service
printf '[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=no\n' >etc/systemd/journald.conf
echo "$NAME" >etc/hostname
# Without one, systemd would enable all units, as on a first boot.
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id

mkdir mnt/old
pivot_root . mnt/old
cd /
umount -l /mnt/old
# systemd does this itself, except in a container.
mount --make-rshared /
exec env -i container=warren-test /lib/systemd/systemd --unit=multi-user.target
