//! Takes the node out of service and stops its containers, because the machine shuts down (ADR 73).

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Error;
use crate::{
    directory::Directory,
    session::{Departure, SessionStatus},
    tasks::StopOrder,
};

/// The longest wait for the leader to move containers to other nodes.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a shutdown waits for a session. The agent may have only just started, or the leader may have changed.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(
    departure: &Departure,
    link: &SessionStatus,
    directory: &Directory,
    order: &StopOrder,
) -> Result<(), Error> {
    tracing::info!("the machine is shutting down; taking the node out of service");
    departure.has_begun.cancel();
    let moves = departure.moves_are_over.run_until_cancelled(until_alone(link));
    if timeout(MOVE_TIMEOUT, moves).await.is_err() {
        tracing::warn!("not all containers have moved to other nodes in time");
    }
    if link.check().is_err() {
        // No leader tells the other nodes that this one's containers are not ready.
        directory.fall_silent();
    }
    let given_up = order.stop_all().await;
    if given_up > 0 {
        return Err(Error::NotStopped(given_up));
    }
    tracing::info!("containers stopped; they resume when the agent starts");
    Ok(())
}

/// Returns when there has been no session for [`SESSION_TIMEOUT`].
async fn until_alone(link: &SessionStatus) {
    let mut connected_at = Instant::now();
    while connected_at.elapsed() < SESSION_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        if link.check().is_ok() {
            connected_at = Instant::now();
        }
    }
}
