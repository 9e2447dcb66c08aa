//! Managers.

use std::time::{Duration, Instant};

use warren_proto::v1;

use crate::error::Error;

/// How long calls are retried during a leadership transfer: the old leader answers `Unavailable`, and the new one does
/// the work.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const TRANSFER_RETRY: Duration = Duration::from_millis(500);

/// Retries a call while managers answer `Unavailable`, as during a leadership transfer.
pub(crate) async fn retry_unavailable<T>(mut call: impl AsyncFnMut() -> Result<T, tonic::Status>) -> Result<T, Error> {
    let end = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        match call().await {
            Err(status) if status.code() == tonic::Code::Unavailable && Instant::now() < end => {
                tokio::time::sleep(TRANSFER_RETRY).await;
            }
            done => return Ok(done?),
        }
    }
}

/// Returns the number of a manager, given by its number or hostname.
pub(crate) fn numbered(info: &v1::GetClusterInfoResponse, named: &str) -> Result<u64, Error> {
    if let Ok(id) = named.parse() {
        return Ok(id);
    }
    let mut on_it = info.managers.iter().chain(&info.awaited).filter(|manager| manager.hostname == named);
    match (on_it.next(), on_it.next()) {
        (Some(only), None) => Ok(only.id),
        (None, _) => Err(Error::NoSuchManager(named.to_owned())),
        (Some(_), Some(_)) => Err(Error::SeveralManagers(named.to_owned())),
    }
}
