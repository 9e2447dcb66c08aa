use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::world::run;

/// Timeout for a connection or a response.
const MAX_WAIT: Duration = Duration::from_secs(5);
/// Number of answers after which clients use [`LONG_PAUSE`]. Each new connection
/// occupies a local port for a minute, and all clients of a machine share the ports.
const MANY: usize = 25_000;
const LONG_PAUSE: Duration = Duration::from_millis(20);
/// How long a client uses the addresses that a name resolved to.
const TTL: Duration = Duration::from_secs(5);

/// Where clients send their requests.
#[derive(Clone, Debug)]
pub enum Target {
    /// An address.
    Address(SocketAddr),
    /// A name that the node's DNS resolver answers, and a port. Requests rotate over the resolved addresses until they
    /// expire.
    Name(String, u16),
}

impl Target {
    fn resolve(&self) -> Vec<SocketAddr> {
        match self {
            Self::Address(address) => vec![*address],
            Self::Name(name, port) => {
                let found = run("dig", &["+short", "+tries=3", "+time=1", "@169.254.1.1", name]);
                let addresses = found.stdout.lines().filter_map(|line| line.parse::<IpAddr>().ok());
                addresses.map(|address| SocketAddr::new(address, *port)).collect()
            }
        }
    }
}

#[derive(Debug, Default)]
struct Counts {
    answered: usize,
    /// Requests that were sent again because their kept connection had been closed.
    repeated: usize,
    failed: BTreeMap<String, usize>,
    answers: BTreeMap<String, usize>,
    last_answer: String,
}

/// HTTP clients that send requests one after the other until they are stopped.
#[derive(Debug)]
pub struct Requests {
    end: Arc<AtomicBool>,
    counts: Arc<Mutex<Counts>>,
    clients: Vec<JoinHandle<()>>,
}

/// Result of a series of requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Number of requests sent.
    pub requests: usize,
    /// Number of successful responses by body.
    pub answers: BTreeMap<String, usize>,
    /// Number of failed requests by error.
    pub failed: BTreeMap<String, usize>,
    /// Number of requests that were sent again because their kept connection had been closed.
    pub repeated: usize,
}

impl Requests {
    /// Starts `clients` clients, which pause between requests. With `keep_alive` each client keeps its connection, and
    /// retries a request whose connection was closed before any part of the response arrived, as HTTP clients do (RFC
    /// 9112, 9.3.1).
    #[must_use]
    pub fn start(target: &Target, keep_alive: bool, clients: usize, pause: Duration) -> Self {
        Self::start_waiting(target, keep_alive, clients, pause, MAX_WAIT)
    }

    /// Like [`Self::start`], with another timeout for a connection or a response.
    #[must_use]
    pub fn start_waiting(
        target: &Target,
        keep_alive: bool,
        clients: usize,
        pause: Duration,
        max_wait: Duration,
    ) -> Self {
        let (end, counts) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Counts::default())));
        let client = |number| {
            let (end, counts, target) = (Arc::clone(&end), Arc::clone(&counts), target.clone());
            std::thread::spawn(move || {
                let mut client = Client {
                    target,
                    keep_alive,
                    max_wait,
                    kept: None,
                    known: Vec::new(),
                    known_at: None,
                    turn: number,
                };
                while !end.load(Ordering::Relaxed) {
                    let answer = client.ask();
                    let mut counts = counts.lock();
                    match answer {
                        Ok((answer, repeated)) => {
                            counts.answered += 1;
                            counts.repeated += usize::from(repeated);
                            *counts.answers.entry(answer.clone()).or_default() += 1;
                            counts.last_answer = answer;
                        }
                        Err(why) => *counts.failed.entry(why).or_default() += 1,
                    }
                    let pause = if counts.answered < MANY { pause } else { LONG_PAUSE };
                    drop(counts);
                    std::thread::sleep(pause);
                }
            })
        };
        let clients = (0..clients).map(client).collect();
        Self { end, counts, clients }
    }

    fn counts(&self) -> parking_lot::MutexGuard<'_, Counts> {
        self.counts.lock()
    }

    /// Number of requests answered so far.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.counts().answered
    }

    /// Number of requests that failed so far.
    #[must_use]
    pub fn failures(&self) -> usize {
        self.counts().failed.values().sum()
    }

    /// Body of the latest response.
    #[must_use]
    pub fn last_answer(&self) -> String {
        self.counts().last_answer.clone()
    }

    /// Stops the clients after their current requests.
    ///
    /// # Panics
    ///
    /// When a client has panicked.
    #[must_use]
    pub fn stop(mut self) -> Outcome {
        self.end.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("the client did not panic");
        }
        let counts = self.counts();
        let (answers, failed, repeated) = (counts.answers.clone(), counts.failed.clone(), counts.repeated);
        Outcome { requests: counts.answered + failed.values().sum::<usize>(), answers, failed, repeated }
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.end.store(true, Ordering::Relaxed);
    }
}

struct Client {
    target: Target,
    keep_alive: bool,
    max_wait: Duration,
    kept: Option<BufReader<TcpStream>>,
    known: Vec<SocketAddr>,
    known_at: Option<Instant>,
    turn: usize,
}

impl Client {
    fn address(&mut self) -> Result<SocketAddr, String> {
        if self.known_at.is_none_or(|at| at.elapsed() >= TTL) {
            (self.known, self.known_at) = (self.target.resolve(), Some(Instant::now()));
        }
        self.turn += 1;
        let at = self.turn.checked_rem(self.known.len()).ok_or("no address")?;
        Ok(self.known[at])
    }

    /// Sends a request; returns the response body, and whether the request was sent twice.
    fn ask(&mut self) -> Result<(String, bool), String> {
        let mut repeated = false;
        if let Some(mut kept) = self.kept.take() {
            match exchange(&mut kept, true) {
                Ok(answer) => {
                    self.kept = Some(kept);
                    return Ok((answer, false));
                }
                Err(Lost::Closed(_)) => repeated = true,
                Err(Lost::Midway(why)) => return Err(why),
            }
        }
        let address = self.address()?;
        let stream =
            TcpStream::connect_timeout(&address, self.max_wait).map_err(|error| format!("connecting: {error}"))?;
        stream.set_read_timeout(Some(self.max_wait)).map_err(|error| error.to_string())?;
        let mut stream = BufReader::new(stream);
        let answer = exchange(&mut stream, self.keep_alive).map_err(|(Lost::Closed(why) | Lost::Midway(why))| why)?;
        self.kept = self.keep_alive.then_some(stream);
        Ok((answer, repeated))
    }
}

/// Why a request got no response.
enum Lost {
    /// The connection failed before any part of the response arrived.
    Closed(String),
    /// The response was incomplete or not a 200.
    Midway(String),
}

fn exchange(stream: &mut BufReader<TcpStream>, keep_alive: bool) -> Result<String, Lost> {
    let closed = |what: &str| {
        let what = what.to_owned();
        move |error: io::Error| Lost::Closed(format!("{what}: {}", error.kind()))
    };
    let connection = if keep_alive { "keep-alive" } else { "close" };
    let request = format!("GET / HTTP/1.1\r\nHost: test\r\nConnection: {connection}\r\n\r\n");
    stream.get_mut().write_all(request.as_bytes()).map_err(closed("sending"))?;
    let (mut status, mut length) = (String::new(), 0);
    if stream.read_line(&mut status).map_err(closed("waiting"))? == 0 {
        return Err(Lost::Closed("closed before the answer".to_owned()));
    }
    let midway = |error: io::Error| Lost::Midway(format!("in the middle of the answer: {}", error.kind()));
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line).map_err(midway)? == 0 {
            return Err(Lost::Midway("closed in the middle of the answer".to_owned()));
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap_or(0);
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).map_err(midway)?;
    if !status.contains(" 200 ") {
        return Err(Lost::Midway(status.trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&body).trim().to_owned())
}
