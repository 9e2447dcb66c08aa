//! The scenario of stored data: databases are renamed, removed and rolled back, agents are lost during migrations, and the
//! cluster is restored from backups. No machine of a node crashes, so no job has a reason to fail or to run again.

mod ledger;
mod operator;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use turmoil::Sim;
use warren_proto::v1::JobRunState;

use self::{ledger::Ledger, operator::STACKS};
use crate::{
    agent::{self, Agent},
    manager::{self, Hardware},
    program::Program,
    shared::{Shared, manager_name},
    simulator,
};

const NODES: usize = 4;
/// Faults last for the shorter time, and then until all of [`REQUIRED`] have happened.
const FAULTS: Range<Duration> = Duration::from_secs(180)..Duration::from_secs(1200);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
const REQUIRED: [&str; 6] = ["adoptions", "agents lost in a job", "removals", "renames", "restores", "rollbacks"];

/// State of one run.
struct DataCluster<'a> {
    sim: Sim<'a>,
    seed: u64,
    shared: Shared,
    dice: Xoshiro256PlusPlus,
    manager: Hardware,
    agents: Vec<Agent>,
    /// When each lost agent returns.
    lost: BTreeMap<String, Duration>,
    backup: Option<Vec<u8>>,
    ledger: Ledger,
}

/// Runs a seed. Returns the digest of its trace, and what has happened how often.
pub(crate) fn run(seed: u64, is_verbose: bool) -> Result<String, String> {
    let mut cluster = DataCluster::start(seed, is_verbose)?;
    let ended = cluster.inject_faults().and_then(|()| cluster.converge());
    ended.map_err(|why| format!("after {:.3} s: {why}", cluster.sim.elapsed().as_secs_f64()))?;
    Ok(cluster.shared.summary())
}

impl DataCluster<'_> {
    fn start(seed: u64, is_verbose: bool) -> Result<Self, String> {
        let shared = Shared::new([1].into(), is_verbose);
        let mut sim = simulator::build(seed);
        let manager = manager::install(&mut sim, 1, seed, &shared)?.remove(&1).ok_or("no manager")?;
        let agents: Vec<_> = (1..=NODES).map(|number| Agent::new(number, seed, shared.clone())).collect();
        for hosted in agents.clone() {
            sim.host(hosted.id.clone(), move || agent::run(vec![hosted.clone()]));
        }

        let mut cluster = Self {
            sim,
            seed,
            shared: shared.clone(),
            dice: Xoshiro256PlusPlus::seed_from_u64(seed),
            manager,
            agents,
            lost: BTreeMap::new(),
            backup: None,
            ledger: Ledger::default(),
        };
        cluster.advance_until(CONVERGENCE_TIMEOUT, |cluster| cluster.ledger.state.nodes().count() == NODES)?;
        cluster.sim.host("operators", move || operator::run(seed, shared.clone()));
        Ok(cluster)
    }

    /// Advances the simulation by `limit`, or until something is `reached`, and checks the invariants after every step.
    fn advance_until(&mut self, limit: Duration, reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end && !reached(self) {
            let now = simulator::step(&mut self.sim, &self.shared)?;
            for (agent, _) in self.lost.extract_if(.., |_, back_at| *back_at <= now) {
                self.shared.trace(format!("the agent of {agent} starts"));
                self.sim.bounce(agent);
            }
            if let Some(running) = self.shared.managers().get(&self.manager.id) {
                self.ledger.check_state(&running.state.borrow())?;
            }
            self.ledger.check_nodes(&self.agents)?;
        }
        Ok(())
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        while self.shared.needs_faults(&FAULTS, &REQUIRED)? {
            let pause = Duration::from_millis(self.dice.random_range(1000..12_000));
            self.advance_until(pause, |_| false)?;
            match self.dice.random_range(0..8) {
                0..3 => self.lose_agent()?,
                3 => self.restart_manager(),
                _ => self.back_up_or_restore().map_err(|error| error.to_string())?,
            }
        }
        Ok(())
    }

    fn migrating_agent(&self) -> Option<&Agent> {
        let mut present = self.agents.iter().filter(|agent| !self.lost.contains_key(&agent.id));
        present.find(|agent| agent.images().iter().any(|(.., image)| Program::of(image) == Program::Migration))
    }

    /// Ends an agent during a migration, for less than the minute after which a retry may start elsewhere.
    fn lose_agent(&mut self) -> Result<(), String> {
        self.advance_until(Duration::from_secs(5), |cluster| cluster.migrating_agent().is_some())?;
        let Some(agent) = self.migrating_agent().cloned() else { return Ok(()) };
        let absence = Duration::from_millis(self.dice.random_range(1000..30_000));
        self.shared.trace(format!("the agent of {} ends for {absence:?}", agent.id));
        self.shared.count("agents lost in a job");
        self.sim.crash(agent.id.as_str());
        agent.stop_agent();
        self.lost.insert(agent.id, self.sim.elapsed() + absence);
        Ok(())
    }

    fn crash_manager(&mut self) {
        self.shared.trace("the manager crashes".to_owned());
        self.sim.crash(manager_name(self.manager.id));
        self.shared.manager_crashed(self.manager.id);
    }

    fn restart_manager(&mut self) {
        self.crash_manager();
        self.sim.bounce(manager_name(self.manager.id));
    }

    fn back_up_or_restore(&mut self) -> std::io::Result<()> {
        let Some(backup) = self.backup.take() else {
            self.shared.trace("the cluster is backed up".to_owned());
            self.backup = Some(self.ledger.state.to_bytes()?);
            return Ok(());
        };
        self.crash_manager();
        self.shared.trace("the backup is restored".to_owned());
        self.shared.count("restores");
        self.manager = manager::restore(&mut self.sim, &backup, self.manager.vault.clone(), self.seed, &self.shared)?;
        Ok(())
    }

    /// Ends the faults, and waits until each operator's last version runs.
    fn converge(&mut self) -> Result<(), String> {
        self.shared.trace("all is well again".to_owned());
        self.shared.calm();
        self.advance_until(CONVERGENCE_TIMEOUT, |cluster| cluster.is_converged().is_ok())?;
        self.is_converged().map_err(|why| format!("not well again: {why}"))
    }

    fn is_converged(&self) -> Result<(), String> {
        if self.shared.operators_done() < STACKS.len() as u64 {
            return Err("an operator could not deploy".to_owned());
        }
        let state = &self.ledger.state;
        let running: Vec<_> =
            self.agents.iter().flat_map(Agent::images).map(|(_, name, image)| (name, image)).collect();
        for service in state.services() {
            let (name, image) = (service.qualified_name(), service.spec.container.image.clone());
            let is_well = match Program::of(&image) {
                Program::Database => running.contains(&(name.clone(), image)),
                Program::Migration => state.job_state(service) == JobRunState::Succeeded,
                _ => true,
            };
            if !is_well {
                let messages: Vec<_> = state.containers_of(&service.id).map(|own| &own.status.message).collect();
                return Err(format!("{name} is stuck: {messages:?}"));
            }
        }
        Ok(())
    }
}
