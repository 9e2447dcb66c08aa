//! Reports CPU and memory for the leader's history while there is a session.

use std::time::Duration;

use tokio::{sync::mpsc, task::spawn_blocking, time::sleep};
use warren_proto::v1::{self, agent_message::Message};

use crate::{stats, tasks::Board};

/// Sends the usage of the node and its containers at once, and then after each interval.
pub(super) async fn report(to: mpsc::Sender<v1::AgentMessage>, board: Board, interval: Duration) {
    loop {
        let running = board.running();
        let Ok(usage) = spawn_blocking(move || stats::cpu_and_memory(&running)).await else { return };
        if to.send(v1::AgentMessage { message: Some(Message::Usage(usage)) }).await.is_err() {
            return;
        }
        sleep(interval).await;
    }
}
