#!/bin/sh
set -e
# dpkg calls it with "remove", rpm with 0. Before an upgrade there is nothing to do.
case "$1" in
    remove | 0) ;;
    *) exit 0 ;;
esac
if [ -d /run/systemd/system ]; then
    systemctl disable --now warren-agent.service warren-manager.service warren-observe.service || true
    systemctl stop warren-shutdown.service 'warren-follow@*.service' || true
    # Without an instance, it disables all of them.
    systemctl disable warren-follow@.service || true
fi
# Removes containers, nftables rules and eBPF programs. Volumes and the identity stay.
warren-agent reset || echo "warren: something of the agent is left on this machine; see above" >&2
