//! The workloads that series and logs are about: services of a cluster, or what another engine runs.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use warren_spec::Stack;

use crate::labels::Labels;

/// The name of a workload. Parts that it does not have are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WorkloadName<'a> {
    /// A Kubernetes namespace, a Compose project or a stack.
    pub(crate) namespace: &'a str,
    /// Its name there.
    pub(crate) name: &'a str,
    /// The container of a pod.
    pub(crate) container: &'a str,
}

/// What an engine knows about a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The labels of its pod or container; `None` if the last one has ended before this process began.
    pub labels: Option<HashMap<String, String>>,
    /// Resource attributes that its containers have in common, and that an update does not change.
    pub attributes: BTreeMap<String, String>,
}

/// The descriptions of workloads, by `NAMESPACE/WORKLOAD/CONTAINER`. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Descriptions(Arc<Mutex<HashMap<String, Arc<Description>>>>);

impl<'a> WorkloadName<'a> {
    /// Returns the workload that a series is about, if any.
    pub(crate) fn of(labels: &'a Labels) -> Option<Self> {
        Some(Self {
            name: ["workload", "service", "backend"].into_iter().find_map(|label| labels.get(label))?,
            namespace: labels.get("namespace").or_else(|| labels.get("stack")).unwrap_or_default(),
            container: labels.get("container").unwrap_or_default(),
        })
    }

    /// Splits `NAMESPACE/NAME` or `NAME`.
    pub(crate) fn parse(qualified: &'a str) -> Self {
        let (namespace, name) = qualified.split_once('/').unwrap_or(("", qualified));
        Self { namespace, name, container: "" }
    }

    /// Returns the peer that a series names. A service names those of its own stack without it.
    pub(crate) fn peer_of(labels: &'a Labels) -> Option<Self> {
        let mut peer = Self::parse(labels.get("peer")?);
        let is_outside = peer.name.contains('.') || matches!(peer.name, "external" | "localhost" | "other");
        if peer.namespace.is_empty() && !is_outside {
            peer.namespace = labels.get("stack").unwrap_or_default();
        } else if labels.get("service").is_some() && peer.namespace == Stack::DEFAULT.as_str() {
            peer.namespace = "";
        }
        Some(peer)
    }

    /// Whether it stands for the host's processes, or for containers without a name of their own.
    pub(crate) fn is_reserved(self) -> bool {
        self.namespace.is_empty() && self.container.is_empty() && matches!(self.name, "host" | "other" | "unknown")
    }
}

impl Default for Description {
    fn default() -> Self {
        Self { labels: Some(HashMap::new()), attributes: BTreeMap::new() }
    }
}

impl Descriptions {
    /// Adds or replaces one. It keeps the attributes that it lacks.
    pub fn insert(&self, workload: String, description: Arc<Description>) {
        self.insert_keeping(workload, description, |_| true);
    }

    /// Like [`Self::insert`], for one that is complete. It may only lack the name of an image whose tag has moved on.
    pub fn replace(&self, workload: String, description: Arc<Description>) {
        self.insert_keeping(workload, description, |attribute| attribute == "container.image.name");
    }

    fn insert_keeping(&self, workload: String, mut description: Arc<Description>, is_kept: fn(&str) -> bool) {
        let mut all = self.lock();
        for (name, value) in all.get(&workload).into_iter().flat_map(|known| &known.attributes) {
            if is_kept(name) && !description.attributes.contains_key(name) {
                Arc::make_mut(&mut description).attributes.insert(name.clone(), value.clone());
            }
        }
        all.insert(workload, description);
    }

    /// Returns that of a workload.
    #[must_use]
    pub fn named(&self, workload: &str) -> Option<Arc<Description>> {
        self.lock().get(workload).cloned()
    }

    /// Removes those of workloads that no longer exist.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.lock().retain(|workload, _| exists(workload));
    }

    pub(crate) fn get(
        &self,
        WorkloadName { namespace, name, container }: WorkloadName<'_>,
    ) -> Option<Arc<Description>> {
        self.named(&format!("{namespace}/{name}/{container}"))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Description>>> {
        self.0.lock()
    }
}

/// Splits the reference to an image into the attributes for its name and its tag.
#[must_use]
pub fn split_image(reference: &str) -> (&str, Option<&str>) {
    let tagged = reference.split_once('@').map_or(reference, |(tagged, _)| tagged);
    match tagged.rsplit_once(':') {
        // Otherwise it is the registry's port.
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (tagged, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_that_was_removed_is_forgotten() {
        let attributes = ["container.image.name", "service.name"].map(|name| (name.to_owned(), "x".to_owned())).into();
        let all = Descriptions::default();
        all.insert("web".to_owned(), Arc::new(Description { labels: None, attributes }));
        all.replace("web".to_owned(), Arc::default());
        assert_eq!(Vec::from_iter(all.named("web").unwrap().attributes.keys()), ["container.image.name"]);
    }
}
