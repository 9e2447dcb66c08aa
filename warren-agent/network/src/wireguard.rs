//! The WireGuard overlay, which encrypts traffic between nodes. Uses the kernel's implementation if there is one,
//! otherwise a separate process of this program, which continues to run when the agent exits.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    os::unix::{net::UnixStream, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use defguard_boringtun::device::{DeviceConfig, DeviceHandle};
use defguard_wireguard_rs::{
    InterfaceConfiguration, Kernel, Userspace, WGApi, WireguardInterfaceApi, error::WireguardInterfaceError, key::Key,
    net::IpAddrMask, peer::Peer as WireGuardPeer,
};
use ipnet::IpNet;
use rustix::{
    io::Errno,
    net::sockopt::socket_peercred,
    process::{Signal, kill_process},
};
use warren_agent_host::disk;
use zeroize::Zeroizing;

use super::{Error, netlink::Netlink, peer::Peer};

const PORT: u16 = warren_spec::Overlay::WireGuard.port();
/// Bytes that WireGuard adds to a packet: outer IPv6 and UDP headers, its own header, and the authentication tag.
pub(super) const OVERHEAD: u32 = 80;
/// Seconds between packets to an idle peer, also while the agent is away. NAT forgets a mapping after as little as 30 s.
const KEEPALIVE: u16 = 15;
/// Prefix of the link's name, which is followed by the node's id. The name must be unique on the machine, because it
/// also names a socket that all network namespaces share.
const LINKS: &str = "wg-";
/// Characters of the node's id in the link's name. The kernel allows 15 characters in all.
const NODE_ID: usize = 12;

/// Reads the node's private key. Generates and stores one if there is none.
pub(super) fn key(directory: &Path) -> io::Result<Key> {
    let path = directory.join("wireguard.key");
    match fs::read_to_string(&path).map(Zeroizing::new) {
        Ok(text) => text.trim().parse().map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} has no valid WireGuard key", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let key = Key::generate();
            // The file is readable only by its owner.
            warren_durable::replace(&path, Zeroizing::new(key.to_string()).as_bytes())?;
            Ok(key)
        }
        Err(error) => Err(error),
    }
}

/// First argument that makes this program run as a link's encryption process.
pub const COMMAND: &str = "wireguard-device";
/// Timeout for the start of the encryption process.
const START: Duration = Duration::from_secs(5);

/// Returns the control socket of a link's encryption process. The process exits if the socket is removed.
fn socket(name: &str) -> PathBuf {
    Path::new("/var/run/wireguard").join(format!("{name}.sock"))
}

/// Returns the name of a node's link.
pub(super) fn link_name(node_id: &str) -> String {
    format!("{LINKS}{node_id:.NODE_ID$}")
}

/// Runs the encryption process of a link, until it is terminated or its socket is removed.
#[must_use]
pub fn device(name: &str) -> ExitCode {
    // A connected socket would keep its source address after the machine has lost that.
    match DeviceHandle::new(name, DeviceConfig { use_connected_socket: false, ..DeviceConfig::default() }) {
        Ok(mut device) => {
            device.wait();
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Starts the encryption process of a link and waits until it listens.
fn start_device(name: &str) -> io::Result<()> {
    let mut child = Command::new(std::env::current_exe()?)
        .args([COMMAND, name])
        .stdin(Stdio::null())
        // Signals from a terminal must not reach it.
        .process_group(0)
        .spawn()?;
    let deadline = Instant::now() + START;
    while !has_device(name) {
        if let Some(status) = child.try_wait()? {
            return Err(io::Error::other(format!("the userspace WireGuard process exited with {status}")));
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    let name = name.to_owned();
    thread::Builder::new().name("wireguard".to_owned()).spawn(move || {
        if let Ok(status) = child.wait() {
            tracing::warn!(link = name, %status, "the userspace WireGuard process has exited");
        }
    })?;
    Ok(())
}

/// Kills the encryption process of a link, if there is one, even if an earlier agent process started it.
fn end_device(name: &str) -> io::Result<()> {
    let path = socket(name);
    if let Ok(stream) = UnixStream::connect(&path) {
        let process = socket_peercred(&stream)?.pid;
        match kill_process(process, Signal::KILL) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    disk::removed(fs::remove_file(path))
}

type Interface = Arc<dyn WireguardInterfaceApi + Send + Sync>;

/// WireGuard tunnels between nodes, whose public keys are in the manager's tables.
pub(super) struct WireGuard {
    interface: Interface,
    is_userspace: bool,
    pub(super) name: String,
    pub(super) link: u32,
    own: Vec<IpAddr>,
}

impl std::fmt::Debug for WireGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WireGuard").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns the subnets of these peers, each with the MTU of its route.
fn routes(peers: &[Peer]) -> HashSet<(IpNet, Option<u32>)> {
    peers.iter().flat_map(|peer| peer.subnets.iter().map(|subnet| (*subnet, peer.mtu))).collect()
}

fn failed(error: WireguardInterfaceError) -> Error {
    Error::WireGuard(error.to_string())
}

/// Runs `work` on a thread for blocking work, because the library makes blocking system calls.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, WireguardInterfaceError> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())).map_err(failed)
}

/// Whether an encryption process serves a link.
fn has_device(name: &str) -> bool {
    UnixStream::connect(socket(name)).is_ok()
}

/// Returns the interface of a link that exists.
fn open(name: &str) -> Result<Interface, WireguardInterfaceError> {
    if has_device(name) {
        Ok(Arc::new(WGApi::<Userspace>::new(name)?))
    } else {
        Ok(Arc::new(WGApi::<Kernel>::new(name)?))
    }
}

/// Creates a link, in the kernel if possible. An encryption process that is already running is reused.
fn create_link(name: &str) -> Result<(), WireguardInterfaceError> {
    if !has_device(name)
        && let Err(error) = WGApi::<Kernel>::new(name)?.create_interface()
    {
        tracing::warn!(%error, "this kernel does not support WireGuard: using the slower userspace implementation");
        start_device(name)?;
    }
    Ok(())
}

/// Returns the public key of a link; `None` if it is not a WireGuard link, or has no key.
async fn public_key_of(name: String) -> Option<Key> {
    let found = run_blocking(move || open(&name)?.read_interface_data()).await.ok()?;
    Some(found.private_key?.public_key())
}

impl WireGuard {
    /// Removes a node's link, if it has one.
    pub(super) async fn remove(netlink: &Netlink, node_id: &str) -> Result<(), Error> {
        let name = link_name(node_id);
        end_device(&name).map_err(|source| Error::Io { action: format!("ending the process of {name}"), source })?;
        netlink.remove_link(&name).await
    }

    /// Removes the links that this machine has had under earlier node ids, which would keep the port. They have its `key`;
    /// other programs' links may have a name like theirs.
    pub(super) async fn remove_former(netlink: &Netlink, node_id: &str, key: &Key) -> Result<(), Error> {
        for (_, name, _) in netlink.links().await? {
            let Some(former_id) = name.strip_prefix(LINKS) else { continue };
            if name != link_name(node_id) && public_key_of(name.clone()).await == Some(key.public_key()) {
                Self::remove(netlink, former_id).await?;
            }
        }
        Ok(())
    }

    /// Creates the link. An existing one keeps its peers, with their sessions.
    /// `own` are the source addresses of the node's own traffic.
    pub(super) async fn create(
        netlink: &Netlink,
        node_id: &str,
        key: &Key,
        mtu: u32,
        own: Vec<IpAddr>,
    ) -> Result<Self, Error> {
        let name = link_name(node_id);
        let existing = netlink.link(&name).await?;
        let existing = existing.filter(|link| link.is_wireguard || has_device(&name));
        if existing.is_none() {
            Self::remove(netlink, node_id).await?;
            // The userspace implementation would share the port, and take the other program's packets.
            if UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))
                .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
            {
                return Err(Error::WireGuard(format!("another program uses {PORT}/udp: give that one another port")));
            }
        }
        let has_mtu = existing.is_some_and(|link| link.mtu == mtu);
        let (named, key) = (name.clone(), key.clone());
        let interface = run_blocking(move || {
            create_link(&named)?;
            let interface = open(&named)?;
            let found = interface.read_interface_data()?;
            let has_key = found.private_key.is_some_and(|found| found.public_key() == key.public_key());
            if !(has_mtu && has_key && found.listen_port == PORT) {
                interface.configure_interface(&InterfaceConfiguration {
                    name: named,
                    prvkey: key.to_string(),
                    addresses: Vec::new(),
                    port: PORT,
                    peers: Vec::new(),
                    mtu: Some(mtu),
                    fwmark: None,
                })?;
            }
            Ok(interface)
        });
        let interface = interface.await?;
        let is_userspace = has_device(&name);
        let link = netlink.set_up(&name).await?;
        Ok(Self { interface, is_userspace, name, link, own })
    }

    /// Gives the link exactly the `wanted` peers, and a route to each of their subnets. Packets from a peer must have a
    /// source address in its subnets. `before` are the peers of the last call. Routes that are left over lead nowhere.
    pub(super) async fn set_peers(&self, netlink: &Netlink, before: &[Peer], wanted: &[Peer]) -> Result<(), Error> {
        let interface = Arc::clone(&self.interface);
        let mut present = run_blocking(move || interface.read_interface_data()).await?.peers;
        let known: HashMap<_, _> = before.iter().map(|peer| (&peer.public_key, peer)).collect();

        let mut outcome = Ok(());
        for peer in wanted {
            let Some(key) = public(peer) else { continue };
            let found = present.remove(&key);
            let configured = configuration(key, peer, known.get(&peer.public_key).copied(), found.as_ref());
            outcome = outcome.and(self.configure(configured, found).await);
        }
        for key in present.into_keys() {
            let interface = Arc::clone(&self.interface);
            outcome = outcome.and(run_blocking(move || interface.remove_peer(&key)).await);
        }

        for (subnet, mtu) in &routes(wanted) - &routes(before) {
            let source = self.own.iter().copied().find(|own| own.is_ipv4() == subnet.network().is_ipv4());
            outcome = outcome.and(netlink.add_route_with_mtu(subnet, self.link, None, source, mtu).await);
        }
        outcome
    }

    /// Configures a peer, unless the link has `found` it to be so already.
    async fn configure(&self, peer: WireGuardPeer, found: Option<WireGuardPeer>) -> Result<(), Error> {
        let settings = |peer: &WireGuardPeer| {
            let subnets: HashSet<_> = peer.allowed_ips.iter().cloned().collect();
            (peer.endpoint, peer.persistent_keepalive_interval, subnets)
        };
        if found.as_ref().is_some_and(|found| settings(found) == settings(&peer)) {
            return Ok(());
        }
        // The userspace implementation panics at a change of a peer.
        let must_remove = found.is_some() && self.is_userspace;
        let interface = Arc::clone(&self.interface);
        run_blocking(move || {
            if must_remove {
                interface.remove_peer(&peer.public_key)?;
            }
            interface.configure_peer(&peer)
        })
        .await
    }
}

/// Returns a peer's configuration. It keeps the endpoint from which the link has last heard it, unless the directory has
/// another address for it than `before`.
fn configuration(key: Key, peer: &Peer, before: Option<&Peer>, found: Option<&WireGuardPeer>) -> WireGuardPeer {
    // `before` is missing after a restart, and after this node's own move. If the peer has moved at the same time, neither
    // would hear the other at its learned endpoint again.
    let may_have_moved = before.is_none_or(|before| before.address != peer.address);
    let listed = peer.address.map(|address| SocketAddr::new(address, PORT));
    let learned = found.and_then(|found| found.endpoint);
    WireGuardPeer {
        endpoint: if may_have_moved { listed.or(learned) } else { learned.or(listed) },
        persistent_keepalive_interval: Some(KEEPALIVE),
        allowed_ips: peer.subnets.iter().map(|subnet| IpAddrMask::new(subnet.network(), subnet.prefix_len())).collect(),
        ..WireGuardPeer::new(key)
    }
}

/// Parses a peer's public key. A peer without a valid one is not reached, rather than without encryption.
fn public(peer: &Peer) -> Option<Key> {
    peer.public_key.parse().map_err(|_| tracing::warn!(node = peer.node_id, "a node has no valid WireGuard key")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learned_endpoint_stays_only_if_the_peer_is_known_not_to_have_moved_or_is_behind_nat() {
        let at = |address: &str| Peer {
            node_id: "2".to_owned(),
            address: address.parse().ok(),
            subnets: Vec::new(),
            public_key: String::new(),
            mtu: None,
        };
        let (learned, listed) = ("192.0.2.1:40000", "192.0.2.9:51820");
        let found = WireGuardPeer { endpoint: learned.parse().ok(), ..WireGuardPeer::new(Key::generate()) };
        for (before, now, expected) in [
            (Some("192.0.2.9"), "192.0.2.9", learned),
            (Some("192.0.2.1"), "192.0.2.9", listed),
            (None, "192.0.2.9", listed),
            (None, "behind NAT", learned),
        ] {
            let configured = configuration(found.public_key.clone(), &at(now), before.map(at).as_ref(), Some(&found));
            assert_eq!(configured.endpoint, expected.parse().ok(), "from {before:?} to {now}");
        }
    }
}
