//! Services: what to run, and in how many containers.

use std::{net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::{fields, v1};
use warren_spec::Stack;

use super::{
    Expected, Record, Rejection, SCHEMA_17, ServiceSpec, State, Table, Trigger, events::EventDraft, kind_name,
    needed_secrets, needed_volumes,
};
use crate::{clock::Timestamp, ids::ServiceId};

/// A service: what to run, and in how many containers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// Its stack.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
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

impl Service {
    /// Returns its name, qualified with its stack.
    #[must_use]
    pub fn qualified_name(&self) -> String {
        self.stack.qualify(&self.spec.name)
    }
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
        Some(self.qualified_name())
    }

    fn stack(&self) -> &Stack {
        &self.stack
    }

    fn keys(&self) -> Vec<String> {
        let published = self.spec.ports.iter().filter(|port| port.host_port != 0);
        let mut keys: Vec<_> = published.map(|port| port_key(port.host_port, is_on_all_nodes(port))).collect();
        let hostname = Some(&self.spec.container.hostname).filter(|hostname| !hostname.is_empty());
        keys.extend(hostname.map(|hostname| format!("hostname {}", self.stack.qualify(hostname))));
        keys.extend(warren_spec::slot(&self.spec.name).map(|(name, _)| format!("slot {}", self.stack.qualify(name))));
        keys.extend(self.spec.depends_on.iter().map(|dependency| dependant_key(&self.stack, &dependency.name)));
        keys
    }

    fn label(&self) -> String {
        format!("{} {:?}", self.spec.kind().word(), self.qualified_name())
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }

    fn taken(&self) -> Rejection {
        Rejection::NameTaken(self.qualified_name())
    }
}

/// Whether a published port is taken on all nodes, and not only on those with the service's containers.
pub(super) fn is_on_all_nodes(port: &v1::Port) -> bool {
    port.publish_mode() != v1::PublishMode::Host
}

/// Returns the key of the services that publish a port in this way.
pub(super) fn port_key(number: u32, is_on_all_nodes: bool) -> String {
    format!("port {number} {is_on_all_nodes}")
}

/// Returns the key of the services that depend on the one with this name.
pub(super) fn dependant_key(stack: &Stack, name: &str) -> String {
    format!("after {}", stack.qualify(name))
}

/// Describes the differences between two specs for an event: old and new value of name, replicas and image, and only the
/// names of other fields, whose values may be secret. Managers of all versions must write the same text.
pub(super) fn differences(old: &ServiceSpec, new: &ServiceSpec) -> String {
    const FIRST: [&str; 7] = ["name", "replicas", "image", "container", "resources", "restart", "ports"];
    let describe = |change: v1::FieldChange| match change.field.split(['.', '[']).collect::<Vec<_>>()[1..] {
        ["name"] => Some(format!("name {} -> {}", old.name, new.name)),
        ["replicated" | "global", ..] => Some(format!("replicas {} -> {}", old.mode, new.mode)),
        ["container", "image"] => Some(format!("image {} -> {}", old.container.image, new.container.image)),
        ["container", "image_digest" | "image_pushed"] | [] => None,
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
    /// All services and jobs, by id.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    /// All services that are not jobs, by id.
    pub fn services_without_jobs(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services().filter(|service| service.spec.job.is_none())
    }

    /// A service by id.
    #[must_use]
    pub fn service(&self, id: &ServiceId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    /// A service by name.
    #[must_use]
    pub fn service_named(&self, stack: &Stack, name: &str) -> Option<&Arc<Service>> {
        self.services.named_in(stack, &stack.qualify(name))
    }

    /// The services of all stacks that publish a port, with any protocol.
    pub fn services_publishing(&self, port: u32) -> impl Iterator<Item = &Arc<Service>> {
        self.services.with_key(&port_key(port, true)).chain(self.services.with_key(&port_key(port, false)))
    }

    /// The services of a stack whose containers have this hostname.
    pub fn services_with_hostname(&self, stack: &Stack, hostname: &str) -> impl Iterator<Item = &Arc<Service>> {
        self.services.with_key(&format!("hostname {}", stack.qualify(hostname)))
    }

    /// The services of a stack that are named like a container of the service `name`: `web-1` for `web`.
    pub fn services_named_like_slots_of(&self, stack: &Stack, name: &str) -> impl Iterator<Item = &Arc<Service>> {
        self.services.with_key(&format!("slot {}", stack.qualify(name)))
    }

    /// Returns the service's virtual addresses, one per address family. They do not depend on its containers.
    #[must_use]
    pub fn virtual_addresses_of(&self, service: &Service) -> Vec<IpAddr> {
        self.cluster().map(|cluster| cluster.network.service_addresses(service.virtual_index)).unwrap_or_default()
    }

    /// Checks that the secrets, configs and volumes that a service newly uses exist. One that is missing already does not
    /// keep the service from being changed.
    fn check_references(&self, service: &Service, before: Option<&v1::ContainerSpec>) -> Result<(), Rejection> {
        let (stack, container) = (&service.stack, &service.spec.container);
        // Snapshots contain rejections, and managers of earlier schemas name only the list.
        let source = |list: &str, i: usize| match self.schema() {
            SCHEMA_17.. => format!("spec.container.{list}s[{i}].source"),
            _ => format!("spec.container.{list}s"),
        };
        for (kind, name) in needed_secrets(container) {
            let had = before.is_some_and(|before| needed_secrets(before).any(|needed| needed == (kind, name)));
            if !had && self.secret_named(stack, kind, name).is_none() {
                let mounts = if kind == v1::SecretKind::Config { &container.configs } else { &container.secrets };
                let mounted = mounts.iter().position(|mount| mount.source == name).map(|i| source(kind_name(kind), i));
                let field = mounted.unwrap_or_else(|| "spec.container.registry_secret".to_owned());
                return Err(Rejection::Unknown {
                    field,
                    what: format!("{} {:?}", kind_name(kind), stack.qualify(name)),
                });
            }
        }
        for (i, mount) in container.mounts.iter().enumerate().filter(|(_, it)| it.r#type() == v1::MountType::Volume) {
            let had = before.is_some_and(|before| needed_volumes(before).any(|needed| needed == mount.source));
            if !had && self.volume_named(stack, &mount.source).is_none() {
                let what = format!("volume {:?}", stack.qualify(&mount.source));
                return Err(Rejection::Unknown { field: source("mount", i), what });
            }
        }
        Ok(())
    }

    pub(super) fn put_service(&mut self, service: &Service, expected: Expected) -> Result<EventDraft, Rejection> {
        self.write_service(service, expected, Trigger::Change)
    }

    /// Stores a service. `trigger` is that of the deployment, if the writer has raised its generation.
    pub(super) fn write_service(
        &mut self,
        service: &Service,
        expected: Expected,
        trigger: Trigger,
    ) -> Result<EventDraft, Rejection> {
        let known = self.services.check(service, expected)?;
        self.check_references(service, known.as_ref().map(|known| &*known.spec.container))?;
        self.check_versions(service)?;
        let kind = service.spec.kind().word();
        let draft = match &known {
            Some(known) => {
                let words = differences(&known.spec, &service.spec);
                EventDraft::new(format!("{kind}.updated"), &service.id, &service.spec.name, words)
            }
            None => {
                let words = format!("image {}", service.spec.container.image);
                EventDraft::new(format!("{kind}.created"), &service.id, &service.spec.name, words)
            }
        };
        let draft = draft.in_stack(&service.stack);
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
        let previous = known.as_ref().map(|known| known.generation);
        if known.as_ref().is_none_or(|known| known.spec.stopped) {
            self.mark_unstarted(&service);
        }
        let trigger = if previous == Some(service.generation) { Trigger::InPlace } else { trigger };
        self.revise(known.as_deref(), &mut service);
        let previous = previous.filter(|previous| *previous != service.generation);
        let id = service.id.clone();
        self.revise_runs(known.as_deref(), &service);
        self.record_attachments(known.as_deref(), &service);
        self.fit_scaling(known.as_deref(), &service);
        self.services.put(service, self.revision);
        if let Some(previous) = previous {
            self.open_deployment(&id, previous, trigger);
        }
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
        self.runs.remove(id);
        self.scalings.remove(id);
        self.services.remove(id)?;
        self.prune_revisions(id);
        let kind = format!("{}.deleted", known.spec.kind().word());
        Ok(EventDraft::new(kind, id, &known.spec.name, "").in_stack(&known.stack))
    }
}
