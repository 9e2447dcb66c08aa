//! Connections whose bytes are forwarded as they are: those to the port of a TCP ingress, and those whose TLS a container
//! terminates.

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rustix::net::sockopt;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
};
use warren_spec::CLIENT_WAIT;

use crate::{
    config::{Affinity, Route},
    endpoint::{Endpoint, Load},
    forward::{ATTEMPTS, Proxy},
    hash::Key,
    metrics::Connection,
    proxy_protocol::{self, Addresses},
    waiting::{Unserved, Waiter},
};

/// Size of the buffer of each direction in bytes.
const BUFFER: usize = 8 << 10;
/// How long the last bytes of a side that has reset its connection may take to be forwarded.
const LAST_BYTES: Duration = Duration::from_secs(1);

/// A connection that is forwarded as it is.
#[derive(Debug)]
pub(crate) struct Passthrough {
    pub(crate) stream: TcpStream,
    pub(crate) addresses: Addresses,
    /// The host in the client's TLS handshake, which may be empty. `None` for the port of a TCP ingress.
    pub(crate) host: Option<String>,
    /// What the client has sent so far.
    pub(crate) received: Vec<u8>,
    pub(crate) route: Arc<Route>,
}

impl Passthrough {
    /// Forwards the connection to a container until both sides have closed it. Like a WebSocket, it can be unused for
    /// any time, and outlives changes of the configuration.
    ///
    /// # Errors
    ///
    /// If the client is not allowed, no container can be reached, or one side ends the connection with an error.
    pub(crate) async fn forward(self, proxy: &Proxy, connection: &Arc<Connection>) -> io::Result<()> {
        let Self { mut stream, addresses, host, received, route } = self;
        let Addresses { client, destination } = addresses;
        let count = |service: &str, result| proxy.metrics.connected(service, result);
        if !route.policy.allows(client.ip()) {
            count(&route.service, "denied");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "this address is not allowed"));
        }
        let in_progress = connection.begin();
        let forwarded = async {
            let connected = connect(proxy, &route, client.ip()).await;
            let (mut container, endpoint, _load) = connected.inspect_err(|_| count(&route.service, "unreachable"))?;
            count(endpoint.service(), "forwarded");
            let log = proxy.config.get().access_log;
            log.connection(
                client.ip().to_canonical(),
                host.as_deref(),
                destination.port(),
                endpoint.service(),
                endpoint.name(),
            );
            let header = if route.sends_proxy_header { proxy_protocol::write(addresses) } else { Vec::new() };
            container.write_all(&[header, received].concat()).await?;
            relay(&mut stream, &mut container).await
        };
        tokio::select! {
            ended = forwarded => ended,
            () = in_progress.must_close() => Ok(()),
        }
    }
}

/// Forwards bytes in both directions until both sides have closed their connection. If it ends in any other way, even by
/// a crash, both get a reset: an aborted transfer must not look complete. As on a direct connection, a reset discards
/// what the receiver has no room for yet.
async fn relay(client: &mut TcpStream, container: &mut TcpStream) -> io::Result<()> {
    let linger =
        |streams: [&TcpStream; 2], time| streams.into_iter().try_for_each(|it| sockopt::set_socket_linger(it, time));
    linger([client, container], Some(Duration::ZERO))?;
    let ((from_client, to_client), (from_container, to_container)) = (client.split(), container.split());
    let is_reset = AtomicBool::new(false);
    tokio::try_join!(copy(from_client, to_container, &is_reset), copy(from_container, to_client, &is_reset))?;
    Ok(linger([client, container], None)?)
}

/// Forwards one direction. The kernel reports a reset only once: if a write has got it, the other direction reads the
/// remaining bytes and then an ordinary end, and learns of it by `is_reset`.
async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_reset: &AtomicBool) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 && is_reset.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if length == 0 {
            // Fails only after a reset, which the other direction then reads.
            let _ = to.shutdown().await;
            return Ok(());
        }
        if let Err(error) = to.write_all(&buffer[..length]).await {
            is_reset.store(true, Ordering::Relaxed);
            tokio::time::sleep(LAST_BYTES).await;
            return Err(error);
        }
    }
}

/// Connects to a container. If it cannot be reached, tries another one, or waits for one: nothing has been sent yet.
async fn connect(proxy: &Proxy, route: &Route, client: IpAddr) -> io::Result<(TcpStream, Arc<Endpoint>, Load)> {
    let unreachable = |why: Unserved| io::Error::new(io::ErrorKind::NotConnected, why.to_string());
    let affinity = Affinity { cookie: None, key: Key::of_client(client) };
    let target = route.target(affinity).ok_or_else(|| unreachable(Unserved::Unreachable))?;
    let (mut tried, end) = (Vec::new(), Instant::now() + CLIENT_WAIT);
    while tried.len() < ATTEMPTS {
        let (endpoint, load) = match route.pick(Some(target), &tried, affinity) {
            Some((_, endpoint, load)) => (Arc::clone(endpoint), load),
            None => {
                let waiter = Waiter { target, selection: route.policy.selection, affinity, tried: &tried, end };
                let found = proxy.metrics.waiting.for_container(&proxy.config, waiter).await.map_err(unreachable)?;
                (found.endpoint, found.load)
            }
        };
        match endpoint.connect().await {
            Ok(stream) => {
                endpoint.responded();
                return Ok((stream, endpoint, load));
            }
            Err(error) => proxy.log(endpoint.service(), Some(endpoint.address()), &error.to_string()),
        }
        tried.push(endpoint.address());
    }
    Err(unreachable(Unserved::Unreachable))
}
