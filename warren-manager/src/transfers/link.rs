//! The leader's end of one agent's part in a transfer.

use std::time::Duration;

use tonic::{Code, Status};
use warren_proto::v1::{self, serve_transfer_request::Message as Answer, serve_transfer_response::Message as Order};

use super::Transfers;
use crate::{
    agents::TransferCall,
    control::liveness::Health,
    ids::NodeId,
    state::{Node, Record as _, Volume},
};

/// How long a client or a node may hold up a transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which the health of a silent node is checked: the connection of a lost machine stays open for long.
const HEALTH_POLL: Duration = Duration::from_secs(1);

/// A call of an agent that has reserved a volume. Dropping it cancels the agent's operation.
pub(crate) struct AgentLink {
    transfers: Transfers,
    call: TransferCall,
    node: NodeId,
    pub(super) hostname: String,
    /// What the node had of the volume at first.
    pub(super) copy: v1::VolumeCopy,
    /// Names volume and node in errors.
    pub(crate) subject: String,
}

/// What an agent sends of an archive.
pub(super) enum ArchivePart {
    Data(Vec<u8>),
    End(v1::TransferSummary),
}

/// Waits for `step`, for at most [`STALL_TIMEOUT`].
pub(super) async fn unless_stalled<F: Future>(party: &str, step: F) -> Result<F::Output, Status> {
    tokio::time::timeout(STALL_TIMEOUT, step)
        .await
        .map_err(|_| Status::deadline_exceeded(format!("{party} made no progress for {} s", STALL_TIMEOUT.as_secs())))
}

impl AgentLink {
    /// Has a node reserve a volume for an operation, which begins with [`Self::proceed`].
    pub(super) async fn open(
        transfers: &Transfers,
        volume: &Volume,
        node: &NodeId,
        operation: v1::TransferOperation,
    ) -> Result<Self, Status> {
        let state = transfers.store.view();
        let hostname_of = |id: &NodeId| state.node(id).map(|node| node.description.hostname.clone());
        let hostname = hostname_of(node).ok_or_else(|| {
            Status::failed_precondition(format!(
                "the node of {} was removed: restore a backup with --node",
                volume.label()
            ))
        })?;
        let request = v1::AgentTransferRequest {
            id: transfers.new_id(),
            volume_id: volume.id.to_string(),
            operation: operation.into(),
            moved_to: volume.node.as_ref().and_then(hostname_of).unwrap_or_default(),
            ..Default::default()
        };
        let subject = format!("{} on node {hostname}", volume.label());
        let mut link = Self::connect(transfers, node, hostname, request, subject).await?;
        link.copy = unless_stalled(&link.subject.clone(), link.ready()).await??;
        Ok(link)
    }

    /// Gives a node a task with the repository of backups. The agent itself notices if that stalls.
    pub(crate) async fn assign(
        transfers: &Transfers,
        node: &Node,
        volume: Option<&Volume>,
        task: v1::BackupTask,
    ) -> Result<Self, Status> {
        let hostname = node.description.hostname.clone();
        let subject = match volume {
            Some(volume) => format!("{} on node {hostname}", volume.label()),
            None => format!("node {hostname}"),
        };
        // An agent that is restarting must not cost a night's backup.
        let liveness = &transfers.liveness;
        while transfers.relay.reach(&node.id, liveness).await.is_err() && liveness.health(&node.id).is_reachable() {
            tokio::time::sleep(HEALTH_POLL).await;
        }
        let request = v1::AgentTransferRequest {
            id: transfers.new_id(),
            volume_id: volume.map(|volume| volume.id.to_string()).unwrap_or_default(),
            backup: Some(task),
            ..Default::default()
        };
        Self::connect(transfers, &node.id, hostname, request, subject).await
    }

    pub(super) async fn connect(
        transfers: &Transfers,
        node: &NodeId,
        hostname: String,
        request: v1::AgentTransferRequest,
        subject: String,
    ) -> Result<Self, Status> {
        let named = |why: Status| Status::new(why.code(), format!("{subject}: {}", why.message()));
        transfers.relay.reach(node, &transfers.liveness).await.map_err(named)?;
        let call = transfers.relay.transfer(node, request).await.map_err(named)?;
        let copy = v1::VolumeCopy::default();
        Ok(Self { transfers: transfers.clone(), call, node: node.clone(), hostname, copy, subject })
    }

    /// Waits until the agent is ready for its next step.
    pub(crate) async fn ready(&mut self) -> Result<v1::VolumeCopy, Status> {
        match self.answer().await? {
            Answer::Ready(copy) => Ok(copy),
            _ => Err(self.unexpected()),
        }
    }

    /// Lets the operation begin.
    pub(crate) async fn proceed(&mut self) {
        // Fails only if the call has ended, and then so does the next step.
        let _ = self.call.to.send(Ok(v1::ServeTransferResponse { message: Some(Order::Proceed(true)) })).await;
    }

    /// Receives the next part of an archive.
    pub(super) async fn next(&mut self) -> Result<ArchivePart, Status> {
        match self.timely_answer().await? {
            Answer::Data(data) => Ok(ArchivePart::Data(data)),
            Answer::Done(summary) => Ok(ArchivePart::End(summary)),
            _ => Err(self.unexpected()),
        }
    }

    /// Sends the next part of an archive.
    pub(super) async fn write(&mut self, data: Vec<u8>) -> Result<(), Status> {
        self.order(Order::Data(data)).await
    }

    /// Ends an archive, and waits until it has replaced the volume's content.
    pub(super) async fn finish(mut self, bytes: u64) -> Result<v1::TransferSummary, Status> {
        self.order(Order::End(bytes)).await?;
        self.done().await
    }

    /// Waits until the operation has succeeded.
    pub(crate) async fn done(mut self) -> Result<v1::TransferSummary, Status> {
        match self.timely_answer().await? {
            Answer::Done(summary) => Ok(summary),
            _ => Err(self.unexpected()),
        }
    }

    /// Waits for `step`, at a time when the agent has nothing to report but a failure.
    pub(crate) async fn unless_failed<F: Future>(&mut self, step: F) -> Result<F::Output, Status> {
        tokio::select! {
            biased;
            answer = self.answer() => Err(answer.err().unwrap_or_else(|| self.unexpected())),
            output = step => Ok(output),
        }
    }

    async fn order(&mut self, order: Order) -> Result<(), Status> {
        let (to, subject) = (self.call.to.clone(), self.subject.clone());
        let permit = self.unless_failed(unless_stalled(&subject, to.reserve_owned())).await??;
        permit.map_err(|_| self.lost())?.send(Ok(v1::ServeTransferResponse { message: Some(order) }));
        Ok(())
    }

    async fn timely_answer(&mut self) -> Result<Answer, Status> {
        unless_stalled(&self.subject.clone(), self.answer()).await?
    }

    /// Receives the agent's next message. Cancel safe.
    pub(crate) async fn answer(&mut self) -> Result<Answer, Status> {
        loop {
            if !*self.transfers.leads.borrow() {
                return Err(self.error(Code::Unavailable, "the leader has changed"));
            }
            if self.transfers.liveness.health(&self.node) == Health::Down {
                return Err(self.error(Code::Unavailable, "the node is down"));
            }
            let Ok(received) = tokio::time::timeout(HEALTH_POLL, self.call.from.message()).await else { continue };
            return match received.ok().flatten().and_then(|request| request.message) {
                Some(Answer::Failed(why)) => {
                    // The reason becomes part of an event, which all managers store.
                    Err(self.error(Code::FailedPrecondition, &why[..why.floor_char_boundary(1000)]))
                }
                Some(answer) => Ok(answer),
                None => Err(self.lost()),
            };
        }
    }

    fn error(&self, code: Code, why: &str) -> Status {
        Status::new(code, format!("{}: {why}", self.subject))
    }

    fn lost(&self) -> Status {
        self.error(Code::Unavailable, "the connection to the node was lost")
    }

    pub(crate) fn unexpected(&self) -> Status {
        self.error(Code::Internal, "the agent sent an unexpected message")
    }
}
