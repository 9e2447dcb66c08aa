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
    /// Looks for writes until the container ends.
    pub(super) fn watch_writes(&self) {
        let mounts = self.writable_copies();
        if mounts.is_empty() {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let id = self.id.clone();
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(async move {
            loop {
                let began = Instant::now();
                report(&shared, &id, &mounts).await;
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

/// Notes in a container's status which of these mounts have been written to.
async fn report(shared: &Shared, container: &str, mounts: &[v1::Mount]) {
    if mounts.is_empty() {
        return;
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
            has_database: copy.has_database,
        })
    };
    let written: Vec<_> = mounts.iter().filter_map(wire).collect();
    // Only growth is reported, so that a file that comes and goes causes no stream of writes at the managers.
    let extent = |copies: &[v1::WrittenCopy]| (copies.len(), copies.iter().filter(|copy| copy.has_database).count());
    if shared.board.get(container).is_some_and(|status| extent(&status.written_copies) < extent(&written)) {
        shared.board.amend(container, |status| status.written_copies = written);
    }
}
