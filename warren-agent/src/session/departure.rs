//! Tells the leader that the machine shuts down, and learns when the containers that can move have left (ADR 73).

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tonic::{Code, transport::Channel};
use warren_proto::v1::{self, dispatcher_client::DispatcherClient};

/// The node's condition is still on its way, or the leader has changed. Then the session ends, and the next one asks.
const RETRIED: [Code; 4] = [Code::FailedPrecondition, Code::Unavailable, Code::Cancelled, Code::Unknown];
const RETRY: Duration = Duration::from_millis(250);

/// The progress of a shutdown, which outlasts sessions. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departure {
    /// From now on, the node has the condition `shutting_down`.
    pub(crate) has_begun: CancellationToken,
    /// The leader has moved all containers that it will, or cannot move any.
    pub(crate) moves_are_over: CancellationToken,
}

impl Departure {
    /// Fails once the shutdown has begun.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.has_begun.is_cancelled() { Err("the machine is shutting down".to_owned()) } else { Ok(()) }
    }

    pub(super) async fn await_moves(self, mut dispatcher: DispatcherClient<Channel>, node_id: String) {
        self.has_begun.cancelled().await;
        while let Err(status) = dispatcher.await_moves(v1::AwaitMovesRequest { node_id: node_id.clone() }).await {
            if !RETRIED.contains(&status.code()) {
                tracing::info!(why = status.message(), "not waiting for containers to move to other nodes");
                break;
            }
            tokio::time::sleep(RETRY).await;
        }
        self.moves_are_over.cancel();
    }
}
