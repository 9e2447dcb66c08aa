//! The kernel answers containers' queries for the addresses of service names, also while no agent runs.

mod equality;
pub(crate) mod node;

use std::{
    collections::BTreeSet,
    fs,
    net::UdpSocket,
    os::fd::{AsFd as _, AsRawFd as _},
    path::Path,
    time::Instant,
};

use aya::maps::MapData;
use hickory_proto::op::{Message, ResponseCode};
use rustix::net::SendFlags;
use warren_agent_network::RESOLVER;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Inside, World, query, run, until};

use self::node::{By, Node, ask, client, exchange, inside, packets_received, service};

const A: u16 = 1;
const TXT: u16 = 16;
const AAAA: u16 = 28;

fn addresses(answer: &[u8]) -> Vec<String> {
    Message::from_vec(answer).expect("a DNS message").answers.iter().map(|record| record.data.to_string()).collect()
}

/// Returns a name's IPv4 addresses, sorted.
fn look_up(client: &UdpSocket, name: &str) -> (By, String) {
    let (by, answer) = ask(client, &query(1, name, A));
    let mut addresses = addresses(&answer);
    addresses.sort();
    (by, addresses.join(" "))
}

#[test]
fn names_resolve_while_the_agent_is_dead() {
    let mut world = World::with_containerd("answers-dead");
    world.dns_port = 53;
    let mut world = world.and_warren();
    let script = "echo hello > /tmp/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /tmp & wait";
    world.create("web", 1, &["--publish", "target=80"], script);
    let user = Inside::of(&world, "user", &[]);
    let names = ["web", "web.warren", "WEB.Warren.", "web-1", "vip.web"];
    let fetch = format!("for name in {}; do wget -qO- http://$name/; done", names.join(" "));
    let served = (0, "hello".repeat(names.len()));
    let fetch = |world: &World| {
        let (code, output) = user.shell(world, &fetch);
        (code, output.replace('\n', ""))
    };
    until("the service answers", || (fetch(&world) == served).then_some(()));
    let seen = |world: &World| world.agent_metrics().sum("warren_dns_queries_total", &["service=\"user\""]);
    let before = seen(&world);

    world.agent.take().expect("it runs").kill();
    assert_eq!(fetch(&world), served);

    // The next agent counts each name's two queries, both at the container's socket and as the resolver's.
    world.start_agent(&[]);
    world.wait_ready();
    assert_eq!(seen(&world) - before, 10.0);
    let (metrics, local) = (world.agent_metrics(), "source=\"local\"");
    for kind in ["type=\"A\"", "type=\"AAAA\""] {
        assert_eq!(metrics.sum("warren_dns_server_requests_total", &[kind, local, "rcode=\"noerror\""]), 5.0);
    }
    assert_eq!(metrics.sum("warren_dns_server_request_duration_seconds_count", &[local]), 10.0);
    assert_eq!(metrics.sum("warren_dns_server_kernel_answers_total", &[]), 10.0);
}

#[test]
fn the_kernel_keeps_no_names_that_no_agent_maintains() {
    let mut world = World::with_warren("answers-off");
    let user = Inside::of(&world, "user", &[]);
    let socket = inside(Path::new(&format!("/proc/{}/ns/net", user.pid)), client);
    let resolves = |name: &str| exchange(&socket, &query(1, name, A)).ok().map(|answer| !addresses(&answer).is_empty());
    for setting in ["--no-kernel-answers", "--no-probes"] {
        world.create("old", 1, &[], EXIT_ON_SIGTERM);
        until("the name is known", || (resolves("old") == Some(true)).then_some(()));
        world.agent.take().expect("it runs").kill();
        world.start_agent(&[setting]);
        world.wait_ready();
        let _ = world.warren(&["service", "rm", "old", "--wait"]).succeeded();
        until("the name is gone", || (resolves("old") == Some(false)).then_some(()));
        assert_eq!(resolves("user"), Some(true), "with {setting}");
        world.agent.take().expect("it runs").kill();
        assert_eq!(resolves("user"), None, "after {setting}");

        world.start_agent(&[]);
        world.wait_ready();
        until("the name stays gone", || (resolves("old") == Some(false)).then_some(()));
    }
    world.agent.take().expect("it runs").kill();
    assert_eq!(resolves("user"), Some(true));
    // As an agent of an earlier release does, which knows nothing of the filters.
    fs::remove_dir_all(world.pins()).expect("removable");
    until("the kernel stops answering", || resolves("user").is_none().then_some(()));
}

#[test]
fn the_kernel_and_the_resolver_agree_on_aliases() {
    let node = Node::start("answers-aliases", u32::MAX);
    let long = ["label"; 20].join(".");
    let mut services = [service("db", 1, 1), service("web", 2, 1), service("prod/db", 3, 1)];
    let aliases = [&format!("my_db db.example.com both web vip.x db.prod {long}"), "both", "theirs"];
    for (service, aliases) in services.iter_mut().zip(aliases) {
        service.aliases = aliases.split(' ').map(str::to_owned).collect();
    }
    node.set_services(services.into());
    let (container, host) = (node.client(0), client());
    for (name, by, expected) in [
        ("My_DB", By::Kernel, "10.129.1.1"),
        ("my_db.*", By::Kernel, "10.129.1.1"),
        ("DB.example.com", By::Kernel, "10.129.1.1"),
        ("db.example.com.default.*", By::Agent, "10.129.1.1"),
        ("both", By::Kernel, "10.129.1.1 10.129.2.1"),
        ("web", By::Kernel, "10.129.2.1"),
        ("vip.x", By::Agent, "10.129.1.1"),
        ("vip.x.*", By::Agent, ""),
        ("db.prod", By::Kernel, "10.129.1.1"),
        ("db.prod.*", By::Kernel, "10.129.3.1"),
        ("theirs", By::Agent, ""),
        ("theirs.prod.*", By::Kernel, "10.129.3.1"),
        (long.as_str(), By::Agent, "10.129.1.1"),
    ] {
        let name = name.replace('*', node::DOMAIN);
        assert_eq!(look_up(&container, &name), (by, expected.to_owned()), "{name}");
        assert_eq!(look_up(&host, &name).1, expected, "{name}");
    }
}

#[test]
fn names_that_cannot_be_written_are_left_to_the_resolver() {
    let node = Node::start("answers-full", u32::MAX);
    let client = node.client(0);
    // The map for names with several addresses has room for 1024.
    let names: Vec<_> = (0..1030).map(|i| format!("s{i}")).collect();
    node.set_services(names.iter().map(|name| service(name, 0, 1)).collect());
    node.set_services(names.iter().map(|name| service(name, 1, 2)).collect());
    let answers: Vec<_> = names.iter().map(|name| look_up(&client, name)).collect();
    let count = |by| answers.iter().filter(|answer| answer.0 == by && answer.1 == "10.129.1.1 10.129.1.2").count();
    assert_eq!([By::Kernel, By::Agent].map(count), [1024, 6]);

    node.set_services(vec![service("web", 2, 1)]);
    assert_eq!(look_up(&client, "web"), (By::Kernel, "10.129.2.1".to_owned()));
    freeze(&node.maps.directory().join("ANSWER_SINGLE"));
    node.set_services(vec![service("web", 3, 1)]);
    assert_eq!(look_up(&client, "web"), (By::Agent, "10.129.3.1".to_owned()));
}

/// Makes all further changes of a pinned map fail.
fn freeze(pin: &Path) {
    const BPF_MAP_FREEZE: libc::c_long = 22;
    let map = MapData::from_pin(pin).expect("a map");
    let fd = map.fd().as_fd().as_raw_fd();
    // SAFETY: the command's only attribute is the descriptor.
    assert_eq!(unsafe { libc::syscall(libc::SYS_bpf, BPF_MAP_FREEZE, &raw const fd, size_of_val(&fd)) }, 0);
}

#[test]
fn kernel_and_resolver_share_each_containers_rate_limit() {
    let node = Node::start("answers-rate", 10);
    node.set_services(vec![service("web", 0, 1)]);
    let (greedy, began) = (node.client(0), Instant::now());
    let code =
        |kind| Message::from_vec(&ask(&greedy, &query(1, "web", kind)).1).expect("a message").metadata.response_code;
    let codes: Vec<_> = [A, TXT].repeat(100).into_iter().map(code).collect();
    let limit = 20.0 + 10.0 * began.elapsed().as_secs_f64();
    assert_eq!(codes[..20], [ResponseCode::NoError; 20], "the burst");
    let answered = codes.iter().filter(|code| **code != ResponseCode::Refused).count();
    assert!(answered as f64 <= limit, "{answered} answers, where {limit} are allowed");
    assert_eq!(look_up(&node.client(1), "web"), (By::Kernel, "10.129.0.1".to_owned()));
    until("the kernel answers again", || (look_up(&greedy, "web").0 == By::Kernel).then_some(()));
}

#[test]
fn only_a_containers_own_queries_to_the_resolver_are_answered() {
    let node = Node::start("answers-packets", u32::MAX);
    node.set_services(vec![service("web", 0, 3)]);
    let (client, request) = (node.client(0), query(1, "web", A));
    let firsts: BTreeSet<_> = (0..100).map(|_| addresses(&ask(&client, &request).1).remove(0)).collect();
    assert_eq!(firsts.len(), 3, "each address comes first in some answers");

    // The checksum of a datagram that is written in parts is not offloaded, so that of the answer is verified.
    rustix::net::send(&client, &request[..5], SendFlags::MORE).expect("sent");
    let (by, answer) = ask(&client, &request[5..]);
    assert_eq!((by, addresses(&answer).len()), (By::Kernel, 3));

    let [own, other] = node.containers.each_ref().map(|container| container.addresses[0]);
    let namespace = &node.containers[0].namespace;
    inside(namespace, || run("ip", &["address", "add", &format!("{other}/32"), "dev", "lo"]).succeeded());
    let resolver = RESOLVER.to_string();
    for (source, destination) in [(other, (&*resolver, 53)), (own, (&*resolver, 54)), (own, ("10.128.0.1", 53))] {
        let (socket, before) =
            (inside(namespace, || UdpSocket::bind((source, 0)).expect("a port")), packets_received());
        socket.send_to(&request, destination).expect("sent");
        until("the packet goes on to the node", || (packets_received() > before).then_some(()));
    }
}
