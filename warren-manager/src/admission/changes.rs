//! The changes of the state that create and update services.

use warren_spec::Stack;
use warren_telemetry::signals;

use crate::{
    admission::Admission,
    ids::ServiceId,
    state::{Change, Expected, Mode, Service, ServiceSpec},
};

/// Returns the `traceparent` of the current call, so that the start of the service's containers is part of its
/// trace.
fn trace() -> String {
    signals::traceparent(&tracing::Span::current())
}

/// Returns the change that creates a service.
pub(crate) fn create(admission: &Admission, stack: Stack, spec: ServiceSpec) -> Change {
    let now = admission.environment.now();
    let service = Service {
        id: ServiceId::generate(&*admission.environment),
        stack,
        version: 0,
        created_at: now,
        updated_at: now,
        generation: 1,
        virtual_index: 0,
        trace: trace(),
        spec,
    };
    Change::PutService { service: Box::new(service), expected: Expected::Absent }
}

/// Returns the change that replaces a service's spec.
pub(crate) fn update(admission: &Admission, known: &Service, spec: ServiceSpec, version: u64, restart: bool) -> Change {
    let is_deployment =
        restart || known.spec.must_replace_containers(&spec) || excludes_serving_nodes(admission, known, &spec);
    let service = Service {
        updated_at: admission.environment.now(),
        generation: known.generation + u64::from(is_deployment),
        trace: trace(),
        spec,
        ..Service::clone(known)
    };
    // If the caller gives no version, that of `known` is required, so that no concurrent update is
    // overwritten.
    let expected = if version == 0 { known.version } else { version };
    Change::PutService { service: Box::new(service), expected: Expected::Version(expected) }
}

/// Whether new constraints exclude every node on which the replicas of a service serve. Outside a deployment these would
/// leave as in a drain, even if their successors can run nowhere.
fn excludes_serving_nodes(admission: &Admission, known: &Service, spec: &ServiceSpec) -> bool {
    if spec.constraints == known.spec.constraints || matches!(spec.mode, Mode::Global | Mode::Job) {
        return false;
    }
    let state = admission.store.view();
    let mut serves_somewhere = false;
    for container in state.containers_of(&known.id).filter(|container| container.status.serves()) {
        let Some(node) = container.node.as_ref().and_then(|id| state.node(id)) else { continue };
        if spec.constraints.iter().all(|constraint| constraint.allows(node)) {
            return false;
        }
        // A container on a lost node is not worth keeping, and a deployment might time out during the restore of its data.
        serves_somewhere |= admission.liveness.health(&node.id).is_reachable();
    }
    serves_somewhere
}
