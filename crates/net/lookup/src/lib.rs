//! How Warren's own clients look up host names, and choose among a host's addresses.
//!
//! The C library waits 5 s for each dead name server, at every lookup, which is longer than many callers can wait. So a
//! lookup goes on after its caller has given up, and while one is slow, the previous answer stands in for it. With name
//! servers that work, each call gets a new answer.

mod answers;

use std::{
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    sync::LazyLock,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::{net::TcpStream, time::timeout};

use answers::Answers;

/// The head start of each address before the next one is tried too (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

static ANSWERS: LazyLock<Answers> =
    LazyLock::new(|| Answers::new(|host| Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())));

/// Returns the addresses of a host, in the order of the system's resolver.
///
/// # Errors
///
/// When the name is unknown, or no name server answers.
pub async fn host(name: &str) -> io::Result<Vec<IpAddr>> {
    match name.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => ANSWERS.get(name).await,
    }
}

/// Returns the addresses of `HOST:PORT`.
///
/// # Errors
///
/// As for [`host`], and when there is no port.
pub async fn host_and_port(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let parts = address.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    let (name, port) = parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address"))?;
    Ok(host(name).await?.into_iter().map(|address| SocketAddr::new(address, port)).collect())
}

/// Connects to the first of these addresses that accepts. One that does not answer delays the next only briefly.
///
/// # Errors
///
/// The last failure, when all have failed.
pub async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut untried = addresses.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            // These go on beside the next one.
            Err(_) => {}
        }
    }
}

/// Makes an HTTP client use [`host`].
#[derive(Clone, Copy, Debug)]
pub struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses = host(name.as_str()).await?.into_iter().map(|address| SocketAddr::new(address, 0));
            Ok(Box::new(addresses) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_does_not_answer_is_passed_over() {
        // With a full queue, the kernel ignores further attempts.
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let full = socket.listen(0).expect("a listener");
        let silent = full.local_addr().expect("an address");
        let _queued = TcpStream::connect(silent).await.expect("there is room for one");

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let alive = listener.local_addr().expect("an address");
        let connected = timeout(Duration::from_secs(60), connect(&[silent, alive])).await;
        assert_eq!(connected.expect("in time").expect("connected").peer_addr().expect("a peer"), alive);
    }
}
