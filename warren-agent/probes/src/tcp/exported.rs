//! Turns readings of the maps into counters that are bounded in number and never decrease.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use warren_agent_ebpf::abi::{
    requests::{protocol, reason::ReasonCounts},
    tcp::{Edge, MAX_PEERS, Totals, Traffic},
};
use warren_histogram::Histogram;

use crate::requests::RequestTally;

pub(super) const EXTERNAL: &str = "external";
pub(super) const LOCALHOST: &str = "localhost";
pub(super) const OTHER: &str = "other";

/// As many peers as the programs admit for a group: workloads, DNS names, and the three above. A workload can have more,
/// because each of its containers is a group of its own until it is named.
const MAX_LABELS: usize = 2 * MAX_PEERS as usize + 3;

/// Number of open connections up to which every reading samples them.
const ALWAYS_SAMPLED: usize = 1000;
/// Pause between samples for each further connection. Sampling one takes microseconds, so all take under 1 % of a core.
const PAUSE: Duration = Duration::from_millis(1);

/// A group, and the name of a peer.
type Key = (u32, String);
/// Numbers of overdue requests, by protocol.
pub(crate) type Overdue = [u32; protocol::NAMES.len()];

/// The counts of a group's connections to a peer.
pub(super) struct Counts {
    /// Includes the traffic of open connections.
    pub(super) totals: Totals,
    pub(super) durations: Histogram,
    pub(super) requests: RequestTally,
    pub(super) reasons: ReasonCounts,
    pub(super) overdue: Overdue,
    /// The number of connections.
    pub(super) open: u32,
}

/// What is kept from one reading to the next.
#[derive(Debug, Default)]
pub(crate) struct Exported {
    traffic: HashMap<Key, Traffic>,
    next_sample: Option<Instant>,
    /// The overdue requests that clients still waited for when all sockets were last listed.
    pub(crate) overdue: HashMap<Edge, Overdue>,
    /// The connections that clients had open by then.
    pub(crate) open: HashMap<Edge, u32>,
    /// For how long the oldest connection to each group had waited to be accepted by then.
    pub(crate) accept_waits: HashMap<u32, Duration>,
}

impl Exported {
    /// Returns the open connections that `sample` finds, or none while it is too early to sample that many again. Their
    /// traffic then stays as it was exported.
    pub(super) fn sample_if_due<T, E>(
        &mut self,
        now: Instant,
        sample: impl FnOnce() -> Result<Vec<T>, E>,
    ) -> Result<Vec<T>, E> {
        if self.next_sample.is_some_and(|next| now < next) {
            return Ok(Vec::new());
        }
        sample().inspect(|open| self.next_sample = Some(now + PAUSE * open.len().saturating_sub(ALWAYS_SAMPLED) as u32))
    }

    /// Returns the counters for a reading, in which a key may occur several times.
    pub(super) fn update(&mut self, rows: impl IntoIterator<Item = (Key, Counts)>) -> BTreeMap<Key, Counts> {
        let mut rows: Vec<_> = rows.into_iter().collect();
        // Peers that have series keep them.
        rows.sort_by_cached_key(|(key, _)| (!self.traffic.contains_key(key), key.clone()));
        let (mut sums, mut labels) = (BTreeMap::<Key, Counts>::new(), HashMap::<u32, usize>::new());
        for (mut key, counts) in rows {
            if key.1 != OTHER && !sums.contains_key(&key) {
                let labels = labels.entry(key.0).or_default();
                *labels += 1;
                if *labels >= MAX_LABELS {
                    OTHER.clone_into(&mut key.1);
                }
            }
            sums.entry(key).and_modify(|sum| sum.merge(&counts)).or_insert(counts);
        }
        // A reading misses the connections that end during it. Prometheus would take a lower value for a reset.
        for (key, sum) in &mut sums {
            let (traffic, before) = (&mut sum.totals.traffic, self.traffic.get(key).copied().unwrap_or_default());
            traffic.sent = traffic.sent.max(before.sent);
            traffic.received = traffic.received.max(before.received);
            traffic.retransmits = traffic.retransmits.max(before.retransmits);
        }
        self.traffic = sums.iter().map(|(key, sum)| (key.clone(), sum.totals.traffic)).collect();
        sums
    }
}

impl Counts {
    fn merge(&mut self, other: &Self) {
        self.totals.refused += other.totals.refused;
        self.totals.timeout += other.totals.timeout;
        self.totals.unreachable += other.totals.unreachable;
        add(&mut self.totals.traffic, other.totals.traffic);
        self.durations.merge(&other.durations);
        self.requests.merge(&other.requests);
        self.reasons.iter_mut().zip(other.reasons).for_each(|(sum, count)| *sum += count);
        self.open += other.open;
        self.overdue.iter_mut().zip(other.overdue).for_each(|(sum, count)| *sum += count);
    }
}

pub(super) fn add(sum: &mut Traffic, traffic: Traffic) {
    sum.sent += traffic.sent;
    sum.received += traffic.received;
    sum.retransmits += traffic.retransmits;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(group: u32, peer: &str, sent: u64) -> (Key, Counts) {
        let totals = Totals { refused: 1, traffic: Traffic { sent, ..Traffic::default() }, ..Totals::default() };
        (
            (group, peer.to_owned()),
            Counts {
                totals,
                durations: Histogram::EMPTY,
                requests: RequestTally::NONE,
                reasons: [0; _],
                overdue: Overdue::default(),
                open: 0,
            },
        )
    }

    #[test]
    fn traffic_does_not_decrease_until_its_peer_expires() {
        let mut exported = Exported::default();
        let mut sent = |rows: &[u64]| {
            let sums = exported.update(rows.iter().map(|sent| row(3, "db", *sent)));
            sums.values().map(|sum| sum.totals.traffic.sent).collect::<Vec<_>>()
        };
        assert_eq!(sent(&[60, 40]), [100]);
        assert_eq!(sent(&[60, 0]), [100]);
        assert_eq!(sent(&[60, 50]), [110]);
        assert!(sent(&[]).is_empty());
        assert_eq!(sent(&[5]), [5]);
    }

    #[test]
    fn many_connections_are_sampled_less_often() {
        let (mut exported, start) = (Exported::default(), Instant::now());
        let sampled = [(0, 1000), (0, 11_000), (9, 11_000), (10, 5)].map(|(second, open)| {
            let now = start + Duration::from_secs(second);
            exported.sample_if_due(now, || Ok::<_, ()>(vec![(); open])).expect("no error").len()
        });
        assert_eq!(sampled, [1000, 11_000, 0, 5]);
    }

    #[test]
    fn peers_beyond_the_limit_are_other_and_displace_none() {
        let mut exported = Exported::default();
        exported.update([row(3, "zookeeper", 0)]);
        let mut read = || {
            let many = (0..500).map(|number| row(3, &format!("host-{number}"), 0));
            exported.update(many.chain([row(3, "zookeeper", 0), row(4, "db", 0)]))
        };
        let sums = read();
        assert_eq!(sums.len(), MAX_LABELS + 1);
        assert_eq!(sums.values().map(|sum| sum.totals.refused).sum::<u64>(), 502);
        for (group, peer) in [(3, "zookeeper"), (3, OTHER), (4, "db")] {
            assert!(sums.contains_key(&(group, peer.to_owned())), "{peer}");
        }
        assert!(read().keys().eq(sums.keys()));
    }
}
