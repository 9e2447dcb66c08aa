//! Metrics and access log of a request, from its headers to the end of the response.

use std::{
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, StatusCode};
use hyper::body::{Frame, Incoming, SizeHint};
use opentelemetry_proto::tonic::trace::v1::Span;

use crate::{
    abort::Deadline,
    access_log::{AccessLog, Entry, Outcome},
    body::{Body, BodyError},
    client::Client,
    config::Route,
    endpoint::{Endpoint, Load, Stream},
    metrics::InProgress,
    routes::EndedRequest,
    span,
};

/// Status if the client disconnects before the response, the same as in nginx.
pub(crate) const GIVEN_UP: StatusCode = match StatusCode::from_u16(499) {
    Ok(status) => status,
    Err(_) => StatusCode::BAD_REQUEST,
};

#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) began: Instant,
    /// How long the request has waited because its ingress was paused. Does not count for its timeout.
    pub(crate) waited: Duration,
    /// When a request whose ingress was paused must stop waiting; `None` for others.
    pub(crate) waits_until: Option<Instant>,
    client: IpAddr,
    /// `None` if the request is not logged.
    entry: Option<Box<Entry>>,
    /// `None` if the request's trace is not sampled.
    pub(crate) span: Option<Box<Span>>,
    pub(crate) route: Option<Arc<Route>>,
    /// In normal form. It is set once the request has a rule.
    pub(crate) path: String,
    /// Service to which the request was last sent; `None` for the rule's first one.
    pub(crate) service: Option<String>,
    /// Container to which the request was last sent. Only for the access log and the span.
    pub(crate) container: Option<Arc<Endpoint>>,
    /// Time from forwarding the request to the beginning of the container's response.
    pub(crate) upstream: Option<Duration>,
    /// Number of attempts to send the request to a container, including those that failed.
    pub(crate) attempts: u32,
    pub(crate) status: StatusCode,
    /// Whether the client has given up because the container did not answer.
    pub(crate) is_abandoned: bool,
    /// Number of bytes of the response's body that were sent.
    bytes: usize,
    /// Counts the request on the container's HTTP/2 connection.
    pub(crate) stream: Option<Stream>,
    /// Counts the request among the container's requests in progress.
    pub(crate) load: Option<Load>,
    /// Aborts the response if it continues after the timeout of the whole request.
    pub(crate) deadline: Option<Deadline>,
    in_progress: InProgress,
}

impl Exchange {
    pub(crate) fn new(request: &Request<Incoming>, client: &Client, log: AccessLog, in_progress: InProgress) -> Self {
        Self {
            began: Instant::now(),
            waited: Duration::ZERO,
            waits_until: None,
            client: client.address(),
            entry: log.begin(request).map(Box::new),
            span: None,
            route: None,
            path: String::new(),
            service: None,
            container: None,
            upstream: None,
            attempts: 0,
            status: GIVEN_UP,
            is_abandoned: false,
            bytes: 0,
            stream: None,
            load: None,
            deadline: None,
            in_progress,
        }
    }

    /// Returns the response's body, which keeps the exchange until it is sent or dropped.
    pub(crate) fn until_end_of(mut self, body: Body) -> Sending {
        self.in_progress.set_unread(true);
        Sending { body, exchange: Box::new(self), error: None }
    }

    /// Whether the request is in the access log, or has a span.
    pub(crate) fn is_recorded(&self) -> bool {
        self.entry.is_some() || self.span.is_some()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        let (host, first) = self.route.as_ref().map_or(("", ""), |route| (&route.host, &route.service));
        let service = self.service.as_deref().unwrap_or(first);
        let retries = self.attempts.saturating_sub(1);
        self.in_progress.metrics().answered(host, service, self.status, took, self.upstream, retries);
        if self.is_abandoned {
            self.in_progress.metrics().abandoned(host, service);
        }
        if let Some(rule) = self.route.as_ref().filter(|_| !service.is_empty() && !self.path.is_empty()) {
            let Self { status, is_abandoned, upstream, .. } = *self;
            let request = EndedRequest { service, path: &self.path, status, is_abandoned, upstream };
            self.in_progress.metrics().routes.add(&rule.policy.routes, &request);
        }
        let outcome = Outcome {
            client: self.client.to_canonical(),
            status: self.status,
            bytes: self.bytes,
            took,
            upstream: self.upstream,
            retries,
            service,
            container: self.container.as_ref().map_or("", |container| container.name()),
        };
        if let Some(entry) = &self.entry {
            entry.end(&outcome);
        }
        if let Some(mut span) = self.span.take() {
            span::end(&mut span, self.route.as_ref().map(|route| route.path.as_str()), &outcome, self.is_abandoned);
            self.in_progress.metrics().spans.add(*span);
        }
    }
}

/// Body of a response on its way to the client.
pub(crate) struct Sending {
    body: Body,
    /// Boxed: hyper moves a response several times.
    exchange: Box<Exchange>,
    /// An error that is returned by the next poll.
    error: Option<BodyError>,
}

impl hyper::body::Body for Sending {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        // hyper asks for the next part only when there is room for it.
        self.exchange.in_progress.set_unread(polled.is_ready());
        match ready!(polled) {
            Some(Ok(frame)) => {
                self.exchange.bytes += frame.data_ref().map_or(0, Bytes::len);
                Poll::Ready(Some(Ok(frame)))
            }
            // The error is put off by one poll, so that hyper first sends its buffer, which may still contain the
            // response's head. At an error hyper drops the buffer, and a client that gets no response at all may repeat
            // its request.
            Some(Err(error)) => {
                self.error = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.error.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
