# What a container sees differently than under Docker, and why. The table in docs/guides/compose.md is generated from this.
# Each of `lines` is a pattern for the end of `PROJECT/SERVICE TOPIC: DOCKER -> WARREN`, and must match some line.
# Without `lines`, no single report shows it.
- topic: updates
  warren: >-
    old and new containers [overlap](updates.md), unless they write to a volume. A new container gets
    [up to 10 minutes](updates.md#slow-starts-and-migrations) to listen where the old one did
  reason: no request is to fail
- topic: restarts
  warren: >-
    they keep files and hostname, but not the container ID. On another node, and after `warren service restart`, the files are those of
    the image
  reason: "[each start has its own record](../adr/0051-restarts-keep-the-root.md)"
- topic: migrations
  warren: >-
    a service that another awaits with `service_completed_successfully` is a [job](jobs.md). It runs again when it changes, and has no
    DNS name
  reason: it must not run twice when a node is lost
- topic: health
  warren: unhealthy containers get connections [only while none is ready](../reference/networking.md#unready-containers)
  reason: other replicas can serve
- topic: ports
  warren: >-
    published on every node, at most 1,024 a service; over IPv6 if the program listens on it, and not on loopback; a port without a host
    port is not published
  reason: the kernel forwards them without a proxy, so their containers have an IPv6 address
  lines:
    - 'networks/guest IPv6 addresses: - -> 2'
- topic: names
  warren: >-
    names and [aliases](../reference/networking.md#aliases) resolve in the whole stack, to a virtual address; a service's own are in /etc/hosts.
    resolv.conf has 169.254.1.1, but [127.0.0.11](../reference/networking.md#docker-compatible-names) answers too
  reason: the address survives updates
  lines:
    - 'nameserver: 127.0.0.11 -> 169.254.1.1'
    - 'host [0-9a-z-]+: - -> ADDRESS'
    - 'host plain: - -> \(absent\)'
- topic: networks
  warren: >-
    they [decide which services can connect](../reference/networking.md#networks). A container has one interface, and no static addresses, broadcast
    or multicast, nor the names for that in /etc/hosts
  reason: packets are routed between nodes, not bridged
  lines:
    - 'networks/client IPv4 addresses: 2 -> -'
    - 'host ip6-\w+: (f\S+|\(absent\)) -> -'
- topic: "`network_mode`"
  warren: >-
    with `host`, /etc/hosts and resolv.conf are read-only and /etc/hostname is the image's. With `none` or `service:`, a container's
    hostname is its own, and leads to 127.0.0.1; with `none`, it gets no resolv.conf
  reason: those are the node's own files, and programs expect their hostname to resolve
  lines:
    - 'networks/host mount /etc/(hosts|resolv.conf): - -> ro'
    - 'networks/(host mount /etc/hostname|alone mount /etc/resolv.conf): - -> \(absent\)'
    - 'networks/(alone|guest) host HOSTNAME: \S+ -> 127.0.0.1'
- topic: "`cpu_period`"
  warren: always 100 ms, with the quota scaled to it
  reason: the limit is stored as a number of cores
  lines: ["limits/quota cpu: 40000 -> 80000"]
- topic: "`volumes_from`"
  warren: "`SERVICE:ro` is read-only"
  reason: the specification says so, although Compose ignores it
  lines: ["mount /(absent|lent): rw -> ro"]
- topic: core dumps
  warren: disabled, unless `ulimits` has `core`
  reason: a dump holds the container's secrets
  lines: ["core dumps: yes -> no"]
- topic: processes
  warren: limited by the node's setting, unless there is a `pids_limit`
  reason: a fork bomb must not take other stacks down
  lines: ['processes: none -> \d+']
- topic: owners
  warren: >-
    project files, secrets, configs, and volumes for which the image has no directory belong to the container's user. Secrets are
    read-only, and a `file` keeps only whether it is executable
  reason: users of your machine mean nothing on a node, and secrets stay off its disk
  lines:
    - 'owner of (/fresh|/srv/[bc]|/site): 0:0 -> 1000:1000'
    - 'mount /run/secrets/other: - -> ro'
    - 'mode of /run/secrets/token: 644 -> 444'
- topic: further files
  warren: "/.dockerenv is a mount, the init and other helpers are in /run/warren, and there is no /etc/mtab"
  reason: no layer is added to the image
  lines:
    - 'mount (/.dockerenv|/run/warren/\w+|/.warren-host-paths): - -> r[ow]'
    - 'mount /sbin/docker-init: ro -> -'
    - 'has /etc/mtab: yes -> no'
