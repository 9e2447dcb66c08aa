//! Ends backups and restores on request.

use tonic::Status;
use warren_proto::v1::{self, BackupState};

use super::{Backups, listing::sees};
use crate::{
    confinement,
    error::{Error, status},
    lookup::Scope,
    state::{BackupChange, Change, MountChange, State, TransferStep},
};

pub(crate) async fn run(
    backups: &Backups,
    request: &v1::CancelBackupRequest,
) -> Result<v1::CancelBackupResponse, Status> {
    let scope = Scope::new(&request.stack, request.stack.is_empty())?;
    let state = backups.context.store.read().await.map_err(status)?;
    let ids = if request.restore { running_restores(&state, &scope)? } else { running_backups(&state, &scope)? };
    for (_, cancelled) in backups.running().iter().filter(|(id, _)| ids.contains(id)) {
        cancelled.cancel();
    }
    let abandoned = if request.restore { abandon(backups, &state, &scope, request.force).await? } else { Vec::new() };
    Ok(v1::CancelBackupResponse { ids, abandoned })
}

fn running_backups(state: &State, scope: &Scope) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    for backup in state.catalogue().backups.iter().filter(|backup| backup.state() == BackupState::Running) {
        if backup.only_stack.is_empty() && !scope.is_everything() {
            return Err(beyond_scope("backup", &backup.id));
        }
        if scope.includes_named(&backup.only_stack) {
            ids.push(backup.id.clone());
        }
    }
    Ok(ids)
}

fn running_restores(state: &State, scope: &Scope) -> Result<Vec<String>, Error> {
    let mut ids = Vec::new();
    for restore in state.catalogue().restores.iter().filter(|restore| restore.state() == BackupState::Running) {
        match restore.parts().filter(|volume| sees(scope, &volume.name)).count() {
            0 => {}
            seen if seen == restore.parts().count() => ids.push(restore.id.clone()),
            _ => return Err(beyond_scope("restore", &restore.id)),
        }
    }
    Ok(ids)
}

fn beyond_scope(kind: &str, id: &str) -> Error {
    Error::Precondition(format!("{kind} {id} is for other stacks too: cancel it as an admin, without --stack"))
}

/// Gives up the interrupted restores, and returns the names of their volumes and mounts.
async fn abandon(backups: &Backups, state: &State, scope: &Scope, force: bool) -> Result<Vec<String>, Status> {
    let volumes: Vec<_> = state.half_restored().filter(|volume| scope.includes(&volume.stack)).collect();
    let mounts: Vec<_> = state.half_restored_mounts().filter(|mount| scope.includes(&mount.stack())).collect();
    let names = volumes.iter().map(|volume| volume.qualified_name());
    let names: Vec<_> = names.chain(mounts.iter().map(|mount| mount.name())).collect();
    let Some(first) = names.first() else { return Ok(Vec::new()) };
    if !force {
        return Err(Status::failed_precondition(format!(
            "the restore of {first} will be retried: use --force to start services on volumes of different times"
        )));
    }
    for volume in &volumes {
        confinement::protected(state, &volume.stack).check_volume(volume).map_err(Error::from)?;
    }
    mounts.iter().try_for_each(|restore| confinement::check_mount(state, &restore.mount)).map_err(Error::from)?;

    let mut changes: Vec<_> = volumes.iter().map(|volume| Change::transfer(volume, TransferStep::Abandon)).collect();
    changes.extend(
        mounts.iter().map(|restore| Change::Backup(BackupChange::Mounts(MountChange::Abandon(restore.mount.key())))),
    );
    backups.context.store.commit(changes).await.map_err(status)?;
    Ok(names)
}
