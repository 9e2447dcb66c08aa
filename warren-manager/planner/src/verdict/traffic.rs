//! Compares the requests that old and new containers receive: their failures, their latency, and whether any is answered.

use std::{collections::BTreeMap, time::Duration};

use warren_manager_state::{
    RequestBaseline,
    clock::Timestamp,
    ids::{ContainerId, NodeId},
};
use warren_measurements::{Cumulative as _, Distribution, Fall};
use warren_proto::v1;

use super::{
    comparison::{Cohort, Comparison, MIN_SAMPLES, Ratio, SEVERAL},
    growth::Growth,
    rejections::Rejections,
    silence::Silence,
};

/// Time from a new container's first request in which its latency is ignored: caches and pools are still empty.
const WARM_UP: Duration = Duration::from_secs(15);
/// A slow request takes twice as long as this quantile of the old containers' requests, and this much longer.
const USUAL_QUANTILE: f64 = 0.9;
const MIN_SLOWDOWN: Duration = Duration::from_millis(50);
/// Seconds within which old containers must answer nearly always, for a silence of the new ones to be a hang.
const MAX_USUAL: f64 = 10.0;

/// The requests to a deployment's containers, as either the ingresses or the kernels count them.
#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) failures: Comparison,
    pub(super) rejections: Rejections,
    pub(super) latency: Latency,
    /// By cohort.
    pub(super) times: [Distribution; 2],
    silences: [Silence; 2],
    /// Whether the previous leader has seen the old containers answer promptly.
    was_prompt: bool,
    /// Whether silent calls may be subscriptions: the old containers had such too, or no others.
    pub(super) had_silent_calls: bool,
    fall: Fall,
    containers: BTreeMap<ContainerId, Received>,
}

/// What one node has counted of the requests to one container.
pub(super) struct RequestSample {
    pub(super) requests: v1::Attempts,
    pub(super) rejected: Option<u64>,
    pub(super) durations: Distribution,
    pub(super) open: u64,
}

/// Whose sample it is.
#[derive(Clone, Copy)]
pub(super) struct Provenance<'a> {
    pub(super) node: &'a NodeId,
    pub(super) container: &'a ContainerId,
    pub(super) cohort: Cohort,
    /// Whether the container has begun to serve under observation, so that its first counts are recent.
    pub(super) began_at_zero: bool,
    /// Whether it is an old container that has been told to stop.
    pub(super) is_stopping: bool,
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
struct Received {
    by_node: BTreeMap<NodeId, Reading>,
    first_request_at: Option<Timestamp>,
}

#[derive(Debug)]
struct Reading {
    failures: Option<v1::Attempts>,
    rejections: Option<v1::Attempts>,
    durations: Distribution,
}

// === impl Traffic ===

impl Traffic {
    pub(super) fn new(fall: Fall) -> Self {
        Self {
            failures: Comparison::incoming(),
            rejections: Rejections::new(),
            latency: Latency { slow: Comparison::incoming(), limit: None, usual: Distribution::EMPTY },
            times: Default::default(),
            silences: Default::default(),
            was_prompt: false,
            had_silent_calls: false,
            fall,
            containers: BTreeMap::new(),
        }
    }

    pub(super) fn baseline(&self) -> RequestBaseline {
        RequestBaseline { requests: self.failures.baseline().map(Into::into), is_prompt: self.is_prompt() }
    }

    pub(super) fn inherit(&mut self, baseline: RequestBaseline) {
        self.failures.inherit(baseline.requests);
        self.was_prompt = baseline.is_prompt;
    }

    /// Adds what a node has counted since its previous sample.
    pub(super) fn record(&mut self, provenance: Provenance<'_>, sample: RequestSample, now: Timestamp) {
        let Provenance { node, container, cohort, began_at_zero, is_stopping } = provenance;
        let received = self.containers.entry(container.clone()).or_default();
        let start = began_at_zero.then(v1::Attempts::default);
        let first = Reading { failures: start, rejections: start, durations: Distribution::EMPTY };
        let Reading { failures, rejections, durations } = received.by_node.entry(node.clone()).or_insert(first);
        let growth = Growth::read(failures, sample.requests, self.fall).stopping_if(is_stopping);
        let rejected = sample.rejected.map(|failures| v1::Attempts { failures, ..sample.requests });
        let rejected = rejected.map(|current| Growth::read(rejections, current, self.fall).stopping_if(is_stopping));
        let added = sample.durations.since(durations, self.fall);
        *durations = sample.durations;

        growth.add_to(&mut self.failures, cohort);
        if let Some(rejected) = rejected {
            self.rejections.add(cohort, rejected);
        }
        // What a stopping container answers still shows that it has clients and does not hang.
        let silence = &mut self.silences[cohort as usize];
        match growth {
            Growth::Grown(ratio) | Growth::Stopping(ratio) if added.count() == 0 && ratio.failures == ratio.count => {
                if !(is_stopping && self.failures.has_recent_counts()) {
                    silence.note_waiting((container, node), sample.open, ratio.failures as u64);
                }
            }
            _ => silence.note_response(),
        }
        if let Growth::Stopping(_) = growth {
            return;
        }

        self.times[cohort as usize].merge(&added);
        let is_called = sample.requests.count > 0 || durations.count() > 0;
        let is_warm = is_called && now.since(*received.first_request_at.get_or_insert(now)) >= WARM_UP;
        if cohort == Cohort::Old || is_warm {
            self.latency.add(cohort, growth, &added);
        }
    }

    pub(super) fn end_period(&mut self) {
        self.failures.end_period();
        self.rejections.end_period();
        self.latency.slow.end_period();
        self.silences.iter_mut().for_each(Silence::end_period);
    }

    pub(super) fn forget_readings(&mut self) {
        self.containers.clear();
        self.silences = Default::default();
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&ContainerId) -> bool) {
        self.containers.retain(|container, _| exists(container));
    }

    /// Returns how many requests the new containers have left without a response, if they hang.
    ///
    /// Shares of failures cannot show that in time: each request keeps its client from sending the next.
    pub(super) fn hung_requests(&self) -> Option<u64> {
        let silence = self.unusual_silence().filter(|silence| silence.is_long())?;
        Some(silence.requests()).filter(|requests| *requests >= SEVERAL)
    }

    /// Whether the new containers look broken, proven or not.
    pub(super) fn is_suspect(&self) -> bool {
        self.failures.differs_markedly()
            || self.rejections.shares.differs_markedly()
            || self.looks_slow()
            || self.unusual_silence().is_some()
    }

    /// A cold start looks so too, until enough requests have followed it.
    fn looks_slow(&self) -> bool {
        if self.latency.slow.clone().counted(Cohort::New).count >= MIN_SAMPLES {
            self.latency.slow.differs_markedly()
        } else {
            has_slowed(&self.times)
        }
    }

    /// Returns the silence of the new containers, unless the old ones are silent too, or known for long waits.
    fn unusual_silence(&self) -> Option<&Silence> {
        let [old, new] = &self.silences;
        (new.has_begun() && !old.has_begun() && self.is_prompt()).then_some(new)
    }

    fn is_prompt(&self) -> bool {
        !self.had_silent_calls
            && self.times[Cohort::Old as usize].quantile(0.999).map_or(self.was_prompt, |usual| usual < MAX_USUAL)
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
        self.limit = slow_from(&self.usual);
        if let Some(limit) = self.limit {
            self.slow.count_earlier(slower_than(limit, &self.usual));
        }
    }
}

/// Whether markedly more of the new cohort's times are slow than of the old one's, and more than a tail.
pub(super) fn has_slowed([old, new]: &[Distribution; 2]) -> bool {
    slow_from(old).is_some_and(|limit| {
        let slow = slower_than(limit, new);
        slow.share() > 1.0 - USUAL_QUANTILE && slow.exceeds_markedly(slower_than(limit, old))
    })
}

/// Returns the seconds from which a request is slow, if there are enough usual ones.
fn slow_from(usual: &Distribution) -> Option<f64> {
    let high = usual.quantile(USUAL_QUANTILE).filter(|_| usual.count() as f64 >= MIN_SAMPLES)?;
    Some(high + high.max(MIN_SLOWDOWN.as_secs_f64()))
}

fn slower_than(limit: f64, durations: &Distribution) -> Ratio {
    let (_, slow) = durations.split(limit);
    Ratio { count: durations.count() as f64, failures: slow.count() as f64 }
}
