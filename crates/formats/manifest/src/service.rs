//! The specs of services and jobs.

mod env;
mod file_mode;
mod health;
mod mounts;
mod ports;
mod rollout;

pub(crate) use mounts::{Tmpfs, VolumeMount};
pub(crate) use ports::PortList;

use std::{collections::BTreeMap, num::NonZeroU32};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, MountType, service_spec::Mode};

use self::{
    env::Env,
    health::HealthCheck,
    mounts::SecretMount,
    rollout::{Dependencies, Placement, UpdateConfig},
};
use crate::{
    invalid::Invalid,
    parse,
    shape::{Field as _, Irregular, keywords, omit_empty, read_at, shape},
    values::{Bytes, Duration, FromWords, OrWords, Pairs, scalar},
};

/// Number of `cpuShares` that are one core.
const SHARES_PER_CORE: i64 = 1024;

/// Defines a shape of `v1::ServiceSpec`, with its own fields and those that services and jobs share.
macro_rules! workload {
    (struct $name:ident { $($own:tt)+ }) => {
        shape! {
            pub(crate) struct $name for v1::ServiceSpec, Irregular {
                /// Image to run, like `nginx:1.27`.
                image: Option<String> => container.image,
                $($own)+
                /// Replaces the image's entrypoint.
                command: Option<Vec<String>> => container.command,
                /// Replaces the image's command.
                args: Option<Vec<String>> => container.args,
                /// Whether the image's entrypoint is ignored although there is no `command`.
                no_entrypoint: Option<bool> => container.no_entrypoint,
                /// Whether standard input stays open.
                stdin_open: Option<bool> => container.stdin_open,
                /// Environment variables, as `{PORT: 80}`, `[{name: PORT, value: 80}]` or `["PORT=80"]`.
                env: Option<Env> => container.env,
                /// Labels of the containers.
                labels: Option<Pairs> => container.labels,
                /// Absolute path. Default: the image's.
                working_dir: Option<String> => container.working_dir,
                /// `USER` or `USER:GROUP`, by name or ID. Default: the image's.
                user: Option<String> => container.user,
                /// Further groups of the user, by name or ID.
                groups: Option<Vec<String>> => container.groups,
                /// Default: the first 12 characters of the container's ID.
                hostname: Option<String> => container.hostname,
                /// Whether the root file system is read-only.
                read_only: Option<bool> => container.read_only,
                /// Whether an init process reaps zombies and forwards signals.
                init: Option<bool> => container.init,
                /// Capabilities to add, like `NET_ADMIN`.
                cap_add: Option<Vec<String>> => container.capabilities_add,
                /// Capabilities to drop, or `ALL`.
                cap_drop: Option<Vec<String>> => container.capabilities_drop,
                /// Process limits by name, like `nofile`; -1 is unlimited.
                ulimits: Option<BTreeMap<String, OrWords<Ulimit>>> => container.ulimits,
                /// Namespaced kernel parameters.
                sysctls: Option<Pairs> => container.sysctls,
                /// Devices of the node, as `SOURCE[:TARGET[:rwm]]`.
                devices: Option<Vec<Device>> => container.devices,
                /// Whether containers have all capabilities and devices.
                privileged: Option<bool> => container.privileged,
                /// Whether setuid programs gain no privileges. Default: true, unless privileged.
                no_new_privileges: Option<bool> => container.no_new_privileges,
                /// Default: the image's, or TERM.
                stop_signal: Option<String> => container.stop_signal,
                /// Time from the stop signal to SIGKILL. Default: 10s.
                stop_timeout: Option<Duration> => container.stop_timeout,
                /// Default: `cluster`, where each container has its own address.
                network: Option<Network> => container.network,
                /// With `network: none`, a service in `dependsOn` whose network namespace the container joins.
                network_of: Option<String> => container.network_of,
                /// Services of a stack can connect to each other if they share a network. Default: `[default]`.
                networks: Option<Vec<String>> => networks,
                /// Whether containers cannot connect to addresses outside the cluster's network.
                internal: Option<bool> => internal,
                /// Entries for /etc/hosts, like `db=192.0.2.7` or `node=host-gateway`.
                extra_hosts: Option<Vec<String>> => container.extra_hosts,
                /// Further search domains for DNS.
                dns_search: Option<Vec<String>> => container.dns_search,
                /// Whether the resolver also answers at 127.0.0.11, and the service's own names lead to the container.
                docker_dns: Option<bool> => container.docker_dns,
                /// Whether groups, capabilities, limits and mounts follow Docker's rules.
                docker_defaults: Option<bool> => container.docker_defaults,
                /// Whether containers get no IPv6 address.
                ipv4_only: Option<bool> => container.ipv4_only,
                /// Secrets, by default as files in /run/secrets.
                secrets: Option<Vec<OrWords<SecretMount>>> => container.secrets,
                /// Configs, by default as files in /run/configs.
                configs: Option<Vec<OrWords<SecretMount>>> => container.configs,
                /// Name of the secret with the registry's credentials.
                registry_secret: Option<String> => container.registry_secret,
                /// Default: `IfNotPresent`.
                pull_policy | "imagePullPolicy": Option<PullPolicy> => container.pull_policy,
                /// Volumes and directories of the node, like `data:/data:ro`.
                volumes: Option<Vec<OrWords<VolumeMount>>>,
                /// File systems in memory, like `/tmp:size=64M`.
                tmpfs: Option<Vec<OrWords<Tmpfs>>>,
                /// Size of /dev/shm. Default: 64M.
                shm_size: Option<Bytes> => container.shm_size_bytes,
                /// CPU, memory and processes of each container.
                resources: Option<Resources> => resources,
                /// Conditions that nodes must meet, like `node.labels.disk==ssd`.
                constraints: Option<Vec<String>> => constraints,
                /// How containers are distributed over these nodes.
                placement: Option<Placement> => placement,
                /// Services and jobs to wait for, like `[db]` or `{db: ready, migrate: completed}`.
                depends_on: Option<Dependencies> => depends_on,
                /// How long a node must be down before its containers are replaced. Default: 0s.
                lost_after: Option<Duration> => lost_after,
                /// For containers that must never run twice: a node stops them if it reaches no manager for this long.
                lease: Option<Duration> => container.lease,
            }
        }

        impl $name {
            fn read_shared(&self, spec: &mut v1::ServiceSpec) -> Result<(), Invalid> {
                let container = spec.container.get_or_insert_default();
                for mount in read_at(".volumes", &self.volumes)?.unwrap_or_default() {
                    let kind = match mount.source.starts_with('/') {
                        _ if !mount.digest.is_empty() => MountType::Files,
                        true => MountType::Bind,
                        false => MountType::Volume,
                    };
                    container.mounts.push(v1::Mount { r#type: kind.into(), ..mount });
                }
                for mount in read_at(".tmpfs", &self.tmpfs)?.unwrap_or_default() {
                    container.mounts.push(v1::Mount { r#type: MountType::Tmpfs.into(), ..mount });
                }
                container.pids_limit = self.resources.as_ref().and_then(|resources| resources.pids).unwrap_or(0);
                let resources = spec.resources.get_or_insert_default();
                resources.limits.get_or_insert_default();
                resources.reservations.get_or_insert_default();
                Ok(())
            }

            fn write_shared(&mut self, spec: v1::ServiceSpec) {
                let container = spec.container.unwrap_or_default();
                let (tmpfs, volumes): (Vec<_>, _) =
                    container.mounts.into_iter().partition(|it| it.r#type() == MountType::Tmpfs);
                self.volumes.write_from(&volumes);
                self.tmpfs.write_from(&tmpfs);
                let resources = self.resources.get_or_insert_default();
                resources.pids.write_from(&container.pids_limit);
                omit_empty(&mut resources.limits);
                omit_empty(&mut resources.reservations);
                omit_empty(&mut self.resources);
            }
        }
    };
}

workload! {
    struct ServiceSpec {
        /// Number of containers. Default: 1.
        replicas: Option<i64>,
        /// `global` runs one container on every eligible node.
        mode: Option<ServiceMode>,
        /// Makes the number of containers follow the load.
        autoscale: Option<Autoscale> => autoscale,
        /// Whether it runs no containers for now, as after `warren compose stop`.
        stopped: Option<bool> => stopped,
        /// Ports that the containers listen on: `80` declares one, `"8080:80"` also publishes it.
        ports: Option<PortList> => ports,
        /// Whether its name resolves to a virtual address (`vip`, the default) or to its containers (`dnsrr`).
        endpoint_mode: Option<EndpointMode> => endpoint_mode,
        /// Further DNS names within its stack.
        aliases: Option<Vec<String>> => aliases,
        /// Containers of other stacks that may connect: `STACK`, `STACK/SERVICE` or `"*"`. Default: none.
        allow_from: Option<Vec<String>> => allow_from,
        /// Periodic check, like `http://:8080/health`. Unhealthy containers are replaced.
        health_check: Option<OrWords<HealthCheck>> => container.health_check,
        /// When a container that has ended is replaced: `any` (the default), `on-failure` or `never`.
        restart_policy: Option<OrWords<RestartPolicy>> => restart,
        /// When a container gets requests. Default: when it listens and is healthy.
        readiness: Option<Readiness> => container.readiness,
        /// Whether running containers get requests while none is ready.
        serve_unready: Option<bool> => serve_unready,
        /// Whether published ports use the node's own containers, if it has any. These see the client's address.
        prefer_local: Option<bool> => prefer_local,
        /// Time after which a container that is not ready has failed. Default: 5m from the end of its start.
        ready_timeout: Option<Duration> => container.ready_timeout,
        /// Time for requests in progress before the stop signal. Default: until they have ended, at most 30s.
        drain_delay: Option<Duration> => drain_delay,
        /// How containers are replaced.
        update_config: Option<UpdateConfig> => update_config,
        /// Updates the service when its image's tag names another digest.
        follow_image: Option<FollowImage> => follow_image,
        /// How backups get a consistent copy of its volumes.
        backup: Option<BackupConfig> => backup,
    }
}

workload! {
    struct JobSpec {
        /// Further attempts of a run that fails. Default: 0.
        retries: Option<u32> => job.retries,
        /// Time after which a run is stopped and has failed. Default: none.
        deadline: Option<Duration> => job.deadline,
        /// Cron expression, like `"30 2 * * *"`. Default: one run now, and one after each change of the container.
        schedule: Option<String> => job.schedule,
        /// Of the schedule, like `Europe/Berlin`. Default: UTC.
        time_zone | "timezone": Option<String> => job.time_zone,
        /// For a run that is due before the last has ended. Default: `skip`.
        overlap: Option<Overlap> => job.overlap,
        /// For runs that were due while the cluster had no leader. Default: `run-once`.
        missed: Option<Missed> => job.missed,
        /// Number of ended runs that are kept, with their logs. Default: 5.
        keep: Option<NonZeroU32> => job.keep,
        /// Whether it runs only by `warren job start`.
        suspended | "suspend": Option<bool> => job.suspended,
        /// Set by `warren compose run`: the container starts when a client attaches to it.
        console: Option<Console> => container.console,
    }
}

shape! {
    struct Autoscale for v1::Autoscale {
        /// With 0, the service sleeps while it is idle. Default: 0 with `idleAfter`, otherwise 1.
        min: Option<u32> => min_replicas,
        /// Needed with a target. Default: 1.
        max: Option<u32> => max_replicas,
        /// Target for each container in cores, like `0.5` or `500m`.
        cpu: Option<Cores> => cpu_millis,
        /// Target for each container.
        requests_per_second: Option<u32> => requests_per_second,
        /// Time without a request or an open connection after which it sleeps. Default: 15m.
        idle_after: Option<Duration> => idle_after,
    }
}

shape! {
    struct FollowImage for v1::FollowImage {
        /// Time between two checks. Default: 5m.
        every: Option<Duration> => every,
        /// How long the tag must have named a digest before it is deployed. Default: 0s.
        min_age: Option<Duration> => min_age,
    }
}

shape! {
    struct BackupConfig for v1::BackupConfig {
        /// `pause` (the default), `stop`, or `live` (the default with a command).
        mode: Option<BackupMode> => mode,
        /// Runs first in a container, to write a dump into a volume.
        command: Option<Vec<String>> => command,
        /// Of the command. Default: 1h.
        timeout: Option<Duration> => timeout,
        /// Time after which paused or stopped containers go on, and their backup fails. Default: 1m.
        max_pause: Option<Duration> => max_pause,
    }
}
keywords! {
    enum BackupMode for v1::BackupMode {
        Live = "live",
        Pause = "pause",
        Stop = "stop",
    }
}

shape! {
    struct Ulimit for v1::Ulimit {
        soft: i64 => soft,
        hard: i64 => hard,
    }
}

shape! {
    struct Resources for v1::Resources {
        /// What the kernel enforces.
        limits: Option<Amounts> => limits,
        /// What the scheduler reserves on the node.
        reservations | "requests": Option<Amounts> => reservations,
        /// Maximum number of processes and threads.
        pids: Option<i64>,
    }
}

shape! {
    struct Amounts for v1::ResourceAmounts, Irregular {
        /// Instead of `cpus`; 1024 shares are one core.
        cpu_shares: Option<i64>,
        /// Cores, like `0.5` or `500m`.
        cpus | "cpu": Option<Cores> => cpu_millis,
        memory_bytes: Option<Bytes>,
        /// Like `64M`; units are powers of 1024.
        memory: Option<Bytes> => memory_bytes,
    }
}

shape! {
    struct RestartPolicy for v1::RestartPolicy {
        condition: Option<Condition> => condition,
        /// Consecutive failures after which restarts stop. Default: no limit.
        max_attempts: Option<u32> => max_attempts,
        /// Backoff before the first restart; doubles with each failure. Default: 1s.
        delay: Option<Duration> => delay,
    }
}

#[derive(Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ServiceMode {
    Replicated,
    Global,
}

keywords! { enum EndpointMode for v1::EndpointMode, default Vip { Dnsrr = "dnsrr", Vip = "vip" } }
keywords! { enum Network for v1::NetworkMode, default Cluster { Cluster = "cluster", Host = "host", None = "none" } }
keywords! { enum Console for v1::Console { Pipes = "pipes", Terminal = "terminal" } }
keywords! { enum Overlap for v1::OverlapPolicy { Skip = "skip", Allow = "allow", Replace = "replace" } }
keywords! { enum Missed for v1::MissedRunPolicy { RunOnce = "run-once", Skip = "skip" } }
keywords! {
    enum Readiness for v1::ReadinessCondition {
        Listening = "listening",
        Running = "running",
        Health = "health",
        Settled = "settled",
    }
}
keywords! {
    enum PullPolicy for v1::PullPolicy, default IfNotPresent {
        IfNotPresent = "IfNotPresent" | "if-not-present",
        Always = "Always" | "always",
        Never = "Never" | "never",
    }
}
keywords! {
    enum Condition for v1::RestartCondition, default Any {
        Any = "any" | "always" | "Always" | "unless-stopped",
        OnFailure = "on-failure" | "OnFailure",
        Never = "never" | "none" | "no" | "Never",
    }
}

scalar!(struct Cores for i64, parse::millis, |millis| (millis as f64 / 1000.0).to_string());
scalar!(struct Device for v1::Device, parse::device, |device| {
    [device.source, device.target, device.permissions].join(":").trim_end_matches(':').to_owned()
});

impl Irregular for ServiceSpec {
    const PATHS: &[(&str, &str)] = &[
        (".replicated", ".replicas"),
        (".global", ".mode"),
        (".container.image_digest", ".image"),
        (".container.image_pushed", ".image"),
        (".container.mounts", ".volumes"),
        (".container.pids_limit", ".resources.pids"),
    ];

    fn read_rest(&self, spec: &mut v1::ServiceSpec) -> Result<(), Invalid> {
        spec.mode = Some(match (self.mode, self.replicas) {
            (Some(ServiceMode::Global), Some(_)) => {
                return Err(Invalid::new(".replicas", "cannot be set for a global service"));
            }
            (Some(ServiceMode::Global), None) => Mode::Global(v1::Global {}),
            (_, replicas) => Mode::Replicated(v1::Replicated { replicas: replicas.unwrap_or(1) }),
        });
        self.read_shared(spec)
    }

    fn write_rest(&mut self, spec: v1::ServiceSpec) {
        match spec.mode {
            Some(Mode::Global(_)) => self.mode = Some(ServiceMode::Global),
            Some(Mode::Replicated(mode)) => self.replicas = Some(mode.replicas),
            None => {}
        }
        self.write_shared(spec);
        omit_empty(&mut self.update_config);
        if let Some(OrWords::Map(policy)) = &mut self.restart_policy {
            policy.condition.get_or_insert(Condition::Any);
        }
    }
}

impl Irregular for JobSpec {
    const PATHS: &[(&str, &str)] = ServiceSpec::PATHS;

    fn read_rest(&self, spec: &mut v1::ServiceSpec) -> Result<(), Invalid> {
        self.read_shared(spec)
    }

    fn write_rest(&mut self, spec: v1::ServiceSpec) {
        self.write_shared(spec);
    }
}

impl Irregular for Amounts {
    fn read_rest(&self, amounts: &mut v1::ResourceAmounts) -> Result<(), Invalid> {
        if let (None, Some(shares)) = (&self.cpus, self.cpu_shares) {
            amounts.cpu_millis = shares.saturating_mul(1000) / SHARES_PER_CORE;
        }
        amounts.memory_bytes = read_at(".memoryBytes", &self.memory_bytes)?.unwrap_or(amounts.memory_bytes);
        Ok(())
    }
}

/// Short form: `1024`, or `1024:4096` for different limits.
impl FromWords for Ulimit {
    type Parsed = v1::Ulimit;
    const EXPECTED: &str = "a number, SOFT:HARD, or a map with soft and hard";

    fn from_words(words: &str) -> Result<v1::Ulimit, String> {
        let wrong = |_| format!("{words:?} is not a number or SOFT:HARD");
        let (soft, hard) = words.split_once(':').unwrap_or((words, words));
        Ok(v1::Ulimit { soft: soft.parse().map_err(wrong)?, hard: hard.parse().map_err(wrong)? })
    }
}

/// Short form: the syntax of `--restart`.
impl FromWords for RestartPolicy {
    type Parsed = v1::RestartPolicy;
    const EXPECTED: &str = "any, on-failure or never, or a map with condition, delay and maxAttempts";

    fn from_words(words: &str) -> Result<v1::RestartPolicy, String> {
        let (condition, max_attempts) = parse::restart(words)?;
        Ok(v1::RestartPolicy { condition: condition.into(), max_attempts, ..Default::default() })
    }
}
