//! Stacks on one node use the same names for services, secrets, configs and volumes, and each gets its own.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    os::fd::AsFd as _,
    thread,
    time::Duration,
};

use hickory_proto::op::{Message, ResponseCode};
use warren_agent_network::RESOLVER;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Inside, World, framed_query, query, until};

const A: u16 = 1;
const SRV: u16 = 33;
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));
const NXDOMAIN: &str = "NXDOMAIN";

fn create_in_stack(world: &World, stack: &str, name: &str, options: &[&str], script: &str) -> Inside {
    world.create(name, 1, &[&["--stack", stack], options].concat(), script);
    Inside::only(world, &format!("{stack}/{name}"))
}

/// Opens a socket in a container's network.
fn open<T: Send>(container: &Inside, socket: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        let namespace = File::open(format!("/proc/{}/ns/net", container.pid)).expect("a namespace");
        rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("permitted");
        socket()
    };
    thread::scope(|scope| scope.spawn(enter).join().expect("it does not panic"))
}

fn records(answer: &[u8]) -> String {
    let message = Message::from_vec(answer).expect("a DNS message");
    match message.metadata.response_code {
        ResponseCode::NXDomain => NXDOMAIN.to_owned(),
        _ => message.answers.iter().map(|record| record.data.to_string()).collect(),
    }
}

/// Returns `None` if nothing answers.
fn over_udp(from: &Inside, name: &str) -> Option<String> {
    let socket = open(from, || UdpSocket::bind("0.0.0.0:0")).expect("a port");
    socket.connect((RESOLVER, 53)).expect("a route");
    socket.set_read_timeout(TIMEOUT).expect("a timeout");
    socket.send(&query(1, name, A)).expect("sent");
    let mut answer = [0; 512];
    socket.recv(&mut answer).ok().map(|length| records(&answer[..length]))
}

fn over_tcp(from: &Inside, name: &str, kind: u16) -> String {
    let mut stream = open(from, || TcpStream::connect((RESOLVER, 53))).expect("the resolver listens");
    stream.set_read_timeout(TIMEOUT).expect("a timeout");
    stream.write_all(&framed_query(1, name, kind)).expect("sent");
    let mut length = [0; 2];
    stream.read_exact(&mut length).expect("an answer");
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer).expect("an answer");
    records(&answer)
}

#[test]
fn names_mean_the_own_stack_with_and_without_the_agent() {
    let mut world = World::with_warren("stack-names");
    // The longest names. The service's is a whole label with its slot.
    let (long_stack, long_service) = ("s".repeat(63), "n".repeat(61));
    let options = ["--endpoint-mode", "dnsrr", "--publish", "name=http,target=80"];
    let serve = format!("hostname > /tmp/index.html; httpd -p 80 -h /tmp; {EXIT_ON_SIGTERM}");
    let containers = [("default", "db"), ("prod", "db"), ("staging", "db"), (&long_stack, &long_service)]
        .map(|(stack, name)| create_in_stack(&world, stack, name, &options, &serve));
    let clients = containers.each_ref();
    let [default, prod, staging, long] = clients.map(|container| container.addresses[0].as_str());
    let longest = format!("{long_service}-1.{long_stack}.warren");
    until("the last service is ready", || (over_tcp(clients[3], &long_service, A) == long).then_some(()));
    let vip = over_tcp(clients[1], "vip.db", A);
    assert!(vip.starts_with("10.127."), "{vip}");
    let own = [default, prod, staging, NXDOMAIN];
    let names = [
        ("db", own),
        ("db.warren", own),
        ("db-1", own),
        ("db.default.warren", [default; 4]),
        ("DB.Prod.warren", [prod; 4]),
        ("db-1.staging.warren", [staging; 4]),
        ("VIP.db.prod.warren", [vip.as_str(); 4]),
        (longest.as_str(), [long; 4]),
    ];
    let check_resolver = || {
        for (name, expected) in names {
            assert_eq!(clients.map(|from| over_tcp(from, name, A)), expected, "{name} over TCP");
            assert_eq!(clients.map(|from| over_udp(from, name).expect("an answer")), expected, "{name} over UDP");
        }
    };
    let check_kernel = |world: &mut World| {
        world.agent.take().expect("it runs").kill();
        for (name, expected) in names {
            let expected = expected.map(|answer| (answer != NXDOMAIN).then(|| answer.to_owned()));
            assert_eq!(clients.map(|from| over_udp(from, name)), expected, "{name} in the kernel");
        }
        assert_eq!(over_udp(clients[1], "db.prod"), None, "a public name");
        for from in &clients[..3] {
            assert_eq!(from.shell(world, "wget -qO- http://db/").1.trim(), &from.id[..12]);
        }
    };
    assert!(clients[0].proc("root/etc/resolv.conf").contains("\nsearch warren\n"));
    assert!(clients[1].proc("root/etc/resolv.conf").contains("\nsearch prod.warren\n"));
    assert_eq!(over_tcp(clients[1], "_http._tcp.db", SRV), "0 10 80 db-1.prod.warren.");
    check_resolver();
    check_kernel(&mut world);

    // Later agents know the stacks of the containers that they find.
    world.start_agent(&["--no-kernel-answers"]);
    world.wait_ready();
    check_resolver();
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    world.wait_ready();
    check_kernel(&mut world);
}

#[test]
fn secrets_configs_and_volumes_of_the_same_name_do_not_mix() {
    const STACKS: [&str; 3] = ["default", "prod", "staging"];
    let world = World::with_warren("stack-values");
    let set = |stack: &str, kind: &str, verb: &str, value: &str| {
        let file = world.path("value");
        fs::write(&file, value).expect("writable");
        let file = file.to_str().expect("UTF-8");
        let _ = world.warren(&[kind, verb, "password", file, "--stack", stack]).succeeded();
    };
    let options = [
        ["--secret", "source=password,on-update=signal"],
        ["--config", "source=password,env=SETTING"],
        ["--mount", "type=volume,source=data,target=/data"],
    ];
    let script = "note() { echo $SETTING $(cat /run/secrets/password) >> /data/seen; }; \
                  trap note HUP; trap 'exit 0' TERM; note; while true; do sleep 1 & wait; done";
    let containers = STACKS.map(|stack| {
        set(stack, "secret", "create", &format!("old-{stack}"));
        set(stack, "config", "create", stack);
        let _ = world.warren(&["volume", "create", "data", "--stack", stack]).succeeded();
        create_in_stack(&world, stack, "db", options.as_flattened(), script)
    });
    let seen = |lines: usize| {
        let read = |it: &Inside| fs::read_to_string(format!("/proc/{}/root/data/seen", it.pid)).unwrap_or_default();
        let all = || containers.each_ref().map(read);
        until("the containers note their values", || Some(all()).filter(|all| all.concat().lines().count() >= lines))
    };
    let mut expected = STACKS.map(|stack| format!("{stack} old-{stack}\n"));
    assert_eq!(seen(STACKS.len()), expected);
    for (i, stack) in STACKS.into_iter().enumerate() {
        set(stack, "secret", "update", &format!("new-{stack}"));
        expected[i] += &format!("{stack} new-{stack}\n");
        assert_eq!(seen(STACKS.len() + i + 1), expected, "only {stack} gets a signal");
    }
}
