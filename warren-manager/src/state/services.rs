//! Services: what to run, and in how many containers.

use std::{net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::{fields, v1};

use super::{
    DRAINING, Expected, INGRESSES, Record, Rejection, ServiceSpec, State, Table, events::EventDraft, kind_name,
    needed_secrets, needed_volumes, protocol_name,
};
use crate::{clock::Timestamp, ids::ServiceId};

/// A service: what to run, and in how many containers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// The revision of its last write.
    pub version: u64,
    /// When it was created.
    pub created_at: Timestamp,
    /// When its spec was last replaced.
    pub updated_at: Timestamp,
    /// The desired state.
    pub spec: ServiceSpec,
    /// Number of its latest [`super::Revision`]. Containers of earlier revisions are replaced.
    pub generation: u64,
    /// Index of its virtual address in the cluster's networks; assigned when the service is created.
    pub virtual_index: u32,
    /// W3C `traceparent` of the call that wrote the spec; empty if it was not traced.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace: String,
}

impl Record for Service {
    type Id = ServiceId;
    type Name = String;
    const KIND: &'static str = "service";

    fn table(state: &State) -> &Table<Self> {
        &state.services
    }

    fn id(&self) -> &ServiceId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.spec.name.clone())
    }

    fn label(&self) -> String {
        format!("service {:?}", self.spec.name)
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }

    fn taken(&self) -> Rejection {
        Rejection::NameTaken(self.spec.name.clone())
    }
}

/// Describes the differences between two specs for an event: old and new value of name, replicas and image, and only the
/// names of other fields, whose values may be secret. Managers of all versions must write the same text.
fn differences(old: &ServiceSpec, new: &ServiceSpec) -> String {
    const FIRST: [&str; 7] = ["name", "replicas", "image", "container", "resources", "restart", "ports"];
    let describe = |change: v1::FieldChange| match change.field.split(['.', '[']).collect::<Vec<_>>()[1..] {
        ["name"] => Some(format!("name {} -> {}", old.name, new.name)),
        ["replicated" | "global", ..] => Some(format!("replicas {} -> {}", old.mode, new.mode)),
        ["container", "image"] => Some(format!("image {} -> {}", old.container.image, new.container.image)),
        ["container", "image_digest"] | [] => None,
        ["update_config", field, ..] => Some(format!("update {field}")),
        [field, ..] => Some(field.replace('_', " ")),
    };
    let mut words: Vec<_> =
        fields::changes(&old.to_proto(), &new.to_proto()).into_iter().filter_map(describe).collect();
    words.sort_by_key(|words| FIRST.iter().take_while(|first| !words.starts_with(**first)).count());
    words.dedup();
    if words.is_empty() { "nothing changed".to_owned() } else { words.join(", ") }
}

impl State {
    /// All services, by id.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// A service by id.
    #[must_use]
    pub fn service(&self, id: &ServiceId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    /// A service by name.
    #[must_use]
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.named(name)
    }

    /// Returns the service's virtual addresses, one per address family. They do not depend on its containers.
    #[must_use]
    pub fn virtual_addresses_of(&self, service: &Service) -> Vec<IpAddr> {
        self.cluster().map(|cluster| cluster.network.service_addresses(service.virtual_index)).unwrap_or_default()
    }

    /// Whether a new container can run beside the one that it replaces. If both write to the same files, the service
    /// must explicitly allow this.
    pub(crate) fn starts_first(&self, spec: &ServiceSpec) -> bool {
        self.schema() >= DRAINING
            && spec.container.network() != v1::NetworkMode::Host
            && spec.node_ports().next().is_none()
            && spec.container.lease.is_none()
            && !self.volumes_of(&spec.container).any(|volume| volume.exclusive)
            && match spec.update_config.unwrap_or_default().order() {
                v1::UpdateOrder::StartFirst => true,
                v1::UpdateOrder::StopFirst => false,
                v1::UpdateOrder::Unspecified => !spec.writes_files(),
            }
    }

    pub(super) fn put_service(&mut self, service: &Service, expected: Expected) -> Result<EventDraft, Rejection> {
        let known = self.services.check(service, expected)?;
        // Only newly used secrets and volumes must exist, so that a service with a missing one can still be changed.
        let before = known.as_ref().map(|known| &known.spec.container);
        for (kind, name) in needed_secrets(&service.spec.container) {
            let had = before.is_some_and(|before| needed_secrets(before).any(|needed| needed == (kind, name)));
            if !had && self.secret_named(kind, name).is_none() {
                let container = &service.spec.container;
                let is_mounted = kind == v1::SecretKind::Config || container.secrets.iter().any(|it| it.source == name);
                let kind = kind_name(kind);
                let list = if is_mounted { format!("{kind}s") } else { "registry_secret".to_owned() };
                return Err(Rejection::Unknown {
                    field: format!("spec.container.{list}"),
                    what: format!("{kind} {name:?}"),
                });
            }
        }
        for name in needed_volumes(&service.spec.container) {
            let had = before.is_some_and(|before| needed_volumes(before).any(|needed| needed == name));
            if !had && self.volume_named(name).is_none() {
                return Err(Rejection::Unknown {
                    field: "spec.container.mounts".to_owned(),
                    what: format!("volume {name:?}"),
                });
            }
        }
        let draft = match &known {
            Some(known) => {
                let words = differences(&known.spec, &service.spec);
                EventDraft::new("service.updated", &service.id, &service.spec.name, words)
            }
            None => {
                let words = format!("image {}", service.spec.container.image);
                EventDraft::new("service.created", &service.id, &service.spec.name, words)
            }
        };
        let mut service = service.clone();
        service.virtual_index = match &known {
            Some(known) => known.virtual_index,
            None => {
                let count = self.cluster.as_ref().map_or(0, |cluster| cluster.network.virtual_addresses());
                // The first and the last address of a network are not assigned.
                let taken = self.virtual_addresses.take(1, count.saturating_sub(1));
                taken.ok_or_else(|| Rejection::Exhausted("virtual address for another service".to_owned()))?
            }
        };
        self.revise(known.as_deref(), &mut service);
        let id = service.id.clone();
        self.services.put(service, self.revision);
        self.prune_revisions(&id);
        Ok(draft)
    }

    pub(super) fn delete_service(
        &mut self,
        id: &ServiceId,
        expected: Expected,
        ports_stay: bool,
    ) -> Result<EventDraft, Rejection> {
        let known = Arc::clone(self.services.find(id)?);
        self.services.check(&known, expected)?;
        if !self.numbers_revisions() {
            let ports: Vec<_> = known.spec.node_ports().filter(|_| ports_stay).cloned().collect();
            self.set_ports_and_constraints(id, &ports, &[], !ports.is_empty());
        }
        self.virtual_addresses.taken.remove(&known.virtual_index);
        self.services.remove(id)?;
        self.prune_revisions(id);
        Ok(EventDraft::new("service.deleted", id, &known.spec.name, ""))
    }

    /// Creates a new revision of every service that requests a restart when this secret or config changes. Jobs with
    /// the restart condition `Never` are left alone: they would run a second time.
    pub(super) fn renew_containers_with(&mut self, kind: v1::SecretKind, name: &str) {
        let asks = |service: &&Arc<Service>| {
            let container = &service.spec.container;
            let mounts = if kind == v1::SecretKind::Config { &container.configs } else { &container.secrets };
            let is_job = service.spec.restart.condition() == v1::RestartCondition::Never;
            // Earlier versions renew jobs too, and all managers must do the same.
            (!is_job || self.schema() < INGRESSES)
                && mounts.iter().any(|mount| mount.source == name && mount.on_update() == v1::OnUpdate::Restart)
        };
        let services: Vec<_> = self.services.values().filter(asks).cloned().collect();
        for service in services {
            let mut service = Service::clone(&service);
            service.generation += 1;
            self.insert_revision(&service, self.revision);
            let id = service.id.clone();
            self.services.put(service, self.revision);
            self.prune_revisions(&id);
        }
    }

    /// Checks that no other service publishes the service's ports.
    ///
    /// # Errors
    ///
    /// When another service publishes one of them, and at least one of the two publishes it on every node.
    pub(crate) fn check_ports(&self, service: &Service) -> Result<(), Rejection> {
        self.published_elsewhere(service).map_or(Ok(()), |(port, service)| Err(Rejection::PortTaken { port, service }))
    }

    fn published_elsewhere(&self, service: &Service) -> Option<(String, String)> {
        let everywhere = |port: &v1::Port| port.publish_mode() != v1::PublishMode::Host;
        let published = |service: &Service| {
            service.spec.ports.iter().filter(|port| port.host_port != 0).cloned().collect::<Vec<_>>()
        };
        let own = published(service);
        if own.is_empty() {
            return None;
        }
        for other in self.services.values().filter(|other| other.id != service.id) {
            for theirs in published(other) {
                let clash = own.iter().find(|port| {
                    (port.host_port, protocol_name(port)) == (theirs.host_port, protocol_name(&theirs))
                        && (everywhere(port) || everywhere(&theirs))
                });
                if let Some(port) = clash {
                    return Some((format!("{}/{}", port.host_port, protocol_name(port)), other.spec.name.clone()));
                }
            }
        }
        None
    }
}
