//! Tells the leader that the machine shuts down, and learns when the containers that can move have left (ADR 73).

use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_proto::v1::{self, dispatcher_client::DispatcherClient};

/// The progress of a shutdown, which outlasts sessions. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departure {
    /// From now on, the node has the condition `shutting_down`.
    pub(crate) has_begun: CancellationToken,
    /// The leader will move no more containers off the node.
    pub(crate) has_moved: CancellationToken,
}

impl Departure {
    /// Fails once the shutdown has begun.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.has_begun.is_cancelled() { Err("the machine is shutting down".to_owned()) } else { Ok(()) }
    }

    pub(super) async fn await_moves(self, mut dispatcher: DispatcherClient<Channel>, node_id: String) {
        self.has_begun.cancelled().await;
        // A leader of an earlier release lacks the call, and moves nothing.
        if let Err(status) = dispatcher.await_moves(v1::AwaitMovesRequest { node_id }).await {
            tracing::info!(why = status.message(), "not waiting for containers to move to other nodes");
        }
        self.has_moved.cancel();
    }
}
