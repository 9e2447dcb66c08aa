//! What becomes of each key of the Compose specification. docs/reference/compose-keys.md is generated from this.

use Treatment::{Implicit, Refused, Translated, Warned};

/// What becomes of a key, and of all keys below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The translation reads it.
    Translated,
    /// It holds even if the translation does not read it: the loader has applied it, or it asks for nothing.
    Implicit,
    /// The project runs without it. The text says why.
    Warned,
    /// The project would not work without it, or be less protected. The text says what to do.
    Refused,
}

/// Keys, separated by spaces; their treatment; and a text for the docs, which is also that of a warning or refusal.
type Row = (&'static str, Treatment, &'static str);

/// The rows, by the prefix of their keys.
pub(super) const SECTIONS: &[(&str, &[Row])] = &[
    ("", PROJECT),
    ("services.*.", SERVICE),
    ("services.*.volumes.", MOUNT),
    ("services.*.build.", BUILD),
    ("services.*.deploy.", DEPLOY),
    ("services.*.x-warren.", EXTENSION),
    ("networks.*.", NETWORK),
    ("volumes.*.", VOLUME),
    ("secrets.*.", SECRET),
    ("configs.*.", CONFIG),
];

const PROJECT: &[Row] = &[
    ("name", Implicit, "the stack, with `-` for `_`"),
    ("include", Implicit, "merged when the project is read"),
    ("version", Implicit, "obsolete, as in Compose"),
    ("models", Refused, "run the model server as a service"),
];

const SERVICE: &[Row] = &[
    ("annotations", Warned, "containers have only labels"),
    ("attach", Implicit, "`up` attaches to no service"),
    ("blkio_config storage_opt", Warned, "disks are not limited per container"),
    ("cap_add cap_drop privileged", Translated, "if the cluster's policy allows it"),
    ("cgroup cgroup_parent", Warned, "Warren sets up the containers' cgroups"),
    ("command entrypoint", Translated, "`entrypoint: []` clears the image's"),
    (
        "configs.source configs.target configs.uid configs.gid configs.mode",
        Translated,
        "default: `/NAME`, mode 0444, or 0555 for an executable file. The container can edit one without `file`",
    ),
    ("container_name", Translated, "a name of the service in DNS"),
    ("cpus cpu_quota cpu_period", Translated, "the CPU limit"),
    (
        "cpu_count cpu_percent cpu_rt_period cpu_rt_runtime cpu_shares cpuset",
        Warned,
        "CPU time is controlled only by `cpus` and `deploy.resources`",
    ),
    ("credential_spec isolation", Warned, "it is for Windows"),
    (
        "depends_on.*.condition",
        Translated,
        "also orders updates. A service that must complete is created as a [job](../guides/jobs.md)",
    ),
    ("depends_on.*.required", Implicit, "an optional dependency may be absent, and is waited for until it fails"),
    (
        "depends_on.*.restart",
        Translated,
        "`true` gives a warning: a dependency keeps its address when it is updated, and restarts nothing",
    ),
    ("develop", Warned, "files are not watched; run `warren compose up` again"),
    ("device_cgroup_rules", Warned, "containers can use only their `devices`"),
    (
        "devices.source devices.target devices.permissions",
        Translated,
        "also a directory, if the cluster's policy allows it",
    ),
    ("dns dns_opt", Warned, "containers use the cluster's resolver, which forwards to the node's"),
    ("dns_search extra_hosts", Translated, "`host-gateway` is the container's node"),
    ("domainname", Warned, "write the full name in `hostname`"),
    ("env_file extends label_file profiles", Implicit, "applied when the project is read"),
    ("environment group_add init read_only shm_size stdin_open", Translated, "as in Docker"),
    ("expose", Translated, "ports that a new container is given time to listen on. Default: the image's EXPOSE"),
    ("external_links", Warned, "services of other stacks are reached as `SERVICE.STACK.warren`"),
    ("gpus", Refused, "list the GPU's files in `devices`"),
    (
        "healthcheck.test healthcheck.disable",
        Translated,
        "default: the image's HEALTHCHECK. An unhealthy container keeps running",
    ),
    (
        "healthcheck.interval healthcheck.timeout healthcheck.retries healthcheck.start_period",
        Translated,
        "default: the image's, then Docker's",
    ),
    ("healthcheck.start_interval", Warned, "Warren chooses how often a starting container is checked"),
    ("hostname", Translated, "also a name of the service in DNS"),
    (
        "image",
        Translated,
        "from a registry, pushed, imported, or built by another service. Its VOLUMEs are anonymous volumes",
    ),
    ("ipc pid uts", Warned, "each container has its own namespace"),
    ("labels", Translated, "labels of the containers; see also [Traefik](#labels-for-traefik)"),
    ("links", Translated, "a dependency; its alias is a name in the whole stack"),
    ("logging", Warned, "nodes keep and rotate the logs themselves"),
    ("mac_address", Warned, "Warren assigns addresses"),
    ("mem_limit mem_reservation pids_limit", Translated, "as in `deploy.resources`"),
    (
        "mem_swappiness memswap_limit oom_kill_disable oom_score_adj",
        Warned,
        "memory is controlled only by its limit and reservation",
    ),
    ("models", Refused, "run the model server as a service, and pass its address in `environment`"),
    ("network_mode", Translated, "`host`, `none`, `bridge` or `service:NAME`; others are refused"),
    ("networks.*.aliases", Translated, "names of the service on all its networks"),
    (
        "networks.*.ipv4_address networks.*.ipv6_address networks.*.link_local_ips networks.*.mac_address",
        Warned,
        "Warren assigns addresses; connect to the service by name",
    ),
    (
        "networks.*.driver_opts networks.*.gw_priority networks.*.interface_name networks.*.priority",
        Warned,
        "a container has one interface for all its networks",
    ),
    ("platform", Translated, "only nodes of this architecture run it. Systems other than Linux are refused"),
    (
        "ports.target ports.published ports.protocol ports.mode",
        Translated,
        "TCP or UDP, on every node unless `mode` is `host`. Without a host port: a warning, and not published. Of a \
         range for one target, one port is used",
    ),
    (
        "ports.host_ip",
        Translated,
        "loopback stays loopback, and `0.0.0.0` or `::` means all addresses; others are refused. Required if the port \
         bypasses the password, or another guard, of the service's ingress",
    ),
    ("ports.name ports.app_protocol", Implicit, "descriptive, as in Docker"),
    ("post_start pre_stop", Refused, "run the command from the entrypoint"),
    ("pre_start", Refused, "make it a service, and wait for it with `service_completed_successfully`"),
    ("provider", Refused, "create the resource beforehand, and remove this service"),
    ("pull_policy", Translated, "with `always` or a period, each `up` resolves the tag again"),
    ("pull_refresh_after", Warned, "tags are resolved by `warren compose up`, not by age"),
    (
        "restart",
        Translated,
        "default: `no`. `unless-stopped` is `always`. A job with `on-failure` has 10 retries by default, and at \
         most 100",
    ),
    ("runtime", Translated, "`runc`; others are refused"),
    ("scale", Translated, "as `deploy.replicas`"),
    (
        "secrets.source secrets.target secrets.uid secrets.gid secrets.mode",
        Translated,
        "default: `/run/secrets/NAME`, mode 0444, owned by the container's user",
    ),
    (
        "security_opt",
        Translated,
        "`no-new-privileges`, off by default. Turning a profile off gives a warning; a custom profile is refused",
    ),
    ("stop_grace_period stop_signal ulimits user working_dir", Translated, "as in Docker"),
    ("sysctls", Translated, "those that [containers](containers.md) may set; others give a warning"),
    ("tmpfs", Translated, "with `size`, `mode`, `uid`, `gid`, `exec` and `ro`; other options give a warning"),
    ("tty", Warned, "the container has no terminal, but its standard input stays open"),
    ("use_api_socket", Refused, "Warren has no Docker socket; remove the key or the service"),
    ("userns_mode", Warned, "containers use the node's user namespace"),
    (
        "volumes_from",
        Translated,
        "a service's named volumes and bind mounts, with a warning that anonymous volumes are left out",
    ),
];

const MOUNT: &[Row] = &[
    ("type", Translated, "`volume`, `bind` or `tmpfs`; others are refused"),
    ("source target read_only", Translated, "see [mounts](#mounts)"),
    ("bind.create_host_path tmpfs.size tmpfs.mode", Translated, "as in Docker"),
    ("bind.propagation", Warned, "later mounts below the path are not propagated"),
    ("bind.recursive", Refused, "remove it to include the mounts below the path"),
    ("bind.selinux", Warned, "files are not relabelled"),
    ("consistency", Implicit, "no effect on Linux, as in Docker"),
    ("image", Refused, "copy the files into the service's image"),
    ("volume.labels", Warned, "set them where the volume is defined"),
    ("volume.nocopy", Translated, "default: an empty volume gets the image's files"),
    ("volume.subpath", Refused, "use a separate volume for the directory"),
];

const BUILD: &[Row] = &[
    ("context dockerfile dockerfile_inline target args labels", Translated, "passed to the builder"),
    (
        "extra_hosts network no_cache pull shm_size ssh secrets.source secrets.target",
        Translated,
        "passed to the builder",
    ),
    ("additional_contexts", Translated, "the image of a `service:NAME` is built first"),
    ("platforms", Translated, "default: the architectures of the nodes"),
    ("cache_from cache_to no_cache_filter", Warned, "the builder uses its local cache"),
    ("entitlements privileged", Refused, "build the image yourself, and send it with `warren image push`"),
    ("isolation ulimits", Warned, "the builder's defaults apply"),
    ("provenance sbom", Warned, "attestations are not pushed"),
    ("secrets.uid secrets.gid secrets.mode", Warned, "set it in the Dockerfile's `RUN --mount`"),
    ("tags", Warned, "the image is pushed to the cluster by digest"),
];

const DEPLOY: &[Row] = &[
    ("mode replicas", Translated, "`replicated`, `global` or `replicated-job`; `global-job` is refused"),
    ("endpoint_mode", Translated, "`vip` (default) or `dnsrr`"),
    (
        "labels",
        Translated,
        "labels of the service, except for Traefik's HTTP middlewares; see also [Traefik](#labels-for-traefik)",
    ),
    (
        "placement.constraints",
        Translated,
        "`node.id`, `node.hostname`, `node.labels` and `node.platform`. `node.role` gives a warning; \
         `engine.labels` is refused",
    ),
    (
        "placement.preferences.spread placement.max_replicas_per_node",
        Translated,
        "see [placement](../guides/placement.md)",
    ),
    (
        "resources.limits.cpus resources.limits.memory resources.limits.pids",
        Translated,
        "without `pids`, the node's limit applies",
    ),
    (
        "resources.reservations.cpus resources.reservations.memory",
        Translated,
        "a container waits for a node that has this much free",
    ),
    (
        "resources.reservations.devices resources.reservations.generic_resources",
        Refused,
        "list the device's files in `devices`, and select its nodes with a constraint",
    ),
    (
        "restart_policy.condition restart_policy.delay restart_policy.max_attempts",
        Translated,
        "replaces `restart`. The delay doubles with each consecutive failure",
    ),
    ("restart_policy.window", Warned, "`max_attempts` counts consecutive failures"),
    ("rollback_config", Warned, "a rollback is as fast as possible"),
    (
        "update_config.order update_config.parallelism update_config.delay update_config.monitor",
        Translated,
        "with [Warren's defaults](../guides/updates.md)",
    ),
    ("update_config.failure_action", Translated, "default: `rollback`"),
    ("update_config.max_failure_ratio", Warned, "an update fails if the new revision does worse than the old one"),
];

pub(super) const EXTENSION: &[Row] = &[
    (
        "host hosts",
        Translated,
        "hosts of an [ingress](../guides/ingress.md) for the service. Refused if the project publishes port 80 or 443",
    ),
    (
        "port",
        Translated,
        "the containers' port. Default: 80 or the only one, among `ports` and `expose`, or else the image's EXPOSE",
    ),
    ("path", Translated, "prefix of the paths that it serves. Default: `/`"),
    (
        "tls",
        Translated,
        "whether it has [HTTPS](../guides/https.md), with a certificate from the ACME server. Default: yes, except \
         for hosts like `app.localhost` that no public CA certifies, unless there is a `certificate` or `basic_auth_secret`",
    ),
    ("certificate", Translated, "name of a certificate of the stack, to use instead"),
    ("email", Translated, "address for the ACME account"),
    ("allow_http", Translated, "`true` serves HTTP too, instead of redirecting it"),
    ("allowed_clients", Translated, "addresses and networks that may use the ingress. Default: all"),
    ("basic_auth_secret", Translated, "name of a secret of the stack, with lines of `htpasswd -nB`"),
    (
        "ingress",
        Translated,
        "further [fields of its ingress](../guides/ingress.md), like `{compress: true, max_body_size: 1G}`",
    ),
    ("traefik", Translated, "`false` ignores the labels for Traefik"),
    ("allow_from", Translated, "[other stacks](../guides/stacks.md) that may connect: `STACK`, `STACK/SERVICE` or `*`"),
    (
        "registry_secret",
        Translated,
        "name of a secret of the stack, with the [login for the registry](../guides/images.md)",
    ),
    ("schedule time_zone", Translated, "makes it a [scheduled job](../guides/jobs.md#schedules)"),
    ("volumes", Translated, "paths in the container whose project directory becomes a volume, even if it has content"),
    (
        "files",
        Translated,
        "paths in the container whose project directory is sent, even if it is deployed as a volume or holds a database",
    ),
    (
        "image_volumes",
        Translated,
        "`false` makes no volumes for the image's VOLUMEs, so that they neither tie the service to a node nor stop \
         it for updates",
    ),
];

const NETWORK: &[Row] = &[
    (
        "name attachable",
        Implicit,
        "a network belongs to its stack. Services can connect to each other only if they share one",
    ),
    ("driver", Translated, "`bridge` or `overlay`; others are refused"),
    ("external", Translated, "a warning, and a network of this stack only; see `x-warren.allow_from`"),
    (
        "internal",
        Translated,
        "a service that has only such networks cannot connect to the outside, and publishes no ports",
    ),
    ("enable_ipv6", Translated, "default: containers reach each other over IPv4"),
    (
        "driver_opts enable_ipv4 ipam labels",
        Warned,
        "all containers are in the cluster's network, which has its own settings",
    ),
];

const VOLUME: &[Row] = &[
    ("name", Implicit, "its name in the stack. Default: its key. Stacks share no volumes"),
    ("external", Translated, "it must exist in the stack"),
    (
        "driver driver_opts",
        Translated,
        "`local`, also for NFS, tmpfs and binds; others are refused. `size` gives a warning",
    ),
    ("labels", Translated, "set when it is created"),
];

const SECRET: &[Row] = &[
    ("name", Implicit, "its name in the stack. Default: its key"),
    ("file environment", Translated, "up to 500 KiB. A new value replaces the containers"),
    ("external", Translated, "it must exist in the stack"),
    ("labels", Translated, "cannot change later"),
    ("driver driver_opts template_driver", Refused, "give the final value with `file` or `environment`"),
];

const CONFIG: &[Row] = &[
    ("name", Implicit, "its name in the stack. Default: its key"),
    ("content file environment", Translated, "up to 500 KiB. A new value replaces the containers"),
    ("external", Translated, "it must exist in the stack"),
    ("labels", Translated, "cannot change later"),
    ("template_driver", Refused, "use `content` with variables"),
];
