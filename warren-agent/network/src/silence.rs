//! Decides which peers to ping, and which have fallen silent (ADR 29). No I/O.
//!
//! It counts pings, not time: an agent that gets no CPU sends none, and so suspects no peer.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    net::Ipv4Addr,
    time::Duration,
};

use super::pool::node_address;
use crate::directory::Tables;

/// Interval between rounds of pings.
pub(super) const ROUND: Duration = Duration::from_millis(200);
/// Unanswered pings in a row after which a peer is silent.
const FALL: u8 = 5;
/// Answered pings in a row after which a silent peer is back.
const RISE: u8 = 3;
/// A silent peer must first answer as many pings as it has missed, up to this number. It may have rebooted, and its kernel
/// answers before its agent has reported which containers are gone.
const MAX_OWED: u8 = 25;
/// Maximum number of peers whose turn it is in a round. At most as many are pinged out of turn.
const PER_ROUND: usize = 64;
/// Maximum number of watched peers. Each may take an entry of the kernel's ARP table, which by default has 1024.
const MAX_PEERS: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// It has never answered: a firewall may drop pings, and nothing else.
    Unknown,
    Answering,
    Silent,
}

#[derive(Debug)]
struct Watched {
    node_id: String,
    hostname: String,
    verdict: Verdict,
    /// Number of pings in a row whose outcome contradicts the verdict.
    doubts: u8,
    /// Number of pings that it must answer before it can be back.
    owed: u8,
}

impl Watched {
    fn record(&mut self, is_answered: bool) {
        let (needed, next) = match (self.verdict, is_answered) {
            (Verdict::Unknown, true) => (1, Verdict::Answering),
            (Verdict::Answering, false) => (FALL, Verdict::Silent),
            (Verdict::Silent, true) if self.owed > 0 => (1, Verdict::Silent),
            (Verdict::Silent, true) => (RISE, Verdict::Answering),
            (confirmed, _) => (1, confirmed),
        };
        if self.verdict == Verdict::Silent {
            self.owed = if is_answered { self.owed.saturating_sub(1) } else { MAX_OWED.min(self.owed + 1) };
        }
        self.doubts += 1;
        if self.doubts >= needed {
            (self.verdict, self.doubts) = (next, 0);
        }
    }
}

/// A node's failure detector.
#[derive(Debug, Default)]
pub(super) struct Detector {
    /// By their address in the overlay.
    peers: BTreeMap<Ipv4Addr, Watched>,
    /// Number of nodes in the cluster.
    nodes: usize,
    round: usize,
}

impl Detector {
    /// Watches the other nodes of these tables; if there are too many, those with the most endpoints.
    pub(super) fn follow(&mut self, tables: &Tables) {
        let Some(addressing) = &tables.addressing else { return };
        let mut others: Vec<_> = tables.nodes.values().filter(|node| node.id != addressing.node_id).collect();
        if others.len() > MAX_PEERS {
            let mut endpoints = HashMap::<&str, usize>::new();
            for endpoint in tables.services.values().flat_map(|service| &service.endpoints) {
                *endpoints.entry(&endpoint.node_id).or_default() += 1;
            }
            others.sort_by_cached_key(|node| Reverse(endpoints.get(node.id.as_str()).copied()));
            others.truncate(MAX_PEERS);
        }
        let mut known = std::mem::take(&mut self.peers);
        for node in others {
            let Some(address) = node.subnets.iter().find_map(|subnet| subnet.parse().ok()).map(node_address) else {
                continue;
            };
            let peer = known.remove(&address).filter(|peer| peer.node_id == node.id).unwrap_or_else(|| {
                // An earlier agent process may have found it silent.
                let verdict = if tables.silent.contains(&node.id) { Verdict::Silent } else { Verdict::Unknown };
                Watched { node_id: node.id.clone(), hostname: node.hostname.clone(), verdict, doubts: 0, owed: 0 }
            });
            self.peers.insert(address, peer);
        }
        self.nodes = tables.nodes.len();
    }

    /// Returns the peers to ping in the next round: those whose turn it is, and those whose verdict is in doubt. Turns
    /// depend on the size of the whole cluster, which also limits the pings that a node receives.
    pub(super) fn next_round(&mut self) -> BTreeSet<Ipv4Addr> {
        let period = self.nodes.div_ceil(PER_ROUND).max(1);
        self.round = (self.round + 1) % period;
        let in_turn = self.peers.iter().skip(self.round).step_by(period);
        let in_doubt =
            self.peers.iter().filter(|(_, peer)| peer.doubts > 0 || (1..MAX_OWED).contains(&peer.owed)).take(PER_ROUND);
        in_turn.chain(in_doubt).map(|(address, _)| *address).collect()
    }

    /// Records the outcome of a round. A late answer to an earlier ping counts too: a slow peer is not silent.
    pub(super) fn record(&mut self, pinged: &BTreeSet<Ipv4Addr>, answered: &BTreeSet<Ipv4Addr>) {
        for address in pinged.union(answered) {
            if let Some(peer) = self.peers.get_mut(address) {
                peer.record(answered.contains(address));
            }
        }
    }

    /// Returns the ids of the silent nodes.
    pub(super) fn silent(&self) -> BTreeSet<String> {
        self.peers.values().filter(|peer| peer.verdict == Verdict::Silent).map(|peer| peer.node_id.clone()).collect()
    }

    /// Returns the hostnames of the peers that answer.
    pub(super) fn answering(&self) -> BTreeMap<Ipv4Addr, &str> {
        let answering = self.peers.iter().filter(|(_, peer)| peer.verdict == Verdict::Answering);
        answering.map(|(address, peer)| (*address, peer.hostname.as_str())).collect()
    }

    /// Returns the id of the watched node that has this address.
    pub(super) fn node_id(&self, address: Ipv4Addr) -> Option<&str> {
        self.peers.get(&address).map(|peer| peer.node_id.as_str())
    }

    /// Returns the address and the id of each watched node.
    pub(super) fn peers(&self) -> impl ExactSizeIterator<Item = (Ipv4Addr, &str)> {
        self.peers.iter().map(|(address, peer)| (*address, peer.node_id.as_str()))
    }

    /// Whether there is no peer to watch.
    pub(super) fn is_idle(&self) -> bool {
        self.peers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::directory::Addressing;

    /// The tables of node 0 in a cluster of this size.
    fn tables(nodes: usize) -> Tables {
        let node = |i: usize| {
            let subnets = vec![format!("fd00:{i}::/64"), format!("10.{}.{}.0/24", 128 + i / 256, i % 256)];
            (i.to_string(), v1::NodeEntry { id: i.to_string(), subnets, ..Default::default() })
        };
        let addressing = Some(Addressing { node_id: "0".to_owned(), ..Addressing::default() });
        Tables { addressing, nodes: (0..nodes).map(node).collect(), ..Tables::default() }
    }

    fn watching(tables: &Tables) -> Detector {
        let mut detector = Detector::default();
        detector.follow(tables);
        detector
    }

    /// Runs rounds, and returns the largest number of pings in one.
    fn run(detector: &mut Detector, rounds: usize, answers: impl Fn(&Ipv4Addr) -> bool) -> usize {
        let round = |_| {
            let pinged = detector.next_round();
            detector.record(&pinged, &pinged.iter().copied().filter(&answers).collect());
            pinged.len()
        };
        (0..rounds).map(round).max().expect("a round")
    }

    #[test]
    fn only_an_unbroken_series_changes_the_verdict() {
        for (answers, is_silent) in [
            ("+----+----+----", false),
            ("+-----", true),
            ("+-----++-++-++", true),
            ("+-----+++", false),
            ("--------------", false),
        ] {
            let mut detector = Detector::default();
            for answer in answers.chars() {
                detector.follow(&tables(2));
                run(&mut detector, 1, |_| answer == '+');
            }
            assert_eq!(detector.silent().contains("1"), is_silent, "{answers}");
        }
    }

    #[test]
    fn a_peer_that_may_have_rebooted_must_answer_for_longer() {
        let mut detector = watching(&tables(2));
        for (rounds, answers, is_silent) in
            [(1, true, false), (40, false, true), (15, true, true), (1, false, true), (15, true, false)]
        {
            run(&mut detector, rounds, |_| answers);
            assert_eq!(detector.silent().contains("1"), is_silent);
        }
    }

    #[test]
    fn pings_that_were_not_sent_do_not_count() {
        let mut detector = watching(&tables(2));
        run(&mut detector, 1, |_| true);
        (0..100).for_each(|_| detector.record(&BTreeSet::new(), &BTreeSet::new()));
        assert!(detector.silent().is_empty());
    }

    #[test]
    fn a_verdict_outlives_the_agent_but_not_the_node() {
        let mut tables = Tables { silent: ["1".to_owned()].into(), ..tables(2) };
        let mut detector = watching(&tables);
        assert_eq!(detector.silent(), tables.silent);
        tables.nodes.get_mut("1").expect("a node").id = "heir of its subnet".to_owned();
        detector.follow(&tables);
        assert!(detector.silent().is_empty());
    }

    #[test]
    fn one_of_256_nodes_is_silent_after_eight_rounds() {
        for lost in 1..=8 {
            let mut detector = watching(&tables(256));
            run(&mut detector, 4, |_| true);
            run(&mut detector, 8, |address| *address != Ipv4Addr::new(10, 128, lost, 1));
            assert_eq!(detector.silent(), [lost.to_string()].into());
        }
    }

    #[test]
    fn the_cost_is_bounded_in_large_clusters() {
        for nodes in [500, 10_000] {
            let (mut tables, node_id) = (tables(nodes), (nodes - 1).to_string());
            let endpoints = vec![v1::Endpoint { node_id: node_id.clone(), ..Default::default() }];
            tables.services.insert("web".to_owned(), v1::ServiceEntry { endpoints, ..Default::default() });
            let mut detector = watching(&tables);
            assert!(run(&mut detector, 200, |_| true) <= PER_ROUND);
            assert!(run(&mut detector, 200, |_| false) <= 2 * PER_ROUND);
            assert_eq!(detector.silent().len(), MAX_PEERS.min(nodes - 1));
            assert!(detector.silent().contains(&node_id), "a node with endpoints is watched");
        }
    }
}
