//! Tells the TCP probe which addresses belong to which service or workload.

mod local;

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use aya::{Pod, maps::MapError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_agent_ebpf::abi::tcp::{Address, Destination, NAME_LEN, Peer, mapped};

use super::{
    Error, Groups, Maps, describe,
    pinned::Hash,
    tcp::{PROBE, TcpMaps},
};
use crate::directory::{self, Tables};

/// Names of services or workloads, by address.
type Owners = HashMap<IpAddr, String>;

/// Names of workloads, by the address and port of the host at which their engine publishes them.
pub(crate) type PublishedPorts = HashMap<SocketAddr, String>;

/// Names peers after the cluster's services, until `shutdown` is cancelled.
pub(crate) async fn follow_directory(maps: Arc<Maps>, tables: watch::Receiver<Tables>, shutdown: CancellationToken) {
    let current = tables.clone();
    shutdown
        .run_until_cancelled(follow(maps, tables, Duration::ZERO, move |_| {
            (services(&current.borrow()), PublishedPorts::new())
        }))
        .await;
}

/// Names peers after the workloads of this host, each time that containers were `named`, until its sender is dropped.
pub(crate) async fn follow_containers(
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
    named: watch::Receiver<PublishedPorts>,
) {
    /// Each update reads files of every container, and many may start at once.
    const PAUSE: Duration = Duration::from_millis(500);
    let current = named.clone();
    let owners = move |maps: &Maps| {
        let ports = current.borrow().clone();
        (local::workloads(maps, &groups), local::on_each_address(maps, &ports))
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

/// Returns the virtual addresses of services and the addresses of their containers. Containers in the host's network
/// have none of their own.
fn services(tables: &Tables) -> Owners {
    let cluster = tables.addressing.as_ref().map_or(&[][..], |addressing| &addressing.cluster);
    let mut owners = Owners::new();
    for service in tables.services.values() {
        let addresses = service.virtual_addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
        let addresses = addresses.chain(service.endpoints.iter().flat_map(directory::addresses));
        let own = addresses.filter(|address| cluster.iter().any(|network| network.contains(address)));
        owners.extend(own.map(|address| (address, service.name.clone())));
    }
    owners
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

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::directory::Addressing;

    #[test]
    fn a_service_in_the_host_network_does_not_own_the_address_of_its_node() {
        let endpoint = |address: &str| v1::Endpoint { addresses: vec![address.to_owned()], ..Default::default() };
        let web = v1::ServiceEntry {
            name: "web".to_owned(),
            virtual_addresses: vec!["10.96.0.1".to_owned()],
            endpoints: vec![endpoint("10.128.0.2"), endpoint("192.0.2.1")],
            ..Default::default()
        };
        let addressing = Addressing { cluster: vec!["10.0.0.0/8".parse().expect("valid")], ..Default::default() };
        let tables =
            Tables { addressing: Some(addressing), services: [("1".to_owned(), web)].into(), ..Default::default() };
        let expected = [[10, 96, 0, 1], [10, 128, 0, 2]].map(|address: [u8; 4]| (address.into(), "web".to_owned()));
        assert_eq!(services(&tables), Owners::from(expected));
    }
}
