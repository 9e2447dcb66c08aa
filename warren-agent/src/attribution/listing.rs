//! Turns the engines' lists into the names and descriptions of workloads.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use warren_agent_ebpf::abi::container::flag;
use warren_telemetry::Description;

use super::{Attribution, Listed, Workload, list};
use crate::probes::{self, Groups};

/// Age from which a container with a generated name has series of its own.
const SHORT_LIFE: Duration = Duration::from_secs(300);

impl Attribution {
    /// Asks all engines for their containers.
    pub(super) async fn list_all(&self) -> Vec<Listed> {
        let mut listed = join_all(self.engines.iter().map(|engine| list(&**engine))).await;
        let mut containers = Vec::new();
        for listed in &mut listed {
            let Listed::Names(names) = listed else { continue };
            for (id, workload) in names {
                self.choose_name(id, workload);
                containers.push((
                    self.maps.container(id).map(|(_, container)| container.create_began_ns),
                    id,
                    &*workload,
                ));
            }
        }
        // The newest container describes its workload.
        containers.sort_by_key(|(created, id, _)| (*created, *id));
        let newest = HashMap::<_, _>::from_iter(
            containers.iter().map(|(.., workload)| (workload.to_string(), &workload.description)),
        );
        for (name, description) in newest {
            self.descriptions.replace(name, Arc::clone(description));
        }
        self.aliases.update(&listed);
        listed
    }

    /// Replaces a generated name by the shared one, unless the container has proved to be long-lived.
    pub(super) fn choose_name(&self, id: &str, workload: &mut Workload) {
        if workload.shared_name.is_none() {
            return;
        }
        let is_old = self.maps.container(id).is_some_and(|(_, container)| {
            container.flags & flag::SEEDED != 0
                || Duration::from_nanos(container.create_began_ns) + SHORT_LIFE < probes::monotonic_now()
        });
        if !is_old && self.groups.lock().find(&workload.to_string()).is_none() {
            workload.share_name();
        }
    }

    /// Takes over the attributes that earlier agents have saved.
    pub(super) fn load_descriptions(&self) {
        let groups = self.groups.lock();
        for group in groups.numbers() {
            let attributes = self.maps.attributes(group).unwrap_or_default();
            self.descriptions.insert(groups.name(group).to_owned(), Arc::new(Description { labels: None, attributes }));
        }
    }

    /// Saves the descriptions of the workloads that have counts, and forgets the others.
    pub(super) fn save_descriptions(&self) {
        let groups = self.groups.lock();
        self.descriptions.retain(|name| groups.find(name).is_some());
        groups.numbers().for_each(|group| self.save_description(&groups, group));
    }

    pub(super) fn save_description(&self, groups: &Groups, group: u32) {
        if let Some(description) = self.descriptions.named(groups.name(group))
            && let Err(error) = self.maps.save_attributes(group, &description.attributes)
        {
            tracing::warn!(error = probes::describe(&error), "a workload's resource attributes are not kept");
        }
    }
}
