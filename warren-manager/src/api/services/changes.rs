//! The changes of the state that create and update services.

use warren_spec::Stack;
use warren_telemetry::signals;

use crate::{
    api::Context,
    ids::ServiceId,
    state::{Change, Expected, Service, ServiceSpec, TRACES},
};

/// Returns the `traceparent` of the current call, so that the start of the service's containers is part of its
/// trace.
fn trace(context: &Context) -> String {
    let is_known = context.store.view().schema() >= TRACES;
    if is_known { signals::traceparent(&tracing::Span::current()) } else { String::new() }
}

/// Returns the change that creates a service.
pub(in crate::api) fn create(context: &Context, stack: Stack, spec: ServiceSpec) -> Change {
    let now = context.environment.now();
    let service = Service {
        id: ServiceId::generate(&*context.environment),
        stack,
        version: 0,
        created_at: now,
        updated_at: now,
        generation: 1,
        virtual_index: 0,
        trace: trace(context),
        spec,
    };
    Change::PutService { service: Box::new(service), expected: Expected::Absent }
}

/// Returns the change that replaces a service's spec.
pub(in crate::api) fn update(
    context: &Context,
    known: &Service,
    spec: ServiceSpec,
    version: u64,
    restart: bool,
) -> Change {
    let service = Service {
        updated_at: context.environment.now(),
        generation: known.generation + u64::from(restart || known.spec.must_replace_containers(&spec)),
        trace: trace(context),
        spec,
        ..Service::clone(known)
    };
    // If the caller gives no version, that of `known` is required, so that no concurrent update is
    // overwritten.
    let expected = if version == 0 { known.version } else { version };
    Change::PutService { service: Box::new(service), expected: Expected::Version(expected) }
}
