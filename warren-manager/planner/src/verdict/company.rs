//! Finds out whether other services of a stack have changed together with one that is deployed, like a job that migrates its
//! database. What the old containers do from then on is no yardstick.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use warren_manager_state::{Deployment, Mode, Service, State};
use warren_spec::Stack;

/// A change belongs to a deployment if it came at most this long before it.
const LEAD: Duration = Duration::from_secs(300);

/// What the other services of a deployment's stack do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Company {
    /// None has changed with it.
    None,
    /// One has changed, and is not through with that.
    Changing,
    /// All that have changed run as they are meant to.
    AtRest,
}

/// The changes of all stacks at one moment, for any number of deployments.
pub(super) struct StackChanges<'a>(BTreeMap<&'a Stack, ChangedServices<'a>>);

/// The services of a stack that have changed since it began, the latest first.
struct ChangedServices<'a> {
    all: Vec<&'a Service>,
    still_changing: Vec<&'a Service>,
}

impl<'a> StackChanges<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        let mut stacks = BTreeMap::<_, Vec<&Service>>::new();
        for service in state.services() {
            stacks.entry(&service.stack).or_default().push(service);
        }
        Self(stacks.into_iter().map(|(stack, services)| (stack, ChangedServices::new(state, services))).collect())
    }

    pub(super) fn company_of(&self, deployment: &Deployment, stack: &Stack) -> Company {
        let has_recent = |services: &[&Service]| {
            let latest_other = services.iter().find(|other| other.id != deployment.service);
            latest_other.is_some_and(|other| other.updated_at.after(LEAD) >= deployment.started_at)
        };
        match self.0.get(stack) {
            Some(changed) if has_recent(&changed.still_changing) => Company::Changing,
            Some(changed) if has_recent(&changed.all) => Company::AtRest,
            _ => Company::None,
        }
    }
}

impl<'a> ChangedServices<'a> {
    fn new(state: &State, mut all: Vec<&'a Service>) -> Self {
        let began_at = all.iter().map(|service| service.created_at).min();
        all.retain(|service| service.generation > 1 || Some(service.created_at) > began_at);
        all.sort_by_key(|service| Reverse(service.updated_at));
        let still_changing = all.iter().copied().filter(|service| is_changing(state, service)).collect();
        Self { all, still_changing }
    }
}

fn is_changing(state: &State, service: &Service) -> bool {
    if service.spec.mode == Mode::Job {
        return state.runs_of(&service.id).any(|run| run.is_active());
    }
    let mut present = state.containers_of(&service.id).filter(|container| !container.status.state.is_terminal());
    present.any(|it| !it.is_live() || !it.status.serves() || it.revision.number != service.generation)
}
