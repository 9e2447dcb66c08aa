//! Holds all that the nodes have reported about one deployment.
//!
//! [`Evidence`] has a comparison for each signal. This file has its life cycle: it begins with the containers that
//! exist, advances period by period, pauses for a backup, and leaves a baseline for the next leader. `recording` adds
//! the nodes' samples to it, and `suspicion` says what speaks against the new containers before there is proof.

mod recording;
mod suspicion;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use warren_manager_state::{Baseline, Container, State, clock::Timestamp, ids::ContainerId};
use warren_measurements::Fall;
use warren_proto::v1;

use super::{
    attribution::Attribution,
    callers::Callers,
    cohort::{ByCohort, Cohort, DeploymentKey},
    company::Company,
    comparison::Comparison,
    confirmation::Probation,
    handover::Handover,
    traffic::Traffic,
};

/// The time that clients get to connect again after the old containers' last response. A shorter one would blame the
/// new version for a client's backoff. See "Limits of verdicts" in docs/reference/deployments.md.
const RECONNECT_TIME: Duration = Duration::from_secs(15);

/// What the nodes have reported about the containers of one deployment.
#[derive(Debug)]
pub(super) struct Evidence {
    pub(super) key: DeploymentKey,
    /// The containers that existed at the beginning, as last seen. They still count after the state has dropped them.
    pub(super) originals: BTreeMap<ContainerId, Arc<Container>>,
    /// Requests from the ingresses, including those that never reached their container.
    pub(super) forwarded: Traffic,
    /// Requests from anywhere, as the containers' kernels have seen them.
    pub(super) served: Traffic,
    pub(super) callers: Callers,
    pub(super) attribution: Attribution,
    pub(super) handover: Handover,
    pub(super) dns_queries: Comparison,
    /// The TCP connections that the containers have tried to open.
    pub(super) connects: Comparison,
    /// Set once the deployment is on probation.
    pub(super) probation: Option<Probation>,
    /// On probation: whether the new containers have had a good start. It is never reset.
    pub(super) has_started_well: bool,
    pub(super) company: Company,
    pub(super) history: Option<RequestHistory>,
    /// When a new container's node has first sent a sample of it.
    pub(super) first_sample_at: Option<Timestamp>,
    /// When this leader began to count, or the end of the last pause for a backup.
    pub(super) since: Timestamp,
    /// The responses in protocols that do not tell their result.
    unreadable_responses: ByCohort<u64>,
    /// Whether a new container has responded or kept a request waiting.
    is_new_called: bool,
    /// Whether a new container has kept a request waiting, in any protocol.
    has_new_kept_waiting: bool,
    /// The most requests that an old container has had open at once.
    old_backlog: u64,
    /// The end of the last pause for a backup.
    suspended_until: Option<Timestamp>,
    /// The baseline of the previous leader, until the comparisons inherit it.
    stored_baseline: Option<Baseline>,
    /// Whether the inherited baseline is that of containers that had failed.
    has_inherited_failure: bool,
    readings: BTreeMap<ContainerId, ContainerReading>,
}

/// The requests that a service has had before its deployment.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestHistory {
    /// Those from the ingresses.
    pub(super) forwarded: v1::Attempts,
    /// Those from anywhere.
    pub(super) served: v1::Attempts,
}

/// The latest counts of a container, from its own node. `None` stands for no reading yet.
#[derive(Debug, Default)]
struct ContainerReading {
    /// The responses in any protocol.
    responses: Option<u64>,
    unreadable_responses: Option<u64>,
    dns_queries: Option<v1::Attempts>,
    connects: Option<v1::Attempts>,
    /// Whether it has been ready since its start. Kept only for new containers.
    has_been_ready: bool,
    oom_kills: u64,
    /// How many of `oom_kills` were during its start.
    oom_kills_of_start: u64,
    /// The requests that await their response. Kept only for new containers.
    open_requests: u64,
}

impl Evidence {
    /// Begins to count at `now`, for a service that has these containers.
    pub(super) fn new<'a>(
        key: DeploymentKey,
        containers: impl IntoIterator<Item = &'a Arc<Container>>,
        now: Timestamp,
    ) -> Self {
        Self {
            key,
            originals: containers.into_iter().map(|container| (container.id.clone(), Arc::clone(container))).collect(),
            forwarded: Traffic::new(Fall::Reset),
            served: Traffic::new(Fall::LostPart),
            callers: Callers::new(),
            attribution: Attribution::default(),
            handover: Handover::default(),
            dns_queries: Comparison::outgoing(),
            connects: Comparison::outgoing(),
            probation: None,
            has_started_well: false,
            company: Company::None,
            history: None,
            first_sample_at: None,
            since: now,
            unreadable_responses: ByCohort::default(),
            is_new_called: false,
            has_new_kept_waiting: false,
            old_backlog: 0,
            suspended_until: None,
            stored_baseline: None,
            has_inherited_failure: false,
            readings: BTreeMap::new(),
        }
    }

    /// Sets the baseline that a previous leader has stored.
    pub(super) fn with_baseline(self, stored_baseline: Option<Baseline>) -> Self {
        Self { stored_baseline, ..self }
    }

    /// Returns what another leader needs to go on without the old containers.
    pub(super) fn baseline(&self) -> Baseline {
        let own = Baseline {
            forwarded: self.forwarded.baseline(),
            served: self.served.baseline(),
            unreadable_responses: self.unreadable_responses.old,
            dns_queries: self.dns_queries.baseline().map(Into::into),
            connects: self.connects.baseline().map(Into::into),
            rejections: self.served.rejections.shares.baseline().map(Into::into),
            has_failed: self.had_old_cohort_failed(),
        };
        match self.stored_baseline {
            // A new leader that has counted nothing yet must not overwrite what its predecessor has stored.
            Some(stored) if !own.has_requests() => stored,
            _ => own,
        }
    }

    /// Falls back on the stored baseline once no old container serves. Until then, their nodes have newer counts.
    fn inherit_baseline(&mut self) {
        let Some(baseline) = self.stored_baseline else { return };
        if self.does_old_cohort_serve() {
            return;
        }
        self.stored_baseline = None;
        self.has_inherited_failure = baseline.has_failed;
        self.forwarded.inherit(baseline.forwarded);
        self.served.inherit(baseline.served);
        self.served.rejections.shares.inherit(baseline.rejections);
        self.dns_queries.inherit(baseline.dns_queries);
        self.connects.inherit(baseline.connects);
        self.unreadable_responses.old = self.unreadable_responses.old.saturating_add(baseline.unreadable_responses);
    }

    /// Whether most requests to the old containers had failed when the deployment began. They are no yardstick then.
    pub(super) fn had_old_cohort_failed(&self) -> bool {
        self.has_inherited_failure || self.main_traffic().soundness.had_old_failed()
    }

    fn does_old_cohort_serve(&self) -> bool {
        let mut old = self.originals.values().filter(|container| self.key.cohort(container) == Some(Cohort::Old));
        old.any(|container| container.is_live() && container.status.serves())
    }

    /// Leaves out all that happens until a time: the first readings after it are the new start of each count.
    pub(super) fn suspend(&mut self, until: Timestamp) {
        self.suspended_until = Some(until);
        self.since = until;
        self.forwarded.forget_readings();
        self.served.forget_readings();
        self.callers.forget_readings();
        for reading in self.readings.values_mut() {
            reading.dns_queries = None;
            reading.connects = None;
        }
    }

    pub(super) fn is_suspended(&self, now: Timestamp) -> bool {
        self.suspended_until.is_some_and(|until| now < until)
    }

    /// Updates the original containers, and forgets the others once they no longer exist.
    pub(super) fn refresh(&mut self, state: &State) {
        for (id, original) in &mut self.originals {
            if let Some(current) = state.container(id) {
                *original = Arc::clone(current);
            }
        }
        let exists = |id: &ContainerId| state.container(id).is_some() || self.originals.contains_key(id);
        self.readings.retain(|id, _| exists(id));
        self.forwarded.retain(exists);
        self.served.retain(exists);
    }

    /// Ends the current period of all comparisons.
    pub(super) fn end_period(&mut self) {
        self.inherit_baseline();
        if self.probation.is_some()
            && let Some(history) = self.history
        {
            self.forwarded.failures.widen_baseline(history.forwarded);
            self.served.failures.widen_baseline(history.served);
        }
        self.forwarded.end_period();
        self.served.end_period();
        if self.company == Company::Changing {
            self.forwarded.soundness.excuse();
            self.served.soundness.excuse();
        }
        self.callers.end_period();
        self.dns_queries.end_period();
        self.connects.end_period();
    }

    /// Returns the requests from the ingresses, or those from anywhere if none of the former was answered.
    pub(super) fn main_traffic(&self) -> &Traffic {
        let is_forwarded = self.forwarded.has_responses(Cohort::Old) || self.forwarded.has_responses(Cohort::New);
        if is_forwarded { &self.forwarded } else { &self.served }
    }

    /// Returns the cohort that is to blame for failures of the service's callers; `None` while the new containers are
    /// ready, but not known to be called.
    pub(super) fn called_cohort<'a>(
        &self,
        containers: impl IntoIterator<Item = &'a Container>,
        now: Timestamp,
    ) -> Option<Cohort> {
        if self.is_new_called {
            return Some(Cohort::New);
        }
        let (new, others): (Vec<_>, Vec<_>) =
            containers.into_iter().partition(|container| self.key.cohort(container) == Some(Cohort::New));
        if !new.iter().any(|container| container.status.serves()) {
            return Some(Cohort::Old);
        }
        // A version that fails its handshakes neither responds nor keeps a request waiting. It is called all the same
        // once nothing else is left, and the clients have had time to reconnect.
        let have_others_ended = others.iter().all(|container| container.status.state.is_terminal());
        let have_clients_moved = self.handover.at.is_some_and(|at| now.since(at) >= RECONNECT_TIME);
        if have_others_ended && have_clients_moved { Some(Cohort::New) } else { None }
    }

    /// Returns how many of a container's processes the kernel has killed for lack of memory.
    pub(super) fn oom_kills(&self, container: &Container) -> u64 {
        let sampled =
            self.readings.get(&container.id).map_or(0, |reading| reading.oom_kills - reading.oom_kills_of_start);
        // A container that was killed before its next sample has only its status to tell.
        sampled.max(container.status.oom_killed.into())
    }
}
