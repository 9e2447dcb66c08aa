//! Sends a change again if its response is lost with the leader or the connection.
//!
//! It repeats the same bytes, and so the same request id, which the managers apply once. Running the command again would
//! not be the same: a second rollback undoes the first.

use std::{
    error::Error as _,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::{Code, Status, body::Body, codegen::Bytes, transport::Channel};
use tower::{BoxError, Service, ServiceExt as _};
use warren_backoff::Backoff;
use warren_proto::{Method, details::Details, redaction::SHOW_VALUES, v1::Cause};

use super::ClientArguments;
use crate::error::Error;

/// How long a change is retried after its first failure: two election timeouts of the slowest profile.
const RETRY_TIME: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// A connection to the cluster, for gRPC clients. Reads and streams pass through it unchanged.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(super) channel: Channel,
    /// For a new connection, which may be to another manager.
    pub(super) client: ClientArguments,
}

/// What the failure of an attempt says about its change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setback {
    /// The request is wrong, or not allowed.
    Refused,
    /// Nothing was done, and the manager does not expect that to change soon.
    Outage,
    /// Nothing was done, because another manager leads.
    NewLeader,
    /// The change may have been made.
    Lost,
}

// === impl Connection ===

impl Connection {
    async fn change(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let mut failure = match attempt(self.channel, request.clone()).await {
            Err(status) if matches!(Setback::of(&status), Setback::NewLeader | Setback::Lost) => status,
            settled => return settled,
        };

        let mut is_in_doubt = Setback::of(&failure) == Setback::Lost;
        let mut failures = 0;
        let deadline = Instant::now() + RETRY_TIME;
        while Setback::of(&failure) != Setback::Refused && Instant::now() < deadline {
            failures += 1;
            tokio::time::sleep(BACKOFF.after_failures(failures)).await;
            let Ok(channel) = self.client.channel().await else { continue };
            match attempt(channel, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(status) => failure = status,
            }
            is_in_doubt |= Setback::of(&failure) == Setback::Lost;
        }
        Err(if is_in_doubt { with_doubt(failure) } else { failure })
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        // Each call waits for its own clone of the channel.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.client.show_values {
            request.headers_mut().insert(SHOW_VALUES, HeaderValue::from_static("1"));
        }
        let connection = self.clone();
        Box::pin(async move {
            match Method::of(request.uri().path()) {
                Some(method) if method.repeatable => Ok(connection.change(request).await?),
                _ => Ok(connection.channel.oneshot(request).await?),
            }
        })
    }
}

// === impl Setback ===

impl Setback {
    fn of(status: &Status) -> Self {
        // Only a status that stands for a broken connection has a source.
        if let Some(cause) = status.source() {
            return if warren_pki::is_about_certificates(cause) { Self::Refused } else { Self::Lost };
        }
        match (status.code(), Details::of(status).cause) {
            (Code::Unavailable, Cause::NoLeader | Cause::Locked | Cause::NotInCluster) => Self::Outage,
            (Code::Unavailable, Cause::NotLeader) => Self::NewLeader,
            (Code::Unavailable, _) => Self::Lost,
            _ => Self::Refused,
        }
    }
}

/// Sends a request, and receives the whole response: the connection can also break in the middle of that.
async fn attempt(channel: Channel, request: Request<Full<Bytes>>) -> Result<Response<Body>, Status> {
    let response = channel.oneshot(request.map(Body::new)).await.map_err(|error| Status::from_error(error.into()))?;
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
        Some(status) if status.code() == Code::Ok => Ok(Response::from_parts(head, Body::new(body))),
        Some(status) => Err(status),
        None => Err(Status::unavailable(Error::NoAnswer.to_string())),
    }
}

/// Adds to a failure that an attempt may have succeeded, unless its message will say so anyway.
fn with_doubt(failure: Status) -> Status {
    if failure.source().is_some() || Details::of(&failure).cause == Cause::OutcomeUnknown {
        return failure;
    }
    let message = format!("{}; the change may have been made: check before you repeat the command", failure.message());
    Details::of(&failure).status(failure.code(), &message)
}
