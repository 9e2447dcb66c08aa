//! Keeps a daemon from living on when it no longer works (ADR 54), and talks to systemd when it stops.

mod stopping;

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    panic::{self, AssertUnwindSafe},
    path::PathBuf,
    process::{self, Command},
    sync::OnceLock,
};

use futures::FutureExt as _;
use sd_notify::NotifyState;

pub use stopping::{is_machine_stopping, without_stop_timeout};

/// The path of this program, if it is a daemon. It is read at the start: an upgrade may replace the file.
static DAEMON: OnceLock<PathBuf> = OnceLock::new();

/// The exit code of a Rust program whose main thread panics.
const PANICKED: i32 = 101;

/// Declares this process a daemon, and feeds systemd's watchdog for as long as the runtime runs tasks and blocking calls.
/// Must be called within tokio.
pub fn start() {
    DAEMON.get_or_init(|| env::current_exe().unwrap_or_default());
    let Some(timeout) = sd_notify::watchdog_enabled() else { return };
    tokio::spawn(async move {
        loop {
            if let Ok(Err(error)) = tokio::task::spawn_blocking(|| sd_notify::notify(&[NotifyState::Watchdog])).await {
                tracing::warn!(%error, "cannot notify systemd's watchdog");
            }
            tokio::time::sleep(timeout / 4).await;
        }
    });
}

/// Wraps a task that a daemon cannot do without: if it panics, the daemon exits. The runtime would only end the task.
pub fn vital<T>(task: impl Future<Output = T>) -> impl Future<Output = T> {
    AssertUnwindSafe(task).catch_unwind().map(|outcome| match outcome {
        Ok(output) => output,
        Err(_) if DAEMON.get().is_some() => {
            tracing::error!("a vital task has panicked; exiting");
            process::exit(PANICKED)
        }
        Err(panic) => panic::resume_unwind(panic),
    })
}

/// Replaces this daemon by a new run of its program, with the same process id and arguments. Returns only if that fails.
#[must_use]
pub fn restart() -> io::Error {
    let Some(program) = DAEMON.get() else { return io::Error::other("this process is not a daemon") };
    Command::new(program).args(env::args_os().skip(1)).exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_daemon_exits_when_a_vital_task_panics() {
        if env::var_os("IS_DAEMON").is_some() {
            // The test harness would exit with the same code after any other panic.
            panic::set_hook(Box::new(|panic| {
                if panic.payload_as_str() != Some("a bug") {
                    process::abort();
                }
            }));
            start();
            let _ = tokio::spawn(vital(async { panic!("a bug") })).await;
            return;
        }
        let daemon = Command::new(env::current_exe().expect("a path")).env("IS_DAEMON", "1").output();
        assert_eq!(daemon.expect("it runs").status.code(), Some(PANICKED));
    }
}
