//! A node's network, resolver and eBPF programs in the test's own process, with a directory that the test writes.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    net::UdpSocket,
    os::fd::AsFd as _,
    path::Path,
    thread,
    time::Duration,
};

use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use warren_agent::dns::{self, Resolver};
use warren_agent_host::paths::HostPaths;
use warren_agent_network::{
    self as network, Attachment, Network, RESOLVER,
    directory::{Addressing, Directory},
};
use warren_agent_probes::{self as probes, Maps, Signals};
use warren_proto::v1;
use warren_spec::Overlay;
use warren_tests::{World, run, until};

pub(super) const DOMAIN: &str = "Warren.example";
const CONTAINERS: [&str; 2] = ["first", "second"];

/// What has answered a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Kernel,
    Agent,
}

pub(super) struct Node {
    pub containers: [Attachment; 2],
    pub maps: Maps,
    directory: Directory,
    network: Network,
    runtime: Runtime,
    _world: World,
}

impl Node {
    /// Starts one whose containers may send `rate` queries per second.
    pub(super) fn start(name: &str, rate: u32) -> Self {
        let world = World::empty(name);
        let _ = run("ip", &["address", "add", &format!("{RESOLVER}/32"), "dev", "lo"]).succeeded();
        let probes = probes::Options {
            pin_dir: world.pins(),
            dns_cgroup: world.cgroup_parent().into(),
            host: HostPaths::default(),
            registered_only: true,
            dns_timeout: Duration::from_secs(1),
            dns_slow: Duration::ZERO,
            dns_ports: Vec::new(),
            max_workloads: 1,
            signals: Signals::ALL,
        };
        let network = network::Options {
            run_dir: world.path("netns"),
            data_dir: world.path("network"),
            address: None,
            overlay: Some(Overlay::Vxlan),
            domain: DOMAIN.to_owned(),
            reach: Vec::new(),
            metrics_port: 0,
            managers_metrics_port: 0,
            firewall_rules: true,
        };
        let dns = dns::Options {
            domain: DOMAIN.to_owned(),
            upstreams: Vec::new(),
            resolv_conf: "/dev/null".into(),
            rate: rate.try_into().expect("not 0"),
        };
        let maps = Maps::open(&probes).expect("the probes load");
        let directory = Directory::open(&network.data_dir);
        let subnets = vec!["10.128.0.0/24".parse().expect("a prefix")];
        directory.set_addressing(Addressing { subnets, ..Addressing::default() });
        let resolver = Resolver::new(dns).expect("a domain").with_kernel(Some(&maps), &directory);
        // Its threads inherit the world's network namespace.
        let runtime = Runtime::new().expect("a runtime");
        let network = runtime.block_on(Network::start(network, directory.clone(), &HashMap::new())).expect("a network");
        runtime.block_on(network.set_answers(resolver.kernel()));
        let containers = CONTAINERS.map(|id| runtime.block_on(network.attach(id, "client")).expect("a namespace"));
        runtime.spawn(resolver.clone().run(directory.clone(), network.clone(), CancellationToken::new()));
        until("the resolver listens", || resolver.check().ok());
        Self { containers, maps, directory, network, runtime, _world: world }
    }

    /// Replaces all services, and waits until the node would acknowledge that.
    pub(super) fn set_services(&self, services: Vec<v1::ServiceEntry>) {
        let version = self.directory.version_of_names().number + 1;
        self.directory.update(v1::NetworkUpdate { complete: true, services, version, ..Default::default() }, 1);
        until("the names are applied", || (self.directory.version_of_names().number == version).then_some(()));
    }

    pub(super) fn client(&self, container: usize) -> UdpSocket {
        inside(&self.containers[container].namespace, client)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for id in CONTAINERS {
            let _ = self.runtime.block_on(self.network.detach(id));
        }
    }
}

/// Does something in a network namespace.
pub(crate) fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let namespace = File::open(namespace).expect("a namespace");
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("permitted");
        work()
    };
    thread::scope(|scope| scope.spawn(enter).join().expect("it does not panic"))
}

/// Returns a socket that is connected to the resolver of this thread's world.
pub(super) fn client() -> UdpSocket {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a port");
    socket.connect((RESOLVER, 53)).expect("a route");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    socket
}

pub(super) fn exchange(client: &UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    client.send(query)?;
    let mut answer = [0; 2048];
    client.recv(&mut answer).map(|length| answer[..length].to_vec())
}

/// Asks an otherwise idle [`Node`].
pub(super) fn ask(client: &UdpSocket, query: &[u8]) -> (By, Vec<u8>) {
    let before = packets_received();
    let answer = exchange(client, query).expect("an answer");
    (if packets_received() == before { By::Kernel } else { By::Agent }, answer)
}

/// Counts the packets that have reached the node's IPv4 stack.
pub(super) fn packets_received() -> u64 {
    let table = fs::read_to_string("/proc/thread-self/net/snmp").expect("readable");
    let received = table.lines().nth(1).and_then(|ip| ip.split(' ').nth(3)?.parse().ok());
    received.expect("InReceives")
}

/// Returns a service whose name resolves to its containers, which have the IPv4 addresses 10.129.`network`.SLOT.
pub(super) fn service(name: &str, network: u8, replicas: u32) -> v1::ServiceEntry {
    let endpoint = |slot| v1::Endpoint {
        container_id: format!("{slot}of{name}"),
        slot,
        addresses: vec![format!("10.129.{network}.{slot}")],
        healthy: true,
        ..Default::default()
    };
    v1::ServiceEntry {
        id: name.to_owned(),
        name: name.to_owned(),
        virtual_addresses: vec![format!("10.127.{network}.1"), format!("fd01::{network}")],
        endpoint_mode: v1::EndpointMode::Dnsrr.into(),
        endpoints: (1..=replicas).map(endpoint).collect(),
        ..Default::default()
    }
}
