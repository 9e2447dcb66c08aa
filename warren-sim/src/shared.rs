//! State shared between the simulated machines and the test harness, outside the simulated network.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use data_encoding::HEXLOWER;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use warren_manager::state::{SCHEMA, State};
use warren_raft::Node;

use crate::history::Call;

#[derive(Default)]
struct SharedState {
    managers: BTreeMap<u64, Running>,
    heard: BTreeMap<u64, BTreeSet<String>>,
    members: BTreeSet<u64>,
    /// The managers that run an earlier version, and the newest schema that it supports.
    earlier_versions: BTreeMap<u64, u32>,
    calls: Vec<Call>,
    calm: bool,
    stack_writers: BTreeSet<String>,
    /// Number of operators that have finished.
    operators_done: u64,
    /// Number of container starts.
    started: u64,
    /// How often each thing has happened that a run must include.
    counts: BTreeMap<&'static str, u32>,
    /// The first violation that was reported.
    failure: Option<String>,
    /// Simulated time, for callers outside the simulation.
    now: Duration,
    trace: Sha256,
    is_verbose: bool,
}

/// The shared state. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Shared(Arc<Mutex<SharedState>>);

impl Shared {
    pub(crate) fn new(members: BTreeSet<u64>, is_verbose: bool) -> Self {
        Self(Arc::new(Mutex::new(SharedState { members, is_verbose, ..SharedState::default() })))
    }

    fn inner(&self) -> MutexGuard<'_, SharedState> {
        self.0.lock()
    }

    pub(crate) fn set_now(&self, now: Duration) {
        self.inner().now = now;
    }

    /// The simulated time, on a machine or in the harness.
    pub(crate) fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.inner().now)
    }

    /// Appends an event to the trace. Two runs of a seed must produce the same trace.
    pub(crate) fn trace(&self, what: String) {
        let at = format!("{:>9.3} ", self.now().as_secs_f64());
        let mut inner = self.inner();
        inner.trace.update(at.as_bytes());
        inner.trace.update(what.as_bytes());
        if inner.is_verbose {
            println!("{at}{what}");
        }
    }

    /// A digest of the trace, which identifies the run.
    pub(crate) fn digest(&self) -> String {
        let digest = self.inner().trace.clone().finalize();
        HEXLOWER.encode(&digest[..8])
    }

    pub(crate) fn manager_runs(&self, id: u64, running: Running) {
        self.inner().managers.insert(id, running);
    }

    pub(crate) fn manager_crashed(&self, id: u64) {
        let mut inner = self.inner();
        inner.managers.remove(&id);
        inner.heard.remove(&id);
    }

    /// The running managers.
    pub(crate) fn managers(&self) -> BTreeMap<u64, Running> {
        self.inner().managers.clone()
    }

    /// Records which agents are reachable for a manager.
    pub(crate) fn hears(&self, id: u64, agents: BTreeSet<String>) {
        self.inner().heard.insert(id, agents);
    }

    pub(crate) fn heard(&self, id: u64) -> BTreeSet<String> {
        self.inner().heard.get(&id).cloned().unwrap_or_default()
    }

    /// The desired members of the Raft cluster.
    pub(crate) fn members(&self) -> BTreeSet<u64> {
        self.inner().members.clone()
    }

    pub(crate) fn set_members(&self, members: BTreeSet<u64>) {
        self.inner().members = members;
    }

    pub(crate) fn earlier_versions(&self) -> BTreeMap<u64, u32> {
        self.inner().earlier_versions.clone()
    }

    /// Installs an earlier version on a manager, which supports schemas up to this one.
    pub(crate) fn install_earlier_version(&self, id: u64, newest_schema: u32) {
        self.inner().earlier_versions.insert(id, newest_schema);
    }

    /// Installs the new version on a manager, which runs from the next start on. Returns false if it was installed
    /// already.
    pub(crate) fn upgrade(&self, id: u64) -> bool {
        self.inner().earlier_versions.remove(&id).is_some()
    }

    /// The newest schema that a manager's installed version supports.
    pub(crate) fn newest_schema(&self, id: u64) -> u32 {
        self.inner().earlier_versions.get(&id).copied().unwrap_or(SCHEMA)
    }

    pub(crate) fn manager_names(&self) -> Vec<String> {
        self.inner().members.iter().map(|id| manager_name(*id)).collect()
    }

    pub(crate) fn record(&self, call: Call) {
        self.inner().calls.push(call);
    }

    pub(crate) fn calls(&self) -> Vec<Call> {
        self.inner().calls.clone()
    }

    /// The running manager that leads in the latest term. A term may have several leaders in succession: the one with
    /// the higher id supersedes the others.
    pub(crate) fn leader(&self) -> Option<u64> {
        let statuses = self.managers().into_values().map(|running| running.raft.status());
        statuses.filter(|status| status.is_leader).map(|status| (status.term, status.id)).max().map(|(_, id)| id)
    }

    /// Records that a write of a stack is on its way to a manager.
    pub(crate) fn send_stack_write(&self, manager: &str) {
        self.inner().stack_writers.insert(manager.to_owned());
    }

    /// Returns the managers to which a write of a stack was sent since the last call.
    pub(crate) fn take_stack_writers(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.inner().stack_writers)
    }

    pub(crate) fn operator_is_done(&self) {
        self.inner().operators_done += 1;
    }

    pub(crate) fn operators_done(&self) -> u64 {
        self.inner().operators_done
    }

    pub(crate) fn container_started(&self) {
        self.inner().started += 1;
    }

    pub(crate) fn started(&self) -> u64 {
        self.inner().started
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.inner().counts.entry(what).or_default() += 1;
    }

    fn counts(&self) -> BTreeMap<&'static str, u32> {
        self.inner().counts.clone()
    }

    /// Returns the digest of the trace, and what has happened how often.
    pub(crate) fn summary(&self) -> String {
        let counts: Vec<_> = self.counts().iter().map(|(what, count)| format!("{count} {what}")).collect();
        format!("{}; {}", self.digest(), counts.join(", "))
    }

    /// Whether faults go on: for the shorter `time`, and then until all that is `required` has been counted.
    pub(crate) fn needs_faults(&self, time: &Range<Duration>, required: &[&str]) -> Result<bool, String> {
        match required.iter().find(|what| !self.counts().contains_key(**what)) {
            Some(what) if self.now() > time.end => Err(format!("there were no {what}")),
            missed => Ok(missed.is_some() || self.now() <= time.start),
        }
    }

    /// Reports a violation, which ends the run.
    pub(crate) fn fail(&self, why: String) {
        self.inner().failure.get_or_insert(why);
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.inner().failure.clone()
    }

    /// Begins the final phase: no more faults, and only a few more calls of each operator.
    pub(crate) fn calm(&self) {
        self.inner().calm = true;
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.inner().calm
    }
}

/// Handles to a running manager.
#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) raft: Node,
    pub(crate) state: watch::Receiver<State>,
}

pub(crate) fn manager_name(id: u64) -> String {
    format!("m{id}")
}
