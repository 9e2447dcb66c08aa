//! Reports CPU, memory and each container's requests for the leader's history while there is a session.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::spawn_blocking, time::sleep};
use warren_proto::v1::{self, agent_message::Message};

use crate::{probes::Maps, stats, tasks::Board};

/// Sends the usage of the node and its containers at once, and then after each interval.
pub(super) async fn report(
    to: mpsc::Sender<v1::AgentMessage>,
    board: Board,
    maps: Option<Arc<Maps>>,
    interval: Duration,
) {
    loop {
        let running = board.running();
        let maps = maps.clone();
        let read = spawn_blocking(move || {
            let mut usage = stats::cpu_and_memory(&running);
            let mut served = maps.map(|maps| maps.served_totals()).unwrap_or_default();
            usage.containers.iter_mut().for_each(|container| container.served = served.remove(&container.container_id));
            usage
        });
        let Ok(usage) = read.await else { return };
        if to.send(v1::AgentMessage { message: Some(Message::Usage(usage)) }).await.is_err() {
            return;
        }
        sleep(interval).await;
    }
}
