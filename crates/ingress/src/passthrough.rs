//! Connections whose bytes are forwarded as they are: those to the port of a TCP ingress, and those whose TLS a container
//! terminates.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use tokio::{
    io::{AsyncWriteExt as _, copy_bidirectional},
    net::TcpStream,
};

use crate::{
    config::{Affinity, Route},
    endpoint::{Endpoint, Load},
    forward::{ATTEMPTS, Proxy},
    hash::Key,
    metrics::Connection,
    proxy_protocol,
};

/// A connection that is forwarded as it is.
#[derive(Debug)]
pub(crate) struct Passthrough {
    pub(crate) stream: TcpStream,
    pub(crate) client: SocketAddr,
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
        let Self { mut stream, client, host, received, route } = self;
        let count = |service, result| proxy.metrics.connected(service, result);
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
            log.connection(client.ip().to_canonical(), host.as_deref(), endpoint.service(), endpoint.name());
            let header =
                if route.sends_proxy_header { proxy_protocol::write(client, stream.local_addr()?) } else { Vec::new() };
            container.write_all(&[header, received].concat()).await?;
            copy_bidirectional(&mut stream, &mut container).await
        };
        tokio::select! {
            ended = forwarded => ended.map(drop),
            () = in_progress.given_up() => Ok(()),
        }
    }
}

/// Connects to a container. If it cannot be reached, tries another one: nothing has been sent yet.
async fn connect<'a>(
    proxy: &Proxy,
    route: &'a Route,
    client: IpAddr,
) -> io::Result<(TcpStream, &'a Arc<Endpoint>, Load)> {
    let affinity = Affinity { cookie: None, key: Key::of_client(client) };
    let (first, mut tried) = (route.target(affinity), Vec::new());
    while tried.len() < ATTEMPTS {
        let Some((target, endpoint, load)) = route.pick(first, &tried, affinity) else { break };
        match endpoint.connect().await {
            Ok(stream) => {
                endpoint.responded();
                return Ok((stream, endpoint, load));
            }
            Err(error) => proxy.log(&target.service, Some(endpoint.address()), &error.to_string()),
        }
        tried.push(endpoint.address());
    }
    Err(io::Error::new(io::ErrorKind::NotConnected, "no container of the service can be reached"))
}
