//! Frees hyper's buffers while an HTTP/1 connection is idle.
//!
//! hyper does not say whether it is between two requests, and to resume anywhere else would take a body for a request.
//! So a connection is parked only after a request without a body, whose response is sent, and which hyper keeps open.

use std::{
    convert::Infallible,
    io::{self, IoSlice},
    mem,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use hyper::{
    body::{Body, Incoming},
    server::conn::http1,
    service::{HttpService, Service},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::{MAX_HEADERS, MAX_HEADERS_SIZE};
use crate::metrics::Connection;

const PARK_AFTER: Duration = Duration::from_secs(1);

/// Serves an HTTP/1 connection until it ends or is upgraded.
pub(super) struct Parking<T, S>
where
    NotingService<S>: HttpService<Incoming>,
{
    stage: ParkingStage<T, NotingService<S>>,
    usage: Arc<Connection>,
    notes: Arc<Notes>,
    timer: Pin<Box<Sleep>>,
    is_closing: bool,
}

enum ParkingStage<T, S: HttpService<Incoming>> {
    Serving(Box<http1::UpgradeableConnection<TokioIo<NotingStream<T>>, S>>),
    Parked(NotingStream<T>, S),
    Ended,
}

/// What hyper has last done.
#[derive(Default)]
struct Notes {
    had_no_body: AtomicBool,
    is_flushed: AtomicBool,
}

pub(super) struct NotingService<S> {
    inner: S,
    notes: Arc<Notes>,
}

struct NotingStream<T> {
    inner: T,
    /// What was read of the next request before hyper took over.
    unread: Bytes,
    notes: Arc<Notes>,
}

// === impl Parking ===

impl<T, S, B> Parking<T, S>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Unpin,
    B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>> + 'static,
{
    pub(super) fn new(stream: T, service: S, usage: Arc<Connection>) -> Self {
        let notes = Arc::<Notes>::default();
        let stream = NotingStream { inner: stream, unread: Bytes::new(), notes: Arc::clone(&notes) };
        let stage = ParkingStage::Parked(stream, NotingService { inner: service, notes: Arc::clone(&notes) });
        let mut parking = Self { stage, usage, notes, timer: Box::pin(sleep(PARK_AFTER)), is_closing: false };
        parking.resume();
        parking
    }

    /// Closes the connection after its current request.
    pub(super) fn graceful_shutdown(mut self: Pin<&mut Self>) {
        self.is_closing = true;
        self.resume();
        if let ParkingStage::Serving(connection) = &mut self.stage {
            Pin::new(&mut **connection).graceful_shutdown();
        }
    }

    fn resume(&mut self) {
        self.stage = match mem::replace(&mut self.stage, ParkingStage::Ended) {
            ParkingStage::Parked(stream, service) => {
                let mut builder = http1::Builder::new();
                // The server has the same timeout. Hyper's would set and remove a timer for each request.
                builder.header_read_timeout(None::<Duration>);
                builder.max_headers(MAX_HEADERS).max_header_size(MAX_HEADERS_SIZE as usize);
                ParkingStage::Serving(Box::new(builder.serve_connection(TokioIo::new(stream), service).with_upgrades()))
            }
            other => other,
        };
    }

    fn park(&mut self) {
        // At most once for each request, however slowly the next head arrives.
        self.notes.had_no_body.store(false, Relaxed);
        if let ParkingStage::Serving(connection) = mem::replace(&mut self.stage, ParkingStage::Ended)
            && let Some(parts) = connection.into_parts()
        {
            let mut stream = parts.io.into_inner();
            // A copy, because even an empty slice would keep the buffer.
            stream.unread = [parts.read_buf, stream.unread].concat().into();
            self.stage = ParkingStage::Parked(stream, parts.service);
        }
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let may_park = self.notes.had_no_body.load(Relaxed) && self.notes.is_flushed.load(Relaxed) && !self.is_closing;
        while may_park && let Some(since) = self.usage.unused_since() {
            ready!(self.timer.as_mut().poll(cx));
            if since + PARK_AFTER <= Instant::now() {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(since + PARK_AFTER);
        }
        Poll::Pending
    }
}

impl<T, S, B> Future for Parking<T, S>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible> + Unpin,
    B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>> + 'static,
{
    type Output = hyper::Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            match &mut self.stage {
                ParkingStage::Serving(connection) => {
                    if let Poll::Ready(ended) = Pin::new(&mut **connection).poll(cx) {
                        return Poll::Ready(ended);
                    }
                    ready!(self.poll_idle(cx));
                    self.park();
                }
                ParkingStage::Parked(stream, _) => match ready!(stream.poll_readable(cx)) {
                    Ok(()) => self.resume(),
                    Err(_) => self.stage = ParkingStage::Ended,
                },
                ParkingStage::Ended => return Poll::Ready(Ok(())),
            }
        }
    }
}

// === impl NotingService ===

impl<S: Service<Request<Incoming>>> Service<Request<Incoming>> for NotingService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn call(&self, request: Request<Incoming>) -> S::Future {
        self.notes.had_no_body.store(request.body().is_end_stream(), Relaxed);
        self.inner.call(request)
    }
}

// === impl NotingStream ===

impl<T: AsyncRead + Unpin> NotingStream<T> {
    /// Waits for a byte, or the end.
    fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let mut byte = [0];
            let mut buffer = ReadBuf::new(&mut byte);
            ready!(Pin::new(&mut self.inner).poll_read(cx, &mut buffer))?;
            self.unread = Bytes::copy_from_slice(buffer.filled());
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: Unpin> NotingStream<T> {
    fn unflushed(&mut self) -> Pin<&mut T> {
        self.notes.is_flushed.store(false, Relaxed);
        Pin::new(&mut self.inner)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for NotingStream<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.inner).poll_read(cx, buffer);
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for NotingStream<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.unflushed().poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unflushed().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unflushed().poll_flush(cx).map_ok(|()| self.notes.is_flushed.store(true, Relaxed))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unflushed().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
