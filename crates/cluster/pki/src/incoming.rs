//! Accepts TLS connections to a manager.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    num::NonZeroU32,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use warren_connections::{Connections, at_most, client};

use crate::{Credentials, Identity, tls};

/// The remote side of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its address.
    pub address: SocketAddr,
    /// Its identity; `None` if it presented no certificate.
    pub identity: Option<Identity>,
}

/// An accepted connection after its TLS handshake.
pub struct Incoming {
    stream: TlsStream<TcpStream>,
    peer: Peer,
    /// Completes when the connection must be closed.
    over: Over,
    /// Rate limit on received bytes; only for connections without a certificate.
    budget: Option<(Arc<DefaultKeyedRateLimiter<IpAddr>>, IpAddr)>,
}

type Over = Pin<Box<dyn Future<Output = ()> + Send>>;

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Incoming").field(&self.peer).finish()
    }
}

impl Incoming {
    /// Fails once the connection must be closed. Called for writes as well as reads, so that a peer that never reads
    /// cannot keep the connection open.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.over.as_mut().poll(cx) {
            Poll::Ready(()) => {
                self.over = Box::pin(std::future::ready(()));
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the connection exceeded its maximum lifetime"))
            }
            Poll::Pending => Ok(()),
        }
    }
}

#[cfg(test)]
impl Incoming {
    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }
}

impl Connected for Incoming {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Incoming {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        let read = u32::try_from(buf.filled().len() - before).ok().and_then(NonZeroU32::new);
        if let (Some((budget, client)), Some(read)) = (&self.budget, read)
            && !matches!(budget.check_key_n(client, read), Ok(Ok(())))
        {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "byte rate limit exceeded")));
        }
        polled
    }
}

impl AsyncWrite for Incoming {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent handshakes, in total and per client. A handshake takes milliseconds; above the limit,
/// the oldest ones are aborted to admit new ones.
const HANDSHAKES: usize = 512;
const HANDSHAKES_OF_ONE: usize = 128;
/// Grace period for requests in progress before connections are closed because an authority was removed.
const REMOVED_AUTHORITY_GRACE: Duration = Duration::from_secs(2);
/// Interval at which a certificate's expiry is checked against the system clock.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Limits on connections without a certificate, used to join the cluster and to query health: their number in total and
/// per client, and the duration of one. Members' connections do not count.
const MAX_ANONYMOUS: usize = 128;
pub(crate) const MAX_ANONYMOUS_PER_CLIENT: usize = 32;
pub(crate) const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of connections of one member. An agent has one for its session and one per call (such as logs, stats
/// or exec), a manager four to each other manager, an operator one per command.
pub(crate) const CONNECTIONS_PER_MEMBER: usize = 256;
/// Idle time before TCP keepalive probes are sent.
const SILENCE: Duration = Duration::from_secs(60);
/// Bytes that all connections of one client without a certificate may send in a burst, and per second after that. A
/// join request has at most 64 KiB; more would be a flood of HTTP/2 frames, each of which takes time to answer.
const ANONYMOUS_BURST: NonZeroU32 = NonZeroU32::new(192 << 10).unwrap();
const ANONYMOUS_RATE: NonZeroU32 = NonZeroU32::new(16 << 10).unwrap();
/// Number of clients in the rate limiter above which idle ones are removed.
const REMEMBERED: usize = 1024;
/// Bytes of a TCP segment that fit into IPv6's smallest MTU. Some tunnels and mobile networks drop larger packets without a
/// word, and a node behind one would never get a long message.
const MAX_SEGMENT: u32 = 1220;

/// Accepts connections to a manager and returns each after its TLS handshake. Peers without a certificate are admitted,
/// without an identity; those whose certificate is expired or belongs to another cluster are rejected.
#[must_use]
pub fn incoming(listener: TcpListener, credentials: Credentials) -> ReceiverStream<io::Result<Incoming>> {
    // The handshake tells clients, so this holds in both directions.
    if let Err(error) = SockRef::from(&listener).set_tcp_mss(MAX_SEGMENT) {
        tracing::warn!(%error, "the size of TCP segments could not be limited");
    }
    let (sender, receiver) = mpsc::channel(16);
    tokio::spawn(async move {
        let handshakes = Connections::new(at_most(HANDSHAKES), HANDSHAKES_OF_ONE);
        let known = Known {
            anonymous_connections: Connections::new(at_most(MAX_ANONYMOUS), MAX_ANONYMOUS_PER_CLIENT),
            budget: Arc::new(RateLimiter::keyed(Quota::per_second(ANONYMOUS_RATE).allow_burst(ANONYMOUS_BURST))),
            members: Connections::new(usize::MAX, CONNECTIONS_PER_MEMBER),
        };
        while !sender.is_closed() {
            let (stream, address, turn) = tokio::select! {
                accepted = handshakes.accept(&listener) => accepted,
                () = sender.closed() => return,
            };
            let (sender, credentials, known) = (sender.clone(), credentials.clone(), known.clone());
            tokio::spawn(async move {
                let greeted = tokio::select! {
                    greeted = tokio::time::timeout(HANDSHAKE_TIMEOUT, greet(stream, address, &credentials, &known)) => greeted,
                    () = turn.evicted() => Ok(Err(io::Error::other("evicted: too many pending TLS handshakes"))),
                };
                drop(turn);
                match greeted {
                    Ok(Ok(incoming)) => drop(sender.send(Ok(incoming)).await),
                    Ok(Err(error)) => tracing::debug!(%address, %error, "a connection was rejected"),
                    Err(_) => tracing::debug!(%address, "the TLS handshake of a connection timed out"),
                }
            });
        }
    });
    ReceiverStream::new(receiver)
}

/// Limits for connections whose handshake has completed.
#[derive(Clone)]
struct Known {
    anonymous_connections: Connections<IpAddr>,
    budget: Arc<DefaultKeyedRateLimiter<IpAddr>>,
    members: Connections<Identity>,
}

async fn greet(
    stream: TcpStream,
    address: SocketAddr,
    credentials: &Credentials,
    known: &Known,
) -> io::Result<Incoming> {
    stream.set_nodelay(true)?;
    // Otherwise the connections of a failed machine would stay open forever.
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE))?;
    let config = credentials.server().ok_or_else(|| io::Error::other("only managers accept TLS connections"))?;
    let stream = TlsAcceptor::from(config).accept(stream).await?;
    let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let Some((identity, _, not_after)) = shown.map(|own| tls::read(own)).transpose().map_err(io::Error::other)? else {
        let permit = known.anonymous_connections.enter(client(address.ip()));
        // Created here, so that the time counts from now and not from the first poll.
        let visit = tokio::time::sleep(ANONYMOUS_TIMEOUT);
        let over = Box::pin(async move {
            tokio::select! {
                () = visit => {}
                () = permit.evicted() => {}
            }
        });
        if known.budget.len() > REMEMBERED {
            known.budget.retain_recent();
        }
        let budget = Some((Arc::clone(&known.budget), client(address.ip())));
        return Ok(Incoming { stream, peer: Peer { address, identity: None }, over, budget });
    };
    let credentials = credentials.clone();
    let permit = known.members.enter(identity.clone());
    let over = Box::pin(async move {
        tokio::select! {
            () = permit.evicted() => {}
            () = wait_for_expiry(not_after) => {}
            // An authority was removed from the trust bundle, possibly the one that signed this certificate. Members
            // with a valid certificate reconnect.
            () = async {
                credentials.authority_removed().await;
                tokio::time::sleep(REMOVED_AUTHORITY_GRACE).await;
            } => {}
        }
    });
    Ok(Incoming { stream, peer: Peer { address, identity: Some(identity) }, over, budget: None })
}

/// Waits until a certificate expires. `not_after` is in seconds since the Unix epoch. Rechecks the system clock
/// regularly, because it may be set meanwhile.
async fn wait_for_expiry(not_after: i64) {
    let end = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(not_after).unwrap_or(0));
    while let Ok(left) = end.duration_since(SystemTime::now()) {
        tokio::time::sleep(left.clamp(Duration::from_secs(1), EXPIRY_CHECK_INTERVAL)).await;
    }
}
