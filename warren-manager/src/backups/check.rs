//! Reads the repository back.

use std::collections::BTreeSet;

use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_proto::v1;
use warren_restic::{Error as ResticError, Repository, Snapshot};

use super::Backups;
use crate::{
    data::repository::read_state,
    error::{Error, status},
    messages::validate::Invalid,
    state::{BackupChange, Change, State},
};

/// Records and returns the result. It fails without one if the repository cannot be opened.
pub(crate) async fn run(backups: &Backups, percent: u32) -> Result<v1::BackupCheck, Status> {
    let percent = match percent {
        0 => 100,
        1..=100 => percent,
        _ => return Err(Error::from(Invalid::new("percent", "must be between 1 and 100")).into()),
    };
    let _writing = backups.writer.acquire().await;
    let store = &backups.context.store;
    let state = store.read().await.map_err(status)?;
    let access = backups.keys(&state)?.repository;
    let repository = backups.open(&access)?;

    let mut expired = BTreeSet::new();
    let checking = async {
        let snapshots = repository.snapshots().await?;
        expired = expired_elsewhere(&state, &snapshots);
        let expected = state.own_backups().filter(|backup| !expired.contains(&backup.id)).collect();
        match find_missing(&repository, &snapshots, expected, &access.password).await {
            Some(missing) => Ok(Some(missing)),
            None => find_damage(&repository, percent).await,
        }
    };
    let damage = backups.unless_cancelled(CancellationToken::new(), checking).await;
    // An interrupted restic still has its lock, which would make the next backup fail.
    repository.settle().await;
    let check =
        v1::BackupCheck { ended_at: Some(store.now().to_proto()), percent, error: damage??.unwrap_or_default() };
    if !check.error.is_empty() {
        expired.clear();
    } else if percent < 100 && state.catalogue().last_check.as_ref().is_some_and(|last| !last.error.is_empty()) {
        // A sample may just have missed the damage.
        return Ok(check);
    }
    let changes = [BackupChange::Forget(expired), BackupChange::RecordCheck(check.clone())];
    backups.context.store.commit(changes.map(Change::Backup).into()).await.map_err(status)?;
    Ok(check)
}

/// Returns the backups of other clusters that are gone. The one that this cluster was restored from may still run, and
/// apply its retention. The loss of the last complete backup is damage all the same.
fn expired_elsewhere(state: &State, snapshots: &[Snapshot]) -> BTreeSet<String> {
    let lineage = state.lineage();
    let stored: BTreeSet<_> = snapshots.iter().map(|snapshot| snapshot.tag("backup")).collect();
    let last = state.last_complete_backup().map(|backup| &backup.id);
    let of_others =
        state.catalogue().backups.iter().filter(|backup| backup.cluster_id != lineage && Some(&backup.id) != last);
    of_others.map(|backup| backup.id.clone()).filter(|id| !stored.contains(id.as_str())).collect()
}

async fn find_damage(repository: &Repository, percent: u32) -> Result<Option<String>, Error> {
    match repository.check(percent).await {
        Ok(()) => Ok(None),
        Err(damage @ ResticError::Failed(_)) => Ok(Some(damage.to_string())),
        Err(other) => Err(other.into()),
    }
}

/// Looks for what restic cannot know: a snapshot that was deleted, or a last state that the password does not open.
async fn find_missing(
    repository: &Repository,
    snapshots: &[Snapshot],
    expected: Vec<&v1::Backup>,
    password: &str,
) -> Option<String> {
    let mut last_state = None;
    for backup in expected {
        let own: Vec<_> = snapshots.iter().filter(|snapshot| snapshot.tag("backup") == backup.id).collect();
        let ids = backup.parts().map(|volume| &volume.snapshot).chain([&backup.state_snapshot]);
        for id in ids.filter(|id| !id.is_empty()) {
            let Some(snapshot) = own.iter().find(|snapshot| snapshot.id.starts_with(id)) else {
                return Some(format!("snapshot {id:.8} of backup {} is missing from the repository", backup.id));
            };
            if *id == backup.state_snapshot {
                last_state.get_or_insert(*snapshot);
            }
        }
    }
    read_state(repository, last_state?, password).await.err().map(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        clock::Timestamp,
        state::fixtures::{apply, enable_backups, founded, nightly_backup},
    };

    #[test]
    fn only_inherited_backups_before_the_last_may_be_gone() {
        let mut state = founded();
        apply(&mut state, [enable_backups(), nightly_backup(0, &[]), nightly_backup(1, &[])]);
        assert_eq!(expired_elsewhere(&state, &[]), BTreeSet::new());

        state.fork_lineage(Timestamp(1000));
        assert_eq!(expired_elsewhere(&state, &[]), BTreeSet::from(["0".to_owned()]));
    }
}
