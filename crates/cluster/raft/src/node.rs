//! A member of the Raft cluster: proposes commands, waits for linearizable reads, and changes the membership.

mod leader_exit;
mod locate;
mod receive;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use openraft::{
    BasicNode, ChangeMembers, Instant as _, LogIdOptionExt as _, Precondition, RaftMetrics, RaftState, ReadPolicy,
    ServerState,
    async_runtime::WatchReceiver as _,
    errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError},
    impls::ProgressResponder,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{
    Error, Observer, Options, StateMachine, Storage, Transport,
    addresses::{Addresses, Location},
    fragments::Reassembly,
    log_store::{FirstFailure, LogStore},
    machine::{self, LogLimit, Machine},
    network::{Message, Network, StoppedMembers},
    snapshot::SnapshotStore,
    storage::Opened,
    transfer::Incoming,
    types::{Config, Proposal},
};

type Raft = openraft::Raft<Config, Machine>;

/// A member of the Raft cluster, running in this process. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    raft: Raft,
    failure: FirstFailure,
    /// The snapshot that is being received from another manager.
    incoming: Arc<Incoming>,
    fragments: Arc<Reassembly>,
    stopped: StoppedMembers,
    transport: Arc<dyn Transport>,
    addresses: Addresses,
    /// The newest version of commands that the local state machine can read.
    reads: u32,
    /// Serializes membership changes and the first commands of newer versions.
    changes: Arc<tokio::sync::Mutex<()>>,
    /// Time of the last message from a leader.
    led: Arc<Mutex<Option<tokio::time::Instant>>>,
    /// The value of `led` when this manager last ended a leader's lease.
    given_up: Arc<Mutex<Option<tokio::time::Instant>>>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its address.
    pub address: String,
    /// Whether it is a voter; otherwise it is a learner.
    pub voter: bool,
}

/// State of consensus as seen by this manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Id of this manager.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// Id of the leader, if known.
    pub leader: Option<u64>,
    /// Whether this manager is the leader.
    pub is_leader: bool,
    /// Index of the last log entry.
    pub last_log_index: u64,
    /// Index of the last entry applied here.
    pub applied_index: u64,
    /// On the leader: time since a quorum last answered.
    pub quorum_age: Option<Duration>,
    /// All members.
    pub members: Vec<Member>,
    /// Whether a membership change is in progress (joint consensus): decisions need majorities of both the old and the
    /// new voters.
    pub is_joint: bool,
    /// On the leader: number of log entries that each other member has not acknowledged.
    pub lag: BTreeMap<u64, u64>,
    /// On the leader: time since each other member last answered. Only members that have answered since this manager
    /// became leader.
    pub heard: BTreeMap<u64, Duration>,
    /// On the leader: the members whose last answer was that they have stopped, with the cause.
    pub stopped: BTreeMap<u64, String>,
    /// On a follower: time since it last heard from a leader.
    pub leader_silent_for: Option<Duration>,
    /// Why consensus has stopped on this manager, if it has.
    pub failure: Option<String>,
}

impl Status {
    /// On the leader: whether a member is this manager, or has answered recently.
    #[must_use]
    pub fn answers(&self, id: u64) -> bool {
        id == self.id || self.heard.get(&id).is_some_and(|silent| *silent < SILENT)
    }
}

/// Time without an answer after which a member counts as unreachable. At least ten heartbeat intervals in every timing
/// profile.
const SILENT: Duration = Duration::from_secs(5);

/// Maximum lag, in log entries, at which a learner is promoted to voter.
const CAUGHT_UP: u64 = 100;
/// Timeouts for a learner to catch up, if it does not answer and if it does, and the polling interval.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout for asking a member which versions of commands it can read.
const READS_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum size of a command in bytes. Escaping in the log makes it at most seven times as large, which is still below
/// the log's limit.
pub const MAX_COMMAND: usize = 8 << 20;

/// How long a linearizable read waits for a quorum, and the time between attempts.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
const QUORUM_RETRY: Duration = Duration::from_millis(20);

/// Timeout for applying the log at start.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

impl Node {
    /// Starts this manager: opens the log and the snapshot, and replays them into `machine`. If the storage has no log,
    /// bootstraps a new cluster with this manager as its only member.
    ///
    /// # Errors
    ///
    /// When the storage cannot be used.
    pub async fn start(
        options: &Options,
        storage: Arc<dyn Storage>,
        machine: Box<dyn StateMachine>,
        transport: Arc<dyn Transport>,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        let node = Self::join(options, storage, machine, transport, observer).await?;
        let members = BTreeMap::from([(options.id, BasicNode::new(&options.address))]);
        match node.raft.initialize(members).await {
            // `NotAllowed`: there is a log, so the cluster exists already.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(Error::Stopped(error.to_string())),
        }
        node.wait_for_members().await?;
        Ok(node)
    }

    /// Starts this manager as a member of an existing cluster. Without a log, it waits until another manager adds it.
    ///
    /// # Errors
    ///
    /// When the storage cannot be used.
    pub fn join(
        options: &Options,
        storage: Arc<dyn Storage>,
        machine: Box<dyn StateMachine>,
        transport: Arc<dyn Transport>,
        observer: Arc<dyn Observer>,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        // Boxed so that openraft is instantiated here, and not in each crate that awaits this.
        Box::pin(Self::open(options, storage, machine, transport, observer))
    }

    async fn open(
        options: &Options,
        storage: Arc<dyn Storage>,
        machine: Box<dyn StateMachine>,
        transport: Arc<dyn Transport>,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        let place = storage.place();
        let storage_error = |source: io::Error| Error::Storage { place: place.clone(), source };
        let blocks = storage.blocks();
        let opened = machine::blocking(blocks, move || storage.open()).await;
        let Opened { log, snapshots, sync } = opened.map_err(storage_error)?;
        let (log, snapshots) = (LogStore::new(log, Arc::clone(&observer)), SnapshotStore::new(snapshots));
        let failure = log.failure();
        tracing::debug!(sync_ms = sync.as_secs_f64() * 1e3, "measured fsync latency");
        let config = options.raft(sync).map_err(|error| Error::Stopped(error.to_string()))?;
        let full = Arc::new(Notify::new());
        let limit = LogLimit::new(options.snapshot_after_bytes, Arc::clone(&full));
        let reads = machine.reads();
        let machine = Machine::new(machine, snapshots, blocks, limit, observer, failure.clone());
        let addresses = Addresses::new(Location { id: options.id, address: options.address.clone() });
        let stopped = StoppedMembers::default();
        let heartbeat_interval = options.profile.heartbeat_interval();
        let network = Network {
            transport: Arc::clone(&transport),
            addresses: addresses.clone(),
            stopped: stopped.clone(),
            heartbeat_timeout: Duration::from_millis(config.heartbeat_interval),
        };
        let raft = Raft::new(options.id, config, network, log, machine).await;
        let why = |error: &dyn std::error::Error| failure.get().map_or_else(|| error.to_string(), str::to_owned);
        let raft = raft.map_err(|error| storage_error(io::Error::other(why(&error))))?;
        tokio::spawn(snapshot_when_full(raft.clone(), full));
        tokio::spawn(send_heartbeats(raft.clone(), heartbeat_interval));
        let node = Self {
            raft,
            failure,
            incoming: Arc::default(),
            fragments: Arc::default(),
            stopped,
            transport,
            addresses,
            reads,
            changes: Arc::default(),
            led: Arc::default(),
            given_up: Arc::default(),
        };
        tokio::spawn(node.clone().watch_for_leader_exit(heartbeat_interval));
        node.wait_for_members().await?;
        // A single voter can elect itself at once.
        if node.is_alone() {
            node.raft.trigger().elect(false).await.map_err(|error| Error::Stopped(error.to_string()))?;
        }
        Ok(node)
    }

    /// Waits until [`Self::status`] reports the members found in the log. Immediately after the start it reports none.
    async fn wait_for_members(&self) -> Result<(), Error> {
        let stopped = |error: &dyn std::error::Error| Error::Stopped(error.to_string());
        let read = self.raft.with_raft_state(|state| state.membership_state.effective().nodes().next().is_some());
        if read.await.map_err(|error| stopped(&error))? {
            let told = |metrics: &RaftMetrics<Config>| metrics.membership_config.nodes().next().is_some();
            self.raft.wait(Some(RECOVERY_TIMEOUT)).metrics(told, "members").await.map_err(|error| stopped(&error))?;
        }
        Ok(())
    }

    /// Returns this manager's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        *self.raft.node_id()
    }

    /// Whether this manager is the only voter.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        let status = self.status();
        status.members.iter().filter(|member| member.voter).map(|member| member.id).eq([status.id])
    }

    /// Waits until all entries committed before the start have been applied here.
    ///
    /// # Errors
    ///
    /// When there is no quorum in time.
    pub async fn recovered(&self) -> Result<(), Error> {
        self.raft.wait_for_recovery(Some(RECOVERY_TIMEOUT)).await.map_err(|_| Error::NoQuorum)?;
        Ok(())
    }

    /// Proposes a command, waits until it is committed and applied, and returns the state machine's reply. There is no
    /// timeout while a quorum answers: after a timeout, the outcome of the command would be unknown.
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`] or [`Error::TooLarge`] when the command was not proposed; [`Error::Unknown`] when its
    /// outcome is unknown.
    pub async fn propose(&self, command: String) -> Result<String, Error> {
        // Checked before writing: an entry that the log cannot encode would stop consensus.
        if command.len() > MAX_COMMAND {
            return Err(Error::TooLarge(command.len()));
        }
        let written = tokio::select! {
            written = self.raft.client_write(Proposal(command)) => written,
            () = self.majority_lost() => return Err(Error::Unknown),
        };
        match written {
            Ok(written) => Ok(written.data.0),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(Error::NotLeader { leader: forward.leader_id })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(Error::Unknown),
            Err(error) => Err(Error::Stopped(self.status().failure.unwrap_or_else(|| error.to_string()))),
        }
    }

    /// Like [`Self::propose`], for the first command of a newer version. No manager becomes a member between the check
    /// that all members can read that version and the command, so none gets a log that it cannot read. `if_stopped` is as
    /// for [`Self::min_supported_schema`].
    ///
    /// # Errors
    ///
    /// Also [`Error::Unsupported`], when a member cannot read the version or does not answer.
    pub async fn propose_newer(&self, version: u32, if_stopped: Option<u32>, command: String) -> Result<String, Error> {
        let _no_new_members = self.changes.lock().await;
        let stopped = |error: &dyn std::error::Error| Error::Stopped(error.to_string());
        let leader = |state: &RaftState<Config>| state.vote_ref().leader_id;
        let leader = self.raft.with_raft_state(leader).await.map_err(|error| stopped(&error))?;
        let supported = self.min_supported_schema(if_stopped).await;
        if supported.is_none_or(|supported| supported < version) {
            return Err(Error::Unsupported { version, supported });
        }
        let (responder, written) = ProgressResponder::<Config, _>::complete_only();
        // `with_leader` makes the write fail if there has been a new leader since the check, even if this manager leads
        // again: another leader may have added a member meanwhile.
        let request = self.raft.write(Proposal(command)).with_leader(leader).responder(responder);
        request.await.map_err(|error| stopped(&error))?;
        let written = tokio::select! {
            written = written => written.map_err(|_| Error::Unknown)?,
            () = self.majority_lost() => return Err(Error::Unknown),
        };
        written.map(|written| written.data.0).map_err(|error| changing(RaftError::APIError(error)))
    }

    /// Returns when this manager is the leader and has had no answer from a quorum for `SILENT`.
    async fn majority_lost(&self) {
        loop {
            tokio::time::sleep(SILENT / 10).await;
            let status = self.status();
            if status.is_leader && status.quorum_age.is_some_and(|age| age > SILENT) {
                return;
            }
        }
    }

    /// Waits until a local read sees every write acknowledged before, on any manager (linearizable read).
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, or there is no quorum.
    pub async fn linearize(&self) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + QUORUM_TIMEOUT;
        loop {
            return match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
                Ok(_) => Ok(()),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    Err(Error::NotLeader { leader: forward.leader_id })
                }
                // Temporary after a leader election or a membership change: retry.
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))
                    if tokio::time::Instant::now() < deadline =>
                {
                    tokio::time::sleep(QUORUM_RETRY).await;
                    continue;
                }
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(Error::NoQuorum),
                Err(error) => Err(Error::Stopped(error.to_string())),
            };
        }
    }

    /// Returns how long it may take from the failure of a leader until another one is elected, with one split vote.
    #[must_use]
    pub fn election_time(&self) -> Duration {
        lease(&self.raft) * 3
    }

    /// Returns the current state of consensus.
    #[must_use]
    pub fn status(&self) -> Status {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last_log_index = metrics.last_log_index.unwrap_or(0);
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let lag = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
        let heard = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != metrics.id);
        Status {
            id: metrics.id,
            term: metrics.current_term,
            leader: metrics.current_leader,
            is_leader: metrics.state == ServerState::Leader,
            last_log_index,
            applied_index: metrics.last_applied.index().unwrap_or(0),
            // A single voter is its own quorum and gets no acknowledgements.
            quorum_age: match voters.as_slice() {
                [only] if *only == metrics.id => Some(Duration::ZERO),
                _ => metrics.last_quorum_acked.map(|at| at.into_inner().elapsed()),
            },
            members: membership
                .nodes()
                .map(|(id, node)| Member { id: *id, address: node.addr.clone(), voter: voters.contains(id) })
                .collect(),
            is_joint: membership.get_joint_config().len() > 1,
            lag: lag
                .map(|(id, acked)| (*id, last_log_index - acked.index().unwrap_or(0).min(last_log_index)))
                .collect(),
            heard: heard.filter_map(|(id, at)| Some((*id, at.as_ref()?.into_inner().elapsed()))).collect(),
            stopped: self.stopped.borrow().clone(),
            leader_silent_for: self.led().map(|at| at.elapsed()),
            failure: metrics
                .running_state
                .err()
                .map(|error| self.failure.get().map_or_else(|| error.to_string(), str::to_owned)),
        }
    }

    fn led(&self) -> MutexGuard<'_, Option<tokio::time::Instant>> {
        self.led.lock()
    }

    /// Calls `on_change` with every new status until consensus stops. Intermediate statuses may be skipped.
    pub async fn watch(&self, mut on_change: impl FnMut(Status)) {
        let mut metrics = self.raft.metrics();
        loop {
            on_change(self.status());
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Adds a voter: first as a learner, then promoted once it has caught up. Updates the address of an existing voter.
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, there is no quorum, or the member cannot read the log or does not catch up
    /// in time. The member may then remain a learner; calling this again continues from there.
    pub async fn add_voter(&self, id: u64, address: &str) -> Result<(), Error> {
        let is_voter = self.status().members.iter().any(|member| member.id == id && member.voter);
        self.add_learner(id, address).await?;
        if is_voter {
            return Ok(());
        }
        self.caught_up(id, address).await?;
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id])), false).await
    }

    /// Waits until a learner answers and has nearly all of the log. Promoting an unreachable member could cost the
    /// cluster its quorum.
    async fn caught_up(&self, id: u64, address: &str) -> Result<(), Error> {
        let began = tokio::time::Instant::now();
        // A few entries may be many megabytes, for which all later commits would wait.
        let needed = self.status().last_log_index;
        loop {
            let status = self.status();
            if !status.is_leader {
                return Err(Error::NotLeader { leader: status.leader });
            }
            let answers = status.answers(id);
            let lag = status.lag.get(&id).copied();
            if answers && lag.is_some_and(|lag| lag <= CAUGHT_UP && status.last_log_index - lag >= needed) {
                return Ok(());
            }
            if !answers && began.elapsed() > ANSWER_TIMEOUT {
                return Err(Error::Membership(format!("manager {id} cannot be reached at {address}")));
            }
            if began.elapsed() > CATCH_UP_TIMEOUT {
                let lag = lag.unwrap_or(status.last_log_index);
                return Err(Error::Membership(format!("manager {id} is still {lag} log entries behind")));
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Demotes a voter to a learner. A leader must transfer leadership first.
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, or there is no quorum.
    pub async fn demote(&self, id: u64) -> Result<(), Error> {
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), true).await
    }

    /// Adds a learner, or updates the address of an existing member.
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, there is no quorum, or the member cannot read the log.
    pub async fn add_learner(&self, id: u64, address: &str) -> Result<(), Error> {
        let nodes = BTreeMap::from([(id, BasicNode::new(address))]);
        let status = self.status();
        let change = match status.members.iter().find(|member| member.id == id) {
            Some(known) if known.address == address => return Ok(()),
            Some(_) => ChangeMembers::SetNodes(nodes),
            None => ChangeMembers::AddNodes(nodes),
        };
        let supported = if id == status.id { Some(self.reads) } else { self.supported_version_at(id, address).await };
        // Also checked before the blank entry below is written: a refused manager keeps retrying, and each attempt
        // would add an entry to the log.
        self.check_supported(supported).await?;
        let _one_at_a_time = self.changes.lock().await;
        self.finish_membership_change().await?;
        // Once this entry is applied, so are all commands before it. No command of a newer version can come between it
        // and the membership change: this manager proposes none while the lock is held, and if another manager has led
        // meanwhile, the precondition `same_leader` fails.
        let last = self.raft.write_blank().await.map_err(changing)?.log_id;
        self.check_supported(supported).await?;
        let same_leader: Precondition<Config> = Precondition::CommittedLeaderId { committed_leader_id: last.leader_id };
        self.raft.change_membership_if(change, true, [same_leader]).await.map(drop).map_err(changing)
    }

    /// Checks that a manager which supports this version can read the commands applied here.
    async fn check_supported(&self, supported: Option<u32>) -> Result<(), Error> {
        let version = self.raft.with_state_machine(|machine| {
            let version = machine.required_version();
            Box::pin(async move { version })
        });
        let version = version.await.map_err(|error| Error::Stopped(error.to_string()))?;
        // A manager that did not answer may run an old release that does not know the question: assume that it can only
        // read version 0.
        if version > supported.unwrap_or(0) { Err(Error::Unsupported { version, supported }) } else { Ok(()) }
    }

    /// Completes a membership change that stopped between its two steps because its initiator or the leader failed.
    /// Voters that were being removed remain as learners: their removal must be requested again.
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, or there is no quorum.
    pub async fn complete_membership_change(&self) -> Result<(), Error> {
        let _one_at_a_time = self.changes.lock().await;
        self.finish_membership_change().await
    }

    /// Removes a member. A leader must transfer leadership first.
    ///
    /// # Errors
    ///
    /// When this manager is not the leader, or there is no quorum.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        let Some(known) = self.status().members.into_iter().find(|member| member.id == id) else { return Ok(()) };
        if known.voter {
            return self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false).await;
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await
    }

    /// Changes the membership. With `retain`, removed voters remain as learners.
    async fn change(&self, change: ChangeMembers<u64, BasicNode>, retain: bool) -> Result<(), Error> {
        let _one_at_a_time = self.changes.lock().await;
        // Complete an interrupted change first. A new change from a joint configuration would drop the voters that were
        // being removed, even if one of them is the leader by now, and openraft panics if a leader is not a member.
        self.finish_membership_change().await?;
        self.raft.change_membership(change, retain).await.map(drop).map_err(changing)
    }

    /// Completes an interrupted membership change. The caller must hold the lock on `changes`.
    async fn finish_membership_change(&self) -> Result<(), Error> {
        // A new leader commits the entries of its predecessors shortly after its election. Until then openraft refuses
        // another change.
        self.linearize().await?;
        let is_joint = |state: &RaftState<Config>| state.membership_state.effective().get_joint_config().len() > 1;
        if self.raft.with_raft_state(is_joint).await.map_err(|error| Error::Stopped(error.to_string()))? {
            let nobody = ChangeMembers::AddVoterIds(BTreeSet::new());
            self.raft.change_membership(nobody, true).await.map_err(changing)?;
        }
        Ok(())
    }

    /// Returns the newest version of commands that all members' state machines can read. Asks each member; `None` if
    /// one does not answer. A member that has stopped answering altogether counts as reading `if_stopped`.
    pub async fn min_supported_schema(&self, if_stopped: Option<u32>) -> Option<u32> {
        let own = self.status().id;
        // The status may lack a member that was just added.
        let others = move |state: &RaftState<Config>| -> Vec<(u64, String)> {
            let members = state.membership_state.effective().nodes();
            members.filter(|(id, _)| **id != own).map(|(id, node)| (*id, node.addr.clone())).collect()
        };
        let others = self.raft.with_raft_state(others).await.ok()?;
        let answers = join_all(others.iter().map(|(id, address)| self.supported_version_at(*id, address))).await;

        let status = self.status();
        let mut oldest = self.reads;
        for ((id, _), answer) in others.iter().zip(answers) {
            let reads = match answer {
                Some(reads) => reads,
                // It takes the log, and has only missed the question.
                None if status.answers(*id) => return None,
                // It is stopped. Without an assumption, what all can read is unknown.
                None => if_stopped?,
            };
            oldest = oldest.min(reads);
        }
        Some(oldest)
    }

    /// Returns the newest version of commands that the member at `address` can read; `None` if it does not answer.
    async fn supported_version_at(&self, id: u64, address: &str) -> Option<u32> {
        let question = serde_json::to_vec(&Message::Reads).ok()?;
        let answer = self.transport.call(Some(id), address, question, READS_TIMEOUT).await.ok()?;
        serde_json::from_slice::<Result<u32, String>>(&answer).ok()?.ok()
    }

    /// Transfers leadership to the reachable voter with the least lag. [`Self::status`] shows whether it succeeded.
    ///
    /// # Errors
    ///
    /// When there is no other voter, or consensus has stopped here.
    pub async fn transfer_leadership(&self) -> Result<(), Error> {
        let status = self.status();
        let others = status.members.iter().filter(|member| member.voter && member.id != status.id);
        // Reachability first: in an idle cluster a failed member has no lag.
        let key = |id| (!status.answers(id), status.lag.get(&id).copied().unwrap_or(u64::MAX));
        let next = others.min_by_key(|member| key(member.id));
        let next = next.ok_or(Error::NoQuorum)?;
        self.raft.trigger().transfer_leader(next.id).await.map_err(|error| Error::Stopped(error.to_string()))
    }

    /// Waits until consensus has stopped on this manager, and returns why.
    pub async fn stopped(&self) -> String {
        let mut metrics = self.raft.metrics();
        while metrics.borrow_watched().running_state.is_ok() && metrics.changed().await.is_ok() {}
        // A panic closes the channel without a last status.
        self.status().failure.unwrap_or_else(|| "it has panicked".to_owned())
    }

    /// Stops consensus on this manager.
    pub async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
    }
}

/// Builds a snapshot whenever the log exceeds its size limit, until consensus stops.
async fn snapshot_when_full(raft: Raft, full: Arc<Notify>) {
    loop {
        full.notified().await;
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

/// Returns for how long a follower that has heard its leader votes for nobody else.
fn lease(raft: &Raft) -> Duration {
    Duration::from_millis(raft.config().election_timeout_max)
}

/// Sends heartbeats between those of openraft, while this manager leads others and has its lease. Ends with consensus.
async fn send_heartbeats(raft: Raft, interval: Duration) {
    let lease = lease(&raft);
    let has_followers = |metrics: &RaftMetrics<Config>| {
        metrics.state == ServerState::Leader
            && metrics.membership_config.nodes().nth(1).is_some()
            && metrics.last_quorum_acked.is_none_or(|at| at.into_inner().elapsed() < lease)
    };
    while raft.metrics().borrow_watched().running_state.is_ok() {
        tokio::time::sleep(interval).await;
        let is_due = has_followers(&raft.metrics().borrow_watched());
        if is_due && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

fn changing(error: RaftError<Config, ClientWriteError<Config>>) -> Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Error::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_)) => {
            Error::Unknown
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => Error::Membership(error.to_string()),
        RaftError::Fatal(error) => Error::Stopped(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use openraft::{Membership, entry::RaftEntry as _, raft::AppendEntriesRequest, vote::RaftLeaderId as _};

    use super::*;
    use crate::{
        Disconnected, Files, Freeze, Profile, Unobserved, snapshot, transfer,
        types::{Entry, LogId, Payload, SnapshotMeta, StoredMembership, Vote},
    };

    /// Counts the commands applied.
    #[derive(Clone, Default)]
    pub(super) struct Counter(Arc<Mutex<u64>>);

    impl StateMachine for Counter {
        fn apply(&mut self, _index: u64, _command: &str) -> io::Result<String> {
            *self.0.lock() += 1;
            Ok(String::new())
        }

        fn freeze(&self) -> Freeze {
            let count = *self.0.lock();
            Box::new(move || serde_json::to_vec(&count).map_err(io::Error::other))
        }

        fn restore(&mut self, state: &[u8]) -> io::Result<()> {
            *self.0.lock() = serde_json::from_slice(state).map_err(io::Error::other)?;
            Ok(())
        }
    }

    /// Entries and snapshots are sent independently: on a slow network, a snapshot may arrive after entries that it
    /// does not cover.
    #[tokio::test]
    async fn a_late_snapshot_does_not_discard_newer_entries() {
        let directory = tempfile::tempdir().expect("a directory");
        let options = Options {
            id: 2,
            address: "manager-2".to_owned(),
            profile: Profile::Lan,
            snapshot_after: 1000,
            snapshot_after_bytes: 1 << 20,
        };
        let (files, counter) = (Arc::new(Files::new(directory.path())), Counter::default());
        let machine = Box::new(counter.clone());
        let node = Node::join(&options, files, machine, Arc::new(Disconnected), Arc::new(Unobserved)).await;
        let node = node.expect("starts");
        let leader = openraft::alias::CommittedLeaderIdOf::<Config>::new(1, 1);
        let vote = Vote::new_committed(1, 1);
        let at = |index| LogId::new(leader, index);
        let members = Membership::new(
            vec![BTreeSet::from([1, 3])],
            BTreeMap::from([1, 2, 3].map(|id| (id, BasicNode::new("elsewhere")))),
        );
        let members = members.expect("members");
        let entry = |index| match index {
            0 => Entry::new(at(0), Payload::Membership(members.clone())),
            _ => Entry::new(at(index), Payload::Normal(Proposal(index.to_string()))),
        };
        let append = |previous: Option<u64>, entries: std::ops::Range<u64>, committed: Option<u64>| {
            let (prev_log_id, leader_commit) = (previous.map(at), committed.map(at));
            let request =
                AppendEntriesRequest { vote, prev_log_id, leader_commit, entries: entries.map(entry).collect() };
            serde_json::to_vec(&Message::Append(request)).expect("encodes")
        };
        let accepts = async |message: &[u8]| {
            let answer = node.handle(message).await.expect("a message");
            String::from_utf8(answer).expect("JSON")
        };
        assert!(accepts(&append(None, 0..5, None)).await.contains("Success"));
        let meta = SnapshotMeta {
            last_log_id: Some(at(2)),
            last_membership: StoredMembership::new(Some(at(0)), members.clone()),
        };
        let snapshot = snapshot::encode(&meta, b"2").expect("encodes");
        for part in transfer::parts(vote, &meta, &snapshot.0) {
            let answer = accepts(&part.expect("encodes")).await;
            assert!(answer.contains("Ok") && answer.contains("installed"), "{answer}");
        }
        assert_eq!(node.status().failure, None);
        // Later entries are still accepted.
        assert!(accepts(&append(Some(4), 5..6, Some(5))).await.contains("Success"));
        let applied = |metrics: &RaftMetrics<Config>| metrics.last_applied.index() == Some(5);
        node.raft.wait(Some(Duration::from_secs(5))).metrics(applied, "all is applied").await.expect("it is");
        assert_eq!(*counter.0.lock(), 5);
        node.shutdown().await;
    }
}
