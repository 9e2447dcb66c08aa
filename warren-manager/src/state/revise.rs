//! Changes of a service's revision: existing containers move to the new one if they need not be replaced.

use std::sync::Arc;

use warren_proto::v1;

use super::{Constraint, Container, DRAINING, Desired, Revision, Service, State};
use crate::ids::ServiceId;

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
        let runs = |user: &&Arc<Container>| {
            before.as_ref().is_some_and(|before| user.revision == *before)
                || (goes_back && user.desired == Desired::Running && user.revision.has_same_content(&revision))
        };
        let users: Vec<_> = self.containers_of(&service.id).filter(runs).cloned().collect();
        for user in users {
            let (version, revision) = (self.revision, Arc::clone(&revision));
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
            let key = (service.clone(), revision.number);
            let asks = Arc::new(Revision { ports, constraints, ..Revision::clone(&revision) });
            self.revisions.insert(key, Arc::clone(&asks));
            let users: Vec<_> = self.containers_of(service).filter(|user| user.revision == revision).cloned().collect();
            for user in users {
                let version = if bumps_versions && user.holds_resources() { self.revision } else { user.version };
                let revision = Arc::clone(&asks);
                self.put_container(Container { version, revision, ..Arc::unwrap_or_clone(user) });
            }
        }
    }
}
