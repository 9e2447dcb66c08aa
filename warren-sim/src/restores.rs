//! The scenario of restores: a stack with data on three nodes is backed up and restored, while leaders and agents crash,
//! mostly when only some of that data has been exchanged.

mod operator;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use turmoil::Sim;

use self::operator::DATA;
use crate::{
    agent::{self, Agent, DataEvent},
    manager,
    shared::{Shared, manager_name},
    simulator,
};

const MANAGERS: u64 = 3;
/// Faults last for the shorter time, and then until all of [`REQUIRED`] have happened.
const FAULTS: Range<Duration> = Duration::from_secs(180)..Duration::from_secs(1500);
/// Longer than the leader's longest backoff.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(900);
const REQUIRED: [&str; 2] = ["agents lost in an exchange", "leaders lost in an exchange"];

/// State of one run.
struct RestoredCluster<'a> {
    sim: Sim<'a>,
    shared: Shared,
    dice: Xoshiro256PlusPlus,
    agents: Vec<Agent>,
    /// The backup from which each part of the data was last restored.
    restored: BTreeMap<String, String>,
    /// For each backup, the one from which the data in it was last restored.
    saved: BTreeMap<String, Option<String>>,
}

/// Runs a seed. Returns the digest of its trace, and what has happened how often.
pub(crate) fn run(seed: u64, is_verbose: bool) -> Result<String, String> {
    let shared = Shared::new((1..=MANAGERS).collect(), is_verbose);
    let mut sim = simulator::build(seed);
    manager::install(&mut sim, MANAGERS, seed, &shared)?;
    let agents: Vec<_> =
        (1..=DATA.len()).map(|number| Agent::new(number, seed, shared.clone()).knowing_the_leader()).collect();
    for hosted in agents.clone() {
        sim.host(hosted.id.clone(), move || agent::run(vec![hosted.clone()]));
    }
    let dice = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = RestoredCluster {
        sim,
        shared: shared.clone(),
        dice,
        agents,
        restored: BTreeMap::new(),
        saved: BTreeMap::new(),
    };
    cluster
        .advance_until(CONVERGENCE_TIMEOUT, |cluster| cluster.agents.iter().all(|agent| agent.settled().is_some()))?;
    cluster.sim.host("operator", move || operator::run(seed, shared.clone()));

    let ended = cluster.inject_faults().and_then(|()| cluster.converge());
    ended.map_err(|why| format!("after {:.3} s: {why}", cluster.sim.elapsed().as_secs_f64()))?;
    Ok(cluster.shared.summary())
}

impl RestoredCluster<'_> {
    /// Advances the simulation by `limit`, or until something is `reached`, and checks the invariants after every step.
    fn advance_until(&mut self, limit: Duration, reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end && !reached(self) {
            simulator::step(&mut self.sim, &self.shared)?;
            for event in Vec::from_iter(self.agents.iter().flat_map(Agent::data_events)) {
                self.record(event)?;
            }
            if self.is_mixed() && self.running() > 0 {
                return Err(format!("a container runs on data of different times: {:?}", self.restored));
            }
        }
        Ok(())
    }

    fn record(&mut self, event: DataEvent) -> Result<(), String> {
        self.shared.trace(format!("{event:?}"));
        match event {
            DataEvent::Replaced { path, backup } => {
                self.shared.count("exchanges");
                self.restored.insert(path, backup);
            }
            DataEvent::Saved { path, backup } => {
                self.shared.count("snapshots");
                let time = self.restored.get(&path).cloned();
                if self.saved.insert(backup.clone(), time.clone()).is_some_and(|other| other != time) {
                    return Err(format!("backup {backup} has data from before and after a restore"));
                }
            }
        }
        Ok(())
    }

    fn is_mixed(&self) -> bool {
        let Some(first) = self.restored.values().next() else { return false };
        self.restored.values().filter(|backup| *backup == first).count() < DATA.len()
    }

    fn running(&self) -> usize {
        self.agents.iter().flat_map(Agent::running).count()
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        while self.shared.needs_faults(&FAULTS, &REQUIRED)? {
            self.advance_until(Duration::from_secs(20), |cluster| !cluster.is_mixed())?;
            self.advance_until(Duration::from_secs(20), Self::is_mixed)?;
            let leader = self.shared.leader().filter(|_| self.dice.random());
            let host = if let Some(leader) = leader {
                self.shared.manager_crashed(leader);
                manager_name(leader)
            } else {
                let agent = &self.agents[self.dice.random_range(0..DATA.len())];
                agent.stop_agent();
                agent.id.clone()
            };
            if self.is_mixed() {
                self.shared.count(REQUIRED[usize::from(leader.is_some())]);
            }

            self.shared.trace(format!("{host} crashes"));
            self.sim.crash(host.as_str());
            let absence = Duration::from_millis(self.dice.random_range(100..8000));
            self.advance_until(absence, |_| false)?;
            self.sim.bounce(host);
        }
        Ok(())
    }

    fn converge(&mut self) -> Result<(), String> {
        self.shared.calm();
        self.advance_until(CONVERGENCE_TIMEOUT, |cluster| cluster.running() == DATA.len())?;
        if self.running() == DATA.len() { Ok(()) } else { Err("the services do not run again".to_owned()) }
    }
}
