//! The graph of `depends_on`: every dependency exists, and there is no cycle. A transaction checks this after all of its
//! changes, so their order does not matter, and two concurrent writers cannot close a cycle together.

use std::{
    collections::{BTreeMap, VecDeque},
    iter,
    sync::Arc,
};

use warren_proto::v1::{self, DependencyCondition, RestartCondition};

use super::{Mode, Record as _, Rejection, Service, State, services::dependant_key};

impl State {
    /// The services and jobs that depend on this one.
    pub fn dependants_of(&self, service: &Service) -> impl Iterator<Item = &Arc<Service>> {
        self.services.with_key(&dependant_key(&service.stack, &service.spec.name))
    }

    /// Checks the dependencies of a service or job.
    ///
    /// # Errors
    ///
    /// When one does not exist, can never reach its condition, or depends on the service itself.
    pub fn check_dependencies(&self, service: &Service) -> Result<(), Rejection> {
        for (i, dependency) in service.spec.depends_on.iter().enumerate() {
            let field = format!("spec.depends_on[{i}]");
            let Some(other) = self.service_named(&service.stack, &dependency.name) else {
                let what = format!("service or job {:?}", service.stack.qualify(&dependency.name));
                return Err(Rejection::Unknown { field, what });
            };
            if let Some(why) = self.cycle(service, other).or_else(|| unreachable(dependency, other)) {
                return Err(Rejection::Invalid { field, why });
            }
        }
        Ok(())
    }

    /// Checks that nothing depends on a service or job that was deleted or renamed.
    pub(crate) fn check_dependants(&self, former: &Service) -> Result<(), Rejection> {
        let mut users: Vec<_> = self.dependants_of(former).map(|it| it.spec.name.clone()).collect();
        if users.is_empty() || self.service_named(&former.stack, &former.spec.name).is_some() {
            return Ok(());
        }
        users.sort_unstable();
        Err(Rejection::InUse { what: former.label(), users })
    }

    /// Whether a service depends on another, directly or not.
    pub fn depends_on(&self, service: &Service, other: &Service) -> bool {
        // Exactly then would the opposite dependency close a cycle.
        service.stack == other.stack && service.id != other.id && self.cycle(other, service).is_some()
    }

    /// Describes the shortest cycle through a service and one of its dependencies, if there is one.
    fn cycle(&self, service: &Service, dependency: &Service) -> Option<String> {
        // The search follows dependants, so each name leads to its next step towards the service.
        let mut next = BTreeMap::from([(service.spec.name.as_str(), None)]);
        let mut queue = VecDeque::from([service]);
        while !next.contains_key(dependency.spec.name.as_str()) {
            let reached = queue.pop_front()?;
            for dependant in self.dependants_of(reached) {
                next.entry(&dependant.spec.name).or_insert_with(|| {
                    queue.push_back(dependant);
                    Some(reached.spec.name.as_str())
                });
            }
        }
        let path: Vec<_> = iter::successors(Some(dependency.spec.name.as_str()), |name| next[name]).collect();
        Some(format!("is part of a cycle: {} -> {}", service.spec.name, path.join(" -> ")))
    }
}

/// Returns why a service or job can never reach a condition.
fn unreachable(dependency: &v1::Dependency, other: &Service) -> Option<String> {
    let why = match (dependency.condition(), other.spec.mode == Mode::Job) {
        (DependencyCondition::Ready, true) => "is never ready: use the condition completed or started",
        (DependencyCondition::Completed, false) if other.spec.restart.condition() == RestartCondition::Any => {
            "never completes, because it is always restarted: make it a job"
        }
        _ => return None,
    };
    Some(format!("{} {why}", other.label()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Change, Expected, Transaction,
        fixtures::{founded, put, service},
    };

    fn depending(name: &str, on: &[&str]) -> Change {
        let mut service = service(name, name, 1);
        service.spec.depends_on =
            on.iter().map(|&name| v1::Dependency { name: name.into(), condition: 0, optional: false }).collect();
        put(service)
    }

    #[test]
    fn no_transaction_leaves_a_cycle_or_a_missing_dependency() {
        let mut state = founded();
        let mut refusal = |changes| {
            let reply = state.apply(state.revision() + 1, &Transaction { changes, ..Transaction::default() });
            reply.err().map(|rejection| rejection.to_string()).unwrap_or_default()
        };
        let delete = |id: &str| Change::DeleteService { id: id.into(), expected: Expected::Any, ports_stay: true };
        assert_eq!(refusal(vec![depending("a", &["b"])]), "spec.depends_on[0]: there is no service or job \"b\"");
        assert_eq!(refusal(vec![depending("a", &["a"])]), "spec.depends_on[0]: is part of a cycle: a -> a");
        assert_eq!(refusal(vec![depending("a", &["b"]), depending("b", &["c"]), depending("c", &[])]), "");
        assert_eq!(refusal(vec![depending("c", &["a"])]), "spec.depends_on[0]: is part of a cycle: c -> a -> b -> c");
        assert_eq!(refusal(vec![delete("b")]), "service \"b\" is in use by a");
        assert_eq!(refusal(vec![put(service("b", "renamed", 1))]), "service \"b\" is in use by a");
        assert_eq!(refusal(vec![delete("b"), delete("a")]), "");
    }
}
