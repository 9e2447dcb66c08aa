//! Relays requests about a node's containers (logs, statistics, exec) and volumes to the node's agent. The request is
//! sent over the agent's session; the agent answers with a call of its own.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};
use warren_proto::v1::{self, manager_message::Message};

use crate::{
    caller::Caller,
    control::liveness::{Health, Liveness},
    ids::NodeId,
};

/// Capacity of the queues between agent and client. A client that does not read delays only the answer to its own
/// request.
const QUEUE_LENGTH: usize = 256;
/// Capacity of the queue to an agent that receives a volume, whose messages are large.
const TRANSFER_QUEUE_LENGTH: usize = 2;
/// How long an agent may take to begin its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after an election in which agents connect to the new leader, and the interval at which a request checks that.
const RECONNECT_TIME: Duration = Duration::from_secs(7);
const RECONNECT_POLL: Duration = Duration::from_millis(100);

type Session = mpsc::Sender<Result<v1::ManagerMessage, Status>>;
type Answers<T> = mpsc::Sender<Result<T, Status>>;
type Answered<T> = mpsc::Receiver<Result<T, Status>>;

/// Both directions of an agent's call for the transfer of a volume.
#[derive(Debug)]
pub(crate) struct TransferCall {
    pub(crate) from: Streaming<v1::ServeTransferRequest>,
    pub(crate) to: Answers<v1::ServeTransferResponse>,
}

/// A request that waits for its agent's answer.
#[derive(Debug)]
struct PendingRequest<T, B> {
    /// The node whose agent must answer.
    node: NodeId,
    answers: Answers<T>,
    /// What the answer needs in addition: for an exec, the client's stream of requests.
    extra: B,
}

/// Pending requests, by id.
#[derive(Debug)]
struct Waiting<T, B = ()>(Mutex<HashMap<String, PendingRequest<T, B>>>);

impl<T, B> Default for Waiting<T, B> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, B> Waiting<T, B> {
    fn take(&self, id: &str) -> Option<PendingRequest<T, B>> {
        self.0.lock().remove(id)
    }

    /// Removes and returns a pending request if it was sent to the calling agent's node.
    fn take_by(&self, caller: &Caller, id: &str) -> Option<PendingRequest<T, B>> {
        let mut waiting = self.0.lock();
        let request = waiting.get(id)?;
        caller.check_node(&request.node).ok()?;
        waiting.remove(id)
    }
}

#[derive(Debug, Default)]
struct RelayState {
    sessions: Mutex<HashMap<NodeId, Session>>,
    logs: Waiting<v1::StreamLogsResponse>,
    stats: Waiting<v1::UploadStatsRequest>,
    execs: Waiting<v1::ExecResponse, Streaming<v1::ExecRequest>>,
    transfers: Waiting<TransferCall>,
}

/// Relays requests to agents, and their answers to the callers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relay(Arc<RelayState>);

impl Relay {
    /// Sets a node's session. Returns the earlier one if it has not ended.
    pub(super) fn opened(&self, node: &NodeId, session: Session) -> Option<Session> {
        self.0.sessions.lock().insert(node.clone(), session)
    }

    /// Removes a session that has ended, so that its stream ends. The node's newer session, if any, is kept.
    pub(super) fn closed(&self, node: &NodeId, session: &Session) {
        let mut sessions = self.0.sessions.lock();
        if sessions.get(node).is_some_and(|known| known.same_channel(session)) {
            sessions.remove(node);
        }
    }

    /// Checks that a node may answer a request. Right after an election, waits for its agent to connect.
    ///
    /// # Errors
    ///
    /// If the node has no session, or is down: the session of a lost machine stays open for a while.
    pub(crate) async fn reach(&self, node: &NodeId, liveness: &Liveness) -> Result<(), Status> {
        loop {
            if liveness.health(node) == Health::Down {
                return Err(Status::unavailable("the node is down"));
            }
            if self.0.sessions.lock().contains_key(node) {
                return Ok(());
            }
            if liveness.leads_for() >= RECONNECT_TIME {
                return Err(not_connected());
            }
            tokio::time::sleep(RECONNECT_POLL).await;
        }
    }

    async fn send(&self, node: &NodeId, request: Message) -> Option<()> {
        let session = self.0.sessions.lock().get(node).cloned();
        session?.send(Ok(v1::ManagerMessage { message: Some(request) })).await.ok()
    }

    /// Sends a request to a node; fails if it has no session. The receiver yields the answer, or an error if the agent
    /// does not begin one within `ANSWER_TIMEOUT`.
    async fn request<T: Send + 'static, B: Send + 'static>(
        &self,
        node: &NodeId,
        (id, request): (String, Message),
        waiting: fn(&RelayState) -> &Waiting<T, B>,
        extra: B,
    ) -> Result<Answered<T>, Status> {
        let (answers, receiver) = mpsc::channel(QUEUE_LENGTH);
        waiting(&self.0).0.lock().insert(id.clone(), PendingRequest { node: node.clone(), answers, extra });
        if self.send(node, request).await.is_none() {
            waiting(&self.0).take(&id);
            return Err(not_connected());
        }
        let relay = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(ANSWER_TIMEOUT).await;
            if let Some(request) = waiting(&relay.0).take(&id) {
                let _ = request.answers.send(Err(Status::unavailable("the node does not answer"))).await;
            }
        });
        Ok(receiver)
    }

    /// Requests a container's log lines from a node; fails if it has no session.
    pub(crate) async fn logs(
        &self,
        node: &NodeId,
        request: v1::LogRequest,
    ) -> Result<Answered<v1::StreamLogsResponse>, Status> {
        self.request(node, (request.id.clone(), Message::Logs(request)), |inner| &inner.logs, ()).await
    }

    /// Requests the resource usage or the activity of containers from a node; fails if it has no session.
    pub(crate) async fn stats(
        &self,
        node: &NodeId,
        request: v1::AgentStatsRequest,
    ) -> Result<Answered<v1::UploadStatsRequest>, Status> {
        self.request(node, (request.id.clone(), Message::Stats(request)), |inner| &inner.stats, ()).await
    }

    /// Asks a node a question that it answers in one message. `None` if it does not.
    pub(crate) async fn ask(&self, node: &NodeId, request: v1::AgentStatsRequest) -> Option<v1::UploadStatsRequest> {
        let mut answers = self.stats(node, request).await.ok()?;
        answers.recv().await?.ok()
    }

    /// Asks a node to run a command in a container; fails if it has no session.
    pub(crate) async fn exec(
        &self,
        node: NodeId,
        request: v1::AgentExecRequest,
        requests: Streaming<v1::ExecRequest>,
    ) -> Result<ReceiverStream<Result<v1::ExecResponse, Status>>, Status> {
        let id = request.id.clone();
        let request = (id.clone(), Message::Exec(request));
        let mut answers = self.request(&node, request, |inner| &inner.execs, requests).await?;
        let (to_caller, receiver) = mpsc::channel(1);
        let relay = self.clone();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = to_caller.closed() => break,
                    answer = answers.recv() => {
                        let Some(answer) = answer else { return };
                        if to_caller.send(answer).await.is_err() {
                            break;
                        }
                    }
                }
            }
            // The command is cancelled over the session, because the queues of the call itself may be full of input
            // that the command does not read. An agent ignores this for a command that has ended.
            relay.0.execs.take(&id);
            let _ = relay.send(&node, Message::Exec(v1::AgentExecRequest { id, start: None })).await;
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// Asks a node to take part in the transfer of a volume, and waits for its call.
    pub(crate) async fn transfer(
        &self,
        node: &NodeId,
        request: v1::AgentTransferRequest,
    ) -> Result<TransferCall, Status> {
        let request = (request.id.clone(), Message::Transfer(request));
        let mut calls = self.request(node, request, |inner| &inner.transfers, ()).await?;
        calls.recv().await.ok_or_else(not_connected)?
    }

    /// Hands an agent's call to the transfer that waits for it.
    pub(super) async fn serve_transfer(
        &self,
        request: Request<Streaming<v1::ServeTransferRequest>>,
    ) -> Result<ReceiverStream<Result<v1::ServeTransferResponse, Status>>, Status> {
        let (caller, mut from) = answering(request)?;
        let pending = match from.message().await?.and_then(|first| first.message) {
            Some(v1::serve_transfer_request::Message::Id(id)) => self.0.transfers.take_by(&caller, &id),
            _ => None,
        };
        let pending = pending.ok_or_else(|| Status::not_found("this transfer has ended"))?;
        let (to, orders) = mpsc::channel(TRANSFER_QUEUE_LENGTH);
        // If the transfer has ended meanwhile, so does the call.
        let _ = pending.answers.send(Ok(TransferCall { from, to })).await;
        Ok(ReceiverStream::new(orders))
    }

    /// Passes on log lines from an agent, until they end or the client disconnects.
    pub(super) async fn receive_logs(&self, request: Request<Streaming<v1::UploadLogsRequest>>) -> Result<(), Status> {
        let (caller, mut from) = answering(request)?;
        let id = from.message().await?.map(|first| first.id).unwrap_or_default();
        let pending = self.0.logs.take_by(&caller, &id);
        let pending =
            pending.ok_or_else(|| Status::not_found("the client that requested this log has disconnected"))?;
        pass(from, &pending.answers, |message| {
            let about =
                v1::StreamLogsResponse { container_id: message.container_id, slot: message.slot, ..Default::default() };
            message.lines.into_iter().map(move |line| v1::StreamLogsResponse { line: Some(line), ..about.clone() })
        })
        .await
    }

    /// Passes on resource usage from an agent, until it ends or the client disconnects.
    pub(super) async fn receive_stats(
        &self,
        request: Request<Streaming<v1::UploadStatsRequest>>,
    ) -> Result<(), Status> {
        let (caller, mut from) = answering(request)?;
        let id = from.message().await?.map(|first| first.id).unwrap_or_default();
        let pending = self.0.stats.take_by(&caller, &id);
        let pending =
            pending.ok_or_else(|| Status::not_found("the client that requested these statistics has disconnected"))?;
        pass(from, &pending.answers, Some).await
    }

    /// Connects an agent with the client whose command it runs. The directions are independent, so that a command that
    /// does not read its input can still write output.
    pub(super) async fn serve_exec(
        &self,
        request: Request<Streaming<v1::ServeExecRequest>>,
    ) -> Result<ReceiverStream<Result<v1::ExecRequest, Status>>, Status> {
        let (caller, mut from) = answering(request)?;
        let id = from.message().await?.map(|first| first.id).unwrap_or_default();
        let pending = self.0.execs.take_by(&caller, &id);
        let pending =
            pending.ok_or_else(|| Status::not_found("the client that requested this command has disconnected"))?;
        let PendingRequest { answers: responses, extra: mut requests, .. } = pending;
        let (to_agent, input) = mpsc::channel(QUEUE_LENGTH);
        tokio::spawn(async move {
            // When the caller's stream ends, so does the command's input.
            while let Ok(Some(request)) = requests.message().await {
                if to_agent.send(Ok(request)).await.is_err() {
                    return;
                }
            }
        });
        tokio::spawn(async move {
            loop {
                let response = match from.message().await {
                    Ok(Some(message)) => Ok(message.response.unwrap_or_default()),
                    Ok(None) => return,
                    Err(_) => Err(Status::unavailable("the connection to the container's node was lost")),
                };
                let over = response.is_err();
                if responses.send(response).await.is_err() || over {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(input))
    }
}

fn not_connected() -> Status {
    Status::unavailable("the node is not connected to the managers")
}

/// Returns the calling agent and its message.
fn answering<T>(request: Request<T>) -> Result<(Caller, T), Status> {
    let caller = Caller::of(&request)?.clone();
    Ok((caller, request.into_inner()))
}

/// Passes on the parts of messages, until the messages end or the receiver is closed.
async fn pass<M, P: IntoIterator>(
    mut from: Streaming<M>,
    to: &Answers<P::Item>,
    parts: impl Fn(M) -> P,
) -> Result<(), Status> {
    loop {
        tokio::select! {
            () = to.closed() => return Ok(()),
            message = from.message() => {
                let message = match message {
                    Ok(Some(message)) => message,
                    Ok(None) => return Ok(()),
                    Err(status) => {
                        let _ = to.send(Err(Status::unavailable("the connection to the container's node was lost"))).await;
                        return Err(status);
                    }
                };
                for part in parts(message) {
                    if to.send(Ok(part)).await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
    }
}
