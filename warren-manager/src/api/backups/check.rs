//! Reads the repository back.

use warren_proto::v1;
use warren_restic::{Error as ResticError, Repository};

use super::Backups;
use crate::{
    api::Error,
    data::repository::read_state,
    messages::validate::Invalid,
    state::{BackupChange, Change, State},
};

/// Records and returns the result. It fails without one if the repository cannot be opened.
pub(super) async fn run(backups: &Backups, percent: u32) -> Result<v1::BackupCheck, Error> {
    let percent = match percent {
        0 => 100,
        1..=100 => percent,
        _ => return Err(Invalid::new("percent", "must be between 1 and 100").into()),
    };
    let _turn = backups.turn.acquire().await;
    let store = &backups.context.store;
    let state = store.read().await?;
    let access = backups.keys(&state)?.repository;
    let repository = backups.open(&access)?;

    let damage = match find_missing(&repository, &state, &access.password).await? {
        Some(missing) => missing,
        None => match repository.check(percent).await {
            Ok(()) => String::new(),
            Err(damage @ ResticError::Failed(_)) => damage.to_string(),
            Err(other) => return Err(other.into()),
        },
    };
    let check = v1::BackupCheck { ended_at: Some(store.now().to_proto()), percent, error: damage };
    backups.context.commit_once(String::new(), vec![Change::Backup(BackupChange::RecordCheck(check.clone()))]).await?;
    Ok(check)
}

/// Looks for what restic cannot know: a snapshot that was deleted, or a last state that the password does not open.
async fn find_missing(repository: &Repository, state: &State, password: &str) -> Result<Option<String>, Error> {
    let snapshots = repository.snapshots().await?;
    let mut last_state = None;
    for backup in state.own_backups() {
        let own: Vec<_> = snapshots.iter().filter(|snapshot| snapshot.tag("backup") == backup.id).collect();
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
