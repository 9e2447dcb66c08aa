//! DNS test server whose response depends on the queried name, and a DNS client.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use crate::ExternalHost;

/// Transport protocol and IP version of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// UDP over IPv4.
    Udp4,
    /// UDP over IPv6.
    Udp6,
    /// TCP over IPv4.
    Tcp4,
    /// TCP over IPv6.
    Tcp6,
}

/// Result of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Response code of the answer.
    Code(u8),
    /// No response.
    Nothing,
}

/// DNS server on one port, over UDP and TCP, IPv4 and IPv6. The prefix of the queried name selects the response: `nx`
/// gives NXDOMAIN, `fail` SERVFAIL, `drop` no response, `second` a response from the second query on, `tardy` one after
/// 700 ms, `there` the address of the [`ExternalHost`], any other name NOERROR.
#[derive(Debug)]
pub struct DnsServer {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

const POLL: Duration = Duration::from_millis(50);

impl DnsServer {
    /// Starts the server, which runs until it is dropped.
    #[must_use]
    pub fn start(port: u16) -> Self {
        let (stop, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        // One socket per IP version: a dual-stack socket would answer IPv4 clients through IPv6 addresses.
        let v4: SocketAddr = ([127, 0, 0, 1], port).into();
        let v6: SocketAddr = (Ipv6Addr::LOCALHOST, port).into();
        let mut threads = Vec::new();
        for address in [v4, v6] {
            let udp = UdpSocket::bind(address).expect("a free port");
            udp.set_read_timeout(Some(POLL)).expect("a socket option");
            let (stopped, count) = (Arc::clone(&stop), Arc::clone(&answered));
            threads.push(std::thread::spawn(move || serve_udp(&udp, &stopped, &count)));
            let tcp = TcpListener::bind(address).expect("a free port");
            tcp.set_nonblocking(true).expect("a socket option");
            let (stopped, count) = (Arc::clone(&stop), Arc::clone(&answered));
            threads.push(std::thread::spawn(move || serve_tcp(&tcp, &stopped, &count)));
        }
        Self { stop, answered, threads }
    }

    /// Number of queries answered.
    #[must_use]
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::SeqCst)
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Builds the response to a query; `None` for no response. `seen` holds the `second` names queried so far.
fn respond(query: &[u8], seen: &mut Vec<Vec<u8>>) -> Option<Vec<u8>> {
    let label = &query[13..13 + usize::from(query[12])];
    let code = if label.starts_with(b"nx") {
        3
    } else if label.starts_with(b"fail") {
        2
    } else if label.starts_with(b"drop") {
        return None;
    } else if label.starts_with(b"second") && !seen.contains(&label.to_vec()) {
        seen.push(label.to_vec());
        return None;
    } else {
        0
    };
    let mut response = query.to_vec();
    response[2] = 0x81;
    response[3] = 0x80 | code;
    if label.starts_with(b"tardy") {
        std::thread::sleep(Duration::from_millis(700));
    } else if label.starts_with(b"there") {
        add_address(&mut response, ExternalHost::THERE.parse().ok()?)?;
    }
    Some(response)
}

/// Replaces what follows the question with an A record, if it asks for one.
fn add_address(response: &mut Vec<u8>, address: Ipv4Addr) -> Option<()> {
    const HEADER_LEN: usize = 12;
    const A_IN: [u8; 4] = [0, 1, 0, 1];
    let name_len = response[HEADER_LEN..].iter().position(|byte| *byte == 0)? + 1;
    if response[HEADER_LEN + name_len..].starts_with(&A_IN) {
        response.truncate(HEADER_LEN + name_len + A_IN.len());
        response[6..HEADER_LEN].copy_from_slice(&[0, 1, 0, 0, 0, 0]);
        // A pointer to the name; type and class; a TTL of 60 s and the length.
        response.extend([&[0xc0, HEADER_LEN as u8][..], &A_IN, &[0, 0, 0, 60, 0, 4], &address.octets()].concat());
    }
    Some(())
}

fn serve_udp(socket: &UdpSocket, stop: &AtomicBool, answered: &AtomicU64) {
    let mut seen = Vec::new();
    let mut buffer = [0; 1500];
    while !stop.load(Ordering::SeqCst) {
        let Ok((len, from)) = socket.recv_from(&mut buffer) else { continue };
        if len > 17
            && let Some(response) = respond(&buffer[..len], &mut seen)
        {
            answered.fetch_add(1, Ordering::SeqCst);
            let _ = socket.send_to(&response, from);
        }
    }
}

fn serve_tcp(listener: &TcpListener, stop: &AtomicBool, answered: &AtomicU64) {
    let mut seen = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let Ok((mut stream, _)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        let _ = stream.set_nonblocking(false);
        let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));
        let mut buffer = [0; 1500];
        let Ok(len) = stream.read(&mut buffer) else { continue };
        if len > 19
            && let Some(response) = respond(&buffer[2..len], &mut seen)
        {
            answered.fetch_add(1, Ordering::SeqCst);
            let mut framed = (response.len() as u16).to_be_bytes().to_vec();
            framed.extend(response);
            let _ = stream.write_all(&framed);
        }
    }
}

/// Encodes a query.
#[must_use]
pub fn query(id: u16, name: &str, qtype: u16) -> Vec<u8> {
    let mut message = id.to_be_bytes().to_vec();
    message.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
    message.push(0);
    message.extend(qtype.to_be_bytes());
    message.extend([0, 1]);
    message
}

/// Encodes a query for TCP, prefixed with its length.
#[must_use]
pub fn framed_query(id: u16, name: &str, qtype: u16) -> Vec<u8> {
    let message = query(id, name, qtype);
    let mut framed = (message.len() as u16).to_be_bytes().to_vec();
    framed.extend(message);
    framed
}

/// Client timeout for a response that does not come.
const MAX_WAIT: Duration = Duration::from_millis(400);
/// Client timeout for a response that comes, also on a busy machine.
const LONG_WAIT: Duration = Duration::from_secs(10);

/// Queries `name`. Over UDP it sends up to `tries` queries from one socket with one id, as resolvers do.
#[must_use]
pub fn ask(transport: Transport, port: u16, id: u16, name: &str, qtype: u16, tries: u32) -> Answer {
    let message = query(id, name, qtype);
    let mut buffer = [0; 1500];
    let last_wait = if name.starts_with("drop") { MAX_WAIT } else { LONG_WAIT };
    match transport {
        Transport::Udp4 | Transport::Udp6 => {
            let socket = udp(transport, port);
            for attempt in 1..=tries {
                let wait = if attempt == tries { last_wait } else { MAX_WAIT };
                socket.set_read_timeout(Some(wait)).expect("a socket option");
                socket.send(&message).expect("sends");
                if let Ok(len) = socket.recv(&mut buffer)
                    && len > 3
                {
                    return Answer::Code(buffer[3] & 15);
                }
            }
        }
        Transport::Tcp4 | Transport::Tcp6 => {
            let address: SocketAddr = match transport {
                Transport::Tcp4 => ([127, 0, 0, 1], port).into(),
                _ => (Ipv6Addr::LOCALHOST, port).into(),
            };
            let mut stream = TcpStream::connect(address).expect("connects");
            stream.set_read_timeout(Some(last_wait)).expect("a socket option");
            stream.write_all(&framed_query(id, name, qtype)).expect("sends");
            if let Ok(len) = stream.read(&mut buffer)
                && len > 5
            {
                return Answer::Code(buffer[5] & 15);
            }
        }
    }
    Answer::Nothing
}

fn udp(transport: Transport, port: u16) -> UdpSocket {
    let (from, to): (SocketAddr, SocketAddr) = match transport {
        Transport::Udp6 => ((Ipv6Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, port).into()),
        _ => (([127, 0, 0, 1], 0).into(), ([127, 0, 0, 1], port).into()),
    };
    let socket = UdpSocket::bind(from).expect("a socket");
    socket.connect(to).expect("connects");
    socket
}

/// Sends `count` queries to which the server does not respond, from one socket, without waiting.
pub fn send_unanswered_queries(port: u16, count: u16) {
    let socket = udp(Transport::Udp4, port);
    for id in 0..count {
        socket.send(&query(id, "drop.test", 1)).expect("sends");
    }
}

/// Part of a DNS message, for `printf`: one question, name.test, A, IN.
const QUESTION: &str = r"\000\001\000\000\000\000\000\000\004name\004test\000\000\001\000\001";

/// Returns a shell command that prints a DNS query for TCP: 27 bytes with the id 0x0102, after their length.
fn query_command() -> String {
    format!(r"printf '\000\033\001\002\001\000{QUESTION}'")
}

/// Shell script that sends one DNS query over TCP to a server that it starts itself, in its own network namespace. The
/// server responds if `answered` is set; otherwise it accepts the query and never responds.
#[must_use]
pub fn dns_query_script(port: u16, answered: bool) -> String {
    let query = query_command();
    let answer = format!(r"head -c 29 >/dev/null; printf '\000\033\001\002\201\200{QUESTION}'");
    let server = if answered {
        format!("echo \"{}\" >/tmp/s; nc -l -p {port} -e sh /tmp/s", answer.replace('\\', r"\\"))
    } else {
        // The FIFO keeps the input of `nc` open: at end of input it would close the connection, possibly before the
        // query arrives.
        format!("mkfifo /tmp/f; nc -l -p {port} <>/tmp/f >/dev/null")
    };
    // The connection is refused until the server listens.
    let client = format!("until {query} | nc 127.0.0.1 {port} >/dev/null; do sleep 0.1; done");
    format!("trap 'exit 0' TERM; ({server}) & ({client}) & while :; do sleep 0.05; done")
}

/// Returns a shell script that sends DNS queries over TCP to a server of this machine until it is stopped.
#[must_use]
pub fn repeated_dns_query_script(port: u16) -> String {
    let query = query_command();
    format!("trap 'exit 0' TERM; while :; do {query} | nc 127.0.0.1 {port} >/dev/null; sleep 0.2; done")
}
