//! Tells the TCP probe which addresses belong to which service or workload.

mod local;

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use aya::{Pod, maps::MapError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_agent_ebpf::abi::tcp::{Address, Destination, NAME_LEN, Peer, mapped};

use super::{
    Error, Groups, Maps, describe,
    pinned::Hash,
    tcp::{PROBE, TcpMaps},
};

/// Names of services or workloads, by address.
pub type Owners = HashMap<IpAddr, String>;

/// Names of workloads, by the address and port of the host at which their engine publishes them.
pub type PublishedPorts = HashMap<SocketAddr, String>;

/// Names peers after the `owners` that a directory has, until `shutdown` is cancelled.
pub async fn follow_directory<T: Send + Sync + 'static>(
    maps: Arc<Maps>,
    directory: watch::Receiver<T>,
    owners: fn(&T) -> Owners,
    shutdown: CancellationToken,
) {
    let current = directory.clone();
    let owners = move |_: &Maps| (owners(&current.borrow()), PublishedPorts::new());
    shutdown.run_until_cancelled(follow(maps, directory, Duration::ZERO, owners)).await;
}

/// Names peers after the workloads of this host, each time that containers were `named`, until its sender is dropped.
/// Asks `elsewhere` for the addresses that no pod of this host has.
pub async fn follow_pods(
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
    named: watch::Receiver<PublishedPorts>,
    elsewhere: impl Fn() -> Owners + Clone + Send + 'static,
) {
    /// Each update reads files of every container, and many may start at once.
    const PAUSE: Duration = Duration::from_millis(500);
    let current = named.clone();
    let owners = move |maps: &Maps| {
        let ports = current.borrow().clone();
        let mut owners = elsewhere();
        for (address, name) in local::workloads(maps, &groups) {
            // Here, a pod has a substitute name without a namespace if its engine is not found, and its whole name if that
            // is generated and the pod is old.
            if owners.get(&address).is_none_or(|known| name.contains('/') && !name.starts_with(known)) {
                owners.insert(address, name);
            }
        }
        (owners, local::on_each_address(maps, &ports))
    };
    follow(maps, named, PAUSE, owners).await;
}

/// Publishes `owners` at once and after each change, with at least `pause` in between.
async fn follow<T>(
    maps: Arc<Maps>,
    mut changes: watch::Receiver<T>,
    pause: Duration,
    owners: impl Fn(&Maps) -> (Owners, PublishedPorts) + Clone + Send + 'static,
) {
    changes.mark_changed();
    while maps.is_up(PROBE.name) && changes.changed().await.is_ok() {
        let (maps, owners) = (Arc::clone(&maps), owners.clone());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || publish(&maps, &owners(&maps))).await {
            tracing::warn!(error = describe(&error), "some peers of TCP connections will not be named");
        }
        tokio::time::sleep(pause).await;
    }
}

/// Replaces the probe's directory.
fn publish(maps: &Maps, (owners, ports): &(Owners, PublishedPorts)) -> Result<(), Error> {
    let TcpMaps { directory, published, mut are_named, .. } = TcpMaps::open(maps.directory())?;
    let by_address = owners.iter().map(|(address, name)| (key(*address), peer(name)));
    replace(directory, by_address.collect()).map_err(Error::map("TCP_DIRECTORY"))?;
    let by_port =
        ports.iter().map(|(at, name)| (Destination { address: key(at.ip()), port: at.port().into() }, peer(name)));
    let replaced = replace(published, by_port.collect()).map_err(Error::map("TCP_PUBLISHED"));
    are_named.set(0, 1, 0).map_err(Error::map("TCP_NAMED")).and(replaced)
}

/// Gives a map exactly these entries, and leaves those alone that it has.
fn replace<K: Pod + Eq + std::hash::Hash>(
    mut map: Hash<K, Peer>,
    mut missing: HashMap<K, Peer>,
) -> Result<(), MapError> {
    for (key, listed) in map.iter().flatten().collect::<Vec<_>>() {
        match missing.get(&key) {
            None => map.remove(&key)?,
            Some(peer) if *peer == listed => _ = missing.remove(&key),
            Some(_) => {}
        }
    }
    missing.into_iter().try_for_each(|(key, peer)| map.insert(key, peer, 0))
}

fn key(address: IpAddr) -> Address {
    match address {
        IpAddr::V4(v4) => mapped(v4.to_bits().to_be()),
        IpAddr::V6(v6) => [96, 64, 32, 0].map(|shift| ((v6.to_bits() >> shift) as u32).to_be()),
    }
}

fn peer(name: &str) -> Peer {
    // FNV-1a: unlike the standard library's hash, it is the same in every build.
    let id =
        name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |id, byte| (id ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mut peer = Peer { id, used_ns: 0, name: [0; NAME_LEN] };
    peer.name.iter_mut().zip(name.bytes()).for_each(|(slot, byte)| *slot = byte);
    peer
}
