//! A service as its planners see it: which nodes can run its containers, and which containers serve or are lost.

use std::{cell::OnceCell, collections::BTreeSet, sync::Arc, time::Duration};

use warren_manager_state::{
    Availability, Change, Constraint, Container, Desired, Mode, Node, SCHEMA_21, Service, State, duration, ids::NodeId,
    writable_copies,
};
use warren_proto::v1::{DeploymentPhase, Mount, MountType, ScalingPhase};

use super::{
    fencing::{fenced_after, give_up},
    plan::{Moment, ReconcilePlan},
};
use crate::{Health, Standing};

/// Whether a node is eligible for containers with these constraints, regardless of its health and load.
pub fn is_eligible(node: &Node, constraints: &[Constraint]) -> bool {
    node.availability != Availability::Drained && constraints.iter().all(|constraint| constraint.allows(node))
}

/// Whether a container may have written to mounts that other nodes lack.
fn may_have_data(container: &Container) -> bool {
    container.revision.spec.mounts.iter().any(|mount| match mount.r#type() {
        MountType::Tmpfs => false,
        MountType::Files => !container.status.written_copies.is_empty(),
        MountType::Volume | MountType::Bind | MountType::Unspecified => !mount.read_only,
    })
}

/// A service that is being reconciled, with cached information about the nodes.
pub(super) struct ServiceView<'a> {
    pub(super) service: &'a Arc<Service>,
    pub(super) state: &'a State,
    pub(super) standing: &'a dyn Fn(&NodeId) -> Standing,
    pub(super) moment: Moment,
    /// The nodes that its volumes are bound to.
    volumes_at: BTreeSet<&'a NodeId>,
    /// Whether any node would accept one of its containers now.
    taken_somewhere: OnceCell<bool>,
}

impl<'a> ServiceView<'a> {
    pub(super) fn new(
        service: &'a Arc<Service>,
        state: &'a State,
        standing: &'a dyn Fn(&NodeId) -> Standing,
        moment: Moment,
    ) -> Self {
        let volumes_at = state
            .volumes_of(&service.stack, &service.spec.container)
            .filter_map(|volume| volume.node.as_ref())
            .collect();
        Self { service, state, standing, moment, volumes_at, taken_somewhere: OnceCell::new() }
    }

    /// Whether a node would accept one of the service's containers now, regardless of the node's other containers.
    pub(super) fn accepts_container(&self, node: &Node) -> bool {
        node.availability == Availability::Active
            && (self.standing)(&node.id).health == Health::Ready
            && is_eligible(node, &self.service.spec.constraints)
            && self.volumes_at.iter().all(|at| **at == node.id)
    }

    fn is_taken_somewhere(&self) -> bool {
        *self.taken_somewhere.get_or_init(|| self.state.nodes().any(|node| self.accepts_container(node)))
    }

    /// Whether a container is known to serve.
    pub(super) fn serves(&self, container: &Container) -> bool {
        container.status.serves() && container.node.as_ref().is_none_or(|node| self.is_reachable(node))
    }

    /// Whether a container probably serves. After a change of leader, nodes that have not been heard from yet
    /// still receive requests.
    pub(super) fn may_serve(&self, container: &Container) -> bool {
        let is_down = |node: &NodeId| (self.standing)(node).health == Health::Down;
        container.status.serves() && !container.node.as_ref().is_some_and(is_down)
    }

    pub(super) fn is_reachable(&self, node: &NodeId) -> bool {
        (self.standing)(node).health.is_reachable()
    }

    /// Whether a container is lost with its node. `Err` contains the time until it will be, if the node stays down.
    ///
    /// A container is only lost if another node could run its replacement. Otherwise it is better left alone, because
    /// its node may come back first.
    pub(super) fn lost(&self, container: &Container) -> Result<bool, Duration> {
        let Some(node) = &container.node else { return Ok(false) };
        let standing = (self.standing)(node);
        if standing.health != Health::Down || container.pinned.is_some() || !self.is_taken_somewhere() {
            return Ok(false);
        }
        let Some(fenced_after) = fenced_after(self.state, container) else { return Ok(false) };
        match duration(&self.service.spec.lost_after.unwrap_or_default())
            .max(fenced_after)
            .checked_sub(standing.down_for)
        {
            None | Some(Duration::ZERO) => Ok(true),
            Some(left) => Err(left),
        }
    }

    pub(super) fn is_lost(&self, container: &Container) -> bool {
        self.lost(container) == Ok(true)
    }

    /// Gives up a container that is lost, or plans to look again when it will be.
    pub(super) fn give_up_if_lost(&self, plan: &mut ReconcilePlan, container: &Container) {
        match self.lost(container) {
            Ok(true) => give_up(plan, self.state, container, self.moment.now),
            Ok(false) => {}
            Err(left) => plan.wake(&self.service.id, self.moment.now.after(left)),
        }
    }

    /// Whether a container is on a node that is not, or no longer, eligible for it.
    pub(super) fn must_move(&self, container: &Container) -> bool {
        let node = container.node.as_ref().and_then(|node| self.state.node(node));
        node.is_some_and(|node| !is_eligible(node, &container.revision.constraints))
    }

    /// Whether a container moves because its node is shutting down (ADR 73). It would be replaced anyway once the node
    /// is down, and its clients would fail until then. All others stay, and resume on the node.
    pub(super) fn moves_for_shutdown(&self, container: &Container) -> bool {
        let is_shutting_down = |node: &NodeId| (self.standing)(node).is_shutting_down;
        if !container.node.as_ref().is_some_and(is_shutting_down) {
            return false;
        }
        if !container.status.serves() {
            // The node has stopped waiting for the move. A successor that is starting goes on.
            return self.state.later_in_slot(container).any(|later| later.is_live() && later.node.is_some());
        }
        !may_have_data(container)
            && !self.is_tied_to_node(container)
            && self.starts_first()
            && self.is_taken_somewhere()
    }

    fn is_tied_to_node(&self, container: &Container) -> bool {
        let spec = &self.service.spec;
        let waits_for_node = !duration(&spec.lost_after.unwrap_or_default()).is_zero();
        container.pinned.is_some() || spec.mode == Mode::Job || self.shares_network() || waits_for_node
    }

    fn shares_network(&self) -> bool {
        let Service { stack, spec, .. } = &**self.service;
        !spec.container.network_of.is_empty() || self.state.guests_of(stack, &spec.name).next().is_some()
    }

    /// Whether the successor of a container that must stop first is prepared on its node while it still serves (ADR 83).
    pub(super) fn prepares_successor_of(&self, old: &Container) -> bool {
        let Some(node) = old.node.as_ref().and_then(|node| self.state.node(node)) else { return false };
        // An earlier agent would start the successor at once.
        let is_supported = node.agent_schema.is_some_and(|schema| self.state.schema().min(schema.get()) >= SCHEMA_21);
        let is_outdated = old.revision.number != self.service.generation;
        let moves = self.must_move(old) || self.moves_for_shutdown(old);
        // A guest joins the namespace of a running owner, and loses it with that owner.
        if !is_supported || !is_outdated || moves || self.shares_network() {
            return false;
        }

        // What takes over a written copy must be on the node that has it, and knows of it only when the old container has
        // reported its last write.
        let keeps =
            |mount: &Mount| writable_copies(&self.service.spec.container).any(|next| next.source == mount.source);
        let gives_up_copy = !writable_copies(&old.revision.spec).all(keeps);
        let may_return_to_copy =
            old.pinned.is_none() && self.state.copies_of(self.service).any(|copy| copy.node != node.id);
        if gives_up_copy || may_return_to_copy {
            return false;
        }

        // Keeping the node must not undo what the scheduler would do for a spread, an affinity or a rebalance.
        let has_other_node = self.state.nodes().any(|other| other.id != node.id && self.accepts_container(other));
        let deployment = self.state.active_deployment(&self.service.id);
        let is_release = deployment.is_some_and(|it| it.is_trial || it.restores.is_some());
        let is_placed_anywhere = self.service.spec.is_single() && self.service.spec.placement.is_none();
        old.pinned.is_some() || !has_other_node || (is_release && is_placed_anywhere)
    }

    /// Whether a new container can start before the one that it replaces is stopped.
    fn starts_first(&self) -> bool {
        let may_overlap = self.state.stops_first(&self.service.stack, &self.service.spec).is_none();
        self.service.spec.update_policy().bounds(1, may_overlap).surge > 0
    }

    /// Whether a slot that is wanted again, after a sleep or a scale-in, need not wait until its last container has stopped,
    /// because the next one takes over nothing from it. A Compose service that wakes takes over its files.
    pub(super) fn may_start_beside(&self, stopping: &Container) -> bool {
        let has_slept = self.state.phase_of(&self.service.id) == ScalingPhase::Waking && stopping.root.is_none();
        stopping.desired != Desired::Running && (has_slept || stopping.is_scaled_in) && self.starts_first()
    }

    /// Whether a container is being drained or stopped on a node that is not down.
    pub(super) fn is_leaving(&self, container: &Container) -> bool {
        container.desired != Desired::Running
            && !container.status.state.is_terminal()
            && container.node.as_ref().is_some_and(|node| (self.standing)(node).health != Health::Down)
    }

    /// Whether one of the service's containers is starting, as far as its node still tells.
    pub(super) fn has_starting_container(&self) -> bool {
        self.state.containers_of(&self.service.id).any(|container| self.is_starting(container))
    }

    fn is_starting(&self, container: &Container) -> bool {
        let is_down = |node: &NodeId| (self.standing)(node).health == Health::Down;
        container.is_starting() && !container.node.as_ref().is_some_and(is_down)
    }

    /// Whether a container is starting, and would be stopped only because a verdict has rolled its deployment back. It may
    /// be in the middle of a migration, and without traffic it does no harm. An operator's rollback has removed it already.
    fn may_finish_start(&self, container: &Container) -> bool {
        if !self.is_starting(container) {
            return false;
        }
        let id = &self.service.id;
        let Some(own) = self.state.deployment_to(id, container.revision.number) else { return false };
        let is_rolling_back = self.state.active_deployment(id).is_some_and(|active| active.restores.is_some());
        is_rolling_back && own.phase == DeploymentPhase::RolledBack
    }

    /// Stops a container, unless it [may finish its start](Self::may_finish_start). One that serves is drained first,
    /// unless its node is down and receives no connections anyway.
    pub(super) fn release(&self, plan: &mut ReconcilePlan, container: &Container) {
        if container.desired != Desired::Running || self.may_finish_start(container) {
            return;
        }
        let id = container.id.clone();
        plan.changes.push(if self.may_serve(container) {
            Change::Drain { id }
        } else if !container.status.serves() {
            Change::RemoveUnready { id }
        } else {
            Change::Remove { id }
        });
    }
}
