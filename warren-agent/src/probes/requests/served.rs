//! The requests that single containers have served, for verdicts.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use warren_agent_ebpf::abi::requests::{Ending, Requests, protocol};
use warren_measurements::Distribution;
use warren_proto::v1;

use super::RequestMaps;
use crate::probes::monotonic_now;

/// A request whose client has sent data more recently may be an upload in progress.
const UPLOAD_PAUSE: Duration = Duration::from_millis(500);

impl RequestMaps {
    /// Returns the samples of some containers, by id. `owners` has the container of each of their cgroups.
    pub(in crate::probes) fn served(&self, owners: &HashMap<u64, String>) -> BTreeMap<String, v1::ServedSample> {
        let mut sums = BTreeMap::new();
        for (cgroup, id) in owners {
            sums.entry(id).or_insert(Requests::NONE).merge(&self.by_cgroup.get(cgroup, 0).unwrap_or(Requests::NONE));
        }
        let mut samples: BTreeMap<_, _> =
            sums.iter().map(|(id, requests)| (String::clone(id), sample(requests))).collect();
        if samples.is_empty() {
            return samples;
        }
        let now = monotonic_now();
        for socket in self.list_sockets().into_values() {
            if socket.conversation.is_in_flight()
                && Duration::from_nanos(socket.conversation.asked_ns) + UPLOAD_PAUSE < now
                && protocol::is_readable(socket.conversation.protocol)
                && let Some(sample) = owners.get(&socket.cgroup).and_then(|id| samples.get_mut(id))
            {
                sample.open_requests += 1;
            }
        }
        samples
    }
}

fn sample(requests: &Requests) -> v1::ServedSample {
    let mut readable = v1::Attempts::default();
    let mut unreadable_responses = 0;
    for (protocol, counts) in (0..).zip(requests.counts) {
        if protocol::is_readable(protocol) {
            readable.count += counts.iter().sum::<u64>();
            readable.failures += counts[Ending::Failed as usize] + counts[Ending::Unanswered as usize];
        } else {
            unreadable_responses += counts[Ending::Answered as usize];
        }
    }
    let latency_buckets = Distribution::from(&requests.durations).buckets().collect();
    v1::ServedSample { requests: Some(readable), latency_buckets, unreadable_responses, open_requests: 0 }
}
