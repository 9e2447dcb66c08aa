//! Describes the revisions of a stack, and selects the one for a rollback.

use warren_proto::v1::{self, ObjectName, PlanAction};
use warren_spec::Stack;

use crate::{
    api::Error,
    messages::convert,
    stacks::{
        effects::{certificate_changes, ingress_changes},
        planner::step,
    },
    state::{RecordedObject, RecordedObjects, RevisionSource, State},
};

/// Returns the number of the revision that a rollback restores. `wanted` is 0 for the default.
pub(super) fn target(state: &State, stack: &Stack, wanted: u64) -> Result<u64, Error> {
    match (state.stack_revisions(stack), wanted) {
        (_, 0) => last_in_service(state, stack),
        (kept, _) if kept.iter().any(|revision| revision.number == wanted) => Ok(wanted),
        _ => Err(Error::Precondition(format!(
            "stack {stack} has no revision {wanted}: `warren stack history {stack}` lists those that are kept"
        ))),
    }
}

/// Returns the revision before the latest, skipping those whose own deployments or jobs never finished, or have failed
/// since.
fn last_in_service(state: &State, stack: &Stack) -> Result<u64, Error> {
    let revisions = state.stack_revisions(stack);
    let has_changed = |(name, generation): &(&String, &u64)| {
        state.service_named(stack, name).is_none_or(|service| service.generation != **generation)
    };
    for (i, revision) in revisions.iter().enumerate().rev().skip(1) {
        if i > 0 && revision.changes.iter().any(|(_, _, object)| has_failed_since(state, object.as_ref())) {
            continue;
        }
        let Some((name, _)) = revision.unfinished.iter().find(has_changed) else { return Ok(revision.number) };
        // Skipping an apply that has only inherited a failure would undo unrelated changes.
        let is_skipped = revisions[..i].last().is_some_and(|previous| {
            let is_own = |(name, generation): (&String, &u64)| previous.unfinished.get(name) != Some(generation);
            revision.source == RevisionSource::Drift || revision.unfinished.iter().any(is_own)
        });
        if !is_skipped {
            let number = revision.number;
            return Err(Error::Precondition(format!(
                "{name} never succeeded in revision {number} of stack {stack}: choose a revision with --to"
            )));
        }
    }
    Err(Error::Precondition(format!("stack {stack} has no earlier revision")))
}

/// Whether an object is a version of a service whose successor was deployed as if it had not been.
fn has_failed_since(state: &State, object: Option<&RecordedObject>) -> bool {
    matches!(object, Some(RecordedObject::Service(service)) if state.is_passed_over(&service.id, service.generation))
}

/// Returns the number of the revision that the stack's latest rollback has restored.
pub(super) fn last_restored(state: &State, stack: &Stack) -> Option<u64> {
    state.stack_revisions(stack).iter().rev().find_map(|revision| match revision.source {
        RevisionSource::Rollback(_, number) => Some(number),
        _ => None,
    })
}

/// Describes the kept revisions of a stack, each by its differences from the one before it.
pub(super) fn describe(state: &State, stack: &Stack) -> Vec<v1::StackRevision> {
    let (mut objects, mut described) = (RecordedObjects::new(), Vec::new());
    for revision in state.stack_revisions(stack) {
        let is_comparable = revision.number == 1 || !described.is_empty();
        let changes = revision.changes.iter().filter(|_| is_comparable).map(|(kind, name, new)| {
            let step = |action| step(&ObjectName::new(*kind, name), action);
            match (objects.get(&(*kind, name.as_str())), new) {
                (Some(old), Some(new)) => {
                    let effects = failure(state, new).into_iter().collect();
                    v1::PlannedObject { changes: differences(old, new), effects, ..step(PlanAction::Update) }
                }
                (None, _) => step(PlanAction::Create),
                (_, None) => step(PlanAction::Delete),
            }
        });
        let (actor, restores_revision, commit) = match &revision.source {
            RevisionSource::Drift => (None, 0, None),
            RevisionSource::Apply(actor) => (actor.as_ref(), 0, None),
            RevisionSource::Rollback(actor, number) => (actor.as_ref(), *number, None),
            RevisionSource::Commit(actor, commit) => (actor.as_ref(), 0, Some(commit.clone())),
        };
        described.push(v1::StackRevision {
            number: revision.number,
            created_at: Some(revision.at.to_proto()),
            actor: actor.and_then(convert::actor),
            changes: changes.collect(),
            restores_revision,
            commit,
            drift: revision.source == RevisionSource::Drift,
        });
        revision.replay(&mut objects);
    }
    described
}

fn failure(state: &State, object: &RecordedObject) -> Option<String> {
    let RecordedObject::Service(service) = object else { return None };
    let deployment = state.failed_deployment(&service.id, service.generation)?;
    Some(format!("deployment of its revision {}: {}", service.generation, deployment.message()))
}

fn differences(old: &RecordedObject, new: &RecordedObject) -> Vec<v1::FieldChange> {
    let mut changes = match (old, new) {
        (RecordedObject::Service(old), RecordedObject::Service(new)) => old.spec.changes(&new.spec),
        (RecordedObject::Ingress(old), RecordedObject::Ingress(new)) => ingress_changes(&old.spec, &new.spec),
        (RecordedObject::Certificate(old, _), RecordedObject::Certificate(new, _)) => certificate_changes(old, new),
        _ => Vec::new(),
    };
    if old.value() != new.value() {
        let [before, after] = [old, new].map(|object| object.value().map(|value| value.sequence.to_string()));
        changes.push(v1::FieldChange { field: "version".to_owned(), before, after, ..Default::default() });
    }
    changes
}
