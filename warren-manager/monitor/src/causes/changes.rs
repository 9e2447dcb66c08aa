//! What was changed just before an onset, and how to undo it.
//!
//! For each witness of a cause, three things are looked up in the state: the last change of its spec, the loss or drain of
//! one of its nodes (or else a crash), and a backup that may have paused it. A change is only *before* the onset: nothing
//! here claims that it is the reason.

use std::{cmp::Reverse, ops::RangeInclusive, time::Duration};

use warren_manager_planner::Health;
use warren_manager_state::{
    Availability, Deployment, Event, Service, State, clock::Timestamp, kind_name, needed_secrets, needed_volumes,
    stack_named, time_of,
};
use warren_proto::v1::{self, PrecedingChange};
use warren_spec::{Stack, coarse};

use crate::inputs::Heartbeats;

/// How long before an onset a change counts. A deployment counts from its end. Pools and caches may hide a change for a
/// minute or so; what is much older has mostly nothing to do with the fault.
const BEFORE: Duration = Duration::from_secs(120);

/// By how much an onset may be too early: a step of the signals, and a second of rounding.
const IMPRECISION: Duration = Duration::from_secs(3);

/// The most changes below a cause. The culprit's come first.
const SHOWN: usize = 3;

pub(super) struct RecentChanges<'a> {
    pub(super) state: &'a State,
    pub(super) heartbeats: &'a dyn Heartbeats,
    pub(super) now: Timestamp,
}

/// The time before an onset.
type Prelude = RangeInclusive<Timestamp>;

impl RecentChanges<'_> {
    /// Returns the changes of some services, in their order. Their names are relative to the stack `own`.
    pub(super) fn before(&self, onset: Timestamp, own: &Stack, services: &[String]) -> Vec<PrecedingChange> {
        let period = onset.shifted(-(BEFORE.as_millis() as i64))..=onset.after(IMPRECISION);
        let mut all = Vec::<PrecedingChange>::new();
        for name in services {
            let (stack, own_name) = own.resolve(name);
            let mut changes = Vec::new();
            if let Some(service) = self.state.service_named(&stack, own_name) {
                let of_spec = self.of_spec(service, name, &period);
                changes.extend(of_spec.filter(|change| !self.was_remedy(service, change, onset)));
                changes.extend(self.of_nodes(service, &period).or_else(|| self.crash(service, name, &period)));
                changes.extend(self.backup(service, name, onset));
            } else {
                let is_removal =
                    |event: &&Event| event.kind == "service.deleted" && event.stack == stack && event.name == own_name;
                changes.extend(
                    self.events(&period).find(is_removal).map(|event| made(event, &format!("{name} was removed"))),
                );
            }
            changes.sort_by_key(|change| Reverse(time_of(change.at)));
            changes.retain(|change| all.iter().all(|known| known.message != change.message));
            all.extend(changes);
        }
        all.truncate(SHOWN);
        all
    }

    /// Returns the events of a period, latest first.
    fn events(&self, period: &Prelude) -> impl Iterator<Item = &Event> {
        let latest = self.state.events().rev().map(|event| &**event);
        latest.take_while(|event| event.origin.at >= *period.start()).filter(|event| event.origin.at <= *period.end())
    }

    /// Returns the latest deployment, or other update of its spec.
    fn of_spec(&self, service: &Service, name: &str, period: &Prelude) -> Option<PrecedingChange> {
        let is_update = |event: &&Event| event.kind == "service.updated" && event.id == service.id.as_str();
        let update = self.events(period).find(is_update);
        let deployment =
            self.state.deployments_of(&service.id).rfind(|deployment| deployment.started_at <= *period.end());
        let deployment = deployment
            .filter(|deployment| deployment.from > 0 && deployment.ended_at.is_none_or(|end| end >= *period.start()));

        if let Some(deployment) = deployment {
            let start = deployment.started_at..=deployment.started_at.after(IMPRECISION);
            let started =
                self.events(&start).find(|event| event.kind == "deployment.started" && event.id == service.id.as_str());
            if let Some(started) =
                started.filter(|started| update.is_none_or(|update| update.revision <= started.revision))
            {
                let what = match (deployment.restores, self.new_value(service, started)) {
                    (Some(restored), _) => format!("{name} was rolled back to revision {restored}"),
                    (None, Some(value)) => {
                        format!("{name} was updated to revision {} for a new value of {value}", deployment.to)
                    }
                    (None, None) => format!("{name} was updated to revision {}", deployment.to),
                };
                let mut change = made(started, &what);
                if let Some(commit) = self.state.commit_of(service, deployment.to) {
                    change.message += &format!(", from {commit}");
                }
                // A rollback would stop it, and could leave data that neither version opens.
                if self.is_starting(service, deployment) {
                    let limit = coarse(service.spec.update_policy().progress_deadline);
                    change.message += &format!("; it is starting, and may migrate its data for up to {limit}");
                    return Some(change);
                }
                let can_be_undone = self.is_undone_by_rollback(service, deployment);
                return Some(if can_be_undone { undone_by(change, service, None) } else { change });
            }
        }

        let update = update?;
        Some(match scaling(update) {
            Some((old, new)) => {
                let change = made(update, &format!("{name} was scaled to {new}"));
                let mut updates = self.state.events().rev().map(|event| &**event).filter(is_update);
                let latest = updates.find(|event| scaling(event).is_some());
                match old.parse() {
                    Ok(replicas) if latest.is_some_and(|latest| latest.revision == update.revision) => {
                        undone_by(change, service, Some(replicas))
                    }
                    // It was a global service, or somebody has scaled it again since.
                    Ok(_) | Err(_) => change,
                }
            }
            None => made(update, &format!("{name} was changed ({})", update.message)),
        })
    }

    /// Whether a new container of an active deployment is starting.
    fn is_starting(&self, service: &Service, deployment: &Deployment) -> bool {
        let mut new = self.state.containers_of(&service.id).filter(|it| it.revision.number == deployment.to);
        deployment.is_active() && new.any(|container| container.is_starting())
    }

    /// Whether a rollback would return to what a deployment has replaced. It passes over restarts and releases that have
    /// failed, to the release before them.
    fn is_undone_by_rollback(&self, service: &Service, deployment: &Deployment) -> bool {
        deployment.restores.is_none()
            && self.state.rollback_target(service).is_some_and(|target| target.number == deployment.from)
    }

    /// Whether a change was made during an incident of the service that has ended since. To undo it would bring that back.
    ///
    /// A deployment that went on until the next `onset` has mended nothing for good, and may well be to blame.
    fn was_remedy(&self, service: &Service, change: &PrecedingChange, onset: Timestamp) -> bool {
        let was_deploying = self.state.deployments_of(&service.id).any(|deployment| {
            deployment.from > 0
                && deployment.started_at <= onset
                && deployment.ended_at.is_none_or(|end| onset <= end.after(IMPRECISION))
        });
        if was_deploying {
            return false;
        }
        let at = time_of(change.at);
        self.state.incidents().any(|incident| {
            incident.started_at().after(IMPRECISION) < at
                && incident.ended_at().is_some_and(|end| at <= end.after(IMPRECISION))
                && incident.touches(&service.qualified_name())
        })
    }

    /// Names the secret or config whose update has started a deployment.
    fn new_value(&self, service: &Service, started: &Event) -> Option<String> {
        let events = self.state.events().rev().skip_while(|event| event.revision > started.revision);
        events.take_while(|event| event.revision == started.revision).find_map(|event| {
            let is_updated = |(kind, name): &(v1::SecretKind, &str)| {
                event.kind == format!("{}.updated", kind_name(*kind)) && event.name == *name
            };
            needed_secrets(&service.spec.container)
                .find(is_updated)
                .map(|(kind, name)| format!("{} {name}", kind_name(kind)))
        })
    }

    /// Returns the drain or the loss of a node on which it has had a container.
    fn of_nodes(&self, service: &Service, period: &Prelude) -> Option<PrecedingChange> {
        let containers = self.state.containers_of(&service.id);
        let containers = containers.filter(|container| {
            !container.status.state.is_terminal() || container.status.changed_at >= *period.start()
        });
        let drains = Vec::from_iter(self.events(period).filter(|event| event.kind == "node.drained"));
        containers.filter_map(|container| self.state.node(container.node.as_ref()?)).find_map(|node| {
            let hostname = &node.description.hostname;
            let of_node = |change| PrecedingChange { node: hostname.clone(), ..change };
            if let Some(drain) =
                drains.iter().find(|drain| drain.id == node.id.as_str() && node.availability == Availability::Drained)
            {
                let undo = format!("warren node uncordon {hostname}");
                return Some(of_node(PrecedingChange { undo, ..made(drain, &format!("node {hostname} was drained")) }));
            }
            let lost_at = self.now.shifted(-(self.heartbeats.silence(&node.id).as_millis() as i64));
            (period.contains(&lost_at) && self.heartbeats.health(&node.id) == Health::Down)
                .then(|| of_node(happened(lost_at, format!("node {hostname} went down"))))
        })
    }

    fn crash(&self, service: &Service, name: &str, period: &Prelude) -> Option<PrecedingChange> {
        let statuses = self.state.containers_of(&service.id).map(|container| &container.status);
        let failures = statuses.filter(|status| status.state.is_failure() && period.contains(&status.changed_at));
        let status = failures.max_by_key(|status| status.changed_at)?;
        let how = if status.oom_killed {
            "ran out of memory".to_owned()
        } else {
            format!("exited with code {}", status.exit_code?)
        };
        Some(happened(status.changed_at, format!("a container of {name} {how}")))
    }

    /// Returns a backup that was running at the onset, and may have paused it.
    fn backup(&self, service: &Service, name: &str, onset: Timestamp) -> Option<PrecedingChange> {
        needed_volumes(&service.spec.container).next()?;
        let mut newest_first = self.state.catalogue().backups.iter().rev().filter(|backup| !backup.foreign);
        let backup = newest_first.find(|backup| time_of(backup.started_at) <= onset.after(IMPRECISION))?;
        let has_stack = backup.only_stack.is_empty() || stack_named(&backup.only_stack) == service.stack;
        let was_running = backup.ended_at.is_none() || time_of(backup.ended_at).after(IMPRECISION) >= onset;
        (has_stack && was_running).then(|| PrecedingChange {
            undo: if backup.ended_at.is_none() { "warren backup cancel".to_owned() } else { String::new() },
            ..happened(time_of(backup.started_at), format!("a backup of {name}'s volumes began"))
        })
    }
}

/// Returns the numbers of replicas before and after an update, if it has changed them.
fn scaling(update: &Event) -> Option<(&str, &str)> {
    update.message.split(", ").find_map(|words| words.strip_prefix("replicas ")?.split_once(" -> "))
}

fn happened(at: Timestamp, message: String) -> PrecedingChange {
    PrecedingChange { at: Some(at.to_proto()), message, ..Default::default() }
}

fn made(event: &Event, what: &str) -> PrecedingChange {
    let actor = &event.origin.actor.id;
    happened(event.origin.at, if actor.is_empty() { what.to_owned() } else { format!("{what} by {actor}") })
}

/// Says that a change of a service is undone by scaling it to some `replicas`, or else by a rollback.
fn undone_by(change: PrecedingChange, service: &Service, replicas: Option<u32>) -> PrecedingChange {
    let qualified = service.qualified_name();
    let undo = match replicas {
        Some(replicas) => format!("warren service scale {qualified} {replicas}"),
        None => format!("warren service rollback {qualified}"),
    };
    let service_undo = v1::ServiceUndo {
        stack: service.stack.to_proto(),
        name: service.spec.name.clone(),
        replicas,
        revision: service.generation,
    };
    PrecedingChange { undo, service_undo: Some(service_undo), ..change }
}

#[cfg(test)]
mod tests;
