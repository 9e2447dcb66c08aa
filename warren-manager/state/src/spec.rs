//! A service's spec, which `service.proto` defines.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fmt, mem,
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use warren_proto::{fields, v1};

use super::{Constraint, OLDEST_WRITTEN_SCHEMA, Resources};

/// The desired state of a service: a validated [`v1::ServiceSpec`], to which it dereferences.
///
/// The parts that planners need parsed, or that revisions share, are moved out of the message into the fields that hide
/// them here. Only [`Self::to_proto`] returns the whole message.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceSpec {
    /// Number of containers.
    pub mode: Mode,
    /// Spec of each container.
    pub container: Arc<v1::ContainerSpec>,
    /// Resource reservations and limits of each container.
    pub resources: Resources,
    /// What happens when a container ends. Its condition and delay are set.
    pub restart: v1::RestartPolicy,
    /// Constraints on the nodes that may run its containers.
    pub constraints: Vec<Constraint>,
    rest: v1::ServiceSpec,
}

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    /// Why a constraint cannot be parsed.
    type Error = &'static str;

    fn try_from(mut rest: v1::ServiceSpec) -> Result<Self, Self::Error> {
        let mut restart = rest.restart.take().unwrap_or_default();
        let (mode, condition) = match rest.mode.take() {
            _ if rest.job.is_some() => (Mode::Job, v1::RestartCondition::Never),
            mode => (mode.map_or(Mode::Replicated(1), Mode::from), v1::RestartCondition::Any),
        };
        or_default(&mut restart.condition, condition);
        restart.delay.get_or_insert(warren_rollout::restart::DELAY.into());
        rest.lost_after.take_if(|after| duration(after).is_zero());
        rest.update_config.take_if(|config| *config == v1::UpdateConfig::default());
        rest.placement.take_if(|placement| *placement == v1::Placement::default());
        Ok(Self {
            mode,
            container: Arc::new(rest.container.take().unwrap_or_default()),
            resources: rest.resources.take().unwrap_or_default().into(),
            restart,
            constraints: mem::take(&mut rest.constraints).iter().map(|it| it.parse()).collect::<Result<_, _>>()?,
            rest,
        })
    }
}

impl Deref for ServiceSpec {
    type Target = v1::ServiceSpec;

    fn deref(&self) -> &v1::ServiceSpec {
        &self.rest
    }
}

impl DerefMut for ServiceSpec {
    fn deref_mut(&mut self) -> &mut v1::ServiceSpec {
        &mut self.rest
    }
}

impl ServiceSpec {
    /// Whether its containers do a task that Warren must not repeat unasked. With the readiness condition `Settled`,
    /// the restart condition `Never` has Docker's meaning instead: a server that is not restarted if it exits.
    pub fn runs_once(&self) -> bool {
        let is_server = self.mode != Mode::Job && self.container.readiness() == v1::ReadinessCondition::Settled;
        self.restart.condition() == v1::RestartCondition::Never && !is_server
    }

    /// Whether it asks for no containers at all.
    pub fn is_idle(&self) -> bool {
        self.stopped || self.mode == Mode::Replicated(0)
    }

    /// Returns the whole message.
    #[must_use]
    pub fn to_proto(&self) -> v1::ServiceSpec {
        v1::ServiceSpec {
            mode: self.mode.into(),
            container: Some(v1::ContainerSpec::clone(&self.container)),
            resources: Some(self.resources.into()),
            restart: (self.mode != Mode::Job).then_some(self.restart),
            constraints: self.constraints.iter().map(ToString::to_string).collect(),
            ..self.rest.clone()
        }
    }

    /// Returns the first schema that supports everything in the spec, and the field that requires it; `None` if every
    /// written schema does.
    pub fn since(&self) -> Option<(u32, String)> {
        Some(fields::since(&self.to_proto())).filter(|(schema, _)| *schema > OLDEST_WRITTEN_SCHEMA)
    }

    /// Whether an update to `new` would change nothing.
    pub fn is_equivalent(&self, new: &Self) -> bool {
        self == new || self.as_exported() == new.as_exported()
    }

    /// Returns the message without the differences that manifests cannot express and that mean nothing to agents: where
    /// a tmpfs is listed among the mounts, and whether a file's numeric owner is given as text.
    fn as_exported(&self) -> v1::ServiceSpec {
        let mut spec = self.comparable();
        let container = spec.container.get_or_insert_default();
        container.mounts.sort_by_key(|mount| mount.r#type() == v1::MountType::Tmpfs);
        for mount in container.secrets.iter_mut().chain(&mut container.configs) {
            for (name, id) in
                [(&mut mount.user, mem::take(&mut mount.uid)), (&mut mount.group, mem::take(&mut mount.gid))]
            {
                if name.is_empty() && id != 0 {
                    *name = id.to_string();
                }
            }
        }
        spec
    }

    /// Returns what an update to `new` changes.
    pub fn changes(&self, new: &Self) -> Vec<v1::FieldChange> {
        let [old, new] = [self, new].map(|spec| v1::object::Spec::Service(spec.comparable()));
        warren_manifest::named_changes(&old, &new)
    }

    /// Whether an update to `new` must replace the containers: if a field says so, or if they are to become ready by
    /// listening on other TCP ports.
    pub fn must_replace_containers(&self, new: &Self) -> bool {
        tcp_ports(&self.ports) != tcp_ports(&new.ports)
            || fields::replaces_containers(&self.comparable(), &new.comparable())
    }

    /// Returns the message with its defaults, without which an earlier manager may have stored it.
    fn comparable(&self) -> v1::ServiceSpec {
        with_defaults(self.to_proto())
    }

    /// Whether its containers can write to a volume or a directory of their node.
    pub fn writes_files(&self) -> bool {
        self.written_mount().is_some()
    }

    /// Returns the first volume or directory of their node to which its containers can write.
    pub(super) fn written_mount(&self) -> Option<&v1::Mount> {
        let is_private = |mount: &v1::Mount| matches!(mount.r#type(), v1::MountType::Tmpfs | v1::MountType::Files);
        self.container.mounts.iter().find(|mount| !is_private(mount) && !mount.read_only)
    }

    /// Returns the ports published in host mode: on each node, only one container can publish each of them.
    pub fn node_ports(&self) -> impl Iterator<Item = &v1::Port> {
        node_ports(&self.ports)
    }
}

/// How many containers a service has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// This many, spread over the nodes.
    Replicated(u32),
    /// One on every node.
    Global,
    /// One for each run of a job.
    Job,
}

impl Mode {
    /// Whether a service of this mode has a slot with this number.
    pub fn has_slot(self, slot: u32) -> bool {
        match self {
            Self::Replicated(replicas) => (1..=replicas).contains(&slot),
            Self::Global => slot == 0,
            Self::Job => slot > 0,
        }
    }
}

impl From<v1::service_spec::Mode> for Mode {
    fn from(wire: v1::service_spec::Mode) -> Self {
        match wire {
            v1::service_spec::Mode::Replicated(it) => Self::Replicated(it.replicas.try_into().unwrap_or(0)),
            v1::service_spec::Mode::Global(_) => Self::Global,
        }
    }
}

impl From<Mode> for Option<v1::service_spec::Mode> {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Replicated(replicas) => {
                Some(v1::service_spec::Mode::Replicated(v1::Replicated { replicas: replicas.into() }))
            }
            Mode::Global => Some(v1::service_spec::Mode::Global(v1::Global {})),
            Mode::Job => None,
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replicated(replicas) => write!(f, "{replicas}"),
            Self::Global => f.write_str("global"),
            Self::Job => f.write_str("job"),
        }
    }
}

/// Fills in the defaults, so that equivalent specs from flags, a manifest or another client are equal. A difference
/// would cause containers to be replaced.
pub fn with_defaults(mut spec: v1::ServiceSpec) -> v1::ServiceSpec {
    or_default(&mut spec.endpoint_mode, v1::EndpointMode::Vip);
    for port in &mut spec.ports {
        or_default(&mut port.protocol, v1::Protocol::Tcp);
        or_default(&mut port.publish_mode, v1::PublishMode::Ingress);
    }
    let container = spec.container.get_or_insert_default();
    or_default(&mut container.network, v1::NetworkMode::Cluster);
    or_default(&mut container.pull_policy, v1::PullPolicy::IfNotPresent);
    for mount in container.secrets.iter_mut().chain(&mut container.configs) {
        or_default(&mut mount.on_update, v1::OnUpdate::Restart);
    }
    spec
}

/// Sets an enum's field to its default if it is unspecified.
fn or_default(field: &mut i32, default: impl Into<i32>) {
    if *field == 0 {
        *field = default.into();
    }
}

/// Converts a duration. Negative ones become zero.
#[must_use]
pub fn duration(wire: &pbjson_types::Duration) -> Duration {
    let seconds = u64::try_from(wire.seconds).unwrap_or(0);
    Duration::new(seconds, u32::try_from(wire.nanos).unwrap_or(0).min(999_999_999))
}

pub(super) fn node_ports(ports: &[v1::Port]) -> impl Iterator<Item = &v1::Port> {
    ports.iter().filter(|port| port.host_port != 0 && port.publish_mode() == v1::PublishMode::Host)
}

/// Returns the TCP ports on which a container listens when it is ready.
pub fn tcp_ports(ports: &[v1::Port]) -> BTreeSet<u32> {
    ports.iter().filter(|port| protocol_name(port) == "tcp").map(|port| port.container_port).collect()
}

/// Returns the protocol's name for tables and errors.
#[must_use]
pub fn protocol_name(port: &v1::Port) -> &'static str {
    match port.protocol() {
        v1::Protocol::Udp => "udp",
        v1::Protocol::Tcp | v1::Protocol::Unspecified => "tcp",
    }
}
