//! Forwards calls. Each is made anew from its path and its message, so no header of the browser reaches a manager.

use std::{convert::Infallible, error::Error as _, sync::Arc, task::Poll};

use axum::{extract::Request, response::Response};
use bytes::{Buf as _, BufMut as _, Bytes};
use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http::uri::PathAndQuery;
use prost::Message as _;
use tonic::{
    Code, Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};
use tonic_web::GrpcWebLayer;
use tower::{Layer as _, ServiceExt as _, service_fn};
use warren_proto::{
    Method,
    v1::{self, OperatorRole},
};

use crate::{
    sessions::Session,
    upstream::{Connection, Upstream},
};

/// The responses to a call. On the wire, a single response is a stream of one.
type Messages = BoxStream<'static, Result<Bytes, Status>>;

/// The codec that leaves messages encoded.
struct Verbatim;

/// The only changes that the pages can make, also for an admin.
const ACTIONS: [&str; 7] = [
    "/warren.v1.Deployments/RestartService",
    "/warren.v1.Deployments/RollbackService",
    "/warren.v1.Deployments/ScaleService",
    "/warren.v1.Deployments/SteerDeployment",
    "/warren.v1.Jobs/StartJob",
    "/warren.v1.Stacks/RollbackStack",
    UPDATE_NODE,
];

const UPDATE_NODE: &str = "/warren.v1.Nodes/UpdateNode";

/// The only read that needs a higher role than a viewer's: what a drain would stop.
const DRAIN_PREVIEW: &str = "/warren.v1.Containers/ListUnmovableContainers";

/// Methods that viewers may call, but pages must not: a session could get a certificate that outlives it.
const RENEWAL: [&str; 2] = ["/warren.v1.Cluster/ConfirmAuthorities", "/warren.v1.Cluster/RequestCertificate"];

/// Maximum size of a response, in bytes: a page of a list with all specs.
const MAX_RESPONSE: usize = 256 << 20;

/// Answers a gRPC-Web request. Dropping the future or the response cancels the call to the manager.
pub(crate) async fn respond(upstream: Arc<Upstream>, session: Session, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let relay = service_fn(move |request: tonic::Request<Bytes>| {
        let (upstream, path) = (Arc::clone(&upstream), path.clone());
        let messages = async move { call(&upstream, &path, request.into_inner()).await };
        let messages = during(session.clone(), stream::once(messages).try_flatten().boxed());
        std::future::ready(Ok::<_, Status>(tonic::Response::new(messages)))
    });
    let grpc = service_fn(move |request: http::Request<tonic::body::Body>| {
        let relay = relay.clone();
        async move { Ok::<_, Infallible>(tonic::server::Grpc::new(Verbatim).server_streaming(relay, request).await) }
            .boxed()
    });
    let Ok(response) = GrpcWebLayer::new().layer(grpc).oneshot(request).boxed().await;
    response.map(axum::body::Body::new)
}

async fn call(upstream: &Upstream, path: &str, message: Bytes) -> Result<Messages, Status> {
    let Some(method) = Method::of(path).filter(|method| is_read(method) || ACTIONS.contains(&method.path)) else {
        return Err(Status::permission_denied(format!("the web UI cannot call {path}: use the command line")));
    };
    let message = if method.path == UPDATE_NODE { only_availability(message)? } else { message };
    match attempt(upstream.connection(), method, message.clone()).await {
        // An action may have been carried out, so only the user can repeat it.
        Err(status) if status.code() == Code::Unavailable && is_read(method) => {
            attempt(upstream.connection(), method, message).await
        }
        outcome => outcome,
    }
}

fn is_read(method: &Method) -> bool {
    method.path == DRAIN_PREVIEW || (method.role == OperatorRole::Viewer && !RENEWAL.contains(&method.path))
}

/// Reduces the update of a node to its availability. With labels, a session could choose which node gets a service's
/// secrets.
fn only_availability(message: Bytes) -> Result<Bytes, Status> {
    let v1::UpdateNodeRequest { node, availability, .. } =
        v1::UpdateNodeRequest::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(v1::UpdateNodeRequest { node, availability, ..Default::default() }.encode_to_vec().into())
}

async fn attempt(connection: Connection, method: &Method, message: Bytes) -> Result<Messages, Status> {
    let mut client = tonic::client::Grpc::new(connection.channel().await?).max_decoding_message_size(MAX_RESPONSE);
    let failed = move |mut status: Status| {
        // A status that a manager sent has no source.
        if status.source().is_some() {
            status = Status::unavailable("the connection to the manager was lost");
        }
        // Also if the manager says so: it may be cut off from the others.
        if status.code() == Code::Unavailable {
            connection.discard();
        }
        status
    };
    client.ready().await.map_err(|error| failed(Status::from_error(error.into())))?;
    let path = PathAndQuery::from_static(method.path);
    let response = client.server_streaming(tonic::Request::new(message), path, Verbatim).await.map_err(&failed)?;
    Ok(response.into_inner().map_err(failed).boxed())
}

/// Passes messages on until the session ends, and then fails.
fn during(session: Session, mut messages: Messages) -> Messages {
    let mut ended = session.ended().boxed().fuse();
    Box::pin(stream::poll_fn(move |context| {
        if ended.poll_unpin(context).is_pending() {
            return messages.poll_next_unpin(context);
        }
        messages = stream::empty().boxed();
        Poll::Ready(Some(Err(Status::unauthenticated("the session has ended: get a new link from `warren ui`"))))
    }))
}

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cannot_label_a_node() {
        let drain = v1::UpdateNodeRequest {
            node: "node-0".to_owned(),
            availability: v1::Availability::Drained.into(),
            ..Default::default()
        };
        let mut with_labels = drain.clone();
        with_labels.set_labels.insert("zone".to_owned(), "trusted".to_owned());
        with_labels.remove_labels.push("public".to_owned());

        let forwarded = only_availability(with_labels.encode_to_vec().into()).expect("a valid message");
        assert_eq!(forwarded, drain.encode_to_vec());
    }

    #[test]
    fn only_the_actions_change_anything() {
        for path in ACTIONS {
            let role = if path == UPDATE_NODE { OperatorRole::Admin } else { OperatorRole::Deployer };
            assert_eq!(Method::of(path).map(|method| method.role), Some(role), "{path}");
        }
        for Method { path, .. } in Method::ALL.iter().filter(|method| is_read(method)) {
            let verbs = ["/Get", "/List", "/Stream", "/Watch", "/Compare", "/Export"];
            assert!(verbs.iter().any(|verb| path.contains(verb)), "is {path} safe to forward and to retry?");
        }
    }
}
