//! Removes stale flows from the kernel's connection tracking table.
//!
//! A UDP flow whose sender never pauses does not expire: its packets would still be sent to a container that is gone, or
//! not be translated at all. A TCP connection to a lost machine is never closed: its entry would lead retransmissions,
//! and new connections from the same port, to that machine for minutes.

pub(crate) mod missed;

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    hash::Hash,
    io,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple},
};
use rtnetlink::{
    packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkSerializable},
    sys::{Socket, protocols::NETLINK_NETFILTER},
};
use warren_proto::v1;

use super::{exchange, ruleset};
use crate::directory::{Addressing, Tables, addresses, published};

/// Expected targets of UDP flows to services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expected {
    /// Targets by published port.
    published: HashMap<u16, BTreeSet<IpAddr>>,
    /// Targets by loopback address and the port that is published on it.
    loopback: HashMap<(IpAddr, u16), BTreeSet<IpAddr>>,
    /// Targets by virtual address.
    virtuals: HashMap<IpAddr, BTreeSet<IpAddr>>,
    /// Networks of all containers' and virtual addresses.
    cluster: Vec<IpNet>,
    /// Those of the virtual addresses.
    virtual_networks: Vec<IpNet>,
}

/// Targets that TCP connections cannot reach, because their nodes are silent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unreachable {
    /// The nodes' subnets, which cover endpoints that the managers have removed, and the addresses of ejected endpoints,
    /// which may be in the host network.
    networks: BTreeSet<IpNet>,
    /// Endpoints on these nodes that are the last of their services. Their connections may survive.
    spared: BTreeSet<IpAddr>,
}

/// A flow as the kernel tracks it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Flow {
    /// Destination address of its first packet.
    destination: IpAddr,
    port: u16,
    /// Address that replies: the destination, or the one it was translated to.
    target: IpAddr,
}

impl Expected {
    pub(super) fn new(addressing: &Addressing, tables: &Tables) -> Self {
        let virtual_networks = ruleset::virtual_networks(addressing).copied().collect();
        let mut expected = Self { cluster: addressing.cluster.clone(), virtual_networks, ..Self::default() };
        for service in tables.services.values() {
            let serving: Vec<_> = service.serving().collect();
            let all: BTreeSet<IpAddr> = serving.iter().flat_map(|endpoint| addresses(endpoint)).collect();
            for address in service.virtual_addresses.iter().filter_map(|address| address.parse().ok()) {
                expected.virtuals.insert(address, all.clone());
            }
            for port in published(service).filter(|port| port.protocol() == v1::Protocol::Udp) {
                let here = |endpoint: &&&v1::Endpoint| {
                    port.publish_mode() != v1::PublishMode::Host || endpoint.node_id == addressing.node_id
                };
                let here = serving.iter().filter(here).filter(|endpoint| endpoint.port(port).is_some());
                let targets = here.flat_map(|endpoint| addresses(endpoint));
                let number = u16::try_from(port.host_port).unwrap_or_default();
                match port.host_ip.parse() {
                    Ok(address) => expected.loopback.entry((address, number)).or_default().extend(targets),
                    Err(_) => expected.published.entry(number).or_default().extend(targets),
                }
            }
        }
        expected
    }

    /// Whether all flows that were right for `earlier` still are, because services have only got more targets.
    pub(super) fn extends(&self, earlier: &Self) -> bool {
        // A virtual address without a target has no flows: the rules reject a packet before it is tracked.
        let keeps_targets = |(address, targets): (&IpAddr, &BTreeSet<IpAddr>)| {
            targets.is_empty() || self.virtuals.get(address).is_some_and(|now| now.is_superset(targets))
        };
        self.cluster == earlier.cluster
            && only_adds_targets(&earlier.published, &self.published)
            && only_adds_targets(&earlier.loopback, &self.loopback)
            && earlier.virtuals.iter().all(keeps_targets)
    }

    /// Whether a flow goes to a target that is not expected for its destination. `own` are the node's addresses.
    fn is_stale(&self, flow: &Flow, own: &BTreeSet<IpAddr>) -> bool {
        // It began while there were no rules, and would miss the first target that its address gets.
        if flow.target == flow.destination && self.virtual_networks.iter().any(|network| network.contains(&flow.target))
        {
            return true;
        }
        let of_family =
            |targets: &BTreeSet<IpAddr>| targets.iter().any(|target| target.is_ipv4() == flow.destination.is_ipv4());
        let is_wrong = |targets: &BTreeSet<IpAddr>| {
            // A flow that is not translated is only wrong if there is a target to translate it to.
            if flow.target == flow.destination { of_family(targets) } else { !targets.contains(&flow.target) }
        };
        let on_loopback = self.loopback.get(&(flow.destination, flow.port));
        if let Some(targets) = self.virtuals.get(&flow.destination).or(on_loopback) {
            return is_wrong(targets);
        }
        let is_ours = |address: &IpAddr| self.cluster.iter().any(|network| network.contains(address));
        match self.published.get(&flow.port) {
            Some(targets) if own.contains(&flow.destination) => is_wrong(targets),
            // The port is not published (any more): a flow that is still translated to a container is stale.
            None if own.contains(&flow.destination) => flow.target != flow.destination && is_ours(&flow.target),
            // The service of a virtual address is gone, and another one may get the address.
            _ => flow.target != flow.destination && is_ours(&flow.destination),
        }
    }
}

impl Unreachable {
    pub(super) fn new(tables: &Tables) -> Self {
        let subnets = tables.silent.iter().filter_map(|id| tables.nodes.get(id)).flat_map(|node| &node.subnets);
        let mut found =
            Self { networks: subnets.filter_map(|subnet| subnet.parse().ok()).collect(), ..Self::default() };
        for endpoint in tables.services.values().flat_map(|service| &service.endpoints) {
            if tables.ejected.contains(&endpoint.container_id) {
                found.networks.extend(addresses(endpoint).map(IpNet::from));
            } else if endpoint.healthy && tables.silent.contains(&endpoint.node_id) {
                found.spared.extend(addresses(endpoint));
            }
        }
        found
    }

    /// Whether this may have targets that `earlier` does not have.
    pub(super) fn exceeds(&self, earlier: &Self) -> bool {
        !self.networks.is_subset(&earlier.networks) || earlier.spared.iter().any(|target| self.contains(target))
    }

    fn contains(&self, target: &IpAddr) -> bool {
        !self.spared.contains(target) && self.networks.iter().any(|network| network.contains(target))
    }

    /// Deletes the TCP connections that were translated to these targets. The next packet of each goes to another
    /// endpoint, which accepts a SYN and resets anything else. Returns their number.
    pub(super) fn delete_connections(&self) -> io::Result<usize> {
        delete_flows(Protocol::Tcp, |flow| flow.target != flow.destination && self.contains(&flow.target))
    }
}

/// Whether `now` has the same destinations, with all their earlier targets. The first target of an address family does
/// not count as an addition: flows that began before it are not translated.
fn only_adds_targets<K: Eq + Hash>(earlier: &HashMap<K, BTreeSet<IpAddr>>, now: &HashMap<K, BTreeSet<IpAddr>>) -> bool {
    let families = |targets: &BTreeSet<IpAddr>| [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|is| targets.iter().any(is));
    let is_kept = |(destination, earlier): (&K, &BTreeSet<IpAddr>)| {
        now.get(destination).is_some_and(|now| now.is_superset(earlier) && families(now) == families(earlier))
    };
    earlier.len() == now.len() && earlier.iter().all(is_kept)
}

fn request(family: NetfilterProtoFamily, message: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message)
}

/// A request for all flows of a protocol. A busy node tracks hundreds of thousands of TCP connections, and an update
/// waits until the UDP flows are listed. Kernels before 5.8 ignore the filter.
struct FlowDump {
    message: NetfilterMessage,
    /// Which parts of the tuple in `message` must match. `ConntrackAttribute` cannot encode it.
    filter: DefaultNla,
}

impl FlowDump {
    fn new(family: NetfilterProtoFamily, protocol: Protocol) -> Self {
        // From the kernel's nfnetlink_conntrack.h and nf_internals.h.
        const CTA_FILTER: u16 = 25;
        const CTA_FILTER_ORIG_FLAGS: u16 = 1;
        const FLAG_PROTO_NUM: u32 = 1 << 3;
        let tuple = ConntrackAttribute::CtaTupleOrig(vec![Tuple::Proto(vec![ProtoTuple::Protocol(protocol)])]);
        let flags = DefaultNla::new(CTA_FILTER_ORIG_FLAGS, FLAG_PROTO_NUM.to_ne_bytes().into());
        let mut nested = vec![0; flags.buffer_len()];
        flags.emit(&mut nested);
        let filter = DefaultNla::new(CTA_FILTER | NLA_F_NESTED, nested);
        Self { message: request(family, ConntrackMessage::Get(vec![tuple])), filter }
    }

    /// Calls `each` with the attributes of every flow.
    fn list(self, socket: &Socket, mut each: impl FnMut(Vec<ConntrackAttribute>)) -> io::Result<()> {
        exchange::ask(socket, NLM_F_REQUEST | NLM_F_DUMP, self, |answer: NetfilterMessage| {
            if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = answer.inner {
                each(attributes);
            }
        })
    }
}

impl NetlinkSerializable for FlowDump {
    fn message_type(&self) -> u16 {
        NetlinkSerializable::message_type(&self.message)
    }

    fn buffer_len(&self) -> usize {
        NetlinkSerializable::buffer_len(&self.message) + self.filter.buffer_len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        let (message, filter) = buffer.split_at_mut(NetlinkSerializable::buffer_len(&self.message));
        self.message.serialize(message);
        self.filter.emit(filter);
    }
}

/// Returns the source address, destination address and destination port of one direction of a flow; `None` if it has
/// another protocol.
fn direction(tuples: &[Tuple], wanted: Protocol) -> Option<(IpAddr, IpAddr, u16)> {
    endpoints(tuples, wanted).map(|[source, destination]| (source.ip(), destination.ip(), destination.port()))
}

/// Returns the source and the destination of a direction, if it has the wanted protocol.
fn endpoints(tuples: &[Tuple], wanted: Protocol) -> Option<[SocketAddr; 2]> {
    let (mut addresses, mut ports, mut is_wanted) = ([None; 2], [None; 2], false);
    for tuple in tuples {
        match tuple {
            Tuple::Ip(parts) => {
                for part in parts {
                    match part {
                        IPTuple::SourceAddress(address) => addresses[0] = Some(*address),
                        IPTuple::DestinationAddress(address) => addresses[1] = Some(*address),
                        _ => {}
                    }
                }
            }
            Tuple::Proto(parts) => {
                for part in parts {
                    match part {
                        ProtoTuple::Protocol(protocol) => is_wanted = *protocol == wanted,
                        ProtoTuple::SourcePort(number) => ports[0] = Some(*number),
                        ProtoTuple::DestinationPort(number) => ports[1] = Some(*number),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    is_wanted.then_some([(addresses[0]?, ports[0]?).into(), (addresses[1]?, ports[1]?).into()])
}

/// Reads one of the kernel's timeouts for TCP, in seconds.
pub(super) fn tcp_timeout(name: &str) -> Option<u32> {
    fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{name}")).ok()?.trim().parse().ok()
}

/// Deletes stale UDP flows from the kernel's table, so that their next packet is translated again. Returns their
/// number.
///
/// # Errors
///
/// When the kernel's table cannot be read.
pub(super) fn delete_stale_flows(expected: &Expected, own: &BTreeSet<IpAddr>) -> io::Result<usize> {
    delete_flows(Protocol::Udp, |flow| expected.is_stale(flow, own))
}

fn delete_flows(protocol: Protocol, is_stale: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let socket = exchange::open(NETLINK_NETFILTER)?;
    let mut forgotten = 0;
    for family in [NetfilterProtoFamily::IPv4, NetfilterProtoFamily::IPv6] {
        let mut stale = Vec::new();
        FlowDump::new(family, protocol).list(&socket, |attributes| {
            let (mut sent, mut answer) = (None, None);
            for attribute in &attributes {
                match attribute {
                    ConntrackAttribute::CtaTupleOrig(tuples) => {
                        sent = direction(tuples, protocol).map(|found| (found, tuples))
                    }
                    ConntrackAttribute::CtaTupleReply(tuples) => answer = direction(tuples, protocol),
                    _ => {}
                }
            }
            if let (Some(((_, destination, port), tuples)), Some((target, ..))) = (sent, answer)
                && is_stale(&Flow { destination, port, target })
            {
                stale.push(tuples.clone());
            }
        })?;
        for tuples in stale {
            let delete = request(family, ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuples)]));
            // It may have expired already.
            if exchange::ask(&socket, NLM_F_REQUEST | NLM_F_ACK, delete, |_: NetfilterMessage| {}).is_ok() {
                forgotten += 1;
            }
        }
    }
    Ok(forgotten)
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_core::NLM_F_CREATE;
    use rustix::thread::{UnshareFlags, unshare_unsafe};

    use super::{super::namespace::in_thread, *};

    /// Compare <https://github.com/kubernetes/kubernetes/issues/135323>.
    #[test]
    #[ignore = "needs root"]
    fn the_kernel_does_not_list_tcp_connections() {
        let listed = in_thread(|| {
            // SAFETY: the thread is new and ends with this closure.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            let (socket, family) = (exchange::open(NETLINK_NETFILTER)?, NetfilterProtoFamily::IPv4);
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let tuple = |from: &str, to: &str| {
                    let ends = vec![IPTuple::SourceAddress(address(from)), IPTuple::DestinationAddress(address(to))];
                    let ports = [ProtoTuple::SourcePort(53), ProtoTuple::DestinationPort(53)];
                    vec![Tuple::Ip(ends), Tuple::Proto([&[ProtoTuple::Protocol(protocol)], &ports[..]].concat())]
                };
                let new = ConntrackMessage::New(vec![
                    ConntrackAttribute::CtaTupleOrig(tuple("192.0.2.1", "192.0.2.2")),
                    ConntrackAttribute::CtaTupleReply(tuple("192.0.2.2", "192.0.2.1")),
                    ConntrackAttribute::CtaTimeout(600),
                ]);
                let flags = NLM_F_REQUEST | NLM_F_CREATE | NLM_F_ACK;
                exchange::ask(&socket, flags, request(family, new), |_: NetfilterMessage| {})?;
            }
            let mut listed = Vec::new();
            FlowDump::new(family, Protocol::Udp).list(&socket, |attributes| {
                listed.extend(attributes.iter().filter_map(|attribute| match attribute {
                    ConntrackAttribute::CtaTupleOrig(tuples) => Some(direction(tuples, Protocol::Udp)),
                    _ => None,
                }));
            })?;
            Ok(listed)
        });
        assert_eq!(listed.expect("listed"), [Some((address("192.0.2.1"), address("192.0.2.2"), 53))]);
    }

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn flow(destination: &str, port: u16, target: &str) -> Flow {
        Flow { destination: address(destination), port, target: address(target) }
    }

    #[test]
    fn only_further_targets_of_the_same_family_leave_all_flows_right() {
        let expecting = |port: u16, targets: &[&str]| {
            let published = HashMap::from([(port, targets.iter().map(|text| address(text)).collect())]);
            Expected { published, ..Expected::default() }
        };
        let one = expecting(53, &["10.128.0.2"]);
        assert!(expecting(53, &["10.128.0.2", "10.128.0.3"]).extends(&one));
        assert!(!expecting(53, &["10.128.0.3"]).extends(&one));
        assert!(!expecting(53, &["10.128.0.2", "fd00::2"]).extends(&one));
        assert!(!expecting(54, &["10.128.0.2"]).extends(&one));
        assert!(!one.extends(&expecting(53, &[])));
        assert!(!one.extends(&Expected::default()));
    }

    #[test]
    fn a_virtual_address_has_wrong_flows_only_after_losing_a_target() {
        let expecting = |targets: &[&str]| {
            let virtuals = HashMap::from([(address("10.127.0.1"), targets.iter().map(|text| address(text)).collect())]);
            Expected { virtuals, ..Expected::default() }
        };
        let [absent, empty, serving] = [Expected::default(), expecting(&[]), expecting(&["10.128.0.2"])];
        assert!(empty.extends(&absent) && absent.extends(&empty) && serving.extends(&empty));
        assert!(!empty.extends(&serving) && !absent.extends(&serving));
    }

    #[test]
    fn connections_to_a_last_endpoint_are_spared_until_it_is_removed() {
        let (id, last) = ("lost".to_owned(), address("10.128.1.2"));
        let node = v1::NodeEntry { subnets: vec!["10.128.1.0/24".to_owned()], ..Default::default() };
        let endpoint = v1::Endpoint {
            node_id: id.clone(),
            addresses: vec![last.to_string()],
            healthy: true,
            ..Default::default()
        };
        let mut tables = Tables { nodes: [(id.clone(), node)].into(), silent: [id].into(), ..Tables::default() };
        let removed = Unreachable::new(&tables);
        tables.services.insert("db".to_owned(), v1::ServiceEntry { endpoints: vec![endpoint], ..Default::default() });
        let (none, spared) = (Unreachable::default(), Unreachable::new(&tables));
        assert!(spared.contains(&address("10.128.1.3")) && !spared.contains(&address("10.128.2.3")));
        assert!(!spared.contains(&last) && removed.contains(&last));
        assert!(spared.exceeds(&none) && removed.exceeds(&spared));
        assert!(!spared.exceeds(&spared) && !none.exceeds(&spared));
    }

    #[test]
    fn flows_to_removed_endpoints_are_stale() {
        let set = |list: &[&str]| list.iter().map(|text| address(text)).collect::<BTreeSet<_>>();
        let expected = Expected {
            published: HashMap::from([(5300, set(&["10.128.0.2", "10.128.1.2"])), (5301, BTreeSet::new())]),
            loopback: HashMap::from([((address("127.0.0.1"), 5302), set(&["10.128.0.2"]))]),
            virtuals: HashMap::from([(address("10.127.0.1"), set(&["10.128.0.2"]))]),
            cluster: ["10.128.0.0/10", "10.127.0.0/16"].map(|net| net.parse().expect("a network")).into(),
            virtual_networks: vec!["10.127.0.0/16".parse().expect("a network")],
        };
        let own = set(&["192.0.2.1", "127.0.0.1", "fd00::1"]);
        for (flow, stale, why) in [
            (flow("192.0.2.1", 5300, "10.128.0.2"), false, "it leads to a container"),
            (flow("192.0.2.1", 5300, "10.128.1.2"), false, "on another node"),
            (flow("192.0.2.1", 5300, "10.128.0.9"), true, "the container is gone"),
            (flow("192.0.2.1", 5300, "192.0.2.1"), true, "it began before the service"),
            (flow("fd00::1", 5300, "fd00::1"), false, "there is nowhere to lead it in IPv6"),
            (flow("192.0.2.1", 5301, "192.0.2.1"), false, "there is nowhere to lead it"),
            (flow("192.0.2.1", 5301, "10.128.0.9"), true, "it leads to what is gone"),
            (flow("192.0.2.1", 53, "192.0.2.1"), false, "it is the node's own"),
            (flow("192.0.2.1", 53, "10.128.0.9"), true, "the port is published no more"),
            (flow("127.0.0.1", 5302, "10.128.0.2"), false, "it leads to a container"),
            (flow("192.0.2.1", 5302, "10.128.0.2"), true, "the port has moved to a loopback address"),
            (flow("198.51.100.1", 5300, "198.51.100.1"), false, "it is for another machine"),
            (flow("10.127.0.1", 7000, "10.128.0.2"), false, "it leads to a container"),
            (flow("10.127.0.1", 7000, "10.128.0.3"), true, "the container is gone"),
            (flow("10.127.0.1", 7000, "10.127.0.1"), true, "it began before there was one"),
            (flow("10.127.0.9", 7000, "10.128.0.3"), true, "the service is gone"),
            (flow("10.127.0.9", 7000, "10.127.0.9"), true, "it began before the rules"),
            (flow("10.128.0.2", 7000, "10.128.0.2"), false, "it is a container's own"),
        ] {
            assert_eq!(expected.is_stale(&flow, &own), stale, "{flow:?}: {why}");
        }
    }
}
