//! Raft messages between managers, encoded as JSON and sent through a [`Transport`].

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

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
use tokio::{sync::watch, time::Instant};

use crate::{
    addresses::{Addresses, Location},
    fragments::{Pacer, Parcel, Receipt, SMALL},
    refusal::Refusal,
    snapshot::SnapshotBytes,
    transfer::{self, Taken},
    types::{Config, Vote},
};

/// Timeout for the answer to a part of a snapshot, including the installation after the last one.
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the answer to entries, as a multiple of that for a heartbeat: time for a sync and two retransmissions.
const ENTRIES_IN_HEARTBEATS: u32 = 4;
/// Timeout of one fragment, and the number of fragments in a row that may fail or make no progress.
const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(3);
const FRAGMENT_ATTEMPTS: u32 = 4;
/// The lowest speeds, in bytes per second, at which a link carries a whole message, and a recipient stores it.
const SLOWEST_LINK: f64 = 50e3;
const SLOWEST_DISK: f64 = 500e3;

/// The causes that members have given for having stopped, by id.
pub(crate) type StoppedMembers = watch::Sender<BTreeMap<u64, String>>;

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

    /// Whether the machine at `address` answers that no manager listens there. Silence is no such answer.
    fn is_refused<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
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

#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) addresses: Addresses,
    pub(crate) stopped: StoppedMembers,
    pub(crate) heartbeat_timeout: Duration,
}

impl RaftNetworkFactory<Config> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Self::Network {
        self.addresses.record(target, &node.addr);
        Connection { network: self.clone(), target }
    }
}

pub(crate) struct Connection {
    network: Network,
    target: u64,
}

fn failed(why: impl ToString) -> TransportError {
    TransportError(why.to_string())
}

impl Connection {
    async fn call<A: DeserializeOwned>(&self, message: &Message, time_limit: Duration) -> Result<A, RPCError<Config>> {
        let payload = serde_json::to_vec(message).map_err(|error| Unreachable::new(&error))?;
        self.exchange(payload, time_limit).await
    }

    /// Sends a message of any size. `time_limit` does not include the transfer of a large one.
    async fn exchange<A: DeserializeOwned>(
        &self,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> Result<A, RPCError<Config>> {
        let answer = if message.len() <= SMALL {
            self.send(message, time_limit).await
        } else {
            self.send_large(message, time_limit).await
        };
        answer.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn send_large<A: DeserializeOwned>(
        &self,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> Result<A, TransportError> {
        let length = message.len() as f64;
        let time_limit = time_limit.max(FRAGMENT_TIMEOUT) + Duration::from_secs_f64(length / SLOWEST_DISK);
        let parcel = Parcel::new(&message).map_err(failed)?;
        match self.begin(&parcel).await? {
            Some((offset, pacer)) => self.send_fragments(&parcel, offset, pacer, time_limit).await,
            None => self.send(message, time_limit + Duration::from_secs_f64(length / SLOWEST_LINK)).await,
        }
    }

    /// Asks how much of a message the member has. Returns `None` if it is of a release without fragments: it answers
    /// another question, but not this one, neither before nor after.
    async fn begin(&self, parcel: &Parcel) -> Result<Option<(usize, Pacer)>, TransportError> {
        let ask = async || {
            let began = Instant::now();
            match self.send(parcel.fragment(0, 0), FRAGMENT_TIMEOUT).await {
                Ok(Receipt::Has(offset)) => Some((offset, Pacer::new(began.elapsed(), self.network.heartbeat_timeout))),
                _ => None,
            }
        };
        if let Some(begun) = ask().await {
            return Ok(Some(begun));
        }
        self.send::<u32>(serde_json::to_vec(&Message::Reads).map_err(failed)?, FRAGMENT_TIMEOUT).await?;
        Ok(ask().await)
    }

    async fn send_fragments<A: DeserializeOwned>(
        &self,
        parcel: &Parcel,
        mut offset: usize,
        mut pacer: Pacer,
        time_limit: Duration,
    ) -> Result<A, TransportError> {
        let mut attempts = 0;
        loop {
            let fragment = parcel.fragment(offset, pacer.size());
            let is_last = offset.saturating_add(pacer.size()) >= parcel.len();
            let began = Instant::now();
            let receipt = self.send(fragment, if is_last { time_limit } else { FRAGMENT_TIMEOUT }).await;
            attempts += 1;
            match receipt {
                Ok(Receipt::Answer(answer)) => return self.read(answer.as_bytes()),
                Ok(Receipt::Has(received)) if received > offset => {
                    pacer.record(began.elapsed());
                    offset = received;
                    attempts = 0;
                }
                // It has restarted, or has handled the message already. Raft decides what to send now.
                Ok(Receipt::Has(_)) => return Err(failed("the other manager no longer has the earlier fragments")),
                Err(error) if attempts == FRAGMENT_ATTEMPTS => return Err(error),
                Err(_) => pacer.restart(),
            }
        }
    }

    async fn send<A: DeserializeOwned>(&self, message: Vec<u8>, time_limit: Duration) -> Result<A, TransportError> {
        // Looked up each time: openraft keeps a connection when its member's address changes.
        let address = self.network.addresses.of(self.target);
        self.read(&self.network.transport.call(Some(self.target), &address, message, time_limit).await?)
    }

    /// Decodes an answer, and notes whether its sender has stopped.
    fn read<A: DeserializeOwned>(&self, answer: &[u8]) -> Result<A, TransportError> {
        let answer: Result<A, Refusal> = serde_json::from_slice(answer).map_err(failed)?;
        self.network.stopped.send_modify(|stopped| {
            match &answer {
                Err(Refusal::Stopped(cause)) => stopped.insert(self.target, cause.clone()),
                _ => stopped.remove(&self.target),
            };
        });
        answer.map_err(failed)
    }
}

impl RaftNetworkV2<Config> for Connection {
    type SnapshotData = SnapshotBytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Config>, RPCError<Config>> {
        // openraft ends a heartbeat itself, and leaves the timeout of entries to the network.
        self.call(&Message::Append(rpc), option.hard_ttl() * ENTRIES_IN_HEARTBEATS).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.call(&Message::Vote(rpc), option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.call(&Message::PreVote(rpc), option.hard_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Config>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Config>, RPCError<Config>> {
        self.call(&Message::TransferLeader(rpc), option.hard_ttl()).await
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
