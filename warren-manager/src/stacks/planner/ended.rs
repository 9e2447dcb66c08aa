//! Starts again what has ended for good, as `docker compose up` does.

use std::collections::BTreeMap;

use warren_proto::v1::JobRunState;

use super::Planner;
use crate::{
    error::Error,
    stacks::effects::containers,
    state::{Change, Container, Desired, JobChange, Mode, Object, Service, State},
};

impl Planner<'_> {
    /// Restarts the ended containers of services and reruns failed or recreated jobs, for the objects whose index in the
    /// request is included. No spec changes, so this makes no revision.
    pub(crate) fn start_ended(&mut self, is_included: impl Fn(usize) -> bool) -> Result<(), Error> {
        let (state, mut changes) = (&self.after, Vec::new());
        for (_, step) in self.applied.iter_mut().filter(|((_, index), _)| is_included(*index)) {
            let Some(Object::Service(service)) = state.object_named(self.stack, step.kind(), &step.name) else {
                continue;
            };
            if service.spec.mode != Mode::Job {
                // The slot of a removed container is filled whatever the restart policy says.
                let ended = ended_for_good(state, service);
                step.effects.extend(containers("restarts", u32::try_from(ended.len()).unwrap_or(u32::MAX)));
                changes.extend(ended.iter().map(|it| Change::Remove { id: it.id.clone() }));
            } else if service.spec.runs_on_change()
                && match state.job_state(service) {
                    JobRunState::Failed | JobRunState::Stopped => true,
                    JobRunState::Succeeded => self.recreated.contains(&step.name),
                    _ => false,
                }
            {
                changes.push(Change::Job(service.id.clone(), JobChange::Start(self.admission.environment.now())));
            }
        }
        Ok(changes.into_iter().try_for_each(|change| self.push(change))?)
    }
}

/// Returns the containers that are the newest of their slots, have ended, and get no successor.
fn ended_for_good<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Container> {
    let mut own: Vec<&Container> = state.containers_of(&service.id).map(AsRef::as_ref).collect();
    own.sort_by_key(|it| it.creation_order());
    let newest: BTreeMap<_, _> = own.into_iter().map(|it| ((it.slot, &it.pinned), it)).collect();
    let is_final = |it: &&Container| {
        (it.desired, it.revision.number) == (Desired::Running, service.generation)
            && state.mode_of(service).has_slot(it.slot)
            && it.status.state.is_terminal()
            && it.exit().restart_after(&service.spec.restart).is_none()
    };
    newest.into_values().filter(is_final).collect()
}
