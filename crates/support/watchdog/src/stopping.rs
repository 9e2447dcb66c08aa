//! What a daemon asks and tells systemd after SIGTERM.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use sd_notify::NotifyState;

/// Exists if systemd has booted the machine; see sd_booted(3).
const BOOTED: &str = "/run/systemd/system";
/// How long systemd may take to tell its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that each notification asks for: the default of `TimeoutStopSec`.
const EXTENSION: Duration = Duration::from_secs(90);
/// Short, because the unit's own timeout may be.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(5);

/// Whether systemd is powering the machine off or rebooting it. False on machines without systemd.
pub async fn is_machine_stopping() -> bool {
    if !Path::new(BOOTED).exists() {
        return false;
    }
    let ask = || Command::new("systemctl").arg("is-system-running").stdin(Stdio::null()).output();
    match tokio::time::timeout(STATE_TIMEOUT, tokio::task::spawn_blocking(ask)).await {
        Ok(Ok(Ok(answer))) => answer.stdout.trim_ascii() == b"stopping",
        failure => {
            tracing::warn!(?failure, "cannot ask systemd whether the machine is shutting down");
            false
        }
    }
}

/// Keeps systemd from killing this process while it does `work`, which must have timeouts of its own.
pub async fn without_stop_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Err(error) = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION.as_micros() as u32)]) {
            tracing::warn!(%error, "cannot ask systemd for more time");
        }
        if let Ok(outcome) = tokio::time::timeout(EXTENSION_INTERVAL, &mut work).await {
            return outcome;
        }
    }
}
