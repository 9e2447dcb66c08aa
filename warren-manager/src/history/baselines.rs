//! Turns a node's cumulative series into increases. Only this module knows their names and labels.
//!
//! Where it is unclear when something was counted, it is left out: old counts never look recent.

use std::{collections::BTreeMap, sync::Arc};

use warren_spec::Stack;
use warren_telemetry::{Exponential, Key, Labels, Measurement, Series};

use super::{
    archive::Millis,
    tally::{Count, Tally, Topic},
};
use crate::state::{Service, State};

const CONNECTS: &str = "warren_tcp_connects_total";
const RESPONSES: &str = "warren_ingress_responses_total";
const STREAMS: &str = "warren_ingress_tcp_connections_total";

/// Time in which a new agent gets the series of an ingress process that is older than it.
const INGRESS_DELAY: Millis = 10_000;
/// How long a missing series is remembered at least. One that could not be read comes back with its old counts.
const MAX_ABSENCE: Millis = 300_000;
/// Approximate bytes of a node's series beyond which the missing ones are forgotten early.
const MAX_MISSING_SIZE: usize = 32 << 20;

/// A telemetry snapshot, or a part of a large one.
#[derive(Debug)]
pub(crate) struct Readings {
    pub(crate) epoch: String,
    /// Milliseconds on the node's clock.
    pub(crate) taken_at: Option<u64>,
    pub(crate) is_incremental: bool,
    pub(crate) series: Vec<Series>,
}

/// The latest values of a node's series. Histograms are shared with the exported telemetry.
#[derive(Debug, Default)]
pub(super) struct Baselines {
    epoch: String,
    values: BTreeMap<Key, Baseline>,
    /// From when a new series of the ingress has begun at zero.
    knows_ingress_at: Option<Millis>,
    pub(super) lacks_probes: bool,
}

#[derive(Debug)]
struct Baseline {
    value: Measurement,
    missing_since: Option<Millis>,
}

impl Baselines {
    /// Replaces the values, and calls `increased` for each series that has grown.
    pub(super) fn advance(
        &mut self,
        readings: Readings,
        now: Millis,
        mut increased: impl FnMut(&Labels, Topic, &Tally),
    ) {
        if readings.epoch != self.epoch {
            // The ingress is a process of its own, and counts on.
            self.values.retain(|(metric, _), _| is_of_ingress(metric));
            self.epoch = readings.epoch;
        }
        if !readings.is_incremental {
            self.mark_missing(now);
        }
        let knows_ingress = now >= *self.knows_ingress_at.get_or_insert(now + INGRESS_DELAY);
        for Series { metric, labels, value } in readings.series {
            if metric == "warren_probes_absent" {
                self.lacks_probes = labels.get("reason") != Some("none");
            } else if is_of_ingress(metric) && !knows_ingress {
                self.knows_ingress_at = Some(now);
            }
            let Some((topic, counts)) = meaning(metric, &labels) else { continue };
            let key = (metric, labels.clone());
            let before = if value == Measurement::Counter(0.0) {
                self.values.remove(&key)
            } else {
                self.values.insert(key, Baseline { value: value.clone(), missing_since: None })
            };
            let from_zero = || increase(None, &value, counts);
            let grown = match before {
                None => from_zero().filter(|_| knows_ingress || !is_of_ingress(metric)),
                Some(before) => {
                    // Any other series that falls is a sum that has lost a part, and the rest of it is old.
                    let may_reset = is_of_ingress(metric) || before.missing_since.is_some_and(|since| since < now);
                    increase(Some(&before.value), &value, counts).or_else(|| from_zero().filter(|_| may_reset))
                }
            };
            if let Some(tally) = grown.filter(|tally| !tally.is_empty()) {
                increased(&labels, topic, &tally);
            }
        }
    }

    /// Returns the edges that have ever worked and still have series, which they do while a connection is open.
    pub(super) fn edges(&self) -> impl Iterator<Item = (&Labels, Topic)> {
        let of = |metric| self.values.range((metric, Labels::default())..).take_while(move |(key, _)| key.0 == metric);
        let present =
            [CONNECTS, RESPONSES, STREAMS].into_iter().flat_map(of).filter(|(_, it)| it.missing_since.is_none());
        present.filter_map(|((metric, labels), _)| match meaning(metric, labels)? {
            (topic, [Count::Attempts]) => Some((labels, topic)),
            _ => None,
        })
    }

    /// Takes all series for missing until they are reported again.
    fn mark_missing(&mut self, now: Millis) {
        let mut size = 0;
        self.values.retain(|(_, labels), baseline| {
            let Some(since) = baseline.missing_since else {
                baseline.missing_since = Some(now);
                return true;
            };
            size += size_of::<(Key, Baseline)>() + labels.iter().map(|(_, value)| value.len()).sum::<usize>();
            if let Measurement::Histogram(histogram) = &baseline.value {
                size += size_of_val(histogram.buckets.as_slice());
            }
            now - since < MAX_ABSENCE && size <= MAX_MISSING_SIZE
        });
    }
}

/// Returns the service that a series is about.
pub(super) fn service_of<'a>(state: &'a State, labels: &Labels) -> Option<&'a Arc<Service>> {
    let stack: Stack = labels.get("stack").unwrap_or_default().parse().ok()?;
    state.service_named(&stack, labels.get("service").or_else(|| labels.get("backend"))?)
}

fn is_of_ingress(metric: &str) -> bool {
    metric.starts_with("warren_ingress_")
}

/// Returns the topic of a series that the history keeps and, for a counter, what it counts.
fn meaning(metric: &str, labels: &Labels) -> Option<(Topic, &'static [Count])> {
    use Count::{Attempts, Failed, ReceivedBytes, Refused, Retransmits, SentBytes, TimedOut, Unreachable};
    let peer = || labels.get("peer").map(|peer| Topic::Peer(peer.into()));
    Some(match metric {
        "warren_container_create_duration_seconds" => (Topic::Creates, &[]),
        "warren_container_start_duration_seconds" => (Topic::Starts, &[]),
        "warren_container_ready_duration_seconds" => (Topic::Readiness, &[]),
        "warren_container_stop_duration_seconds" => (Topic::Stops, &[]),
        "warren_dns_queries_total" => (Topic::Queries, &[Attempts]),
        "warren_dns_lookup_failures_total" => (Topic::Queries, &[Failed]),
        "warren_dns_query_duration_seconds" => (Topic::Queries, &[]),
        "warren_dns_name_failures_total" => {
            (Topic::Name { name: labels.get("name")?.into(), reason: labels.get("reason")?.into() }, &[Failed])
        }
        RESPONSES if labels.get("code")?.starts_with('5') => (Topic::Requests, &[Attempts, Failed]),
        RESPONSES => (Topic::Requests, &[Attempts]),
        // Not the whole request's duration: downloads and WebSockets are long without being slow.
        "warren_ingress_upstream_duration_seconds" => (Topic::Requests, &[]),
        STREAMS => match labels.get("result")? {
            "forwarded" => (Topic::Streams, &[Attempts]),
            "unreachable" => (Topic::Streams, &[Attempts, Unreachable]),
            _ => return None,
        },
        CONNECTS => match labels.get("result")? {
            "established" => (peer()?, &[Attempts]),
            "refused" => (peer()?, &[Attempts, Refused]),
            "timeout" => (peer()?, &[Attempts, TimedOut]),
            _ => (peer()?, &[Attempts, Unreachable]),
        },
        "warren_tcp_connect_duration_seconds" => (peer()?, &[]),
        "warren_tcp_retransmits_total" => (peer()?, &[Retransmits]),
        "warren_tcp_bytes_total" if labels.get("direction")? == "sent" => (peer()?, &[SentBytes]),
        "warren_tcp_bytes_total" => (peer()?, &[ReceivedBytes]),
        _ => return None,
    })
}

/// Returns what a series has grown by; `None` if it has fallen.
fn increase(before: Option<&Measurement>, current: &Measurement, counts: &[Count]) -> Option<Tally> {
    let counted = |amount| {
        let mut tally = Tally::default();
        counts.iter().for_each(|count| tally.add(*count as usize, amount));
        tally
    };
    match (before, current) {
        (None, Measurement::Counter(current)) => Some(counted(*current as u64)),
        (Some(Measurement::Counter(before)), Measurement::Counter(current)) => {
            (*current as u64).checked_sub(*before as u64).map(counted)
        }
        (None, Measurement::Histogram(current)) => Some(durations(current)),
        (Some(Measurement::Histogram(before)), Measurement::Histogram(current)) => {
            durations(current).checked_sub(&durations(before))
        }
        _ => None,
    }
}

fn durations(histogram: &Exponential) -> Tally {
    let mut tally = Tally::default();
    for (index, count) in (histogram.offset..).zip(&histogram.buckets) {
        tally.observe(histogram.scale, index, *count);
    }
    tally
}
