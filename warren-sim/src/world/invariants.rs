//! The invariants that are checked after every step.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use warren_manager::{
    ids::ContainerId,
    state::{Desired, Mode},
};

use super::{
    ASSIGNMENT_TIME, COMPARE_EVERY, DETECTION_TIME, FAILOVER, GAP, Noted, REMOVAL_TIME, REPAIR_TIME, Stretch, TICK,
    World, digest,
};
use crate::{
    agent::{self, Agent},
    operator,
    shared::manager_name,
    stacks,
};

impl World<'_> {
    /// Checks all invariants after a step.
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.check_exclusive()?;
        agent::check_one_writer(&self.agents)?;
        let managers = self.shared.managers();
        for (id, running) in &managers {
            let state = running.state.borrow();
            let revision = state.revision();
            let before = self.seen.insert(*id, revision).unwrap_or(0);
            if revision < before {
                return Err(format!("manager {id} went back from revision {before} to {revision}"));
            }
            for stack in stacks::NAMES.into_iter().filter(|_| revision != before) {
                stacks::stored_version(&state, stack).map_err(|why| format!("on manager {id}, {why}"))?;
            }
            if revision != before && revision % COMPARE_EVERY == 0 {
                let own = digest(&state)?;
                let (other, known) = self.digests.entry(revision).or_insert_with(|| (*id, own.clone()));
                if *known != own {
                    return Err(format!("managers {other} and {id} differ at revision {revision}"));
                }
            }
        }
        // Only the current leader is considered: a former one may have sent its agents something else.
        let Some(leader) = self.shared.leader() else { return Ok(()) };
        let now = self.sim.elapsed();
        let heard = self.shared.heard(leader);
        let mut hears_others = false;
        for agent in &self.agents {
            if !heard.contains(&agent.id) {
                if self.heard.remove(&agent.id).is_some() {
                    hears_others = true;
                    self.shared.trace(format!("{} is no longer heard by {}", agent.id, manager_name(leader)));
                }
            } else if self.heard.get(&agent.id).is_none_or(|(by, _)| *by != leader) {
                hears_others = true;
                self.heard.insert(agent.id.clone(), (leader, now));
            }
        }
        // Containers are drained and removed only by changes of the state.
        if self.note_what_is_wanted(leader) || hears_others {
            self.check_drained(leader)?;
        }
        self.check_slots(leader)?;
        self.check_stays(leader)
    }

    /// Notes what the leader wants. Returns false if its state is still that of the last step.
    fn note_what_is_wanted(&mut self, leader: u64) -> bool {
        let now = self.sim.elapsed();
        let managers = self.shared.managers();
        let Some(running) = managers.get(&leader) else { return false };
        let state = running.state.borrow();
        let revision = state.revision();
        if (self.noted.leader, self.noted.revision) == (leader, revision) && now <= self.noted.until + TICK * 2 {
            self.noted.until = now;
            return false;
        }
        let before = mem::replace(&mut self.noted, Noted { leader, revision, since: now, until: now });
        self.kept.values_mut().for_each(|at| *at = before.last(*at));
        self.wanted.values_mut().for_each(|stretch| stretch.until = before.last(stretch.until));
        for container in state.containers() {
            self.revisions.insert(container.id.to_string(), container.revision.number);
            // A draining container keeps running until no node routes connections to it.
            if container.desired != Desired::Removed {
                self.kept.insert(container.id.to_string(), now);
            }
            if container.desired == Desired::Running {
                self.leaving.remove(&container.id.to_string());
            } else {
                self.leaving.insert(container.id.to_string());
            }
        }
        for service in state.services() {
            let Mode::Replicated(replicas) = service.spec.mode else { continue };
            for slot in 1..=replicas {
                let key = (service.id.to_string(), slot, service.generation);
                self.wanted.entry(key).or_insert(Stretch::begin(now)).prolong(now, TICK * 2);
            }
        }
        true
    }

    /// Checks that no node routes connections to a container that is stopped after it was drained.
    fn check_drained(&mut self, leader: u64) -> Result<(), String> {
        let now = self.sim.elapsed();
        let managers = self.shared.managers();
        let Some(running) = managers.get(&leader) else { return Ok(()) };
        let state = running.state.borrow();
        // The containers of a deleted service, and those on a node that is down, are stopped at once.
        let of_kind = |desired: Desired| {
            let all = state.containers().filter(|it| {
                it.desired == desired
                    && !it.status.state.is_terminal()
                    && state.service(&it.service).is_some()
                    && it.node.as_ref().is_some_and(|node| self.heard.contains_key(node.as_str()))
            });
            all.map(|container| container.id.to_string()).collect::<BTreeSet<_>>()
        };
        let drained: Vec<_> = self.draining.intersection(&of_kind(Desired::Removed)).cloned().collect();
        self.draining = of_kind(Desired::Draining);
        let hears = self.whole.is_some_and(|whole| now > whole + DETECTION_TIME);
        let is_heard = |agent: &&Agent| {
            let since = self.heard.get(&agent.id).filter(|(by, _)| *by == leader).map(|(_, since)| *since);
            let settled = agent.settled().filter(|(manager, _)| *manager == manager_name(leader));
            let since = since.zip(settled).map(|(heard, (_, settled))| heard.max(settled));
            hears && since.is_some_and(|since| now > since + ASSIGNMENT_TIME)
        };
        for agent in self.agents.iter().filter(is_heard) {
            if let Some(id) = drained.iter().find(|id| agent.routes_to(id)) {
                return Err(format!("{id} is stopped, and {} leads connections to it", agent.id));
            }
        }
        Ok(())
    }

    /// Checks that no healthy agent gets a request to stop a container that is wanted, whether managers restart or the
    /// leader changes.
    fn check_stays(&mut self, leader: u64) -> Result<(), String> {
        let now = self.sim.elapsed();
        let leader = manager_name(leader);
        // While messages may be lost, an agent may not notice that it is disconnected.
        let hears = self.whole.is_some_and(|whole| now > whole + DETECTION_TIME);
        for agent in &self.agents {
            if hears && agent.settled().is_some_and(|(manager, _)| manager == leader) {
                let (well, with) =
                    self.well.entry(agent.id.clone()).or_insert_with(|| (Stretch::begin(now), leader.clone()));
                well.prolong(now, if *with == leader { GAP } else { FAILOVER });
                with.clone_from(&leader);
            }
            let Some((well, _)) = self.well.get(&agent.id) else { continue };
            for request in agent.stop_requests() {
                // Containers of an earlier revision are expected to stop.
                let revision = self.revisions.get(&request.id).copied().unwrap_or_default();
                let wanted = self.wanted.get(&(request.slot.0.clone(), request.slot.1, revision)).copied();
                let was_wanted =
                    wanted.is_some_and(|it| now <= self.noted.last(it.until) + TICK && now >= it.since + REPAIR_TIME);
                let was_well = now <= well.until + GAP && now >= well.since.max(request.since) + REPAIR_TIME;
                if was_wanted && was_well {
                    let (service, slot) = request.slot;
                    return Err(format!(
                        "{} is well, and was told to stop {}, slot {slot} of service {service}",
                        agent.id, request.id
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that no two running containers use the same port of a node or the same exclusive volume, even if no
    /// manager has a record of them.
    fn check_exclusive(&self) -> Result<(), String> {
        let mut held = BTreeMap::new();
        let managers = self.shared.managers();
        // A container's revision is the same on every manager that has it.
        let ports = |id: &str| {
            let id = ContainerId::from(id);
            let known = managers.values().find_map(|running| running.state.borrow().container(&id).cloned());
            known.map(|known| known.revision.node_ports().map(|port| port.host_port).collect::<Vec<_>>())
        };
        for agent in &self.agents {
            for (id, service, _) in agent.images() {
                let ports = ports(&id).unwrap_or_default().into_iter();
                let ports = ports.map(|port| format!("port {port} of {}", agent.id));
                for what in ports.chain(operator::volume(&service)) {
                    if let Some(other) = held.insert(what.clone(), &agent.id) {
                        return Err(format!("two containers hold {what}, on {other} and {}", agent.id));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the containers on nodes that are connected to the leader. No two that are to stay may have the same slot,
    /// except in one slot per service, where a container of another revision takes over. None that is to be removed may
    /// keep running for long.
    fn check_slots(&self, leader: u64) -> Result<(), String> {
        let mut slots = BTreeMap::new();
        let mut taken_over = BTreeSet::new();
        for agent in &self.agents {
            let (Some((manager, since)), Some((_, heard))) = (agent.settled(), self.heard.get(&agent.id)) else {
                continue;
            };
            if manager != manager_name(leader) || self.sim.elapsed() < since.max(*heard) + ASSIGNMENT_TIME {
                continue;
            }
            for (slot, id) in agent.running() {
                let kept = self.kept.get(&id).map(|at| self.noted.last(*at)).unwrap_or_default();
                let told =
                    self.whole.map(|whole| kept.max(since).max(*heard).max(whole + DETECTION_TIME) + REMOVAL_TIME);
                if told.is_some_and(|told| self.sim.elapsed() > told) {
                    let node = &agent.id;
                    return Err(format!("{id} on {node} is to end, and runs on"));
                }
                // It runs alongside its replacement until every node has confirmed that it routes no connections there,
                // and then until it has stopped.
                if self.leaving.contains(&id) {
                    continue;
                }
                if let Some((node, other)) = slots.insert(slot.clone(), (agent.id.clone(), id.clone())) {
                    let (service, number) = slot;
                    if self.revisions.get(&id) != self.revisions.get(&other) && taken_over.insert(service.clone()) {
                        continue;
                    }
                    return Err(format!(
                        "slot {number} of service {service} has two containers: {other} on {node} and {id} on {}",
                        agent.id
                    ));
                }
            }
        }
        Ok(())
    }
}
