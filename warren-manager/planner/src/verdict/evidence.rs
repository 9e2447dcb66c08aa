//! Turns the nodes' cumulative samples into counts of the old and the new containers.

mod suspicion;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use warren_manager_state::{
    Baseline, Container, Desired, State,
    clock::Timestamp,
    ids::{ContainerId, NodeId},
};
use warren_measurements::Fall;
use warren_proto::v1;

use super::{
    callers::Callers,
    comparison::{Cohort, Comparison},
    confirmation::Probation,
    growth::Growth,
    handover::Handover,
    traffic::{Provenance, RequestSample, Traffic},
    witnesses::Witnesses,
};

/// How long after a container has become ready its node may still report connections and DNS queries of its start.
const CONNECT_LAG: Duration = Duration::from_secs(1);
const QUERY_LAG: Duration = Duration::from_secs(3);
/// A request that has waited for this long was not just met by chance.
const WAIT: Duration = Duration::from_secs(1);
/// The time that clients get to connect again after the old containers' last response.
const RECONNECT: Duration = Duration::from_secs(15);

/// What identifies a deployment of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subject {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) started_at: Timestamp,
}

/// What the nodes have reported about the containers of one deployment.
#[derive(Debug)]
pub(super) struct Evidence {
    pub(super) subject: Subject,
    /// The containers that existed at the beginning, as last seen. They stay the baseline after the state has dropped them.
    pub(super) originals: BTreeMap<ContainerId, Arc<Container>>,
    /// Requests from the ingresses, including those that never reached their container.
    pub(super) forwarded: Traffic,
    /// Requests from anywhere, as the containers' kernels have seen them.
    pub(super) served: Traffic,
    pub(super) callers: Callers,
    pub(super) witnesses: Witnesses,
    pub(super) handover: Handover,
    pub(super) dns_queries: Comparison,
    pub(super) connects: Comparison,
    /// Set once the deployment is on probation.
    pub(super) probation: Option<Probation>,
    /// The service's requests before the deployment: the forwarded ones, and the served ones.
    pub(super) history: Option<[v1::Attempts; 2]>,
    /// When a new container's node has first sent a sample of it.
    pub(super) first_sample_at: Option<Timestamp>,
    pub(super) since: Timestamp,
    /// The responses of each cohort since then, in protocols that do not tell their result.
    pub(super) unreadable_responses: [u64; 2],
    /// Whether a new container has responded or kept a request waiting.
    is_called: bool,
    /// Whether a new container has kept a request waiting, in any protocol.
    has_kept_waiting: bool,
    /// The most requests that an old container has kept waiting.
    old_backlog: u64,
    /// The end of the last pause for a backup.
    suspended_until: Option<Timestamp>,
    /// That of the previous leader, until it is needed.
    stored_baseline: Option<Baseline>,
    sampled: BTreeMap<ContainerId, Sampled>,
}

/// The latest counts of a container.
#[derive(Debug, Default)]
struct Sampled {
    /// In any protocol.
    responses: Option<u64>,
    unreadable_responses: Option<u64>,
    dns_queries: Option<v1::Attempts>,
    connects: Option<v1::Attempts>,
    oom_kills: u64,
    /// Of a new one: the requests that it keeps waiting.
    open_requests: u64,
}

// === impl Subject ===

impl Subject {
    /// Returns a container's cohort; `None` if it is left from another deployment.
    pub(super) fn cohort(self, container: &Container) -> Option<Cohort> {
        let revision = container.revision.number;
        if revision >= self.to { Some(Cohort::New) } else { (revision == self.from).then_some(Cohort::Old) }
    }
}

// === impl Evidence ===

impl Evidence {
    pub(super) fn new<'a>(
        subject: Subject,
        containers: impl IntoIterator<Item = &'a Arc<Container>>,
        now: Timestamp,
    ) -> Self {
        Self {
            subject,
            originals: containers.into_iter().map(|container| (container.id.clone(), Arc::clone(container))).collect(),
            forwarded: Traffic::new(Fall::Reset),
            served: Traffic::new(Fall::LostPart),
            callers: Callers::new(),
            witnesses: Witnesses::default(),
            handover: Handover::default(),
            dns_queries: Comparison::outgoing(),
            connects: Comparison::outgoing(),
            probation: None,
            history: None,
            first_sample_at: None,
            since: now,
            unreadable_responses: [0; 2],
            is_called: false,
            has_kept_waiting: false,
            old_backlog: 0,
            suspended_until: None,
            stored_baseline: None,
            sampled: BTreeMap::new(),
        }
    }

    /// Returns what another leader needs to go on without the old containers.
    pub(super) fn baseline(&self) -> Baseline {
        let own = Baseline {
            forwarded: self.forwarded.baseline(),
            served: self.served.baseline(),
            unreadable_responses: self.unreadable_responses[Cohort::Old as usize],
            dns_queries: self.dns_queries.baseline().map(Into::into),
            connects: self.connects.baseline().map(Into::into),
            rejections: self.served.rejections.shares.baseline().map(Into::into),
        };
        self.stored_baseline.filter(|_| !own.has_requests()).unwrap_or(own)
    }

    pub(super) fn with_baseline(self, stored_baseline: Option<Baseline>) -> Self {
        Self { stored_baseline, ..self }
    }

    /// Falls back on the stored baseline once no old container serves. Until then, their nodes have newer counts.
    fn inherit_baseline(&mut self) {
        let mut old = self.originals.values().filter(|it| self.subject.cohort(it) == Some(Cohort::Old));
        if let Some(baseline) = self.stored_baseline.take_if(|_| !old.any(|it| it.is_live() && it.status.serves())) {
            self.forwarded.inherit(baseline.forwarded);
            self.served.inherit(baseline.served);
            self.served.rejections.shares.inherit(baseline.rejections);
            self.dns_queries.inherit(baseline.dns_queries);
            self.connects.inherit(baseline.connects);
            let unreadable = &mut self.unreadable_responses[Cohort::Old as usize];
            *unreadable = unreadable.saturating_add(baseline.unreadable_responses);
        }
    }

    /// Adds what a node has counted of a container since its previous sample.
    pub(super) fn record(&mut self, node: &NodeId, container: &Container, sample: v1::ContainerSample, now: Timestamp) {
        let Some(cohort) = self.subject.cohort(container).filter(|_| !self.is_suspended(now)) else { return };
        let sampled = self.sampled.entry(container.id.clone()).or_default();
        let status = &container.status;

        let began_at_zero = cohort == Cohort::New && status.serves_since() >= self.since;
        let is_stopping = cohort == Cohort::Old && container.desired == Desired::Removed;
        let provenance = Provenance { node, container: &container.id, cohort, began_at_zero, is_stopping };
        if let Some(requests) = sample.requests {
            let durations = sample.latency_buckets.into_iter().collect();
            let counts =
                RequestSample { requests, rejected: sample.rejected_requests, durations, open: sample.open_requests };
            self.forwarded.record(provenance, counts, now);
        }

        if container.node.as_ref() != Some(node) {
            return;
        }
        if cohort == Cohort::New {
            self.first_sample_at.get_or_insert(now);
        }
        if let Some(served) = sample.served {
            let requests = served.requests.unwrap_or_default();
            let responses = requests.count.saturating_add(served.unreadable_responses);
            let before = sampled.responses.replace(responses).unwrap_or(responses);
            let have_old_responded = self.handover.old > 0;
            self.handover.count(cohort, responses.saturating_sub(before), now);

            let durations = served.latency_buckets.into_iter().collect();
            let counts =
                RequestSample { requests, rejected: served.rejected_requests, durations, open: served.open_requests };
            self.served.record(provenance, counts, now);
            // Its responses up to the stop have shown whether there is an outage.
            if is_stopping && have_old_responded {
                return;
            }
            self.served.had_silent_calls |=
                served.has_silent_calls && (cohort == Cohort::Old || self.handover.old == 0);

            let unreadable = served.unreadable_responses;
            let at_start = if cohort == Cohort::New { 0 } else { unreadable };
            let before = sampled.unreadable_responses.replace(unreadable).unwrap_or(at_start);
            let sum = &mut self.unreadable_responses[cohort as usize];
            *sum = sum.saturating_add(unreadable.saturating_sub(before));
            match cohort {
                Cohort::Old => self.old_backlog = self.old_backlog.max(served.open_requests),
                Cohort::New => sampled.open_requests = served.open_requests,
            }
            let waited = served.oldest_request_age.and_then(|age| Duration::try_from(age).ok());
            self.has_kept_waiting |= cohort == Cohort::New && waited >= Some(WAIT);
            self.is_called |= cohort == Cohort::New && (responses > 0 || self.has_kept_waiting);
        }
        sampled.oom_kills = sampled.oom_kills.max(sample.oom_kills);
        for (comparison, last, current, lag) in [
            (&mut self.dns_queries, &mut sampled.dns_queries, sample.dns_queries, QUERY_LAG),
            (&mut self.connects, &mut sampled.connects, sample.connects, CONNECT_LAG),
        ] {
            // It is no fault to wait for a dependency while starting.
            let counts = cohort == Cohort::Old || status.serves() && now.since(status.serves_since()) >= lag;
            let growth = current.map(|current| Growth::read(last, current, Fall::LostPart).stopping_if(is_stopping));
            if let Some(growth) = growth.filter(|_| counts) {
                growth.add_to(comparison, cohort);
            }
        }
    }

    /// Leaves out all that happens until a time: the first readings after it are the new start of each count.
    pub(super) fn suspend(&mut self, until: Timestamp) {
        self.suspended_until = Some(until);
        self.since = until;
        self.forwarded.forget_readings();
        self.served.forget_readings();
        self.callers.forget_readings();
        for sampled in self.sampled.values_mut() {
            sampled.dns_queries = None;
            sampled.connects = None;
        }
    }

    pub(super) fn is_suspended(&self, now: Timestamp) -> bool {
        self.suspended_until.is_some_and(|until| now < until)
    }

    /// Updates the original containers, and forgets the others once they no longer exist.
    pub(super) fn refresh(&mut self, state: &State) {
        for (id, original) in &mut self.originals {
            *original = Arc::clone(state.container(id).unwrap_or(original));
        }
        let exists = |id: &ContainerId| state.container(id).is_some() || self.originals.contains_key(id);
        self.sampled.retain(|id, _| exists(id));
        self.forwarded.retain(exists);
        self.served.retain(exists);
    }

    pub(super) fn end_period(&mut self) {
        self.inherit_baseline();
        if let Some([forwarded, served]) = self.history.filter(|_| self.probation.is_some()) {
            self.forwarded.failures.widen_baseline(forwarded);
            self.served.failures.widen_baseline(served);
        }
        self.forwarded.end_period();
        self.served.end_period();
        self.callers.end_period();
        self.dns_queries.end_period();
        self.connects.end_period();
    }

    /// Returns the requests from the ingresses, or all if none of those was answered.
    pub(super) fn main_traffic(&self) -> &Traffic {
        let is_forwarded =
            [Cohort::Old, Cohort::New].iter().any(|cohort| self.forwarded.times[*cohort as usize].count() > 0);
        if is_forwarded { &self.forwarded } else { &self.served }
    }

    /// Returns the cohort that is to blame for failures of the service's callers; `None` while the new containers are
    /// ready, but not known to be called.
    pub(super) fn called_cohort<'a>(
        &self,
        containers: impl IntoIterator<Item = &'a Container>,
        now: Timestamp,
    ) -> Option<Cohort> {
        if self.is_called {
            return Some(Cohort::New);
        }
        let (new, old): (Vec<_>, Vec<_>) =
            containers.into_iter().partition(|container| self.subject.cohort(container) == Some(Cohort::New));
        if !new.iter().any(|container| container.status.serves()) {
            return Some(Cohort::Old);
        }
        // A version that fails its handshakes neither responds nor keeps anybody waiting. But nothing else is left.
        let have_clients_moved = self.handover.at.is_some_and(|at| now.since(at) >= RECONNECT);
        (have_clients_moved && old.iter().all(|container| container.status.state.is_terminal())).then_some(Cohort::New)
    }

    /// Returns how many of a container's processes the kernel has killed for lack of memory.
    pub(super) fn oom_kills(&self, container: &Container) -> u64 {
        self.sampled.get(&container.id).map_or(0, |it| it.oom_kills).max(container.status.oom_killed.into())
    }
}
