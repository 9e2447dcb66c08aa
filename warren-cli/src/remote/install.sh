#!/bin/sh
# Installs the package $file in $directory with what it recommends, and deletes that directory. It runs as root.
set -eu
cd "${directory:?}"
: "${file:?}"
trap 'rm -rf "$directory"' EXIT
# A lost connection must not stop the package manager halfway, which is also why that writes to a file.
trap '' HUP PIPE

# A new machine often runs its own upgrades just now. apt-get can wait for the lock of dpkg, but not for that of its lists.
update_lists() {
    for _ in $(seq 300); do
        LC_ALL=C apt-get update 2>update.log && return
        cat update.log
        # Any other failure does not matter if apt-get can do without.
        grep -q 'Could not get lock' update.log || return 0
        sleep 2
    done
}

install_deb() {
    export DEBIAN_FRONTEND=noninteractive
    dpkg --configure --pending || true
    update_lists
    apt-get install --yes --install-recommends --option DPkg::Lock::Timeout=600 "./$file" || return
    # apt-get brings no recommendations for a package that an earlier attempt has installed. start.sh names what is missing.
    if ! command -v containerd || ! command -v nft; then
        dpkg-deb --field "$file" Recommends | tr , '\n' | while read -r wanted; do
            apt-get satisfy --yes --option DPkg::Lock::Timeout=600 "$wanted" </dev/null || true
        done
    fi
}

install_package() {
    case $file in
        *.deb) install_deb ;;
        *.rpm) dnf install --assumeyes --setopt install_weak_deps=True "./$file" ;;
    esac
}

# Prints the newest version of the C library that the package's programs need, if this machine lacks it.
missing_libc() {
    case $file in
        *.deb) dpkg-deb --extract "$file" unpacked ;;
        *.rpm) mkdir unpacked && rpm2archive - <"$file" | tar -xz -C unpacked ;;
    esac >&2
    ldd unpacked/usr/bin/* 2>&1 | sed -n 's/.*GLIBC_\([0-9.]*\). not found.*/\1/p' | sort -V | tail -n 1
}

needed=$(missing_libc 2>log) || needed=
if [ -n "$needed" ]; then
    echo "nothing was changed, because the package needs glibc $needed, and the machine has $(getconf GNU_LIBC_VERSION):" \
        "use a newer distribution, or build the package on this one" >&2
    exit 1
fi

if ! install_package >log 2>&1; then
    echo "the package could not be installed:" >&2
    tail -n 15 log >&2
    exit 1
fi
