//! Queries the upstream resolvers in order until one answers.
//!
//! UDP sockets are connected, so that a closed port is reported at once (ICMP port unreachable) instead of after a
//! timeout. A server that does not support EDNS is queried without it. An error response such as SERVFAIL or REFUSED is
//! returned only if no other server has a conclusive answer.

use std::{
    collections::{HashMap, VecDeque},
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use hickory_server::proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    sync::Semaphore,
    time::{sleep, timeout},
};

/// Time after which the next server is queried, or a query is repeated. Earlier queries stay open.
const STAGGER: Duration = Duration::from_secs(1);
/// Timeout of a question, over all servers and attempts. Shorter than the usual client timeout of five seconds, so that
/// the client receives an error response.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// EDNS payload size in bytes that fits every path without fragmentation (DNS flag day 2020).
const PAYLOAD: u16 = 1232;
/// Size of the receive buffer in bytes, larger than any answer that respects `PAYLOAD`.
const MAX_DATAGRAM: usize = 4096;
/// After this many queries in a row that only succeeded without EDNS, a server does not support it.
const EDNS_FAILURES: u32 = 3;
/// Maximum number of answers that are received over TCP at once: each may have 64 KiB.
const MAX_LARGE: usize = 256;
/// Size of a DNS message header in bytes.
const HEADER: usize = 12;
/// How long a server without EDNS support is queried without it.
const WITHOUT_EDNS_FOR: Duration = Duration::from_secs(300);

/// Why no resolver answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// No resolver could be reached.
    Unreachable,
    /// At least one resolver timed out.
    Timeout,
}

/// Upstream resolvers, in the order in which they are queried.
#[derive(Debug)]
pub(crate) struct Servers {
    servers: Vec<SocketAddr>,
    /// Servers without EDNS support, each with the time until which this is remembered.
    plain: Mutex<HashMap<SocketAddr, Instant>>,
    /// How often in a row each server has answered only without EDNS.
    dropped: Mutex<HashMap<SocketAddr, u32>>,
    large: Semaphore,
}

impl Default for Servers {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Servers {
    pub(crate) fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, plain: Mutex::default(), dropped: Mutex::default(), large: Semaphore::new(MAX_LARGE) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Queries the servers in order and returns the first answer with NOERROR or NXDOMAIN, else the last error
    /// response.
    pub(crate) async fn ask(&self, name: &Name, kind: RecordType) -> Result<Message, Problem> {
        let mut refusal = None;
        match timeout(MAX_WAIT, self.race(name, kind, &mut refusal)).await {
            Ok(answer) => answer.or(refusal).ok_or(Problem::Unreachable),
            Err(_) => refusal.ok_or(Problem::Timeout),
        }
    }

    /// Returns the first conclusive answer, or `None` when all servers have failed. Sets `refusal` to each error response.
    async fn race(&self, name: &Name, kind: RecordType, refusal: &mut Option<Message>) -> Option<Message> {
        let round = |is_retry| self.servers.iter().map(move |server| (*server, is_retry));
        let mut attempts: VecDeque<_> = round(false).chain(round(true)).collect();
        let mut silent = self.servers.clone();
        let mut open = FuturesUnordered::new();
        while !silent.is_empty() {
            if let Some((server, is_retry)) = attempts.pop_front() {
                open.push(async move { (server, self.ask_one(server, name, kind, is_retry).await) });
            }
            let (server, outcome) = tokio::select! {
                ended = open.next() => ended?,
                () = sleep(STAGGER) => continue,
            };
            match outcome {
                Ok(answer) if is_final(answer.metadata.response_code) => return Some(answer),
                Ok(answer) => *refusal = Some(answer),
                Err(error) => tracing::debug!(%server, %error, "upstream DNS query failed"),
            }
            // Another attempt would give the same result.
            attempts.retain(|(other, _)| *other != server);
            silent.retain(|other| *other != server);
        }
        None
    }

    fn is_plain(&self, server: SocketAddr) -> bool {
        let mut plain = self.plain.lock();
        plain.retain(|_, until| *until > Instant::now());
        plain.contains_key(&server)
    }

    /// Queries one server. With `is_retry` the query is sent without EDNS, because firewalls and old servers may drop
    /// it otherwise.
    async fn ask_one(&self, server: SocketAddr, name: &Name, kind: RecordType, is_retry: bool) -> io::Result<Message> {
        let with_edns = !is_retry && !self.is_plain(server);
        let answer = self.exchange(server, name, kind, with_edns).await?;
        let code = answer.metadata.response_code;
        if is_retry || with_edns {
            self.note_drop(server, is_retry);
        }
        if !with_edns || !matches!(code, ResponseCode::FormErr | ResponseCode::NotImp | ResponseCode::BADVERS) {
            return Ok(answer);
        }
        let plain = self.exchange(server, name, kind, false).await?;
        if plain.metadata.response_code != code {
            self.remember_plain(server);
        }
        Ok(plain)
    }

    async fn exchange(
        &self,
        server: SocketAddr,
        name: &Name,
        kind: RecordType,
        with_edns: bool,
    ) -> io::Result<Message> {
        let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(name.clone(), kind));
        if with_edns {
            let mut edns = Edns::new();
            edns.set_max_payload(PAYLOAD);
            question.set_edns(edns);
        }
        let bytes = question.to_vec().map_err(io::Error::other)?;
        let answer = by_udp(server, &question, &bytes).await?;
        if !answer.metadata.truncation {
            return Ok(answer);
        }
        // The semaphore is never closed.
        let _turn = self.large.acquire().await;
        by_tcp(server, &question, &bytes).await
    }

    /// Records whether a server has answered only without EDNS. A single case may be a lost packet.
    fn note_drop(&self, server: SocketAddr, has_dropped: bool) {
        let mut dropped = self.dropped.lock();
        if !has_dropped {
            dropped.remove(&server);
            return;
        }
        let times = dropped.entry(server).or_default();
        *times += 1;
        if *times >= EDNS_FAILURES {
            self.remember_plain(server);
        }
    }

    fn remember_plain(&self, server: SocketAddr) {
        let mut known = self.plain.lock();
        known.insert(server, Instant::now() + WITHOUT_EDNS_FOR);
    }
}

/// Whether the answer is conclusive, so that no other server has to be asked.
fn is_final(code: ResponseCode) -> bool {
    matches!(code, ResponseCode::NoError | ResponseCode::NXDomain)
}

/// Reads an answer. If its body is cut off or invalid, returns only its header, provided that this has an error code or
/// the truncation flag; otherwise `None`.
fn read(bytes: &[u8]) -> Option<Message> {
    const RESPONSE: u8 = 0x80;
    const TRUNCATED: u8 = 0x02;
    const CODE: u8 = 0x0f;
    if let Ok(answer) = Message::from_vec(bytes) {
        return Some(answer);
    }
    let (Some([id @ .., flags, code]), true) = (bytes.first_chunk::<4>(), bytes.len() >= HEADER) else { return None };
    let code = ResponseCode::from_low(code & CODE);
    let mut answer = Message::response(u16::from_be_bytes(*id), OpCode::Query);
    answer.metadata.response_code = code;
    answer.metadata.truncation = flags & TRUNCATED != 0;
    (flags & RESPONSE != 0 && (!is_final(code) || answer.metadata.truncation)).then_some(answer)
}

/// Whether `answer` belongs to `question`: same ID and same question. An error response may omit the question.
fn is_answer(answer: &Message, question: &Message) -> bool {
    let same = answer.metadata.id == question.metadata.id && answer.metadata.message_type == MessageType::Response;
    let repeated = match (answer.queries.as_slice(), question.queries.as_slice()) {
        ([theirs], [ours]) => {
            theirs.name() == ours.name()
                && theirs.query_type() == ours.query_type()
                && theirs.query_class() == ours.query_class()
        }
        ([], _) => !is_final(answer.metadata.response_code) || answer.metadata.truncation,
        _ => false,
    };
    same && repeated
}

async fn by_udp(server: SocketAddr, question: &Message, bytes: &[u8]) -> io::Result<Message> {
    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(bytes).await?;
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // Ignore other datagrams: they may be late answers to an earlier query, or forged.
        if let Some(answer) = read(&buffer[..length])
            && is_answer(&answer, question)
        {
            return Ok(answer);
        }
    }
}

async fn by_tcp(server: SocketAddr, question: &Message, bytes: &[u8]) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), bytes].concat()).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    let answer = Message::from_vec(&buffer).map_err(io::Error::other)?;
    if is_answer(&answer, question) { Ok(answer) } else { Err(io::Error::other("mismatched DNS response")) }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use hickory_server::proto::rr::{RData, Record, rdata::A};

    use super::*;

    /// Starts a server that responds to each query with the result of `answer`. Returns its address and a counter of
    /// queries.
    async fn server(answer: impl Fn(Message) -> Option<Vec<u8>> + Send + 'static) -> (SocketAddr, Arc<AtomicUsize>) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let address = socket.local_addr().expect("an address");
        let asked = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&asked);
        tokio::spawn(async move {
            let mut buffer = vec![0; MAX_DATAGRAM];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                count.fetch_add(1, Ordering::Relaxed);
                let query = Message::from_vec(&buffer[..length]).expect("a query");
                if let Some(bytes) = answer(query) {
                    let _ = socket.send_to(&bytes, from).await;
                }
            }
        });
        (address, asked)
    }

    fn response(query: &Message, code: ResponseCode) -> Message {
        let mut response = Message::response(query.metadata.id, OpCode::Query);
        response.metadata.response_code = code;
        response.add_query(query.queries[0].clone());
        response
    }

    fn found(query: &Message) -> Vec<u8> {
        let mut response = response(query, ResponseCode::NoError);
        let address = A::new(192, 0, 2, 7);
        response.add_answer(Record::from_rdata(query.queries[0].name().clone(), 60, RData::A(address)));
        response.to_vec().expect("a message")
    }

    async fn ask(servers: &Servers) -> Result<(ResponseCode, usize), Problem> {
        let name = Name::from_ascii("x.example.").expect("a name");
        let answer = servers.ask(&name, RecordType::A).await?;
        Ok((answer.metadata.response_code, answer.answers.len()))
    }

    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let name = Name::from_ascii("a.example.").expect("a name");
        let mut question = Message::new(7, MessageType::Query, OpCode::Query);
        question.add_query(Query::query(name, RecordType::A));
        let (plain, found) = (question.to_vec().expect("encodable"), found(&question));
        let mut answers = 0;
        warren_fuzz::fuzz(&[&found, &plain], |bytes| {
            if let Ok(answer) = Message::from_vec(bytes) {
                answers += u32::from(is_answer(&answer, &question));
            }
        });
        assert!(answers > 0, "some are still right");
    }

    #[tokio::test]
    async fn servers_without_edns_support_are_queried_without_edns() {
        for answer_size in [None, Some((12, 0)), Some((12, 1))] {
            let (address, asked) = server(move |query| {
                if query.edns.is_none() {
                    return Some(found(&query));
                }
                let bytes = response(&query, ResponseCode::FormErr).to_vec().expect("a message");
                // Some servers omit the question, and some of these do not correct the number of questions.
                let Some((size, questions)) = answer_size else { return Some(bytes) };
                let mut header = bytes[..size].to_vec();
                header[5] = questions;
                Some(header)
            })
            .await;
            let servers = Servers::new(vec![address]);
            assert_eq!(ask(&servers).await, Ok((ResponseCode::NoError, 1)));
            assert_eq!(ask(&servers).await, Ok((ResponseCode::NoError, 1)));
            assert_eq!(asked.load(Ordering::Relaxed), 3, "it is remembered");
        }
        let (drops, asked) = server(|query| query.edns.is_none().then(|| found(&query))).await;
        let servers = Servers::new(vec![drops]);
        for _ in 0..4 {
            assert_eq!(ask(&servers).await, Ok((ResponseCode::NoError, 1)), "what it drops is asked without EDNS");
        }
        assert_eq!(asked.load(Ordering::Relaxed), 7, "it is remembered after the third time");
    }

    #[tokio::test]
    async fn the_next_server_is_queried_after_a_failure() {
        let failing = |code| server(move |query| Some(response(&query, code).to_vec().expect("a message")));
        let (refuses, _) = failing(ResponseCode::Refused).await;
        let (fails, _) = failing(ResponseCode::ServFail).await;
        let (knows, _) = server(|query| Some(found(&query))).await;
        assert_eq!(ask(&Servers::new(vec![refuses, fails, knows])).await, Ok((ResponseCode::NoError, 1)));
        let began = Instant::now();
        assert_eq!(ask(&Servers::new(vec![fails, refuses])).await, Ok((ResponseCode::Refused, 0)));
        let (denies, _) = failing(ResponseCode::NXDomain).await;
        assert_eq!(ask(&Servers::new(vec![denies, knows])).await, Ok((ResponseCode::NXDomain, 0)));
        assert!(began.elapsed() < STAGGER);
    }

    #[tokio::test]
    async fn a_late_answer_to_the_first_query_is_used() {
        let late = async |delay_ms, others: &[SocketAddr]| {
            let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            let servers = Servers::new([&[socket.local_addr().expect("an address")], others].concat());
            let answer_only_the_first = async {
                let mut buffer = vec![0; MAX_DATAGRAM];
                let (length, from) = socket.recv_from(&mut buffer).await.expect("a query");
                sleep(Duration::from_millis(delay_ms)).await;
                let query = Message::from_vec(&buffer[..length]).expect("a query");
                socket.send_to(&found(&query), from).await.expect("sent");
            };
            let (answer, ()) = tokio::join!(ask(&servers), answer_only_the_first);
            assert_eq!(answer, Ok((ResponseCode::NoError, 1)), "after {delay_ms} ms");
        };
        let (silent, _) = server(|_| None).await;
        let (refuses, _) = server(|query| response(&query, ResponseCode::Refused).to_vec().ok()).await;
        let others = [refuses, silent];
        tokio::join!(late(1200, &[]), late(2300, &[]), late(2300, &others));
    }

    #[tokio::test]
    async fn unreachable_servers_fail_without_a_timeout() {
        let closed = UdpSocket::bind("127.0.0.1:0").await.expect("a port").local_addr().expect("an address");
        let began = Instant::now();
        assert_eq!(ask(&Servers::new(vec![closed, closed])).await, Err(Problem::Unreachable));
        assert!(began.elapsed() < STAGGER, "{:?}", began.elapsed());
        let (silent, _) = server(|_| None).await;
        assert_eq!(ask(&Servers::new(vec![silent])).await, Err(Problem::Timeout));
    }

    #[tokio::test]
    async fn responses_with_a_wrong_id_are_ignored() {
        let (address, _) = server(|query| {
            let mut other = Message::from_vec(&found(&query)).expect("a message");
            other.metadata.id = other.metadata.id.wrapping_add(1);
            Some(other.to_vec().expect("a message"))
        })
        .await;
        assert_eq!(ask(&Servers::new(vec![address])).await, Err(Problem::Timeout));
    }
}
