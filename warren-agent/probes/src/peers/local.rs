//! Finds the addresses of other engines' containers in `/proc`, which needs neither capabilities nor an engine's API.

use std::{
    collections::HashSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
};

use parking_lot::Mutex;
use warren_agent_ebpf::abi::{container::state, group};

use super::{Owners, PublishedPorts};
use crate::{Groups, Maps};

/// Returns the addresses of this host's workloads, which are named `NAMESPACE/WORKLOAD` or `WORKLOAD`.
pub(super) fn workloads(maps: &Maps, groups: &Mutex<Groups>) -> Owners {
    let addresses = |pid| addresses_of(&maps.options().host.process(pid));
    let name = |number| {
        let groups = groups.lock();
        let labels = groups.labels(groups.resolve(number).filter(|number| *number >= group::FIRST_ASSIGNED)?);
        // The containers of a pod share its addresses.
        let parts = labels.into_iter().filter(|(label, _)| *label != "container").map(|(_, value)| value);
        Some(parts.collect::<Vec<_>>().join("/"))
    };
    let containers: Vec<_> = maps.written().containers.iter().flatten().collect();
    let running = containers.iter().filter(|(_, container)| container.state != state::EXITED);
    let claims = running.filter_map(|(cgroup, it)| Some((name(maps.group(*cgroup)?)?, addresses(it.init_tgid))));
    exclusive(claims, addresses(1))
}

/// Lists the ports that are published on all addresses once for each address of the host. Loopback is left out: in a
/// container, it is not the host's.
pub(super) fn on_each_address(maps: &Maps, ports: &PublishedPorts) -> PublishedPorts {
    // The agent may be in a container, or in the network namespace of an engine that is not in that of the first process.
    let own = &addresses_of(&maps.options().host.process(1)) | &addresses_of(Path::new("/proc/self"));
    let each = ports.iter().flat_map(|(bound, name)| {
        let addresses = own.iter().filter(|address| bound.ip().is_unspecified() || bound.ip() == **address);
        addresses.map(|address| (SocketAddr::new(*address, bound.port()), name.clone()))
    });
    each.collect()
}

fn addresses_of(process: &Path) -> HashSet<IpAddr> {
    let read = |file| fs::read_to_string(process.join(file)).unwrap_or_default();
    parse(&read("net/fib_trie"), &read("net/if_inet6"))
}

/// Returns the addresses that only one workload has, and that are not `shared` with the host.
fn exclusive(claims: impl IntoIterator<Item = (String, HashSet<IpAddr>)>, mut shared: HashSet<IpAddr>) -> Owners {
    let mut owners = Owners::new();
    for (name, addresses) in claims {
        for address in addresses {
            if owners.insert(address, name.clone()).is_some_and(|other| other != name) {
                shared.insert(address);
            }
        }
    }
    owners.retain(|address, _| !shared.contains(address));
    owners
}

/// Returns the addresses at which a network namespace can be reached, given these two of its files.
fn parse(fib_trie: &str, if_inet6: &str) -> HashSet<IpAddr> {
    let mut found = HashSet::new();
    // Each leaf of the trie is an address, and is followed by its routes.
    let mut leaf = None;
    for line in fib_trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse::<Ipv4Addr>().ok().filter(|it| !it.is_loopback() && !it.is_link_local());
        } else if line == "/32 host LOCAL" {
            found.extend(leaf.map(IpAddr::V4));
        }
    }
    let ipv6 = if_inet6.lines().filter_map(|line| u128::from_str_radix(line.get(..32)?, 16).ok()).map(Ipv6Addr::from);
    found.extend(ipv6.filter(|it| !it.is_loopback() && !it.is_unicast_link_local()).map(IpAddr::V6));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(addresses: &[&str]) -> HashSet<IpAddr> {
        addresses.iter().map(|address| address.parse().expect("an address")).collect()
    }

    #[test]
    fn only_routable_local_addresses_are_found() {
        let fib_trie = "Local:
            +-- 0.0.0.0/0 3 0 5
               |-- 127.0.0.1
                  /32 host LOCAL
               |-- 172.17.0.0
                  /16 link UNICAST
               |-- 172.17.0.2
                  /32 link UNICAST
                  /32 host LOCAL
               |-- 172.17.255.255
                  /32 link BROADCAST";
        let if_inet6 = "00000000000000000000000000000001 01 80 10 80       lo\n\
            fe80000000000000004211fffe000002 02 40 20 80     eth0\n\
            fd000000000000000000000000000002 02 40 00 82     eth0\n";
        assert_eq!(parse(fib_trie, if_inet6), set(&["172.17.0.2", "fd00::2"]));
    }

    #[test]
    fn addresses_of_the_host_or_of_several_workloads_have_no_owner() {
        let claims =
            [("pod", "10.0.0.1"), ("pod", "10.0.0.1"), ("a", "10.0.0.2"), ("b", "10.0.0.2"), ("proxy", "192.0.2.1")];
        let owners = exclusive(claims.map(|(name, address)| (name.to_owned(), set(&[address]))), set(&["192.0.2.1"]));
        assert_eq!(owners, Owners::from([(Ipv4Addr::new(10, 0, 0, 1).into(), "pod".to_owned())]));
    }
}
