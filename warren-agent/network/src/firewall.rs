//! Lets containers' traffic pass the machine's other firewalls, and proves that it does (ADR 55).
//!
//! Every netfilter chain on a packet's way must accept it, so no rule in Warren's own table can undo another's drop.

mod advice;
mod firewalld;
mod foreign;
mod iptables;
mod proof;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use warren_proto::v1;

use self::{
    foreign::ForeignRules,
    iptables::{HostServices, Iptables},
    proof::{OpenPort, Proof},
};
use super::{Error, Network, host};
use crate::directory::{Tables, published};

/// Interval at which the kernel is asked whether nftables rules have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between readings of the legacy iptables, whose changes the kernel does not count.
const LEGACY_INTERVAL: Duration = Duration::from_secs(10);
/// Intervals between proofs while nothing changes: after one that has succeeded, and after one that has failed.
const PROOF_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What other firewalls block, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Blocked {
    /// Of containers' own traffic.
    pub(super) containers: Option<String>,
    /// Of the ports for clients.
    pub(super) ports: Option<String>,
    /// Of those, the ones that some networks can reach, which may be what the admin wants.
    pub(super) restricted_ports: Option<String>,
    /// How to open the overlay's port, if another firewall may close it.
    pub(super) overlay_advice: String,
}

/// Follows the other firewalls of a node.
struct FirewallWatch {
    network: Network,
    iptables: Vec<Iptables>,
    host_services: HostServices,
    foreign: ForeignRules,
    /// The generation of nftables that `foreign` was read at, and when.
    read: Option<(Option<u32>, Instant)>,
    /// The ports of the last proof.
    ports: BTreeSet<OpenPort>,
    next_proof: Instant,
    /// The result of the last proof.
    blocked: Blocked,
}

/// Keeps the node's rules in other firewalls, and its conditions about them, up to date. Never ends.
pub(super) async fn watch(network: Network) {
    let mut watch = FirewallWatch {
        network,
        iptables: Iptables::all(),
        host_services: HostServices::default(),
        foreign: ForeignRules::default(),
        read: None,
        ports: BTreeSet::new(),
        next_proof: Instant::now(),
        blocked: Blocked::default(),
    };
    if !watch.network.0.options.firewall_rules {
        remove(&watch.network.0.directory.addressing().unwrap_or_default().node_id).await;
    }
    loop {
        // The added rules rely on Warren's own, which keep other hosts from the containers.
        if watch.network.has_rules() {
            watch.follow_rules().await;
            watch.prove_if_due().await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes all that an agent has added to other firewalls. Failures are logged.
pub(super) async fn remove(node_id: &str) {
    for iptables in Iptables::all() {
        iptables.remove().await;
    }
    firewalld::remove(node_id).await;
}

/// Returns the ports at which a connection would wake a service.
fn waking_ports(tables: &Tables) -> BTreeSet<u32> {
    let sleepers = Vec::from_iter(tables.services.values().filter(|service| service.may_sleep()));
    let is_sleeper = |backend: &v1::IngressBackend| sleepers.iter().any(|it| it.name == backend.service_name);
    let tcp = tables.ingresses.values().filter_map(|ingress| ingress.spec.as_ref()?.tcp.as_ref());
    let of_ingresses = tcp.filter(|tcp| tcp.backends.iter().any(is_sleeper)).map(|tcp| tcp.port);
    sleepers.iter().flat_map(|service| published(service)).map(|port| port.host_port).chain(of_ingresses).collect()
}

impl FirewallWatch {
    async fn follow_rules(&mut self) {
        let generation = host::rules_generation();
        let is_uncounted = || generation.is_none() || self.iptables.iter().any(Iptables::is_legacy_in_use);
        let is_stale =
            |(known, at): (_, Instant)| known != generation || (at.elapsed() >= LEGACY_INTERVAL && is_uncounted());
        let is_proof_due = Instant::now() >= self.next_proof;
        let host_services = self.find_host_services();
        if !is_proof_due && !self.read.is_none_or(is_stale) && host_services == self.host_services {
            return;
        }
        self.host_services = host_services;
        self.read = Some((generation, Instant::now()));
        let foreign = ForeignRules::read(&self.iptables).await;
        if foreign != self.foreign {
            self.foreign = foreign;
            self.next_proof = Instant::now();
        }

        // Also if they look the same: a reload may have undone what was added after the last reading.
        if self.network.0.options.firewall_rules {
            let overlay = self.network.overlay_link();
            for iptables in self.iptables.iter_mut().filter(|iptables| self.foreign.has_table(iptables.table())) {
                iptables.reconcile(&overlay, &self.host_services).await;
            }
            if let Some(links) = self.foreign.of_firewalld() {
                firewalld::reconcile(&links, &overlay).await;
            }
        }
    }

    async fn prove_if_due(&mut self) {
        let may_drop = self.foreign.may_drop();
        let ports = if may_drop { self.open_ports() } else { BTreeSet::new() };
        if Instant::now() < self.next_proof && ports == self.ports {
            return;
        }
        self.ports = ports;
        let proof = if may_drop { self.prove().await } else { Ok(Proof::default()) };
        let blocked = match proof {
            Ok(proof) => advice::explain(&proof, &self.ports, &self.foreign, &self.network.overlay_link()),
            Err(error) => {
                tracing::warn!(%error, "cannot check the data path; retrying");
                self.next_proof = Instant::now() + RETRY_INTERVAL;
                return;
            }
        };

        // A failure counts when it is seen twice: a firewall may be in the middle of a reload.
        let has_failed = blocked.containers.is_some() || blocked.ports.is_some();
        let is_confirmed = !has_failed || blocked == self.blocked;
        if is_confirmed {
            self.next_proof = Instant::now() + if has_failed { RETRY_INTERVAL } else { PROOF_INTERVAL };
            self.network.changing().blocked = blocked.clone();
        } else {
            self.next_proof = Instant::now();
        }
        self.blocked = blocked;
    }

    /// Tries the data path. Rules for the link of the node's address do not apply to those packets, so they are read.
    async fn prove(&self) -> Result<Proof, Error> {
        let waking = waking_ports(&self.network.0.directory.tables().borrow());
        let dialled = self.ports.iter().copied().filter(|port| !waking.contains(&port.number.into())).collect();
        let mut proof = self.network.prove(&dialled).await?;
        let own = self.network.0.directory.tables().borrow().own_address();
        let Some(own) = own else { return Ok(proof) };
        let netlink = &self.network.0.netlink;
        let uplink = netlink.link_with(own).await?;
        if let Some((_, name, _)) = netlink.links().await?.into_iter().find(|(index, ..)| Some(*index) == uplink) {
            let is_closed = |port: &OpenPort| proof.closed.contains(port) || self.foreign.close_on(&name, *port);
            proof.closed = self.ports.iter().copied().filter(is_closed).collect();
        }
        Ok(proof)
    }

    fn find_host_services(&self) -> HostServices {
        let tables = self.network.0.directory.tables();
        let tables = tables.borrow();
        let Some(own) = tables.own_address() else {
            return HostServices::default();
        };
        let own = own.to_string();
        let here = tables
            .services
            .values()
            .filter(|service| service.endpoints.iter().any(|endpoint| endpoint.addresses.contains(&own)));
        let mut ports = here.flat_map(|service| &service.ports).peekable();
        if ports.peek().is_none() {
            return HostServices::default();
        }
        HostServices {
            ports: ports
                .map(|port| (port.container_port, if port.protocol() == v1::Protocol::Udp { "udp" } else { "tcp" }))
                .collect(),
            nodes: tables
                .nodes
                .values()
                .filter(|node| node.address != own)
                .filter_map(|node| node.address.parse().ok())
                .collect(),
        }
    }

    /// Returns the ports at which clients should reach this node.
    fn open_ports(&self) -> BTreeSet<OpenPort> {
        let directory = &self.network.0.directory;
        let listening = directory.ingress_ports();
        let tables = directory.tables();
        let tables = tables.borrow();
        let own = tables.addressing.as_ref().map(|addressing| &addressing.node_id);
        let mut ports = BTreeSet::new();
        for service in tables.services.values() {
            for port in published(service).filter(|port| port.host_ip.is_empty()) {
                let is_everywhere = port.publish_mode() != v1::PublishMode::Host;
                let is_served = service.serving().any(|endpoint| is_everywhere || Some(&endpoint.node_id) == own);
                if is_served || service.is_awaited() {
                    ports.insert(OpenPort {
                        number: port.host_port as u16,
                        is_udp: port.protocol() == v1::Protocol::Udp,
                        is_forwarded: true,
                    });
                }
            }
        }
        if let [http, https, ..] = listening[..] {
            for spec in tables.ingresses.values().filter_map(|ingress| ingress.spec.as_ref()) {
                let number = match &spec.tcp {
                    Some(tcp) => tcp.port as u16,
                    None if spec.tls.is_some() => https,
                    None => http,
                };
                ports.insert(OpenPort { number, is_udp: false, is_forwarded: false });
                if spec.tls.as_ref().is_some_and(|tls| !tls.passthrough) {
                    // For the redirect to HTTPS, and for ACME.
                    ports.insert(OpenPort { number: http, is_udp: false, is_forwarded: false });
                }
            }
        }
        ports
    }
}
