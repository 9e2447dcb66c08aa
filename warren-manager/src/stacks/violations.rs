//! Lists what is wrong with the objects of an `Apply`: each mistake once, at the field that has it.

use std::collections::HashMap;

use warren_proto::{
    details::Violation,
    v1::{self, Cause, ObjectKind, ObjectName, object::Spec},
};
use warren_spec::Stack;

use super::planner::Refusals;
use crate::{
    admission::ingresses,
    error::Error,
    lookup,
    state::{Object, State},
};

/// The most denied objects that one error names.
const MAX_DENIALS: usize = 10;

/// Returns one error with the planner's refusals, objects that are given twice, and changes of immutable fields.
pub(crate) fn check(state: &State, stack: &Stack, objects: &[Spec], refusals: &Refusals) -> Result<(), Error> {
    // A denial has its own status code, and correcting the other fields would not lift it.
    let denials = refusals.values().filter(|error| matches!(error, Error::Refused(_)));
    let denials: Vec<_> = denials.take(MAX_DENIALS).map(ToString::to_string).collect();
    if !denials.is_empty() {
        return Err(Error::Refused(denials.join("; ")));
    }
    let first: HashMap<_, _> = objects.iter().enumerate().rev().map(|(index, spec)| (spec.name(), index)).collect();
    let has = |kind, name: &str| {
        first.contains_key(&ObjectName::new(kind, name)) || state.object_named(stack, kind, name).is_some()
    };
    let exists =
        |kind, name: &str| has(kind, name) || (kind == ObjectKind::Secret && has(ObjectKind::Certificate, name));
    let (mut violations, mut consequences) = (Vec::new(), Vec::new());
    for (index, spec) in objects.iter().enumerate() {
        let located = |it: Violation| {
            let dot = if it.field.is_empty() { "" } else { "." };
            Violation { field: format!("objects[{index}]{dot}{}", it.field), ..it }
        };
        let invalid = |field: &str, why| located(Violation { field: field.to_owned(), why, cause: Cause::Unspecified });
        let name = spec.name();
        if first.get(&name) != Some(&index) {
            let has_spec = matches!(spec, Spec::Service(_) | Spec::Ingress(_) | Spec::Certificate(_));
            violations.push(invalid(if has_spec { "spec.name" } else { "name" }, "is given twice".to_owned()));
            continue;
        }
        for violation in refusals.get(&index).into_iter().flat_map(Error::violations) {
            if violation.cause != Cause::UnknownReference || matches!(spec, Spec::External(_)) {
                violations.push(located(violation));
                continue;
            }
            // The planner stops at the first missing object, which may be one that it has refused.
            consequences.push(located(violation));
            for (field, kind, name) in references(spec).into_iter().filter(|(_, kind, name)| !exists(*kind, name)) {
                let why = format!("there is no {} {:?}", kind.word(), stack.qualify(name));
                violations.push(located(Violation { field, why, cause: Cause::UnknownReference }));
            }
            let Spec::Service(service) = spec else { continue };
            for (i, v1::Dependency { name, .. }) in service.depends_on.iter().enumerate() {
                if !has(ObjectKind::Service, name) && !has(ObjectKind::Job, name) {
                    let why = format!("there is no service or job {:?}", stack.qualify(name));
                    let field = format!("spec.depends_on[{i}]");
                    violations.push(located(Violation { field, why, cause: Cause::UnknownReference }));
                }
            }
        }
        if let Some(known) = state.object_named(stack, name.kind(), &name.name)
            && let Some((field, what)) = immutable_change(state, known, spec)
        {
            violations.push(invalid(field, format!("already exists with other {what}, which cannot be changed")));
        }
    }
    let reported = if violations.is_empty() { consequences } else { violations };
    if reported.is_empty() { Ok(()) } else { Err(Error::InvalidObjects(reported)) }
}

/// Returns a field that cannot be changed but differs, and a word for it.
fn immutable_change(state: &State, known: Object<'_>, spec: &Spec) -> Option<(&'static str, &'static str)> {
    match (known, spec) {
        (Object::Secret(known), Spec::Secret(new)) => (known.labels != new.labels).then_some(("labels", "labels")),
        (Object::Volume(known), Spec::Volume(new)) => {
            let is_elsewhere = !new.node.is_empty()
                && lookup::node(state, &new.node).is_ok_and(|node| Some(&node.id) != known.node.as_ref());
            let fields = [
                ("exclusive", "settings", known.exclusive != new.exclusive),
                ("driver_options", "options", known.options != new.driver_options),
                ("labels", "labels", known.labels != new.labels),
                ("node", "nodes", is_elsewhere),
            ];
            fields.into_iter().find_map(|(field, what, differs)| differs.then_some((field, what)))
        }
        _ => None,
    }
}

/// Returns the fields that refer to objects which must exist, each with the kind and name of that object.
fn references(spec: &Spec) -> Vec<(String, ObjectKind, &str)> {
    let mut all: Vec<(_, _, &str)> = Vec::new();
    match spec {
        Spec::Service(v1::ServiceSpec { container: Some(container), .. }) => {
            for (kind, mounts) in [(ObjectKind::Secret, &container.secrets), (ObjectKind::Config, &container.configs)] {
                for (i, mount) in mounts.iter().enumerate() {
                    all.push((format!("spec.container.{}s[{i}].source", kind.word()), kind, &mount.source));
                }
            }
            for (i, mount) in container.mounts.iter().enumerate().filter(|(_, it)| it.r#type() == v1::MountType::Volume)
            {
                all.push((format!("spec.container.mounts[{i}].source"), ObjectKind::Volume, &mount.source));
            }
            all.push(("spec.container.registry_secret".to_owned(), ObjectKind::Secret, &container.registry_secret));
        }
        Spec::Ingress(spec) => {
            all.extend(ingresses::services(spec).map(|(field, name)| (field, ObjectKind::Service, name)));
            all.push(("spec.basic_auth_secret".to_owned(), ObjectKind::Secret, &spec.basic_auth_secret));
            if let Some(tls) = &spec.tls {
                all.push(("spec.tls.client_ca_secret".to_owned(), ObjectKind::Secret, &tls.client_ca_secret));
                if !tls.auto_issue {
                    all.push(("spec.tls.secret_name".to_owned(), ObjectKind::Secret, &tls.secret_name));
                }
            }
        }
        _ => {}
    }
    all.retain(|(.., name)| !name.is_empty());
    all
}
