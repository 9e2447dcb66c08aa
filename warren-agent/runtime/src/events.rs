//! containerd's events. They may be lost or late, so they are only hints to check the actual state.

use containerd_client::{events::TaskStart, services::v1 as api};
use prost::Message as _;
use tokio::sync::mpsc;

use super::{Containerd, Error};

/// Sends a hint whenever an unknown container of the namespace is started, until the receiver is dropped or containerd
/// closes the stream. Hints that have not been received yet are combined.
///
/// # Errors
///
/// If containerd stops responding.
pub async fn watch_starts(
    containerd: &Containerd,
    hints: &mpsc::Sender<()>,
    is_known: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let filter = format!("namespace=={},topic==\"/tasks/start\"", containerd.namespace());
    let request = containerd.unlimited_request(api::SubscribeRequest { filters: vec![filter] });
    // Returns only with the first event, because containerd sends no headers before it.
    let subscribed = containerd.client().events().subscribe(request).await;
    let mut stream = subscribed.map_err(Error::call("subscribing to events"))?.into_inner();
    while let Some(envelope) = stream.message().await.map_err(Error::call("receiving events"))? {
        let started = envelope.event.and_then(|event| TaskStart::decode(&*event.value).ok());
        if started.is_some_and(|started| is_known(&started.container_id)) {
            continue;
        }
        if let Err(mpsc::error::TrySendError::Closed(())) = hints.try_send(()) {
            return Ok(());
        }
    }
    Ok(())
}
