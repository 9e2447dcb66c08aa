#!/bin/sh
# Installs the package $file in $directory with what it recommends, and deletes that directory. It runs as root.
set -eu
cd "${directory:?}"
trap 'rm -rf "$directory"' EXIT
# A lost connection must not stop the package manager halfway, which is also why that writes to a file.
trap '' HUP PIPE

install_package() {
    case ${file:?} in
        *.deb)
            export DEBIAN_FRONTEND=noninteractive
            # Neither failure matters if apt-get can do without: a new machine often runs its own upgrades just now.
            dpkg --configure --pending || true
            apt-get update || true
            apt-get install --yes --install-recommends --option DPkg::Lock::Timeout=600 "./$file"
            ;;
        *.rpm) dnf install --assumeyes --setopt install_weak_deps=True "./$file" ;;
    esac
}

if ! install_package >log 2>&1; then
    echo "the package could not be installed:" >&2
    tail -n 15 log >&2
    exit 1
fi
