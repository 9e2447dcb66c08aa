//! Bodies of requests and responses.

use std::{
    error::Error,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, Empty, Full, LengthLimitError, Limited, combinators::BoxBody};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use crate::headers::MAX_TRAILERS;

/// Why a body has not ended properly.
pub(crate) type BodyError = Box<dyn Error + Send + Sync>;

/// Streamed body of a request or response.
pub(crate) type Body = BoxBody<Bytes, BodyError>;

pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed()
}

/// Returns a body with this content.
pub(crate) fn whole(content: Bytes) -> Body {
    Full::new(content).map_err(|never| match never {}).boxed()
}

/// Marker in the `http::Extensions` of responses that the ingress itself has made because it could not forward a
/// request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GeneratedByIngress;

/// Returns a text response of the ingress itself.
pub(crate) fn text(status: StatusCode, why: &str) -> Response<Body> {
    let mut response = Response::new(whole(format!("{why}\n").into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response.extensions_mut().insert(GeneratedByIngress);
    response
}

/// A body that users have defined, with its type.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    body: Bytes,
    /// `None` without a body.
    content_type: Option<HeaderValue>,
}

impl Content {
    pub(crate) fn new(body: &str, content_type: &str) -> Self {
        Self { body: body.to_owned().into(), content_type: content_type.parse().ok().filter(|_| !body.is_empty()) }
    }

    /// Replaces the body of a response.
    pub(crate) fn replace<T>(&self, response: Response<T>) -> Response<Body> {
        let mut response = response.map(|_| whole(self.body.clone()));
        match &self.content_type {
            Some(content_type) => response.headers_mut().insert(CONTENT_TYPE, content_type.clone()),
            None => response.headers_mut().remove(CONTENT_TYPE),
        };
        response
    }
}

/// Body of a container's response, with an object that is dropped once the body has been received.
struct Holding<T> {
    body: Incoming,
    held: Option<T>,
}

impl<T: Unpin> hyper::body::Body for Holding<T> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() || self.body.is_end_stream() {
            self.held = None;
        }
        Poll::Ready(frame.map(|frame| Ok(frame?)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the body of a container's response. `held` is dropped once the body has been received or is dropped.
pub(crate) fn holding<T: Send + Sync + Unpin + 'static>(body: Incoming, held: Option<T>) -> Body {
    let held = held.filter(|_| !body.is_end_stream());
    Holding { body, held }.boxed()
}

/// A body that must end in time.
struct Ending {
    body: Body,
    end: Pin<Box<Sleep>>,
}

impl hyper::body::Body for Ending {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err("the timeout of the request has expired".into())));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns a body that fails if it has not ended at `end`.
pub(crate) fn ending(body: Body, end: Instant) -> Body {
    if body.is_end_stream() {
        return body;
    }
    Ending { body, end: Box::pin(tokio::time::sleep_until(end.into())) }.boxed()
}

/// How long the rest of a request's body is received after the response, and the longest pause of the client.
const LINGER: Duration = Duration::from_secs(10);
const LINGER_PAUSE: Duration = Duration::from_secs(1);

/// Body of a client's request. If it is dropped before its end, the rest is received and ignored for a while: if the
/// connection were closed with unread data, the client might not receive the response.
#[derive(Debug, Default)]
pub(crate) struct Received {
    body: Option<Incoming>,
    /// Cancelled if the client does not send the rest of the body, which hyper would keep waiting for. `None` for
    /// HTTP/2 requests and those without a body, which cannot stall the connection.
    stalled: Option<CancellationToken>,
    /// The trailers that are passed on.
    trailers: Vec<HeaderName>,
}

impl Received {
    pub(crate) fn new(body: Incoming, stalled: Option<CancellationToken>) -> Self {
        Self { body: Some(body), stalled, trailers: Vec::new() }
    }

    /// Passes on these trailers. All others are dropped.
    pub(crate) fn forward_trailers(&mut self, names: Vec<HeaderName>) {
        self.trailers = names;
    }
}

impl hyper::body::Body for Received {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = std::task::ready!(Pin::new(body).poll_frame(cx));
        let Some(Ok(frame)) = frame else { return Poll::Ready(frame) };
        let received = match frame.into_trailers() {
            Ok(trailers) => trailers,
            Err(data) => return Poll::Ready(Some(Ok(data))),
        };
        self.body = None;
        let allowed = received.iter().filter(|(name, _)| self.trailers.contains(name));
        let allowed: HeaderMap =
            allowed.take(MAX_TRAILERS).map(|(name, value)| (name.clone(), value.clone())).collect();
        Poll::Ready((!allowed.is_empty()).then(|| Ok(Frame::trailers(allowed))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        let Some(mut rest) = self.body.take().filter(|body| !body.is_end_stream()) else { return };
        let (stalled, end) = (self.stalled.take(), Instant::now() + LINGER);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                while Instant::now() < end
                    && let Ok(frame) = tokio::time::timeout(LINGER_PAUSE, rest.frame()).await
                {
                    if !matches!(frame, Some(Ok(_))) {
                        return;
                    }
                }
                if let Some(stalled) = stalled {
                    stalled.cancel();
                }
            });
        }
    }
}

/// Why a request's body was not received completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The client has sent invalid HTTP.
    Broken = 1,
    /// The client has aborted the request.
    GivenUp,
    /// The body exceeds the size limit.
    TooLong,
}

/// Records the error of a request's body. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upload(Arc<AtomicU8>);

impl Upload {
    pub(crate) fn fault(&self) -> Option<Fault> {
        [Fault::Broken, Fault::GivenUp, Fault::TooLong]
            .into_iter()
            .find(|fault| *fault as u8 == self.0.load(Ordering::Relaxed))
    }

    /// Returns a request's body, which fails after `limit` bytes.
    pub(crate) fn of(&self, body: Received, limit: usize) -> Body {
        let upload = self.clone();
        let noted = move |error: BodyError| {
            let cause = error.source().and_then(|source| source.downcast_ref::<io::Error>()).map(io::Error::kind);
            let fault = match cause {
                _ if error.is::<LengthLimitError>() => Fault::TooLong,
                Some(io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData) => Fault::Broken,
                _ => Fault::GivenUp,
            };
            upload.0.store(fault as u8, Ordering::Relaxed);
            error
        };
        Limited::new(body, limit).map_err(noted).boxed()
    }
}
