//! Decides whether a transfer may begin, and explains why not. No I/O.

use std::collections::BTreeSet;

use tonic::{Code, Status};
use warren_proto::{details::Details, v1};

use crate::{
    error::Error,
    ids::NodeId,
    lookup,
    state::{Container, Mode, Record as _, State, Volume},
};

/// What a move does, given what the two nodes have. They differ from the record after the cluster's state was restored
/// from a backup that is older than a move.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MovePlan {
    /// Copies the data.
    Copy,
    /// Only changes the record: there is no data yet, or the target has it already.
    Rebind,
    /// Refuses: a third node has the data.
    Elsewhere,
    /// Refuses: the target has data that may be newer.
    Occupied,
}

impl MovePlan {
    pub(super) fn new(source: &v1::VolumeCopy, target: &v1::VolumeCopy, may_replace: bool) -> Self {
        match source.exists {
            true if target.has_files && !may_replace => Self::Occupied,
            true => Self::Copy,
            // A target that had the data knows where it went next.
            false if source.moved_to.is_empty() || target.exists || !target.moved_to.is_empty() => Self::Rebind,
            false => Self::Elsewhere,
        }
    }
}

/// Checks that a volume is a directory that Warren manages.
pub(crate) fn check_type(volume: &Volume) -> Result<(), Error> {
    let kind = volume.options.get("type").map(String::as_str).unwrap_or_default();
    let advice = match kind {
        "" => return Ok(()),
        "tmpfs" => "its data exists only while a container runs; use `warren container cp`",
        "bind" => "copy its directory on the node",
        _ => "copy its directory on the file server",
    };
    let why = format!("{} has type {kind}, so it cannot be backed up, restored or moved: {advice}", volume.label());
    Err(Error::Precondition(why))
}

/// Checks that a volume's content is not about to be replaced by an interrupted restore.
pub(crate) fn check_whole(state: &State, volume: &Volume) -> Result<(), Error> {
    match state.unfinished_restore(volume) {
        Some(_) => Err(Error::Precondition(format!("the restore of {} has not finished", volume.label()))),
        None => Ok(()),
    }
}

/// Returns the containers that mount a volume, or are about to.
pub(crate) fn holders<'a>(state: &'a State, volume: &'a Volume) -> impl Iterator<Item = &'a Container> {
    let near = volume.node.iter().flat_map(|node| state.containers_on(node)).map(AsRef::as_ref);
    near.filter(|it: &&Container| it.holds_resources() && state.mounted_volumes(it).any(|it| it.id == volume.id))
}

fn listed(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items.collect::<BTreeSet<_>>()).join(", ")
}

/// Checks that no container mounts a volume. The error names the commands that stop those that do.
pub(super) fn check_unmounted(state: &State, volume: &Volume) -> Result<(), Status> {
    let users = listed(holders(state, volume).map(Container::qualified_service_name));
    if users.is_empty() {
        return Ok(());
    }
    let stop = |container: &Container| {
        let service = state.service(&container.service).filter(|_| container.is_live())?;
        let name = service.qualified_name();
        Some(match service.spec.mode {
            Mode::Job => format!("`warren job stop {name}`"),
            Mode::Global => format!("`warren service rm {name} --wait`"),
            Mode::Replicated(_) => format!("`warren service scale {name} 0 --wait`"),
        })
    };
    let advice = match listed(holders(state, volume).filter_map(stop)).as_str() {
        "" => "wait until its containers have stopped".to_owned(),
        commands => format!("first run {commands}"),
    };
    Err(refuse_occupied(&format!("{} is mounted by {users}: {advice}", volume.label())))
}

pub(crate) fn refuse_occupied(why: &str) -> Status {
    Details::from(v1::Cause::VolumeOccupied).status(Code::FailedPrecondition, why)
}

/// Returns a warning if containers mount a volume.
pub(super) fn backup_warning(state: &State, volume: &Volume) -> Option<String> {
    let users = listed(holders(state, volume).map(Container::qualified_service_name));
    (!users.is_empty())
        .then(|| format!("{} is mounted by {users}: the backup may be inconsistent if files change", volume.label()))
}

/// Returns the node on which a volume is restored. `wanted` may be empty.
pub(super) fn restore_node(state: &State, volume: &Volume, wanted: &str) -> Result<NodeId, Error> {
    if wanted.is_empty() {
        let only = state.nodes().next().filter(|_| state.nodes().nth(1).is_none());
        let node = volume.node.as_ref().or(only.map(|node| &node.id)).cloned();
        return node
            .ok_or_else(|| Error::Precondition(format!("{} has no node yet: choose one with --node", volume.label())));
    }
    let wanted = lookup::node(state, wanted)?.id.clone();
    // A volume whose node was removed may get another one.
    match volume.node.as_ref().and_then(|node| state.node(node)) {
        Some(own) if own.id != wanted => Err(Error::Precondition(format!(
            "{} is on node {}: omit --node, move the volume first, or remove that node if it is lost",
            volume.label(),
            own.description.hostname
        ))),
        _ => Ok(wanted),
    }
}

/// Explains that a volume's node has no directory for it.
pub(super) fn no_data(volume: &Volume, copy: &v1::VolumeCopy) -> Error {
    let (label, name) = (volume.label(), volume.qualified_name());
    Error::Precondition(match copy.moved_to.as_str() {
        "" => format!("{label} has no data yet: no container has used it"),
        node => format!("the data of {label} was moved to node {node}: run `warren volume move {name} {node}`"),
    })
}

/// Explains [`MovePlan::Occupied`].
pub(super) fn occupied(volume: &Volume, hostname: &str) -> Error {
    let label = volume.label();
    Error::Precondition(format!(
        "node {hostname} has another copy of {label}, which may be newer: use --force to replace it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_replaces_only_data_that_is_known_to_be_old() {
        let nothing = v1::VolumeCopy::default();
        let data = v1::VolumeCopy { exists: true, has_files: true, ..nothing.clone() };
        let gone = v1::VolumeCopy { moved_to: "other".to_owned(), ..nothing.clone() };
        for (source, target, may_replace, plan) in [
            (&data, &nothing, false, MovePlan::Copy),
            (&data, &gone, false, MovePlan::Copy),
            (&data, &data, false, MovePlan::Occupied),
            (&data, &data, true, MovePlan::Copy),
            (&nothing, &nothing, false, MovePlan::Rebind),
            (&nothing, &data, true, MovePlan::Rebind),
            (&gone, &data, true, MovePlan::Rebind),
            (&gone, &gone, false, MovePlan::Rebind),
            (&gone, &nothing, true, MovePlan::Elsewhere),
        ] {
            assert_eq!(MovePlan::new(source, target, may_replace), plan, "from {source:?} to {target:?}");
        }
    }
}
