//! A simulated agent's part in backups and restores. A snapshot has the id of its backup, and no content.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};
use warren_proto::v1::{
    self, backup_task::Work, dispatcher_client::DispatcherClient, serve_transfer_request::Message as Answer,
};

use super::Agent;

/// What has happened to a volume or mount, which is named by its path in snapshots.
#[derive(Debug)]
pub(crate) enum DataEvent {
    Saved { path: String, backup: String },
    Replaced { path: String, backup: String },
}

struct TaskCall {
    agent: Agent,
    answers: mpsc::Sender<v1::ServeTransferRequest>,
    orders: Streaming<v1::ServeTransferResponse>,
}

impl Agent {
    /// Returns those since the last call.
    pub(crate) fn data_events(&self) -> Vec<DataEvent> {
        std::mem::take(&mut self.inner().data_events)
    }
}

pub(super) async fn serve(agent: Agent, mut dispatcher: DispatcherClient<Channel>, request: v1::AgentTransferRequest) {
    let (answers, outgoing) = mpsc::channel(2);
    let _ = answers.send(v1::ServeTransferRequest { message: Some(Answer::Id(request.id)) }).await;
    let Ok(orders) = dispatcher.serve_transfer(ReceiverStream::new(outgoing)).await else { return };
    let mut call = TaskCall { agent, answers, orders: orders.into_inner() };
    let answer = match request.backup.and_then(|task| task.work) {
        Some(Work::Save(task)) => call.save(task).await,
        Some(Work::Fetch(task)) => call.fetch(task).await,
        _ => None,
    };
    call.ask(answer.unwrap_or_else(|| Answer::Failed("its disk has failed".to_owned()))).await;
}

impl TaskCall {
    async fn save(&mut self, task: v1::SaveTask) -> Option<Answer> {
        let backup = task.tags.iter().find_map(|tag| tag.strip_prefix("backup="))?;
        self.work(3000).await?;
        self.ask(Answer::Ready(v1::VolumeCopy::default())).await?;
        for path in task.volumes.values().chain(task.mounts.keys()) {
            self.agent.inner().data_events.push(DataEvent::Saved { path: path.clone(), backup: backup.to_owned() });
        }
        let bytes = task.volumes.keys().chain(task.mounts.keys()).map(|id| (id.clone(), 1)).collect();
        Some(Answer::Saved(v1::SaveReport { snapshot: backup.to_owned(), bytes, ..Default::default() }))
    }

    async fn fetch(&mut self, task: v1::FetchTask) -> Option<Answer> {
        for _ in 0..3 {
            self.ask(Answer::Ready(v1::VolumeCopy::default())).await?;
            self.work(500).await?;
        }
        self.agent.inner().data_events.push(DataEvent::Replaced { path: task.path, backup: task.snapshot });
        Some(Answer::Done(v1::TransferSummary::default()))
    }

    /// Takes up to so many milliseconds, and sometimes fails.
    async fn work(&mut self, millis: u64) -> Option<()> {
        tokio::time::sleep(Duration::from_millis(self.agent.roll(0..millis))).await;
        (self.agent.shared.is_calm() || self.agent.roll(0..50) > 0).then_some(())
    }

    /// Sends an answer, and waits for the next order. Returns `None` if the call has ended.
    async fn ask(&mut self, answer: Answer) -> Option<()> {
        self.answers.send(v1::ServeTransferRequest { message: Some(answer) }).await.ok()?;
        self.orders.message().await.ok()?.map(drop)
    }
}
