//! The ingress with real connections, in front of servers that echo what they receive.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    process::Stdio,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use client::trusting;
use opentelemetry_proto::tonic::{common::v1::any_value::Value, trace::v1::ScopeSpans};
use prost::Message as _;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::TlsConnector;
use warren_ingress::control::call;
use warren_proto::v1;
use world::{World, service, start};

mod access;
mod balancing;
mod client;
mod deployments;
mod failures;
mod gateway_api;
mod http2;
mod maintenance;
mod messages;
mod observability;
mod passthrough;
mod rules;
mod spellings;
mod tcp;
mod waking;
mod world;

/// Timeout for what should happen at once. The ingress closes some connections after ten seconds in any case.
const SOON: Duration = Duration::from_secs(9);
/// Timeout for conditions.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// Held by tests with a mirror: all ingresses of a process share the limit for copies.
static MIRRORING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

impl World {
    /// Sends bytes, and returns what comes back until the connection is closed.
    async fn send(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.http).await.expect("it listens");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        tokio::time::timeout(SOON, read).await.expect("it closes the connection").expect("read");
        String::from_utf8_lossy(&answer).into_owned()
    }
}

/// Waits until a condition holds.
async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(MAX_WAIT, waiting).await.expect(what);
}

/// Waits until a metric has this value, with this label if it has several series.
async fn until_value(world: &World, metric: &str, label: Option<(&str, &str)>, value: v1::series::Value) {
    let is_sought = |series: &v1::Series| {
        series.metric == metric
            && label.is_none_or(|(name, text)| series.labels[name] == text)
            && series.value.as_ref() == Some(&value)
    };
    until(metric, async || {
        let report = call(&world.control, &v1::IngressControl::default()).await.expect("it answers");
        report.series.iter().any(is_sought)
    })
    .await;
}

/// Reads the head of a request or response.
async fn head(stream: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    Some(String::from_utf8_lossy(&head).into_owned())
}

/// Starts a server that answers each request with its head. It closes every connection after `per_connection` requests,
/// without announcing it. Returns its address and the number of its connections.
async fn echo(address: &str, per_connection: usize) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = tokio::net::TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let connections = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                for _ in 0..per_connection {
                    let Some(head) = head(&mut stream).await else { return };
                    let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}", head.len());
                    if stream.write_all(answer.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (address, connections)
}

const GET: &str = "GET / HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n\r\n";

/// Starts a server that reads the head of each request and sends an answer, or nothing, and closes the connection.
async fn closing(answer: &'static str) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let requests = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            if head(&mut stream).await.is_some() {
                count.fetch_add(1, Ordering::Relaxed);
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        }
    });
    (address, requests)
}

/// Starts a server that answers each request with `answer`, after it has received `until`. Returns its address and what
/// it has received.
async fn scripted(address: &str, until: &'static str, answer: String) -> (SocketAddr, Arc<Mutex<String>>) {
    let listener = tokio::net::TcpListener::bind(address).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let received = Arc::<Mutex<String>>::default();
    let all = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (all, answer) = (Arc::clone(&all), answer.clone());
            tokio::spawn(async move {
                let mut request = String::new();
                while !request.ends_with(until) {
                    let Ok(byte) = stream.read_u8().await else { return };
                    request.push(char::from(byte));
                    all.lock().expect("no panic").push(char::from(byte));
                }
                let _ = stream.write_all(answer.as_bytes()).await;
            });
        }
    });
    (address, received)
}

/// Returns an ingress that forwards requests for a host and path to this port of the service `web`.
fn ingress(host: &str, path: &str, server: SocketAddr) -> v1::IngressSpec {
    let backend = v1::IngressBackend { service_name: "web".to_owned(), port: server.port().into(), weight: None };
    let path = v1::IngressPath { path: path.to_owned(), backend: Some(backend), ..Default::default() };
    let rule = v1::IngressRule { host: host.to_owned(), paths: vec![path] };
    v1::IngressSpec { name: host.to_owned(), rules: vec![rule], ..Default::default() }
}
