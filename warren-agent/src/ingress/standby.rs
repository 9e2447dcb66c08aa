//! Keeps the sockets of the ingress process open if it dies: new connections wait for its replacement instead of being
//! refused.

use std::{io, net::TcpListener, os::fd::OwnedFd, path::Path, time::Duration};

use rustix::{
    net::sockopt::socket_acceptconn,
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixStream,
    time::timeout,
};

/// How long a process may take to end after its control socket has closed.
const EXIT: Duration = Duration::from_secs(1);

/// Copies of a process's sockets for HTTP and HTTPS.
#[derive(Debug)]
pub(super) struct Standby {
    process: AsyncFd<OwnedFd>,
    listeners: [TcpListener; 2],
}

impl Standby {
    /// Copies the standard input and output of the process with this control socket, whichever agent started it.
    pub(super) async fn of(control: &Path) -> io::Result<Self> {
        let id = UnixStream::connect(control).await?.peer_cred()?.pid().and_then(Pid::from_raw);
        let process = pidfd_open(id.ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
        let copy = |number| pidfd_getfd(&process, number, PidfdGetfdFlags::empty()).map(TcpListener::from);
        let listeners = [copy(0)?, copy(1)?];
        // SAFETY: an `OwnedFd` stays the same and open as long as it lives.
        let process = unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) }?;
        Ok(Self { process, listeners })
    }

    /// Resolves when the process has ended.
    pub(super) async fn ended(&self) {
        // Fails only if the runtime shuts down.
        let _ = self.process.readable().await;
    }

    /// Returns the sockets that still listen. None if the process lives on: it shuts them down when it is replaced.
    pub(super) async fn into_listeners(self) -> Vec<TcpListener> {
        let has_ended = timeout(EXIT, self.ended()).await.is_ok();
        self.listeners.into_iter().filter(|listener| has_ended && socket_acceptconn(listener) == Ok(true)).collect()
    }
}
