//! Raft messages and gRPC over turmoil's simulated TCP.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    time::Instant,
};
use tonic::transport::{Channel, Endpoint, Uri, server::Connected};
use turmoil::net::{TcpListener, TcpStream};
use warren_raft::{Node, Transport, TransportError};

/// Ports for Raft messages and for the API.
const RAFT_PORT: u16 = 7444;
const API_PORT: u16 = 7443;

/// Sends each Raft message over a connection of its own. All of them share the manager's uplink.
#[derive(Debug)]
pub(crate) struct Wires {
    bytes_per_second: f64,
    /// When the uplink's queue will be empty. A message stays in it even if its sender gives up.
    free_at: Mutex<Instant>,
}

impl Wires {
    /// Returns an uplink of 2 Mbit/s for every third seed, and of 1 Gbit/s for the others.
    pub(crate) fn of_seed(seed: u64) -> Self {
        let bits_per_second = if seed.is_multiple_of(3) { 2e6 } else { 1e9 };
        Self { bytes_per_second: bits_per_second / 8.0, free_at: Mutex::new(Instant::now()) }
    }

    /// Queues a message, and returns the time until it has left.
    fn enqueue(&self, bytes: usize) -> Duration {
        let mut free_at = self.free_at.lock();
        *free_at = Instant::now().max(*free_at) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        *free_at - Instant::now()
    }
}

async fn exchange(address: &str, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((address, RAFT_PORT)).await?;
    write_frame(&mut stream, message).await?;
    read_frame(&mut stream).await
}

async fn write_frame(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    stream.write_u32(bytes.len() as u32).await?;
    stream.write_all(bytes).await
}

async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let len = stream.read_u32().await?;
    let mut bytes = vec![0; len as usize];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

impl Transport for Wires {
    fn call<'a>(
        &'a self,
        _recipient: Option<u64>,
        address: &'a str,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(async move {
            let sent = async {
                tokio::time::sleep(self.enqueue(message.len())).await;
                exchange(address, &message).await
            };
            let answer = tokio::time::timeout(time_limit, sent).await;
            let answer = answer.map_err(|_| TransportError("no answer".to_owned()))?;
            answer.map_err(|error| TransportError(error.to_string()))
        })
    }

    /// turmoil also refuses connections across a partition, like a firewall that rejects them while the leader lives.
    fn is_refused<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { TcpStream::connect((address, RAFT_PORT)).await.is_err() })
    }
}

/// Handles Raft messages of other managers.
pub(crate) async fn serve_raft(raft: Node) -> io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", RAFT_PORT)).await?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        let raft = raft.clone();
        tokio::spawn(async move {
            let Ok(message) = read_frame(&mut stream).await else { return };
            if let Ok(answer) = raft.handle(&message).await {
                // The sender may have disconnected.
                let _ = write_frame(&mut stream, &answer).await;
            }
        });
    }
}

/// Adapts a simulated TCP connection for tonic.
#[derive(Debug)]
pub(crate) struct Wire(TcpStream);

impl Connected for Wire {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Accepts connections to a manager's API.
pub(crate) async fn incoming() -> io::Result<tokio_stream::wrappers::ReceiverStream<io::Result<Wire>>> {
    let listener = TcpListener::bind(("0.0.0.0", API_PORT)).await?;
    let (sender, receiver) = tokio::sync::mpsc::channel(16);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if sender.send(Ok(Wire(stream))).await.is_err() {
                return;
            }
        }
    });
    Ok(tokio_stream::wrappers::ReceiverStream::new(receiver))
}

/// Connect timeout, HTTP/2 keep-alive interval and keep-alive timeout.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Connects to a manager's API.
pub(crate) async fn connect(manager: &str) -> Result<Channel, tonic::transport::Error> {
    let address = manager.to_owned();
    let endpoint = Endpoint::from_shared(format!("http://{manager}:{API_PORT}"))?
        .connect_timeout(MAX_WAIT)
        .http2_keep_alive_interval(MAX_WAIT)
        .keep_alive_timeout(MAX_WAIT)
        .keep_alive_while_idle(true);
    let connector = tower::service_fn(move |_: Uri| {
        let address = address.clone();
        async move { TcpStream::connect((address.as_str(), API_PORT)).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await
}
