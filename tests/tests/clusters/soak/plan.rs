//! The rounds that a seed stands for.

use std::{fmt, iter, time::Duration};

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use warren_tests::{Daemon, Site};

pub(super) const MACHINES: usize = 3;
/// How long faults last, in seconds: on both sides of the 10 s after which a node is down, and of the 30 s that a new
/// leader waits for it.
const DURATIONS: [u64; 6] = [1, 4, 8, 13, 16, 35];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Kill(Daemon),
    CutLink,
    PowerOff,
    Renumber,
    StallRegistry,
    Update,
    Scale(u32),
    Drain,
    /// iptables drops all but the documented ports.
    DropByDefault,
    /// A table of nftables closes the ingress and the published port.
    ClosePorts,
    SlowLink,
    /// The manager's disk.
    FillDisk,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub action: Action,
    pub machine: usize,
    /// Time until the fault is healed.
    pub duration: Duration,
    /// Whether a new build is deployed meanwhile.
    pub deploys: bool,
}

/// Returns rounds without end. Every action has its turn before one is repeated.
pub(super) fn rounds(seed: u64) -> impl Iterator<Item = Round> {
    let mut random = StdRng::seed_from_u64(seed);
    let shuffled = move || {
        let mut actions = [
            Action::Kill(Daemon::Manager),
            Action::Kill(Daemon::Agent),
            Action::Kill(Daemon::Ingress),
            Action::Kill(Daemon::Containerd),
            Action::CutLink,
            Action::PowerOff,
            Action::Renumber,
            Action::StallRegistry,
            Action::Update,
            Action::Scale(random.random_range(2..=5)),
            Action::Drain,
            Action::DropByDefault,
            Action::ClosePorts,
            Action::SlowLink,
            Action::FillDisk,
        ];
        actions.shuffle(&mut random);
        actions.map(|action| Round::draw(action, &mut random))
    };
    iter::repeat_with(shuffled).flatten()
}

impl Round {
    fn draw(action: Action, random: &mut StdRng) -> Self {
        let seconds = match action {
            Action::Kill(Daemon::Ingress) | Action::Renumber | Action::Update | Action::Scale(_) | Action::Drain => 0,
            // Long enough that it must be told.
            Action::ClosePorts => 25,
            _ => DURATIONS[random.random_range(0..DURATIONS.len())],
        };
        let deploys = match action {
            Action::Update | Action::StallRegistry => true,
            // A node without an agent cannot learn of new containers (docs/guides/updates.md, "Draining").
            Action::Kill(Daemon::Agent) => false,
            _ => random.random_ratio(1, 4),
        };
        Self { action, machine: random.random_range(0..MACHINES), duration: Duration::from_secs(seconds), deploys }
    }

    /// A machine that the round leaves alone.
    pub(super) fn witness(self) -> usize {
        (self.machine + 1) % MACHINES
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = Site::hostname(self.machine);
        match self.action {
            Action::Kill(daemon) => write!(f, "kill {daemon:?} of {host}"),
            Action::CutLink => write!(f, "cut the link of {host}"),
            Action::PowerOff => write!(f, "power off {host}"),
            Action::Renumber => write!(f, "change the address of {host}"),
            Action::StallRegistry => write!(f, "stall the registry"),
            Action::Update => return write!(f, "update"),
            Action::Scale(replicas) => write!(f, "scale to {replicas}"),
            Action::Drain => write!(f, "drain {host}"),
            Action::DropByDefault => write!(f, "make iptables of {host} drop by default"),
            Action::ClosePorts => write!(f, "close the ports of {host}"),
            Action::SlowLink => write!(f, "slow down the link of {host}"),
            Action::FillDisk => write!(f, "fill the manager's disk of {host}"),
        }?;
        if !self.duration.is_zero() {
            write!(f, " for {:?}", self.duration)?;
        }
        f.write_str(if self.deploys { ", and update" } else { "" })
    }
}
