//! Two nodes' networks in the test's own process, with directories that lag for as long as the test wants.

use std::{collections::HashMap, fs, path::Path};

use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use warren_agent_network::{
    self as network, Attachment, Network,
    directory::{Addressing, Directory},
};
use warren_proto::v1;
use warren_spec::Overlay;
use warren_tests::{ExternalHost, World, run, until};

use super::probe::{echoes, inside, pings, reaches, tcp, udp, udp_socket, unlimit_icmp};

const ADDRESSES: [&str; 2] = [ExternalHost::HERE, ExternalHost::THERE];

struct Node {
    directory: Directory,
    network: Network,
    attached: Vec<String>,
    runtime: Runtime,
}

fn node_entry(at: usize) -> v1::NodeEntry {
    let subnets = vec![format!("10.128.{at}.0/24"), format!("fd00:0:0:{at}::/64")];
    v1::NodeEntry { id: at.to_string(), address: ADDRESSES[at].into(), subnets, ..Default::default() }
}

fn service(name: &str, container: &Attachment) -> v1::ServiceEntry {
    let other_addresses = container.addresses.iter().map(ToString::to_string).collect();
    v1::ServiceEntry { id: name.replace('/', "-"), name: name.to_owned(), other_addresses, ..Default::default() }
}

impl Node {
    /// Starts one in this thread's network namespace, which the threads of its runtime inherit.
    fn start(files: &Path, at: usize) -> Self {
        unlimit_icmp();
        let options = network::Options {
            run_dir: files.join(format!("netns-{at}")),
            data_dir: files.join(format!("network-{at}")),
            address: ADDRESSES[at].parse().ok(),
            overlay: Some(Overlay::Vxlan),
            domain: "warren".to_owned(),
            reach: Vec::new(),
            metrics_port: 9465,
            managers_metrics_port: 9464,
            firewall_rules: true,
        };
        let directory = Directory::open(&options.data_dir);
        directory.set_addressing(Addressing {
            node_id: at.to_string(),
            subnets: node_entry(at).subnets.iter().map(|net| net.parse().expect("a prefix")).collect(),
            cluster: ["10.128.0.0/10", "fd00::/50"].map(|net| net.parse().expect("a prefix")).into(),
        });
        let nodes = vec![node_entry(0), node_entry(1)];
        directory.update(v1::NetworkUpdate { complete: true, nodes, ..Default::default() }, 1);
        let runtime = Runtime::new().expect("a runtime");
        let network = runtime.block_on(Network::start(options, directory.clone(), &HashMap::new())).expect("a network");
        runtime.spawn(network.clone().run(CancellationToken::new()));
        until("the rules are loaded", || network.check().ok());
        Self { directory, network, attached: Vec::new(), runtime }
    }

    fn attach(&mut self, service: &'static str) -> Attachment {
        let (network, id) = (self.network.clone(), format!("{:012}", self.attached.len()));
        self.attached.push(id.clone());
        let attached = self.runtime.spawn(async move { network.attach(&id, service).await });
        self.runtime.block_on(attached).expect("no panic").expect("a namespace")
    }

    /// Adds entries to the directory, and waits until the rules follow it.
    fn list(&self, services: Vec<v1::ServiceEntry>) {
        self.update(v1::NetworkUpdate { services, ..Default::default() });
    }

    fn update(&self, update: v1::NetworkUpdate) {
        let version = self.directory.version_of_rules().number + 1;
        self.directory.update(v1::NetworkUpdate { version, ..update }, 1);
        until("the rules follow", || (self.directory.version_of_rules().number == version).then_some(()));
    }

    fn detach_all(&mut self) {
        for id in self.attached.drain(..) {
            let _ = self.runtime.block_on(self.network.detach(&id));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.detach_all();
    }
}

fn start(name: &str) -> (World, ExternalHost, Node, Node) {
    let world = World::empty(name);
    let (other, files) = (ExternalHost::new(&world), world.path(""));
    let there = inside(&Path::new("/run/netns").join(other.name()), || Node::start(&files, 1));
    (world, other, Node::start(&files, 0), there)
}

/// The kind of cloudnativelabs/kube-router#873 and aws/aws-network-policy-agent#345.
#[test]
fn a_container_is_isolated_and_connected_before_it_is_listed() {
    let (_world, _other, mut here, mut there) = start("unlisted");
    let table = || run("nft", &["--handle", "list", "table", "inet", "warren"]).succeeded();
    let without_stacks = table();
    let (db, unlisted) = (there.attach("prod/db"), there.attach("prod/cache"));
    here.list(vec![service("prod/db", &db)]);
    let web = here.attach("prod/web");
    assert!(reaches(&web, &db));
    assert_eq!(pings(&web, &db), 2);
    for name in ["staging/web", "web"] {
        let stranger = here.attach(name);
        assert_eq!([&db, &unlisted, &web].map(|server| reaches(&stranger, server)), [false; 3], "{name}");
        assert!(!reaches(&db, &stranger), "{name}");
    }
    assert_eq!(pings(&here.attach("web"), &db), 0);

    here.detach_all();
    here.update(v1::NetworkUpdate { removed_services: vec!["prod-db".to_owned()], ..Default::default() });
    assert_eq!(table(), without_stacks, "nothing is left, and the handles show that the table was never replaced");
}

#[test]
fn a_reused_address_inherits_neither_clients_nor_flows() {
    let (world, _other, mut here, mut there) = start("reused");
    let (db, web) = (here.attach("prod/db"), there.attach("prod/web"));
    let listed = vec![service("prod/db", &db), service("prod/web", &web)];
    there.list(listed.clone());
    let [flow, server] = udp(&web, &db, db.addresses[0]);
    assert!(echoes(&flow, &server) && echoes(&flow, &server));

    // Without this file, the next agent begins with the first address again. Both directories stay as they are.
    drop(here);
    fs::remove_file(world.path("netns-0-next")).expect("it exists");
    let mut here = Node::start(&world.path(""), 0);
    here.list(listed);
    let successor = here.attach("staging/db");
    assert_eq!(successor.addresses, db.addresses);
    assert!(!echoes(&flow, &udp_socket(&successor, server.local_addr().expect("bound").port())));
    assert_eq!([reaches(&web, &successor), reaches(&successor, &web)], [false; 2]);
}

#[test]
fn networks_hold_before_a_container_is_listed_and_after_its_service_is_deleted() {
    let (_world, other, mut here, mut there) = start("divided");
    let entry = |name: &str, networks: &[&str]| v1::ServiceEntry {
        id: name.to_owned(),
        name: format!("prod/{name}"),
        networks: networks.iter().map(|network| (*network).to_owned()).collect(),
        internal: name == "api",
        ..Default::default()
    };
    let mut services = vec![entry("db", &["1_Back.end"]), entry("api", &["1_Back.end", "default"]), entry("web", &[])];
    there.list(services.clone());
    let db = there.attach("prod/db");
    services[0].other_addresses = service("prod/db", &db).other_addresses;
    here.list(services);
    let [api, web, unknown] = ["prod/api", "prod/web", "prod/unknown"].map(|service| here.attach(service));
    let namespaces = ["/proc/thread-self/ns/net".into(), Path::new("/run/netns").join(other.name())];
    let [own_node, other_node] = [0, 1].map(|at| Attachment {
        namespace: namespaces[at].clone(),
        addresses: vec![ADDRESSES[at].parse().expect("an address")],
    });
    let check = || {
        let reached = |client| [&db, &api, &web, &other_node].map(|server| reaches(client, server));
        assert_eq!(reached(&api), [true, true, true, false]);
        assert_eq!(reached(&web), [false, true, true, true]);
        assert_eq!(reached(&unknown)[..3], [false; 3]);
        // Not with UDP, which the node would answer from another of its addresses.
        assert_eq!([&api, &web].map(|client| tcp(client, &own_node, own_node.addresses[0]).is_some()), [false, true]);
        assert!(reaches(&own_node, &api) && !reaches(&web, &unknown));
    };
    check();
    here.update(v1::NetworkUpdate { removed_services: vec!["api".to_owned(), "web".to_owned()], ..Default::default() });
    check();

    // The server's node alone knows that the client has left the network.
    there.list(vec![v1::ServiceEntry { id: "api".to_owned(), ..service("prod/api", &api) }]);
    assert!(!reaches(&api, &db));
}

#[test]
fn a_container_that_becomes_internal_receives_no_more_datagrams() {
    let (_world, other, mut here, _there) = start("receiving");
    let entry =
        |internal| v1::ServiceEntry { id: "api".into(), name: "prod/api".into(), internal, ..Default::default() };
    here.list(vec![entry(false)]);
    let api = here.attach("prod/api");
    let outside = Attachment { namespace: Path::new("/run/netns").join(other.name()), addresses: Vec::new() };
    let [client, server] = udp(&api, &outside, ADDRESSES[1].parse().expect("an address"));
    client.send(b"?").expect("a route");
    server.connect(until("it arrives", || server.recv_from(&mut [0]).ok()).1).expect("a route");
    server.send(b"!").expect("a route");
    until("the answer arrives", || client.recv(&mut [0]).ok());

    here.list(vec![entry(true)]);
    server.send(b"!").expect("a route");
    until("it is refused", || {
        assert!(client.recv(&mut [0]).is_err(), "it has arrived");
        server.recv(&mut [0]).err().filter(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    });
}
