//! Counts the pings that other nodes answer, and those that get lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use parking_lot::Mutex;
use warren_telemetry::{Measurement, Series, Source};

/// The counts of the pings to each peer.
#[derive(Debug, Default)]
pub struct PacketLoss(Mutex<BTreeMap<Ipv4Addr, PingCounts>>);

#[derive(Debug, Default)]
struct PingCounts {
    hostname: String,
    answered: u64,
    lost: u64,
    /// Pings without an answer, less those that count as lost. Negative after an answer that came too late.
    outstanding: i64,
}

impl PacketLoss {
    /// Records a round. `peers` has the hostnames of those that answer as a rule: a silent one is not lossy, but gone.
    pub(super) fn record(&self, peers: &BTreeMap<Ipv4Addr, &str>, pinged: &BTreeSet<Ipv4Addr>, answers: &[Ipv4Addr]) {
        let mut all = self.0.lock();
        all.retain(|address, counts| peers.get(address) == Some(&counts.hostname.as_str()));
        for (address, hostname) in peers {
            let counts = all
                .entry(*address)
                .or_insert_with(|| PingCounts { hostname: (*hostname).to_owned(), ..PingCounts::default() });
            counts.record(pinged.contains(address), answers.iter().filter(|from| *from == address).count() as u32);
        }
    }
}

impl PingCounts {
    /// A ping is lost once a later one is answered.
    fn record(&mut self, was_pinged: bool, answers: u32) {
        self.outstanding += i64::from(was_pinged) - i64::from(answers);
        if answers > 0 && self.outstanding > 0 {
            self.lost += std::mem::take(&mut self.outstanding).unsigned_abs();
        }
        // The series begin with the first loss: those of all pairs of nodes would be too many.
        if self.lost > 0 {
            self.answered += u64::from(answers);
        }
    }
}

impl Source for PacketLoss {
    fn collect(&self) -> Vec<Series> {
        let all = self.0.lock();
        let series = all.values().filter(|counts| counts.lost > 0).flat_map(|counts| {
            [("answered", counts.answered), ("lost", counts.lost)].map(|(result, count)| {
                let labels = [("peer", counts.hostname.as_str()), ("result", result)];
                Series::new("warren_network_pings_total", &labels, Measurement::Counter(count as f64))
            })
        });
        series.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_answers_are_no_steady_loss() {
        for (answers, lost) in [([1, 0, 0, 1], 20), ([0, 2, 0, 2], 0), ([0, 1, 1, 2], 1)] {
            let mut counts = PingCounts::default();
            answers.repeat(10).into_iter().for_each(|answers| counts.record(true, answers));
            assert_eq!(counts.lost, lost, "{answers:?}");
        }
    }
}
