//! Changes of a service's revision: existing containers move to the new one if they need not be replaced.

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1;

use super::{
    Constraint, Container, DRAINING, Desired, Rejection, Revision, Service, State, Trigger, events::EventDraft,
};
use crate::ids::{ContainerId, ServiceId};

impl State {
    /// Creates the revision of a service that is being written. If the change does not require new containers, like
    /// another published port, existing containers move to the new revision instead of being replaced.
    pub(super) fn revise(&mut self, known: Option<&Service>, service: &mut Service) {
        if !self.numbers_revisions() {
            self.insert_revision(service, self.revision);
            let (ports, constraints) = (&service.spec.ports, &service.spec.constraints);
            if known.is_some_and(|known| (&known.spec.ports, &known.spec.constraints) != (ports, constraints)) {
                self.set_ports_and_constraints(&service.id, ports, constraints, false);
            }
            return;
        }
        let same = known.filter(|known| known.generation == service.generation);
        let before = same.and_then(|known| self.revisions.get(&(known.id.clone(), known.generation)).cloned());
        if before.as_ref().is_some_and(|before| before.matches(&service.spec)) {
            return;
        }
        service.generation += u64::from(before.is_some());
        let revision = self.insert_revision(service, self.revision);
        let last = known.and_then(|known| self.revisions.get(&(known.id.clone(), known.generation)).cloned());
        // A rollback keeps containers that still run the earlier content. Writing the same content again is a restart,
        // which replaces all containers.
        let goes_back = self.schema() >= DRAINING && last.is_some_and(|last| !last.has_same_content(&revision));
        self.carry_over(&revision, |user| {
            before.as_ref().is_some_and(|before| user.revision == *before)
                || (goes_back && user.desired == Desired::Running && user.revision.has_same_content(&revision))
        });
    }

    /// Creates a revision with the same content, and leaves only the containers `moved` behind, so that a rolling
    /// update replaces them.
    pub(super) fn rebalance(&mut self, id: &ServiceId, moved: &BTreeSet<ContainerId>) -> Result<EventDraft, Rejection> {
        let mut service = Service::clone(self.services.find(id)?);
        let before = service.generation;
        service.generation += 1;
        let revision = self.insert_revision(&service, self.revision);
        self.carry_over(&revision, |user| user.revision.number == before && !moved.contains(&user.id));
        let words = format!("containers to move: {}", moved.len());
        let draft = EventDraft::new("service.rebalanced", id, &service.spec.name, words).in_stack(&service.stack);
        self.services.put(service, self.revision);
        self.open_deployment(id, before, Trigger::Rebalance);
        self.prune_revisions(id);
        Ok(draft)
    }

    /// Gives a new revision to those containers of its service that need not be replaced.
    pub(super) fn carry_over(&mut self, revision: &Arc<Revision>, is_kept: impl Fn(&Container) -> bool) {
        let users: Vec<_> = self.containers_of(&revision.service).filter(|user| is_kept(user)).cloned().collect();
        for user in users {
            let (version, revision) = (self.revision, Arc::clone(revision));
            self.put_container(Container { revision, version, ..Arc::unwrap_or_clone(user) });
        }
    }

    /// Sets ports and constraints of all revisions of a service, because before schema [`super::REVISIONS`] they are
    /// not part of a revision. If `bumps_versions`, containers that hold resources on a node get a new version.
    pub(super) fn set_ports_and_constraints(
        &mut self,
        service: &ServiceId,
        ports: &[v1::Port],
        constraints: &[Constraint],
        bumps_versions: bool,
    ) {
        let revisions: Vec<_> = self.revisions_of(service).cloned().collect();
        for revision in revisions {
            let (ports, constraints) = (ports.to_vec(), constraints.to_vec());
            self.amend_revision(Revision { ports, constraints, ..Revision::clone(&revision) }, bumps_versions);
        }
    }

    /// Replaces a revision, also in its containers.
    pub(super) fn amend_revision(&mut self, revision: Revision, bumps_versions: bool) {
        let revision = Arc::new(revision);
        self.revisions.insert((revision.service.clone(), revision.number), Arc::clone(&revision));
        let users: Vec<_> =
            self.containers_of(&revision.service).filter(|user| user.revision == revision).cloned().collect();
        for user in users {
            let version = if bumps_versions && user.holds_resources() { self.revision } else { user.version };
            self.put_container(Container { version, revision: Arc::clone(&revision), ..Arc::unwrap_or_clone(user) });
        }
    }
}
