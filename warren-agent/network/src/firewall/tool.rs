//! Runs the programs of firewalls.

use std::{io, process::Stdio, time::Duration};

use tokio::{io::AsyncWriteExt as _, process::Command};

/// `firewall-cmd` waits for a daemon that is reloading.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program with this input, and returns its output. If it fails, the error is its first line on stderr.
pub(super) async fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let ended = async {
        if let Some(mut stdin) = child.stdin.take() {
            // If it exits early, its exit code says more.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(TIMEOUT, ended).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("it has failed")))
}
