//! Converts a client's request to that for a container.

use std::{
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE},
    request::Parts,
};
use http_body_util::BodyExt as _;
use hyper::{
    body::{Body as _, Frame, SizeHint},
    upgrade::OnUpgrade,
};
use tokio_util::task::TaskTracker;

use crate::{
    abort,
    body::{Body, BodyError, Received, Upload, empty, ending},
    client::Client,
    config::Route,
    exchange::Exchange,
    headers,
    metrics::Metrics,
    mirror::{RequestCopy, recorded},
};

/// What is known of a request that is to be forwarded.
pub(crate) struct Accepted<'a> {
    pub(crate) route: Arc<Route>,
    pub(crate) authority: String,
    /// Path and query.
    pub(crate) path: String,
    pub(crate) client: &'a Client,
    /// `X-Forwarded-For` of trusted proxies.
    pub(crate) forwarded_for: Option<&'a HeaderValue>,
    /// Headers from the service of `forward_auth`. `Set-Cookie` is for the client.
    pub(crate) identity: HeaderMap,
    pub(crate) is_grpc: bool,
    /// Its host and path, if it is an uptime check.
    pub(crate) check: Option<String>,
}

/// A request as it is sent to containers.
pub(crate) struct Outgoing {
    /// The request for the next attempt; `None` if there is none.
    pub(crate) next: Option<Request<Body>>,
    /// The head of a request that can be repeated: an idempotent one without a body.
    pub(crate) retry_head: Option<Parts>,
    pub(crate) is_h2: bool,
    /// The client's connection, if it wants to switch protocols.
    pub(crate) on_client: Option<OnUpgrade>,
    /// `None` without a body.
    pub(crate) upload: Option<Upload>,
    pub(crate) progress: Arc<Progress>,
}

impl Outgoing {
    /// Takes the request, and the path and identity of `accepted`. Sends a copy to the mirror, if the rule has one, in a
    /// task of `tasks`. `None` if the path is invalid.
    pub(crate) fn new(
        request: &mut Request<Received>,
        accepted: &mut Accepted<'_>,
        exchange: &Exchange,
        metrics: &Arc<Metrics>,
        tasks: &TaskTracker,
    ) -> Option<Self> {
        let wanted = headers::upgrade(request.headers()).filter(|_| request.version() == Version::HTTP_11);
        let on_client = wanted.is_some().then(|| hyper::upgrade::on(&mut *request));
        let is_h2 = accepted.is_grpc || accepted.route.policy.is_h2c && wanted.is_none();
        let (mut parts, mut body) = mem::take(request).into_parts();
        convert(&mut parts, &mut body, accepted, wanted, is_h2)?;
        let retry_head = (parts.method.is_idempotent() && body.is_end_stream()).then(|| parts.clone());
        let (route, policy) = (&accepted.route, &accepted.route.policy);
        let deadline = policy.request_timeout.map(|timeout| exchange.began + exchange.waited + timeout);
        // gRPC clients set their own deadlines, and a stream may be idle for long.
        let of_response = Some(policy.response_timeout).filter(|_| !accepted.is_grpc);
        let progress = Arc::new(Progress::new(exchange.began, of_response, deadline));
        let upload = (!body.is_end_stream()).then(Upload::default);
        let mirror = route.mirror.as_ref().filter(|_| !is_h2 && on_client.is_none());
        let copy = mirror.and_then(|it| RequestCopy::new(&parts, it, metrics, tasks));
        let body = match &upload {
            Some(upload) => {
                let mut body = recorded(upload.of(body, policy.max_body), copy);
                if let Some(deadline) = deadline {
                    body = ending(body, deadline + abort::GRACE);
                }
                Uploading { body, progress: Arc::clone(&progress) }.boxed()
            }
            None => {
                if let Some(copy) = copy {
                    copy.send();
                }
                empty()
            }
        };
        Some(Self { next: Some(Request::from_parts(parts, body)), retry_head, is_h2, on_client, upload, progress })
    }

    /// Prepares another attempt of a request that was sent, if it can be repeated.
    pub(crate) fn repeat(&mut self) {
        self.next = self.retry_head.clone().map(|parts| Request::from_parts(parts, empty()));
    }
}

/// Changes the head of a request, and selects its trailers. `upgrade` is the protocol that the client wants to switch to.
/// `None` if the path is invalid.
fn convert(
    parts: &mut Parts,
    body: &mut Received,
    Accepted { route, authority, path, client, forwarded_for, identity, .. }: &mut Accepted<'_>,
    upgrade: Option<HeaderValue>,
    is_h2: bool,
) -> Option<()> {
    // The service of `forward_auth` cannot check trailers, and HTTP/1.1 has none after a body of known length.
    let may_have_trailers = route.auth.is_none()
        && !body.is_end_stream()
        && (parts.version == Version::HTTP_2 || body.size_hint().exact().is_none());
    let trailers = if may_have_trailers { headers::announced_trailers(&parts.headers) } else { Vec::new() };
    headers::for_container(&mut parts.headers, authority, client, *forwarded_for);
    if let Some(prefix) = route.rewrite.stripped_prefix()
        && !route.policy.request_headers.adds(&headers::FORWARDED_PREFIX)
    {
        headers::add_prefix(&mut parts.headers, prefix);
    }
    route.policy.request_headers.apply(&mut parts.headers);
    if let Some(auth) = &route.auth {
        // The client may have forged them.
        headers::remove(&mut parts.headers, &auth.response_headers);
        parts.headers.extend(mem::take(identity));
    }
    if let Some(protocol) = upgrade {
        parts.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        parts.headers.insert(UPGRADE, protocol);
    }
    let trailers = headers::allow_trailers(&mut parts.headers, trailers, route.policy.request_headers.removed());
    let is_chunked = !is_h2 && !body.is_end_stream() && (body.size_hint().exact().is_none() || !trailers.is_empty());
    body.forward_trailers(trailers);
    // `for_container` has removed `Transfer-Encoding`. Without it, hyper sends no body of unknown length with a GET.
    if is_chunked {
        parts.headers.remove(CONTENT_LENGTH);
        parts.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    let uri = if is_h2 {
        // In HTTP/2, `Host` becomes `:authority`; nginx rejects a request with both. The value is taken from the
        // header, because the ingress's header changes may have rewritten it.
        let host = parts.headers.remove(HOST);
        // HTTP/1.0 requests need no host, but HTTP/2 requests do.
        let host = host.as_ref().and_then(|host| host.to_str().ok()).filter(|host| !host.is_empty());
        format!("http://{}{path}", host.unwrap_or(&route.service))
    } else {
        mem::take(path)
    };
    parts.uri = Uri::try_from(uri).ok()?;
    parts.version = if is_h2 { Version::HTTP_2 } else { Version::HTTP_11 };
    parts.extensions.clear();
    Some(())
}

/// Progress of sending a request, for its timeouts.
#[derive(Debug)]
pub(crate) struct Progress {
    /// When the request was received.
    began: Instant,
    /// When the last part was sent, or the last attempt began, in milliseconds since `began`.
    last: AtomicU64,
    /// Whether the next part has not been received from the client yet.
    is_waiting: AtomicBool,
    /// Timeout for the head of the response, after the last part of the request.
    timeout: Option<Duration>,
    /// When the whole request must have ended.
    pub(crate) deadline: Option<Instant>,
}

impl Progress {
    fn new(began: Instant, timeout: Option<Duration>, deadline: Option<Instant>) -> Self {
        Self { began, last: AtomicU64::new(0), is_waiting: AtomicBool::new(false), timeout, deadline }
    }

    /// Restarts the timeout for the head of the response.
    pub(crate) fn restart(&self, now: Instant) {
        let last = now.saturating_duration_since(self.began).as_millis();
        self.last.store(u64::try_from(last).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn is_clients_turn(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// Returns when the head of the response must have been received.
    fn end(&self) -> Option<Instant> {
        let last = self.began + Duration::from_millis(self.last.load(Ordering::Relaxed));
        self.timeout.map(|timeout| last + timeout).into_iter().chain(self.deadline).min()
    }

    /// Waits for a response. `None` after a timeout. The caller pins it: a future that is moved here takes its memory
    /// twice.
    pub(crate) async fn response<T>(&self, mut response: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        loop {
            let Some(end) = self.end() else { return Some(response.await) };
            if let Ok(response) = tokio::time::timeout_at(end.into(), &mut response).await {
                return Some(response);
            }
            if self.end() == Some(end) {
                return None;
            }
        }
    }
}

/// Body of a request that records its progress.
struct Uploading {
    body: Body,
    progress: Arc<Progress>,
}

impl hyper::body::Body for Uploading {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.progress.is_waiting.store(polled.is_pending(), Ordering::Relaxed);
        if matches!(polled, Poll::Ready(Some(Ok(_)))) {
            self.progress.restart(Instant::now());
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
