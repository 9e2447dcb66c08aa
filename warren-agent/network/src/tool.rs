//! Runs `nft` and the programs of other firewalls.

use std::{io, process::Stdio, time::Duration};

use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, Command},
};

/// `firewall-cmd` waits for a daemon that is reloading.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program as [`feed`] does, with a timeout.
pub(crate) async fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    tokio::time::timeout(TIMEOUT, feed(spawn(program, arguments)?, input)).await?
}

/// Starts a program in this thread's network namespace.
pub(crate) fn spawn(program: &str, arguments: &[&str]) -> io::Result<Child> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true).spawn()
}

/// Gives a program its input, and returns its output. If it fails, the error is its first line on stderr.
pub(crate) async fn feed(mut child: Child, input: &str) -> io::Result<String> {
    if let Some(mut stdin) = child.stdin.take() {
        // If it exits early, its exit code says more.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    let output = child.wait_with_output().await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("it has failed")))
}
