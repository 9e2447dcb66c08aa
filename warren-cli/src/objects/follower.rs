//! Follows containers with the manager's watch, and outlasts leader elections.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tonic::Streaming;
use warren_proto::v1::{self, WatchContainersResponse, watch_containers_response::Change};

use crate::{client::ClientArguments, error::Error, objects::container};

/// The containers of a service or stack, kept up to date by a watch.
pub(crate) struct Follower {
    pub(crate) containers: BTreeMap<String, v1::Container>,
    changes: Streaming<WatchContainersResponse>,
}

impl Follower {
    /// Follows a service or, if `service` is empty, the client's stack.
    pub(crate) async fn start(client: &ClientArguments, service: &str) -> Result<Self, Error> {
        let (containers, since_revision) = container::list(client, service.to_owned(), String::new()).await?;
        let request = v1::WatchContainersRequest {
            service: client.qualify(service),
            since_revision,
            stack: client.stack().to_proto(),
            all_stacks: client.all_stacks(),
        };
        let changes = client.containers().await?.watch_containers(request).await?.into_inner();
        let containers = containers.into_iter().map(|container| (container.id.clone(), container)).collect();
        Ok(Self { containers, changes })
    }

    /// Waits for a change, until `until` at most.
    pub(crate) async fn changed(&mut self, until: Instant) -> Result<(), Error> {
        let Ok(message) = tokio::time::timeout_at(until.into(), self.changes.message()).await else { return Ok(()) };
        self.apply(message?)
    }

    fn apply(&mut self, message: Option<WatchContainersResponse>) -> Result<(), Error> {
        match message.and_then(|message| message.change) {
            Some(Change::Changed(container)) => drop(self.containers.insert(container.id.clone(), container)),
            Some(Change::Deleted(id)) => drop(self.containers.remove(&id)),
            None => return Err(tonic::Status::unavailable("the manager ended the watch").into()),
        }
        Ok(())
    }
}

/// Interval for fetching the service itself: it may be scaled during the wait.
pub(crate) const REFETCH_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a retry when managers do not answer.
pub(crate) const RETRY: Duration = Duration::from_millis(500);

/// Retries a call while managers do not answer, as during a leader election, until the deadline.
pub(crate) async fn retry_while_unavailable<T>(
    deadline: Option<Instant>,
    call: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error) if error.is_transient() && !is_over(deadline) => tokio::time::sleep(RETRY).await,
            other => return other,
        }
    }
}

pub(crate) fn is_over(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}
