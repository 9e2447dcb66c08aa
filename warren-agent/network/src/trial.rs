//! Tries the port of an overlay that is not in use yet. All nodes do so at the same time: each sends datagrams the way that
//! the overlay would, and reports from whom it has got none.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    net::UdpSocket,
    time::{Instant, interval, sleep_until},
};
use warren_proto::v1;
use warren_spec::Overlay;

use crate::{Network, host, peer, peer::Peer};

const TIMEOUT: Duration = Duration::from_secs(5);
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node goes on sending after it has heard all others, which may have begun later.
const LINGER: Duration = Duration::from_secs(1);

impl Network {
    /// Tries an overlay's port with the other nodes.
    pub async fn try_overlay(&self, request: &v1::OverlayTrialRequest) -> v1::OverlayTrial {
        let mut trial = v1::OverlayTrial { wireguard_public_key: self.public_key(), ..Default::default() };
        let Some(overlay) = request.overlay().chosen() else {
            return v1::OverlayTrial { error: "does not know this overlay".to_owned(), ..trial };
        };
        let tables = self.0.directory.tables().borrow().clone();
        let own_id = tables.own_entry().map_or("", |own| &own.id);
        let peers = peer::peers(&tables, overlay, &BTreeSet::new());
        if peers.is_empty() {
            return trial;
        }
        match exchange(overlay, &request.token, own_id, &peers).await {
            Ok(unheard) => trial.unheard = unheard,
            Err(error) => trial.error = format!("cannot use {}/udp: {error}", overlay.port()),
        }
        trial
    }
}

/// Returns the ids of the peers that were not heard.
async fn exchange(overlay: Overlay, token: &str, own_id: &str, peers: &[Peer]) -> io::Result<Vec<String>> {
    let any: IpAddr = if host::has_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let listener = UdpSocket::bind((any, overlay.port())).await?;
    // VXLAN sends from other ports, so no firewall lets its packets in as replies.
    let other_port = UdpSocket::bind((any, 0)).await?;
    let sender = if overlay == Overlay::Vxlan { &other_port } else { &listener };

    let listed = |peer: &Peer| peer.address.map(|address| SocketAddr::new(address, overlay.port()));
    let mut endpoints: BTreeMap<&str, _> = peers.iter().map(|peer| (peer.node_id.as_str(), listed(peer))).collect();
    let mut unheard: BTreeSet<&str> = endpoints.keys().copied().collect();
    let greeting = format!("{token}{own_id}");
    let (mut end, mut ticks, mut buffer) = (Instant::now() + TIMEOUT, interval(SEND_INTERVAL), [0; 256]);
    loop {
        tokio::select! {
            () = sleep_until(end) => return Ok(unheard.into_iter().map(str::to_owned).collect()),
            _ = ticks.tick() => {
                for endpoint in endpoints.values().flatten() {
                    // The peer reports what does not arrive.
                    let _ = sender.send_to(greeting.as_bytes(), endpoint).await;
                }
            }
            received = listener.recv_from(&mut buffer) => {
                let (length, source) = received?;
                let datagram = String::from_utf8_lossy(&buffer[..length]);
                let Some(id) = datagram.strip_prefix(token) else { continue };
                let Some(endpoint) = endpoints.get_mut(id) else { continue };
                match overlay {
                    Overlay::WireGuard => *endpoint = Some(source),
                    // Nodes drop VXLAN from other addresses than the listed ones, as from NAT.
                    Overlay::Vxlan if endpoint.map(|at| at.ip()) != Some(source.ip().to_canonical()) => continue,
                    Overlay::Vxlan => {}
                }
                if unheard.remove(id) && unheard.is_empty() {
                    end = Instant::now() + LINGER;
                }
            }
        }
    }
}
