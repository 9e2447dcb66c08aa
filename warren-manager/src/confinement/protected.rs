//! Services to which an admin has given access to their nodes, and the objects that decide what they run. A deployer
//! that could change any of these would have that access too.

use std::collections::BTreeMap;

use warren_proto::v1::{self, SecretKind};
use warren_spec::Stack;

use super::{denial::Denial, node_access};
use crate::{
    ids::ServiceId,
    state::{Record as _, ServiceSpec, State, Volume, kind_name, needed_secrets, needed_volumes},
};

/// The protected objects of a stack, each with the reason.
#[derive(Debug, Default)]
pub(crate) struct Protected<'a> {
    services: BTreeMap<&'a ServiceId, String>,
    values: BTreeMap<(SecretKind, &'a str), String>,
    volumes: BTreeMap<&'a str, String>,
    /// Network namespaces, by the name of their owner.
    networks: BTreeMap<&'a str, String>,
}

/// A revision that has containers, or can get some without a further request.
struct LiveRevision<'a> {
    service: &'a ServiceId,
    name: &'a str,
    spec: &'a v1::ContainerSpec,
}

impl<'a> Protected<'a> {
    /// Finds the services with access to their nodes, and those that share a volume or a network namespace with a
    /// protected one.
    pub(crate) fn of(state: &'a State, stack: &Stack) -> Self {
        let (mut protected, mut left) = (Self::default(), live_revisions(state, stack));
        loop {
            let before = left.len();
            left.retain(|it| {
                let own = node_access::find(state, stack, it.spec);
                let own = own.map(|field| format!("{} has access to its node ({field})", it.name));
                let Some(reason) = own.or_else(|| protected.shared(it.name, it.spec).cloned()) else { return true };
                protected.add(it, &reason);
                false
            });
            if left.len() == before {
                return protected;
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    pub(crate) fn has_service(&self, id: &ServiceId) -> bool {
        self.services.contains_key(id)
    }

    /// Checks that a service is not protected. `action` completes "only an admin may".
    pub(crate) fn check_service(&self, id: &ServiceId, action: &str) -> Result<(), Denial> {
        deny(self.services.get(id), action)
    }

    /// Checks that no protected service mounts a volume.
    pub(crate) fn check_volume(&self, volume: &Volume) -> Result<(), Denial> {
        deny(self.volumes.get(volume.name.as_str()), &format!("copy or change {}", volume.label()))
    }

    /// Checks that no protected service uses a secret or config.
    pub(super) fn check_value(&self, kind: SecretKind, name: &str) -> Result<(), Denial> {
        deny(self.values.get(&(kind, name)), &format!("change {} {name:?}", kind_name(kind)))
    }

    /// Checks that a spec shares no volume and no network namespace with a protected service.
    pub(super) fn check_apart(&self, spec: &ServiceSpec) -> Result<(), Denial> {
        deny(self.shared(&spec.name, &spec.container), "share a protected volume or network namespace")
    }

    /// Returns why a volume or the network namespace of a service is protected.
    fn shared(&self, name: &str, spec: &v1::ContainerSpec) -> Option<&String> {
        let of_volume = needed_volumes(spec).find_map(|volume| self.volumes.get(volume));
        of_volume.or_else(|| self.networks.get(network_owner(name, spec)))
    }

    fn add(&mut self, revision: &LiveRevision<'a>, reason: &str) {
        let LiveRevision { service, name, spec } = *revision;
        self.services.insert(service, reason.to_owned());
        self.values.extend(needed_secrets(spec).map(|value| (value, reason.to_owned())));
        self.volumes.extend(needed_volumes(spec).map(|volume| (volume, reason.to_owned())));
        self.networks.insert(network_owner(name, spec), reason.to_owned());
    }
}

fn deny(reason: Option<&String>, action: &str) -> Result<(), Denial> {
    reason.map_or(Ok(()), |reason| Err(Denial::needs_admin(format!("{action}, because {reason}"))))
}

fn network_owner<'a>(name: &'a str, spec: &'a v1::ContainerSpec) -> &'a str {
    if spec.network_of.is_empty() { name } else { &spec.network_of }
}

fn live_revisions<'a>(state: &'a State, stack: &Stack) -> Vec<LiveRevision<'a>> {
    let mut found = BTreeMap::new();
    let mut add = |service, number, name, spec| found.insert((service, number), LiveRevision { service, name, spec });
    // Containers outlive their service.
    for it in state.containers().filter(|it| it.stack() == stack && !it.status.state.is_terminal()) {
        add(&it.service, it.revision.number, it.service_name.as_str(), &*it.revision.spec);
    }
    for it in state.services().filter(|it| it.stack == *stack) {
        add(&it.id, it.generation, it.spec.name.as_str(), &*it.spec.container);
        // A deployment that fails returns to its old revision, and a run is retried with its own.
        let old = state.active_deployment(&it.id).map(|deployment| deployment.from);
        let earlier = state.runs_of(&it.id).filter(|run| run.is_active()).map(|run| run.revision).chain(old);
        for revision in earlier.filter_map(|number| state.kept_revision(&it.id, number)) {
            add(&it.id, revision.number, it.spec.name.as_str(), &*revision.spec);
        }
    }
    found.into_values().collect()
}
