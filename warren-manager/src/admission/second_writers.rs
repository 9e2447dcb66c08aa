//! Warnings for changes that give a volume or host path a second writer. Many applications share files on purpose, so
//! these changes are not refused.

use crate::state::{Service, State, Storage};

const RISK: &str = "which corrupts a database";

/// Returns the warnings for a service or job that was created or changed. `is_declared` tells whether another service
/// is part of the same request.
pub(crate) fn warnings(
    before: &State,
    after: &State,
    service: &Service,
    is_declared: impl Fn(&Service) -> bool,
) -> Vec<String> {
    let name = &service.spec.name;
    let known = before.service(&service.id);
    let mut warnings = Vec::new();
    if known.is_some_and(|known| known.spec.is_single()) && service.spec.max_slots() > 1 {
        warnings.extend(of_more_replicas(after, service));
    }
    for storage in unguarded(after, service).filter(|storage| writes(after, service, storage)) {
        if known.is_some_and(|known| writes(before, known, &storage)) {
            continue;
        }
        let is_rival = |other: &Service| {
            if writes(after, other, &storage) {
                return other.stack != service.stack || !is_declared(other);
            }
            // Its old containers go on until this service has started.
            before.service(&other.id).is_some_and(|old| writes(before, old, &storage))
                && after.depends_on(other, service)
        };
        let others = after.services_without_jobs().filter(|other| other.id != service.id);
        warnings.extend(others.filter(|other| is_rival(other)).map(|other| {
            // The caller may be confined to this stack.
            let other = if other.stack == service.stack { &other.spec.name } else { "another stack's service" };
            format!("{name} and {other} both write to {storage}, {RISK}: unless they can share it, stop {other}")
        }));
    }
    warnings.dedup();
    warnings
}

/// Like [`warnings`], for a request about the one service or job with this id.
pub(crate) fn warnings_alone(before: &State, after: &State, id: &str) -> Vec<String> {
    after.service(&id.into()).map(|service| warnings(before, after, service, |_| false)).unwrap_or_default()
}

/// Returns the warning for running several replicas of a service.
pub(crate) fn of_more_replicas(state: &State, service: &Service) -> Option<String> {
    let written: Vec<_> = unguarded(state, service).map(|storage| storage.to_string()).collect();
    let name = &service.spec.name;
    (!written.is_empty()).then(|| {
        format!("all replicas of {name} write to {}, {RISK}: unless they can share it, run one", written.join(" and "))
    })
}

/// Returns what a service writes to, except exclusive volumes.
fn unguarded<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = Storage<'a>> {
    let is_exclusive = |name: &str| state.volume_named(&service.stack, name).is_some_and(|volume| volume.exclusive);
    let written = state.written_storage(&service.stack, &service.spec.container);
    written.filter(move |storage| !storage.volume().is_some_and(is_exclusive))
}

fn writes(state: &State, service: &Service, storage: &Storage<'_>) -> bool {
    !service.spec.is_idle() && state.writes_to(&service.stack, &service.spec.container, storage)
}
