//! Ends a response whose timeout has expired, but whose client does not read. Its body cannot do that by failing: hyper
//! polls it only when the client has room for more.

use std::time::{Duration, Instant};

use futures::future::{AbortHandle, Abortable, Aborted};
use hyper::rt::Executor;
use tokio_util::task::AbortOnDropHandle;

/// How long after the timeout a response is aborted. Its body should fail first if it can: that resets an HTTP/2 stream
/// at once, while an aborted one stays open until the body of its request has ended too.
pub(crate) const GRACE: Duration = Duration::from_millis(500);

tokio::task_local! {
    /// Drops the future that sends the response: an HTTP/1 connection, or an HTTP/2 stream.
    static SENDER: AbortHandle;
}

/// Wraps a future that sends responses, so that a [`Deadline`] which is created within it can drop it.
pub(crate) fn abortable<F: Future>(sender: F) -> impl Future<Output = Result<F::Output, Aborted>> {
    let (handle, registration) = AbortHandle::new_pair();
    SENDER.scope(handle, Abortable::new(sender, registration))
}

/// Runs each stream of an HTTP/2 connection as an [`abortable`] task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(abortable(stream));
    }
}

/// Aborts the current HTTP/1 connection or HTTP/2 stream at a time, unless it is dropped before.
#[derive(Debug)]
pub(crate) struct Deadline {
    _timer: AbortOnDropHandle<()>,
}

impl Deadline {
    /// # Panics
    ///
    /// If it is not called within an [`abortable`] future.
    pub(crate) fn at(end: Instant) -> Self {
        let sender = SENDER.get();
        let timer = tokio::spawn(async move {
            tokio::time::sleep_until(end.into()).await;
            sender.abort();
        });
        Self { _timer: AbortOnDropHandle::new(timer) }
    }
}
