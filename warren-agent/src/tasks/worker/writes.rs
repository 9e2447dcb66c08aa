//! Reports which of its project files a container has written to.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use warren_proto::v1;

use super::{Shared, Worker};
use crate::files::{self, blocking};

const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// A look reads the attributes of every file. The pause after it is this many times as long, which bounds its cost.
const PAUSE_FACTOR: u32 = 500;

impl Worker {
    /// Looks for writes until each writable copy has some, or the container ends.
    pub(super) fn watch_writes(&self) {
        let mounts = self.writable_copies();
        let shared = Arc::clone(&self.shared);
        let id = self.id.clone();
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(async move {
            loop {
                let began = Instant::now();
                if report(&shared, &id, &mounts).await == mounts.len() {
                    return;
                }
                tokio::time::sleep(MIN_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)).await;
            }
        }));
    }

    /// Looks once more, so that the managers know of all writes when they learn of the container's end.
    pub(super) async fn report_last_writes(&self) {
        report(&self.shared, &self.id, &self.writable_copies()).await;
    }

    fn writable_copies(&self) -> Vec<v1::Mount> {
        let spec = self.assignment.iter().flat_map(|assignment| &assignment.spec);
        spec.flat_map(files::mounts).filter(|mount| !mount.read_only).cloned().collect()
    }
}

/// Notes in a container's status which of these mounts have been written to, and returns their number.
async fn report(shared: &Shared, container: &str, mounts: &[v1::Mount]) -> usize {
    if mounts.is_empty() {
        return 0;
    }
    let kept = shared.files.kept.clone();
    let user = container.to_owned();
    let found = blocking(move || kept.written(&user)).await;
    let wire = |mount: &v1::Mount| {
        let copy = found.iter().find(|copy| copy.key.source == mount.source)?;
        Some(v1::WrittenCopy {
            id: copy.id.clone(),
            target: mount.target.clone(),
            slot: copy.key.slot,
            is_file: copy.is_file,
        })
    };
    let written: Vec<_> = mounts.iter().filter_map(wire).collect();
    let count = written.len();
    if shared.board.get(container).is_some_and(|status| status.written_copies.len() < count) {
        shared.board.amend(container, |status| status.written_copies = written);
    }
    count
}
