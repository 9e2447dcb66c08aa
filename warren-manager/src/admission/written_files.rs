//! Tells operators which project files their containers have written to.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::{Availability, Service, State, WrittenCopy, writable_copies};

/// Returns a sentence for each of a service's written mounts whose files are not in a volume.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let mut nodes = BTreeMap::<_, BTreeSet<&str>>::new();
    for copy in state.copies_of(service) {
        if let Some((advice, node)) = advice(state, service, copy).zip(state.node(&copy.node)) {
            nodes.entry((&copy.source, advice)).or_default().insert(&node.description.hostname);
        }
    }

    let describe = |((source, advice), nodes): ((&String, String), BTreeSet<&str>)| {
        let caveat = if nodes.len() > 1 { "; a volume gets the files of only one node" } else { "" };
        let (name, nodes) = (&service.spec.name, Vec::from_iter(nodes).join(", "));
        format!("{name} has written to its copy of {source} on {nodes}, which other nodes lack: {advice}{caveat}")
    };
    nodes.into_iter().map(describe).collect()
}

/// Says how to keep the files of a copy; `None` if a volume has them, or is going to.
fn advice(state: &State, service: &Service, copy: &WrittenCopy) -> Option<String> {
    let spec = &service.spec.container;
    let is_usable = !state.is_down(&copy.node) && state.node(&copy.node)?.availability == Availability::Active;
    if let Some((_, volume)) = state.volume_in_place_of(copy, &service.stack, spec) {
        let gets_them = volume.node.as_ref().map_or(is_usable, |node| *node == copy.node);
        let name = volume.qualified_name();
        return (!gets_them).then(|| {
            format!(
                "the volume in its place lacks those files until it is on that node: see `warren volume move {name}`"
            )
        });
    }
    Some(match writable_copies(spec).find(|mount| mount.source == copy.source) {
        None => "it has no writable mount of that now, and gets the files back with one".to_owned(),
        Some(_) if !is_usable => "that node takes no containers now, so new ones start without those files".to_owned(),
        Some(_) if copy.is_file => "for data, copy the file to a directory that is a volume".to_owned(),
        Some(mount) => {
            format!("to make it a volume with this content, add `x-warren: {{volumes: [{}]}}`", mount.target)
        }
    })
}
