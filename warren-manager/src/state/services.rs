//! Services: what to run, and in how many containers.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use warren_proto::v1::{self, health_check::Check};

use super::{
    Amounts, Constraint, DRAINING, Expected, INGRESSES, NodeAttribute, Record, Rejection, Resources, SCHEMA_17,
    SECRET_OPTIONS, SERVICE_LEASES, State, Table, events::EventDraft, kind_name, needed_secrets, needed_volumes,
};
use crate::{clock::Timestamp, ids::ServiceId};

/// A service: what to run, and in how many containers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// The revision of its last write.
    pub version: u64,
    /// When it was created.
    pub created_at: Timestamp,
    /// When its spec was last replaced.
    pub updated_at: Timestamp,
    /// The desired state.
    pub spec: ServiceSpec,
    /// Number of its latest [`super::Revision`]. Containers of earlier revisions are replaced.
    pub generation: u64,
    /// Index of its virtual address in the cluster's networks; assigned when the service is created.
    pub virtual_index: u32,
    /// W3C `traceparent` of the call that wrote the spec; empty if it was not traced.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace: String,
}

impl Record for Service {
    type Id = ServiceId;
    type Name = String;
    const KIND: &'static str = "service";

    fn table(state: &State) -> &Table<Self> {
        &state.services
    }

    fn id(&self) -> &ServiceId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.spec.name.clone())
    }

    fn label(&self) -> String {
        format!("service {:?}", self.spec.name)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }

    fn taken(&self) -> Rejection {
        Rejection::NameTaken(self.spec.name.clone())
    }
}

/// The desired state of a service, validated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceSpec {
    /// Unique name; a DNS label.
    pub name: String,
    /// Labels set by the user.
    pub labels: BTreeMap<String, String>,
    /// Number of containers.
    pub mode: Mode,
    /// Spec of each container: the protobuf message itself, with defaults filled in by validation, so that a new field
    /// needs no second definition.
    pub container: Arc<v1::ContainerSpec>,
    /// Resource reservations and limits of each container.
    pub resources: Resources,
    /// What happens when a container ends.
    pub restart: RestartPolicy,
    /// Ports that its containers listen on.
    pub ports: Vec<v1::Port>,
    /// How DNS resolves its name: to the service's virtual addresses or to its containers.
    pub endpoint_mode: v1::EndpointMode,
    /// Constraints on the nodes that may run its containers.
    #[serde(default)]
    pub constraints: Vec<Constraint>,
    /// How long a node must have been down before its containers are replaced on other nodes.
    #[serde(default)]
    pub lost_after: Duration,
    /// How long a draining container that receives no new connections keeps running before its stop signal; the default
    /// for `None` depends on the endpoint mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_delay: Option<Duration>,
    /// Whether a replacement is started before the old container is stopped.
    #[serde(default, skip_serializing_if = "UpdateOrder::is_default")]
    pub update_order: UpdateOrder,
    /// How long a new container must be ready before old ones are stopped; `None` is five seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_monitor: Option<Duration>,
}

/// Order of start and stop when a container that is ready is replaced. One that has a lease, or uses the host network,
/// host-mode ports or an exclusive volume, is always stopped first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateOrder {
    /// The new container is started first, unless both would write to the same files.
    #[default]
    Default,
    /// The new container is started first.
    StartFirst,
    /// The old container is stopped first.
    StopFirst,
}

impl UpdateOrder {
    fn is_default(&self) -> bool {
        *self == Self::Default
    }
}

impl ServiceSpec {
    /// Returns the first schema that supports everything in the spec, and the field that requires it; `None` if every
    /// written schema does.
    pub(crate) fn since(&self) -> Option<(u32, &'static str)> {
        // Lists every field, so that a new one does not compile until its schema has been decided. Every written schema
        // has all fields of these messages, except `host_ip`:
        const _: fn(v1::Port) =
            |v1::Port { name: _, container_port: _, host_port: _, host_ip: _, protocol: _, publish_mode: _ }| {};
        const _: fn(v1::Mount) =
            |v1::Mount { r#type: _, source: _, target: _, read_only: _, size_bytes: _, mode: _ }| {};
        const _: fn(v1::Device) = |v1::Device { source: _, target: _, permissions: _ }| {};
        const _: fn(v1::Ulimit) = |v1::Ulimit { soft: _, hard: _ }| {};
        const _: fn(v1::HealthCheck) =
            |v1::HealthCheck { check: _, interval: _, timeout: _, retries: _, start_period: _ }| {};
        const _: fn(Check) = |check| match check {
            Check::Http(v1::HttpCheck { port: _, path: _, tls: _, headers: _ })
            | Check::Tcp(v1::TcpCheck { port: _ })
            | Check::Exec(v1::ExecCheck { command: _ })
            | Check::Grpc(v1::GrpcCheck { port: _, service: _ }) => {}
        };
        const _: fn(Constraint) = |Constraint { of: _, is: _, value: _ }| {};
        // The same for the values of enums. The first schema that has a field has all of these values:
        const _: fn(NodeAttribute) = |attribute| match attribute {
            NodeAttribute::Label(_) | NodeAttribute::Id | NodeAttribute::Hostname | NodeAttribute::Architecture => {}
        };
        const _: fn(UpdateOrder) = |order| match order {
            UpdateOrder::Default | UpdateOrder::StartFirst | UpdateOrder::StopFirst => {}
        };
        const _: fn(RestartCondition) = |condition| match condition {
            RestartCondition::Any | RestartCondition::OnFailure | RestartCondition::Never => {}
        };
        const _: fn(v1::EndpointMode) = |mode| match mode {
            v1::EndpointMode::Unspecified | v1::EndpointMode::Dnsrr | v1::EndpointMode::Vip => {}
        };
        const _: fn(v1::Protocol) = |protocol| match protocol {
            v1::Protocol::Unspecified | v1::Protocol::Tcp | v1::Protocol::Udp => {}
        };
        const _: fn(v1::PublishMode) = |mode| match mode {
            v1::PublishMode::Unspecified | v1::PublishMode::Ingress | v1::PublishMode::Host => {}
        };
        const _: fn(v1::NetworkMode) = |mode| match mode {
            v1::NetworkMode::Unspecified | v1::NetworkMode::Cluster | v1::NetworkMode::Host | v1::NetworkMode::None => {
            }
        };
        const _: fn(v1::MountType) = |kind| match kind {
            v1::MountType::Unspecified | v1::MountType::Volume | v1::MountType::Bind | v1::MountType::Tmpfs => {}
        };
        const _: fn(v1::PullPolicy) = |policy| match policy {
            v1::PullPolicy::Unspecified
            | v1::PullPolicy::IfNotPresent
            | v1::PullPolicy::Always
            | v1::PullPolicy::Never => {}
        };
        const _: fn(v1::OnUpdate) = |action| match action {
            v1::OnUpdate::Unspecified | v1::OnUpdate::None | v1::OnUpdate::Signal | v1::OnUpdate::Restart => {}
        };
        const _: fn(v1::ReadinessCondition) = |condition| match condition {
            v1::ReadinessCondition::Unspecified
            | v1::ReadinessCondition::Listening
            | v1::ReadinessCondition::Running
            | v1::ReadinessCondition::Health => {}
        };
        let Self {
            drain_delay,
            update_order,
            update_monitor,
            container,
            name: _,
            labels: _,
            mode: Mode::Replicated(_) | Mode::Global,
            resources: Resources { reservations: Amounts { cpu_millis: _, memory_bytes: _ }, limits: _ },
            restart: RestartPolicy { condition: _, delay: _, max_attempts: _ },
            ports,
            endpoint_mode: _,
            constraints: _,
            lost_after: _,
        } = self;
        let v1::ContainerSpec {
            readiness,
            ready_timeout,
            lease,
            secrets,
            configs,
            image: _,
            command: _,
            args: _,
            env: _,
            stop_signal: _,
            stop_timeout: _,
            working_dir: _,
            user: _,
            labels: _,
            hostname: _,
            read_only: _,
            init: _,
            capabilities_add: _,
            capabilities_drop: _,
            ulimits: _,
            sysctls: _,
            devices: _,
            privileged: _,
            pids_limit: _,
            mounts: _,
            network: _,
            pull_policy: _,
            image_digest: _,
            health_check: _,
            registry_secret: _,
            no_new_privileges,
        } = &**container;
        let has_new = |mount: &v1::SecretMount| {
            let v1::SecretMount {
                env,
                user,
                group,
                source: _,
                target: _,
                mode: _,
                uid: _,
                gid: _,
                on_update: _,
                signal: _,
            } = mount;
            !(env.is_empty() && user.is_empty() && group.is_empty())
        };
        // Newest schema first.
        let needed = [
            (SCHEMA_17, "spec.ports", ports.iter().any(|port| !port.host_ip.is_empty())),
            (SERVICE_LEASES, "spec.container.lease", lease.is_some()),
            (DRAINING, "spec.container.readiness", *readiness != 0),
            (DRAINING, "spec.container.ready_timeout", ready_timeout.is_some()),
            (DRAINING, "spec.drain_delay", drain_delay.is_some()),
            (DRAINING, "spec.update_config.order", *update_order != UpdateOrder::Default),
            (DRAINING, "spec.update_config.monitor", update_monitor.is_some()),
            (SECRET_OPTIONS, "spec.container.secrets", secrets.iter().any(has_new)),
            (SECRET_OPTIONS, "spec.container.configs", configs.iter().any(has_new)),
            (SECRET_OPTIONS, "spec.container.no_new_privileges", no_new_privileges.is_some()),
        ];
        needed.into_iter().find_map(|(schema, field, is_needed)| is_needed.then_some((schema, field)))
    }

    /// Whether its containers can write to a volume or a directory of their node.
    pub(crate) fn writes_files(&self) -> bool {
        self.container.mounts.iter().any(|mount| mount.r#type() != v1::MountType::Tmpfs && !mount.read_only)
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
}

impl Mode {
    /// Whether a service of this mode has a slot with this number.
    pub(crate) fn has_slot(self, slot: u32) -> bool {
        match self {
            Self::Replicated(replicas) => (1..=replicas).contains(&slot),
            Self::Global => slot == 0,
        }
    }
}

/// When an ended container is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    /// Always.
    Any,
    /// When it failed.
    OnFailure,
    /// Never.
    Never,
}

/// What happens when a container ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// When it is replaced.
    pub condition: RestartCondition,
    /// Delay before the first replacement; doubles with each consecutive failure.
    pub delay: Duration,
    /// Consecutive failures after which the slot is not restarted again; 0 means no limit.
    pub max_attempts: u32,
}

pub(super) fn node_ports(ports: &[v1::Port]) -> impl Iterator<Item = &v1::Port> {
    ports.iter().filter(|port| port.host_port != 0 && port.publish_mode() == v1::PublishMode::Host)
}

/// Describes the differences between two specs: old and new value of name, replicas and image, and only the names of
/// other fields.
fn differences(old: &ServiceSpec, new: &ServiceSpec) -> String {
    let mut words = Vec::new();
    let count = |mode: Mode| match mode {
        Mode::Replicated(replicas) => replicas.to_string(),
        Mode::Global => "global".to_owned(),
    };
    let mut changed = |what: &str, before: String, after: String| {
        if before != after {
            words.push(format!("{what} {before} -> {after}"));
        }
    };
    changed("name", old.name.clone(), new.name.clone());
    changed("replicas", count(old.mode), count(new.mode));
    changed("image", old.container.image.clone(), new.container.image.clone());
    let mut rest = |what: &str, differs: bool| {
        if differs {
            words.push(what.to_owned());
        }
    };
    let same_image = |spec: &ServiceSpec| {
        let mut container = (*spec.container).clone();
        (container.image, container.image_digest) = Default::default();
        // Values may be secret, so only the fact that they differ is reported.
        container
    };
    rest("container", same_image(old) != same_image(new));
    rest("resources", old.resources != new.resources);
    rest("restart", old.restart != new.restart);
    rest("ports", old.ports != new.ports);
    rest("labels", old.labels != new.labels);
    rest("endpoint mode", old.endpoint_mode != new.endpoint_mode);
    rest("constraints", old.constraints != new.constraints);
    rest("lost after", old.lost_after != new.lost_after);
    rest("drain delay", old.drain_delay != new.drain_delay);
    rest("update order", old.update_order != new.update_order);
    rest("update monitor", old.update_monitor != new.update_monitor);
    if words.is_empty() { "nothing changed".to_owned() } else { words.join(", ") }
}

/// Returns the protocol's name for tables and errors.
#[must_use]
pub(crate) fn protocol_name(port: &v1::Port) -> &'static str {
    match port.protocol() {
        v1::Protocol::Udp => "udp",
        v1::Protocol::Tcp | v1::Protocol::Unspecified => "tcp",
    }
}

impl State {
    /// All services, by id.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// A service by id.
    #[must_use]
    pub fn service(&self, id: &ServiceId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    /// A service by name.
    #[must_use]
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.named(name)
    }

    /// Returns the service's virtual addresses, one per address family. They do not depend on its containers.
    #[must_use]
    pub fn virtual_addresses_of(&self, service: &Service) -> Vec<IpAddr> {
        self.cluster().map(|cluster| cluster.network.service_addresses(service.virtual_index)).unwrap_or_default()
    }

    /// Whether a new container can run beside the one that it replaces. If both write to the same files, the service
    /// must explicitly allow this.
    pub(crate) fn starts_first(&self, spec: &ServiceSpec) -> bool {
        self.schema() >= DRAINING
            && spec.container.network() != v1::NetworkMode::Host
            && spec.node_ports().next().is_none()
            && spec.container.lease.is_none()
            && !self.volumes_of(&spec.container).any(|volume| volume.exclusive)
            && match spec.update_order {
                UpdateOrder::StartFirst => true,
                UpdateOrder::StopFirst => false,
                UpdateOrder::Default => !spec.writes_files(),
            }
    }

    pub(super) fn put_service(&mut self, service: &Service, expected: Expected) -> Result<EventDraft, Rejection> {
        let known = self.services.check(service, expected)?;
        // Only newly used secrets and volumes must exist, so that a service with a missing one can still be changed.
        let before = known.as_ref().map(|known| &known.spec.container);
        for (kind, name) in needed_secrets(&service.spec.container) {
            let had = before.is_some_and(|before| needed_secrets(before).any(|needed| needed == (kind, name)));
            if !had && self.secret_named(kind, name).is_none() {
                let container = &service.spec.container;
                let is_mounted = kind == v1::SecretKind::Config || container.secrets.iter().any(|it| it.source == name);
                let kind = kind_name(kind);
                let list = if is_mounted { format!("{kind}s") } else { "registry_secret".to_owned() };
                return Err(Rejection::Unknown {
                    field: format!("spec.container.{list}"),
                    what: format!("{kind} {name:?}"),
                });
            }
        }
        for name in needed_volumes(&service.spec.container) {
            let had = before.is_some_and(|before| needed_volumes(before).any(|needed| needed == name));
            if !had && self.volume_named(name).is_none() {
                return Err(Rejection::Unknown {
                    field: "spec.container.mounts".to_owned(),
                    what: format!("volume {name:?}"),
                });
            }
        }
        let draft = match &known {
            Some(known) => {
                let words = differences(&known.spec, &service.spec);
                EventDraft::new("service.updated", &service.id, &service.spec.name, words)
            }
            None => {
                let words = format!("image {}", service.spec.container.image);
                EventDraft::new("service.created", &service.id, &service.spec.name, words)
            }
        };
        let mut service = service.clone();
        service.virtual_index = match &known {
            Some(known) => known.virtual_index,
            None => {
                let count = self.cluster.as_ref().map_or(0, |cluster| cluster.network.virtual_addresses());
                // The first and the last address of a network are not assigned.
                let taken = self.virtual_addresses.take(1, count.saturating_sub(1));
                taken.ok_or_else(|| Rejection::Exhausted("virtual address for another service".to_owned()))?
            }
        };
        self.revise(known.as_deref(), &mut service);
        let id = service.id.clone();
        self.services.put(service, self.revision);
        self.prune_revisions(&id);
        Ok(draft)
    }

    pub(super) fn delete_service(
        &mut self,
        id: &ServiceId,
        expected: Expected,
        ports_stay: bool,
    ) -> Result<EventDraft, Rejection> {
        let known = Arc::clone(self.services.find(id)?);
        self.services.check(&known, expected)?;
        if !self.numbers_revisions() {
            let ports: Vec<_> = known.spec.node_ports().filter(|_| ports_stay).cloned().collect();
            self.set_ports_and_constraints(id, &ports, &[], !ports.is_empty());
        }
        self.virtual_addresses.taken.remove(&known.virtual_index);
        self.services.remove(id)?;
        self.prune_revisions(id);
        Ok(EventDraft::new("service.deleted", id, &known.spec.name, ""))
    }

    /// Creates a new revision of every service that requests a restart when this secret or config changes. Jobs with
    /// the restart condition `Never` are left alone: they would run a second time.
    pub(super) fn renew_containers_with(&mut self, kind: v1::SecretKind, name: &str) {
        let asks = |service: &&Arc<Service>| {
            let container = &service.spec.container;
            let mounts = if kind == v1::SecretKind::Config { &container.configs } else { &container.secrets };
            let is_job = service.spec.restart.condition == RestartCondition::Never;
            // Earlier versions renew jobs too, and all managers must do the same.
            (!is_job || self.schema() < INGRESSES)
                && mounts.iter().any(|mount| mount.source == name && mount.on_update() == v1::OnUpdate::Restart)
        };
        let services: Vec<_> = self.services.values().filter(asks).cloned().collect();
        for service in services {
            let mut service = Service::clone(&service);
            service.generation += 1;
            self.insert_revision(&service, self.revision);
            let id = service.id.clone();
            self.services.put(service, self.revision);
            self.prune_revisions(&id);
        }
    }

    /// Checks that no other service publishes the service's ports.
    ///
    /// # Errors
    ///
    /// When another service publishes one of them, and at least one of the two publishes it on every node.
    pub(crate) fn check_ports(&self, service: &Service) -> Result<(), Rejection> {
        self.published_elsewhere(service).map_or(Ok(()), |(port, service)| Err(Rejection::PortTaken { port, service }))
    }

    fn published_elsewhere(&self, service: &Service) -> Option<(String, String)> {
        let everywhere = |port: &v1::Port| port.publish_mode() != v1::PublishMode::Host;
        let published = |service: &Service| {
            service.spec.ports.iter().filter(|port| port.host_port != 0).cloned().collect::<Vec<_>>()
        };
        let own = published(service);
        if own.is_empty() {
            return None;
        }
        for other in self.services.values().filter(|other| other.id != service.id) {
            for theirs in published(other) {
                let clash = own.iter().find(|port| {
                    (port.host_port, protocol_name(port)) == (theirs.host_port, protocol_name(&theirs))
                        && (everywhere(port) || everywhere(&theirs))
                });
                if let Some(port) = clash {
                    return Some((format!("{}/{}", port.host_port, protocol_name(port)), other.spec.name.clone()));
                }
            }
        }
        None
    }
}
