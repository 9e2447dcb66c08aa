//! The other names by which users and clients know a workload: those of its containers, and its published ports.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};

use super::{Listed, Workload};
use crate::{
    findings::Replicas,
    probes::{Maps, peers::PublishedPorts},
};

/// The containers that each engine has last listed, by the engine's position and their ids. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct EngineAliases(Arc<Mutex<BTreeMap<usize, BTreeMap<String, Workload>>>>);

impl EngineAliases {
    /// Takes the lists of the engines that have answered.
    pub(super) fn update(&self, listed: &[Listed]) {
        for (engine, listed) in listed.iter().enumerate() {
            if let Listed::Names(names) = listed {
                let named = names.iter().filter(|(_, workload)| !workload.instance.name.is_empty());
                self.lock().insert(engine, named.map(|(id, workload)| (id.clone(), workload.clone())).collect());
            }
        }
    }

    /// Returns the sorted names of containers, by the name that their workload has in findings.
    pub(crate) fn containers(&self) -> BTreeMap<String, Vec<String>> {
        let mut by_workload = BTreeMap::<_, Vec<_>>::new();
        for workload in self.lock().values().flat_map(BTreeMap::values) {
            by_workload.entry(short_name(workload)).or_default().push(workload.instance.name.clone());
        }
        for names in by_workload.values_mut() {
            names.sort();
            // The containers that a pod has had all have its name.
            names.dedup();
        }
        by_workload
    }

    /// Returns a reader of the requests of the running containers.
    pub(crate) fn replicas(self, maps: Arc<Maps>) -> impl Fn() -> Replicas {
        move || {
            let served = maps.served_totals();
            let all = self.lock();
            let containers = all.values().flatten();
            containers
                .filter_map(|(id, workload)| {
                    Some(((short_name(workload), workload.instance.name.clone()), *served.get(id)?))
                })
                .collect()
        }
    }

    pub(super) fn published_ports(&self) -> PublishedPorts {
        let all = self.lock();
        let ports = all
            .values()
            .flat_map(BTreeMap::values)
            .flat_map(|workload| workload.instance.ports.iter().map(|port| (*port, short_name(workload))));
        ports.collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, BTreeMap<String, Workload>>> {
        self.0.lock()
    }
}

fn short_name(workload: &Workload) -> String {
    workload.to_string().trim_matches('/').to_owned()
}
