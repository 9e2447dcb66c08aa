//! The changes that reconciliation decides on.

use std::{collections::BTreeMap, sync::Arc};

use warren_manager_state::{
    Change, Container, Desired, NewContainer, Service, State,
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};

/// A container to create.
#[derive(Clone, Debug, PartialEq)]
pub struct Creation {
    /// The service that it belongs to.
    pub service: Arc<Service>,
    /// The revision that it runs.
    pub revision: u64,
    /// Its slot.
    pub slot: u32,
    /// The only node that it may run on, for a global service.
    pub pinned: Option<NodeId>,
    /// Whether it replaces a container that ended by itself.
    pub replaces: bool,
    /// Number of consecutive failures before it.
    pub failures: u32,
    /// The container of the same slot that keeps serving until this one is ready.
    pub beside: Option<ContainerId>,
    /// Whether that one serves only until this one is prepared, and must end before it starts.
    pub starts_after: bool,
}

impl Creation {
    /// Returns the change that creates the container with this id.
    #[must_use]
    pub fn change(&self, id: ContainerId, at: Timestamp) -> Change {
        let container = NewContainer {
            id,
            service: self.service.id.clone(),
            generation: self.service.generation,
            slot: self.slot,
            pinned: self.pinned.clone(),
            failures: self.failures,
            beside: self.beside.clone(),
            starts_after: self.starts_after,
            at,
        };
        match self.revision {
            revision if revision == self.service.generation => Change::Create(container),
            revision => Change::CreateEarlier { container, revision },
        }
    }
}

/// The result of reconciliation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReconcilePlan {
    /// Moves and rollbacks of deployments. The rest of the plan assumes that they are made.
    pub deployments: Vec<Change>,
    /// Containers to create.
    pub create: Vec<Creation>,
    /// Other changes.
    pub changes: Vec<Change>,
    /// When each of these services must be reconciled again, if nothing happens before.
    pub wakes: BTreeMap<ServiceId, Timestamp>,
}

impl ReconcilePlan {
    pub(super) fn wake(&mut self, service: &ServiceId, at: Timestamp) {
        self.wakes.entry(service.clone()).and_modify(|known| *known = at.min(*known)).or_insert(at);
    }

    /// Returns the earliest time in [`Self::wakes`].
    #[must_use]
    pub fn wake_at(&self) -> Option<Timestamp> {
        self.wakes.values().min().copied()
    }

    pub(super) fn remove(&mut self, container: &Container) {
        if container.desired != Desired::Removed {
            self.changes.push(Change::Remove { id: container.id.clone() });
        }
    }

    /// Returns all changes in the order in which they are written. `state` is the one that the plan was made for.
    ///
    /// Changes of containers in a deployment are tied to its stage. Otherwise a plan that an abort has overtaken would
    /// drain the very containers to which the service has returned.
    pub fn into_changes(
        self,
        state: &State,
        mut new_id: impl FnMut(&Creation) -> ContainerId,
        at: Timestamp,
    ) -> Vec<Change> {
        let moved = self.deployments.iter().filter_map(|change| match change {
            Change::MoveDeployment { to, .. } => Some((&to.service, &**to)),
            _ => None,
        });
        let moved: BTreeMap<_, _> = moved.collect();
        let tied = |service: &ServiceId, change| {
            let deployment = moved.get(service).copied().or_else(|| state.active_deployment(service).map(Arc::as_ref));
            match deployment.filter(|deployment| deployment.is_active()) {
                Some(deployment) => Change::During(deployment.stage(), Box::new(change)),
                None => change,
            }
        };
        let changes = self.changes.into_iter().map(|change| {
            let (Change::Drain { id }
            | Change::Remove { id }
            | Change::RemoveUnready { id }
            | Change::Observe { id, .. }) = &change
            else {
                return change;
            };
            let Some(container) = state.container(id) else { return change };
            tied(&container.service, change)
        });
        let creations = self.create.iter().map(|new| tied(&new.service.id, new.change(new_id(new), at)));
        self.deployments.iter().cloned().chain(changes).chain(creations).collect()
    }
}

/// The current time, by this leader's clock. The previous leader's clock may have been ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The current time.
    pub now: Timestamp,
    /// When this manager began to lead.
    pub leads_since: Timestamp,
}

impl From<Timestamp> for Moment {
    fn from(now: Timestamp) -> Self {
        Self { now, leads_since: now }
    }
}

impl Moment {
    /// Returns when a recorded event happened. A time in the future must be from an earlier leader's clock, and is
    /// replaced by the time at which this manager began to lead.
    pub(super) fn past(self, at: Timestamp) -> Timestamp {
        if at > self.now { self.leads_since } else { at }
    }
}
