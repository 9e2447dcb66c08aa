//! Adds a node's sample of a container to the counts of the container's cohort.
//!
//! Any node may report the requests that its ingress has forwarded to the container. Only the container's own node
//! reports the rest: the requests that it has served, its OOM kills, its DNS queries and its connections. All counts
//! are cumulative, so each is compared with its previous reading.
//!
//! Nothing counts against a new container before it is first ready: until then, its samples only move the point from
//! which it is counted.

use std::time::Duration;

use warren_manager_state::{Container, Desired, clock::Timestamp, ids::NodeId};
use warren_measurements::Fall;
use warren_proto::v1;

use super::Evidence;
use crate::verdict::{
    cohort::Cohort,
    growth::Growth,
    traffic::{RequestSample, SampleSource},
};

/// The time after a container has become ready in which its node may still report connections of its start. It is the
/// time between two samples.
const CONNECT_LAG: Duration = Duration::from_secs(1);

/// The same for DNS queries. It is longer because the agent must first tell failures from misses of the search list
/// (ADR 40).
const QUERY_LAG: Duration = Duration::from_secs(3);

/// The age from which an open request is being kept waiting. A judgement: a sample meets younger ones by chance at any
/// busy container.
const LONG_WAIT: Duration = Duration::from_secs(1);

impl Evidence {
    /// Adds what a node has counted of a container since its previous sample.
    pub(in crate::verdict) fn record(
        &mut self,
        node: &NodeId,
        container: &Container,
        sample: &v1::ContainerSample,
        now: Timestamp,
    ) {
        if self.is_suspended(now) {
            return;
        }
        let Some(cohort) = self.key.cohort(container) else { return };
        let source = SampleSource {
            node,
            container: &container.id,
            cohort,
            began_at_zero: cohort == Cohort::New && container.status.serves_since() >= self.since,
            is_stopping: cohort == Cohort::Old && container.desired == Desired::Removed,
        };
        // No other node can speak for the container itself.
        let is_own_node = container.node.as_ref() == Some(node);
        if cohort == Cohort::New && is_own_node {
            self.first_sample_at.get_or_insert(now);
        }
        let is_counted = cohort == Cohort::Old || self.note_readiness(container);
        if !is_counted {
            return self.skip(source, sample, is_own_node);
        }

        if let Some(requests) = forwarded_requests(sample) {
            self.forwarded.record(source, requests, now);
        }
        if !is_own_node {
            return;
        }
        if let Some(served) = &sample.served {
            let had_old_responded = self.handover.responses.old > 0;
            self.record_responses(source, served, now);
            // The old cohort's responses up to the stop have shown whether there is an outage. What else goes wrong
            // while it shuts down must not excuse the new version.
            if source.is_stopping && had_old_responded {
                return;
            }
            self.record_unreadable_responses(source, served);
            self.record_waiting_requests(source, served);
        }

        let reading = self.readings.entry(container.id.clone()).or_default();
        reading.oom_kills = reading.oom_kills.max(sample.oom_kills);
        self.record_outgoing(source, container, sample, now);
    }

    /// Notes whether a new container has been ready since its start, and returns that. If it stops being ready later, its
    /// failures do count.
    fn note_readiness(&mut self, container: &Container) -> bool {
        let reading = self.readings.entry(container.id.clone()).or_default();
        if container.status.is_starting() {
            // Its node may have started it again.
            reading.has_been_ready = false;
        } else if container.status.serves() {
            reading.has_been_ready = true;
        }
        reading.has_been_ready
    }

    /// Keeps a sample as the latest reading, and counts nothing of it.
    fn skip(&mut self, source: SampleSource<'_>, sample: &v1::ContainerSample, is_own_node: bool) {
        if let Some(requests) = forwarded_requests(sample) {
            self.forwarded.skip(source, requests);
        }
        if !is_own_node {
            return;
        }
        let reading = self.readings.entry(source.container.clone()).or_default();
        reading.oom_kills = reading.oom_kills.max(sample.oom_kills);
        reading.oom_kills_of_start = reading.oom_kills;
        reading.dns_queries = sample.dns_queries.or(reading.dns_queries);
        reading.connects = sample.connects.or(reading.connects);
        if let Some(served) = &sample.served {
            reading.responses = Some(all_responses(served));
            reading.unreadable_responses = Some(served.unreadable_responses);
            self.served.skip(source, served_requests(served));
        }
    }

    /// Adds the requests that a container has served to the handover and to the comparisons.
    fn record_responses(&mut self, source: SampleSource<'_>, served: &v1::ServedSample, now: Timestamp) {
        let responses = all_responses(served);
        let reading = self.readings.entry(source.container.clone()).or_default();
        // A first reading adds nothing, because its responses may be from any time.
        let before = reading.responses.replace(responses).unwrap_or(responses);
        self.handover.count(source.cohort, responses.saturating_sub(before), now);
        self.served.record(source, served_requests(served), now);
    }

    fn record_unreadable_responses(&mut self, source: SampleSource<'_>, served: &v1::ServedSample) {
        let current = served.unreadable_responses;
        // All responses of a new container belong to this deployment, but those of an old one may be long past.
        let at_start = if source.cohort == Cohort::New { 0 } else { current };
        let reading = self.readings.entry(source.container.clone()).or_default();
        let before = reading.unreadable_responses.replace(current).unwrap_or(at_start);
        let sum = &mut self.unreadable_responses[source.cohort];
        *sum = sum.saturating_add(current.saturating_sub(before));
    }

    /// Notes the requests that a container has not answered yet, and whether a new one is called at all.
    fn record_waiting_requests(&mut self, source: SampleSource<'_>, served: &v1::ServedSample) {
        match source.cohort {
            Cohort::Old => {
                self.served.had_silent_calls |= served.has_silent_calls;
                self.old_backlog = self.old_backlog.max(served.open_requests);
            }
            Cohort::New => {
                // Silent calls at a new container may be a hang, unless the old cohort has not responded either.
                self.served.had_silent_calls |= served.has_silent_calls && self.handover.responses.old == 0;
                self.readings.entry(source.container.clone()).or_default().open_requests = served.open_requests;

                let longest_wait = served.oldest_request_age.and_then(|age| Duration::try_from(age).ok());
                self.has_new_kept_waiting |= longest_wait >= Some(LONG_WAIT);
                self.is_new_called |= all_responses(served) > 0 || self.has_new_kept_waiting;
            }
        }
    }

    /// Adds a container's DNS queries and the connections that it has tried to open.
    fn record_outgoing(
        &mut self,
        source: SampleSource<'_>,
        container: &Container,
        sample: &v1::ContainerSample,
        now: Timestamp,
    ) {
        // It is no fault to wait for a dependency while starting. Those counts arrive late, and are read but not compared.
        let status = &container.status;
        let is_past_start = |lag: Duration| match source.cohort {
            Cohort::Old => true,
            Cohort::New => status.serves() && now.since(status.serves_since()) >= lag,
        };

        let reading = self.readings.entry(container.id.clone()).or_default();
        if let Some(current) = sample.dns_queries {
            let growth = Growth::read(&mut reading.dns_queries, current, Fall::LostPart);
            if is_past_start(QUERY_LAG) {
                growth.stopping_if(source.is_stopping).add_to(&mut self.dns_queries, source.cohort);
            }
        }
        if let Some(current) = sample.connects {
            let growth = Growth::read(&mut reading.connects, current, Fall::LostPart);
            if is_past_start(CONNECT_LAG) {
                growth.stopping_if(source.is_stopping).add_to(&mut self.connects, source.cohort);
            }
        }
    }
}

/// Returns the requests that the reporting node's ingress has sent to the container, if it has counted any.
fn forwarded_requests(sample: &v1::ContainerSample) -> Option<RequestSample> {
    Some(RequestSample {
        requests: sample.requests?,
        rejected: sample.rejected_requests,
        durations: sample.latency_buckets.iter().map(|(bucket, count)| (*bucket, *count)).collect(),
        open: sample.open_requests,
    })
}

/// Returns the requests that the container has served in protocols that can be read.
fn served_requests(served: &v1::ServedSample) -> RequestSample {
    RequestSample {
        requests: served.requests.unwrap_or_default(),
        rejected: served.rejected_requests,
        durations: served.latency_buckets.iter().map(|(bucket, count)| (*bucket, *count)).collect(),
        open: served.open_requests,
    }
}

/// Returns the number of the container's responses in any protocol.
fn all_responses(served: &v1::ServedSample) -> u64 {
    served.requests.unwrap_or_default().count.saturating_add(served.unreadable_responses)
}
