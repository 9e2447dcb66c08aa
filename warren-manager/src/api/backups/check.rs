//! Reads the repository back.

use tonic::Status;
use warren_proto::v1;
use warren_restic::{Error as ResticError, Repository};

use super::Backups;
use crate::{
    api::{Error, status},
    data::repository::read_state,
    messages::validate::Invalid,
    state::{BackupChange, Change, State},
};

/// Records and returns the result. It fails without one if the repository cannot be opened.
pub(super) async fn run(backups: &Backups, percent: u32) -> Result<v1::BackupCheck, Status> {
    let percent = match percent {
        0 => 100,
        1..=100 => percent,
        _ => return Err(Error::from(Invalid::new("percent", "must be between 1 and 100")).into()),
    };
    let _turn = backups.turn.acquire().await;
    let store = &backups.context.store;
    let state = store.read().await.map_err(status)?;
    let access = backups.keys(&state)?.repository;
    let repository = backups.open(&access)?;

    let damage = backups.unless_cancelled(find_damage(&repository, &state, &access.password, percent)).await;
    // An interrupted restic still has its lock, which would make the next backup fail.
    repository.settle().await;
    let check =
        v1::BackupCheck { ended_at: Some(store.now().to_proto()), percent, error: damage??.unwrap_or_default() };
    backups.context.commit_once(String::new(), vec![Change::Backup(BackupChange::RecordCheck(check.clone()))]).await?;
    Ok(check)
}

async fn find_damage(
    repository: &Repository,
    state: &State,
    password: &str,
    percent: u32,
) -> Result<Option<String>, Error> {
    if let Some(missing) = find_missing(repository, state, password).await? {
        return Ok(Some(missing));
    }
    match repository.check(percent).await {
        Ok(()) => Ok(None),
        Err(damage @ ResticError::Failed(_)) => Ok(Some(damage.to_string())),
        Err(other) => Err(other.into()),
    }
}

/// Looks for what restic cannot know: a snapshot that was deleted, or a last state that the password does not open.
async fn find_missing(repository: &Repository, state: &State, password: &str) -> Result<Option<String>, Error> {
    let snapshots = repository.snapshots().await?;
    let mut last_state = None;
    let lineage = state.lineage();
    for backup in state.own_backups() {
        let own: Vec<_> = snapshots.iter().filter(|snapshot| snapshot.tag("backup") == backup.id).collect();
        // The cluster that this one was restored from may still run, and apply its retention.
        if own.is_empty() && backup.cluster_id != lineage {
            continue;
        }
        let ids = backup.volumes.iter().map(|volume| &volume.snapshot).chain([&backup.state_snapshot]);
        for id in ids.filter(|id| !id.is_empty()) {
            let Some(snapshot) = own.iter().find(|snapshot| snapshot.id.starts_with(id)) else {
                return Ok(Some(format!("snapshot {id:.8} of backup {} is missing from the repository", backup.id)));
            };
            if *id == backup.state_snapshot {
                last_state.get_or_insert(*snapshot);
            }
        }
    }
    let Some(snapshot) = last_state else { return Ok(None) };
    Ok(read_state(repository, snapshot, password).await.err().map(|error| error.to_string()))
}
