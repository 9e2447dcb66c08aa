//! Operations on a volume take turns (ADR 62). They all run in the leader and end with its leadership, so the turns are
//! in its memory. They go by qualified names, because a restore may create its volumes, and an adoption changes an id.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// How long a restore lets a backup go on: the user may have started it to keep what the restore replaces.
const BACKUP_GRACE: Duration = Duration::from_secs(30);
/// How long an export is waited for. Its client may be what waits, as in `volume backup a - | volume restore a -`.
const EXPORT_GRACE: Duration = Duration::from_secs(10);
pub(crate) const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VolumeOperation {
    /// Reads volumes into the repository.
    Backup,
    /// Reads a volume into a client's archive.
    Export,
    /// Brings back data that services are waiting for.
    Restore,
    /// Any other change of a volume's content or node: an import, a move or an adoption.
    Change,
}

/// What an operation does about another that has one of its volumes.
#[derive(Debug, PartialEq, Eq)]
enum Reaction {
    Wait,
    Interrupt,
    /// With what is being done to the volume.
    Refuse(&'static str),
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct TurnTable(Arc<Mutex<Vec<TurnRecord>>>);

#[derive(Debug)]
struct TurnRecord {
    operation: VolumeOperation,
    volumes: BTreeSet<String>,
    ended: CancellationToken,
}

/// Keeps other operations from some volumes, until it is dropped or interrupted.
pub(crate) struct Turn {
    ended: CancellationToken,
    /// Whether it has taken volumes from a backup.
    pub(crate) has_interrupted: bool,
}

// === impl VolumeOperation ===

impl VolumeOperation {
    fn meet(self, running: Self, waited: Duration) -> Reaction {
        match (self, running) {
            (Self::Restore, Self::Backup) if waited >= BACKUP_GRACE => Reaction::Interrupt,
            // Nobody is there to repeat a scheduled backup, or has chosen its time.
            (Self::Backup, _) | (_, Self::Backup) => Reaction::Wait,
            (_, Self::Export) if waited < EXPORT_GRACE => Reaction::Wait,
            (_, Self::Export) => Reaction::Refuse("written to an archive"),
            // It was meant for data that the volume will no longer have.
            (_, Self::Restore | Self::Change) => Reaction::Refuse("restored or moved"),
        }
    }
}

// === impl TurnTable ===

impl TurnTable {
    /// Waits until all the volumes are free at once, so that no two operations wait for each other.
    pub(crate) async fn take(&self, operation: VolumeOperation, volumes: BTreeSet<String>) -> Result<Turn, Error> {
        let began = Instant::now();
        loop {
            if let Some(turn) = self.try_take(operation, &volumes, began.elapsed())? {
                return Ok(turn);
            }
            sleep(POLL).await;
        }
    }

    /// Returns `None` if the operation has to wait longer.
    pub(crate) fn try_take(
        &self,
        operation: VolumeOperation,
        volumes: &BTreeSet<String>,
        waited: Duration,
    ) -> Result<Option<Turn>, Error> {
        let mut records = self.0.lock();
        records.retain(|record| !record.ended.is_cancelled());

        let mut interrupted = Vec::new();
        for record in records.iter() {
            let Some(name) = record.volumes.intersection(volumes).next() else { continue };
            match operation.meet(record.operation, waited) {
                Reaction::Wait => return Ok(None),
                Reaction::Interrupt => interrupted.push(&record.ended),
                Reaction::Refuse(work) => {
                    let why = format!("volume {name:?} is being {work}: wait until that has ended");
                    return Err(Error::Precondition(why));
                }
            }
        }
        let has_interrupted = !interrupted.is_empty();
        interrupted.into_iter().for_each(CancellationToken::cancel);

        let ended = CancellationToken::new();
        records.push(TurnRecord { operation, volumes: volumes.clone(), ended: ended.clone() });
        Ok(Some(Turn { ended, has_interrupted }))
    }
}

// === impl Turn ===

impl Turn {
    /// Runs `work`, unless a restore takes the volumes.
    pub(crate) async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.ended.run_until_cancelled(work).await
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::{VolumeOperation::*, *};

    fn volumes(names: &str) -> BTreeSet<String> {
        names.chars().map(String::from).collect()
    }

    /// Returns what becomes of the second operation, at once and after an hour.
    fn meeting(first: VolumeOperation, second: VolumeOperation) -> String {
        let turns = TurnTable::default();
        let running = turns.try_take(first, &volumes("ab"), Duration::ZERO).expect("allowed").expect("free");
        assert!(matches!(turns.try_take(second, &volumes("c"), Duration::ZERO), Ok(Some(_))));
        let outcome = |waited| match turns.try_take(second, &volumes("bc"), Duration::from_secs(waited)) {
            Ok(Some(_)) if running.ended.is_cancelled() => "interrupts",
            Ok(Some(_)) => "overlaps",
            Ok(None) => "waits",
            Err(_) => "fails",
        };
        [0, 3600].map(outcome).join(" ")
    }

    #[test]
    fn no_two_operations_have_a_volume_at_once() {
        for (first, expected) in [
            (Backup, ["waits waits", "waits waits", "waits interrupts", "waits waits"]),
            (Export, ["waits waits", "waits fails", "waits fails", "waits fails"]),
            (Restore, ["waits waits", "fails fails", "fails fails", "fails fails"]),
            (Change, ["waits waits", "fails fails", "fails fails", "fails fails"]),
        ] {
            assert_eq!([Backup, Export, Restore, Change].map(|second| meeting(first, second)), expected, "{first:?}");
        }
    }
}
