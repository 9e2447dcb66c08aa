//! Busy connections between containers skip the node's network stack, and nothing else changes for them.

pub(crate) mod pair;

use std::{
    fs,
    io::Read as _,
    iter,
    net::{IpAddr, SocketAddr, TcpListener},
};

use aya::maps::HashMap;
use socket2::{Domain, SockRef, Socket, Type};
use warren_agent_ebpf::abi::shortcut::{Direction, Grant};
use warren_tests::{Cli as _, Inside, Site, World, run, until, until_within};

use self::pair::{Connection, LIMIT, MIB, Pair, add_rule, packets, with_strict_tracking, within};
use crate::probes::dns::pinned;

fn received_bytes(container: &Inside) -> u64 {
    let table = container.proc("net/dev");
    let fields = table.lines().find_map(|line| line.trim().strip_prefix("eth0:")).expect("a link");
    fields.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).expect("a number")
}

fn checksum_errors(container: &Inside) -> u64 {
    // The last of TCP's counters.
    let table = container.proc("net/snmp");
    table
        .lines()
        .rfind(|line| line.starts_with("Tcp:"))
        .and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .expect("a number")
}

#[test]
fn a_busy_connection_takes_the_shortcut_until_a_rule_drops_it() {
    let world = World::with_warren("shortcut");
    let pair = Pair::new(&world, [&[]; 2]);
    assert_eq!(pair.addresses.len(), 2);
    for address in pair.addresses.iter().copied().chain(pair.server.addresses[0].parse()) {
        let connection = pair.connect(address);
        connection.speed_up(|| packets(&world));
        let before = received_bytes(&pair.server);
        connection.transfer(8);
        assert!(received_bytes(&pair.server) - before >= 8 * MIB as u64, "the container's counters have missed some");

        add_rule("drop");
        connection.check_stopped();
        let _ = run("nft", &["delete table inet admin"]).succeeded();
    }
}

#[test]
fn a_connection_that_tracking_has_missed_can_be_idle_and_be_reset() {
    let world = with_strict_tracking("shortcut-missed");
    let pair = Pair::new(&world, [&[]; 2]);
    let idle = pair.connect(pair.addresses[0]);
    idle.speed_up(|| packets(&world));
    let reset = pair.connect(pair.addresses[0]);
    reset.speed_up(|| packets(&world));
    reset.transfer(2560);
    reset.check_reset();

    idle.check_after_pause();
}

#[test]
fn a_connection_that_was_reset_is_forgotten_at_once() {
    let world = World::with_warren("shortcut-reset");
    let pair = Pair::new(&world, [&[]; 2]);
    for address in pair.addresses.iter().copied().chain(pair.server.addresses[0].parse()) {
        let connection = pair.connect(address);
        connection.speed_up(|| packets(&world));
        let port = format!("sport={} ", connection.client.local_addr().expect("an address").port());
        let is_established = || {
            let table = fs::read_to_string("/proc/thread-self/net/nf_conntrack").expect("a table");
            table.lines().any(|entry| entry.contains(&port) && entry.contains("ESTABLISHED"))
        };
        assert!(is_established());

        // Otherwise the next connection from this port would reach this container, even after an update.
        connection.check_reset();
        until_within(5 * LIMIT, "its entry is gone", || (!is_established()).then_some(()));
    }
}

#[test]
fn checksums_are_right_after_each_kind_of_translation() {
    let world = World::with_warren("shortcut-checksums");
    let mut pair = Pair::new(&world, [&[], &["--publish=8000:80", "--readiness=running"]]);
    for container in [&pair.client, &pair.server] {
        // With offloading, nobody would compute or check a checksum between containers.
        let _ = within(container, || run("ethtool", &["--offload", "eth0", "tx", "off", "rx", "off"])).succeeded();
    }
    let check = |pair: &Pair, to: SocketAddr| {
        let connection = pair.connect_to(to);
        connection.speed_up(|| packets(&world));
        connection.transfer(4);
    };
    let [node, _] = pair.server.addresses[0].rsplit_once('.').expect("IPv4").into();
    check(&pair, format!("{node}.1:8000").parse().expect("an address"));
    for address in &pair.addresses {
        check(&pair, (*address, 80).into());
    }
    let errors = [&pair.client, &pair.server].map(checksum_errors);

    // A container that reaches itself has both addresses translated.
    pair.client = Inside::only(&world, "server");
    for address in &pair.addresses {
        check(&pair, (*address, 80).into());
    }
    assert_eq!((errors, checksum_errors(&pair.server)), ([0, 0], 0));
}

#[test]
fn a_packet_with_another_containers_address_does_not_follow_its_connection() {
    const OWN: [u8; 4] = *b"mine";
    const FORGED: [u8; 4] = *b"fake";
    let world = World::with_warren("shortcut-forged");
    let (pair, stranger) = (Pair::new(&world, [&[]; 2]), Inside::of(&world, "stranger", &[]));
    let connection = pair.connect(pair.addresses[0]);
    connection.speed_up(|| packets(&world));

    let raw = |container, protocol: i32| {
        within(container, || Socket::new(Domain::IPV4, Type::RAW, Some(protocol.into())).expect("a socket"))
    };
    let ends = [connection.client.local_addr(), connection.client.peer_addr()].map(|end| match end {
        Ok(SocketAddr::V4(end)) => end,
        other => panic!("{other:?}"),
    });
    let send = |from: &Socket, sequence: [u8; 4]| {
        let ip = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, 6, 0, 0];
        let (addresses, ports) = (ends.map(|end| end.ip().octets()), ends.map(|end| end.port().to_be_bytes()));
        let rest = [0, 0, 0, 0, 0x50, 0x10, 1, 0, 0, 0, 0, 0];
        let packet = [&ip[..], addresses.as_flattened(), ports.as_flattened(), &sequence, &rest].concat();
        from.send_to(&packet, &ends[1].into()).expect("sent");
    };
    let (own, forger) = (raw(&pair.client, libc::IPPROTO_RAW), raw(&stranger, libc::IPPROTO_RAW));
    let arrivals = raw(&pair.server, libc::IPPROTO_TCP);
    arrivals.set_nonblocking(true).expect("a socket");

    // Their checksum is wrong, so that neither would pass the long way.
    until("the container's own packet arrives", || {
        connection.exchange().expect("it works");
        send(&forger, FORGED);
        send(&own, OWN);
        let mut packet = [0; 28];
        let numbers =
            Vec::from_iter(iter::from_fn(|| (&arrivals).read(&mut packet).ok().map(|_| packet[24..].to_vec())));
        assert!(!numbers.contains(&FORGED.into()), "the forged one has arrived");
        numbers.contains(&OWN.into()).then_some(())
    });
}

#[test]
fn a_connection_outlives_the_agent_and_the_shortcut() {
    let mut world = World::with_warren("shortcut-agents");
    let pair = Pair::new(&world, [&[]; 2]);
    let connection = pair.connect(pair.addresses[0]);
    connection.speed_up(|| packets(&world));

    world.agent.take().expect("it runs").kill();
    connection.transfer(1200);
    world.start_agent(&[]);
    world.wait_ready();
    connection.speed_up(|| packets(&world));

    world.agent.take().expect("it runs").kill();
    world.start_agent(&["--no-shortcut"]);
    world.wait_ready();
    add_rule("counter");
    (0..100).for_each(|_| connection.exchange().expect("it works"));
    let listed = run("nft", &["list table inet admin"]).succeeded();
    let counted = listed.split("packets ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
    assert!(counted >= Some(200), "{listed}");
}

#[test]
fn the_successor_of_a_removed_container_at_its_address_gets_only_new_connections() {
    let mut world = World::with_warren("shortcut-removed");
    let pair = Pair::new(&world, [&[]; 2]);
    let address: IpAddr = pair.server.addresses[0].parse().expect("an address");
    let [old, other] = [(); 2].map(|()| pair.connect(address));
    old.speed_up(|| packets(&world));
    other.speed_up(|| packets(&world));
    // The test's sockets outlive the container.
    let _ = world.warren_line("service rm server --wait").succeeded();
    old.check_stopped();

    // Addresses are given out in rotation. This agent begins anew, and finds the leases of the last one.
    world.agent.take().expect("it runs").kill();
    fs::remove_file(world.path("netns-next")).expect("the position of the rotation");
    world.start_agent(&[]);
    world.wait_ready();
    let next = Inside::of(&world, "next", &[]);
    assert_eq!(next.addresses, pair.server.addresses);
    let listener = within(&next, || TcpListener::bind("[::]:80").expect("a port"));

    other.check_refused();

    // The same addresses and ports as before.
    let source = other.client.local_addr().expect("an address");
    drop(other);
    let client = within(&pair.client, || Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket"));
    client.bind(&source.into()).expect("a free port");
    client.connect_timeout(&SocketAddr::from((address, 80)).into(), 5 * LIMIT).expect("a connection");
    let new = Connection { client: client.into(), server: listener.accept().expect("a connection").0 };
    new.set_timeout(5 * LIMIT);
    new.speed_up(|| packets(&world));
    new.transfer(8);
}

#[test]
fn a_connection_to_a_lost_machine_loses_the_shortcut_with_its_translation() {
    let site = Site::new("shortcut-lost", 1, 2).and_cluster_with(&["--overlay=vxlan"]);
    let options: [&[&str]; 2] = [&["--constraint=node.hostname==node-0"], &["--constraint=node.hostname!=node-0"]];
    let pair = Pair::new(&site.world, options);
    let connection = pair.connect(pair.addresses[0]);
    // A service keeps its only container.
    let _ = site.world.warren_line("service scale server 2 --wait").succeeded();
    connection.speed_up(|| site.inside(0, || packets(&site.machines[0])));
    let grants: HashMap<_, Direction, Grant> = pinned(&site.machines[0], "SHORTCUT_GRANTS");
    assert_eq!(grants.keys().count(), 2);

    // Otherwise a repeated packet could follow the last one there, and the reset would come with the next, seconds later.
    site.hosts.unplug(if site.machines[1].tasks().iter().any(|(_, pid)| *pid == pair.server.pid) { 1 } else { 2 });
    until_within(5 * LIMIT, "the grants are gone", || grants.keys().next().is_none().then_some(()));
    connection.check_refused();
}

#[test]
fn ten_gigabytes_arrive_intact_between_nodes_with_a_small_mtu_and_loss() {
    let site = Site::new("shortcut-nodes", 1, 1).and_cluster_with(&["--overlay=vxlan"]);
    let [first, second] = [0, 1].map(|at| format!("node.hostname=={}", Site::hostname(at)));
    let pair = Pair::new(&site.world, [&["--constraint", &first], &["--constraint", &second]]);
    let packets_at = |at: usize| site.inside(at, || packets(&site.machines[at]));
    for at in [0, 1] {
        site.inside(at, || {
            // The containers keep theirs, and must learn of this one by ICMP.
            let _ = run("ip", &["link", "set", "warren-vxlan", "mtu", "1300"]).succeeded();
            let lose = "type filter hook input priority 0; udp dport 4789 numgen random mod 1000 0 drop";
            let _ = run("nft", &[&format!("table inet loss {{ chain input {{ {lose}; }}; }}")]).succeeded();
        });
    }
    for address in &pair.addresses {
        let connection = pair.connect(*address);
        connection.speed_up(|| packets_at(1));
        connection.speed_up(|| packets_at(0));
        // Well within the lease that short packets have left.
        connection.transfer(1);
        assert!(SockRef::from(&connection.client).tcp_mss().expect("a socket") < 1300, "no ICMP has told the MTU");

        let [short, long] = packets_at(0);
        connection.transfer(5 * 1024);
        let [now_short, now_long] = packets_at(0);
        assert!(now_short - short > 10.0 * (now_long - long), "{short} to {now_short}, and {long} to {now_long}");
    }
}
