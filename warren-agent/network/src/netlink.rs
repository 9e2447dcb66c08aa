//! Netlink client for the links, addresses, neighbours and routes that containers need.

mod filter;

use std::{
    collections::{BTreeSet, HashSet},
    fs::File,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsRawFd as _,
};

use futures::{TryStream, TryStreamExt as _};
use ipnet::IpNet;
use rtnetlink::{
    Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder,
    packet_route::{
        AddressFamily,
        address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope},
        link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo},
        neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourState},
        route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteScope},
    },
};
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::filter::Filter;
use super::Error;

/// A netlink connection in one network namespace. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct Netlink {
    handle: Handle,
    /// Held during a dump: the kernel answers a second one on the same socket with `EBUSY`.
    dumping: Mutex<()>,
    _connection: AbortOnDropHandle<()>,
}

/// Error numbers that the kernel returns if something exists already, or does not exist.
const EEXIST: i32 = 17;
const ENOENT: i32 = 2;
const ESRCH: i32 = 3;
const ENODEV: i32 = 19;
const EADDRNOTAVAIL: i32 = 99;

/// Protocol number that marks addresses added by an agent. Routing daemons use other numbers.
const AGENT_PROTOCOL: AddressProtocol = AddressProtocol::Other(b'W');

fn failed(action: &'static str) -> impl FnOnce(rtnetlink::Error) -> Error {
    move |source| Error::Netlink { action, source: Box::new(source) }
}

fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.code.map(|code| -code.get()),
        _ => None,
    }
}

/// Properties of a network link.
#[derive(Clone, Debug, Default)]
pub(super) struct Link {
    pub(super) mtu: u32,
    pub(super) mac: Vec<u8>,
    pub(super) is_up: bool,
    pub(super) is_vxlan: bool,
    /// Whether it is the kernel's own WireGuard.
    pub(super) is_wireguard: bool,
}

/// A pair of connected interfaces: one on the node, one in a container.
pub(super) struct Veth<'a> {
    /// Its name on the node.
    pub(super) name: &'a str,
    pub(super) node_mac: [u8; 6],
    pub(super) container_mac: [u8; 6],
    pub(super) mtu: u32,
}

impl Netlink {
    /// Opens a connection in the namespace of this process.
    pub(super) fn here() -> Result<Self, Error> {
        let (connection, handle, _) = rtnetlink::new_connection()
            .map_err(|source| Error::Io { action: "opening a netlink socket".to_owned(), source })?;
        Ok(Self { handle, dumping: Mutex::default(), _connection: AbortOnDropHandle::new(tokio::spawn(connection)) })
    }

    /// Opens a connection in another namespace.
    pub(super) fn inside(namespace: &File) -> Result<Self, Error> {
        let socket = super::namespace::netlink(namespace)
            .map_err(|source| Error::Io { action: "opening a netlink socket in a container".to_owned(), source })?;
        let (connection, handle, _) = rtnetlink::from_socket(socket);
        Ok(Self { handle, dumping: Mutex::default(), _connection: AbortOnDropHandle::new(tokio::spawn(connection)) })
    }

    /// Collects the messages of the dump that `request` starts.
    async fn dump<S>(&self, action: &'static str, request: impl FnOnce() -> S) -> Result<Vec<S::Ok>, Error>
    where
        S: TryStream<Error = rtnetlink::Error>,
    {
        let _dumping = self.dumping.lock().await;
        request().try_collect().await.map_err(failed(action))
    }

    /// Returns the index of a link, or `None` if it does not exist.
    pub(super) async fn index(&self, name: &str) -> Result<Option<u32>, Error> {
        let found = self.handle.link().get().match_name(name.to_owned()).execute().try_next().await;
        match found {
            Ok(link) => Ok(link.map(|link| link.header.index)),
            Err(error) if errno(&error) == Some(ENODEV) => Ok(None),
            Err(error) => Err(failed("looking for a link")(error)),
        }
    }

    async fn required(&self, name: &str) -> Result<u32, Error> {
        self.index(name).await?.ok_or_else(|| Error::NoLink(name.to_owned()))
    }

    /// Lists the index, name and MTU of all links.
    pub(super) async fn links(&self) -> Result<Vec<(u32, String, u32)>, Error> {
        let listed = self.dump("listing links", || self.handle.link().get().execute()).await?;
        let entry = |link: rtnetlink::packet_route::link::LinkMessage| {
            let mut entry = (link.header.index, String::new(), 0);
            for attribute in link.attributes {
                match attribute {
                    LinkAttribute::IfName(name) => entry.1 = name,
                    LinkAttribute::Mtu(mtu) => entry.2 = mtu,
                    _ => {}
                }
            }
            entry
        };
        Ok(listed.into_iter().map(entry).collect())
    }

    /// Finds a link by name.
    pub(super) async fn link(&self, name: &str) -> Result<Option<Link>, Error> {
        let found = self.handle.link().get().match_name(name.to_owned()).execute().try_next().await;
        let message = match found {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(None),
            Err(error) if errno(&error) == Some(ENODEV) => return Ok(None),
            Err(error) => return Err(failed("looking for a link")(error)),
        };
        let mut link = Link { is_up: message.header.flags.contains(LinkFlags::Up), ..Link::default() };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Address(mac) => link.mac = mac,
                LinkAttribute::LinkInfo(info) => {
                    link.is_vxlan = info.contains(&LinkInfo::Kind(InfoKind::Vxlan));
                    link.is_wireguard = info.contains(&LinkInfo::Kind(InfoKind::Wireguard));
                }
                _ => {}
            }
        }
        Ok(Some(link))
    }

    /// Lists the networks in the main routing table with the index of the link that they are routed to.
    pub(super) async fn routes(&self) -> Result<HashSet<(IpNet, u32)>, Error> {
        let mut routes = HashSet::new();
        let (v4, v6) = (RouteMessageBuilder::<Ipv4Addr>::new().build(), RouteMessageBuilder::<Ipv6Addr>::new().build());
        for family in [v4, v6] {
            for message in self.dump("listing routes", || self.handle.route().get(family).execute()).await? {
                if message.header.table != RouteHeader::RT_TABLE_MAIN {
                    continue;
                }
                let (mut address, mut link) = (None, None);
                for attribute in &message.attributes {
                    match attribute {
                        RouteAttribute::Destination(RouteAddress::Inet(v4)) => address = Some(IpAddr::from(*v4)),
                        RouteAttribute::Destination(RouteAddress::Inet6(v6)) => address = Some(IpAddr::from(*v6)),
                        RouteAttribute::Oif(index) => link = Some(*index),
                        _ => {}
                    }
                }
                if let (Some(address), Some(link)) = (address, link)
                    && let Ok(network) = IpNet::new(address, message.header.destination_prefix_length)
                {
                    routes.insert((network, link));
                }
            }
        }
        Ok(routes)
    }

    /// Lists neighbour entries and tunnels' forwarding entries: link index, IP address and link-layer address.
    pub(super) async fn neighbours(&self) -> Result<HashSet<(u32, IpAddr, Vec<u8>)>, Error> {
        let mut found = HashSet::new();
        for family in [AddressFamily::Unspec, AddressFamily::Bridge] {
            let request = self.handle.neighbours().get().set_address_family(family);
            for message in self.dump("listing neighbours", || request.execute()).await? {
                let (mut address, mut mac) = (None, None);
                for attribute in message.attributes {
                    match attribute {
                        NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => address = Some(IpAddr::from(v4)),
                        NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => {
                            address = Some(IpAddr::from(v6))
                        }
                        // A tunnel's forwarding entries do not name the address family; it follows from the length.
                        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                            let v4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
                            address = v4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok();
                        }
                        NeighbourAttribute::LinkLayerAddress(bytes) => mac = Some(bytes),
                        _ => {}
                    }
                }
                if let (Some(address), Some(mac)) = (address, mac) {
                    found.insert((message.header.ifindex, address, mac));
                }
            }
        }
        Ok(found)
    }

    async fn address_messages(&self) -> Result<Vec<AddressMessage>, Error> {
        self.dump("listing addresses", || self.handle.address().get().execute()).await
    }

    /// All addresses of this machine.
    pub(super) async fn addresses(&self) -> Result<BTreeSet<IpAddr>, Error> {
        let listed = self.address_messages().await?;
        let own = |attribute: AddressAttribute| match attribute {
            AddressAttribute::Address(address) | AddressAttribute::Local(address) => Some(address),
            _ => None,
        };
        Ok(listed.into_iter().flat_map(|message| message.attributes).filter_map(own).collect())
    }

    /// Returns the index of the link that has `address`.
    pub(super) async fn link_with(&self, address: IpAddr) -> Result<Option<u32>, Error> {
        let listed = self.address_messages().await?;
        let has = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Address(known) | AddressAttribute::Local(known) if *known == address);
        Ok(listed.iter().find(|message| message.attributes.iter().any(has)).map(|message| message.header.index))
    }

    /// Removes a link with its routes and neighbours. Succeeds if it does not exist.
    pub(super) async fn remove_link(&self, name: &str) -> Result<(), Error> {
        let Some(index) = self.index(name).await? else { return Ok(()) };
        match self.handle.link().del(index).execute().await {
            Err(error) if errno(&error) != Some(ENODEV) => Err(failed("removing a link")(error)),
            _ => Ok(()),
        }
    }

    /// Creates a veth pair whose other end is in `namespace`, with the name `inside`. Returns the index of the node's
    /// end. Both ends are down.
    pub(super) async fn add_veth(&self, veth: &Veth<'_>, namespace: &File, inside: &str) -> Result<u32, Error> {
        let mut peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(inside)
            .mtu(veth.mtu)
            .address(veth.container_mac.to_vec())
            .build();
        // The kernel creates the other end directly in that namespace. It is set up later, because the ends are not
        // connected yet when the kernel creates it.
        peer.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        let pair = LinkMessageBuilder::<LinkVeth>::new(veth.name, inside)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(peer)))
            .mtu(veth.mtu)
            .address(veth.node_mac.to_vec())
            .build();
        self.handle.link().add(pair).execute().await.map_err(failed("making a veth pair"))?;
        self.required(veth.name).await
    }

    /// Sets a link up and returns its index.
    pub(super) async fn set_up(&self, name: &str) -> Result<u32, Error> {
        let index = self.required(name).await?;
        let up = LinkMessageBuilder::<LinkUnspec>::new().index(index).up().build();
        self.handle.link().set(up).execute().await.map_err(failed("setting a link up"))?;
        Ok(index)
    }

    /// Adds an address to a link. Succeeds if the link has it already.
    pub(super) async fn add_address(&self, link: u32, address: IpAddr, scope: AddressScope) -> Result<(), Error> {
        let mut request = self.handle.address().add(link, address, full_prefix(address));
        let message = request.message_mut();
        message.header.scope = scope;
        message.attributes.push(AddressAttribute::Protocol(AGENT_PROTOCOL));
        if address.is_ipv6() {
            // The address is unique: without duplicate address detection it can be used at once.
            message.header.flags |= AddressHeaderFlags::Nodad;
        }
        tolerate(request.execute().await, EEXIST, "adding an address")
    }

    /// Removes the addresses that [`Netlink::add_address`] has added to a link, including those of earlier agent
    /// processes, except `kept`. Kernels before 5.18 do not store the protocol number of an address; there, nothing is
    /// removed.
    pub(super) async fn keep_addresses(&self, link: u32, kept: &[IpAddr]) -> Result<(), Error> {
        self.remove_addresses_where(link, |message, address| {
            message.attributes.contains(&AddressAttribute::Protocol(AGENT_PROTOCOL)) && !kept.contains(&address)
        })
        .await
    }

    /// Removes the addresses of a link for which `is_unwanted` returns true.
    pub(super) async fn remove_addresses(&self, link: u32, is_unwanted: impl Fn(IpAddr) -> bool) -> Result<(), Error> {
        self.remove_addresses_where(link, |_, address| is_unwanted(address)).await
    }

    async fn remove_addresses_where(
        &self,
        link: u32,
        is_unwanted: impl Fn(&AddressMessage, IpAddr) -> bool,
    ) -> Result<(), Error> {
        for message in self.address_messages().await?.into_iter().filter(|message| message.header.index == link) {
            let address = message.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(address) => Some(*address),
                _ => None,
            });
            if address.is_some_and(|address| is_unwanted(&message, address)) {
                let removed = self.handle.address().del(message).execute().await;
                tolerate(removed, EADDRNOTAVAIL, "removing an address")?;
            }
        }
        Ok(())
    }

    /// Adds or replaces a permanent neighbour entry.
    pub(super) async fn add_neighbour(&self, link: u32, address: IpAddr, mac: [u8; 6]) -> Result<(), Error> {
        let request = self.handle.neighbours().add(link, address).link_layer_address(&mac);
        let request = request.state(NeighbourState::Permanent).replace();
        request.execute().await.map_err(failed("adding a neighbour"))
    }

    /// Routes a network to a link, through `gateway` if given, which is taken to be a direct neighbour on that link.
    /// Replaces an existing route to the network.
    pub(super) async fn add_route(
        &self,
        network: IpNet,
        link: u32,
        gateway: Option<IpAddr>,
        source: Option<IpAddr>,
    ) -> Result<(), Error> {
        self.add_route_with_mtu(network, link, gateway, source, None).await
    }

    /// Like [`Self::add_route`]. The sender of a packet above `mtu` is told so by ICMP.
    pub(super) async fn add_route_with_mtu(
        &self,
        network: IpNet,
        link: u32,
        gateway: Option<IpAddr>,
        source: Option<IpAddr>,
        mtu: Option<u32>,
    ) -> Result<(), Error> {
        /// The bit of `RTAX_MTU`. Older kernels forward IPv6 by the link's MTU unless that of the route is locked.
        const LOCK_MTU: u32 = 1 << 2;
        let mut message = route(network, link, gateway, source);
        if let Some(mtu) = mtu {
            message.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Lock(LOCK_MTU), RouteMetric::Mtu(mtu)]));
        }
        self.handle.route().add(message).replace().execute().await.map_err(failed("adding a route"))
    }

    /// Removes a route added by [`Netlink::add_route`]. Succeeds if it does not exist.
    pub(super) async fn remove_route(&self, network: IpNet, link: u32) -> Result<(), Error> {
        let mut message = route(network, link, None, None);
        // Matches any scope.
        message.header.scope = RouteScope::NoWhere;
        tolerate(self.handle.route().del(message).execute().await, ESRCH, "removing a route")
    }

    /// Removes an entry added by [`Netlink::add_neighbour`]. Succeeds if it does not exist.
    pub(super) async fn remove_neighbour(&self, link: u32, address: IpAddr) -> Result<(), Error> {
        let message = self.handle.neighbours().add(link, address).message_mut().clone();
        tolerate(self.handle.neighbours().del(message).execute().await, ENOENT, "removing a neighbour")
    }

    /// Adds or replaces a tunnel's forwarding entry: frames for `mac` are sent to the node at `to`.
    pub(super) async fn add_forwarding(&self, link: u32, mac: [u8; 6], to: IpAddr) -> Result<(), Error> {
        let mut request = self.handle.neighbours().add_bridge(link, &mac).destination(to);
        request.message_mut().header.flags = NeighbourFlags::Own;
        request.replace().execute().await.map_err(failed("adding a forwarding entry"))
    }

    /// Removes an entry added by [`Netlink::add_forwarding`]. Succeeds if it does not exist.
    pub(super) async fn remove_forwarding(&self, link: u32, mac: [u8; 6], to: IpAddr) -> Result<(), Error> {
        let mut request = self.handle.neighbours().add_bridge(link, &mac).destination(to);
        request.message_mut().header.flags = NeighbourFlags::Own;
        let message = request.message_mut().clone();
        tolerate(self.handle.neighbours().del(message).execute().await, ENOENT, "removing a forwarding entry")
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }
}

fn tolerate(outcome: Result<(), rtnetlink::Error>, tolerated: i32, action: &'static str) -> Result<(), Error> {
    match outcome {
        Err(error) if errno(&error) != Some(tolerated) => Err(failed(action)(error)),
        _ => Ok(()),
    }
}

fn route(network: IpNet, link: u32, gateway: Option<IpAddr>, source: Option<IpAddr>) -> RouteMessage {
    match network {
        IpNet::V4(network) => {
            let mut builder = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(network.network(), network.prefix_len())
                .output_interface(link);
            builder = match gateway {
                Some(IpAddr::V4(gateway)) => builder.gateway(gateway).onlink(),
                _ => builder.scope(RouteScope::Link),
            };
            if let Some(IpAddr::V4(source)) = source {
                builder = builder.pref_source(source);
            }
            builder.build()
        }
        IpNet::V6(network) => {
            let mut builder = RouteMessageBuilder::<Ipv6Addr>::new()
                .destination_prefix(network.network(), network.prefix_len())
                .output_interface(link);
            if let Some(IpAddr::V6(gateway)) = gateway {
                builder = builder.gateway(gateway).onlink();
            }
            if let Some(IpAddr::V6(source)) = source {
                builder = builder.pref_source(source);
            }
            builder.build()
        }
    }
}

/// Returns the prefix length of a single address.
pub(super) fn full_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Returns the destination of the default route in the address's family.
pub(super) fn everything(address: IpAddr) -> IpNet {
    let zero: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    IpNet::new_assert(zero, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn several_tasks_can_list_at_once() {
        let netlink = Netlink::here().unwrap();

        let list_all = async |_| tokio::try_join!(netlink.links(), netlink.routes(), netlink.addresses());
        let lists = futures::future::try_join_all((0..10).map(list_all)).await.unwrap();

        assert!(lists.iter().all(|(links, ..)| links.iter().any(|(_, name, _)| name == "lo")));
    }
}
