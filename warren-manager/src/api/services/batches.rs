//! `ApplyServices` and `ValidateObjects`, for clients that apply manifests to the stack `default` kind by kind.

use tonic::{Status, Streaming};
use warren_proto::v1::{self, PlanAction, object::Spec, validate_objects_request::Object};
use warren_spec::Stack;

use crate::{
    admission::images::Digests,
    api::{Context, Error},
    messages::validate,
    stacks::{applier::Applier, planner::Planner},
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
            let mut planner = Planner::new(&context.admission, &stack, &state, &mut digests);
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
        digests.resolve(&context.admission).await;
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
    // tonic ends a cancelled stream like a complete one. hyper drops the cancelled call as soon as it yields, which it
    // must do before anything acts on a part of the items.
    tokio::task::yield_now().await;
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::sync::mpsc;
    use tonic::{body::Body, codec::Codec as _, transport::Server};
    use tonic_prost::ProstCodec;

    use super::*;

    /// Serves a call with one message, which the client then ends with `end`. Returns what its handler has seen.
    async fn serve(end: impl FnOnce(&mut h2::SendStream<bytes::Bytes>)) -> Vec<&'static str> {
        let (sender, mut steps) = mpsc::unbounded_channel();
        let weak = sender.downgrade();
        let handler = tower::service_fn(move |request: http::Request<Body>| {
            let steps = weak.upgrade().expect("the test waits");
            let messages =
                Streaming::new_request(ProstCodec::<(), ()>::new().decoder(), request.into_body(), None, None);
            async move {
                if all_of(messages, |()| steps.send("an item").ok()).await.is_ok() {
                    steps.send("all items").expect("the test waits");
                }
                Ok::<_, Infallible>(http::Response::new(Body::empty()))
            }
        });
        let (near, far) = tokio::io::duplex(4096);
        tokio::spawn(Server::builder().serve_with_incoming(handler, tokio_stream::once(Ok::<_, Infallible>(far))));
        let (mut client, connection) = h2::client::handshake(near).await.expect("connected");
        tokio::spawn(connection);

        let request = http::Request::post("http://manager/").body(()).expect("a request");
        let (_response, mut body) = client.send_request(request, false).expect("sent");
        body.send_data(vec![0; 5].into(), false).expect("sent");
        let first = steps.recv().await;
        drop(sender);
        end(&mut body);
        first.into_iter().chain(steps.recv().await).collect()
    }

    #[tokio::test]
    async fn a_cancelled_stream_is_not_taken_for_a_complete_one() {
        let complete = serve(|body| body.send_data(bytes::Bytes::new(), true).expect("sent")).await;
        assert_eq!(complete, ["an item", "all items"]);
        assert_eq!(serve(|body| body.send_reset(h2::Reason::CANCEL)).await, ["an item"]);
    }
}
