//! Turns backups on: prepares the repository, and has every node prove that it can write there.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use tonic::{Code, Status};
use warren_proto::v1;
use warren_restic::{Error as ResticError, Repository};

use super::{Backups, mounts};
use crate::{
    data::repository::{STATE_TAG, last_states, read_state},
    error::Error,
    messages::validate::backup_settings,
    state::{BackupChange, BackupSetup, Change, State, names_mount, names_volume, stack_of},
    transfers::link::AgentLink,
    trust::backup_keys::BackupKeys,
};

/// Nodes that are asked at a time.
const AT_ONCE: usize = 32;
/// Most nodes that an error names.
const NAMED: usize = 3;

/// Returns warnings.
pub(crate) async fn run(backups: &Backups, request: v1::EnableBackupsRequest) -> Result<Vec<String>, Error> {
    let context = &backups.context;
    let mut settings = backup_settings(request.settings.unwrap_or_default())?;
    let is_busy = |_| {
        Error::Precondition("a backup or check is running: wait for its end, or run `warren backup disable`".to_owned())
    };
    let _writing = request.repository.as_ref().map(|_| backups.writer.try_acquire()).transpose().map_err(is_busy)?;
    let state = context.store.read().await?;

    let catalogue = state.catalogue();
    let former = catalogue.setup.as_ref().map(|setup| &setup.settings).or(catalogue.former_settings.as_deref());
    // A request without the setting leaves it as it is.
    settings.host_paths = settings.host_paths.or(former.and_then(|former| former.host_paths)).filter(|is_on| *is_on);

    let mut warnings = Vec::new();
    let mut changes = Vec::new();
    let keys = match request.repository {
        None => backups.keys(&state)?,
        // A simulated manager leaves the repository to its nodes.
        Some(repository) if backups.data_dir().is_err() => BackupKeys::new(repository)?,
        Some(repository) => {
            let keys = prepare(backups, &state, repository).await?;
            check_nodes(backups, &state, &keys, &mut warnings).await?;
            let repository = backups.open(&keys.repository)?;
            changes = align_catalogue(&repository, &keys.repository.password, &state, &mut warnings).await?;
            keys
        }
    };

    settings.repository = warren_restic::public_url(&keys.repository.url);
    let now = context.store.now();
    let unchanged = state.catalogue().setup.as_ref().filter(|known| known.settings.schedule == settings.schedule);
    let since = unchanged.map_or(now, |known| known.since);
    let setup = BackupSetup { settings, keys: keys.seal(&context.vault)?, scheduled_until: now, since };
    for entry in &setup.settings.excluded {
        let mounts = mounts::written(&state, &stack_of(entry));
        if !state.volumes().any(|volume| names_volume(entry, volume))
            && !mounts.iter().any(|mount| names_mount(entry, &mount.name()))
        {
            warnings.push(format!(
                "{entry} is excluded, but there is no such volume or mount; its form is STACK/NAME or STACK:SOURCE"
            ));
        }
    }
    changes.push(BackupChange::Enable(Box::new(setup)));
    backups.context.store.commit(changes.into_iter().map(Change::Backup).collect()).await?;

    if state.cluster().is_some_and(|cluster| cluster.lock.is_some()) {
        warnings.push("autolock is on: keep the unlock key too, since a restore of the cluster needs it".to_owned());
    }
    Ok(warnings)
}

/// Creates the repository, and its key for the nodes, unless they exist.
async fn prepare(backups: &Backups, state: &State, mut access: v1::BackupRepository) -> Result<BackupKeys, Error> {
    let repository = backups.open(&access)?;
    access.key_id = match repository.key_id().await {
        Err(ResticError::NoRepository) => {
            repository.init().await?;
            repository.key_id().await?
        }
        found => found?,
    };
    let deriving = tokio::task::spawn_blocking(|| BackupKeys::new(access));
    let mut keys = deriving.await.map_err(|error| Error::Precondition(error.to_string()))??;

    let of_nodes = keys.for_nodes(&backups.context.vault);
    let as_node = backups.open(&of_nodes)?;
    keys.nodes_key_id = match as_node.key_id().await {
        Err(ResticError::WrongPassword) => {
            let cluster = state.cluster().map_or("", |cluster| &cluster.id);
            repository.add_key(&format!("warren-{cluster}"), &of_nodes.password).await?;
            as_node.key_id().await?
        }
        found => found?,
    };
    Ok(keys)
}

async fn check_nodes(
    backups: &Backups,
    state: &State,
    keys: &BackupKeys,
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    let task = &v1::BackupTask { repository: Some(keys.for_nodes(&backups.context.vault)), work: None };
    let checks: Vec<_> = state
        .nodes()
        .map(|node| async move { AgentLink::assign(&backups.transfers, node, None, task.clone()).await?.done().await })
        .collect();
    let outcomes: Vec<_> = stream::iter(checks).buffered(AT_ONCE).collect().await;

    let failures = outcomes.into_iter().filter_map(Result::err);
    let (absent, refused): (Vec<_>, Vec<_>) = failures.partition(|failure| failure.code() == Code::Unavailable);
    warnings.extend(absent.iter().map(|failure| format!("not checked: {}", failure.message())));
    if refused.is_empty() {
        return Ok(());
    }
    let causes = Vec::from_iter(refused.iter().take(NAMED).map(Status::message)).join("; ");
    Err(Error::Precondition(format!(
        "{} of {} nodes cannot write to the repository: {causes}",
        refused.len(),
        state.nodes().count()
    )))
}

/// Returns the changes that make the catalogue that of this repository. It may be another one than before, or have
/// backups of a former cluster.
async fn align_catalogue(
    repository: &Repository,
    password: &str,
    state: &State,
    warnings: &mut Vec<String>,
) -> Result<Vec<BackupChange>, Error> {
    let snapshots = repository.snapshots().await?;
    let stored: BTreeSet<_> = snapshots.iter().map(|snapshot| snapshot.tag("backup")).collect();
    let known: BTreeSet<_> = state.catalogue().backups.iter().map(|backup| backup.id.as_str()).collect();

    let mut found = Vec::new();
    let states = snapshots.iter().filter(|snapshot| snapshot.has_tag(STATE_TAG));
    for snapshot in last_states(states.filter(|snapshot| !known.contains(snapshot.tag("backup")))) {
        match read_state(repository, snapshot, password).await {
            Ok((_, former)) => found.extend(former.own_backups().cloned()),
            Err(error) => warnings.push(error.to_string()),
        }
    }
    found.retain(|backup| stored.contains(backup.id.as_str()) && !known.contains(backup.id.as_str()));
    Ok(vec![
        BackupChange::Forget(known.difference(&stored).map(ToString::to_string).collect()),
        BackupChange::Import(found),
    ])
}
