//! The scenario of autoscaling: an application and its database sleep, wake and follow their clients, while an operator
//! backs up, deploys and drains, and leaders crash, mostly between two phases.

mod operator;

use std::{ops::Range, time::Duration};

use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use turmoil::Sim;
use warren_manager::state::{Scaling, State};
use warren_proto::v1::ScalingPhase;
use warren_spec::CLIENT_WAIT;

use self::operator::{DATABASE, MAX_REPLICAS, NODES, STACK, WEB};
use crate::{
    agent::{self, Agent, Route},
    manager,
    shared::{Shared, manager_name},
    simulator,
};

const MANAGERS: u64 = 3;
/// Faults last for the shorter time, and then until all of [`REQUIRED`] have happened.
const FAULTS: Range<Duration> = Duration::from_secs(180)..Duration::from_secs(3000);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);
const REQUIRED: [&str; 8] = [
    "clients while falling asleep",
    "leaders lost while falling asleep",
    "leaders lost while waking",
    "loads followed",
    "backups while asleep",
    "drains while asleep",
    "updates while asleep",
    "canaries under load",
];

/// State of one run.
struct ScaledCluster<'a> {
    sim: Sim<'a>,
    shared: Shared,
    dice: Xoshiro256PlusPlus,
    agents: Vec<Agent>,
    clients: Vec<Client>,
}

/// A connection to the application, from a node.
struct Client {
    node: Agent,
    began: Duration,
    lasts: Duration,
    /// Its container and since when it has that; `None` while it waits.
    served: Option<(String, Duration)>,
}

/// Runs a seed. Returns the digest of its trace, and what has happened how often.
pub(crate) fn run(seed: u64, is_verbose: bool) -> Result<String, String> {
    let shared = Shared::new((1..=MANAGERS).collect(), is_verbose);
    let mut sim = simulator::build(seed);
    manager::install(&mut sim, MANAGERS, seed, &shared)?;
    // One that tries managers at random can miss the leader until it counts as down, and its clients then fail by design.
    let agents =
        Vec::from_iter((1..=NODES).map(|number| Agent::new(number, seed, shared.clone()).knowing_the_leader()));
    for hosted in agents.clone() {
        sim.host(hosted.id.clone(), move || agent::run(vec![hosted.clone()]));
    }
    let dice = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = ScaledCluster { sim, shared: shared.clone(), dice, agents, clients: Vec::new() };
    cluster.reach("agents", |cluster| cluster.agents.iter().all(|agent| agent.settled().is_some()))?;
    cluster.sim.host("operator", move || operator::run(seed, shared.clone()));

    let ended = cluster.inject_faults().and_then(|()| cluster.converge());
    ended.map_err(|why| format!("after {:.3} s: {why}", cluster.sim.elapsed().as_secs_f64()))?;
    Ok(cluster.shared.summary())
}

/// Returns the newest state that a running manager has.
fn newest_state(shared: &Shared) -> Option<State> {
    shared.managers().values().map(|running| running.state.borrow().clone()).max_by_key(State::revision)
}

fn scaling_of(shared: &Shared, name: &str) -> Option<Scaling> {
    let state = newest_state(shared)?;
    state.autoscaled().find(|(service, _)| service.spec.name == name).map(|(_, scaling)| scaling.clone())
}

impl ScaledCluster<'_> {
    fn is(&self, service: &str, phase: ScalingPhase) -> bool {
        scaling_of(&self.shared, service).is_some_and(|scaling| scaling.phase == phase)
    }

    /// Advances the simulation by `limit`, or until something is `reached`, and checks the invariants after every step.
    fn advance_until(&mut self, limit: Duration, reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + limit;
        while self.sim.elapsed() < end && !reached(self) {
            simulator::step(&mut self.sim, &self.shared)?;
            agent::check_one_writer(&self.agents)?;
            for client in std::mem::take(&mut self.clients) {
                self.advance_client(client)?;
            }
            if self.clients.iter().any(|client| client.served.is_some())
                && let Some(service) = [WEB, DATABASE].iter().find(|service| self.is(service, ScalingPhase::Asleep))
            {
                return Err(format!("{service} is asleep, and the application has an open connection"));
            }
        }
        Ok(())
    }

    fn advance(&mut self, millis: Range<u64>) -> Result<(), String> {
        let time = Duration::from_millis(self.dice.random_range(millis));
        self.advance_until(time, |_| false)
    }

    fn reach(&mut self, what: &str, reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        self.advance_until(CONVERGENCE_TIMEOUT, &reached)?;
        if reached(self) { Ok(()) } else { Err(format!("waited in vain for {what}")) }
    }

    fn advance_client(&mut self, mut client: Client) -> Result<(), String> {
        let now = self.sim.elapsed();
        let add = |container: &str, change| self.agents.iter().any(|agent| agent.add_clients(container, change));
        match &client.served {
            // A replaced container ends its connections after its drain.
            Some((container, since)) if now >= *since + client.lasts || !add(container, 0) => {
                add(container, -1);
                return Ok(());
            }
            Some(_) => {}
            None => match client.node.route(&format!("{STACK}/{WEB}")) {
                Route::To(container) if add(&container, 1) => {
                    self.shared.trace(format!("a client on {} is connected to {container}", client.node.id));
                    client.served = Some((container, now));
                }
                Route::Held if now < client.began + CLIENT_WAIT => {}
                route => return Err(format!("a client on {} has failed: {route:?}", client.node.id)),
            },
        }
        self.clients.push(client);
        Ok(())
    }

    fn add_client(&mut self, millis: Range<u64>) {
        let node = self.agents[self.dice.random_range(0..NODES)].clone();
        let lasts = Duration::from_millis(self.dice.random_range(millis));
        self.clients.push(Client { node, began: self.sim.elapsed(), lasts, served: None });
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        self.reach("the first sleep", |cluster| cluster.is(WEB, ScalingPhase::Asleep))?;
        while self.shared.needs_faults(&FAULTS, &REQUIRED)? {
            if self.dice.random_ratio(1, 4) {
                (0..2 * MAX_REPLICAS).for_each(|_| self.add_client(10_000..30_000));
            } else {
                self.add_client(0..3000);
            }
            self.advance_until(Duration::from_secs(1), |cluster| cluster.is(WEB, ScalingPhase::Waking))?;
            self.maybe_lose_leader(ScalingPhase::Waking, "leaders lost while waking")?;
            self.reach("the clients' end", |cluster| cluster.clients.is_empty())?;
            match scaling_of(&self.shared, WEB).map(|scaling| scaling.replicas) {
                Some(MAX_REPLICAS) => self.shared.count("loads followed"),
                Some(1..MAX_REPLICAS) => {}
                other => return Err(format!("the application has {other:?} replicas")),
            }

            self.advance_until(Duration::from_secs(30), |cluster| cluster.is(WEB, ScalingPhase::FallingAsleep))?;
            self.maybe_lose_leader(ScalingPhase::FallingAsleep, "leaders lost while falling asleep")?;
            if self.dice.random() {
                self.advance(0..3000)?;
            } else {
                self.advance_until(Duration::from_secs(30), |cluster| cluster.is(WEB, ScalingPhase::Asleep))?;
                self.advance(0..12_000)?;
            }
            if self.is(WEB, ScalingPhase::FallingAsleep) {
                self.shared.count("clients while falling asleep");
            }
        }
        Ok(())
    }

    fn maybe_lose_leader(&mut self, phase: ScalingPhase, counted_as: &'static str) -> Result<(), String> {
        let is_due = self.dice.random_ratio(1, 3) && self.is(WEB, phase);
        let Some(leader) = self.shared.leader().filter(|_| is_due) else { return Ok(()) };
        self.shared.count(counted_as);
        self.shared.trace(format!("{} crashes", manager_name(leader)));
        self.shared.manager_crashed(leader);
        self.sim.crash(manager_name(leader));
        self.advance(100..3000)?;
        self.sim.bounce(manager_name(leader));
        Ok(())
    }

    fn converge(&mut self) -> Result<(), String> {
        self.shared.calm();
        self.reach("sleep", |cluster| {
            cluster.is(DATABASE, ScalingPhase::Asleep) && cluster.agents.iter().all(|agent| agent.running().is_empty())
        })?;
        self.add_client(0..1);
        self.reach("the last client", |cluster| cluster.clients.is_empty())
    }
}
