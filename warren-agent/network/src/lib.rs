//! Container networking: an address for each container, routes to it from every node, and nftables rules that load
//! balance connections to services.
//!
//! Each container has its own network namespace with one interface, which has a /32 address and, with IPv6, a /128. A
//! permanent neighbour entry sends all of its traffic to the node, and the node has a route to the container. There is
//! no bridge, no ARP, and no forwarding state outside the kernel: the services and nodes of the directory are
//! rendered as one nftables table and the overlay's routes, and both can be rebuilt from them at any time.
//!
//! `reconcile` keeps the kernel in line with the [`directory`]. `peer` finds the ways around NAT (ADR 86), `ping` finds
//! silent peers (ADR 29), `firewall` lives beside other firewalls (ADR 55), `isolation` keeps stacks apart (ADR 38),
//! `waking` holds the clients of sleeping services (ADR 71), and `shortcut` lets busy connections skip rules that they
//! have just passed (ADR 70).

mod answers;
mod attach;
mod balance;
mod conntrack;
pub mod directory;
mod drift;
mod exchange;
mod files;
mod firewall;
mod host;
mod isolation;
pub mod listeners;
mod loss;
mod names;
mod namespace;
mod netlink;
mod overdue;
mod overlay;
mod paths;
mod peer;
mod ping;
mod pool;
mod reconcile;
mod remove;
mod resets;
mod ruleset;
mod shortcut;
mod silence;
mod sockets;
mod table;
mod tool;
mod transit;
mod trial;
mod waking;
pub mod wireguard;

pub use attach::{Attachment, KeptContainer};
pub use host::addresses as machine_addresses;
pub use namespace::tcp_socket;
pub use remove::remove;
pub use sockets::{Listener, listeners};

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt, fs, io,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use defguard_wireguard_rs::key::Key;
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use warren_agent_probes::{Answers, Shortcut};
use warren_proto::v1;
use warren_telemetry::Meters;

use crate::directory::{Directory, Tables};
pub use files::{EtcFiles, EtcMount};
use isolation::LocalServices;
use netlink::Netlink;
use overlay::OverlayLink;
use pool::Pool;
use ruleset::Conflict;
use transit::UnroutedLinks;
use warren_spec::Overlay;

/// Address of every node's DNS resolver and of containers' default IPv4 gateway. It is the same on all nodes, so that
/// every container has the same configuration.
pub const RESOLVER: Ipv4Addr = warren_agent_ebpf::abi::answers::RESOLVER;
/// Prefix of the names of containers' links on the node.
const CONTAINER_LINKS: &str = "wrn";
/// Pattern of the links from which the node proves its data path.
const PROBE_LINKS: &str = "wrn-probe-*";
/// MTU that is assumed if that of the node's link is unknown, in bytes.
const DEFAULT_MTU: u32 = 1500;
/// Smallest MTU that IPv6 supports, in bytes (RFC 8200, section 5).
const MIN_MTU_V6: u32 = 1280;

/// Errors of container networking.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A netlink request failed.
    #[error("{action}: {source}")]
    Netlink {
        /// The operation that failed.
        action: &'static str,
        /// The kernel's error.
        source: Box<rtnetlink::Error>,
    },
    /// A network link is missing.
    #[error("there is no link {0}")]
    NoLink(String),
    /// A file operation or a process failed.
    #[error("{action}: {source}")]
    Io {
        /// The operation that failed.
        action: String,
        /// Why it failed.
        source: io::Error,
    },
    /// `nft`, which loads the nftables rules, is not installed.
    #[error("the program nft is missing: install the package nftables")]
    NoNft,
    /// `nft` rejected the nftables rules; contains the first line of its message.
    #[error("nft rejected the nftables rules: {0}")]
    Rules(String),
    /// The nftables rules for a new container were not loaded in time; contains the network's problem.
    #[error("the nftables rules that isolate stacks are not loaded: {0}")]
    NotIsolated(String),
    /// No manager has assigned a subnet to this node yet.
    #[error("this node has no subnet yet")]
    NoSubnet,
    /// All of the node's container addresses are in use.
    #[error("this node has no container address left")]
    Exhausted,
    /// The machine's own network is a part of the cluster's. The nftables rules would cut the machine off.
    #[error(
        "the cluster's network {cluster} overlaps {own}, this machine's network on {link}: create the cluster with \
         another --container-network or --service-network"
    )]
    Overlap {
        /// The cluster's network.
        cluster: IpNet,
        /// The machine's network.
        own: IpNet,
        /// The machine's link to its network.
        link: String,
    },
    /// A WireGuard operation failed.
    #[error("WireGuard: {0}")]
    WireGuard(String),
}

/// Options of a node's container network.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of containers' network namespaces. It must not survive a reboot, as the namespaces do not.
    pub run_dir: PathBuf,
    /// Directory of persistent data: the cached tables, containers' `/etc` files and the WireGuard key.
    pub data_dir: PathBuf,
    /// Address at which other nodes reach this one; detected if `None`.
    pub address: Option<IpAddr>,
    /// Overlay for as long as the cluster has none of its own; VXLAN if `None`.
    pub overlay: Option<Overlay>,
    /// DNS domain of service names.
    pub domain: String,
    /// Endpoints of the cluster and its machines to which containers may connect.
    pub reach: Vec<Reach>,
    /// The port of the agents' metrics.
    pub metrics_port: u16,
    /// The port of managers' metrics.
    pub managers_metrics_port: u16,
    /// Whether to add rules for containers' traffic to the machine's other firewalls.
    pub firewall_rules: bool,
}

impl Options {
    /// Returns the overlay that the node uses by these tables.
    fn overlay_by(&self, tables: &Tables) -> Overlay {
        match tables.own_entry() {
            Some(own) => own.overlay().chosen().or(self.overlay).unwrap_or(Overlay::Vxlan),
            // It has no peers yet, and containers get the MTU that fits both.
            None => Overlay::WireGuard,
        }
    }

    /// Returns the path of a file that does not survive a reboot. In `run_dir` it would pass for a container's namespace.
    fn beside_run_dir(&self, suffix: &str) -> PathBuf {
        let mut path = self.run_dir.clone().into_os_string();
        path.push(suffix);
        path.into()
    }
}

/// Endpoints of the cluster and its machines to which containers may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Reach {
    /// The managers' API.
    Managers,
    /// The metrics of managers and agents.
    Metrics,
    /// The metadata service of the machine's cloud.
    Metadata,
    /// None of these.
    Nothing,
}

#[derive(Debug, Default)]
struct NetworkState {
    /// The node's subnets, from which `pool` allocates addresses.
    subnets: Vec<IpNet>,
    pool: Option<Pool>,
    /// Addresses of existing containers by id, including addresses from earlier subnets.
    owners: HashMap<String, Vec<IpAddr>>,
    /// The services of the containers that have a network namespace, or are getting one.
    services: LocalServices,
    /// Ids of containers whose links and routes are complete.
    connected: BTreeSet<String>,
    overlay: Option<OverlayLink>,
    mtu: u32,
    /// The program that answers for service names on containers' links.
    answers: Option<Arc<Answers>>,
    /// Whether it was logged that a link cannot have that program.
    has_filter_failed: bool,
    /// The programs that forward busy connections between those links and the overlay's.
    shortcut: Option<Arc<Shortcut>>,
    /// Problem that affects the node's whole network.
    problem: Option<String>,
    /// What was repaired last. It counts as a problem until the next check has found nothing.
    repaired: Option<String>,
    /// Ports that cannot be published, with the reason.
    conflicts: Vec<Conflict>,
    /// What other firewalls block.
    blocked: firewall::Blocked,
    /// The other nodes that the overlay does not reach.
    broken_paths: Vec<v1::BrokenPath>,
    /// The other nodes, by their address in the overlay, whose paths carry only packets of [`narrow_mtu`].
    narrow_paths: BTreeSet<Ipv4Addr>,
    reach: v1::OverlayReach,
    /// Ports on which the node's own processes listen.
    listeners: Vec<v1::NodeListener>,
    /// Ids of the sleeping services whose clients the managers have not heard of.
    wanted: BTreeSet<String>,
    /// Since when clients have waited for the services that they wake, by id.
    wanted_since: BTreeMap<String, std::time::Instant>,
    /// Why clients cannot wake services.
    wake_problem: Option<String>,
    /// How often each of [`PARTS`] was restored after another program had changed it.
    repairs: BTreeMap<&'static str, u64>,
}

/// State that other programs may change: values of the metric's `part` label.
const PARTS: [&str; 5] = ["addresses", "links", "routes", "overlay", "rules"];

/// What the loaded nftables rules know of stacks.
#[derive(Debug, Default)]
struct Isolated {
    /// Whether they keep stacks apart. Then they refuse containers that are not in `services`.
    is_enforced: bool,
    services: LocalServices,
    /// Addresses of the containers that cannot connect to anything outside the cluster's network.
    internal: BTreeSet<IpAddr>,
}

struct SharedNetwork {
    options: Options,
    netlink: Netlink,
    /// The node's address when the agent started. Used until the directory lists one.
    first_address: Option<IpAddr>,
    /// WireGuard private key.
    key: Key,
    /// Whether containers on this node have IPv6.
    v6: AtomicBool,
    changing: Mutex<NetworkState>,
    unrouted: Mutex<UnroutedLinks>,
    loss: Arc<loss::PacketLoss>,
    /// Notified when a container waits for `isolated` to include it.
    attaching: Notify,
    /// Notified when conntrack entries of TCP connections were deleted: their packets must go the long way again.
    untracked: Notify,
    /// Notified when a service is added to `wanted`.
    wanting: Notify,
    isolated: watch::Sender<Isolated>,
    directory: Directory,
    files: EtcFiles,
}

/// A node's network. Cheap to clone. Its `Debug` output does not contain the WireGuard key.
#[derive(Clone)]
pub struct Network(Arc<SharedNetwork>);

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("options", &self.0.options).finish_non_exhaustive()
    }
}

impl Network {
    /// Starts the node's network. `kept` contains the existing containers by id; network state of all other containers
    /// is removed.
    ///
    /// # Errors
    ///
    /// If its directories or the WireGuard key cannot be used, or a netlink request fails.
    pub async fn start(
        options: Options,
        directory: Directory,
        kept: &HashMap<String, KeptContainer>,
    ) -> Result<Self, Error> {
        let io = |action: String| move |source| Error::Io { action, source };
        for directory in [&options.run_dir, &options.data_dir] {
            let action = format!("making {}", directory.display());
            fs::create_dir_all(directory).map_err(io(action))?;
        }
        let address = options.address.or_else(warren_pki::own_address);
        let key = wireguard::key(&options.data_dir).map_err(io("reading WireGuard's key".to_owned()))?;
        let netlink = Netlink::here()?;
        let overlay = options.overlay_by(&directory.tables().borrow());
        let mtu = overlay_mtu(&netlink, address, overlay).await?;
        let v6 = host::has_ipv6() && mtu >= MIN_MTU_V6;
        if !v6 {
            let why = if host::has_ipv6() { "the MTU is too small for IPv6" } else { "IPv6 is disabled" };
            tracing::info!(why, mtu, "no IPv6 on this node: containers have only IPv4");
            directory.remove_ipv6_addresses();
        }
        let network = Self(Arc::new(SharedNetwork {
            netlink,
            v6: AtomicBool::new(v6),
            first_address: address,
            key,
            changing: Mutex::default(),
            unrouted: Mutex::new(UnroutedLinks::load(&options)?),
            loss: Arc::default(),
            attaching: Notify::new(),
            untracked: Notify::new(),
            wanting: Notify::new(),
            isolated: watch::Sender::default(),
            directory,
            files: EtcFiles::new(options.data_dir.join("files"), &options.domain),
            options,
        }));
        network.remove_others(kept).await?;
        network.adopt(network.with_routed(kept).await?);
        // The resolver may ask before the rules are reconciled.
        let local = network.changing().services.clone();
        let internal = isolation::internal(&network.0.directory.tables().borrow(), &local);
        network.0.isolated.send_modify(|isolated| isolated.internal = internal);
        network.follow_subnets();
        network.changing().problem = Some("the managers have not assigned a subnet to this node yet".to_owned());
        Ok(network)
    }

    fn changing(&self) -> MutexGuard<'_, NetworkState> {
        self.0.changing.lock()
    }

    fn has_v6(&self) -> bool {
        self.0.v6.load(Ordering::Relaxed)
    }

    fn overlay_kind(&self) -> Overlay {
        self.0.options.overlay_by(&self.0.directory.tables().borrow())
    }

    /// Returns the name of the link that carries the overlay.
    fn overlay_link(&self) -> String {
        overlay::link_name(self.overlay_kind(), &self.0.directory.addressing().unwrap_or_default().node_id)
    }

    /// Returns this node's WireGuard public key.
    #[must_use]
    pub fn public_key(&self) -> String {
        self.0.key.public_key().to_string()
    }

    /// Returns the `/etc` files of this node's containers.
    pub fn files(&self) -> &EtcFiles {
        &self.0.files
    }

    /// Whether the nftables rules are loaded. They protect the node's loopback addresses.
    fn has_rules(&self) -> bool {
        self.changing().problem.is_none()
    }

    /// Checks that the node's nftables rules and routes are in place.
    ///
    /// # Errors
    ///
    /// The problem that keeps services from being reached.
    pub fn check(&self) -> Result<(), String> {
        let changing = self.changing();
        changing.problem.clone().or_else(|| changing.repaired.clone()).map_or(Ok(()), Err)
    }

    /// Checks that all published ports are available on this node.
    ///
    /// # Errors
    ///
    /// The unavailable ports, each with the service or process that uses it.
    pub fn check_ports(&self) -> Result<(), String> {
        let conflicts: Vec<_> = self.changing().conflicts.iter().map(ToString::to_string).collect();
        if conflicts.is_empty() { Ok(()) } else { Err(conflicts.join("; ")) }
    }

    /// Checks that no other firewall blocks containers' own traffic.
    pub fn check_firewall(&self) -> Result<(), String> {
        self.changing().blocked.containers.clone().map_or(Ok(()), Err)
    }

    /// Checks that no other firewall closes a published port, or one of the ingress.
    pub fn check_open_ports(&self) -> Result<(), String> {
        self.changing().blocked.ports.clone().map_or(Ok(()), Err)
    }

    /// Checks that no such port is open only because the firewall trusts some networks.
    pub fn check_public_ports(&self) -> Result<(), String> {
        self.changing().blocked.restricted_ports.clone().map_or(Ok(()), Err)
    }

    /// Returns what the overlay does not reach, as reported to the manager.
    pub fn overlay_report(&self) -> Option<v1::OverlayReport> {
        let changing = self.changing();
        let report = || v1::OverlayReport {
            broken: changing.broken_paths.clone(),
            advice: changing.blocked.overlay_advice.clone(),
        };
        (!changing.broken_paths.is_empty()).then(report)
    }

    /// Returns which other nodes the overlay is known to reach.
    pub fn reach(&self) -> v1::OverlayReach {
        self.changing().reach.clone()
    }

    /// Describes the ports of a service that cannot be published on this node; empty if there are none.
    pub fn conflicts_of(&self, service: &str) -> String {
        let changing = self.changing();
        let of_service = changing.conflicts.iter().filter(|conflict| conflict.service == service);
        of_service.map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Returns the ports on which the node's own processes listen, as reported to the manager.
    #[must_use]
    pub fn listeners(&self) -> Vec<v1::NodeListener> {
        self.changing().listeners.clone()
    }

    /// Returns the file that stores the position of the next container address.
    fn next_file(&self) -> PathBuf {
        self.0.options.beside_run_dir("-next")
    }

    fn unrouted(&self) -> MutexGuard<'_, UnroutedLinks> {
        self.0.unrouted.lock()
    }

    fn next_place(&self) -> Option<u8> {
        fs::read_to_string(self.next_file()).ok()?.parse().ok()
    }

    /// Allocates addresses from the subnets that a manager assigned to this node. Existing containers keep their
    /// addresses from earlier subnets.
    fn follow_subnets(&self) {
        let subnets = self.0.directory.addressing().unwrap_or_default().subnets;
        let mut changing = self.changing();
        if changing.subnets == subnets {
            return;
        }
        let mut pool = Pool::new(&subnets, self.next_place());
        for (container, addresses) in &changing.owners {
            if let Some(pool) = &mut pool {
                pool.keep(container, addresses);
            }
        }
        (changing.pool, changing.subnets) = (pool, subnets);
    }

    /// Returns the counts of the pings to other nodes.
    pub fn packet_loss(&self) -> Arc<loss::PacketLoss> {
        Arc::clone(&self.0.loss)
    }

    /// Registers the network's metrics.
    pub fn observe(&self, meters: &Meters) {
        let (network, directory) = (self.clone(), self.0.directory.clone());
        meters.observe("warren_network_silent_peers", move |report| {
            report.value(directory.tables().borrow().silent.len() as u64, &[]);
        });
        let shortcut = self.changing().shortcut.clone();
        meters.observe("warren_network_packets_total", move |report| {
            let counts = shortcut.as_ref().and_then(|shortcut| shortcut.packets().ok());
            for (way, count) in ["short", "long"].into_iter().zip(counts.into_iter().flatten()) {
                report.value(count, &[("way", way)]);
            }
        });
        meters.observe("warren_network_repairs_total", move |report| {
            for part in PARTS {
                report.value(network.changing().repairs.get(part).copied().unwrap_or(0), &[("part", part)]);
            }
        });
    }
}

/// Returns the MTU of a path that has lost packets of the overlay's `mtu`: the least with which IPv6 works.
fn narrow_mtu(mtu: u32) -> u32 {
    mtu.min(MIN_MTU_V6)
}

/// Returns the MTU for traffic between containers of different nodes, in bytes.
async fn overlay_mtu(netlink: &Netlink, address: Option<IpAddr>, overlay: Overlay) -> Result<u32, Error> {
    let Some(address) = address else { return Ok(DEFAULT_MTU - overlay::overhead(overlay)) };
    let link = netlink.link_with(address).await?;
    let links = netlink.links().await?;
    let mtu = links.iter().find(|(index, ..)| Some(*index) == link).map(|(_, _, mtu)| *mtu);
    Ok(mtu.unwrap_or(DEFAULT_MTU).min(u32::from(u16::MAX)).saturating_sub(overlay::overhead(overlay)))
}
