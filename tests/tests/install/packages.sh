# Runs a script that installs and removes a package in an overlay of this machine's files, whose changes are in `upper`,
# and lists the files that are left. packages.rs runs it in a network, mount and process namespace of its own. The further
# arguments are files for the script, as NAME=PATH: it finds them in /mnt.
set -eu
directory=$1 cgroup=$2 script=$3
shift 3
mount -t tmpfs tmpfs "$directory"
cd "$directory"
mkdir upper work root containerd
mount -t overlay -o "lowerdir=/,upperdir=$directory/upper,workdir=$directory/work" overlay root
mount -t proc proc root/proc
mount --rbind /dev root/dev
mount --rbind /sys root/sys
mount -t bpf bpf root/sys/fs/bpf
mount -t tmpfs tmpfs root/run
mount --bind "$directory" root/mnt
mkdir -p root/var/lib/containerd root/run/systemd/system
# Otherwise each installation indexes all manual pages of the machine, which takes seconds.
rm -f root/var/lib/man-db/auto-update
mount --bind containerd root/var/lib/containerd
for file; do
    touch "${file%%=*}"
    mount --bind "${file#*=}" "root/mnt/${file%%=*}"
done
printf %s "$script" >inside.sh

# Stands in for systemd, which does not run here: starts a unit's `ExecStart`, and stops only that process. `try-restart`
# does nothing if the service does not run.
rm -f root/usr/bin/systemctl
cat > root/usr/bin/systemctl <<'END'
#!/bin/sh
command=$1
shift
for unit; do
    case $unit in --*) continue ;; esac
    pid=$(cat "/run/$unit.pid" 2>/dev/null) || pid=
    if [ -n "$pid" ] && [ "$command" != start ]; then
        kill "$pid" || exit 1
        while [ -e "/proc/$pid/exe" ]; do sleep 0.05; done
        rm "/run/$unit.pid"
    fi
    if [ "$command" = start ] || { [ "$command" = try-restart ] && [ -n "$pid" ]; }; then
        mkdir -p /run/warren
        $(sed -n 's/^ExecStart=//p' "/usr/lib/systemd/system/$unit") >>"/mnt/$unit.log" 2>&1 </dev/null &
        echo $! >"/run/$unit.pid"
    fi
done
END
chmod +x root/usr/bin/systemctl

# A new root, not only chroot: processes that enter another's mount namespace start at its root.
cd root
pivot_root . mnt/root
exec chroot . sh -c 'umount -l /mnt/root; sh /mnt/inside.sh "$1" && echo "left:" &&
    find /mnt/upper -name "*warren*" -not -path "*/var/log/*" -not -path "*/var/cache/man/*" -printf "%P\n"' sh "$cgroup"
