//! Turns the nodes' cumulative samples into counts of the old and the new containers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use warren_measurements::{Cumulative as _, Distribution, Fall};
use warren_proto::v1;

use super::comparison::{Cohort, Comparison, MIN_SAMPLES, Ratio};
use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId},
    state::{Container, State},
};

/// Time from a new container's first request in which its latency is ignored: caches and pools are still empty.
const WARM_UP: Duration = Duration::from_secs(15);
/// How long after a container has become ready its node may still report connections and DNS queries of its start.
const CONNECT_LAG: Duration = Duration::from_secs(1);
const QUERY_LAG: Duration = Duration::from_secs(3);
/// A slow request takes twice as long as this quantile of the old containers' requests, and this much longer.
const USUAL_QUANTILE: f64 = 0.9;
const MIN_SLOWDOWN: Duration = Duration::from_millis(50);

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
    pub(super) requests: Comparison,
    pub(super) latency: Latency,
    pub(super) dns_queries: Comparison,
    pub(super) connects: Comparison,
    /// By cohort. They are shown, and decide nothing.
    pub(super) request_times: [Distribution; 2],
    pub(super) since: Timestamp,
    sampled: BTreeMap<ContainerId, Sampled>,
}

/// Compares the shares of slow requests.
#[derive(Debug)]
pub(super) struct Latency {
    pub(super) slow: Comparison,
    /// Seconds from which a request is slow. Fixed once the first new container is warm.
    pub(super) limit: Option<f64>,
    /// The old containers' requests until then.
    usual: Distribution,
}

/// The latest counts of a container.
#[derive(Debug, Default)]
struct Sampled {
    ingresses: BTreeMap<NodeId, (Option<v1::Attempts>, Distribution)>,
    first_request_at: Option<Timestamp>,
    dns_queries: Option<v1::Attempts>,
    connects: Option<v1::Attempts>,
    oom_kills: u64,
}

/// What a counter shows since its previous reading.
#[derive(Clone, Copy)]
enum Growth {
    /// There is no previous reading, so the counts have no time.
    Undated(Ratio),
    Grown(Ratio),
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
            requests: Comparison::incoming(),
            latency: Latency { slow: Comparison::incoming(), limit: None, usual: Distribution::EMPTY },
            dns_queries: Comparison::outgoing(),
            connects: Comparison::outgoing(),
            request_times: Default::default(),
            since: now,
            sampled: BTreeMap::new(),
        }
    }

    /// Adds what a node has counted of a container since its previous sample.
    pub(super) fn record(&mut self, node: &NodeId, container: &Container, sample: v1::ContainerSample, now: Timestamp) {
        let Some(cohort) = self.subject.cohort(container) else { return };
        let sampled = self.sampled.entry(container.id.clone()).or_default();
        let status = &container.status;

        if let Some(requests) = sample.requests {
            // A container that has begun to serve under observation has begun at zero.
            let zero = (cohort == Cohort::New && status.serves_since() >= self.since).then(v1::Attempts::default);
            let (last, durations) = sampled.ingresses.entry(node.clone()).or_insert((zero, Distribution::EMPTY));
            let growth = Growth::read(last, requests, Fall::Reset);
            growth.add_to(&mut self.requests, cohort);

            let before = std::mem::replace(durations, sample.latency_buckets.into_iter().collect());
            let added = durations.since(&before, Fall::Reset);
            self.request_times[cohort as usize].merge(&added);
            let is_warm = requests.count > 0 && now.since(*sampled.first_request_at.get_or_insert(now)) >= WARM_UP;
            if cohort == Cohort::Old || is_warm {
                self.latency.add(cohort, growth, &added);
            }
        }

        if container.node.as_ref() != Some(node) {
            return;
        }
        sampled.oom_kills = sampled.oom_kills.max(sample.oom_kills);
        for (comparison, last, current, lag) in [
            (&mut self.dns_queries, &mut sampled.dns_queries, sample.dns_queries, QUERY_LAG),
            (&mut self.connects, &mut sampled.connects, sample.connects, CONNECT_LAG),
        ] {
            let Some(growth) = current.map(|current| Growth::read(last, current, Fall::LostPart)) else { continue };
            // It is no fault to wait for a dependency while starting.
            if cohort == Cohort::Old || status.serves() && now.since(status.serves_since()) >= lag {
                growth.add_to(comparison, cohort);
            }
        }
    }

    /// Updates the original containers, and forgets the others once they no longer exist.
    pub(super) fn refresh(&mut self, state: &State) {
        for (id, original) in &mut self.originals {
            *original = Arc::clone(state.container(id).unwrap_or(original));
        }
        self.sampled.retain(|id, _| state.container(id).is_some() || self.originals.contains_key(id));
    }

    pub(super) fn end_period(&mut self) {
        for comparison in [&mut self.requests, &mut self.latency.slow, &mut self.dns_queries, &mut self.connects] {
            comparison.end_period();
        }
    }

    /// Returns how many of a container's processes the kernel has killed for lack of memory.
    pub(super) fn oom_kills(&self, container: &Container) -> u64 {
        self.sampled.get(&container.id).map_or(0, |it| it.oom_kills).max(container.status.oom_killed.into())
    }
}

// === impl Latency ===

impl Latency {
    /// Adds the durations of the requests by which a counter has grown.
    fn add(&mut self, cohort: Cohort, growth: Growth, durations: &Distribution) {
        if self.limit.is_none() && cohort == Cohort::New {
            self.fix_limit();
        }
        match (self.limit.map(|limit| slower_than(limit, durations)), growth) {
            (Some(slow), Growth::Undated(_)) => Growth::Undated(slow).add_to(&mut self.slow, cohort),
            (Some(slow), Growth::Grown(_)) => self.slow.count(cohort, slow),
            (None, _) if cohort == Cohort::Old => self.usual.merge(durations),
            _ => {}
        }
    }

    /// Derives the limit from the old containers' requests, if there are enough.
    fn fix_limit(&mut self) {
        if let Some(usual) = self.usual.quantile(USUAL_QUANTILE).filter(|_| self.usual.count() as f64 >= MIN_SAMPLES) {
            let limit = *self.limit.insert(usual + usual.max(MIN_SLOWDOWN.as_secs_f64()));
            self.slow.count_earlier(slower_than(limit, &self.usual));
        }
    }
}

fn slower_than(limit: f64, durations: &Distribution) -> Ratio {
    let (_, slow) = durations.split(limit);
    Ratio { count: durations.count() as f64, failures: slow.count() as f64 }
}

// === impl Growth ===

impl Growth {
    /// Replaces the last reading of a counter.
    fn read(last: &mut Option<v1::Attempts>, current: v1::Attempts, fall: Fall) -> Self {
        let ratio =
            |v1::Attempts { count, failures }| Ratio { count: count as f64, failures: failures.min(count) as f64 };
        match last.replace(current) {
            None => Self::Undated(ratio(current)),
            Some(last) => Self::Grown(ratio(current.since(&last, fall))),
        }
    }

    fn add_to(self, comparison: &mut Comparison, cohort: Cohort) {
        match (self, cohort) {
            (Self::Grown(ratio), _) => comparison.count(cohort, ratio),
            (Self::Undated(ratio), Cohort::Old) => comparison.count_earlier(ratio),
            // These may be from an outage that the old containers have had too.
            (Self::Undated(_), Cohort::New) => {}
        }
    }
}
