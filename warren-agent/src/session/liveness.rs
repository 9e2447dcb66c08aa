//! Sends heartbeats and renews leases while there is a session.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep_until},
};
use tonic::transport::Channel;
use warren_proto::v1::{self, agent_message, dispatcher_client::DispatcherClient};

use super::send;
use crate::{
    lease::{Leases, since_boot},
    tasks,
};

/// Sends a heartbeat one period after the last one. `message_sent` is notified after messages that serve as a heartbeat too.
/// The next heartbeat is then due after one and a half periods, so that the next such message can come first.
pub(super) async fn heartbeats(
    to: mpsc::Sender<v1::AgentMessage>,
    mut periods: watch::Receiver<Duration>,
    message_sent: Arc<Notify>,
) {
    let (mut last, mut last_was_message) = (Instant::now(), true);
    loop {
        let period = *periods.borrow_and_update();
        tokio::select! {
            () = sleep_until(last + if last_was_message { period * 3 / 2 } else { period }) => {
                if send(&to, agent_message::Message::Heartbeat(v1::Heartbeat { sent_at: Some(tasks::now()) })).await.is_err() {
                    return;
                }
                (last, last_was_message) = (Instant::now(), false);
            }
            () = message_sent.notified() => (last, last_was_message) = (Instant::now(), true),
            changed = periods.changed() => if changed.is_err() { return },
        }
    }
}

/// Renews the node's leases while there are any; `shortest` is the length of the shortest one. A renewal counts from
/// the time of its request, however long the answer takes.
pub(super) async fn renew_leases(
    leases: Leases,
    mut dispatcher: DispatcherClient<Channel>,
    node_id: String,
    mut shortest: watch::Receiver<Option<Duration>>,
) {
    const SHORTEST_PERIOD: Duration = Duration::from_secs(2);
    while let Ok(lease) = shortest.wait_for(Option::is_some).await.map(|lease| lease.unwrap_or_default()) {
        // Each renewal costs the leader a round of messages to the other managers.
        let period = SHORTEST_PERIOD.max(lease / 5);
        let asked_at = since_boot();
        let renewal = dispatcher.renew_lease(v1::RenewLeaseRequest { node_id: node_id.clone() });
        match tokio::time::timeout(SHORTEST_PERIOD * 2, renewal).await {
            Ok(Ok(_)) => leases.renew(asked_at),
            Ok(Err(status)) => tracing::debug!(message = status.message(), "leases are not renewed"),
            Err(_) => tracing::debug!("leases are not renewed in time"),
        }
        tokio::select! {
            () = tokio::time::sleep(period) => {}
            // A container with a shorter lease may have been assigned.
            changed = shortest.changed() => if changed.is_err() { return },
        }
    }
}
