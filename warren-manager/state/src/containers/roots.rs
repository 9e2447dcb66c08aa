//! Under Docker, a restart keeps a container's files and hostname. Here it is a new container, with its own timings, log
//! and exit code; for a Compose service, it takes over the *root* of the one that has ended. See ADR 51.

use std::collections::BTreeSet;

use warren_proto::v1::ScalingPhase;
use warren_spec::PROJECT_LABEL;

use super::{Container, ContainerState, Desired};
use crate::{
    Mode, SCHEMA_18, State,
    ids::{ContainerId, NodeId},
};

impl State {
    /// Returns the root for a container that is being created, if its service keeps them.
    pub(super) fn root_for(&self, new: &Container) -> Option<ContainerId> {
        let spec = &self.service(&new.service)?.spec;
        if self.schema() < SCHEMA_18 || spec.mode == Mode::Job || !spec.labels.contains_key(PROJECT_LABEL) {
            return None;
        }
        // In the root of a substitute, the mount point of a missing file is a directory.
        if self.restore_for(new).is_some_and(|restore| restore.replaces != restore.mount.key()) {
            return Some(new.id.clone());
        }
        let alike = self.containers_in_slot(new).filter(|other| other.revision.number == new.revision.number);
        let restarted = alike.max_by_key(|other| other.creation_order()).filter(|last| last.status.state.is_terminal());
        restarted.and_then(|last| last.root.clone()).or_else(|| Some(new.id.clone()))
    }

    /// Returns the roots on a node that are in use, or that a restart may take over.
    pub fn roots_on<'a>(&'a self, node: &'a NodeId) -> BTreeSet<&'a ContainerId> {
        let may_restart = |container: &Container| {
            let is_current =
                self.service(&container.service).is_some_and(|service| service.generation == container.revision.number);
            let is_wanted =
                container.desired == Desired::Running || self.phase_of(&container.service) == ScalingPhase::Waking;
            let is_updating = is_wanted && self.active_deployment(&container.service).is_some();
            (is_current || is_updating) && (has_ended_by_itself(container) || self.awaits_successor(container))
        };
        let with_root = self.containers_on(node).filter_map(|container| Some((container, container.root.as_ref()?)));
        with_root
            .filter(|(container, _)| container.holds_resources() || may_restart(container))
            .map(|(_, root)| root)
            .collect()
    }

    /// Whether a container was stopped, and no later one that could take over its root has got a node.
    fn awaits_successor(&self, container: &Container) -> bool {
        let is_successor =
            |later: &Container| later.revision.number == container.revision.number && later.node.is_some();
        container.status.state == ContainerState::Shutdown
            && !self.later_in_slot(container).any(|later| is_successor(later))
    }
}

fn has_ended_by_itself(container: &Container) -> bool {
    container.status.state.is_terminal() && container.status.state != ContainerState::Shutdown
}
