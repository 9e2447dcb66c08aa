//! Receives DNS requests over UDP and TCP, limits their rate per client, and answers them.

mod sockets;
mod turns;

pub use sockets::{BindError, Sockets};
use sockets::{receive, send, socket_address};
use turns::Answering;

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    num::NonZeroU32,
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use hickory_server::{
    net::xfer::Protocol,
    proto::{
        op::{Edns, MessageType, Metadata, OpCode, ResponseCode},
        rr::{DNSClass, Record, RecordType},
        serialize::binary::BinEncoder,
    },
    server::Request,
    zone_handler::MessageResponseBuilder,
};
use nix::{
    errno::Errno,
    sys::socket::{MultiHeaders, SockaddrStorage},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    runtime::Handle,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use warren_connections::{Connections, at_most};
use warren_spec::Stack;

use crate::{
    fast::Question,
    forward::{Failure, Forwarded, Forwarder},
    zone::{Answer, Zone},
};

/// Where an answer came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The zone, or an error response of this server itself.
    Local,
    /// An upstream resolver.
    Forwarded,
    /// The cache of upstream answers.
    Cached,
}

/// Receives an event for every answer. Called on the threads that answer requests: implementations must not block.
pub trait Observer: Send + Sync + 'static {
    /// Called when a request was answered.
    fn answered(&self, kind: RecordType, code: ResponseCode, source: Origin, took: Duration);
    /// Called when a request could not be forwarded or answered upstream. `reason` is `no_upstream`, `timeout`,
    /// `overloaded` or `other`.
    fn upstream_failed(&self, reason: &'static str);
}

/// Rate limit per client address.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests per second.
    pub rate: NonZeroU32,
    /// Size of a burst, in requests.
    pub burst: NonZeroU32,
}

/// What the node knows of the server's clients. Called for every request.
pub trait Clients: Send + Sync + 'static {
    /// Returns the stack in which the client's names are looked up.
    fn stack(&self, client: IpAddr) -> Stack;
    /// Charges one request to a client that is also answered elsewhere, and returns whether it is within its rate
    /// limit; `None` if it is no such client.
    fn allows(&self, client: IpAddr) -> Option<bool>;
    /// Whether the client may look up only the cluster's names: other queries could carry data out of the cluster.
    fn is_internal(&self, client: IpAddr) -> bool;
}

/// Timeout for reading a request from a TCP connection and for writing an answer.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of TCP connections, in total and per client. Above it, the oldest ones are closed to admit new ones.
const CONNECTIONS: usize = 1024;
const CONNECTIONS_PER_CLIENT: usize = 64;
/// Maximum size of a UDP answer in bytes, which fits every path without fragmentation (DNS flag day 2020).
const MAX_UDP: u16 = 1232;
/// Size of a UDP answer in bytes that every client accepts.
const MIN_UDP: u16 = 512;
/// Size of a DNS message header in bytes.
const HEADER: usize = 12;
/// Interval at which idle clients are removed from the rate limiter.
const FORGET: Duration = Duration::from_secs(60);

/// Concurrent requests that are still answered locally while the limit for forwarded requests is reached.
const MAX_LOCAL_ONLY: usize = 1024;
/// Maximum number of datagrams per system call.
const BATCH_SIZE: usize = 32;
/// Read timeout of the UDP sockets: their threads notice a shutdown within this time.
const STOP: Duration = Duration::from_millis(500);
/// Size of a UDP receive buffer in bytes, larger than any valid request.
const MAX_REQUEST: usize = 4096;

/// Answers DNS requests until `shutdown` or until a UDP socket fails: the cluster's names from the current `zone`, all
/// others through `forwarder`.
pub async fn serve(
    sockets: Sockets,
    zone: Arc<ArcSwap<Zone>>,
    forwarder: Arc<Forwarder>,
    limits: Limits,
    clients: Arc<dyn Clients>,
    observer: Arc<dyn Observer>,
    shutdown: CancellationToken,
) {
    let limiter = Arc::new(RateLimiter::keyed(Quota::per_second(limits.rate).allow_burst(limits.burst)));
    let handler =
        Handler { zone, forwarder, limiter: Arc::clone(&limiter), clients, answering: Answering::default(), observer };
    // UDP is served by dedicated blocking threads, so that other tasks of the runtime do not delay answers.
    let stop = CancellationToken::new();
    let _stopped = stop.clone().drop_guard();
    let mut datagrams = JoinSet::new();
    for socket in sockets.udp {
        let (handler, runtime, stop) = (handler.clone(), Handle::current(), stop.clone());
        datagrams.spawn_blocking(move || handler.answer_datagrams(Arc::new(socket), &runtime, &stop));
    }
    let connections = handler.answer_connections(sockets.tcp);
    tracing::info!(address = %sockets.address, "the DNS resolver listens");
    let forget = async {
        loop {
            tokio::time::sleep(FORGET).await;
            limiter.retain_recent();
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = connections => {}
        Some(ended) = datagrams.join_next() => {
            let outcome = ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            if let Err(error) = outcome {
                tracing::error!(%error, "the DNS resolver no longer answers over UDP");
            }
        }
        () = forget => {}
    }
    // Requests in progress may be dropped: clients retry.
}

#[derive(Clone)]
struct Handler {
    zone: Arc<ArcSwap<Zone>>,
    forwarder: Arc<Forwarder>,
    limiter: Arc<DefaultKeyedRateLimiter<IpAddr>>,
    clients: Arc<dyn Clients>,
    answering: Answering,
    observer: Arc<dyn Observer>,
}

/// The maximum size of a UDP answer: the client's EDNS payload size, within `MIN_UDP` and `MAX_UDP`.
fn payload(asked: &Edns) -> u16 {
    asked.max_payload().clamp(MIN_UDP, MAX_UDP)
}

/// The contents of a response.
struct Reply {
    code: ResponseCode,
    authoritative: bool,
    records: Vec<Record>,
    additional: Vec<Record>,
    soa: Option<Record>,
    source: Origin,
}

impl Reply {
    fn refusal(code: ResponseCode) -> Self {
        Self {
            code,
            authoritative: false,
            records: Vec::new(),
            additional: Vec::new(),
            soa: None,
            source: Origin::Local,
        }
    }

    fn forwarded(answer: Forwarded, source: Origin) -> Self {
        Self { records: answer.records, soa: answer.soa, source, ..Self::refusal(answer.code) }
    }
}

impl Handler {
    /// Answers datagrams until `stop` or until the socket fails. Plain address queries are answered in place, in
    /// batches; all others in tasks of their own. Blocks.
    fn answer_datagrams(&self, socket: Arc<UdpSocket>, runtime: &Handle, stop: &CancellationToken) -> io::Result<()> {
        let mut requests = vec![[0; MAX_REQUEST]; BATCH_SIZE];
        let mut answers = vec![Vec::new(); BATCH_SIZE];
        let (mut scratch, mut to) = (Vec::new(), Vec::with_capacity(BATCH_SIZE));
        let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(BATCH_SIZE, None);
        let mut outgoing = MultiHeaders::preallocate(BATCH_SIZE, None);
        while !stop.is_cancelled() {
            let received = match receive(&socket, &mut headers, &mut requests) {
                Ok(received) => received,
                // A read timeout, or an ICMP error caused by an earlier answer.
                Err(Errno::EAGAIN | Errno::EINTR | Errno::ECONNREFUSED) => continue,
                Err(error) => return Err(error.into()),
            };
            to.clear();
            for (request, (length, address)) in requests.iter().zip(received) {
                let Some((from, address)) = address.and_then(|address| Some((socket_address(&address)?, address)))
                else {
                    continue;
                };
                let request = &request[..length];
                let allowed = self.allows(from.ip());
                if allowed && self.answer_plain(request, from.ip(), &mut scratch, &mut answers[to.len()]) {
                    to.push(Some(address));
                } else if let Some(turn) = self.answering.turn(from.ip()) {
                    let (handler, request, socket) = (self.clone(), request.to_vec(), Arc::clone(&socket));
                    runtime.spawn(async move {
                        if let Some(answer) = handler.answer_other(request, from, allowed, turn.may_forward).await
                            && let Err(error) = socket.send_to(&answer, from)
                        {
                            // The socket is blocking, but blocks only while its send buffer is full, which the kernel
                            // drains.
                            tracing::debug!(%error, "a DNS answer could not be sent");
                        }
                        drop(turn);
                    });
                } else {
                    // The request is dropped without an answer: count it as a failure.
                    self.observer.upstream_failed(Failure::Overloaded.label());
                }
            }
            send(&socket, &mut outgoing, &answers, &to);
        }
        Ok(())
    }

    /// Whether the client is within its rate limit. Consumes one request: call it once per request.
    fn allows(&self, from: IpAddr) -> bool {
        self.clients.allows(from).unwrap_or_else(|| self.limiter.check_key(&from).is_ok())
    }

    /// Answers a plain address query from the zone. Returns false if the request needs the general path.
    fn answer_plain(&self, request: &[u8], from: IpAddr, scratch: &mut Vec<IpAddr>, answer: &mut Vec<u8>) -> bool {
        let began = Instant::now();
        let Some(question) = Question::read(request) else { return false };
        let answered = question.answer(&self.zone.load(), &self.clients.stack(from), MAX_UDP, scratch, answer);
        if answered {
            self.observer.answered(question.kind, ResponseCode::NoError, Origin::Local, began.elapsed());
        }
        answered
    }

    /// Answers any datagram; `None` if it is not a request.
    async fn answer_other(
        &self,
        bytes: Vec<u8>,
        from: SocketAddr,
        allowed: bool,
        may_forward: bool,
    ) -> Option<Vec<u8>> {
        const RESPONSE: u8 = 0x80;
        let [id_high, id_low, flags, _] = *bytes.first_chunk().filter(|_| bytes.len() >= HEADER)?;
        // Ignore responses, and requests from port 0, which cannot be answered.
        if flags & RESPONSE != 0 || from.port() == 0 {
            return None;
        }
        match Request::from_bytes(bytes, from, Protocol::Udp) {
            Ok(request) => {
                let limit = request.edns.as_ref().map_or(MIN_UDP, payload);
                self.respond(&request, limit, allowed, may_forward).await
            }
            Err(error) => {
                tracing::debug!(%error, "a malformed DNS request");
                let mut refusal = vec![0; HEADER];
                refusal[..4].copy_from_slice(&[id_high, id_low, flags | RESPONSE, ResponseCode::FormErr.low()]);
                self.observer.answered(RecordType::ZERO, ResponseCode::FormErr, Origin::Local, Duration::ZERO);
                Some(refusal)
            }
        }
    }

    async fn reply(&self, request: &Request, allowed: bool, may_forward: bool) -> (RecordType, Reply) {
        let info = match request.request_info() {
            Ok(info) if request.metadata.op_code == OpCode::Query => info,
            Ok(_) => return (RecordType::ZERO, Reply::refusal(ResponseCode::NotImp)),
            Err(_) => return (RecordType::ZERO, Reply::refusal(ResponseCode::FormErr)),
        };
        let (name, kind) = (info.query.name(), info.query.query_type());
        if !allowed {
            return (kind, Reply::refusal(ResponseCode::Refused));
        }
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return (kind, Reply::refusal(ResponseCode::BADVERS));
        }
        // Zone transfers would disclose all names at once.
        if matches!(kind, RecordType::AXFR | RecordType::IXFR) || info.query.query_class() != DNSClass::IN {
            return (kind, Reply::refusal(ResponseCode::Refused));
        }
        let zone = self.zone.load();
        if let Some(answer) = zone.answer(&self.clients.stack(info.src.ip()), name, kind) {
            let mut reply = Reply { authoritative: true, ..Reply::refusal(ResponseCode::NoError) };
            match answer {
                Answer::Found { records, additional } => (reply.records, reply.additional) = (records, additional),
                Answer::NoData => reply.soa = Some(zone.soa().clone()),
                Answer::NoSuchName => {
                    (reply.code, reply.soa) = (ResponseCode::NXDomain, Some(zone.soa().clone()));
                }
            }
            // In the client's spelling, as on the fast path.
            for record in &mut reply.records {
                record.name = info.query.original().name().clone();
            }
            return (kind, reply);
        }
        drop(zone);
        if self.clients.is_internal(info.src.ip()) {
            // Unlike REFUSED, this lets every client go on to its search domain, without retries.
            return (kind, Reply::refusal(ResponseCode::NXDomain));
        }
        let (asked, source) = match self.forwarder.cached(name, kind).await {
            Some(cached) => (cached, Origin::Cached),
            None if may_forward => (self.forwarder.ask(name, kind).await, Origin::Forwarded),
            None => (Err(Failure::Overloaded), Origin::Forwarded),
        };
        let reply = match asked {
            Ok(answer) => Reply::forwarded(answer, source),
            Err(failure) => {
                self.observer.upstream_failed(failure.label());
                Reply { source, ..Reply::refusal(ResponseCode::ServFail) }
            }
        };
        (kind, reply)
    }

    /// Returns the encoded answer, truncated to `limit` bytes; `None` if it cannot be encoded.
    async fn respond(&self, request: &Request, limit: u16, allowed: bool, may_forward: bool) -> Option<Vec<u8>> {
        let began = Instant::now();
        let (kind, reply) = self.reply(request, allowed, may_forward).await;
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.recursion_available = true;
        let mut builder = MessageResponseBuilder::from_message_request(request);
        let mut edns = Edns::new();
        if let Some(asked) = &request.edns {
            edns.set_max_payload(payload(asked));
            builder.edns(&edns);
        }
        let message = builder.build(metadata, &reply.records, [], &reply.soa, &reply.additional);
        let mut bytes = Vec::with_capacity(usize::from(MIN_UDP));
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(limit);
        let written = message.destructive_emit(&mut encoder);
        self.observer.answered(kind, reply.code, reply.source, began.elapsed());
        written.inspect_err(|error| tracing::debug!(%error, "a DNS answer could not be written")).ok()?;
        Some(bytes)
    }
}

impl Handler {
    /// Accepts and serves TCP connections. Never returns.
    async fn answer_connections(&self, listener: TcpListener) {
        let connections = Connections::new(at_most(CONNECTIONS), CONNECTIONS_PER_CLIENT);
        let mut answering = JoinSet::new();
        loop {
            let (stream, from, permit) = tokio::select! {
                accepted = connections.accept(&listener) => accepted,
                Some(_) = answering.join_next() => continue,
            };
            let handler = self.clone();
            answering.spawn(async move {
                tokio::select! {
                    // Errors are ignored: the client retries.
                    _ = handler.answer_connection(stream, from) => {}
                    () = permit.evicted() => {}
                }
            });
        }
    }

    /// Answers the requests of one connection in order, until it is idle for `TCP_TIMEOUT`.
    async fn answer_connection(&self, mut stream: TcpStream, from: SocketAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        loop {
            let request = async {
                let mut bytes = vec![0; stream.read_u16().await?.into()];
                stream.read_exact(&mut bytes).await?;
                Ok::<_, io::Error>(bytes)
            };
            let bytes = tokio::time::timeout(TCP_TIMEOUT, request).await??;
            let allowed = self.allows(from.ip());
            let Some(turn) = self.answering.turn(from.ip()) else {
                self.observer.upstream_failed(Failure::Overloaded.label());
                return Ok(());
            };
            let answer = match Request::from_bytes(bytes, from, Protocol::Tcp) {
                // Responses are not requests: close the connection.
                Ok(request) if request.metadata.message_type == MessageType::Response => return Ok(()),
                Ok(request) => match self.respond(&request, u16::MAX, allowed, turn.may_forward).await {
                    Some(answer) => answer,
                    None => return Ok(()),
                },
                Err(error) => {
                    tracing::debug!(%error, "a malformed DNS request");
                    self.observer.answered(RecordType::ZERO, ResponseCode::FormErr, Origin::Local, Duration::ZERO);
                    return Ok(());
                }
            };
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            drop(turn);
            let answer = [&length.to_be_bytes()[..], &answer].concat();
            tokio::time::timeout(TCP_TIMEOUT, stream.write_all(&answer)).await??;
        }
    }
}
