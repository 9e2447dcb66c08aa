//! The invariants. They need a memory of their own, because a restore takes back the cluster's.

use std::collections::{BTreeMap, BTreeSet};

use warren_manager::{clock::Timestamp, state::State};
use warren_proto::v1::JobRunState;

use crate::{
    agent::{self, Agent, ProcessStart},
    program::Program,
};

/// What has really happened.
#[derive(Default)]
pub(super) struct Ledger {
    /// The manager's latest state.
    pub(super) state: State,
    /// Ids of the volumes that operators have deleted.
    deleted: BTreeSet<String>,
    /// Job and image of each migration that has started.
    migrated: BTreeSet<(String, String)>,
    /// When the run of a job for a scheduled time was created.
    scheduled: BTreeMap<(String, Timestamp), Timestamp>,
}

impl Ledger {
    /// Checks that a scheduled time gets one run, and that only a restore loses the result of a migration.
    pub(super) fn check_state(&mut self, state: &State) -> Result<(), String> {
        if state.revision() == self.state.revision() {
            return Ok(());
        }
        self.state = state.clone();
        self.deleted.extend(state.volumes_deleted_since(0).map(ToString::to_string));

        for (job, run) in state.services().flat_map(|job| state.runs_of(&job.id).map(move |run| (job, run))) {
            let name = job.qualified_name();
            if let Some(time) = run.scheduled_for {
                if self.scheduled.insert((name.clone(), time), run.created_at).is_some_and(|at| at != run.created_at) {
                    return Err(format!("{name} has a second run for the time {}", time.0));
                }
            } else if run.state == JobRunState::Failed && !run.is_restored {
                return Err(format!("run {} of {name} has failed: {}", run.number, run.message));
            }
        }
        Ok(())
    }

    /// Checks that a volume has one writer, a migration starts once, and no container starts without its data.
    pub(super) fn check_nodes(&mut self, agents: &[Agent]) -> Result<(), String> {
        agent::check_one_writer(agents)?;
        for ProcessStart { service, image, created } in agents.iter().flat_map(Agent::starts) {
            if Program::of(&image) == Program::Migration && !self.migrated.insert((service.clone(), image.clone())) {
                return Err(format!("{service} runs {image} a second time"));
            }
            for (id, name) in created {
                // A restore has brought back its record.
                self.deleted.remove(&id);
                let stored = agents.iter().flat_map(Agent::directories);
                if stored.filter(|(other, its_name)| *its_name == name && !self.deleted.contains(other)).count() > 1 {
                    return Err(format!("{service} starts empty on {id}, though a node has data of {name}"));
                }
            }
        }
        Ok(())
    }
}
