//! When a push is tried again.

use std::time::Duration;

use tonic::Code;
use warren_backoff::{Backoff, Retries};

use crate::{error::Error, output};

/// Retries in a row without progress. They take at least half a minute, which covers an election and a restart.
pub(super) const RETRIES: Retries = Retries::new(20, Backoff::new(Duration::from_millis(100), Duration::from_secs(2)));

/// Waits for the next attempt, or returns the error if there is none.
pub(super) async fn wait(retries: &mut Retries, error: Error) -> Result<(), Error> {
    if !is_interruption(&error) {
        return Err(error);
    }
    let Some(delay) = retries.next_delay(Duration::ZERO) else { return Err(error) };
    if retries.used() == 1 {
        let why = if let Error::Broken { why } = error { why } else { error.to_string() };
        output::warn(&format!("the push was interrupted, retrying: {why}"));
    }
    tokio::time::sleep(delay).await;
    Ok(())
}

fn is_interruption(error: &Error) -> bool {
    // The leader lacks the bytes before the offset, or has found them damaged.
    error.is_transient() || matches!(error, Error::Refused(status) if status.code() == Code::Aborted)
}
