//! Answers a request that was repeated because its response was lost. Plans are not stored, but the events of its
//! transaction say what it has done.

use std::collections::HashMap;

use warren_proto::v1::{self, ObjectKind, ObjectName, PlanAction};
use warren_spec::Stack;

use super::{applier, planner};
use crate::{
    admission::Admission,
    state::{Event, Object},
};

/// Returns the plan of an applied request with these objects, without changed fields and effects.
pub(crate) fn plan(admission: &Admission, stack: &Stack, request_id: &str, mut names: Vec<ObjectName>) -> v1::Plan {
    let state = admission.store.view();
    let revision = applier::applied_at(&state, request_id);
    let events = state.events().filter(|event| Some(event.revision) == revision && event.stack == *stack);
    let mut done: HashMap<_, _> = events.filter_map(|event| step(event)).collect();
    let untouched = |name: &ObjectName| match state.object_named(stack, name.kind(), &name.name).map(Object::id) {
        Some(id) => v1::PlannedObject { id: id.to_owned(), ..planner::step(name, PlanAction::Unchanged) },
        None => planner::step(name, PlanAction::Absent),
    };

    names.sort_by_key(planner::rank);
    let mut objects: Vec<_> = names.iter().map(|name| done.remove(name).unwrap_or_else(|| untouched(name))).collect();
    let mut pruned: Vec<_> = done.into_values().collect();
    pruned.sort_by_key(|object| (object.kind, object.name.clone()));
    objects.extend(pruned);
    v1::Plan { objects, planned_at: Some(admission.environment.now().to_proto()), revision: 0 }
}

/// Returns the step that an event like `service.updated` records.
fn step(event: &Event) -> Option<(ObjectName, v1::PlannedObject)> {
    let (kind, verb) = event.kind.split_once('.')?;
    let kind = ObjectKind::from_str_name(&format!("OBJECT_KIND_{}", kind.to_uppercase()))?;
    let action = match verb {
        "created" => PlanAction::Create,
        "updated" => PlanAction::Update,
        "deleted" => PlanAction::Delete,
        _ => return None,
    };
    let name = ObjectName::new(kind, &event.name);
    let step = v1::PlannedObject { id: event.id.clone(), ..planner::step(&name, action) };
    Some((name, step))
}
