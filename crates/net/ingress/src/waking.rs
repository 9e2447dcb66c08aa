//! Requests that wait for a sleeping service.
//!
//! Such a service has one endpoint, at its virtual address. Connecting to that wakes it like any other client does, but
//! the kernel would try again only after a second or more. So the next configuration cuts the wait short.

use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use rand::seq::IndexedRandom as _;
use tokio::{net::TcpStream, sync::SetOnce, time::timeout};
use warren_spec::WAKE_TIMEOUT;

/// Maximum number of requests and connections that wait for one service.
pub(crate) const MAX_WAITING: usize = 1024;

/// Time within which the end of a container is in the configuration and the rules of all nodes.
pub(crate) const END_IS_KNOWN: Duration = Duration::from_secs(2);

/// The containers that a sleeping service is going to have.
#[derive(Debug, Default)]
pub(crate) struct Sleeper(SetOnce<Vec<SocketAddr>>);

impl Sleeper {
    /// Sends all who wait to these ready containers.
    pub(crate) fn wake(&self, containers: Vec<SocketAddr>) {
        // A service may be the target of several rules.
        let _ = self.0.set(containers);
    }

    /// Whether those who connect still wait, because no container has been ready since the service fell asleep.
    pub(crate) fn is_asleep(&self) -> bool {
        !self.0.initialized()
    }

    /// Connects to a container, as soon as there is one.
    pub(crate) async fn connect(&self, virtual_address: SocketAddr) -> io::Result<TcpStream> {
        let first = async {
            tokio::select! {
                biased;
                containers = self.0.wait() => {
                    let chosen = containers.choose(&mut rand::rng()).copied();
                    TcpStream::connect(chosen.unwrap_or(virtual_address)).await
                }
                connected = knock(virtual_address) => connected,
            }
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the service has not woken in time");
        timeout(WAKE_TIMEOUT, first).await.map_err(late)?
    }
}

/// Connects to the virtual address of a sleeping service. For a moment, the node's rules may still lead from there to the
/// container that has just ended.
async fn knock(address: SocketAddr) -> io::Result<TcpStream> {
    let end = Instant::now() + END_IS_KNOWN;
    loop {
        match TcpStream::connect(address).await {
            Err(_) if Instant::now() < end => pause().await,
            connected => return connected,
        }
    }
}

/// Waits before the next check of a request that waits. The time is random, so that such requests do not all come at once.
pub(crate) async fn pause() {
    tokio::time::sleep(Duration::from_millis(rand::random_range(10..100))).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_refusal_at_the_virtual_address_does_not_end_the_wait() {
        let refusing = TcpSocket::new_v4().expect("a socket");
        refusing.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let container = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = container.local_addr().expect("an address");
        let sleeper = Sleeper::default();

        let mut connecting = pin!(sleeper.connect(refusing.local_addr().expect("an address")));
        assert!(timeout(Duration::from_millis(50), &mut connecting).await.is_err(), "it has given up");
        sleeper.wake(vec![address]);
        assert_eq!(connecting.await.and_then(|stream| stream.peer_addr()).ok(), Some(address));
    }
}
