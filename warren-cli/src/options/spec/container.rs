//! The options that services and jobs share: what their containers run, and where.

use clap::{Args, ValueEnum};
use warren_manifest::parse;
use warren_proto::v1;

use super::merge::{capability_key, constraint_key, device_key, merge, replace, secret_key, set};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Network {
    /// Own IP addresses for each container.
    Cluster,
    /// The node's network namespace.
    Host,
    /// Loopback only.
    None,
}

impl From<Network> for i32 {
    fn from(value: Network) -> Self {
        Self::from(match value {
            Network::Cluster => v1::NetworkMode::Cluster,
            Network::Host => v1::NetworkMode::Host,
            Network::None => v1::NetworkMode::None,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Pull {
    /// Pull the image if it is not on the node.
    #[value(alias = "IfNotPresent")]
    IfNotPresent,
    /// Resolve the tag again with each change that replaces the containers. To roll out an image that was pushed under
    /// the same tag without a change, use `warren service restart`.
    Always,
    /// Do not pull; fail if the image is not on the node.
    Never,
}

impl From<Pull> for i32 {
    fn from(value: Pull) -> Self {
        Self::from(match value {
            Pull::IfNotPresent => v1::PullPolicy::IfNotPresent,
            Pull::Always => v1::PullPolicy::Always,
            Pull::Never => v1::PullPolicy::Never,
        })
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ContainerOptions {
    /// Override the image's entrypoint; repeat for each word.
    #[arg(long, value_name = "WORD", help_heading = "Process")]
    command: Vec<String>,
    /// Environment variable, as NAME=VALUE; may be repeated.
    #[arg(long, short, value_parser = parse::pair, value_name = "NAME=VALUE", help_heading = "Process")]
    env: Vec<(String, String)>,
    /// Label of the service or job, as NAME=VALUE; may be repeated.
    #[arg(long, value_parser = parse::pair, value_name = "NAME=VALUE", help_heading = "Metadata")]
    label: Vec<(String, String)>,
    /// CPU limit of each container, in cores.
    #[arg(long, value_parser = parse::millis, value_name = "CORES", help_heading = "Limits")]
    limit_cpu: Option<i64>,
    /// Memory limit of each container, like 64M or 1G.
    #[arg(long, value_parser = parse::memory, value_name = "BYTES", help_heading = "Limits")]
    limit_memory: Option<i64>,
    /// CPU reservation of each container, in cores.
    #[arg(long, value_parser = parse::millis, value_name = "CORES", help_heading = "Scheduling")]
    reserve_cpu: Option<i64>,
    /// Memory reservation of each container, like 64M or 1G.
    #[arg(long, value_parser = parse::memory, value_name = "BYTES", help_heading = "Scheduling")]
    reserve_memory: Option<i64>,
    /// Stop signal [default: the image's, or SIGTERM]
    #[arg(long, value_name = "SIGNAL", help_heading = "Process")]
    stop_signal: Option<String>,
    /// Time from the stop signal to SIGKILL, like 30s or 2m, or a number of seconds [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Process")]
    stop_timeout: Option<pbjson_types::Duration>,
    /// Limit of processes and threads [default: the agent's --limit-pids, 4096]
    #[arg(long, allow_negative_numbers = true, value_name = "N", help_heading = "Limits")]
    limit_pids: Option<i64>,
    /// Working directory [default: the image's]
    #[arg(long, value_name = "DIRECTORY", help_heading = "Process")]
    workdir: Option<String>,
    /// User name or UID, optionally with :GROUP or :GID [default: the image's]
    #[arg(long, value_name = "USER", help_heading = "Process")]
    user: Option<String>,
    /// Container label, as NAME=VALUE; may be repeated.
    #[arg(long, value_parser = parse::pair, value_name = "NAME=VALUE", help_heading = "Metadata")]
    container_label: Vec<(String, String)>,
    /// Container hostname [default: the first 12 characters of the container ID]
    #[arg(long, value_name = "NAME", help_heading = "Process")]
    hostname: Option<String>,
    /// Mount the root filesystem read-only.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Storage, secrets and configs")]
    read_only: Option<bool>,
    /// Run an init process that reaps zombies and forwards signals.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Process")]
    init: Option<bool>,
    /// Capability to add, like NET_ADMIN, or ALL; may be repeated.
    #[arg(long, value_name = "CAPABILITY", help_heading = "Security")]
    cap_add: Vec<String>,
    /// Capability to drop, or ALL; may be repeated. Those that --cap-add names are kept.
    #[arg(long, value_name = "CAPABILITY", help_heading = "Security")]
    cap_drop: Vec<String>,
    /// Ulimit, like nofile=1024:4096 (soft:hard), -1 is unlimited; may be repeated.
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = parse::ulimit, help_heading = "Limits")]
    ulimit: Vec<(String, v1::Ulimit)>,
    /// Namespaced sysctl, like net.core.somaxconn=1024; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse::pair, help_heading = "Security")]
    sysctl: Vec<(String, String)>,
    /// Device of the node, like /dev/fuse or /dev/sda:/dev/disk:r; may be repeated.
    #[arg(long, value_name = "SOURCE[:TARGET[:rwm]]", value_parser = parse::device, help_heading = "Security")]
    device: Vec<v1::Device>,
    /// Run privileged: every capability and device. Managers and agents must allow it (--allow-privileged).
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Security")]
    privileged: Option<bool>,
    /// Set no_new_privs: setuid programs and file capabilities grant no additional privileges [default: true]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Security")]
    no_new_privileges: Option<bool>,
    /// Volume, host directory or tmpfs to mount; may be repeated. Short form: VOLUME:/data or /srv:/data, with `:ro`
    /// for read-only. Long forms: type=volume,source=VOLUME,target=/data,readonly;
    /// type=bind,source=/srv,target=/data,readonly; type=tmpfs,target=/tmp,size=64M,mode=1777.
    #[arg(long, value_name = "OPTIONS", value_parser = parse::mount, help_heading = "Storage, secrets and configs")]
    mount: Vec<v1::Mount>,
    /// Secret to mount below /run/secrets: NAME, or
    /// source=NAME,target=FILE,mode=0400,uid=USER,gid=GROUP,on-update=restart|signal|none, or as an environment
    /// variable: source=NAME,env=VARIABLE; may be repeated. Files are owned by the container's user unless uid is set;
    /// a new value restarts the containers unless on-update is set.
    #[arg(long, value_name = "SECRET", value_parser = parse::secret, help_heading = "Storage, secrets and configs")]
    secret: Vec<v1::SecretMount>,
    /// Config to mount below /run/configs, with the same options; may be repeated.
    #[arg(long, value_name = "CONFIG", value_parser = parse::secret, help_heading = "Storage, secrets and configs")]
    config: Vec<v1::SecretMount>,
    /// Secret with the registry's credentials: user:password, or a Docker config.json.
    #[arg(long, value_name = "SECRET", help_heading = "Image")]
    registry_secret: Option<String>,
    /// Placement constraint: node.labels.NAME==VALUE, node.hostname==NAME, node.id==ID or node.architecture==NAME, or
    /// with !=; may be repeated, and all must match.
    #[arg(long, value_name = "CONSTRAINT", help_heading = "Scheduling")]
    constraint: Vec<String>,
    /// How long a node must be down before its containers are replaced elsewhere, like 5m [default: at once]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Scheduling")]
    lost_after: Option<pbjson_types::Duration>,
    /// For containers that must never run twice: a node kills them when it has not reached a manager for this long,
    /// like 1m; only then are they replaced elsewhere [default: the node keeps them running]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, help_heading = "Scheduling")]
    lease: Option<pbjson_types::Duration>,
    /// Image pull policy.
    #[arg(long, value_enum, ignore_case = true, help_heading = "Image")]
    pull: Option<Pull>,
    /// Network mode.
    #[arg(long, value_enum, ignore_case = true, help_heading = "Network")]
    network: Option<Network>,
    /// Label of nodes over whose values containers are spread evenly, like node.labels.zone; may be repeated.
    #[arg(long, value_name = "LABEL", help_heading = "Scheduling")]
    spread: Vec<String>,
    /// Maximum number of containers on one node; 0 is unlimited.
    #[arg(long, value_name = "N", help_heading = "Scheduling")]
    max_per_node: Option<u32>,
    /// Service or job to wait for, until it is started, ready or completed; may be repeated. Without a condition, a
    /// service must be ready and a job completed.
    #[arg(long, value_name = "NAME[:CONDITION]", value_parser = parse::dependency, help_heading = "Scheduling")]
    depends_on: Vec<v1::Dependency>,
    /// Override the image's command (CMD).
    #[arg(last = true)]
    args: Vec<String>,
}

impl ContainerOptions {
    /// Sets the fields whose options are given.
    pub(crate) fn apply(self, spec: &mut v1::ServiceSpec) {
        let container = spec.container.get_or_insert_default();
        replace(&mut container.command, self.command);
        replace(&mut container.args, self.args);
        container.env.extend(self.env);
        container.labels.extend(self.container_label);
        container.ulimits.extend(self.ulimit);
        container.sysctls.extend(self.sysctl);
        set(&mut container.stop_signal, self.stop_signal);
        set(&mut container.stop_timeout, self.stop_timeout);
        set(&mut container.working_dir, self.workdir);
        set(&mut container.user, self.user);
        set(&mut container.hostname, self.hostname);
        set(&mut container.read_only, self.read_only);
        set(&mut container.init, self.init);
        set(&mut container.privileged, self.privileged);
        set(&mut container.no_new_privileges, self.no_new_privileges);
        set(&mut container.pids_limit, self.limit_pids);
        set(&mut container.network, self.network);
        set(&mut container.pull_policy, self.pull);
        set(&mut container.registry_secret, self.registry_secret);
        set(&mut container.lease, self.lease);
        // An added capability wins over a dropped one, so dropping takes back an earlier `--cap-add`.
        container
            .capabilities_add
            .retain(|added| self.cap_drop.iter().all(|it| capability_key(it) != capability_key(added)));
        merge(&mut container.capabilities_add, self.cap_add, |it| capability_key(it));
        merge(&mut container.capabilities_drop, self.cap_drop, |it| capability_key(it));
        merge(&mut container.devices, self.device, device_key);
        merge(&mut container.mounts, self.mount, |mount| mount.target.clone());
        merge(&mut container.secrets, self.secret, secret_key);
        merge(&mut container.configs, self.config, secret_key);

        let resources = spec.resources.get_or_insert_default();
        let (limits, reservations) =
            (resources.limits.get_or_insert_default(), resources.reservations.get_or_insert_default());
        set(&mut limits.cpu_millis, self.limit_cpu);
        set(&mut limits.memory_bytes, self.limit_memory);
        set(&mut reservations.cpu_millis, self.reserve_cpu);
        set(&mut reservations.memory_bytes, self.reserve_memory);

        spec.labels.extend(self.label);
        set(&mut spec.lost_after, self.lost_after);
        merge(&mut spec.constraints, self.constraint, |it| constraint_key(it));
        merge(&mut spec.depends_on, self.depends_on, |dependency| dependency.name.clone());
        let placement = spec.placement.get_or_insert_default();
        merge(&mut placement.spread, self.spread, String::clone);
        set(&mut placement.max_per_node, self.max_per_node);
        spec.placement.take_if(|placement| *placement == v1::Placement::default());
    }
}
