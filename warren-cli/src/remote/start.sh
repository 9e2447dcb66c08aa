#!/bin/sh
# Starts Warren's $units, now and at each boot. It runs as root on a machine that Warren is installed on.
set -eu

# This fails if Warren was installed by hand, and the machine's C library is too old for it.
warren --version
for program in containerd nft; do
    if ! command -v "$program"; then
        echo "$program is missing, and did not come with the package: install it, then repeat this command" >&2
        exit 1
    fi
done
for unit in ${units:?}; do
    systemctl enable --now --quiet "$unit"
done
