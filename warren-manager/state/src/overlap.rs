//! Whether a new container can run beside the one that it replaces.

use std::fmt;

use warren_proto::v1;
use warren_spec::Stack;

use super::{
    DRAINING, SCHEMA_18, ServiceSpec, State,
    copies::{can_share, writable_copies},
    needed_volumes,
};

/// Why a container is stopped before the one that replaces it is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopFirst<'a> {
    OldManagers,
    HostNetwork,
    NodePort(u32),
    Lease,
    SharedNetwork,
    ExclusiveVolume(&'a str),
    Requested,
    WritesVolume(&'a str),
    WritesDirectory(&'a str),
    HandsOver,
    UnsharedCopy(&'a str),
}

impl ServiceSpec {
    /// Whether it explicitly lets old and new containers overlap.
    pub fn asks_to_start_first(&self) -> bool {
        self.update_config.as_ref().is_some_and(|config| config.order() == v1::UpdateOrder::StartFirst)
    }
}

impl fmt::Display for StopFirst<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OldManagers => f.write_str("not all managers are upgraded"),
            Self::HostNetwork => f.write_str("it uses the host network"),
            Self::NodePort(port) => write!(f, "it publishes port {port} in host mode"),
            Self::Lease => f.write_str("it has a lease"),
            Self::SharedNetwork => f.write_str("it shares its network namespace"),
            Self::ExclusiveVolume(name) => write!(f, "volume {name} is exclusive"),
            Self::Requested => f.write_str("its update order is stop-first"),
            Self::WritesVolume(name) => write!(f, "it writes to volume {name}"),
            Self::WritesDirectory(path) => write!(f, "it writes to {path} on its node"),
            Self::HandsOver => f.write_str("another service takes over what it writes to"),
            Self::UnsharedCopy(source) => write!(f, "two containers cannot share what it has written to {source}"),
        }
    }
}

impl State {
    /// Whether a new container can run beside the one that it replaces.
    pub fn starts_first(&self, stack: &Stack, spec: &ServiceSpec) -> bool {
        self.stops_first(stack, spec).is_none()
    }

    /// Returns why a new container cannot run beside the one that it replaces. If both write to the same files, the
    /// service must explicitly allow this.
    pub fn stops_first<'a>(&self, stack: &Stack, spec: &'a ServiceSpec) -> Option<StopFirst<'a>> {
        self.always_stops_first(stack, spec).or_else(|| self.stops_first_now(stack, spec))
    }

    /// Like [`Self::stops_first`], for the reasons that lie in the service's present containers.
    fn stops_first_now<'a>(&self, stack: &Stack, spec: &'a ServiceSpec) -> Option<StopFirst<'a>> {
        if self.schema() < SCHEMA_18 || spec.asks_to_start_first() {
            return None;
        }
        let service = self.service_named(stack, &spec.name)?;
        let present = || self.containers_of(&service.id).filter(|container| container.holds_resources());
        let hands_over = spec.is_single() && present().any(|old| self.hands_over(old, &spec.container));
        let unshared =
            writable_copies(&spec.container).find(|mount| present().any(|old| !can_share(old, mount, &spec.container)));
        unshared.map(|mount| StopFirst::UnsharedCopy(&mount.source)).or(hands_over.then_some(StopFirst::HandsOver))
    }

    /// Like [`Self::stops_first`], for the reasons that lie in the spec.
    pub fn always_stops_first<'a>(&self, stack: &Stack, spec: &'a ServiceSpec) -> Option<StopFirst<'a>> {
        let by_order = match spec.update_config.as_ref().map(v1::UpdateConfig::order).unwrap_or_default() {
            v1::UpdateOrder::StartFirst => None,
            v1::UpdateOrder::StopFirst => Some(StopFirst::Requested),
            v1::UpdateOrder::Unspecified => spec.written_mount().map(|mount| match mount.r#type() {
                v1::MountType::Volume => StopFirst::WritesVolume(&mount.source),
                _ => StopFirst::WritesDirectory(&mount.source),
            }),
        };
        let is_exclusive = |name: &&str| self.volume_named(stack, name).is_some_and(|volume| volume.exclusive);
        let shares_network =
            !spec.container.network_of.is_empty() || self.guests_of(stack, &spec.name).next().is_some();
        by_order
            .or_else(|| needed_volumes(&spec.container).find(is_exclusive).map(StopFirst::ExclusiveVolume))
            .or_else(|| spec.node_ports().next().map(|port| StopFirst::NodePort(port.host_port)))
            .or((spec.container.network() == v1::NetworkMode::Host).then_some(StopFirst::HostNetwork))
            .or(spec.container.lease.and(Some(StopFirst::Lease)))
            .or(shares_network.then_some(StopFirst::SharedNetwork))
            .or((self.schema() < DRAINING).then_some(StopFirst::OldManagers))
    }
}
