//! Finds the user at the other end of a TCP connection on loopback.

use std::net::SocketAddr;

/// Returns the ID of the user that owns the client's socket. Only Linux tells it.
pub(crate) async fn user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let (client, server) = (as_listed(client)?, as_listed(server)?);
    let sockets = tokio::fs::read_to_string("/proc/net/tcp").await.ok()?;
    sockets.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, ESTABLISHED, _, _, _, user, ..] if local == client && remote == server => user.parse().ok(),
        _ => None,
    })
}

/// A closed socket is listed as root's, so no other state counts.
const ESTABLISHED: &str = "01";

/// Writes an address as `/proc/net/tcp` does.
fn as_listed(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}
