//! The connection to a manager, which is replaced when it fails or is a minute old.

use std::time::Duration;

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

/// Connects to managers when calls need it.
pub struct Upstream {
    connect: Box<dyn Fn() -> Connecting + Send + Sync>,
    current: Mutex<Option<Connection>>,
}

/// An attempt to connect, whose outcome all calls share.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Shared<Connecting>,
    created_at: Instant,
    discarded: CancellationToken,
}

type Connecting = BoxFuture<'static, Result<Channel, Status>>;

/// Age from which a connection gets no new calls. Connecting is when an operator's certificate is renewed, and when the
/// list of managers is refreshed.
const MAX_AGE: Duration = Duration::from_secs(60);

impl Upstream {
    /// Takes a function that connects to any manager that answers, with the current credentials. The page shows its
    /// errors.
    pub fn new<F>(connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Channel, Status>> + Send + 'static,
    {
        Self { connect: Box::new(move || connect().boxed()), current: Mutex::default() }
    }

    pub(crate) fn connection(&self) -> Connection {
        let mut current = self.current.lock();
        current.take_if(|connection| !connection.is_usable());
        let connect = || {
            let channel = (self.connect)().shared();
            // A renewal is completed even if the browser leaves.
            tokio::spawn(channel.clone());
            Connection { channel, created_at: Instant::now(), discarded: CancellationToken::new() }
        };
        current.get_or_insert_with(connect).clone()
    }
}

impl Connection {
    pub(crate) async fn channel(&self) -> Result<Channel, Status> {
        self.channel.clone().await
    }

    /// Makes later calls use a new connection. Open ones continue.
    pub(crate) fn discard(&self) {
        self.discarded.cancel();
    }

    fn is_usable(&self) -> bool {
        let has_failed = self.discarded.is_cancelled() || self.channel.peek().is_some_and(Result::is_err);
        !has_failed && self.created_at.elapsed() < MAX_AGE
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_shared_until_it_is_old() {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&attempts);
        let upstream = Upstream::new(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            std::future::pending()
        });
        for expected in [1, 1, 2, 2, 3] {
            upstream.connection();
            assert_eq!(attempts.load(Ordering::Relaxed), expected);
            tokio::time::advance(MAX_AGE / 2).await;
        }
    }
}
