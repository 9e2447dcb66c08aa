//! Relays the standard streams of a container's first process.

use std::time::Duration;

use tokio::{io::AsyncReadExt as _, net::unix::pipe};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;
use warren_proto::v1::{self, exec_response::Message as Response};

use super::{CHUNK, Caller, feed};
use crate::runtime::{Error, Execution};

/// Most output that is held in memory after the exit. It is what two pipes and the shim's buffer can contain.
const MAX_REST: u64 = 4 << 20;
const RETRY: Duration = Duration::from_millis(200);

/// Relays until the process has exited, even if the caller leaves: a migration must not die with a connection. `task`
/// keeps the worker from deleting the process.
pub(super) async fn relay(
    process: &Execution,
    task: DropGuard,
    stdin: Option<pipe::Sender>,
    [stdout, stderr]: [Option<pipe::Receiver>; 2],
    requests: &mut Streaming<v1::ExecRequest>,
    caller: &Caller,
) -> Result<(), Error> {
    let _ = caller.send(Response::Started(v1::ExecStarted {})).await;
    let exited = CancellationToken::new();
    let exit = async {
        let _exited = exited.drop_guard_ref();
        // The shim ends a terminal's output only when the process is deleted. That of pipes has two more seconds then,
        // in which the rest is read into memory.
        let _task = task;
        loop {
            match process.wait().await {
                // The process outlives a restart of containerd.
                Err(error) if !error.is_not_found() => tokio::time::sleep(RETRY).await,
                ended => break ended,
            }
        }
    };
    let (code, ..) = tokio::join!(
        exit,
        exited.run_until_cancelled(feed(requests, stdin, process)),
        forward(stdout, caller, &exited, Response::Stdout),
        forward(stderr, caller, &exited, Response::Stderr),
    );
    let _ = caller.send(Response::ExitCode(code?)).await;
    Ok(())
}

/// Sends output at the caller's pace while the process runs. Without a caller, it is discarded.
async fn forward(
    from: Option<pipe::Receiver>,
    to: &Caller,
    exited: &CancellationToken,
    message: fn(Vec<u8>) -> Response,
) {
    let Some(mut from) = from else { return };
    let send = |chunk: Vec<u8>| to.cancelled.run_until_cancelled(to.send(message(chunk)));
    let mut unsent = Vec::with_capacity(CHUNK);
    while let Ok(1..) = from.read_buf(&mut unsent).await {
        if exited.run_until_cancelled(send(unsent.clone())).await.is_none() {
            let _ = (&mut from).take(MAX_REST).read_to_end(&mut unsent).await;
            break;
        }
        unsent.clear();
    }
    for chunk in unsent.chunks(CHUNK) {
        let _ = send(chunk.to_vec()).await;
    }
}
