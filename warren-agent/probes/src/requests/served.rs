//! The requests that single containers have served, for verdicts and drains.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use warren_agent_ebpf::{
    abi::requests::{Ending, Requests, protocol},
    conversation::{Conversation, http2::Stream},
};
use warren_measurements::Distribution;
use warren_proto::v1;

use super::{RequestMaps, RequestTally};
use crate::monotonic_now;

/// A request whose client has sent data more recently may be an upload in progress.
const UPLOAD_PAUSE: Duration = Duration::from_millis(500);
/// No drain waits for an older request in a protocol that cannot be read: it may be a stream, or expect no response.
const MAX_UNREADABLE_AGE: Duration = Duration::from_secs(10);

impl RequestMaps {
    /// Returns the samples of some containers, by id. `owners` has the container of each of their cgroups.
    pub(crate) fn served(&self, owners: &HashMap<u64, String>) -> BTreeMap<String, v1::ServedSample> {
        let mut sums = BTreeMap::new();
        for (cgroup, id) in owners {
            let tally = RequestTally::read(&self.by_cgroup, &self.rejected_by_cgroup, cgroup);
            sums.entry(id).or_insert(RequestTally::NONE).merge(&tally);
        }
        let mut samples: BTreeMap<_, _> =
            sums.iter().map(|(id, requests)| (String::clone(id), sample(requests))).collect();
        if samples.is_empty() {
            return samples;
        }
        let now = monotonic_now();
        let mut sockets = self.list_sockets();
        let is_closed = |cookie: &u64| self.sessions.get(cookie, 0).is_ok_and(|session| session.is_closed != 0);
        sockets.retain(|cookie, socket| socket.conversation.protocol != protocol::HTTP2 || !is_closed(cookie));
        for socket in sockets.values() {
            if let Some(sample) = owners.get(&socket.cgroup).and_then(|id| samples.get_mut(id)) {
                add_connection(sample, &socket.conversation, now);
            }
        }
        for (key, stream) in self.list_streams() {
            let owner = sockets.get(&key.cookie).and_then(|socket| owners.get(&socket.cgroup));
            if let Some(sample) = owner.and_then(|id| samples.get_mut(id)) {
                add_stream(sample, &stream, now);
            }
        }
        samples
    }
}

fn add_connection(sample: &mut v1::ServedSample, conversation: &Conversation, now: Duration) {
    sample.open_connections += 1;
    if !conversation.is_in_flight() && !conversation.is_new() {
        return;
    }
    let is_readable = protocol::is_readable(conversation.protocol);
    if is_readable && Duration::from_nanos(conversation.asked_ns) + UPLOAD_PAUSE < now {
        sample.open_requests += 1;
    }
    let age = now.saturating_sub(Duration::from_nanos(conversation.began_ns));
    if is_readable || age < MAX_UNREADABLE_AGE {
        add_age(sample, age);
    }
}

fn add_stream(sample: &mut v1::ServedSample, stream: &Stream, now: Duration) {
    sample.open_requests +=
        u64::from(stream.is_awaited() && Duration::from_nanos(stream.asked_ns) + UPLOAD_PAUSE < now);
    if stream.may_be_subscription(now.as_nanos() as u64) {
        sample.has_silent_calls |= stream.is_awaited();
    } else {
        add_age(sample, now.saturating_sub(Duration::from_nanos(stream.began_ns)));
    }
}

fn add_age(sample: &mut v1::ServedSample, age: Duration) {
    let oldest = sample.oldest_request_age.and_then(|age| age.try_into().ok()).unwrap_or_default();
    sample.oldest_request_age = Some(age.max(oldest).into());
}

/// Counts the requests whose results are known.
pub(crate) fn readable_attempts(requests: &Requests) -> v1::Attempts {
    let mut readable = v1::Attempts::default();
    for (protocol, counts) in (0..).zip(requests.counts).filter(|(protocol, _)| protocol::is_readable(*protocol)) {
        readable.count += counts.iter().sum::<u64>() - unreadable_responses(protocol, counts);
        readable.failures += counts[Ending::Failed as usize] + counts[Ending::Unanswered as usize];
    }
    readable
}

/// In HTTP/2, a status may be hidden in the table of its compression.
fn unreadable_responses(protocol: u8, counts: [u64; 4]) -> u64 {
    let hides_results = !protocol::is_readable(protocol) || protocol == protocol::HTTP2;
    if hides_results { counts[Ending::Answered as usize] } else { 0 }
}

fn sample(RequestTally { all: requests, rejected }: &RequestTally) -> v1::ServedSample {
    let readable = readable_attempts(requests);
    let unreadable = (0..).zip(requests.counts).map(|(protocol, counts)| unreadable_responses(protocol, counts));
    let latency_buckets = Distribution::from(&requests.durations).buckets().collect();
    v1::ServedSample {
        requests: Some(readable),
        latency_buckets,
        unreadable_responses: unreadable.sum(),
        rejected_requests: Some(rejected.iter().sum()),
        ..Default::default()
    }
}
