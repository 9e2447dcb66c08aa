//! Raft messages between managers, encoded as JSON and sent through a [`Transport`].

use std::{future::Future, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use openraft::{
    BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    addresses::{Addresses, Location},
    snapshot::SnapshotBytes,
    transfer::{self, Taken},
    types::{Config, Vote},
};

/// Timeout for sending one part of a snapshot, including the installation after the last one.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// A message could not be delivered, or was not answered.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(pub String);

/// Carries messages between managers. An answer may be late or missing, but one call must deliver its message at most
/// once.
pub trait Transport: Send + Sync + 'static {
    /// Delivers `message` to the manager at `address` and returns its answer. `time_limit` is the timeout.
    ///
    /// With a `recipient`, the call must fail if another manager has that address: its answers would count twice
    /// towards a quorum.
    fn call<'a>(
        &'a self,
        recipient: Option<u64>,
        address: &'a str,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>>;
}

/// The transport of a single manager: every call fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disconnected;

impl Transport for Disconnected {
    fn call<'a>(
        &'a self,
        _recipient: Option<u64>,
        address: &'a str,
        _message: Vec<u8>,
        _time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(async move { Err(TransportError(format!("no transport leads to {address}"))) })
    }
}

/// A message between managers.
#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    Append(AppendEntriesRequest<Config>),
    Vote(VoteRequest<Config>),
    PreVote(VoteRequest<Config>),
    TransferLeader(TransferLeaderRequest<Config>),
    /// Requests the newest version of commands that a member's state machine can read. A member that does not support
    /// this message is too old: it can only read the commands that every manager can (version 0).
    Reads,
    /// Says where the sender is, and asks where the recipient and the other members are.
    Announce(Location),
}

pub(crate) struct Network {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) addresses: Addresses,
}

impl RaftNetworkFactory<Config> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Self::Network {
        self.addresses.record(target, &node.addr);
        Connection { transport: Arc::clone(&self.transport), addresses: self.addresses.clone(), target }
    }
}

pub(crate) struct Connection {
    transport: Arc<dyn Transport>,
    addresses: Addresses,
    target: u64,
}

impl Connection {
    async fn call<A: DeserializeOwned>(&self, message: &Message, option: &RPCOption) -> Result<A, RPCError<Config>> {
        let unreachable = |why: String| RPCError::Unreachable(Unreachable::new(&TransportError(why)));
        let payload = serde_json::to_vec(message).map_err(|error| unreachable(error.to_string()))?;
        self.exchange(payload, option.hard_ttl()).await
    }

    async fn exchange<A: DeserializeOwned>(
        &self,
        payload: Vec<u8>,
        time_limit: Duration,
    ) -> Result<A, RPCError<Config>> {
        let unreachable = |why: String| RPCError::Unreachable(Unreachable::new(&TransportError(why)));
        // Looked up each time: openraft keeps a connection when its member's address changes.
        let address = self.addresses.of(self.target);
        let answer = self.transport.call(Some(self.target), &address, payload, time_limit).await;
        let answer = answer.map_err(|error| unreachable(error.0))?;
        // The other manager returns its errors as text.
        let answer: Result<A, String> =
            serde_json::from_slice(&answer).map_err(|error| unreachable(error.to_string()))?;
        answer.map_err(unreachable)
    }
}

impl RaftNetworkV2<Config> for Connection {
    type SnapshotData = SnapshotBytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Config>, RPCError<Config>> {
        self.call(&Message::Append(rpc), &option).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.call(&Message::Vote(rpc), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.call(&Message::PreVote(rpc), &option).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Config>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Config>, RPCError<Config>> {
        self.call(&Message::TransferLeader(rpc), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Config, SnapshotBytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
        let send = async {
            let (meta, bytes) = (&snapshot.meta, &snapshot.snapshot.0);
            for part in transfer::parts(vote, meta, bytes) {
                let part = part.map_err(|error| Unreachable::new(&TransportError(error.to_string())))?;
                let taken: Taken = self.exchange(part, PART_TIMEOUT.min(option.hard_ttl())).await?;
                if let Some(response) = taken.installed {
                    return Ok(response);
                }
            }
            let why = "the other manager has every part of the snapshot, and has not installed it".to_owned();
            Err(StreamingError::Unreachable(Unreachable::new(&TransportError(why))))
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = send => response,
        }
    }
}
