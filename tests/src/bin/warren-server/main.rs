//! HTTP server for tests that behaves like many applications: it listens after a delay, keeps
//! connections open, and exits immediately on SIGTERM, even while it answers a request.
//!
//! Environment variables: `PORT` (default: 8000), `DELAY_MS` before listening (default: 3000), `ADDRESS` (default:
//! 0.0.0.0), `RESETS` to reset connections instead of closing them. Responses contain `VERSION` and `SECRET`,
//! and the hostname in a header. Except for `/healthz`, a random `FAIL_PERCENT` of them have status 500, and each takes a
//! random time below `JITTER_MS`, in addition to `LATENCY_MS`. None fails within `FAIL_AFTER_MS` of the first.

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
    sync::OnceLock,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
};

static FIRST_REQUEST: OnceLock<Instant> = OnceLock::new();

fn setting(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// Returns a number below `limit`, or 0.
fn random(limit: u64) -> u64 {
    RandomState::new().hash_one(()).checked_rem(limit).unwrap_or(0)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    let mut end = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = end.recv() => Ok(()),
        served = serve() => served,
    }
}

async fn serve() -> std::io::Result<()> {
    let delay = setting("DELAY_MS", "3000").parse().map_err(std::io::Error::other)?;
    tokio::time::sleep(Duration::from_millis(delay)).await;
    let listener = TcpListener::bind(format!("{}:{}", setting("ADDRESS", "0.0.0.0"), setting("PORT", "8000"))).await?;
    let body = format!("version={} {}", setting("VERSION", "0"), setting("SECRET", ""));
    let body = format!("{}\n", body.trim_end());
    let resets = env::var_os("RESETS").is_some();
    loop {
        let (client, _) = listener.accept().await?;
        if resets {
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO))?;
        }
        let body = body.clone();
        // A client that disconnects is not an error.
        tokio::spawn(async move { answer(client, &body).await.ok() });
    }
}

/// Answers requests until the client closes the connection or sends `Connection: close`.
async fn answer(client: TcpStream, body: &str) -> std::io::Result<()> {
    let (mut client, hostname) = (BufReader::new(client), setting("HOSTNAME", ""));
    let number = |name| setting(name, "0").parse::<u64>().map_err(std::io::Error::other);
    let (fail_percent, jitter_ms) = (number("FAIL_PERCENT")?, number("JITTER_MS")?);
    let (latency_ms, fail_after) = (number("LATENCY_MS")?, Duration::from_millis(number("FAIL_AFTER_MS")?));
    loop {
        let (mut head, mut line) = (String::new(), String::new());
        while line != "\r\n" {
            line.clear();
            if client.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            head.push_str(&line.to_ascii_lowercase());
        }
        let is_check = head.starts_with("get /healthz ");
        if !is_check && latency_ms + jitter_ms > 0 {
            tokio::time::sleep(Duration::from_millis(latency_ms + random(jitter_ms))).await;
        }
        let may_fail = !is_check && FIRST_REQUEST.get_or_init(Instant::now).elapsed() >= fail_after;
        let status = if may_fail && random(100) < fail_percent { "500 Internal Server Error" } else { "200 OK" };
        let closes = head.contains("connection: close");
        let connection = if closes { "close" } else { "keep-alive" };
        let headers = format!("Hostname: {hostname}\r\nContent-Length: {}\r\nConnection: {connection}", body.len());
        let answer = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}");
        client.get_mut().write_all(answer.as_bytes()).await?;
        if closes {
            return Ok(());
        }
    }
}
