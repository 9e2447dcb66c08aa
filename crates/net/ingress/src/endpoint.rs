//! Connections to a container.

use std::{
    collections::VecDeque,
    error::Error,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use data_encoding::HEXLOWER;
use http::{Request, Response, StatusCode, header::CONNECTION};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustix::net::sockopt;
use sha2::{Digest as _, Sha256};
use tokio::{net::TcpStream, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use warren_backoff::Backoff;

use crate::{body::Body, early_response::DeferWriteError, headers::has_word, samples::Tally};

/// Timeout for a connection to a container.
const CONNECT: Duration = Duration::from_secs(2);
/// The same while the clients that have waited for it arrive all at once. They overflow a short queue of new connections,
/// and are let in as their SYNs are repeated.
const CONNECT_IN_RUSH: Duration = Duration::from_secs(32);
/// How long an unused connection is kept. Shorter than common servers keep theirs: Node.js closes after 5 s.
const IDLE: Duration = Duration::from_secs(4);
/// Maximum idle time of a connection that is reused for a request that cannot be retried: it would fail if the
/// container closed the connection at that moment. Some servers close after 2 s.
const SHORT_IDLE: Duration = Duration::from_secs(1);
/// Maximum number of header lines in a response.
const MAX_HEADERS: usize = 500;
/// Maximum number of unused connections of a thread.
const MAX_IDLE: usize = 512;
/// Number of concurrent requests up to which a thread uses the unused connections of other threads.
const FEW_REQUESTS: usize = 8;
/// How long a request waits for a response on a new connection before an unused one is closed.
const MAKE_ROOM_AFTER: Duration = Duration::from_millis(100);
/// How long an endpoint is avoided after a failure; doubles with each further one.
const AVOID: Duration = Duration::from_secs(2);
const LONGEST_AVOID: Duration = Duration::from_secs(60);
/// Time without traffic after which the kernel checks that the other side of a connection still exists.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Interval of further TCP keepalive probes. By the kernel's default, the connection fails after nine unanswered ones.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of HTTP/2 pings.
const PING: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests of an HTTP/2 connection. Further ones open another connection.
const MAX_STREAMS: usize = 32;
/// HTTP/2 flow-control windows in bytes, per stream and per connection. All streams fit into the connection's, so that
/// clients that do not read cannot block others.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * MAX_STREAMS as u32;

/// Error of a request to a container.
pub(crate) struct Failure {
    pub(crate) error: Box<dyn Error + Send + Sync>,
    /// The request, if it was not sent.
    pub(crate) unsent: Option<Request<Body>>,
    /// Whether the connection had been used before: the container may have closed it at the same time.
    pub(crate) is_reused: bool,
    /// Whether the container's response is invalid.
    pub(crate) is_invalid: bool,
    /// Whether the container was reached: it has accepted a new connection, or the request was sent.
    pub(crate) is_reached: bool,
}

impl Failure {
    fn of(mut error: TrySendError<Request<Body>>, is_reused: bool) -> Box<Self> {
        let unsent = error.take_message();
        let error = error.into_error();
        let is_reached = !is_reused || unsent.is_none();
        Box::new(Self { unsent, is_reused, is_invalid: error.is_parse(), is_reached, error: error.into() })
    }

    fn unreachable(error: io::Error, request: Request<Body>) -> Box<Self> {
        Box::new(Self {
            error: error.into(),
            unsent: Some(request),
            is_reused: false,
            is_invalid: false,
            is_reached: false,
        })
    }

    fn closed_idle() -> Box<Self> {
        let error = "it closed an idle connection with status 408".into();
        Box::new(Self { error, unsent: None, is_reused: true, is_invalid: false, is_reached: true })
    }

    fn broken(error: hyper::Error) -> Box<Self> {
        Box::new(Self { error: error.into(), unsent: None, is_reused: false, is_invalid: false, is_reached: true })
    }
}

/// Which connection a request may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// A new one.
    Never,
    /// Also one that was used a moment ago.
    Recent,
    /// Any that is open. Only for a request that can be repeated.
    Any,
}

/// Counts a request of an HTTP/2 connection until dropped.
pub(crate) type Stream = Arc<()>;

/// An HTTP/2 connection.
#[derive(Debug)]
struct Shared {
    sender: http2::SendRequest<Body>,
    /// Counts the requests in progress: each holds another reference.
    streams: Stream,
    /// Maximum number of concurrent requests that the container accepts.
    limit: Arc<AtomicUsize>,
    /// The thread that receives and sends its data.
    thread: ThreadId,
    /// When its last request began.
    used: Instant,
}

/// An unused connection.
#[derive(Debug)]
struct Unused {
    sender: http1::SendRequest<Body>,
    since: Instant,
}

/// A connection with a request in progress. Once this is dropped, another request can use the connection. It must be
/// kept until the response's body has been received.
#[derive(Debug)]
pub(crate) struct Busy {
    endpoint: Arc<Endpoint>,
    /// `None` if the connection has ended.
    sender: Option<http1::SendRequest<Body>>,
    /// The thread that receives and sends its data.
    thread: ThreadId,
}

impl Drop for Busy {
    fn drop(&mut self) {
        // It may still have to receive or send the rest of a body: `Endpoint::unused` checks whether it is ready.
        let Some(sender) = self.sender.take().filter(|sender| !sender.is_closed()) else { return };
        let mut idle = self.endpoint.idle.lock();
        let unused = Unused { sender, since: Instant::now() };
        match idle.iter_mut().find(|(thread, _)| *thread == self.thread) {
            Some((_, idle)) if idle.len() >= MAX_IDLE => {}
            Some((_, idle)) => idle.push_back(unused),
            None => idle.push((self.thread, [unused].into())),
        }
    }
}

/// Failures since the last success.
#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    first: Instant,
    last: Instant,
}

/// A container, with its connections and failures.
#[derive(Debug)]
pub(crate) struct Endpoint {
    address: SocketAddr,
    service: String,
    name: String,
    /// Whether the container runs on this node.
    is_local: bool,
    cookie: String,
    /// Unused connections by the thread that opened them, the last used one last.
    idle: Mutex<Vec<(ThreadId, VecDeque<Unused>)>>,
    shared: Mutex<Vec<Shared>>,
    /// Held by the request that opens an HTTP/2 connection; others wait for the outcome.
    connecting: tokio::sync::Mutex<()>,
    failures: Mutex<Option<Failures>>,
    /// Whether there are failures. Written while `failures` is locked, and read without the lock: most requests have
    /// none to check.
    has_failed: AtomicBool,
    /// Counts the requests in progress: each holds another reference.
    requests: Load,
    /// Held while a request is added, so that two cannot both be the last one below a limit.
    counting: Mutex<()>,
    tally: Arc<Tally>,
    /// When it last got a client that had waited.
    rush_began: Mutex<Option<Instant>>,
}

/// Counts a request in progress until dropped.
pub(crate) type Load = Arc<()>;

/// Whether this looks like what some servers send when they close an idle connection, instead of a response.
fn is_idle_timeout(response: &Response<Incoming>) -> bool {
    response.status() == StatusCode::REQUEST_TIMEOUT && has_word(response.headers(), &CONNECTION, "close")
}

/// Takes the last used connection that is ready, if it has been unused for less than `longest`. Closes old ones.
fn take(idle: &mut VecDeque<Unused>, now: Instant, longest: Duration) -> Option<http1::SendRequest<Body>> {
    let age = |connection: &Unused| now.saturating_duration_since(connection.since);
    while idle.front().is_some_and(|oldest| age(oldest) >= IDLE) {
        idle.pop_front();
    }
    for i in (0..idle.len()).rev() {
        if idle[i].sender.is_ready() {
            let is_recent = age(&idle[i]) < longest;
            return if is_recent { idle.remove(i).map(|connection| connection.sender) } else { None };
        }
        if idle[i].sender.is_closed() {
            idle.remove(i);
        }
    }
    None
}

impl Endpoint {
    /// `name` is the container's.
    pub(crate) fn new(address: SocketAddr, service: String, name: String, is_local: bool, tally: Arc<Tally>) -> Self {
        let hash = Sha256::digest(address.to_string());
        Self {
            address,
            service,
            name,
            is_local,
            cookie: HEXLOWER.encode(&hash[..8]),
            idle: Mutex::default(),
            shared: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            failures: Mutex::default(),
            has_failed: AtomicBool::new(false),
            requests: Load::default(),
            counting: Mutex::default(),
            tally,
            rush_began: Mutex::default(),
        }
    }

    /// Whether it can take another request, with this limit for each container.
    pub(crate) fn has_room(&self, limit: usize) -> bool {
        self.load() < limit
    }

    /// Counts a request. `None` if `limit` requests are already in progress.
    pub(crate) fn begin(&self, limit: usize) -> Option<Load> {
        // Without a limit, any number may be added at the same time.
        let _counting = (limit != usize::MAX).then(|| self.counting.lock());
        (self.load() < limit).then(|| Arc::clone(&self.requests))
    }

    /// Returns the number of requests in progress.
    pub(crate) fn load(&self) -> usize {
        Arc::strong_count(&self.requests) - 1
    }

    /// Returns the value of the cookie that leads to this container. It does not reveal the address.
    pub(crate) fn cookie(&self) -> &str {
        &self.cookie
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the name of the container's service.
    pub(crate) fn service(&self) -> &str {
        &self.service
    }

    /// Returns the container's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the container runs on this node.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns the counts of the container's requests.
    pub(crate) fn tally(&self) -> &Arc<Tally> {
        &self.tally
    }

    /// Whether the endpoint is not being avoided.
    pub(crate) fn is_available(&self) -> bool {
        let is_over = |Failures { count, last, .. }: Failures| {
            last.elapsed() > Backoff::new(AVOID, LONGEST_AVOID).after_failures(count)
        };
        !self.has_failed.load(Ordering::Relaxed) || self.failures.lock().is_none_or(is_over)
    }

    /// Returns the time of the first failure since the last success.
    pub(crate) fn failing_since(&self) -> Option<Instant> {
        self.failures.lock().map(|failures| failures.first)
    }

    /// Notes that the container did not respond, or could not be reached.
    pub(crate) fn failed(&self) {
        let mut failures = self.failures.lock();
        let last = Instant::now();
        let (count, first) = failures.map_or((1, last), |known| (known.count + 1, known.first));
        *failures = Some(Failures { count, first, last });
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Notes that the container has responded.
    pub(crate) fn responded(&self) {
        if self.has_failed.load(Ordering::Relaxed) {
            let mut failures = self.failures.lock();
            *failures = None;
            self.has_failed.store(false, Ordering::Relaxed);
        }
    }

    /// Notes that it gets a client that has waited, for it or for the end of a pause.
    pub(crate) fn expect_rush(&self) {
        *self.rush_began.lock() = Some(Instant::now());
    }

    /// Opens a connection. A failure is noted.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        let left_of_rush = self.rush_began.lock().map(|began| CONNECT_IN_RUSH.saturating_sub(began.elapsed()));
        let limit = left_of_rush.unwrap_or_default().max(CONNECT);
        let connected = timeout(limit, TcpStream::connect(self.address)).await.unwrap_or_else(|late| Err(late.into()));
        let stream = connected.inspect_err(|_| self.failed())?;
        stream.set_nodelay(true)?;
        // A container that disappears does not close its connections, and those of WebSockets have no timeout.
        keep_alive(&stream)?;
        Ok(stream)
    }

    /// Returns a connection that has been unused for less than `longest`, and the thread that opened it.
    ///
    /// Another thread's connection costs two wakeups for each request, so it is only used if the container has few
    /// requests. It is used then because some containers accept only one connection at a time, and would not answer on
    /// a new one.
    fn unused(&self, longest: Duration) -> Option<(http1::SendRequest<Body>, ThreadId)> {
        let (now, own) = (Instant::now(), thread::current().id());
        let mut idle = self.idle.lock();
        if let Some(sender) =
            idle.iter_mut().find(|(thread, _)| *thread == own).and_then(|(_, idle)| take(idle, now, longest))
        {
            return Some((sender, own));
        }
        if self.load() > FEW_REQUESTS {
            return None;
        }
        idle.iter_mut().find_map(|(thread, idle)| Some((take(idle, now, longest)?, *thread)))
    }

    /// If there are unused connections, closes one after [`MAKE_ROOM_AFTER`], unless the result is dropped before. A
    /// container that has reached its connection limit does not answer on a new connection until another one is closed.
    fn make_room_later(self: &Arc<Self>) -> Option<AbortOnDropHandle<()>> {
        let has_unused = self.idle.lock().iter().any(|(_, idle)| !idle.is_empty());
        let endpoint = Arc::clone(self);
        let close_one = async move {
            tokio::time::sleep(MAKE_ROOM_AFTER).await;
            drop(endpoint.idle.lock().iter_mut().find_map(|(_, idle)| idle.pop_front()));
        };
        has_unused.then(|| AbortOnDropHandle::new(tokio::spawn(close_one)))
    }

    /// Closes the connections that have been unused for [`IDLE`].
    pub(crate) fn close_idle(&self) {
        for (_, idle) in self.idle.lock().iter_mut() {
            idle.retain(|connection| connection.since.elapsed() < IDLE);
        }
        let is_in_use = |connection: &Shared| Arc::strong_count(&connection.streams) > 1;
        self.shared.lock().retain(|connection| is_in_use(connection) || connection.used.elapsed() < IDLE);
    }

    /// Sends a request and returns the response, whose body is still being received, and its connection.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: Request<Body>,
        reuse: Reuse,
    ) -> Result<(Response<Incoming>, Busy), Box<Failure>> {
        let known = match reuse {
            Reuse::Never => None,
            Reuse::Recent => self.unused(SHORT_IDLE),
            Reuse::Any => self.unused(IDLE),
        };
        let is_reused = known.is_some();
        let _making_room = if is_reused { None } else { self.make_room_later() };
        let (mut sender, thread) = match known {
            Some(known) => known,
            None => {
                // Both futures are boxed: otherwise they would enlarge this future, also for requests that reuse a
                // connection.
                let io = match Box::pin(self.connect()).await {
                    Ok(stream) => TokioIo::new(DeferWriteError::new(stream)),
                    Err(error) => return Err(Failure::unreachable(error, request)),
                };
                let opened = Box::pin(http1::Builder::new().max_headers(MAX_HEADERS).handshake(io)).await;
                let (sender, connection) = opened.map_err(Failure::broken)?;
                // Its error is ignored: the request fails with the same one.
                tokio::spawn(connection.with_upgrades());
                (sender, thread::current().id())
            }
        };
        let sent = sender.try_send_request(request);
        // If another thread has just ended the connection, the request may stay in its queue until the sender is dropped
        // (hyperium/hyper#4122).
        let sender = if sender.is_closed() {
            drop(sender);
            None
        } else {
            Some(sender)
        };
        let response = sent.await.map_err(|error| Failure::of(error, is_reused))?;
        if is_reused && reuse == Reuse::Any && is_idle_timeout(&response) {
            return Err(Failure::closed_idle());
        }
        self.responded();
        Ok((response, Busy { endpoint: Arc::clone(self), sender, thread }))
    }

    /// Returns an HTTP/2 connection of this thread with a free stream.
    fn free(&self) -> Option<(http2::SendRequest<Body>, Stream)> {
        let mut shared = self.shared.lock();
        shared.retain(|connection| !connection.sender.is_closed());
        let thread = thread::current().id();
        let is_free = |connection: &&mut Shared| {
            let limit = connection.limit.load(Ordering::Relaxed).min(MAX_STREAMS);
            connection.thread == thread && Arc::strong_count(&connection.streams) <= limit
        };
        let connection = shared.iter_mut().find(is_free)?;
        connection.used = Instant::now();
        Some((connection.sender.clone(), Arc::clone(&connection.streams)))
    }

    /// Opens an HTTP/2 connection for a request that has found no free stream.
    async fn open_h2(&self) -> io::Result<(http2::SendRequest<Body>, Stream)> {
        let began = Instant::now();
        let _connecting = self.connecting.lock().await;
        // Another request may have opened one meanwhile, or failed to.
        if let Some(free) = self.free() {
            return Ok(free);
        }
        if self.failures.lock().is_some_and(|failures| failures.last > began) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let io = TokioIo::new(self.connect().await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING);
        // Frames that arrive after clients have cancelled their requests count as errors. With a limit, enough of them
        // would close the connection with the requests of all other clients.
        builder.max_local_error_reset_streams(None);
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (sender, mut connection) = builder.handshake(io).await.map_err(io::Error::other)?;
        let (streams, limit) = (Stream::default(), Arc::new(AtomicUsize::new(MAX_STREAMS)));
        let known = Arc::clone(&limit);
        tokio::spawn(std::future::poll_fn(move |cx| {
            let polled = Pin::new(&mut connection).poll(cx);
            // The container may have changed its limit.
            known.store(connection.current_max_send_streams(), Ordering::Relaxed);
            polled
        }));
        let (thread, used) = (thread::current().id(), Instant::now());
        self.shared.lock().push(Shared { sender: sender.clone(), streams: Arc::clone(&streams), limit, thread, used });
        Ok((sender, streams))
    }

    /// Like [`Self::send`], over HTTP/2 without TLS. The stream must be kept until the response's body has been read.
    pub(crate) async fn send_h2(&self, request: Request<Body>) -> Result<(Response<Incoming>, Stream), Box<Failure>> {
        let free = self.free();
        let is_reused = free.is_some();
        let (mut sender, stream) = match free {
            Some(free) => free,
            // Boxed: otherwise it would enlarge this future, also for requests that reuse a connection.
            None => match Box::pin(self.open_h2()).await {
                Ok(opened) => opened,
                Err(error) => return Err(Failure::unreachable(error, request)),
            },
        };
        let response = sender.try_send_request(request).await.map_err(|error| Failure::of(error, is_reused))?;
        self.responded();
        Ok((response, stream))
    }
}

/// Makes the kernel check that the other side still exists when there is no traffic.
pub(crate) fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable_endpoint() -> Arc<Endpoint> {
        Arc::new(Endpoint::new(([127, 0, 0, 1], 0).into(), String::new(), String::new(), true, Arc::default()))
    }

    fn another_thread() -> ThreadId {
        thread::spawn(|| thread::current().id()).join().expect("no panic")
    }

    /// Gives an endpoint an unused connection of a thread, and returns the container's end.
    async fn add_unused(endpoint: &Arc<Endpoint>, thread: ThreadId) -> tokio::io::DuplexStream {
        let (io, container) = tokio::io::duplex(64);
        let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await.expect("it sends nothing");
        tokio::spawn(connection);
        sender.ready().await.expect("it is open");
        drop(Busy { endpoint: Arc::clone(endpoint), sender: Some(sender), thread });
        container
    }

    /// Whether a thread takes the unused connection of another one, with this many requests in progress.
    async fn is_shared(requests: usize) -> bool {
        let endpoint = unreachable_endpoint();
        let _container = add_unused(&endpoint, another_thread()).await;
        let _requests: Vec<_> = (0..requests).map(|_| endpoint.begin(usize::MAX)).collect();
        endpoint.unused(IDLE).is_some()
    }

    #[tokio::test]
    async fn threads_share_connections_only_if_the_container_has_few_requests() {
        assert!(is_shared(FEW_REQUESTS).await);
        assert!(!is_shared(FEW_REQUESTS + 1).await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_request_is_not_lost_when_another_thread_ends_its_connection_at_that_moment() {
        let (endpoint, thread, mut spins) = (unreachable_endpoint(), another_thread(), 0_u32);
        for round in 0..20_000 {
            let container = add_unused(&endpoint, thread).await;
            let request = Request::new(crate::body::empty());
            drop(container);
            (0..spins).for_each(|_| std::hint::spin_loop());
            let sent = timeout(Duration::from_secs(10), endpoint.send(request, Reuse::Any)).await;
            let Ok(Err(failure)) = sent else { panic!("request {round} has not failed") };
            // Seeks the moment at which the connection ends.
            spins = if failure.is_reused { (spins + 8).min(5000) } else { spins.saturating_sub(8) };
        }
    }
}
