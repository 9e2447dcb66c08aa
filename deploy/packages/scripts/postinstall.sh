#!/bin/sh
set -e
# systemd does not run in a container, or while an image is built.
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true
# After an upgrade; this does not start a service that does not run. Containers keep running.
for service in warren-manager warren-agent warren-observe 'warren-follow@*'; do
    systemctl try-restart "$service.service" || echo "warren: $service was not restarted" >&2
done
