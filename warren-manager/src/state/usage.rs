//! Which services and containers use secrets and volumes.

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1;
use warren_spec::Stack;

use super::{Container, EARLIER_REVISIONS_USE, State, Volume, needed_volumes};

impl State {
    /// Returns the names of a stack's services whose container spec matches, or that still run a container with such a
    /// spec. Containers of deleted services do not count: their nodes keep their files and volumes until they end.
    pub(super) fn users(&self, stack: &Stack, uses: impl Fn(&v1::ContainerSpec) -> bool) -> Vec<String> {
        let of_spec = self.services.values().filter(|it| it.stack == *stack && uses(&it.spec.container));
        let mut users: BTreeSet<String> = of_spec.map(|service| service.spec.name.clone()).collect();
        if self.schema() >= EARLIER_REVISIONS_USE {
            let runs = |container: &&Arc<Container>| {
                !container.status.state.is_terminal() && self.service(&container.service).is_some()
            };
            let of_containers =
                self.containers().filter(|it| it.stack() == stack && uses(&it.revision.spec)).filter(runs);
            users.extend(of_containers.map(|container| container.service_name.clone()));
        }
        users.into_iter().collect()
    }

    /// Returns the names of the services that use a volume.
    pub(crate) fn users_of_volume(&self, volume: &Volume) -> Vec<String> {
        self.users(&volume.stack, |spec| needed_volumes(spec).any(|name| name == volume.name))
    }

    /// Returns the volumes that a container mounts and that exist.
    pub fn mounted_volumes<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = &'a Arc<Volume>> {
        self.volumes_of(container.stack(), &container.revision.spec)
    }

    /// Whether a container that is assigned to a node and has not ended uses the volume.
    #[must_use]
    pub fn is_held(&self, volume: &Volume) -> bool {
        let uses = |container: &&Arc<Container>| {
            container.holds_resources()
                && *container.stack() == volume.stack
                && needed_volumes(&container.revision.spec).any(|name| name == volume.name)
        };
        self.containers.values().any(|container| uses(&container))
    }
}
