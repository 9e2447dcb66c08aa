//! Every service of the demo shop in ui/tests/shop: an HTTP server that calls others by name, each time with a new look-up
//! and a new connection.
//!
//! | variable | meaning |
//! |---|---|
//! | `PORT` | port to listen on; default: 8080 |
//! | `NEEDS` | calls without which a request fails, as `HOST:PORT=PERCENT` of the requests, separated by spaces |
//! | `USES` | calls whose failure is only logged |
//! | `WORK_MS`, `STOP_MS` | mean time that a request takes by itself, and from SIGTERM to the exit |
//! | `MEMORY_MIB` | memory to occupy |

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
    hint::black_box,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

struct Behaviour {
    calls: Vec<Call>,
    work_ms: u16,
}

struct Call {
    address: String,
    percent: f64,
    is_needed: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let mut end = signal(SignalKind::terminate())?;
    let calls = calls("NEEDS", true)?.into_iter().chain(calls("USES", false)?).collect();
    let behaviour = Arc::new(Behaviour { calls, work_ms: number("WORK_MS", 0)? });
    let _memory = black_box(vec![1u8; usize::from(number("MEMORY_MIB", 0)?) << 20]);
    let listener = TcpListener::bind(("::", number("PORT", 8080)?)).await?;
    println!("INFO listening on {}", listener.local_addr()?);
    loop {
        let (client, _) = tokio::select! {
            _ = end.recv() => break,
            accepted = listener.accept() => accepted?,
        };
        let behaviour = Arc::clone(&behaviour);
        // A client that disconnects is not an error.
        tokio::spawn(async move { behaviour.answer(client).await.ok() });
    }
    println!("INFO shutting down");
    sleep(around(number("STOP_MS", 0)?)).await;
    Ok(())
}

impl Behaviour {
    /// Answers one request.
    async fn answer(&self, mut client: TcpStream) -> io::Result<()> {
        let mut head = BufReader::new(&mut client).lines();
        let Some(request) = head.next_line().await? else { return Ok(()) };
        while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        let (path, began, mut status) = (request.split(' ').nth(1).unwrap_or("/"), Instant::now(), "200 OK");
        for call in self.calls.iter().filter(|call| random() * 100.0 < call.percent) {
            if let Err(error) = timeout(CALL_TIMEOUT, call.get(path)).await.unwrap_or_else(|late| Err(late.into())) {
                eprintln!("{} {}: {error}", if call.is_needed { "ERROR" } else { "WARN" }, call.address);
                if call.is_needed {
                    status = "500 Internal Server Error";
                }
            }
        }
        sleep(around(self.work_ms)).await;
        println!("INFO GET {path} {status:.3} {} ms", began.elapsed().as_millis());
        let body = ".".repeat((random() * 4096.0) as usize);
        let response =
            format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
        client.write_all(response.as_bytes()).await
    }
}

impl Call {
    async fn get(&self, path: &str) -> io::Result<()> {
        let mut server = TcpStream::connect(self.address.as_str()).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.address);
        server.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        server.read_to_string(&mut response).await?;
        match response.lines().next() {
            Some("HTTP/1.1 200 OK") => Ok(()),
            other => Err(io::Error::other(other.unwrap_or("no response"))),
        }
    }
}

fn number(variable: &str, default: u16) -> io::Result<u16> {
    let parsed = env::var(variable).map_or(Ok(default), |text| text.parse());
    parsed.map_err(|error| io::Error::other(format!("{variable}: {error}")))
}

fn calls(variable: &str, is_needed: bool) -> io::Result<Vec<Call>> {
    let parse = |text: &str| {
        let (address, percent) = text.split_once('=')?;
        Some(Call { address: address.to_owned(), percent: percent.parse().ok()?, is_needed })
    };
    let calls: Option<Vec<Call>> = env::var(variable).unwrap_or_default().split_whitespace().map(parse).collect();
    calls.ok_or_else(|| io::Error::other(format!("{variable}: expected HOST:PORT=PERCENT")))
}

/// Returns a number from 0 up to, but not including, 1.
fn random() -> f64 {
    f64::from(RandomState::new().hash_one(()) as u32) / 2f64.powi(32)
}

/// Returns a time with this mean: half of it is fixed, the rest exponentially distributed.
fn around(mean_ms: u16) -> Duration {
    Duration::from_millis(mean_ms.into()).mul_f64((1.0 - (1.0 - random()).ln()) / 2.0)
}
