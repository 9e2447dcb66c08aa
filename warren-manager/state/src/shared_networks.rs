//! Shared network namespaces: the container of a guest service (`network_of`) joins that of its owner.
//!
//! A guest depends on its owner, so the owner exists, and the guest is reconciled whenever the owner is.

use std::sync::Arc;

use warren_proto::v1::NetworkMode;
use warren_spec::Stack;

use super::{Container, ContainerState, Mode, Revision, Service, ServiceSpec, State};

impl ServiceSpec {
    /// Whether it has at most one container, so that it is clear which two containers share a namespace.
    pub fn is_single(&self) -> bool {
        matches!(self.mode, Mode::Replicated(_)) && self.max_slots() <= 1
    }

    /// Whether other services can join its network namespace.
    pub fn can_have_guests(&self) -> bool {
        self.is_single() && matches!(self.container.network(), NetworkMode::Cluster | NetworkMode::Unspecified)
    }
}

impl State {
    /// The services and jobs that join the network namespace of this service.
    pub fn guests_of<'a>(&'a self, stack: &Stack, name: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        let dependants = self.service_named(stack, name).into_iter().flat_map(|owner| self.dependants_of(owner));
        dependants.filter(move |it| it.spec.container.network_of == name)
    }

    /// Returns the running container whose namespace the containers of this revision join.
    pub fn network_owner(&self, guest: &Revision) -> Option<&Arc<Container>> {
        let owner = self.service_named(&guest.stack, &guest.spec.network_of)?;
        self.containers_of(&owner.id).find(|it| it.is_live() && it.status.state == ContainerState::Running)
    }

    /// The containers of a service that must be replaced, because the namespace that they have joined has lost its link.
    pub fn cut_off<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Arc<Container>> {
        let guests = self.containers_of(&service.id).filter(|it| !it.revision.spec.network_of.is_empty());
        guests.filter(|it| it.is_live() && it.node.is_some()).filter(|guest| {
            let owner = self.network_owner(&guest.revision).filter(|owner| owner.node == guest.node);
            // A node that reaches no manager restarts the owner under the same id, in a new namespace.
            owner.is_none_or(|owner| guest.status.started_at.is_some_and(|at| Some(at) < owner.status.started_at))
        })
    }
}
