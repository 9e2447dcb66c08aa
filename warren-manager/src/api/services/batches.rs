//! `ApplyServices` and `ValidateObjects`, for clients that apply manifests to the stack `default` kind by kind.

use tonic::{Status, Streaming};
use warren_proto::v1::{self, PlanAction, object::Spec, validate_objects_request::Object};
use warren_spec::Stack;

use super::images::Digests;
use crate::{
    api::{
        Context, Error,
        stacks::{applier::Applier, planner::Planner},
    },
    messages::validate,
};

/// Creates services, or replaces their specs, in one transaction.
pub(super) async fn apply(
    applier: &Applier,
    request: Streaming<v1::ApplyServicesRequest>,
) -> Result<v1::ApplyServicesResponse, Status> {
    let objects = all_of(request, |message| message.spec.map(Spec::Service)).await?;
    let plan =
        |planner: &mut Planner<'_>| planner.apply(&objects, None).pop_first().map_or(Ok(()), |(_, error)| Err(error));
    let plan = applier.run(&Stack::DEFAULT, "", false, plan).await?.unwrap_or_default();
    let services = plan.objects.into_iter().map(|service| {
        let outcome = match service.action() {
            PlanAction::Create => v1::ApplyOutcome::Created,
            PlanAction::Update => v1::ApplyOutcome::Updated,
            _ => v1::ApplyOutcome::Unchanged,
        };
        v1::AppliedService { id: service.id, name: service.name, outcome: outcome.into() }
    });
    Ok(v1::ApplyServicesResponse { services: services.collect(), applied_at: plan.planned_at })
}

/// Validates objects that are to be applied in this order, services together and all others one by one.
pub(super) async fn validate(
    context: &Context,
    request: Streaming<v1::ValidateObjectsRequest>,
) -> Result<Vec<v1::InvalidObject>, Status> {
    let objects = all_of(request, |message| message.object.map(spec)).await?;
    let (stack, mut digests) = (Stack::DEFAULT, Digests::default());
    loop {
        let mut state = context.store.read().await.map_err(Error::from)?;
        let (mut invalid, mut indices) = (Vec::new(), 0..);
        for together in objects.chunk_by(|a, b| matches!((a, b), (Spec::Service(_), Spec::Service(_)))) {
            let mut planner = Planner::new(context, &stack, &state, &mut digests);
            let refusals = planner.apply(together, None);
            for (at, index) in (0..together.len()).zip(&mut indices) {
                let violations = refusals.get(&at).into_iter().flat_map(Error::violations);
                invalid.extend(violations.map(|it| v1::InvalidObject { index, field: it.field, why: it.why }));
            }
            state = planner.into_state();
        }
        if digests.is_complete() {
            return Ok(invalid);
        }
        digests.resolve(context).await;
    }
}

fn spec(object: Object) -> Spec {
    match object {
        Object::Service(spec) => Spec::Service(spec),
        Object::Secret(request) => Spec::Secret(request),
        Object::Volume(request) => Spec::Volume(request),
        Object::Ingress(spec) => Spec::Ingress(spec),
        Object::Certificate(spec) => Spec::Certificate(spec),
    }
}

/// Collects the items of a client's stream.
async fn all_of<M: prost::Message, T>(mut from: Streaming<M>, of: impl Fn(M) -> Option<T>) -> Result<Vec<T>, Status> {
    const MOST: usize = warren_spec::MAX_OBJECTS;
    const MOST_BYTES: usize = 64 << 20;
    let (mut all, mut bytes) = (Vec::new(), 0);
    while let Some(message) = from.message().await? {
        bytes += message.encoded_len();
        all.extend(of(message));
        if all.len() > MOST || bytes > MOST_BYTES {
            let why = format!("are more than {MOST}, or larger than {MOST_BYTES} bytes together");
            return Err(Error::from(validate::Invalid::new("object", why)).into());
        }
    }
    Ok(all)
}
