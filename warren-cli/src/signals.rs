//! Ctrl-C and SIGTERM. Once a command has waited for them, they no longer end it by themselves.

use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;

/// The exit code that a shell reports after SIGINT.
pub(crate) const INTERRUPTED: u8 = 130;

/// Waits for SIGINT or SIGTERM, and returns the exit code that a shell would report for it.
pub(crate) async fn interruption() -> std::io::Result<u8> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(INTERRUPTED),
        _ = terminate.recv() => Ok(143),
    }
}

/// Gives work up at SIGINT or SIGTERM, so that the caller can clean up.
pub(crate) async fn interruptible<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::select! {
        outcome = work => outcome,
        Ok(code) = interruption() => Err(Error::Exited(code)),
    }
}
