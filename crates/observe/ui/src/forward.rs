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
    metadata::MetadataValue,
};
use tonic_web::GrpcWebLayer;
use tower::{Layer as _, ServiceExt as _, service_fn};
use warren_proto::{Method, pages::UPDATE_NODE, redaction::SHOW_VALUES, v1};

use crate::{
    sessions::Session,
    upstream::{Connection, Upstream},
};

/// The responses to a call. On the wire, a single response is a stream of one.
type Messages = BoxStream<'static, Result<Bytes, Status>>;

/// The codec that leaves messages encoded.
struct Verbatim;

/// Maximum size of a response, in bytes: a page of a list with all specs.
const MAX_RESPONSE: usize = 256 << 20;

/// Answers a gRPC-Web request. Dropping the future or the response cancels the call to the manager. So does the
/// end of `session`.
pub(crate) async fn respond(upstream: Arc<Upstream>, session: Option<Session>, request: Request) -> Response {
    let path = request.uri().path().to_owned();
    let relay = service_fn(move |request: tonic::Request<Bytes>| {
        let (upstream, path) = (Arc::clone(&upstream), path.clone());
        let messages = async move { call(&upstream, &path, request.into_inner()).await };
        let messages = stream::once(messages).try_flatten().boxed();
        let messages = match session.clone() {
            Some(session) => during(session, messages),
            None => messages,
        };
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
    let Some(method) = Method::of(path).filter(|method| method.is_for_pages()) else {
        return Err(Status::permission_denied(format!("the web UI cannot call {path}: use the command line")));
    };
    let message = if method.path == UPDATE_NODE { only_availability(message)? } else { message };
    match attempt(upstream.connection(), method, message.clone()).await {
        // An action may have been carried out, so only the user can repeat it.
        Err(status) if status.code() == Code::Unavailable && method.is_page_read() => {
            attempt(upstream.connection(), method, message).await
        }
        outcome => outcome,
    }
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
    let mut request = tonic::Request::new(message);
    // A page conceals the values of variables until its user asks for them.
    request.metadata_mut().insert(SHOW_VALUES, MetadataValue::from_static("1"));
    let response = client.server_streaming(request, path, Verbatim).await.map_err(&failed)?;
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
}
