//! When a push is tried again.

use std::time::Duration;

use tonic::Code;
use warren_backoff::Backoff;

use crate::{error::Error, output};

/// Retries in a row without progress. They take at least half a minute, which covers an election and a restart.
const MAX_RETRIES: u32 = 20;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// A series of failed attempts.
#[derive(Debug, Default)]
pub(super) struct Retries {
    count: u32,
}

impl Retries {
    /// Waits for the next attempt, or returns the error if there is none.
    pub(super) async fn wait(&mut self, error: Error) -> Result<(), Error> {
        if !is_interruption(&error) || self.count == MAX_RETRIES {
            return Err(error);
        }
        if self.count == 0 {
            let why = if let Error::Broken { why } = error { why } else { error.to_string() };
            output::warn(&format!("the push was interrupted, retrying: {why}"));
        }
        self.count += 1;
        tokio::time::sleep(BACKOFF.after_failures(self.count)).await;
        Ok(())
    }
}

fn is_interruption(error: &Error) -> bool {
    // The leader lacks the bytes before the offset, or has found them damaged.
    error.is_transient() || matches!(error, Error::Refused(status) if status.code() == Code::Aborted)
}
