//! Turns the nodes' cumulative samples into counts of the old and the new containers.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use warren_proto::v1;

use super::comparison::{Cohort, Comparison, MIN_SAMPLES, Ratio};
use crate::{
    clock::Timestamp,
    history::Tally,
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
/// Samples have `2^SCALE` buckets for each power of two.
const SCALE: i32 = 3;
/// Indices of the buckets from 1 µs to 1024 s.
const BUCKETS: Range<i32> = -160..80;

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
    pub(super) request_times: [Tally; 2],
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
    usual: Durations,
}

/// Numbers of requests, by the index of their bucket.
type Durations = BTreeMap<i32, u64>;

/// The latest counts of a container.
#[derive(Debug, Default)]
struct Sampled {
    ingresses: BTreeMap<NodeId, (Option<v1::Attempts>, Durations)>,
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
    Reset,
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
            latency: Latency { slow: Comparison::incoming(), limit: None, usual: Durations::new() },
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
            let (last, durations) = sampled.ingresses.entry(node.clone()).or_insert((zero, Durations::new()));
            let growth = Growth::read(last, requests);
            growth.add_to(&mut self.requests, cohort);

            let mut added = sample.latency_buckets;
            added.retain(|index, _| BUCKETS.contains(index));
            for (index, count) in &mut added {
                *count = count.saturating_sub(durations.insert(*index, *count).unwrap_or(0));
                self.request_times[cohort as usize].observe(SCALE, *index, *count);
            }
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
            let Some(growth) = current.map(|current| Growth::read(last, current)) else { continue };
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
    fn add(&mut self, cohort: Cohort, growth: Growth, durations: &Durations) {
        if self.limit.is_none() && cohort == Cohort::New {
            self.fix_limit();
        }
        match (self.limit.map(|limit| slower_than(limit, durations)), growth) {
            (Some(slow), Growth::Undated(_)) => Growth::Undated(slow).add_to(&mut self.slow, cohort),
            (Some(slow), Growth::Grown(_)) => self.slow.count(cohort, slow),
            (None, _) if cohort == Cohort::Old => {
                for (index, count) in durations {
                    let sum = self.usual.entry(*index).or_default();
                    *sum = sum.saturating_add(*count);
                }
            }
            _ => {}
        }
    }

    /// Derives the limit from the old containers' requests, if there are enough.
    fn fix_limit(&mut self) {
        let all: f64 = self.usual.values().map(|count| *count as f64).sum();
        let mut below = 0.0;
        let quantile = self.usual.iter().find(|(_, count)| {
            below += **count as f64;
            below >= all * USUAL_QUANTILE
        });
        if let Some((index, _)) = quantile.filter(|_| all >= MIN_SAMPLES) {
            let usual = lower_bound(index + 1);
            let limit = *self.limit.insert(usual + usual.max(MIN_SLOWDOWN.as_secs_f64()));
            self.slow.count_earlier(slower_than(limit, &self.usual));
        }
    }
}

/// Returns the seconds at which a bucket begins.
fn lower_bound(index: i32) -> f64 {
    (f64::from(index) / f64::from(1 << SCALE)).exp2()
}

fn slower_than(limit: f64, durations: &Durations) -> Ratio {
    durations.iter().fold(Ratio::default(), |sum, (index, count)| {
        let count = *count as f64;
        sum + Ratio { count, failures: if lower_bound(*index) >= limit { count } else { 0.0 } }
    })
}

// === impl Growth ===

impl Growth {
    /// Replaces the last reading of a counter.
    fn read(last: &mut Option<v1::Attempts>, current: v1::Attempts) -> Self {
        let ratio = |count: u64, failures: u64| Ratio { count: count as f64, failures: failures.min(count) as f64 };
        match last.replace(current) {
            None => Self::Undated(ratio(current.count, current.failures)),
            Some(last) if current.count < last.count || current.failures < last.failures => Self::Reset,
            Some(last) => Self::Grown(ratio(current.count - last.count, current.failures - last.failures)),
        }
    }

    fn add_to(self, comparison: &mut Comparison, cohort: Cohort) {
        match (self, cohort) {
            (Self::Grown(ratio), _) => comparison.count(cohort, ratio),
            (Self::Undated(ratio), Cohort::Old) => comparison.count_earlier(ratio),
            // These may be from an outage that the old containers have had too.
            (Self::Undated(_), Cohort::New) | (Self::Reset, _) => {}
        }
    }
}
