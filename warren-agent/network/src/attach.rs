//! Connects containers to the network: namespaces, addresses, links and routes.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    net::{IpAddr, Ipv6Addr},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use ipnet::IpNet;
use rtnetlink::packet_route::address::AddressScope;
use warren_agent_probes::LinkKind;
use warren_spec::Stack;

use super::{
    CONTAINER_LINKS, DEFAULT_MTU, Error, Isolated, Network, RESOLVER, host, isolation, namespace,
    netlink::{self, Netlink, Veth},
    pool::NoAddress,
    sockets,
};

/// Characters of a container's id in its link's name. The kernel allows 15 characters in all.
const LINK_ID: usize = 12;
/// Name of the interface in a container.
const INTERFACE: &str = "eth0";
/// The link-layer address of every container's gateway.
const GATEWAY_MAC: [u8; 6] = [0xee; 6];
/// Containers' default IPv6 gateway.
const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// How long a new container waits for its nftables rules.
const RULES_TIMEOUT: Duration = Duration::from_secs(60);

/// A container's network namespace and addresses.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// Path of the namespace that its processes join.
    pub namespace: PathBuf,
    /// Its addresses, one per address family.
    pub addresses: Vec<IpAddr>,
}

/// A container that exists when the agent starts.
#[derive(Clone, Debug)]
pub struct KeptContainer {
    /// The qualified name of its service.
    pub service: String,
    /// Its addresses; none if they are not known.
    pub addresses: Vec<IpAddr>,
}

pub(super) fn link_name(container: &str) -> String {
    let id: String = container.chars().take(LINK_ID).collect();
    format!("{CONTAINER_LINKS}{id}")
}

/// Derives a container's link-layer address from its first address, which is unique on its node.
pub(super) fn container_mac(addresses: &[IpAddr]) -> [u8; 6] {
    let mut mac = [0x02, 0x57, 0, 0, 0, 0];
    if let Some(IpAddr::V4(v4)) = addresses.first() {
        mac[2..].copy_from_slice(&v4.octets());
    }
    mac
}

/// Keeps a container's interface from getting a link-local address, for which getaddrinfo(3) would return IPv6
/// addresses. Loopback keeps `::1`.
fn disable_ipv6(path: &Path) -> Result<(), Error> {
    let disable = || match fs::write(format!("/proc/sys/net/ipv6/conf/{INTERFACE}/disable_ipv6"), "1") {
        // The kernel has no IPv6, or none at this MTU.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        written => written,
    };
    let disabled = fs::File::open(path).and_then(|file| namespace::inside(file, disable));
    disabled.map_err(|source| Error::Io { action: format!("disabling IPv6 in {}", path.display()), source })
}

impl Network {
    pub(super) fn namespace(&self, container: &str) -> PathBuf {
        self.0.options.run_dir.join(container)
    }

    /// Allocates a container's addresses. If all free addresses were released recently, returns the time until one can
    /// be reused.
    pub(super) fn take_addresses(
        &self,
        container: &str,
        ipv4_only: bool,
    ) -> Result<Result<Vec<IpAddr>, Duration>, Error> {
        self.follow_subnets();
        let mut changing = self.changing();
        let pool = changing.pool.as_mut().ok_or(Error::NoSubnet)?;
        match pool.take(container, Instant::now()) {
            Ok(mut addresses) => {
                addresses.retain(|address| address.is_ipv4() || !ipv4_only);
                // The next agent process has no record of recently released addresses, so it continues after
                // this position.
                if let Err(error) = fs::write(self.next_file(), pool.next().to_string()) {
                    tracing::debug!(%error, "could not save the next container IP address");
                }
                changing.owners.insert(container.to_owned(), addresses.clone());
                Ok(Ok(addresses))
            }
            Err(NoAddress::CoolingDown(left)) => Ok(Err(left)),
            Err(NoAddress::Taken) => Err(Error::Exhausted),
        }
    }

    /// Returns a container's addresses; none if it does not have its own network.
    pub fn addresses_of(&self, container: &str) -> Vec<IpAddr> {
        self.changing().owners.get(container).cloned().unwrap_or_default()
    }

    /// Whether a container with its own network waits for TCP connections, and has no other socket. Blocks.
    #[must_use]
    pub fn only_listens(&self, container: &str) -> bool {
        let file = fs::File::open(self.namespace(container));
        file.and_then(|file| namespace::inside(file, sockets::only_listens)).unwrap_or(false)
    }

    /// Returns how many clients are still connecting to a container with its own network. Blocks.
    #[must_use]
    pub fn handshakes(&self, container: &str) -> usize {
        let file = fs::File::open(self.namespace(container));
        file.and_then(|file| namespace::inside(file, sockets::handshakes)).unwrap_or(0)
    }

    /// Returns the stack of the container on this node that has this address.
    #[must_use]
    pub fn stack_at(&self, address: IpAddr) -> Option<Stack> {
        self.changing().services.get(&address).map(|service| Stack::split(service).0)
    }

    /// Whether the container with this address cannot connect to anything outside the cluster's network.
    pub fn is_internal(&self, address: IpAddr) -> bool {
        self.0.isolated.borrow().internal.contains(&address)
    }

    /// Returns the connected containers of the service with this qualified name, each with its id.
    pub fn attachments_of(&self, service: &str) -> Vec<(String, Attachment)> {
        let changing = self.changing();
        let attachment = |container: &String| {
            let (namespace, addresses) = (self.namespace(container), changing.owners.get(container)?);
            (changing.services.get(addresses.first()?)? == service && host::exists(&namespace))
                .then(|| (container.clone(), Attachment { namespace, addresses: addresses.clone() }))
        };
        changing.connected.iter().filter_map(attachment).collect()
    }

    /// Takes over the containers of an earlier agent process.
    pub(super) fn adopt(&self, kept: HashMap<String, KeptContainer>) {
        let mut changing = self.changing();
        for (container, KeptContainer { service, addresses }) in kept {
            // A container that has ended is still cached with its addresses, which another one may have by now. If it
            // counted as connected, its link would be "restored" while it starts again, and that start would fail.
            if host::exists(&self.namespace(&container)) {
                changing.services.extend(addresses.iter().map(|address| (*address, service.clone())));
                changing.connected.insert(container.clone());
            }
            changing.owners.insert(container, addresses);
        }
    }

    /// Adds addresses that are missing in `kept`, for example because a cached status could not be read. They are taken
    /// from the kernel's routes to the containers.
    pub(super) async fn with_routed(
        &self,
        kept: &HashMap<String, KeptContainer>,
    ) -> Result<HashMap<String, KeptContainer>, Error> {
        let mut kept = kept.clone();
        if kept.values().all(|kept| !kept.addresses.is_empty()) {
            return Ok(kept);
        }
        let (links, routes) = (self.0.netlink.links().await?, self.0.netlink.routes().await?);
        for (container, KeptContainer { addresses, .. }) in kept.iter_mut().filter(|(_, it)| it.addresses.is_empty()) {
            let name = link_name(container);
            let Some((link, ..)) = links.iter().find(|(_, known, _)| *known == name) else { continue };
            let routed =
                routes.iter().filter(|(network, by)| by == link && network.prefix_len() == network.max_prefix_len());
            addresses.extend(routed.map(|(network, _)| network.addr()));
            // IPv4 first, as they were allocated.
            addresses.sort_unstable();
        }
        Ok(kept)
    }

    /// Reserves the former addresses of a container that is started again, unless another container has them.
    pub fn reclaim(&self, container: &str, addresses: &[String]) {
        let addresses: Vec<IpAddr> = addresses.iter().filter_map(|address| address.parse().ok()).collect();
        self.follow_subnets();
        if let Some(pool) = &mut self.changing().pool {
            pool.reclaim(container, &addresses);
        }
    }

    /// Creates a container's network namespace and allocates its addresses. Remains of an interrupted attempt are
    /// replaced. `service` is a qualified name. In a cluster with stacks, this waits for [`Self::run`] to load rules.
    ///
    /// # Errors
    ///
    /// If no address is available or the kernel refuses; nothing is left behind then.
    pub async fn attach(&self, container: &str, service: &str) -> Result<Attachment, Error> {
        self.attach_with(container, service, false).await
    }

    /// Like [`Self::attach`], optionally without an IPv6 address.
    pub async fn attach_with(&self, container: &str, service: &str, ipv4_only: bool) -> Result<Attachment, Error> {
        let addresses = loop {
            match self.take_addresses(container, ipv4_only)? {
                Ok(addresses) => break addresses,
                // Until then, cached DNS answers may name the address for another service.
                Err(left) => tokio::time::sleep(left).await,
            }
        };
        let namespace = self.namespace(container);
        if host::exists(&namespace) {
            self.disconnect(container).await?;
        }
        self.changing().services.extend(addresses.iter().map(|address| (*address, service.to_owned())));
        let link = link_name(container);
        let (isolated, made) =
            tokio::join!(self.isolate(service, &addresses), self.connect(&link, &namespace, &addresses));
        if let Err(error) = made.and(isolated) {
            self.detach(container).await?;
            return Err(error);
        }
        self.changing().connected.insert(container.to_owned());
        Ok(Attachment { namespace, addresses })
    }

    /// Waits until the nftables rules know the service of a new container, if they need to.
    async fn isolate(&self, service: &str, addresses: &[IpAddr]) -> Result<(), Error> {
        let (mut isolated, local) = (self.0.isolated.subscribe(), self.changing().services.clone());
        let is_needed = isolation::is_needed(&self.0.directory.tables().borrow(), &local);
        if !is_needed && !isolated.borrow().is_enforced {
            return Ok(());
        }
        self.0.attaching.notify_one();
        let is_known = |isolated: &Isolated| {
            addresses.iter().all(|address| isolated.services.get(address).is_some_and(|known| known == service))
        };
        let waited = tokio::time::timeout(RULES_TIMEOUT, isolated.wait_for(is_known)).await.map(drop);
        waited.map_err(|_| Error::NotIsolated(self.check().err().unwrap_or_else(|| "timed out".to_owned())))
    }

    pub(super) async fn connect(&self, link: &str, path: &Path, addresses: &[IpAddr]) -> Result<(), Error> {
        let at = path.to_owned();
        // The kernel creates one namespace after the other, which must not block the runtime's threads.
        let made = tokio::task::spawn_blocking(move || namespace::create(&at)).await;
        let made = made.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        drop(made.map_err(|source| Error::Io { action: format!("making {}", path.display()), source })?);
        self.wire(link, path, addresses).await
    }

    /// Creates a container's link, addresses and routes in an existing namespace.
    pub(super) async fn wire(&self, name: &str, path: &Path, addresses: &[IpAddr]) -> Result<(), Error> {
        let opened = fs::File::open(path);
        let namespace = opened.map_err(|source| Error::Io { action: format!("opening {}", path.display()), source })?;
        let usual = DEFAULT_MTU - crate::overlay::overhead(self.overlay_kind());
        let mtu = Some(self.changing().mtu).filter(|mtu| *mtu != 0).unwrap_or(usual);
        let container_mac = container_mac(addresses);
        let netlink = &self.0.netlink;
        let veth = Veth { name, node_mac: GATEWAY_MAC, container_mac, mtu };
        let link = netlink.add_veth(&veth, &namespace, INTERFACE).await?;
        // On a link that is up, adding a qdisc waits for an RCU grace period, and blocks all other changes of links.
        self.answer_on(link, addresses).await;
        self.add_shortcut(link, LinkKind::Container).await;
        netlink.set_up(name).await?;
        if self.has_rules() {
            host::enable_route_localnet(name)?;
        }
        if addresses.iter().all(IpAddr::is_ipv4) {
            disable_ipv6(path)?;
        }
        let inside = Netlink::inside(&namespace)?;
        inside.set_up("lo").await?;
        let interface = inside.set_up(INTERFACE).await?;
        for address in addresses {
            let gateway = if address.is_ipv4() { IpAddr::from(RESOLVER) } else { IpAddr::from(GATEWAY_V6) };
            inside.add_address(interface, *address, AddressScope::Universe).await?;
            inside.add_neighbour(interface, gateway, GATEWAY_MAC).await?;
            inside.add_route(netlink::everything(*address), interface, Some(gateway), None).await?;
            netlink.add_neighbour(link, *address, container_mac).await?;
            let own = IpNet::new_assert(*address, netlink::full_prefix(*address));
            netlink.add_route(own, link, None, None).await?;
        }
        Ok(())
    }

    /// Removes a container's namespace, link and files, and releases its addresses. Succeeds if it has none.
    ///
    /// # Errors
    ///
    /// When the kernel refuses.
    pub async fn detach(&self, container: &str) -> Result<(), Error> {
        self.disconnect(container).await?;
        let (files, id) = (self.0.files.clone(), container.to_owned());
        // A panic is logged.
        let _ = tokio::task::spawn_blocking(move || files.remove(&id)).await;
        let mut changing = self.changing();
        for address in changing.owners.remove(container).unwrap_or_default() {
            if !changing.owners.values().flatten().any(|other| *other == address) {
                changing.services.remove(&address);
            }
        }
        if let Some(pool) = &mut changing.pool {
            pool.release_addresses(container, Instant::now());
        }
        Ok(())
    }

    pub(super) async fn disconnect(&self, container: &str) -> Result<(), Error> {
        self.changing().connected.remove(container);
        let path = self.namespace(container);
        if !host::exists(&path) {
            return Ok(());
        }
        // The kernel would remove the link with the namespace, but only some time later; its name must be free at once.
        self.0.netlink.remove_link(&link_name(container)).await?;
        let removed = namespace::remove(&path);
        removed.map_err(|source| Error::Io { action: format!("removing {}", path.display()), source })
    }

    /// Removes namespaces, links and files of all containers that are not in `kept`.
    pub(super) async fn remove_others(&self, kept: &HashMap<String, KeptContainer>) -> Result<(), Error> {
        let entries = fs::read_dir(&self.0.options.run_dir).into_iter().flatten().flatten();
        let here: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        for container in here.iter().filter(|container| !kept.contains_key(*container)) {
            tracing::info!(container, "removing the network of a container that no longer exists");
            self.disconnect(container).await?;
        }
        let names: BTreeSet<_> = kept.keys().map(|container| link_name(container)).collect();
        for (_, link, _) in self.0.netlink.links().await? {
            if host::is_containers(&link) && !names.contains(&link) {
                self.0.netlink.remove_link(&link).await?;
            }
        }
        self.0.files.keep_only(|container| kept.contains_key(container));
        Ok(())
    }
}
