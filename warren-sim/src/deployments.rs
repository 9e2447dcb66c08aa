//! The scenario of deployments and jobs: a small cluster whose leader is killed in every phase of a deployment. Nodes and
//! links stay up, so that the bounds of a deployment hold exactly.

mod apps;
mod audit;
mod operator;

use std::{collections::BTreeMap, fmt, ops::Range, sync::atomic::Ordering, time::Duration};

use rand::{Rng as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use turmoil::Sim;
use warren_manager::{clock::Timestamp, state::State};
use warren_proto::v1::DeploymentPhase;
use warren_spec::Stack;

use self::{
    apps::{APPS, NODES, PERIOD, SERVICE},
    audit::Audit,
};
use crate::{
    agent::{self, Agent},
    manager::{self, Hardware},
    program::Program,
    shared::{Shared, manager_name},
    simulator,
};

const MANAGERS: u64 = 3;
/// Faults last for the shorter time, and then until the leader has been killed in every situation.
const FAULTS: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(600);
/// Time within which all deployments must end after the faults.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Largest error of a manager's clock, in milliseconds. A new leader often sees a scheduled time pass again.
const SKEW: i64 = 1000 * PERIOD as i64;

/// Something that is under way when the leader is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Situation {
    Phase(DeploymentPhase),
    Paused,
    Rollback,
    /// A rollback of a deployment that has failed.
    Recovery,
    /// A scheduled run is stored, and has no container yet.
    RunDue,
}

impl Situation {
    fn all() -> impl Iterator<Item = Self> {
        let ended = [DeploymentPhase::Succeeded, DeploymentPhase::RolledBack, DeploymentPhase::Superseded];
        let phases = (1..).map_while(|number: i32| DeploymentPhase::try_from(number).ok());
        let active = phases.filter(move |phase| !ended.contains(phase));
        active.map(Self::Phase).chain([Self::Paused, Self::Rollback, Self::Recovery, Self::RunDue])
    }

    fn is_in(self, state: &State) -> bool {
        let mut active = state.active_deployments();
        match self {
            Self::Phase(phase) => active.any(|it| it.phase == phase && !it.paused && it.restores.is_none()),
            Self::Paused => active.any(|it| it.paused),
            Self::Rollback => active.any(|it| it.restores.is_some()),
            Self::Recovery => {
                let mut undone = active
                    .filter(|it| it.restores.is_some())
                    .filter_map(|it| state.deployment_to(&it.service, it.to - 1));
                undone.any(|it| it.failure().is_some())
            }
            Self::RunDue => {
                let mut runs = state.services().filter_map(|job| state.latest_run(&job.id));
                runs.any(|run| run.scheduled_for.is_some() && run.is_active() && run.attempts.is_empty())
            }
        }
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Phase(phase) => write!(f, "{phase:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// State of one run.
struct Cluster<'a> {
    sim: Sim<'a>,
    shared: Shared,
    dice: Xoshiro256PlusPlus,
    hardware: BTreeMap<u64, Hardware>,
    agents: Vec<Agent>,
    audit: Audit,
    /// How often the leader was killed in each situation.
    kills: BTreeMap<Situation, u32>,
}

/// Runs a seed. Returns the digest of its trace, and how often the leader was killed in each situation.
pub(crate) fn run(seed: u64, is_verbose: bool) -> Result<String, String> {
    let mut cluster = Cluster::start(seed, is_verbose)?;
    let ended = cluster.inject_faults().and_then(|()| cluster.converge());
    let violations: Vec<_> = cluster.audit.violations.into_values().chain(ended.err()).collect();
    if !violations.is_empty() {
        return Err(violations.join("; "));
    }
    let kills: Vec<_> = cluster.kills.iter().map(|(situation, count)| format!("{situation} {count}")).collect();
    Ok(format!("{}; leaders killed: {}", cluster.shared.digest(), kills.join(", ")))
}

impl Cluster<'_> {
    fn start(seed: u64, is_verbose: bool) -> Result<Self, String> {
        let shared = Shared::new((1..=MANAGERS).collect(), is_verbose);
        let mut sim = simulator::build(seed);
        let hardware = manager::install(&mut sim, MANAGERS, seed, &shared)?;
        let agents = (1..=NODES).map(|number| Agent::new(number, seed, shared.clone()).knowing_the_leader());
        let agents: Vec<_> = agents.collect();
        let hosted = agents.clone();
        sim.host("agents", move || agent::run(hosted.clone()));
        let dice = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut cluster = Self {
            sim,
            shared: shared.clone(),
            dice,
            hardware,
            agents,
            audit: Audit::default(),
            kills: BTreeMap::new(),
        };
        cluster.advance_until(CONVERGENCE_TIMEOUT, |it| it.audit.state.nodes().count() == NODES)?;
        cluster.sim.host("operators", move || operator::run(seed, shared.clone()));
        Ok(cluster)
    }

    /// Advances the simulation by `limit`, or until a new state is `reached`, and audits each state.
    fn advance_until(&mut self, limit: Duration, reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end {
            let now = simulator::step(&mut self.sim, &self.shared)?;
            let managers = self.shared.managers();
            let latest = managers.values().map(|running| running.state.borrow()).max_by_key(|state| state.revision());
            if let Some(state) = latest.filter(|state| state.revision() > self.audit.state.revision()) {
                self.audit.observe(state.clone(), now, &self.shared);
                if reached(self) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Advances by a random time, or until a situation in which the leader has not been killed yet.
    fn await_missed(&mut self, millis: Range<u64>) -> Result<(), String> {
        let time = Duration::from_millis(self.dice.random_range(millis));
        let is_due =
            |it: &Self| it.shared.leader().is_some() && it.missed().any(|missed| missed.is_in(&it.audit.state));
        if is_due(self) { Ok(()) } else { self.advance_until(time, is_due) }
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        while self.sim.elapsed() < FAULTS.start || self.missed().next().is_some() {
            if let Some(missed) = self.missed().next().filter(|_| self.sim.elapsed() > FAULTS.end) {
                return Err(format!("the leader was never killed in the situation {missed}"));
            }
            // Each leader begins watches and deadlines anew, so some must last longer than those.
            let lasts = if self.dice.random_bool(0.5) { 8000..14_000 } else { 0..3000 };
            self.await_missed(2000..4000)?;
            self.kill_container();
            self.await_missed(lasts)?;
            self.kill_leader()?;
        }
        Ok(())
    }

    fn missed(&self) -> impl Iterator<Item = Situation> {
        Situation::all().filter(|situation| !self.kills.contains_key(situation))
    }

    fn kill_container(&mut self) {
        let Some(agent) = self.agents.choose(&mut self.dice) else { return };
        let mut running = agent.images();
        running.retain(|(_, _, image)| Program::of(image) == Program::Steady);
        if let Some((id, ..)) = running.choose(&mut self.dice) {
            agent.kill(id);
        }
    }

    /// Kills the leader, and restarts it with another error of its clock.
    fn kill_leader(&mut self) -> Result<(), String> {
        let Some(leader) = self.shared.leader() else { return Ok(()) };
        for situation in Situation::all().filter(|situation| situation.is_in(&self.audit.state)) {
            *self.kills.entry(situation).or_default() += 1;
        }
        let (name, skew) = (manager_name(leader), self.dice.random_range(-SKEW..=SKEW));
        self.shared.trace(format!("{name} crashes, and its clock will be off by {skew} ms"));
        self.sim.crash(name.as_str());
        self.shared.manager_crashed(leader);
        self.hardware[&leader].skew.store(skew, Ordering::Relaxed);
        let outage = Duration::from_millis(self.dice.random_range(0..2000));
        self.advance_until(outage, |_| false)?;
        self.sim.bounce(name);
        Ok(())
    }

    /// Ends the faults, and waits until the deployments have ended and each schedule has started another run.
    fn converge(&mut self) -> Result<(), String> {
        self.shared.trace("all is well again".to_owned());
        self.shared.calm();
        let scheduled = self.last_scheduled();
        self.advance_until(CONVERGENCE_TIMEOUT, |it| it.is_converged(&scheduled).is_ok())?;
        self.is_converged(&scheduled).map_err(|why| format!("not well again after {CONVERGENCE_TIMEOUT:?}: {why}"))
    }

    /// Returns the time of each scheduled job's latest run.
    fn last_scheduled(&self) -> BTreeMap<String, Option<Timestamp>> {
        let jobs = self.audit.state.services().filter(|it| Program::of(&it.spec.container.image) == Program::Report);
        jobs.map(|job| (job.qualified_name(), self.audit.last_scheduled(&job.id))).collect()
    }

    fn is_converged(&self, scheduled: &BTreeMap<String, Option<Timestamp>>) -> Result<(), String> {
        let state = &self.audit.state;
        for app in APPS {
            let name = format!("{}/{SERVICE}", app.stack);
            let service = state.service_named(&Stack::split(&name).0, SERVICE).ok_or(format!("{name} is missing"))?;
            if let Some(active) = state.deployment(&service.id).filter(|deployment| deployment.is_active()) {
                return Err(format!("the deployment of {name} is {:?}: {}", active.phase, active.message()));
            }
            let running = self.agents.iter().flat_map(Agent::images).filter(|(_, of, _)| *of == name);
            let images: Vec<_> = running.map(|(.., image)| image).collect();
            let image = service.spec.container.image.as_str();
            if images != vec![image; app.replicas] || Program::of(image) != Program::Steady {
                return Err(format!("{name} has the image {image}, and runs {images:?}"));
            }
        }
        match self.last_scheduled().into_iter().find(|(job, last)| scheduled.get(job) == Some(last)) {
            Some((job, _)) => Err(format!("the schedule of {job} has stopped")),
            None => Ok(()),
        }
    }
}
