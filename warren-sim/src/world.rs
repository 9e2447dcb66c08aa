//! The scenario of faults: creates the machines, injects faults and checks invariants.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use data_encoding::HEXLOWER;
use rand::{Rng as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use sha2::{Digest as _, Sha256};
use turmoil::Sim;
use warren_manager::state::{ContainerState, Mode, OLDEST_RUNNING_SCHEMA, SCHEMA, State};
use warren_spec::Stack;

use crate::{
    agent::{self, Agent},
    history::{self, Call, Operation, Outcome},
    manager::{self, DISK, Hardware},
    operator,
    shared::{Shared, manager_name},
    simulator::{self, TICK},
    stacks,
};

/// Maximum number of managers. Three or five are members at first.
const MANAGERS: u64 = 8;
const AGENTS: usize = 50;
/// Number of simulated hosts that the agents share. One host per agent would behave the same, only slower.
const AGENT_MACHINES: usize = 10;
/// Number of operators. The first `SERVICE_OPERATORS` change single services, the others whole stacks.
const OPERATORS: u64 = 5;
const SERVICE_OPERATORS: u64 = 3;

const WARM_UP: Duration = Duration::from_secs(3);
const FAULTS: Duration = Duration::from_secs(25);
/// Time limit for convergence after the faults have ended. An update takes half a minute longer for each new
/// container that fails.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Time after which an agent has carried out the first assignments of a session.
const ASSIGNMENT_TIME: Duration = Duration::from_secs(2);
/// How long a container may keep running after the leader has decided to remove it, if its node is connected.
const REMOVAL_TIME: Duration = Duration::from_secs(3);
/// Time within which all machines notice that links are repaired.
const DETECTION_TIME: Duration = Duration::from_secs(3);
/// Time within which the effects of earlier faults are corrected.
const REPAIR_TIME: Duration = Duration::from_secs(6);
/// Longest interruption of a session after which an agent still counts as healthy, so that its containers must stay.
/// `FAILOVER` is the limit if the leader changes meanwhile.
const GAP: Duration = Duration::from_millis(1500);
const FAILOVER: Duration = Duration::from_secs(5);
/// Part of the error with which consensus stops when a disk is full.
const FULL: &str = "no storage space";
/// Number of revisions between byte-by-byte comparisons of the managers' states.
const COMPARE_EVERY: u64 = 5;

/// State of one run.
struct World<'a> {
    sim: Sim<'a>,
    shared: Shared,
    dice: Xoshiro256PlusPlus,
    hardware: BTreeMap<u64, Hardware>,
    agents: Vec<Agent>,
    crashed: BTreeSet<String>,
    next_manager: u64,
    digests: BTreeMap<u64, (u64, String)>,
    seen: BTreeMap<u64, u64>,
    /// By agent: the manager that has heard it without interruption, and since when.
    heard: BTreeMap<String, (u64, Duration)>,
    /// By agent: how long it has been in a session with the current leader, without a relevant interruption, and the
    /// last such leader.
    well: BTreeMap<String, (Stretch, String)>,
    /// The leader's state from which `wanted`, `revisions`, `kept` and `leaving` were last derived.
    noted: Noted,
    /// By service id, slot and the service's current revision (`generation`): when the leader has wanted a container
    /// there.
    wanted: BTreeMap<(String, u32, u64), Stretch>,
    /// Revisions of containers, as last known to the leader.
    revisions: BTreeMap<String, u64>,
    /// By container: when the leader last wanted it to run.
    kept: BTreeMap<String, Duration>,
    /// Containers that the leader wants to drain or remove.
    leaving: BTreeSet<String>,
    /// Containers that were draining at the last check.
    draining: BTreeSet<String>,
    /// When all links were last repaired; `None` while any may be down.
    whole: Option<Duration>,
    fails: bool,
    /// Whether links are cut in this run. Without cuts, agents stay healthy for longer, so that more is checked.
    cuts: bool,
}

/// A period in which a condition held.
#[derive(Clone, Copy)]
struct Stretch {
    since: Duration,
    until: Duration,
}

impl Stretch {
    fn begin(now: Duration) -> Self {
        Self { since: now, until: now }
    }

    /// Extends the period to `now`, or starts a new one if the condition did not hold for longer than `gap`.
    fn prolong(&mut self, now: Duration, gap: Duration) {
        if now > self.until + gap {
            self.since = now;
        }
        self.until = now;
    }
}

/// A state of a leader. Few steps change it, so what is derived from it is stored only in the first step.
#[derive(Clone, Copy, Default)]
struct Noted {
    leader: u64,
    revision: u64,
    /// The first step in which it was the leader's state.
    since: Duration,
    /// The last such step.
    until: Duration,
}

impl Noted {
    /// Returns the time until which a fact recorded at `at` held: `until` if it was derived from this state, else `at`.
    fn last(&self, at: Duration) -> Duration {
        if at == self.since { self.until } else { at }
    }
}

fn machine(number: usize) -> String {
    format!("a{number}")
}

fn digest(state: &State) -> Result<String, String> {
    let bytes = state.to_bytes().map_err(|error| error.to_string())?;
    Ok(HEXLOWER.encode(&Sha256::digest(&bytes)[..8]))
}

/// Runs a seed and returns the digest of its trace.
pub(crate) fn run(seed: u64, is_verbose: bool) -> Result<String, String> {
    let mut dice = Xoshiro256PlusPlus::seed_from_u64(seed);
    let managers = if dice.random_bool(0.5) { 3 } else { 5 };
    let cuts = dice.random_bool(0.7);
    let shared = Shared::new((1..=managers).collect(), is_verbose);
    // Half of the clusters are upgraded during the run, one manager after the other.
    if dice.random_bool(0.5) {
        let schema = dice.random_range(OLDEST_RUNNING_SCHEMA..SCHEMA);
        // The first manager creates the cluster, so its schema must be one that all support. Managers that join later
        // run the new version, because the others may already have raised the schema.
        for id in (1..=managers).filter(|id| *id == 1 || dice.random_bool(0.7)) {
            shared.trace(format!("{} supports schema {schema}", manager_name(id)));
            shared.install_earlier_version(id, schema);
        }
    }
    let mut sim = simulator::build(seed);
    let hardware = manager::install(&mut sim, MANAGERS, seed, &shared)?;
    let agents: Vec<Agent> = (0..AGENTS).map(|number| Agent::new(number, seed, shared.clone())).collect();
    for number in 0..AGENT_MACHINES {
        let own: Vec<Agent> = agents.iter().skip(number).step_by(AGENT_MACHINES).cloned().collect();
        sim.host(machine(number), move || agent::run(own.clone()));
    }
    for number in 0..OPERATORS {
        let shared = shared.clone();
        if number < SERVICE_OPERATORS {
            sim.host(format!("o{number}"), move || operator::run(number, seed, shared.clone()));
        } else {
            sim.host(format!("o{number}"), move || operator::run_stacks(number, seed, shared.clone()));
        }
    }
    let mut world = World {
        sim,
        shared,
        dice,
        hardware,
        agents,
        crashed: BTreeSet::new(),
        next_manager: managers + 1,
        digests: BTreeMap::new(),
        seen: BTreeMap::new(),
        heard: BTreeMap::new(),
        well: BTreeMap::new(),
        noted: Noted::default(),
        wanted: BTreeMap::new(),
        revisions: BTreeMap::new(),
        kept: BTreeMap::new(),
        leaving: BTreeSet::new(),
        draining: BTreeSet::new(),
        whole: Some(Duration::ZERO),
        fails: false,
        cuts,
    };
    world.advance(WARM_UP)?;
    let end = world.sim.elapsed() + FAULTS;
    while world.sim.elapsed() < end {
        world.go_wrong()?;
        world.continue_upgrade();
        let pause = Duration::from_millis(world.dice.random_range(100..1500));
        world.advance(pause)?;
    }
    world.heal()?;
    world.converge()?;
    world.finish_upgrade()?;
    if seed.is_multiple_of(4) {
        world.lose_nodes()?;
    }
    let mut calls = world.shared.calls();
    let (asked, answered) = (calls.len(), calls.iter().filter(|call| call.outcome.is_known()).count());
    // The final state must match the acknowledged writes.
    calls.extend(world.final_reads());
    history::check(&calls)?;
    world.shared.trace(format!("{asked} calls of operators, {answered} answered, can be put in an order"));
    let started = world.shared.started();
    world.shared.trace(format!("{started} containers were started"));
    if started == 0 {
        return Err("no container ever ran".to_owned());
    }
    Ok(world.shared.digest())
}

impl World<'_> {
    /// Advances the simulation by `time` and checks the invariants after every step.
    fn advance(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            let now = simulator::step(&mut self.sim, &self.shared)?;
            self.agents.iter().for_each(|agent| agent.stop_expired(now));
            self.check().map_err(|why| format!("after {:.3} s: {why}", self.sim.elapsed().as_secs_f64()))?;
        }
        Ok(())
    }

    fn names(&self) -> Vec<String> {
        let managers = (1..=MANAGERS).map(manager_name);
        managers
            .chain((0..AGENT_MACHINES).map(machine))
            .chain((0..OPERATORS).map(|number| format!("o{number}")))
            .collect()
    }

    fn any_manager(&mut self) -> u64 {
        let members: Vec<u64> = self.shared.members().into_iter().collect();
        *members.choose(&mut self.dice).unwrap_or(&1)
    }

    fn crash(&mut self, name: String) {
        if self.crashed.insert(name.clone()) {
            self.shared.trace(format!("{name} crashes"));
            self.sim.crash(name.as_str());
            if let Some(id) = name.strip_prefix('m').and_then(|id| id.parse().ok()) {
                self.shared.manager_crashed(id);
                self.seen.remove(&id);
            }
            if let Some(number) = name.strip_prefix('a').and_then(|number| number.parse().ok()) {
                self.agents.iter().skip(number).step_by(AGENT_MACHINES).for_each(Agent::crash);
            }
        }
    }

    /// Ends the agents' processes on a machine. Its containers keep running.
    fn stop_agents(&mut self, number: usize) {
        let name = machine(number);
        if self.crashed.insert(name.clone()) {
            self.shared.trace(format!("the agents on {name} end"));
            self.sim.crash(name.as_str());
            self.agents.iter().skip(number).step_by(AGENT_MACHINES).for_each(Agent::stop_agent);
        }
    }

    fn restart(&mut self, name: String) {
        self.crashed.remove(&name);
        self.shared.trace(format!("{name} starts"));
        if let Some(id) = name.strip_prefix('m').and_then(|id| id.parse().ok()) {
            self.shared.manager_crashed(id);
            self.seen.remove(&id);
            if self.dice.random_bool(0.5) {
                self.upgrade(id);
            }
        }
        self.sim.bounce(name.as_str());
    }

    /// Upgrades a manager to the new version, from its next start on.
    fn upgrade(&self, id: u64) {
        if self.shared.upgrade(id) {
            self.shared.trace(format!("{} is upgraded", manager_name(id)));
        }
    }

    /// Upgrades and restarts one of the running managers of an earlier version, every few seconds.
    fn continue_upgrade(&mut self) {
        let earlier = self.shared.earlier_versions().into_keys();
        let running: Vec<u64> = earlier.filter(|id| !self.crashed.contains(&manager_name(*id))).collect();
        if let Some(id) = running.choose(&mut self.dice)
            && self.dice.random_range(0..8) == 0
        {
            self.upgrade(*id);
            self.crash(manager_name(*id));
            self.restart(manager_name(*id));
        }
    }

    /// Upgrades the remaining managers one after the other. The cluster converges with each mix of versions.
    fn finish_upgrade(&mut self) -> Result<(), String> {
        let members = self.shared.members();
        for id in self.shared.earlier_versions().into_keys().filter(|id| members.contains(id)) {
            self.upgrade(id);
            self.crash(manager_name(id));
            self.restart_again()?;
            self.converge()?;
        }
        Ok(())
    }

    /// Upgrades managers that were not members when the others raised the schema, and can therefore not join.
    fn upgrade_outdated(&mut self) {
        let managers = self.shared.managers();
        let members: BTreeSet<u64> =
            managers.values().flat_map(|running| running.raft.status().members).map(|member| member.id).collect();
        let schema = managers.values().map(|running| running.state.borrow().schema()).max().unwrap_or_default();
        for (id, newest) in self.shared.earlier_versions() {
            if newest < schema && !members.contains(&id) {
                self.upgrade(id);
                self.crash(manager_name(id));
            }
        }
    }

    /// Splits the machines into two random groups.
    fn sides(&mut self) -> (Vec<String>, Vec<String>) {
        let names = self.names();
        let share = [0.1, 0.3, 0.5].choose(&mut self.dice).copied().unwrap_or(0.5);
        let dice = &mut self.dice;
        names.into_iter().partition(|_| dice.random_bool(share))
    }

    fn go_wrong(&mut self) -> Result<(), String> {
        match self.dice.random_range(0..20) {
            0..3 => {
                let id = self.any_manager();
                self.crash(manager_name(id));
            }
            3..6 => {
                let crashed: Vec<String> = self.crashed.iter().cloned().collect();
                if let Some(name) = crashed.choose(&mut self.dice) {
                    self.restart(name.clone());
                }
            }
            6 | 7 | 14 if !self.cuts => {}
            6 => {
                let (one, other) = self.sides();
                self.shared.trace(format!("a partition: {one:?}"));
                self.whole = None;
                for a in &one {
                    for b in &other {
                        self.sim.partition(a.as_str(), b.as_str());
                    }
                }
            }
            7 => {
                let id = self.any_manager();
                let one = [manager_name(id)];
                let others: Vec<String> = self.names().into_iter().filter(|name| *name != one[0]).collect();
                let to_it = self.dice.random_bool(0.5);
                self.whole = None;
                self.shared.trace(format!("nothing goes {} {}", if to_it { "to" } else { "from" }, one[0]));
                for other in &others {
                    let (from, to) = if to_it { (other, &one[0]) } else { (&one[0], other) };
                    self.sim.partition_oneway(from.as_str(), to.as_str());
                }
            }
            8..10 => self.repair(),
            10 => {
                let id = self.any_manager();
                let full = self.dice.random_bool(0.5);
                self.shared.trace(format!(
                    "the disk of {} is {}",
                    manager_name(id),
                    if full { "full" } else { "empty" }
                ));
                self.hardware[&id].disk.set_full(full);
            }
            11 => {
                let id = self.any_manager();
                let latency = Duration::from_millis(self.dice.random_range(1..400));
                self.shared.trace(format!("the disk of {} takes {latency:?}", manager_name(id)));
                self.hardware[&id].disk.set_latency(latency);
            }
            12 => {
                let id = self.any_manager();
                let step = self.dice.random_range(-3_600_000..3_600_000);
                self.shared.trace(format!("the clock of {} steps by {step} ms", manager_name(id)));
                self.hardware[&id].skew.fetch_add(step, Ordering::Relaxed);
            }
            13 => {
                let number = self.dice.random_range(0..AGENT_MACHINES);
                self.crash(machine(number));
            }
            14 => {
                self.fails = self.dice.random_bool(0.5);
                let rate = if self.fails { 0.002 } else { 0.0 };
                self.shared.trace(format!("links fail at {rate}"));
                self.sim.set_fail_rate(rate);
                if self.fails {
                    self.whole = None;
                }
            }
            15 => {
                let number = self.dice.random_range(0..AGENT_MACHINES);
                self.stop_agents(number);
            }
            16..19 => self.interrupt_stack_write()?,
            _ => self.change_members(),
        }
        self.restart_stopped()
    }

    /// Waits up to a second until a write of a stack is sent to the leader, and restarts the leader around its commit.
    fn interrupt_stack_write(&mut self) -> Result<(), String> {
        self.shared.take_stack_writers();
        let end = self.sim.elapsed() + Duration::from_secs(1);
        while self.sim.elapsed() < end {
            self.advance(TICK)?;
            let writers = self.shared.take_stack_writers();
            if let Some(leader) = self.shared.leader().map(manager_name).filter(|leader| writers.contains(leader)) {
                let delay = TICK * self.dice.random_range(2..14);
                self.advance(delay)?;
                self.shared.trace(format!("{leader} was asked to write a stack {delay:?} ago"));
                self.crash(leader.clone());
                self.restart(leader);
                break;
            }
        }
        Ok(())
    }

    /// Crashes managers whose consensus has stopped, as a process supervisor would restart them because of their health
    /// check. The only acceptable reason is a full disk.
    fn restart_stopped(&mut self) -> Result<(), String> {
        for (id, running) in self.shared.managers() {
            let Some(why) = running.raft.status().failure else { continue };
            if !why.contains(FULL) {
                return Err(format!("{} has stopped: {why}", manager_name(id)));
            }
            self.crash(manager_name(id));
        }
        for id in 1..=MANAGERS {
            let name = manager_name(id);
            if !self.crashed.contains(&name) && !self.sim.is_host_running(name.as_str()) {
                // Its program has exited.
                self.crashed.insert(name);
            }
        }
        Ok(())
    }

    /// Disconnects some nodes until all their containers have been rescheduled, then reconnects them.
    fn lose_nodes(&mut self) -> Result<(), String> {
        const LOST: Duration = Duration::from_secs(30);
        let lost = machine(self.dice.random_range(0..AGENT_MACHINES));
        self.shared.trace(format!("{lost} is cut off"));
        self.whole = None;
        for id in 1..=MANAGERS {
            self.sim.partition(lost.as_str(), manager_name(id).as_str());
        }
        self.advance(LOST)?;
        self.repair();
        self.converge()
    }

    fn repair(&mut self) {
        self.shared.trace("links are repaired".to_owned());
        if !self.fails {
            self.whole = Some(self.sim.elapsed());
        }
        let names = self.names();
        for (at, a) in names.iter().enumerate() {
            for b in &names[at + 1..] {
                self.sim.repair(a.as_str(), b.as_str());
            }
        }
    }

    /// Adds or permanently removes a manager. At least three remain, and ids are never reused.
    fn change_members(&mut self) {
        let mut members = self.shared.members();
        if self.next_manager <= MANAGERS && (members.len() <= 3 || self.dice.random_bool(0.5)) {
            members.insert(self.next_manager);
            self.next_manager += 1;
        } else if members.len() > 3 {
            let id = self.any_manager();
            members.remove(&id);
        }
        self.shared.trace(format!("the managers are to be {members:?}"));
        self.shared.set_members(members);
    }

    /// Ends all faults.
    fn heal(&mut self) -> Result<(), String> {
        self.shared.trace("all is well again".to_owned());
        self.shared.calm();
        self.sim.set_fail_rate(0.0);
        self.fails = false;
        self.repair();
        let hardware: Vec<Hardware> = self.hardware.values().cloned().collect();
        for own in hardware {
            own.disk.set_full(false);
            own.disk.set_latency(DISK);
            own.skew.store(0, Ordering::Relaxed);
        }
        self.restart_again()
    }

    /// Waits until the observed state matches the desired state.
    fn converge(&mut self) -> Result<(), String> {
        let end = self.sim.elapsed() + CONVERGENCE_TIMEOUT;
        loop {
            self.advance(Duration::from_millis(500))?;
            match self.is_converged() {
                Ok(()) => {
                    self.shared.trace("all is as it should be".to_owned());
                    return Ok(());
                }
                Err(why) if self.sim.elapsed() >= end => {
                    return Err(format!("not well again after {CONVERGENCE_TIMEOUT:?}: {why}"));
                }
                Err(_) => self.restart_again()?,
            }
        }
    }

    /// Restarts everything that is down, such as managers that failed to start while links were down.
    fn restart_again(&mut self) -> Result<(), String> {
        self.restart_stopped()?;
        self.upgrade_outdated();
        let crashed: Vec<String> = self.crashed.iter().cloned().collect();
        for name in crashed {
            self.restart(name);
        }
        Ok(())
    }

    /// Returns the final state of all services and stacks as the outcomes of a last read.
    fn final_reads(&self) -> Vec<Call> {
        let now = self.sim.elapsed();
        let (managers, members) = (self.shared.managers(), self.shared.members());
        let Some(running) = members.iter().find_map(|id| managers.get(id)) else { return Vec::new() };
        let state = running.state.borrow();
        let look = |key: String| {
            let service = state.service_named(&Stack::DEFAULT, &key);
            let outcome = match service.map(|service| (service.spec.container.image.as_str(), service.spec.mode)) {
                Some((image, Mode::Replicated(replicas))) => Outcome::Read(operator::value(image, replicas)),
                Some((_, Mode::Global | Mode::Job)) => Outcome::Unknown,
                None => Outcome::Absent,
            };
            Call { key, operation: Operation::Read, outcome, called: now, returned: now }
        };
        let look_at_stack = |key: &str| {
            let version = stacks::stored_version(&state, key).transpose();
            let outcome = version.map_or(Outcome::Absent, |version| Outcome::Read(version.ok()));
            Call { key: key.to_owned(), operation: Operation::Read, outcome, called: now, returned: now }
        };
        operator::services().map(look).chain(stacks::NAMES.map(look_at_stack)).collect()
    }

    fn is_converged(&self) -> Result<(), String> {
        let done = self.shared.operators_done();
        if done < OPERATORS {
            return Err(format!("{done} of {OPERATORS} operators were answered"));
        }
        let managers = self.shared.managers();
        let members = self.shared.members();
        let schema = members.iter().map(|id| self.shared.newest_schema(*id)).min().unwrap_or(SCHEMA);
        let mut states = Vec::new();
        let mut leader = None;
        for id in &members {
            let running = managers.get(id).ok_or_else(|| format!("manager {id} does not run"))?;
            let status = running.raft.status();
            let voters: BTreeSet<u64> = status.members.iter().filter(|m| m.voter).map(|m| m.id).collect();
            if voters != members || status.members.len() != members.len() {
                return Err(format!("manager {id} knows voters {voters:?} instead of {members:?}"));
            }
            if status.leader.is_none() || leader.replace(status.leader).is_some_and(|other| other != status.leader) {
                return Err("they do not agree on a leader".to_owned());
            }
            let state = running.state.borrow().clone();
            let admitted: BTreeSet<u64> = state.managers().map(|manager| manager.id).collect();
            if admitted != members {
                return Err(format!("the state of manager {id} knows managers {admitted:?} instead of {members:?}"));
            }
            if state.schema() != schema {
                return Err(format!("the state of manager {id} is of schema {} instead of {schema}", state.schema()));
            }
            states.push((*id, state));
        }
        let (first, state) = states.first().ok_or("nobody is left")?;
        for (id, other) in &states[1..] {
            if digest(state)? != digest(other)? {
                return Err(format!("managers {first} and {id} differ"));
            }
        }
        // A service may remain pending while another service's container holds its exclusive volume.
        let volumes: BTreeSet<String> = self
            .agents
            .iter()
            .flat_map(Agent::images)
            .filter_map(|(_, service, _)| operator::volume(&service))
            .collect();
        let mut wanted = BTreeMap::new();
        let mut waiting = BTreeSet::new();
        for service in state.services() {
            let Mode::Replicated(replicas) = service.spec.mode else { continue };
            if operator::volume(service.spec.name.as_str()).is_some_and(|volume| volumes.contains(&volume)) {
                waiting.insert(service.id.to_string());
            }
            for slot in 1..=replicas {
                wanted.insert((service.id.to_string(), slot), None::<String>);
            }
        }
        for agent in &self.agents {
            for (slot, id) in agent.running() {
                let held = wanted.get_mut(&slot).ok_or_else(|| format!("{id} on {} is nobody's", agent.id))?;
                if let Some(other) = held.replace(id.clone()) {
                    return Err(format!("{other} and {id} have the same slot"));
                }
            }
        }
        if let Some((slot, _)) = wanted.iter().find(|((service, _), held)| held.is_none() && !waiting.contains(service))
        {
            return Err(format!("slot {slot:?} has no container"));
        }
        for (id, service, image) in self.agents.iter().flat_map(Agent::images) {
            let (stack, name) = Stack::split(&service);
            let of_service = state.service_named(&stack, name).map(|service| service.spec.container.image.as_str());
            if of_service != Some(image.as_str()) {
                return Err(format!("{id} of {service} runs {image}, and not {of_service:?}"));
            }
        }
        for container in state.containers() {
            let generation = state.service(&container.service).map(|service| service.generation);
            if !container.status.state.is_terminal() && generation != Some(container.revision.number) {
                return Err(format!(
                    "{} of {} is {} on {:?}, wanted {:?}, of revision {} and not {generation:?}",
                    container.id,
                    container.service_name,
                    container.status.state.name(),
                    container.node,
                    container.desired,
                    container.revision.number
                ));
            }
            let runs = wanted.get(&(container.service.to_string(), container.slot));
            let is_it = runs.is_some_and(|held| held.as_deref() == Some(container.id.as_str()));
            if is_it != (container.status.state == ContainerState::Running) && !container.status.state.is_terminal() {
                return Err(format!("container {} is recorded as {}", container.id, container.status.state.name()));
            }
        }
        Ok(())
    }
}
