//! Hands the requests for the host of the shared web UI to its gateway, which runs in this process (ADR 80).

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Frame;
use parking_lot::Mutex;
use warren_proto::v1;
use warren_ui::SharedGateway;

use crate::{
    body::{Body, BodyError, Received, text},
    client::Client,
};

/// The longest body, in bytes, and how long it may take. Pages send small messages.
const MAX_BODY: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The gateway, with the settings that it was made for.
#[derive(Clone, Debug)]
pub(crate) struct WebUi {
    cluster: v1::ManagerAccess,
    gateway: SharedGateway,
}

/// Makes a body `Sync`. It is never locked.
struct Exclusive<B>(Mutex<B>);

impl WebUi {
    /// Keeps the gateway of the previous configuration, with its connections, unless the managers have changed.
    pub(crate) fn new(cluster: &v1::ManagerAccess, before: Option<&Self>) -> Self {
        let kept = before.filter(|before| before.cluster == *cluster).cloned();
        kept.unwrap_or_else(|| Self { cluster: cluster.clone(), gateway: SharedGateway::new(cluster.clone()) })
    }

    pub(crate) async fn respond(
        &self,
        request: &mut Request<Received>,
        client: &Client,
        authority: &str,
    ) -> Response<Body> {
        // While its certificate is awaited, a host may be served without TLS. This one never is.
        if !client.is_tls {
            return text(StatusCode::SERVICE_UNAVAILABLE, "the web UI needs HTTPS, and has no certificate yet");
        }
        let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(request.body_mut(), MAX_BODY).collect()).await;
        let Ok(Ok(body)) = body else { return text(StatusCode::BAD_REQUEST, "the body is too long, or too slow") };

        let mut own = Request::new(body.to_bytes());
        *own.method_mut() = request.method().clone();
        *own.uri_mut() = request.uri().clone();
        *own.headers_mut() = request.headers().clone();
        let client = warren_connections::client(client.address());
        let response = self.gateway.respond(client, authority, own).await;
        response.map(|body| Exclusive(Mutex::new(body)).map_err(BodyError::from).boxed())
    }
}

impl<B: hyper::body::Body<Data = Bytes> + Unpin> hyper::body::Body for Exclusive<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        Pin::new(self.0.get_mut()).poll_frame(cx)
    }
}
