//! Decides which paths through the overlay are broken, for all packets or only for large ones. No I/O.
//!
//! A path that loses large packets is first taken to be narrow: it gets a smaller MTU, and is broken only if that fails too.
//!
//! Unlike [`super::silence`], it moves no traffic, and so can take its time and include peers that have never answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

/// Unanswered pings in a row after which a path is broken.
const BROKEN_AFTER: u32 = 25;
/// One ping in this many is as large as the path's MTU: one in 30 s.
const LARGE_EVERY: u32 = 150;
/// While large pings are known to be lost, one in this many is.
const LOST_LARGE_EVERY: u32 = 10;

/// How a path is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Breakage {
    AllPackets,
    LargePackets,
}

#[derive(Debug, Default)]
struct PathCounts {
    answered: u32,
    missed: u32,
    /// Large pings in a row that were lost while a small one was answered.
    missed_large: u32,
    /// Whether it has ever answered a large ping, or something else than a ping.
    is_proved: bool,
    /// Whether it has lost packets of the overlay's own MTU.
    is_narrow: bool,
}

/// The paths to other nodes, by their address in the overlay.
#[derive(Debug, Default)]
pub(super) struct Paths(BTreeMap<Ipv4Addr, PathCounts>);

/// The peers that were sent a ping of one size in a round, and those that have answered one.
#[derive(Debug)]
pub(super) struct Echoes {
    pub(super) sent: BTreeSet<Ipv4Addr>,
    pub(super) answered: BTreeSet<Ipv4Addr>,
}

impl Paths {
    pub(super) fn retain(&mut self, is_peer: impl Fn(&Ipv4Addr) -> bool) {
        self.0.retain(|address, _| is_peer(address));
    }

    /// Returns those of the peers of a round that also get a large ping.
    pub(super) fn due_for_large(&self, peers: &BTreeSet<Ipv4Addr>) -> BTreeSet<Ipv4Addr> {
        let is_due = |counts: &PathCounts| match counts.missed_large {
            _ if counts.missed > 0 => false,
            0 => counts.answered % LARGE_EVERY == 1,
            1..BROKEN_AFTER => true,
            _ => counts.answered.is_multiple_of(LOST_LARGE_EVERY),
        };
        peers.iter().copied().filter(|peer| self.0.get(peer).is_some_and(is_due)).collect()
    }

    pub(super) fn record(&mut self, small: &Echoes, large: &Echoes) {
        for peer in small.sent.iter().chain(&small.answered).chain(&large.answered).collect::<BTreeSet<_>>() {
            let counts = self.0.entry(*peer).or_default();
            if small.answered.contains(peer) {
                counts.answered = counts.answered.wrapping_add(1);
                counts.missed = 0;
                counts.missed_large = counts.missed_large.saturating_add(large.sent.contains(peer).into());
            } else {
                counts.answered = 0;
                counts.missed = counts.missed.saturating_add(1);
            }
            if large.answered.contains(peer) {
                counts.missed_large = 0;
                counts.is_proved = true;
            }
            if counts.missed_large >= BROKEN_AFTER && !counts.is_narrow {
                counts.is_narrow = true;
                // Not 0, after which the next large ping would wait for its turn.
                counts.missed_large = 1;
            }
        }
    }

    /// Returns the peers whose paths need a smaller MTU.
    pub(super) fn narrow(&self) -> BTreeSet<Ipv4Addr> {
        self.0.iter().filter(|(_, counts)| counts.is_narrow).map(|(peer, _)| *peer).collect()
    }

    /// Returns the peers to try with TCP, well before they count as broken: a firewall may drop only pings.
    pub(super) fn in_doubt(&self, pinged: &BTreeSet<Ipv4Addr>) -> Vec<Ipv4Addr> {
        let is_due = |counts: &PathCounts| counts.missed % BROKEN_AFTER == BROKEN_AFTER / 2;
        pinged.iter().copied().filter(|peer| self.0.get(peer).is_some_and(is_due)).collect()
    }

    /// Records that a peer has answered something else than a ping.
    pub(super) fn acquit(&mut self, peer: Ipv4Addr) {
        let counts = self.0.entry(peer).or_default();
        *counts = PathCounts { is_proved: true, is_narrow: counts.is_narrow, ..PathCounts::default() };
    }

    /// Whether the path to a peer has been seen to work, and is not broken now.
    pub(super) fn works(&self, peer: Ipv4Addr) -> bool {
        self.0.get(&peer).is_some_and(|counts| counts.is_proved && counts.breakage().is_none())
    }

    pub(super) fn broken(&self) -> impl Iterator<Item = (Ipv4Addr, Breakage)> {
        self.0.iter().filter_map(|(peer, counts)| Some((*peer, counts.breakage()?)))
    }
}

impl PathCounts {
    fn breakage(&self) -> Option<Breakage> {
        match self {
            Self { missed: BROKEN_AFTER.., .. } => Some(Breakage::AllPackets),
            Self { missed_large: BROKEN_AFTER.., .. } => Some(Breakage::LargePackets),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_broken_while_its_small_or_its_large_pings_are_lost() {
        let peers = BTreeSet::from([Ipv4Addr::new(10, 128, 1, 1)]);
        let mut paths = Paths::default();
        let mut after_rounds = |small_pass: bool, large_pass: bool| {
            let echoes =
                |sent: BTreeSet<_>, pass| Echoes { answered: if pass { sent.clone() } else { BTreeSet::new() }, sent };
            for _ in 0..LARGE_EVERY + 2 * BROKEN_AFTER {
                paths.record(&echoes(peers.clone(), small_pass), &echoes(paths.due_for_large(&peers), large_pass));
            }
            assert_eq!(peers.iter().all(|peer| paths.works(*peer)), small_pass && large_pass);
            paths.broken().next().map(|(_, breakage)| breakage)
        };
        assert_eq!(after_rounds(false, false), Some(Breakage::AllPackets));
        assert_eq!(after_rounds(true, true), None);
        assert_eq!(after_rounds(true, false), Some(Breakage::LargePackets));
        assert_eq!(after_rounds(true, true), None);
    }

    #[test]
    fn a_path_that_carries_smaller_packets_is_narrow_and_never_broken() {
        let peers = BTreeSet::from([Ipv4Addr::new(10, 128, 1, 1)]);
        let mut paths = Paths::default();
        for _ in 0..2 * BROKEN_AFTER {
            let sent = paths.due_for_large(&peers);
            let large = Echoes { answered: &sent & &paths.narrow(), sent };
            paths.record(&Echoes { sent: peers.clone(), answered: peers.clone() }, &large);
            assert_eq!(paths.broken().next(), None);
        }
        peers.iter().for_each(|peer| assert!(paths.works(*peer)));
        peers.iter().for_each(|peer| paths.acquit(*peer));
        assert_eq!(paths.narrow(), peers);
    }
}
