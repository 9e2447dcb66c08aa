//! Sends copies of requests to another service, and ignores its responses. Clients never wait for a copy.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{
    Request,
    header::{CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING},
    request::Parts,
};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};
use tokio_util::task::TaskTracker;

use crate::{
    body::{Body, BodyError, whole},
    config::{Affinity, Mirror},
    endpoint::Reuse,
    metrics::Metrics,
    policy::Selection,
};

/// Maximum number of copies in progress.
const MAX_COPIES: usize = 128;
static COPIES: Semaphore = Semaphore::const_new(MAX_COPIES);
/// Maximum length of a copied body in bytes.
const MAX_BODY: usize = 64 << 10;
/// Timeout for a copy, from sending it to the end of the response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Counts a copy when it is dropped.
#[derive(Debug)]
struct Counted {
    metrics: Arc<Metrics>,
    mirror: Arc<Mirror>,
    /// Status code of the response, or why there is none.
    result: String,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.metrics.mirrored(&self.mirror.target.service, std::mem::take(&mut self.result));
    }
}

/// The copy of a request, whose body may not have been received completely yet.
#[derive(Debug)]
pub(crate) struct RequestCopy {
    parts: Parts,
    body: Vec<u8>,
    counted: Counted,
    tasks: TaskTracker,
    _permit: SemaphorePermit<'static>,
}

impl RequestCopy {
    /// Copies the head of a request. `None` if the mirror gets only a share of the requests and not this one, or if too
    /// many copies are in progress.
    pub(crate) fn new(
        parts: &Parts,
        mirror: &Arc<Mirror>,
        metrics: &Arc<Metrics>,
        tasks: &TaskTracker,
    ) -> Option<Self> {
        if rand::random_range(0..100_u32) >= mirror.percent {
            return None;
        }
        let (metrics, mirror) = (Arc::clone(metrics), Arc::clone(mirror));
        let mut counted = Counted { metrics, mirror, result: "incomplete".to_owned() };
        let Ok(permit) = COPIES.try_acquire() else {
            counted.result = "too_many".to_owned();
            return None;
        };
        Some(Self { parts: parts.clone(), body: Vec::new(), counted, tasks: tasks.clone(), _permit: permit })
    }

    /// Adds a part of the body. `None` if the body is too long.
    fn with(mut self, data: &[u8]) -> Option<Self> {
        if self.body.len() + data.len() > MAX_BODY {
            self.counted.result = "too_large".to_owned();
            return None;
        }
        self.body.extend_from_slice(data);
        Some(self)
    }

    /// Sends the copy in the background.
    pub(crate) fn send(self) {
        let tasks = self.tasks.clone();
        tasks.spawn(self.deliver());
    }

    async fn deliver(self) {
        let Self { mut parts, body, mut counted, tasks: _, _permit } = self;
        counted.result = "failed".to_owned();
        // Its load is not counted: a copy must not displace a client's request from a container that serves both.
        let picked = counted.mirror.target.pick(Selection::default(), &[], Affinity::default());
        let Some(endpoint) = picked.cloned() else { return counted.mirror.target.wake().await };
        parts.headers.remove(TRANSFER_ENCODING);
        parts.headers.remove(TRAILER);
        if !body.is_empty() {
            parts.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        let request = Request::from_parts(parts, whole(body.into()));
        let sent = async {
            if let Ok((response, _connection)) = endpoint.send(request, Reuse::Recent).await {
                counted.result = response.status().as_str().to_owned();
                // Otherwise the connection would be closed, which the container could report as an error.
                let mut body = response.into_body();
                while let Some(Ok(_)) = body.frame().await {}
            }
        };
        let _ = timeout(TIMEOUT, sent).await;
    }
}

/// Body of a request that is copied while it is forwarded.
struct Recorded {
    body: Body,
    /// `None` once it has been sent or abandoned.
    copy: Option<RequestCopy>,
}

impl hyper::body::Body for Recorded {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.copy = self.copy.take().and_then(|copy| copy.with(data));
                }
            }
            Some(Err(_)) => self.copy = None,
            None => {}
        }
        if (frame.is_none() || self.body.is_end_stream())
            && let Some(copy) = self.copy.take()
        {
            copy.send();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the body of a forwarded request. `copy` is sent once the whole body has been received.
pub(crate) fn recorded(body: Body, copy: Option<RequestCopy>) -> Body {
    if copy.is_none() { body } else { Recorded { body, copy }.boxed() }
}
