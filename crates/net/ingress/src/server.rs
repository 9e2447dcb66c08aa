//! Accepts clients' connections, and serves the agent's requests.

mod parking;

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    path::Path,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use http::Request;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustls::{ServerConfig, server::WebPkiClientVerifier};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tokio_util::{
    either::Either,
    sync::{CancellationToken, DropGuard},
    task::{AbortOnDropHandle, TaskTracker},
};
use warren_backoff::Backoff;
use warren_connections::{Connections, Permit, at_most};
use warren_proto::v1::{IngressControl, IngressReport};
use zeroize::Zeroize;

use self::parking::Parking;
use crate::{
    abort::{StreamExecutor, abortable},
    client::Client,
    coalesce::Coalesce,
    control,
    endpoint::keep_alive,
    forward::Proxy,
    handshake::{self, Hello},
    metrics::Connection,
    passthrough::Passthrough,
    proxy_protocol::{self, Addresses, Start},
    span,
    workers::Workers,
};

/// Timeout for the head of a request, also on a connection that is kept open between requests. Longer than the 60 s of
/// common load balancers: the load balancer must close an idle connection first, or it could send a request just as the
/// ingress closes it.
const REQUEST_HEAD: Duration = Duration::from_secs(75);
/// Timeout for a TLS handshake, and for the first bytes of a connection.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum number of connections for HTTP, as many for HTTPS, and as many for all TCP ingresses. One client can have
/// half of them.
const MAX_CONNECTIONS: usize = 16_384;
/// Maximum size of a request's headers in bytes, and their maximum number.
const MAX_HEADERS_SIZE: u32 = 96 << 10;
const MAX_HEADERS: usize = 200;
/// Maximum number of concurrent requests of an HTTP/2 connection.
const MAX_STREAMS: u32 = 250;
/// Interval of HTTP/2 pings.
const PING: Duration = Duration::from_secs(30);
/// How long existing connections are served after the process was replaced.
const DRAIN: Duration = Duration::from_secs(3600);
/// How long an unused connection waits for another request when the process is replaced. Closing it at once would lose
/// a request that is on its way. The response to the last one announces the end of the connection.
const LAST_REQUEST: Duration = Duration::from_secs(2);
/// Interval at which the process closes idle connections to containers, and checks that its control socket still
/// exists.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before accept on the control socket is retried after an error.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Delay before the first bytes of a connection are checked again while some are missing. Doubles each time: a client
/// that never sends the rest must not keep the process busy.
const FIRST_BYTES: Duration = Duration::from_millis(1);
/// First bytes of an HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// The listening sockets.
#[derive(Debug)]
pub struct Listeners {
    /// For HTTP.
    pub http: std::net::TcpListener,
    /// For HTTPS.
    pub https: std::net::TcpListener,
}

/// The socket for requests of the agent.
#[derive(Debug)]
pub struct Control {
    listener: std::os::unix::net::UnixListener,
    /// The socket's file.
    file: OwnedFd,
}

impl Control {
    /// Creates the socket.
    ///
    /// # Errors
    ///
    /// When the file exists, or cannot be created.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let listener = std::os::unix::net::UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, file: rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())? })
    }

    /// Whether the socket's file still exists. Its directory need not be accessible.
    fn exists(&self) -> bool {
        rustix::fs::fstat(&self.file).is_ok_and(|file| file.st_nlink > 0)
    }
}

/// Serves clients until the agent replaces this process, or until the control socket is removed.
///
/// # Errors
///
/// When the sockets cannot be used.
pub async fn run(listeners: Listeners, control: Control) -> io::Result<()> {
    let proxy = Arc::new(Proxy::default());
    let tls = handshake::settings(&proxy.config, WebPkiClientVerifier::no_client_auth())?;
    let server = Server::new(proxy)?;
    let agent = UnixListener::from_std(control.listener.try_clone()?)?;
    for (listener, protocol) in [(listeners.http, Protocol::Http), (listeners.https, Protocol::Https(Arc::new(tls)))] {
        server.listen(listener, protocol, limits(), server.drain.clone())?;
    }
    // Also while the process drains.
    let _closing = AbortOnDropHandle::new(tokio::spawn(close_idle(Arc::clone(&server.proxy))));
    loop {
        tokio::select! {
            accepted = agent.accept() => {
                let server = server.clone();
                match accepted {
                    Ok((stream, _)) => drop(tokio::spawn(async move {
                        if let Err(error) = server.handle_request(stream).await {
                            tracing::debug!(%error, "a request of the agent was not answered");
                        }
                    })),
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                }
            }
            () = tokio::time::sleep(POLL_INTERVAL) => if !control.exists() { server.drain.cancel() },
            () = server.drain.cancelled() => break,
        }
    }
    server.proxy.config.superseded.cancel();
    server.wait_for_connections().await;
    Ok(())
}

/// Closes idle connections to containers. Never returns.
async fn close_idle(proxy: Arc<Proxy>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        proxy.config.get().close_idle();
    }
}

/// What the clients of a listener speak.
#[derive(Clone)]
enum Protocol {
    Http,
    Https(Arc<ServerConfig>),
    /// Anything: it is the port of a TCP ingress.
    Tcp(u16),
}

/// A connection after its first bytes.
enum Greeted {
    /// It carries HTTP requests. TLS is boxed: its state has kilobytes, which other connections would keep too.
    Requests { stream: Either<TcpStream, Box<TlsStream<TcpStream>>>, client: Client, is_h2: bool },
    /// It is forwarded as it is.
    Bytes(Passthrough),
    /// It can be closed.
    Done,
}

/// The listeners of TCP ingresses.
struct Ports {
    /// Removing a port closes its listener.
    open: Mutex<HashMap<u16, DropGuard>>,
    limits: Connections<IpAddr>,
}

fn limits() -> Connections<IpAddr> {
    let most = at_most(MAX_CONNECTIONS);
    Connections::new(most, most.div_ceil(2))
}

#[derive(Clone)]
struct Server {
    proxy: Arc<Proxy>,
    connections: TaskTracker,
    workers: Arc<Workers>,
    ports: Arc<Ports>,
    /// Cancelled once there is a configuration. Connections wait until then.
    is_configured: CancellationToken,
    /// Cancelled when no more connections are accepted.
    drain: CancellationToken,
}

impl Server {
    /// Starts the threads that serve connections.
    fn new(proxy: Arc<Proxy>) -> io::Result<Self> {
        Ok(Self {
            connections: proxy.connections.clone(),
            proxy,
            workers: Arc::new(Workers::start()?),
            ports: Arc::new(Ports { open: Mutex::default(), limits: limits() }),
            is_configured: CancellationToken::new(),
            drain: CancellationToken::new(),
        })
    }

    /// Waits until all connections have ended, at most for [`DRAIN`].
    async fn wait_for_connections(&self) {
        self.connections.close();
        let _ = timeout(DRAIN, self.connections.wait()).await;
    }

    /// Answers a request of the agent.
    async fn handle_request(&self, mut stream: UnixStream) -> io::Result<()> {
        let (IngressControl { config, drain, take_spans, sample_services }, listener) =
            control::read(&mut stream).await?;
        // The old and the received configuration are dropped only after the response, because freeing them takes
        // milliseconds for a thousand rules.
        let (_replaced, mut received) = (Arc::clone(&self.proxy.config.get()), config);
        let mut problems = Vec::new();
        if let Some(config) = &mut received {
            problems = self.proxy.config.set(config);
            config.secrets.values_mut().for_each(Zeroize::zeroize);
            self.is_configured.cancel();
        }
        let missing_ports = self.update_ports(listener)?;
        let metrics = &self.proxy.metrics;
        let config = self.proxy.config.get();
        metrics.retain(|| config.labels());
        metrics.routes.follow(config.route_settings());
        let (series, containers, samples) = if sample_services.is_empty() {
            (metrics.series(), config.containers(), Vec::new())
        } else {
            (Vec::new(), Vec::new(), config.samples.of(&sample_services))
        };
        drop(config);
        let spans = if take_spans { metrics.spans.take() } else { Vec::new() };
        let count = spans.len();
        let report = IngressReport { problems, series, containers, spans: span::encode(spans), missing_ports, samples };
        control::write(&mut stream, &report, None).await.inspect_err(|_| metrics.spans.lose(count))?;
        if drain {
            self.drain.cancel();
        }
        Ok(())
    }

    /// Adds a listener for a TCP ingress, and closes those of removed ones. Returns the ports that have none.
    fn update_ports(&self, new: Option<std::net::TcpListener>) -> io::Result<Vec<u32>> {
        let mut open = self.ports.open.lock();
        if let Some(listener) = new {
            let (port, close) = (listener.local_addr()?.port(), self.drain.child_token());
            self.listen(listener, Protocol::Tcp(port), self.ports.limits.clone(), close.clone())?;
            open.insert(port, close.drop_guard());
        }
        let wanted = &self.proxy.config.get().tcp;
        open.retain(|port, _| wanted.contains_key(port));
        Ok(wanted.keys().filter(|port| !open.contains_key(port)).map(|port| u32::from(*port)).collect())
    }

    /// Accepts connections in the background, until `close` is cancelled.
    fn listen(
        &self,
        listener: std::net::TcpListener,
        protocol: Protocol,
        limits: Connections<IpAddr>,
        close: CancellationToken,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        // Tracked like a connection, so that a process that is replaced does not exit before it has accepted its
        // backlog.
        self.connections.spawn(self.clone().accept(TcpListener::from_std(listener)?, protocol, limits, close));
        Ok(())
    }

    async fn accept(
        self,
        listener: TcpListener,
        protocol: Protocol,
        limits: Connections<IpAddr>,
        close: CancellationToken,
    ) {
        loop {
            let next = async {
                self.is_configured.cancelled().await;
                limits.accept(&listener).await
            };
            let (stream, client, permit) = tokio::select! {
                biased;
                accepted = next => accepted,
                // Checked last, so that the backlog is accepted first: closing the listener would reset those
                // connections.
                () = close.cancelled() => break,
            };
            // Deregisters the socket from this runtime, so that a worker's runtime can take it.
            let Ok(stream) = stream.into_std() else { continue };
            let (server, protocol) = (self.clone(), protocol.clone());
            let served = async move {
                if let Err(error) = server.connection(stream, client, protocol, permit).await {
                    tracing::debug!(%error, %client, "a connection ended");
                }
            };
            self.connections.spawn_on(served, self.workers.next());
        }
        // Closing is not enough: standard input or output is the same socket, which would still receive connections.
        let _ = rustix::net::shutdown(&listener, rustix::net::Shutdown::Both);
    }

    async fn connection(
        &self,
        stream: std::net::TcpStream,
        client: SocketAddr,
        protocol: Protocol,
        permit: Permit<IpAddr>,
    ) -> io::Result<()> {
        let stream = TcpStream::from_std(stream)?;
        stream.set_nodelay(true)?;
        keep_alive(&stream)?;
        let greet = async {
            match protocol {
                Protocol::Http => self.greet_http(stream, client).await,
                Protocol::Https(tls) => self.greet_https(stream, client, tls).await,
                Protocol::Tcp(port) => self.greet_tcp(stream, client, port).await,
            }
        };
        let greeted = tokio::select! {
            // Boxed: otherwise this future would take memory for the whole life of the connection.
            greeted = timeout(HANDSHAKE, Box::pin(greet)) => greeted??,
            () = permit.evicted() => return Ok(()),
        };
        match greeted {
            Greeted::Requests { stream, client, is_h2 } => self.serve(stream, client, is_h2, permit).await,
            Greeted::Bytes(passed) => {
                Box::pin(passed.forward(&self.proxy, &Connection::new(&self.proxy.metrics, permit))).await
            }
            Greeted::Done => Ok(()),
        }
    }

    /// Receives the PROXY header, if the peer is a trusted load balancer and sends one.
    async fn origin(&self, stream: &mut TcpStream, peer: SocketAddr) -> io::Result<Option<Addresses>> {
        if self.proxy.config.get().trusts(peer.ip()) { origin(stream, false).await } else { Ok(None) }
    }

    /// Receives the PROXY header of a trusted load balancer, and finds the HTTP version.
    async fn greet_http(&self, mut stream: TcpStream, peer: SocketAddr) -> io::Result<Greeted> {
        let origin = self.origin(&mut stream, peer).await?;
        let client = Client::plain(origin.map_or(peer, |origin| origin.client).ip());
        let is_h2 = speaks_h2(&stream).await?;
        Ok(Greeted::Requests { stream: Either::Left(stream), client, is_h2 })
    }

    /// Receives the PROXY header of a trusted load balancer, and does the TLS handshake, unless a container does.
    async fn greet_https(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        tls: Arc<ServerConfig>,
    ) -> io::Result<Greeted> {
        let origin = self.origin(&mut stream, peer).await?;
        let hello = Hello::receive(&mut stream).await?;
        let (config, host) = (self.proxy.config.get(), hello.host());
        // Also for a host that has no certificate yet. If the challenge is not ours, a container may answer it.
        if hello.is_validation()
            && let Some(response) = config.tls_challenge(&host)
        {
            hello.prove(stream, response).await?;
            return Ok(Greeted::Done);
        }
        if let Some(route) = config.passthrough(&host) {
            let addresses = origin.unwrap_or(Addresses { client: peer, destination: stream.local_addr()? });
            let (host, received) = (Some(host), hello.received);
            return Ok(Greeted::Bytes(Passthrough { stream, addresses, host, received, route }));
        }
        drop(config);
        let (stream, certificate) = handshake::accept(stream, hello, tls, &self.proxy.config).await?;
        let is_h2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        let is_proxy = origin.is_none() && self.proxy.config.get().trusts(peer.ip());
        let server_name = (!host.is_empty() && !is_proxy).then(|| host.into());
        let address = origin.map_or(peer, |origin| origin.client).ip();
        let client = Client::tls(address, server_name, certificate);
        Ok(Greeted::Requests { stream: Either::Right(Box::new(stream)), client, is_h2 })
    }

    /// Receives the PROXY header of a trusted load balancer, if the TCP ingress of this port expects one.
    async fn greet_tcp(&self, mut stream: TcpStream, peer: SocketAddr, port: u16) -> io::Result<Greeted> {
        let Some(route) = self.proxy.config.get().tcp.get(&port).cloned() else { return Ok(Greeted::Done) };
        let mut addresses = Addresses { client: peer, destination: stream.local_addr()? };
        if route.expects_proxy_header && self.proxy.config.get().trusts(peer.ip()) {
            let count = |error: &io::Error| {
                // Only malformed headers are counted: health checks often connect and close without sending one.
                if error.kind() == io::ErrorKind::InvalidData {
                    self.proxy.metrics.connected(&route.service, "invalid_header");
                }
            };
            addresses = origin(&mut stream, true).await.inspect_err(count)?.unwrap_or(addresses);
        }
        Ok(Greeted::Bytes(Passthrough { stream, addresses, host: None, received: Vec::new(), route }))
    }

    async fn serve<T>(&self, stream: T, client: Client, is_h2: bool, permit: Permit<IpAddr>) -> io::Result<()>
    where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let state = Connection::new(&self.proxy.metrics, permit);
        // Requests refer to their connection's data. If they referred to the proxy itself, all processors would change
        // its reference count for each request.
        let shared = Arc::new((Arc::clone(&self.proxy), client, Arc::clone(&state)));
        let service = service_fn(move |request: Request<Incoming>| {
            let shared = Arc::clone(&shared);
            let mut arrived = shared.0.receive(request, shared.1.clone(), &shared.2);
            // Boxed: it has kilobytes, which HTTP/2 would copy several times, and idle HTTP/1 connections would keep.
            // `Box::pin` would build it on the stack and copy all of it, also the part that is not initialised yet.
            Box::into_pin(Box::write(Box::new_uninit(), async move {
                let (proxy, _, connection) = &*shared;
                let response = proxy.answer(&mut arrived, connection).await;
                Ok::<_, Infallible>(response.map(|body| arrived.exchange.until_end_of(body)))
            }))
        });
        let ended = if is_h2 {
            let mut builder = http2::Builder::new(StreamExecutor);
            builder.timer(TokioTimer::new()).max_concurrent_streams(MAX_STREAMS).keep_alive_interval(PING);
            builder.max_header_list_size(MAX_HEADERS_SIZE);
            let connection = Box::pin(builder.serve_connection(TokioIo::new(Coalesce::new(stream)), service));
            self.finish(connection, http2::Connection::graceful_shutdown, &state, HANDSHAKE).await
        } else {
            let connection = Box::pin(Parking::new(stream, service, Arc::clone(&state)));
            let finished = self.finish(connection, Parking::graceful_shutdown, &state, Duration::ZERO);
            abortable(finished).await.unwrap_or(Ok(()))
        };
        ended.map_err(io::Error::other)
    }

    /// Serves a connection until it ends. If it is unused for long or retired, it is closed after its current requests;
    /// if the process is replaced, after these or the next one. If it must make room for others, it is closed at once,
    /// because a client might never finish its request. An unused one gets `farewell` to say that it ends, as HTTP/2 does.
    async fn finish<C: Future<Output = hyper::Result<()>>>(
        &self,
        mut connection: Pin<Box<C>>,
        shut_down: impl Fn(Pin<&mut C>),
        state: &Connection,
        farewell: Duration,
    ) -> hyper::Result<()> {
        let drained = async {
            self.drain.cancelled().await;
            state.in_use(LAST_REQUEST).await;
        };
        // Yields the timeout of the graceful shutdown, which could wait forever for the rest of a request's head or body.
        let interruption = async {
            tokio::select! {
                () = drained => Some(REQUEST_HEAD),
                () = state.retired() => Some(REQUEST_HEAD),
                () = state.unused_for(REQUEST_HEAD) => Some(farewell),
                () = state.must_close() => None,
            }
        };
        // Polled only when it is woken itself: it takes locks, and each request wakes the connection several times.
        let mut interruption = FuturesUnordered::from_iter([interruption]);
        let patience = tokio::select! {
            biased;
            ended = &mut connection => return ended,
            interrupted = interruption.next() => match interrupted.flatten() {
                Some(patience) => patience,
                None => return Ok(()),
            },
        };
        shut_down(connection.as_mut());
        tokio::select! {
            biased;
            ended = connection => ended,
            () = state.must_close() => Ok(()),
            () = async { tokio::time::sleep(patience).await; state.unused_for(patience).await } => Ok(()),
        }
    }
}

/// Waits for the first bytes of a connection, at most `length`, until `read` returns a result. They are not consumed.
async fn first_bytes<T>(stream: &TcpStream, length: usize, read: impl Fn(&[u8]) -> Option<T>) -> io::Result<T> {
    let mut first = vec![0; length];
    let mut backoff = Backoff::new(FIRST_BYTES, Duration::MAX);
    loop {
        let received = stream.peek(&mut first).await?;
        if received == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(result) = read(&first[..received]) {
            return Ok(result);
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Receives the PROXY header of a trusted load balancer, which need not send one unless it `is_required`. Returns the
/// addresses in it.
async fn origin(stream: &mut TcpStream, is_required: bool) -> io::Result<Option<Addresses>> {
    let read = |first: &[u8]| Some(proxy_protocol::read(first)).filter(|start| *start != Start::Incomplete);
    match first_bytes(stream, proxy_protocol::MAX_LENGTH, read).await? {
        Start::Header { length, addresses } => {
            stream.read_exact(&mut vec![0; length]).await?;
            Ok(addresses)
        }
        Start::Data | Start::Incomplete if !is_required => Ok(None),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "missing or invalid PROXY header")),
    }
}

/// Whether the client begins an HTTP/2 connection without TLS, as gRPC clients do.
async fn speaks_h2(stream: &TcpStream) -> io::Result<bool> {
    let read = |first: &[u8]| {
        let may_be = PREFACE.starts_with(first);
        (!may_be || first.len() == PREFACE.len()).then_some(may_be)
    };
    first_bytes(stream, PREFACE.len(), read).await
}

#[cfg(test)]
mod tests;
