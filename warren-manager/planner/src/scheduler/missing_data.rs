//! Holds back containers whose volume has, or may have, data that the cluster has lost track of. They would start on an
//! empty directory, and look healthy.

use warren_manager_state::{Container, State, Unclaimed, Volume, time_of};

/// Says what keeps a container from the data of one of its volumes, and what to do.
pub(super) fn obstacle(state: &State, waiting: &Container) -> Option<String> {
    if let Some(restore) = state.restore_before(waiting) {
        return Some(format!("the restore of {} has not finished: see `warren backup ls`", restore.mount.source));
    }
    state
        .mounted_volumes(waiting)
        .filter(|volume| volume.is_directory())
        .find_map(|volume| of_volume(state, waiting, volume))
}

fn of_volume(state: &State, waiting: &Container, volume: &Volume) -> Option<String> {
    let name = volume.qualified_name();
    if state.unfinished_restore(volume).is_some() {
        return Some(format!("the restore of volume {name} has not finished: see `warren backup ls`"));
    }
    let is_present = state.is_present(volume);
    let mut namesakes =
        state.unclaimed_volumes().filter(|found| found.name == name && state.replaced_at(found).is_none());
    // A manifest can place a volume before it has data. But a machine that returns with old data must not stop a
    // service that has moved on.
    let has_run = || state.containers_of(&waiting.service).any(|container| container.status.started_at.is_some());
    let is_obsolete = |found: &Unclaimed<'_>| state.is_superseded(found) || *found.id == volume.id || has_run();
    if let Some(found) = namesakes.find(|found| !is_present || !is_obsolete(found)) {
        let hostname = &found.node.description.hostname;
        return Some(format!("node {hostname} has earlier data of volume {name}: run `warren volume adopt {name}`"));
    }
    if state.is_lost(volume)
        && let Some(backup) = state.last_backup_of(volume)
    {
        // The message is stored, so it has an age that stays true.
        let age = warren_spec::coarse(waiting.created_at.since(time_of(backup.ended_at)));
        return Some(format!(
            "the node of volume {name} is down or removed; its last backup, {}, was {age} old by then: wait for the node, or run `warren backup restore --stack {}`",
            backup.id, volume.stack
        ));
    }
    match (&volume.node, state.unreported_node()) {
        (_, Some(node)) if !is_present => Some(format!(
            "node {} may have data of volume {name}, and has not connected since the cluster was restored: start or remove that node",
            node.description.hostname
        )),
        (Some(_), _) if !state.is_placed(volume) => Some(format!(
            "the node of volume {name} was removed: let its machine join again, or restore the volume with `warren volume restore --node`"
        )),
        _ => None,
    }
}
