//! The starts of containers, and what each service's last one has shown; see ADR 81.

use super::{ContainerState, Status};
use crate::{
    KEPT_REVISIONS, State,
    ids::{ContainerId, ServiceId},
};

impl Status {
    /// Whether its process runs, has yet to listen or to pass its health check, and still has time for that.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.state == ContainerState::Running && self.startup.as_ref().is_some_and(|startup| startup.is_starting)
    }

    /// Whether its start waits for nothing but the end of its predecessor.
    #[must_use]
    pub fn is_prepared(&self) -> bool {
        self.startup.as_ref().is_some_and(|startup| startup.is_prepared)
    }
}

impl State {
    /// Returns the ports on which a service's last ready container has listened; `None` if it has had none. They outlive
    /// that container's record, which the failures of its successors push out.
    #[must_use]
    pub fn listened_ports(&self, service: &ServiceId) -> Option<&[u32]> {
        self.listened_ports_up_to(service, u64::MAX)
    }

    fn listened_ports_up_to(&self, service: &ServiceId, revision: u64) -> Option<&[u32]> {
        let (_, ports) = self.listened_ports.get(service)?.range(..=revision).next_back()?;
        Some(ports)
    }

    /// Keeps the ports of a container that has just been observed, if it is ready.
    pub(super) fn record_listened_ports(&mut self, id: &ContainerId) {
        let Some(container) = self.containers.get(id).cloned() else { return };
        let Some(startup) = &container.status.startup else { return };
        if container.status.serves() && self.services.contains(&container.service) {
            self.set_listened_ports(&container.service, container.revision.number, startup.listened_ports.clone());
        }
    }

    /// Gives a rollback's revision `to` the ports of the one that it `restores`. Its containers would otherwise be awaited
    /// on ports that only the undone revision has.
    pub(crate) fn restore_listened_ports(&mut self, service: &ServiceId, restores: u64, to: u64) {
        if self.listened_ports.contains_key(service) {
            let ports = self.listened_ports_up_to(service, restores).unwrap_or_default().to_vec();
            self.set_listened_ports(service, to, ports);
        }
    }

    fn set_listened_ports(&mut self, service: &ServiceId, revision: u64, ports: Vec<u32>) {
        let by_revision = self.listened_ports.entry(service.clone()).or_default();
        by_revision.insert(revision, ports);
        if by_revision.len() > KEPT_REVISIONS {
            by_revision.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use warren_proto::v1::{
        self,
        Health::{Healthy, Starting},
    };

    use super::*;
    use crate::{
        Change, Expected, Rollback, SCHEMA, Service,
        clock::Timestamp,
        fixtures::{apply, container, founded, node, put, service},
    };

    #[test]
    fn a_service_remembers_the_ports_of_its_last_ready_container_that_was_not_rolled_back() {
        let (mut state, mut web, at) = (founded(), service("w", "web", 3), Timestamp(1));
        apply(&mut state, [Change::RaiseSchema(SCHEMA), Change::PutNode(Box::new(node("n", 1, 1))), put(web.clone())]);
        let run = |state: &mut State, web: &Service, slot: u32, health, listened_ports| {
            let id = ContainerId::from(slot.to_string());
            let startup = Some(v1::Startup { is_starting: health == Starting, listened_ports, is_prepared: false });
            let status = Box::new(Status { health, startup, ..Status::new(ContainerState::Running, "", at) });
            let create = Change::CreateContainer(Box::new(container(id.as_str(), web, slot, 1)));
            let assign = Change::Assign { id: id.clone(), node: "n".into(), at };
            apply(state, [create, assign, Change::Observe { id, node: "n".into(), status }]);
        };
        assert_eq!(state.listened_ports(&web.id), None);

        run(&mut state, &web, 1, Healthy, vec![22, 80]);
        run(&mut state, &web, 2, Starting, vec![22]);
        let mut state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
        assert_eq!(state.listened_ports(&web.id), Some(&[22, 80][..]));

        web.generation += 1;
        Arc::make_mut(&mut web.spec.container).image = "next".to_owned();
        apply(&mut state, [put(web.clone())]);
        run(&mut state, &web, 3, Healthy, vec![81]);
        assert_eq!(state.listened_ports(&web.id), Some(&[81][..]));
        let back = Rollback { service: web.id.clone(), generation: 2, to: 1, verdict: None, at };
        apply(&mut state, [Change::RollBack(back)]);
        assert_eq!(state.listened_ports(&web.id), Some(&[22, 80][..]));

        // A stack's rollback has kept a port closed, so no earlier revision has exactly this content.
        let mut restored = Service::clone(state.service(&web.id).expect("it exists"));
        restored.spec.ports = vec![v1::Port { container_port: 80, ..Default::default() }];
        apply(&mut state, [Change::RestoreService { service: Box::new(restored) }]);
        assert_eq!(state.listened_ports(&web.id), Some(&[22, 80][..]));

        apply(&mut state, [Change::DeleteService { id: web.id.clone(), expected: Expected::Any, ports_stay: false }]);
        assert_eq!(state.listened_ports(&web.id), None);
    }
}
