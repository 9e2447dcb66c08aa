//! Types of the documented fields of manifests, and their conversion to API messages.

mod file_mode;
mod ports;
mod values;

use file_mode::FileMode;
use ports::AnyPort;
pub use ports::path_of_port;
pub(crate) use values::{Bytes, Duration, FromWords, OrWords, or_default};
use values::{Env, Text};

use std::{collections::BTreeMap, fmt};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{
    Deserialize, Deserializer,
    de::{self, Visitor},
};
use warren_proto::v1::{self, health_check::Check, service_spec::Mode};

use crate::{Invalid, parse};

/// Number of `cpuShares` that are one core.
const SHARES_PER_CORE: i64 = 1024;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ServiceSpec {
    #[serde(deserialize_with = "or_default")]
    image: String,
    replicas: Option<i64>,
    mode: Option<ServiceMode>,
    #[serde(deserialize_with = "or_default")]
    command: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    args: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    env: Env,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    working_dir: String,
    #[serde(deserialize_with = "or_default")]
    user: String,
    #[serde(deserialize_with = "or_default")]
    hostname: String,
    #[serde(deserialize_with = "or_default")]
    read_only: bool,
    #[serde(deserialize_with = "or_default")]
    init: bool,
    #[serde(deserialize_with = "or_default")]
    cap_add: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    cap_drop: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    ulimits: BTreeMap<String, OrWords<Ulimit>>,
    #[serde(deserialize_with = "or_default")]
    sysctls: BTreeMap<String, Text>,
    #[serde(deserialize_with = "or_default")]
    devices: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    privileged: bool,
    no_new_privileges: Option<bool>,
    #[serde(deserialize_with = "or_default")]
    stop_signal: String,
    stop_timeout: Option<Duration>,
    #[serde(deserialize_with = "or_default")]
    ports: Vec<OrWords<AnyPort>>,
    endpoint_mode: Option<EndpointMode>,
    network: Option<Network>,
    #[serde(deserialize_with = "or_default")]
    secrets: Vec<Secret>,
    #[serde(deserialize_with = "or_default")]
    configs: Vec<Secret>,
    #[serde(deserialize_with = "or_default")]
    registry_secret: String,
    #[serde(alias = "imagePullPolicy")]
    pull_policy: Option<PullPolicy>,
    #[serde(deserialize_with = "or_default")]
    volumes: Vec<OrWords<Volume>>,
    #[serde(deserialize_with = "or_default")]
    tmpfs: Vec<OrWords<Tmpfs>>,
    health_check: Option<OrWords<AnyCheck>>,
    #[serde(deserialize_with = "or_default")]
    resources: Resources,
    restart_policy: Option<OrWords<RestartPolicy>>,
    #[serde(deserialize_with = "or_default")]
    constraints: Vec<String>,
    lost_after: Option<Duration>,
    lease: Option<Duration>,
    readiness: Option<Readiness>,
    ready_timeout: Option<Duration>,
    drain_delay: Option<Duration>,
    update_config: Option<UpdateConfig>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Readiness {
    Listening,
    Running,
    Health,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct UpdateConfig {
    order: Option<UpdateOrder>,
    monitor: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum UpdateOrder {
    StartFirst,
    StopFirst,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ServiceMode {
    Replicated,
    Global,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum EndpointMode {
    Dnsrr,
    Vip,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Network {
    Cluster,
    Host,
    None,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum PullPolicy {
    #[serde(alias = "if-not-present")]
    IfNotPresent,
    #[serde(alias = "always")]
    Always,
    #[serde(alias = "never")]
    Never,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ulimit {
    soft: i64,
    hard: i64,
}

/// Short form: `1024`, or `1024:4096` for different limits.
impl FromWords for Ulimit {
    const EXPECTED: &'static str = "a number, SOFT:HARD, or a map with soft and hard";

    fn from_words(words: &str) -> Result<Self, String> {
        let wrong = |_| format!("{words:?} is not a number or SOFT:HARD");
        let (soft, hard) = words.split_once(':').unwrap_or((words, words));
        Ok(Self { soft: soft.parse().map_err(wrong)?, hard: hard.parse().map_err(wrong)? })
    }
}

/// A secret in the syntax of `--secret`, or as a map.
#[derive(Clone, Debug)]
enum Secret {
    Words(v1::SecretMount),
    Mount(SecretMount),
}

// Not derived: serde's untagged enums read values before their type is known, so the mode 0440 would be read as a
// number.
impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = Secret;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a name, or a map with source, target, mode, uid, gid, onUpdate and signal, or with source and env",
                )
            }

            fn visit_str<E: de::Error>(self, words: &str) -> Result<Secret, E> {
                parse::secret(words).map(Secret::Words).map_err(E::custom)
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Secret, A::Error> {
                SecretMount::deserialize(de::value::MapAccessDeserializer::new(map)).map(Secret::Mount)
            }
        }

        deserializer.deserialize_any(Either)
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SecretMount {
    source: String,
    #[serde(default, deserialize_with = "or_default")]
    target: String,
    mode: Option<FileMode>,
    /// Name or ID, like `gid`.
    #[serde(default, deserialize_with = "or_default", alias = "user")]
    uid: Text,
    #[serde(default, deserialize_with = "or_default", alias = "group")]
    gid: Text,
    on_update: Option<OnUpdate>,
    #[serde(default, deserialize_with = "or_default")]
    signal: String,
    /// Environment variable for the value, instead of a file.
    env: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OnUpdate {
    None,
    Signal,
    Restart,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Volume {
    source: String,
    target: String,
    #[serde(default, deserialize_with = "or_default")]
    read_only: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tmpfs {
    target: String,
    size: Option<Bytes>,
    mode: Option<FileMode>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct HealthCheck {
    r#type: CheckType,
    #[serde(default, deserialize_with = "or_default")]
    endpoint: String,
    /// Headers of an HTTP check.
    #[serde(default, deserialize_with = "or_default")]
    headers: BTreeMap<String, Text>,
    #[serde(default, deserialize_with = "or_default")]
    command: Vec<String>,
    interval: Option<Duration>,
    timeout: Option<Duration>,
    #[serde(default, deserialize_with = "or_default")]
    retries: u32,
    start_period: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CheckType {
    Http,
    Https,
    Tcp,
    Grpc,
    Exec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    #[serde(deserialize_with = "or_default")]
    limits: Amounts,
    #[serde(deserialize_with = "or_default", alias = "requests")]
    reservations: Amounts,
    #[serde(deserialize_with = "or_default")]
    pids: i64,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Amounts {
    /// 1024 shares are one core.
    #[serde(deserialize_with = "or_default")]
    cpu_shares: i64,
    /// Cores.
    #[serde(alias = "cpu")]
    cpus: Option<Text>,
    memory_bytes: Option<Bytes>,
    memory: Option<Bytes>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RestartPolicy {
    #[serde(default, deserialize_with = "or_default")]
    condition: Condition,
    #[serde(default, deserialize_with = "or_default")]
    max_attempts: u32,
    delay: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Condition {
    #[default]
    #[serde(alias = "always", alias = "Always", alias = "unless-stopped")]
    Any,
    #[serde(alias = "OnFailure")]
    OnFailure,
    #[serde(alias = "none", alias = "no", alias = "Never")]
    Never,
}

/// Returns a function that adds a path to an error message.
fn at(path: impl Into<String>) -> impl FnOnce(String) -> Invalid {
    let path = path.into();
    move |why| Invalid::new(path, why)
}

/// Short form: `data:/data:ro`, `/srv/files:/files`, or the syntax of `--mount`.
impl FromWords for Volume {
    const EXPECTED: &'static str = "a map with source, target and readOnly, or SOURCE:TARGET[:ro]";

    fn from_words(words: &str) -> Result<Self, String> {
        let mount = parse::mount(words)?;
        match mount.r#type() {
            v1::MountType::Tmpfs => Err("a tmpfs belongs under tmpfs, not under volumes".to_owned()),
            // `Self` has no field for the type, which is later derived from the source: this path would silently become
            // a bind mount.
            v1::MountType::Volume if mount.source.starts_with('/') => Err(format!(
                "{:?} is not a volume's name; to mount a directory of the node, use type=bind",
                mount.source
            )),
            _ => Ok(Self { source: mount.source, target: mount.target, read_only: mount.read_only }),
        }
    }
}

/// Short form: `/tmp` or `/tmp:size=64M,mode=1777`.
impl FromWords for Tmpfs {
    const EXPECTED: &'static str = "a map with target, size and mode, or TARGET[:size=64M,mode=1777]";

    fn from_words(words: &str) -> Result<Self, String> {
        let (target, options) = words.split_once(':').unwrap_or((words, ""));
        let mut tmpfs = Self { target: target.to_owned(), size: None, mode: None };
        for option in options.split(',').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("size", size)) => tmpfs.size = Some(Bytes(parse::memory(size)?)),
                Some(("mode", mode)) => tmpfs.mode = Some(FileMode::octal(mode)?),
                _ => return Err(format!("{option:?} is not an option of a tmpfs: use size or mode")),
            }
        }
        Ok(tmpfs)
    }
}

/// A health check, as a map or in the syntax of `--health`.
#[derive(Clone, Debug)]
enum AnyCheck {
    Map(HealthCheck),
    Words(Check),
}

impl<'de> Deserialize<'de> for AnyCheck {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        HealthCheck::deserialize(deserializer).map(Self::Map)
    }
}

impl FromWords for AnyCheck {
    const EXPECTED: &'static str = "a map with type, endpoint or command, interval, timeout, retries and startPeriod, or http://:8080/path and the like";

    fn from_words(words: &str) -> Result<Self, String> {
        parse::health(words).map(Self::Words)
    }
}

impl AnyCheck {
    fn into_proto(self) -> Result<v1::HealthCheck, Invalid> {
        match self {
            Self::Map(check) => check.into_proto(),
            Self::Words(check) => Ok(v1::HealthCheck { check: Some(check), ..Default::default() }),
        }
    }
}

/// Short form: the syntax of `--restart`.
impl FromWords for RestartPolicy {
    const EXPECTED: &'static str = "any, on-failure or never, or a map with condition, delay and maxAttempts";

    fn from_words(words: &str) -> Result<Self, String> {
        let (condition, max_attempts) = parse::restart(words)?;
        let condition = match condition {
            v1::RestartCondition::OnFailure => Condition::OnFailure,
            v1::RestartCondition::Never => Condition::Never,
            v1::RestartCondition::Any | v1::RestartCondition::Unspecified => Condition::Any,
        };
        Ok(Self { condition, max_attempts, delay: None })
    }
}

impl Amounts {
    fn into_proto(self, path: &str) -> Result<v1::ResourceAmounts, Invalid> {
        let cpu_millis = match self.cpus {
            Some(cores) => parse::millis(&cores.0).map_err(at(format!("{path}.cpus")))?,
            None => self.cpu_shares.saturating_mul(1000) / SHARES_PER_CORE,
        };
        let memory_bytes = self.memory_bytes.or(self.memory).map_or(0, |bytes| bytes.0);
        Ok(v1::ResourceAmounts { cpu_millis, memory_bytes })
    }
}

impl Secret {
    fn into_proto(self, path: &str) -> Result<v1::SecretMount, Invalid> {
        let mount = match self {
            Self::Words(mount) => return Ok(mount),
            Self::Mount(mount) => mount,
        };
        let on_update = match mount.on_update {
            Some(OnUpdate::Signal) => v1::OnUpdate::Signal,
            Some(OnUpdate::None) => v1::OnUpdate::None,
            Some(OnUpdate::Restart) | None => v1::OnUpdate::Restart,
        };
        Ok(v1::SecretMount {
            source: mount.source,
            target: mount.target,
            mode: mount.mode.map_or(0, |mode| mode.0),
            on_update: on_update.into(),
            signal: mount.signal,
            user: mount.uid.0,
            group: mount.gid.0,
            env: match mount.env {
                Some(name) if name.is_empty() => return Err(Invalid::new(format!("{path}.env"), "names no variable")),
                name => name.unwrap_or_default(),
            },
            ..Default::default()
        })
    }
}

impl HealthCheck {
    fn into_proto(self) -> Result<v1::HealthCheck, Invalid> {
        let endpoint = |why: String| at("spec.healthCheck.endpoint")(why);
        let headers: BTreeMap<_, _> = self.headers.into_iter().map(|(name, value)| (name, value.0)).collect();
        let check = match self.r#type {
            _ if !headers.is_empty() && !matches!(self.r#type, CheckType::Http | CheckType::Https) => {
                return Err(Invalid::new(
                    "spec.healthCheck.headers",
                    "headers are only for checks of type http and https",
                ));
            }
            CheckType::Exec => Check::Exec(v1::ExecCheck { command: self.command }),
            kind => {
                let scheme = match kind {
                    CheckType::Http => "http",
                    CheckType::Https => "https",
                    CheckType::Tcp => "tcp",
                    CheckType::Grpc | CheckType::Exec => "grpc",
                };
                // Checks always connect to the container itself, so the endpoint's host is ignored.
                let rest = self.endpoint.split_once("://").map_or(self.endpoint.as_str(), |(_, rest)| rest);
                let port = rest.find(':').map(|at| &rest[at + 1..]);
                let port = port.ok_or_else(|| endpoint(format!("{:?} has no port", self.endpoint)))?;
                match parse::health(&format!("{scheme}://:{port}")).map_err(endpoint)? {
                    Check::Http(check) => Check::Http(v1::HttpCheck { headers, ..check }),
                    check => check,
                }
            }
        };
        Ok(v1::HealthCheck {
            check: Some(check),
            interval: self.interval.map(|d| d.0),
            timeout: self.timeout.map(|d| d.0),
            retries: self.retries,
            start_period: self.start_period.map(|d| d.0),
        })
    }
}

impl ServiceSpec {
    pub(super) fn into_proto(self, name: String, labels: BTreeMap<String, String>) -> Result<v1::ServiceSpec, Invalid> {
        let mode = match (self.mode, self.replicas) {
            (Some(ServiceMode::Global), Some(_)) => {
                return Err(Invalid::new("spec.replicas", "cannot be set for a global service"));
            }
            (Some(ServiceMode::Global), None) => Mode::Global(v1::Global {}),
            (_, replicas) => Mode::Replicated(v1::Replicated { replicas: replicas.unwrap_or(1) }),
        };
        let mut mounts = Vec::new();
        for OrWords(volume) in self.volumes {
            let kind = if volume.source.starts_with('/') { v1::MountType::Bind } else { v1::MountType::Volume };
            mounts.push(v1::Mount {
                r#type: kind.into(),
                source: volume.source,
                target: volume.target,
                read_only: volume.read_only,
                ..Default::default()
            });
        }
        for OrWords(tmpfs) in self.tmpfs {
            mounts.push(v1::Mount {
                r#type: v1::MountType::Tmpfs.into(),
                target: tmpfs.target,
                size_bytes: tmpfs.size.map_or(0, |size| size.0),
                mode: tmpfs.mode.map_or(0, |mode| mode.0),
                ..Default::default()
            });
        }
        let ulimit = |OrWords(Ulimit { soft, hard })| v1::Ulimit { soft, hard };
        let devices: Result<Vec<_>, _> = self.devices.iter().map(|device| parse::device(device)).collect();
        let mounted = |list: Vec<Secret>, key: &str| {
            let each = list.into_iter().enumerate();
            each.map(|(i, secret)| secret.into_proto(&format!("spec.{key}[{i}]"))).collect::<Result<Vec<_>, _>>()
        };
        let container = v1::ContainerSpec {
            image: self.image,
            command: self.command,
            args: self.args,
            env: self.env.0,
            stop_signal: self.stop_signal,
            stop_timeout: self.stop_timeout.map(|timeout| timeout.0),
            working_dir: self.working_dir,
            user: self.user,
            labels: self.labels,
            hostname: self.hostname,
            read_only: self.read_only,
            init: self.init,
            capabilities_add: self.cap_add,
            capabilities_drop: self.cap_drop,
            ulimits: self.ulimits.into_iter().map(|(name, limit)| (name, ulimit(limit))).collect(),
            sysctls: self.sysctls.into_iter().map(|(name, value)| (name, value.0)).collect(),
            devices: devices.map_err(at("spec.devices"))?,
            privileged: self.privileged,
            no_new_privileges: self.no_new_privileges,
            pids_limit: self.resources.pids,
            mounts,
            network: match self.network {
                Some(Network::Host) => v1::NetworkMode::Host,
                Some(Network::None) => v1::NetworkMode::None,
                Some(Network::Cluster) | None => v1::NetworkMode::Cluster,
            }
            .into(),
            pull_policy: match self.pull_policy {
                Some(PullPolicy::Always) => v1::PullPolicy::Always,
                Some(PullPolicy::Never) => v1::PullPolicy::Never,
                Some(PullPolicy::IfNotPresent) | None => v1::PullPolicy::IfNotPresent,
            }
            .into(),
            image_digest: String::new(),
            health_check: self.health_check.map(|check| check.0.into_proto()).transpose()?,
            secrets: mounted(self.secrets, "secrets")?,
            configs: mounted(self.configs, "configs")?,
            registry_secret: self.registry_secret,
            readiness: match self.readiness {
                None => v1::ReadinessCondition::Unspecified,
                Some(Readiness::Listening) => v1::ReadinessCondition::Listening,
                Some(Readiness::Running) => v1::ReadinessCondition::Running,
                Some(Readiness::Health) => v1::ReadinessCondition::Health,
            }
            .into(),
            ready_timeout: self.ready_timeout.map(|timeout| timeout.0),
            lease: self.lease.map(|lease| lease.0),
        };
        let restart = self.restart_policy.map(|OrWords(policy)| v1::RestartPolicy {
            condition: match policy.condition {
                Condition::Any => v1::RestartCondition::Any,
                Condition::OnFailure => v1::RestartCondition::OnFailure,
                Condition::Never => v1::RestartCondition::Never,
            }
            .into(),
            delay: policy.delay.map(|delay| delay.0),
            max_attempts: policy.max_attempts,
        });
        Ok(v1::ServiceSpec {
            name,
            labels,
            mode: Some(mode),
            container: Some(container),
            resources: Some(v1::Resources {
                reservations: Some(self.resources.reservations.into_proto("spec.resources.reservations")?),
                limits: Some(self.resources.limits.into_proto("spec.resources.limits")?),
            }),
            restart,
            ports: self.ports.into_iter().flat_map(|OrWords(AnyPort(ports))| ports).collect(),
            endpoint_mode: match self.endpoint_mode {
                Some(EndpointMode::Vip) | None => v1::EndpointMode::Vip,
                Some(EndpointMode::Dnsrr) => v1::EndpointMode::Dnsrr,
            }
            .into(),
            constraints: self.constraints,
            lost_after: self.lost_after.map(|after| after.0),
            drain_delay: self.drain_delay.map(|delay| delay.0),
            update_config: self.update_config.map(|update| v1::UpdateConfig {
                order: match update.order {
                    Some(UpdateOrder::StartFirst) => v1::UpdateOrder::StartFirst,
                    Some(UpdateOrder::StopFirst) => v1::UpdateOrder::StopFirst,
                    None => v1::UpdateOrder::Unspecified,
                }
                .into(),
                monitor: update.monitor.map(|monitor| monitor.0),
            }),
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SecretSpec {
    #[serde(default, rename = "type")]
    _type: Option<String>,
    /// The value in base64.
    data: Option<String>,
    /// The value as plain text.
    string_data: Option<String>,
}

impl SecretSpec {
    pub(super) fn value(self) -> Result<Vec<u8>, Invalid> {
        match (self.data, self.string_data) {
            // The decoder's message is dropped, because it would quote the secret.
            (Some(data), None) => STANDARD
                .decode(data.split_ascii_whitespace().collect::<String>())
                .map_err(|_| Invalid::new("spec.data", "is not base64")),
            (None, Some(text)) => Ok(text.into_bytes()),
            _ => Err(Invalid::new("spec", "must have either data, in base64, or stringData")),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct CertificateSpec {
    /// In PEM, like the private key.
    #[serde(default, deserialize_with = "or_default")]
    certificate: String,
    #[serde(default, deserialize_with = "or_default")]
    private_key: String,
    #[serde(default, deserialize_with = "or_default")]
    hosts: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    email: String,
}

impl CertificateSpec {
    pub(super) fn into_proto(self, name: String, labels: BTreeMap<String, String>) -> v1::TlsCertificateSpec {
        v1::TlsCertificateSpec {
            name,
            labels,
            certificate: self.certificate.into_bytes(),
            private_key: self.private_key.into_bytes(),
            hosts: self.hosts,
            email: self.email,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct VolumeSpec {
    #[serde(default, deserialize_with = "or_default")]
    driver: String,
    #[serde(default, deserialize_with = "or_default")]
    driver_opts: BTreeMap<String, Text>,
    #[serde(default, deserialize_with = "or_default")]
    exclusive: bool,
    lease: Option<Duration>,
    #[serde(default, deserialize_with = "or_default")]
    node: String,
}

impl VolumeSpec {
    pub(super) fn into_proto(self, name: String, labels: BTreeMap<String, String>) -> v1::CreateVolumeRequest {
        // In whole seconds, rounded up.
        let seconds = |lease: &pbjson_types::Duration| lease.seconds + i64::from(lease.nanos > 0);
        let lease = self.lease.map(|lease| ("lease".to_owned(), seconds(&lease.0).to_string()));
        v1::CreateVolumeRequest {
            name,
            driver: self.driver,
            driver_options: self.driver_opts.into_iter().map(|(name, value)| (name, value.0)).chain(lease).collect(),
            labels,
            exclusive: self.exclusive,
            node: self.node,
            request_id: String::new(),
        }
    }
}
