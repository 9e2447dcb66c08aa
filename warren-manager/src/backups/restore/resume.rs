//! Finishes the restores that were interrupted after their decision.

use std::{collections::BTreeMap, time::Duration};

use tonic::Status;
use warren_backoff::Backoff;
use warren_proto::v1;
use warren_spec::Stack;

use super::{RestoreRun, settled_state};
use crate::{
    backups::{Backups, INTERVAL},
    ids::NodeId,
    state::State,
    transfers::turns::VolumeOperation,
};

/// Between attempts, each of which downloads all data.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

/// Does so whenever this manager leads. Never returns.
pub(in crate::backups) async fn keep_resuming(backups: &Backups) {
    let mut backoff = BACKOFF;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = backups.context.store.view();
        if !*backups.leads.borrow()
            || (state.half_restored().next().is_none() && state.half_restored_mounts().next().is_none())
        {
            backoff = BACKOFF;
            continue;
        }
        let mut has_failed = false;
        for stack in resumable(backups, &state).keys() {
            if let Err(status) = resume(backups, stack).await {
                tracing::warn!(%stack, why = status.message(), "cannot finish an interrupted restore; retrying");
                has_failed = true;
            }
        }
        if has_failed {
            let mut states = backups.context.store.watch();
            let has_news = |now: &State| {
                now.catalogue().unfinished != state.catalogue().unfinished
                    || now.half_restored_mounts().count() != state.half_restored_mounts().count()
            };
            let _ = tokio::time::timeout(backoff.next_delay(), states.wait_for(has_news)).await;
        }
    }
}

async fn resume(backups: &Backups, stack: &Stack) -> Result<(), Status> {
    let _reading = backups.readers.read().await;
    let state = settled_state(backups).await?;
    let Some(volumes) = resumable(backups, &state).remove(stack) else { return Ok(()) };
    let request = v1::RestoreBackupRequest { stack: stack.to_string(), volumes, force: true, ..Default::default() };
    let (mut run, _) = RestoreRun::plan(backups.begin(), state, &request)?;
    // Nobody would learn of a backup that it cut short.
    let turn = run.take_turn(VolumeOperation::Change).await?;
    run.prepare().await?;
    run.complete(turn).await
}

/// Returns the names of the half restored volumes and mounts, for the stacks that can go on. Only a user gives up a node.
fn resumable(backups: &Backups, state: &State) -> BTreeMap<Stack, Vec<String>> {
    let is_up = |node: &NodeId| state.node(node).is_some() && backups.context.liveness.health(node).is_reachable();
    let volumes = state.half_restored().map(|volume| {
        let can_go_on = !volume.is_locked() && volume.node.as_ref().is_some_and(is_up);
        (volume.stack.clone(), can_go_on.then(|| volume.name.clone()))
    });
    let mounts = state.half_restored_mounts().map(|mount| (mount.stack(), is_up(&mount.node()).then(|| mount.name())));

    let mut by_stack = BTreeMap::<_, Vec<_>>::new();
    for (stack, name) in volumes.chain(mounts) {
        by_stack.entry(stack).or_default().push(name);
    }
    by_stack.into_iter().filter_map(|(stack, names)| Some((stack, names.into_iter().collect::<Option<_>>()?))).collect()
}
