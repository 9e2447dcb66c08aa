//! Where a container with a console meets its client. The container's worker owns the task, and the client's call owns
//! the pipes: the task is created only when they are read, and deleted only when the call has its exit code.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use warren_proto::v1;

use crate::runtime::Streams;

/// How long a container and a client wait for each other.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The clients of this node's containers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consoles {
    by_container: Arc<Mutex<HashMap<String, Attached>>>,
    arrived: Arc<Notify>,
}

/// What a worker needs to start a container for a client.
#[derive(Debug)]
pub(crate) struct ConsoleClient {
    pub(crate) streams: Streams,
    pub(crate) terminal: Option<v1::TerminalSize>,
    /// Dropped if the container cannot be started.
    pub(crate) started: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Attached {
    /// Until the worker takes it.
    client: Option<ConsoleClient>,
    released: CancellationToken,
}

impl Consoles {
    fn by_container(&self) -> MutexGuard<'_, HashMap<String, Attached>> {
        self.by_container.lock()
    }

    /// Offers pipes to a container, and waits until it runs. Its task exists until the guard is dropped. Returns `None`
    /// if it has another client, or does not start.
    pub(crate) async fn attach(
        &self,
        container: &str,
        streams: Streams,
        terminal: Option<v1::TerminalSize>,
    ) -> Option<DropGuard> {
        let (started, mut has_started) = oneshot::channel();
        let guard = self.offer(container, ConsoleClient { streams, terminal, started })?;
        if let Ok(outcome) = tokio::time::timeout(TIMEOUT, &mut has_started).await {
            return outcome.ok().map(|()| guard);
        }
        // If the worker has taken the offer, it is only slow, and needs the pipes.
        drop(self.take(container));
        has_started.await.ok().map(|()| guard)
    }

    fn offer(&self, container: &str, client: ConsoleClient) -> Option<DropGuard> {
        let mut all = self.by_container();
        all.retain(|_, attached| !attached.released.is_cancelled());
        if all.contains_key(container) {
            return None;
        }
        let released = CancellationToken::new();
        all.insert(container.to_owned(), Attached { client: Some(client), released: released.clone() });
        self.arrived.notify_waiters();
        Some(released.drop_guard())
    }

    fn take(&self, container: &str) -> Option<ConsoleClient> {
        self.by_container().get_mut(container)?.client.take()
    }

    /// Waits for a container's client. Returns `None` if none comes.
    pub(crate) async fn accept(&self, container: &str) -> Option<ConsoleClient> {
        let arrival = async {
            loop {
                let arrived = self.arrived.notified();
                match self.take(container) {
                    Some(client) => return client,
                    None => arrived.await,
                }
            }
        };
        tokio::time::timeout(TIMEOUT, arrival).await.ok()
    }

    /// Waits until the client of a container that has ended, if it has one, has got the exit code.
    pub(crate) async fn released(&self, container: &str) {
        let released = self.by_container().remove(container).map(|attached| attached.released);
        if let Some(released) = released {
            released.cancelled().await;
        }
    }
}
