//! What Warren keeps in a restic repository, and the restore of a cluster from there.
//!
//! | snapshot | tags, besides `cluster=ID` and `backup=ID` | paths |
//! |---|---|---|
//! | of the leader | `warren=state` | `/backup/state`, `/blobs/sha256` |
//! | of a node | `warren=volumes` | `/volumes/STACK/NAME`, `/mounts/STACK/NAME-HASH` |

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use warren_proto::v1;
use warren_restic::{Repository, Snapshot};
use warren_spec::Stack;

use super::{
    backup::{self, About, Error},
    formation,
};
use crate::{
    state::State,
    trust::{
        backup_keys::{BackupKeys, decrypt_state},
        vault::UnlockKey,
    },
};

pub(crate) const STATE_TAG: &str = "warren=state";
pub(crate) const VOLUMES_TAG: &str = "warren=volumes";
/// Paths in a manager's data directory, and the first two also in its snapshots.
pub(crate) const STATE: &str = "backup/state";
pub(crate) const BLOBS: &str = "blobs/sha256";
pub(crate) const CACHE: &str = "backup/cache";

/// Which backup to restore a cluster from.
#[derive(Debug)]
pub struct BackupSource {
    /// Where it is.
    pub repository: v1::BackupRepository,
    /// Selects the last one that had ended by this second.
    pub at: Option<pbjson_types::Timestamp>,
    /// Selects one by its id.
    pub id: Option<String>,
}

pub(crate) fn tags(kind: &str, backup: &v1::Backup) -> Vec<String> {
    vec![kind.to_owned(), format!("cluster={}", backup.cluster_id), format!("backup={}", backup.id)]
}

/// Returns the path in snapshots of the volume with this qualified name.
pub(crate) fn volume_path(volume: &str) -> String {
    let (stack, name) = Stack::split(volume);
    format!("volumes/{stack}/{name}")
}

/// Returns the path of a mount in its snapshots. restic takes paths for patterns, so it has no special characters.
pub(crate) fn mount_path(name: &str) -> String {
    let (stack, rest) = name.split_once(':').unwrap_or_default();
    let words = rest.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let hash = HEXLOWER.encode(digest(&SHA256, name.as_bytes()).as_ref());
    format!("mounts/{stack}/{:.100}-{hash:.8}", Vec::from_iter(words).join("-"))
}

/// Returns the last snapshot of each cluster's state.
pub(crate) fn last_states<'a>(snapshots: impl IntoIterator<Item = &'a Snapshot>) -> Vec<&'a Snapshot> {
    BTreeMap::from_iter(snapshots.into_iter().map(|snapshot| (snapshot.tag("cluster"), snapshot)))
        .into_values()
        .collect()
}

/// Reads the state in a snapshot.
pub(crate) async fn read_state(
    repository: &Repository,
    snapshot: &Snapshot,
    password: &str,
) -> Result<(About, State), Error> {
    let id = snapshot.tag("backup");
    let encrypted = repository.dump(&snapshot.id, STATE).await?;
    let password = password.to_owned();
    let decoding = tokio::task::spawn_blocking(move || match decrypt_state(&encrypted, &password) {
        Ok(plain) => backup::decode(&plain),
        Err(_) => Err("it needs the password that `backup enable` had been given by then".to_owned()),
    });
    let decoded = decoding.await.unwrap_or_else(|error| Err(error.to_string()));
    let (about, mut state) = decoded.map_err(|why| Error::Repository(format!("cannot read backup {id}: {why}")))?;

    // A snapshot cannot contain its own id.
    let own = state.own_backups().find(|backup| backup.id == id).cloned();
    if let Some(own) = own {
        state.put_backup(&v1::Backup { state_snapshot: snapshot.id.clone(), ..own });
    }
    Ok((about, state))
}

/// Like [`backup::restore`], from a repository and with the blobs.
///
/// # Errors
///
/// As for that, and when the repository cannot be read or has no such backup.
pub async fn restore(
    directory: &Path,
    source: BackupSource,
    hostname: &str,
    address: &str,
    unlock: Option<&UnlockKey>,
) -> Result<(About, u64), Error> {
    formation::check_free(directory)?;
    let repository = Repository::new(source.repository.clone(), None)?;
    let mut snapshots = repository.snapshots().await?;
    let stored: BTreeSet<_> = snapshots.iter().map(|snapshot| snapshot.tag("backup").to_owned()).collect();
    snapshots.retain(|snapshot| snapshot.has_tag(STATE_TAG));
    let snapshot = source.select(&snapshots).map_err(Error::Repository)?;
    let (mut about, mut state) = read_state(&repository, snapshot, &source.repository.password).await?;
    // Some have expired since.
    state.retain_backups(&stored);
    let own = state.own_backups().find(|backup| backup.id == snapshot.tag("backup"));
    about.warnings.extend(own.and_then(|own| Some(format!("backup {} is partial: {}", own.id, own.failure()?))));

    // The repository may have another address by now, and its storage other credentials.
    let vault = about.key.open(unlock)?;
    if let Some(setup) = &state.catalogue().setup {
        let mut keys = BackupKeys::open(&setup.keys, &vault)?;
        keys.repository = v1::BackupRepository { key_id: keys.repository.key_id, ..source.repository };
        state.relocate_backups(warren_restic::public_url(&keys.repository.url), keys.seal(&vault)?);
    }

    let failed = |error| Error::Repository(format!("cannot restore the blobs to {}: {error}", directory.display()));
    let download = tempfile::tempdir_in(directory).map_err(failed)?;
    repository.restore(&snapshot.id, BLOBS, download.path()).await?;
    adopt_blobs(download.path(), directory).map_err(failed)?;
    backup::install(directory, (about, state), hostname, address, unlock)
}

/// Moves downloaded blobs into a data directory. Their digests are verified when they are used, but a node could have
/// written a snapshot with links.
fn adopt_blobs(download: &Path, directory: &Path) -> io::Result<()> {
    let from = download.canonicalize()?.join(BLOBS);
    if from.canonicalize()? != from {
        return Err(io::Error::other("their directory in the snapshot is a link"));
    }
    let to = directory.join(BLOBS);
    fs::create_dir_all(&to)?;
    for blob in fs::read_dir(from)? {
        let blob = blob?;
        if blob.file_type()?.is_file() {
            fs::rename(blob.path(), to.join(blob.file_name()))?;
        }
    }
    Ok(rustix::fs::syncfs(fs::File::open(to)?)?)
}

impl BackupSource {
    fn select<'a>(&self, snapshots: &'a [Snapshot]) -> Result<&'a Snapshot, String> {
        let fits = |snapshot: &&Snapshot| {
            self.at.is_none_or(|at| snapshot.time.seconds <= at.seconds)
                && self.id.as_ref().is_none_or(|id| snapshot.tag("backup").starts_with(id))
        };
        let describe = |snapshot: &&Snapshot| {
            let time = jiff::Timestamp::from_second(snapshot.time.seconds).unwrap_or_default();
            format!("{} ({time}, cluster {})", snapshot.tag("backup"), snapshot.tag("cluster"))
        };
        if let Some(id) = self.id.as_ref().filter(|_| snapshots.iter().filter(fits).count() > 1) {
            return Err(format!("{id:?} is a prefix of several backup IDs: give more characters"));
        }
        match (last_states(snapshots.iter().filter(fits)).as_slice(), snapshots.first()) {
            ([only], _) => Ok(only),
            (_, None) => Err("the repository has no backup of a cluster".to_owned()),
            ([], Some(first)) => Err(format!("the repository has no such backup; its first is {}", describe(&first))),
            (several, _) => {
                let choices = Vec::from_iter(several.iter().map(describe)).join(" or ");
                Err(format!("the repository has backups of several clusters: choose {choices} with --backup"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_id_selects_no_backup() {
        let snapshots = ["a1", "a7"].map(|id| {
            let listed =
                serde_json::json!({"id": id, "time": "2026-01-01T00:00:00Z", "tags": [format!("backup={id}")]});
            serde_json::from_str::<Snapshot>(&listed.to_string()).expect("a snapshot")
        });
        let source = |id: &str| BackupSource { repository: Default::default(), at: None, id: Some(id.to_owned()) };
        assert_eq!(source("a1").select(&snapshots).expect("unique").id, "a1");
        assert!(source("a").select(&snapshots).is_err_and(|why| why.contains("several backup IDs")));
    }
}
