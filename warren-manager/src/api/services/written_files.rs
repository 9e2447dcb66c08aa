//! Tells operators which project files their containers have written to.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::{Service, State, WrittenCopy, writable_copies};

/// Returns a sentence for each of a service's written mounts whose files are not in a volume.
pub(in crate::api) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let spec = &service.spec.container;
    let is_in_volume = |copy: &WrittenCopy| {
        let volume = state.volume_in_place_of(copy, &service.stack, spec);
        volume.is_some_and(|(_, volume)| volume.node.as_ref().is_none_or(|node| *node == copy.node))
    };
    let mut nodes = BTreeMap::<_, BTreeSet<&str>>::new();
    for copy in state.copies_of(service).filter(|copy| !is_in_volume(copy)) {
        let hostname = state.node(&copy.node).map(|node| node.description.hostname.as_str());
        nodes.entry((&copy.source, copy.is_file)).or_default().extend(hostname);
    }

    let describe = |((source, is_file), nodes): ((&String, bool), BTreeSet<&str>)| {
        let advice = match writable_copies(spec).find(|mount| mount.source == *source) {
            None => "it no longer mounts that".to_owned(),
            Some(_) if is_file => "for data, keep the file in a directory that is a volume".to_owned(),
            Some(mount) => {
                format!("to make it a volume with this content, add `x-warren: {{volumes: [{}]}}`", mount.target)
            }
        };
        let nodes = Vec::from_iter(nodes).join(", ");
        format!(
            "{} has written to its copy of {source} on {nodes}, which other nodes lack: {advice}",
            service.spec.name
        )
    };
    nodes.into_iter().map(describe).collect()
}
