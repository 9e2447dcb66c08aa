//! A container that is prepared while its predecessor serves, and starts when that has ended (ADR 83).
//!
//! It waits as late as it can: with its task created, so that only the start of its process is left. The managers stop the
//! predecessor once they hear that it waits.

use std::pin::pin;

use futures::FutureExt as _;
use warren_proto::v1;

use super::{Ending, Worker};
use crate::files;

/// What `warren service ps` shows meanwhile.
const WAITS: &str = "waits for the previous container to end";

/// Whether a container takes over something that its predecessor only gives up when it is cleaned up.
fn takes_over(assignment: &v1::Assignment) -> bool {
    let Some(spec) = &assignment.spec else { return false };
    let has_copies =
        !assignment.inherited_copies.is_empty() || files::mounts(spec).iter().any(|mount| !mount.read_only);
    has_copies || spec.lease.is_some() || assignment.volumes.iter().any(|volume| volume.exclusive)
}

impl Worker {
    /// Waits for the predecessor's removal, if the container's mounts cannot be made before.
    pub(super) async fn await_predecessor_before_mounts(&self) -> Result<(), Ending> {
        let Some(assignment) = self.assignment.as_ref().filter(|it| !it.predecessor.is_empty() && takes_over(it))
        else {
            return Ok(());
        };
        self.wait_prepared(self.shared.writers.removal_of(&assignment.predecessor)).await
    }

    /// Waits for the predecessor's exit.
    pub(super) async fn await_predecessor_before_start(&self) -> Result<(), Ending> {
        let Some(assignment) = self.assignment.as_ref().filter(|it| !it.predecessor.is_empty()) else { return Ok(()) };
        let turn = async {
            self.shared.writers.exit_of(&assignment.predecessor).await;
            // A backup may have begun while it waited.
            self.shared.board.released(self.service()).await;
        };
        self.wait_prepared(turn).await
    }

    async fn wait_prepared(&self, turn: impl Future<Output = ()>) -> Result<(), Ending> {
        let mut turn = pin!(self.removing.run_until_cancelled(turn));
        if let Some(ended) = turn.as_mut().now_or_never() {
            return ended.ok_or(Ending::Cancelled);
        }
        self.note(|status| {
            status.message = WAITS.to_owned();
            status.downloading = false;
            status.startup = Some(v1::Startup { is_prepared: true, ..Default::default() });
        });
        turn.await.ok_or(Ending::Cancelled)?;
        self.note_in_memory(|status| status.startup = None);
        Ok(())
    }
}
