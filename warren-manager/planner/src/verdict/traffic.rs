//! Compares the requests that old and new containers receive.
//!
//! A deployment has two instances of [`Traffic`]: the requests that the ingresses have forwarded, and those that the
//! kernels have seen the containers serve. Each sample of either feeds five questions:
//!
//! - Do more requests fail? That is a [`Comparison`].
//! - Does each cohort work at all? See [`Soundness`].
//! - Are more requests rejected? See [`Rejections`].
//! - Are more requests slow? See [`Latency`].
//! - Are requests answered at all? The new cohort *hangs* if its [`Silence`] is long, while the old cohort is not
//!   silent and is known to answer promptly.

use std::{collections::BTreeMap, time::Duration};

use warren_manager_state::{
    RequestBaseline,
    clock::Timestamp,
    ids::{ContainerId, NodeId},
};
use warren_measurements::{Cumulative as _, Distribution, Fall, limits::SEVERAL};
use warren_proto::v1;

use super::{
    cohort::{ByCohort, Cohort},
    comparison::Comparison,
    growth::Growth,
    latency::{Latency, has_slowed},
    rejections::Rejections,
    significance::MIN_SAMPLES,
    silence::Silence,
    soundness::Soundness,
};

/// The time from a new container's first request in which its latency is ignored: caches and pools are still empty.
/// A longer one would delay the verdict on a slow version. See "Signals" in docs/reference/deployments.md.
const WARM_UP: Duration = Duration::from_secs(15);

/// The quantile of the old cohort's times that must be below [`PROMPT_SECONDS`]: all but one request in 1,000. It is
/// high because a few long polls among many quick requests can make a cohort look silent.
const PROMPT_QUANTILE: f64 = 0.999;

/// The seconds within which the old cohort must nearly always answer, for a silence of the new one to be a hang. It
/// leaves a margin to the 15 s of a long silence. See "Signals" in docs/reference/deployments.md.
const PROMPT_SECONDS: f64 = 10.0;

/// The requests to a deployment's containers, as either the ingresses or the kernels count them.
#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) failures: Comparison,
    pub(super) soundness: Soundness,
    pub(super) rejections: Rejections,
    pub(super) latency: Latency,
    /// The times of all responses, including those of a warm-up.
    pub(super) times: ByCohort<Distribution>,
    silences: ByCohort<Silence>,
    /// Whether the previous leader has seen the old containers answer promptly.
    was_prompt: bool,
    /// Whether silent calls may be subscriptions: the old containers had such calls too, or had no responses at all.
    pub(super) had_silent_calls: bool,
    /// What it means if one of these counters falls.
    fall: Fall,
    containers: BTreeMap<ContainerId, ContainerRequests>,
}

/// What one node has counted of the requests to one container, since it began to count.
pub(super) struct RequestSample {
    pub(super) requests: v1::Attempts,
    /// `None` from nodes of releases that do not count rejections.
    pub(super) rejected: Option<u64>,
    pub(super) durations: Distribution,
    /// The requests that await their response now.
    pub(super) open: u64,
}

/// The node that has sent a sample, and the container that the sample is about.
#[derive(Clone, Copy)]
pub(super) struct SampleSource<'a> {
    pub(super) node: &'a NodeId,
    pub(super) container: &'a ContainerId,
    pub(super) cohort: Cohort,
    /// Whether the container has begun to serve under observation, so that its first counts are recent.
    pub(super) began_at_zero: bool,
    /// Whether it is an old container that has been told to stop.
    pub(super) is_stopping: bool,
}

/// The latest counts of the requests to a container.
#[derive(Debug, Default)]
struct ContainerRequests {
    by_node: BTreeMap<NodeId, RequestReading>,
    first_request_at: Option<Timestamp>,
}

/// The latest counts from one node.
#[derive(Debug)]
struct RequestReading {
    failures: Option<v1::Attempts>,
    rejections: Option<v1::Attempts>,
    durations: Distribution,
}

/// What a sample adds to the previous one from the same source.
struct AddedRequests {
    failures: Growth,
    rejections: Option<Growth>,
    durations: Distribution,
}

impl Traffic {
    pub(super) fn new(fall: Fall) -> Self {
        Self {
            failures: Comparison::incoming(),
            soundness: Soundness::default(),
            rejections: Rejections::new(),
            latency: Latency::new(),
            times: ByCohort::default(),
            silences: ByCohort::default(),
            was_prompt: false,
            had_silent_calls: false,
            fall,
            containers: BTreeMap::new(),
        }
    }

    /// Returns what another leader needs to know about the old cohort's requests.
    pub(super) fn baseline(&self) -> RequestBaseline {
        RequestBaseline { requests: self.failures.baseline().map(Into::into), is_prompt: self.is_old_cohort_prompt() }
    }

    /// Takes over what [`Self::baseline`] has returned to another leader.
    pub(super) fn inherit(&mut self, baseline: RequestBaseline) {
        self.failures.inherit(baseline.requests);
        self.was_prompt = baseline.is_prompt;
    }

    /// Adds what a node has counted since its previous sample.
    pub(super) fn record(&mut self, source: SampleSource<'_>, sample: RequestSample, now: Timestamp) {
        let cohort = source.cohort;
        let open = sample.open;
        let has_had_requests = sample.requests.count > 0 || sample.durations.count() > 0;
        let added = self.replace_reading(source, sample);

        added.failures.add_to(&mut self.failures, cohort);
        self.soundness.add(cohort, added.failures);
        if let Some(rejections) = added.rejections {
            self.rejections.add(cohort, rejections);
        }
        // What a stopping container answers still shows that it has clients and does not hang.
        self.update_silence(source, &added, open);
        // But its times are not the usual ones.
        if let Growth::Stopping(_) = added.failures {
            return;
        }

        self.times[cohort].merge(&added.durations);
        let mut is_warm = false;
        if has_had_requests {
            let container = self.containers.entry(source.container.clone()).or_default();
            is_warm = now.since(*container.first_request_at.get_or_insert(now)) >= WARM_UP;
        }
        if cohort == Cohort::Old || is_warm {
            self.latency.add(cohort, added.failures, &added.durations);
        }
    }

    /// Leaves out a sample of a container that is not ready yet. If the container has had requests, the next sample may
    /// have further ones from before it was ready. So that sample becomes a first reading, which counts nothing.
    pub(super) fn skip(&mut self, source: SampleSource<'_>, sample: RequestSample) {
        if sample.requests.count == 0 && sample.open == 0 {
            return;
        }
        let undated = RequestReading { failures: None, rejections: None, durations: sample.durations };
        self.containers.entry(source.container.clone()).or_default().by_node.insert(source.node.clone(), undated);
    }

    /// Keeps a sample as the latest reading from its source, and returns the difference to the previous reading.
    fn replace_reading(&mut self, source: SampleSource<'_>, sample: RequestSample) -> AddedRequests {
        let fall = self.fall;
        // With a start of zero, even the first reading counts for the current period.
        let start = if source.began_at_zero { Some(v1::Attempts::default()) } else { None };
        let first = RequestReading { failures: start, rejections: start, durations: Distribution::EMPTY };
        let container = self.containers.entry(source.container.clone()).or_default();
        let last = container.by_node.entry(source.node.clone()).or_insert(first);

        let failures = Growth::read(&mut last.failures, sample.requests, fall).stopping_if(source.is_stopping);
        let rejections = sample.rejected.map(|rejected| {
            let current = v1::Attempts { count: sample.requests.count, failures: rejected };
            Growth::read(&mut last.rejections, current, fall).stopping_if(source.is_stopping)
        });
        let durations = sample.durations.since(&last.durations, fall);
        last.durations = sample.durations;
        AddedRequests { failures, rejections, durations }
    }

    /// Ends or prolongs the silence of a sample's cohort. `open` requests await their response.
    fn update_silence(&mut self, source: SampleSource<'_>, added: &AddedRequests, open: u64) {
        let silence = &mut self.silences[source.cohort];
        let (Growth::Grown(ended) | Growth::Stopping(ended)) = added.failures else {
            // A first reading cannot show that responses are missing.
            silence.note_response();
            return;
        };
        // Only a response has a duration: a request that fails without one was given up.
        let has_responded = added.durations.count() > 0 || ended.failures != ended.count;
        // A stop leaves requests unanswered. That hints at an outage only if nothing else is known of the old cohort.
        let is_due_to_stop = source.is_stopping && self.failures.has_recent_counts();
        if has_responded {
            silence.note_response();
        } else if !is_due_to_stop {
            silence.note_waiting(source.container, source.node, open, ended.failures as u64);
        }
    }

    pub(super) fn end_period(&mut self) {
        self.failures.end_period();
        self.soundness.end_period();
        self.rejections.end_period();
        self.latency.slow.end_period();
        self.silences.old.end_period();
        self.silences.new.end_period();
    }

    /// Makes the next reading of each counter its new start.
    pub(super) fn forget_readings(&mut self) {
        self.containers.clear();
        self.silences = ByCohort::default();
    }

    /// Forgets the readings of the containers that no longer exist.
    pub(super) fn retain(&mut self, exists: impl Fn(&ContainerId) -> bool) {
        self.containers.retain(|container, _| exists(container));
    }

    /// Whether a cohort has given a response that was timed.
    pub(super) fn has_responses(&self, cohort: Cohort) -> bool {
        self.times[cohort].count() > 0
    }

    /// Returns how many requests the new containers have left without a response, if they hang.
    ///
    /// Shares of failures cannot show that in time: each request keeps its client from sending the next.
    pub(super) fn hung_requests(&self) -> Option<u64> {
        let silence = &self.silences.new;
        let requests = silence.unanswered_requests();
        let hangs = self.is_unusually_silent() && silence.is_long() && requests >= u64::from(SEVERAL);
        hangs.then_some(requests)
    }

    /// Whether the new containers look broken, proven or not.
    pub(super) fn is_suspect(&self) -> bool {
        if self.soundness.had_old_failed() {
            return self.soundness.does_new_fail() || self.is_unusually_silent();
        }
        self.failures.differs_markedly()
            || self.soundness.may_new_fail()
            || self.rejections.shares.differs_markedly()
            || self.looks_slow()
            || self.is_unusually_silent()
    }

    /// Whether the new containers look slow. A cold start does too, until enough requests have followed the warm-up.
    fn looks_slow(&self) -> bool {
        if self.latency.slow.totals().new.count >= MIN_SAMPLES {
            self.latency.slow.differs_markedly()
        } else {
            has_slowed(&self.times)
        }
    }

    /// Whether the new containers are silent, while the old ones are neither silent too nor known for long waits.
    fn is_unusually_silent(&self) -> bool {
        self.silences.new.has_begun() && !self.silences.old.has_begun() && self.is_old_cohort_prompt()
    }

    fn is_old_cohort_prompt(&self) -> bool {
        if self.had_silent_calls {
            return false;
        }
        match self.times.old.quantile(PROMPT_QUANTILE) {
            Some(seconds) => seconds < PROMPT_SECONDS,
            None => self.was_prompt,
        }
    }
}
