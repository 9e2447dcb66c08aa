//! TCP connections are counted by workload and peer. The tests' own process is the client, so it knows every byte.
//!
//! An observer names peers after all containers of the machine, so these tests use addresses that no others do.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsRawFd as _,
    thread,
    time::Duration,
};

use rustix::net::sockopt;
use socket2::{Domain, Socket, Type};
use warren_agent_ebpf::abi::tcp::MAX_PEERS;
use warren_agent_host::paths::HostPaths;
use warren_agent_probes::{Maps, Options, Signals, expire_peers, monotonic_now};
use warren_tests::{
    Cli as _, Docker, EXIT_ON_SIGTERM, Inside, Metrics, Workload, World, image_name, query, run, until,
};

const PORT: u16 = 80;
const CLOSED_PORT: u16 = 81;
const REQUEST: [u8; 100] = [0; 100];
const RESPONSE: [u8; 3000] = [0; 3000];

fn ip(arguments: &str) {
    let _ = run("ip", &arguments.split(' ').collect::<Vec<_>>()).succeeded();
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn listen() -> TcpListener {
    TcpListener::bind(("::", PORT)).expect("a free port")
}

/// Both ends of a connection.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    /// Connects, and makes one request.
    fn open(listener: &TcpListener, address: IpAddr) -> Self {
        let client = TcpStream::connect((address, PORT)).expect("it listens");
        let mut connection = Self { client, server: listener.accept().expect("a client").0 };
        connection.request();
        connection
    }

    fn request(&mut self) {
        self.client.write_all(&REQUEST).expect("open");
        self.server.read_exact(&mut [0; REQUEST.len()]).expect("a request");
        self.server.write_all(&RESPONSE).expect("open");
        self.client.read_exact(&mut [0; RESPONSE.len()]).expect("a response");
    }
}

fn refused(address: IpAddr) {
    assert_eq!(TcpStream::connect((address, CLOSED_PORT)).expect_err("closed").kind(), ErrorKind::ConnectionRefused);
}

/// Asks for a name, and answers with a chain of two aliases and the addresses. Only some names are compressed.
fn resolve(port: u16, name: &str, addresses: &[IpAddr]) {
    let mut message = query(1, name, if addresses[0].is_ipv4() { 1 } else { 28 });
    let [client, server] = [0, port].map(|port| UdpSocket::bind(("127.0.0.1", port)).expect("a free port"));
    client.send_to(&message, ("127.0.0.1", port)).expect("sent");
    message[2] |= 0x80;
    message[7] = 2 + addresses.len() as u8;
    let mut record = |owner: &[u8], kind: u8, data: &[u8]| {
        message.extend([owner, &[0, kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8], data].concat());
    };
    record(b"\xc0\x0c", 5, b"\x01a\xc0\x0c");
    record(b"\x01a\xc0\x0c", 5, b"\x03cdn\x04test\0");
    for address in addresses {
        match address {
            IpAddr::V4(v4) => record(b"\x03cdn\x04test\0", 1, &v4.octets()),
            IpAddr::V6(v6) => record(b"\x03cdn\x04test\0", 28, &v6.octets()),
        }
    }
    server.send_to(&message, client.local_addr().expect("bound")).expect("sent");
    assert_eq!(client.recv(&mut [0; 2048]).expect("an answer"), message.len());
}

fn sum(metrics: &Metrics, metric: &str, peer: &str, label: &str) -> usize {
    metrics.sum(metric, &[&format!("peer=\"{peer}\""), label]) as usize
}

/// Returns the attempts to connect to a peer that were established, were refused, timed out, and found it unreachable.
fn connects(metrics: &Metrics, peer: &str) -> [usize; 4] {
    ["established", "refused", "timeout", "unreachable"]
        .map(|result| sum(metrics, "warren_tcp_connects_total", peer, &format!("result=\"{result}\"")))
}

#[track_caller]
fn assert_requests(metrics: &Metrics, peer: &str, requests: usize) {
    let bytes = ["\"sent\"", "\"received\""].map(|direction| sum(metrics, "warren_tcp_bytes_total", peer, direction));
    assert_eq!(bytes, [requests * REQUEST.len(), requests * RESPONSE.len()], "{peer}");
}

fn retransmits(socket: &Socket) -> usize {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: integers only, of which the kernel writes at most `len` bytes.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let to = (&raw mut info).cast();
        assert_eq!(libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut len), 0);
        info.tcpi_total_retrans as usize
    }
}

#[test]
fn connections_between_services_are_counted_while_the_agent_is_dead() {
    let mut world = World::with_warren("tcp-services");
    let check = ["--health", "tcp://:90", "--health-interval", "100ms"];
    world.create("web", 1, &check, &format!("httpd -p 90; {EXIT_ON_SIGTERM}"));
    let db = Inside::of(&world, "db", &["--publish", "target=80", "--readiness", "running"]);
    let web = Workload::of(&Inside::only(&world, "web").pid.to_string());
    let (listener, outside) = (Workload::of(&db.pid.to_string()).run(listen), listen());
    let dig = |kind| run("dig", &["@169.254.1.1", "+short", "db", kind]).stdout.trim().parse::<IpAddr>().ok();
    let mut addresses = ["A", "AAAA"].map(|kind| until("db has a virtual address", || dig(kind))).to_vec();
    addresses.push(address(&format!("::ffff:{}", addresses[0])));
    addresses.extend(db.addresses.iter().map(|own| address(own)));
    ip("address add 198.51.100.1/32 dev lo");
    ip("route add unreachable 203.0.113.0/24");
    world.wait_for_reports(2);

    let dns_port = world.dns_port;
    let round = || {
        addresses.repeat(20).into_iter().for_each(|to| drop(Connection::open(&listener, to)));
        db.addresses.iter().for_each(|own| refused(address(own)));
        resolve(dns_port, "api.example", &[address("198.51.100.1")]);
        drop(Connection::open(&outside, address("198.51.100.1")));
        let error = TcpStream::connect(("203.0.113.1", PORT)).expect_err("no route");
        assert_eq!(error.kind(), ErrorKind::HostUnreachable);
    };
    let mut pooled = web.run(|| Connection::open(&listener, addresses[0]));
    web.run(round);
    assert_eq!(connects(&world.agent_metrics(), "db"), [101, 2, 0, 0]);
    world.agent.take().expect("it runs").kill();
    web.run(round);
    pooled.request();
    world.start_agent(&[]);
    world.wait_ready();

    let relayed = || Some(world.manager_metrics()).filter(|metrics| connects(metrics, "db")[0] > 200);
    for metrics in [world.agent_metrics(), until("the manager has the counts", relayed)] {
        assert_eq!(connects(&metrics, "db"), [201, 4, 0, 0]);
        assert_eq!(connects(&metrics, "api.example"), [2, 0, 0, 0]);
        assert_eq!(connects(&metrics, "external"), [0, 0, 0, 2]);
        assert_eq!(sum(&metrics, "warren_tcp_connect_duration_seconds_count", "db", "service=\"web\""), 201);
        assert_eq!(metrics.sum("warren_tcp_connects_total", &[]), 209.0, "neither servers nor health checks");
        assert_requests(&metrics, "db", 202);
    }
}

#[test]
fn bytes_are_exact_however_a_connection_ends() {
    fn finish(from: &TcpStream, mut to: &TcpStream) {
        from.shutdown(Shutdown::Write).expect("open");
        io::copy(&mut to, &mut io::sink()).expect("an orderly end");
    }
    fn reset(end: &TcpStream) {
        sockopt::set_socket_linger(end, Some(Duration::ZERO)).expect("a socket");
    }
    let mut world = World::empty("tcp-bytes");
    let host = Workload::observed(&mut world, &[]);
    let listener = host.run(listen);
    let endings: [fn(&Connection); 5] = [
        |_| (),
        |it| finish(&it.client, &it.server),
        |it| finish(&it.server, &it.client),
        |it| reset(&it.client),
        |it| reset(&it.server),
    ];
    for (requests, end) in (1..).zip(endings) {
        let connection = host.run(|| Connection::open(&listener, address("::1")));
        end(&connection);
        assert_requests(&world.agent_metrics(), "localhost", requests);
        drop((connection.server, connection.client));
        assert_requests(&world.agent_metrics(), "localhost", requests);
    }

    // Connections that end during a scrape are neither lost nor counted twice. The scrapes are the workload's too.
    ip("address add 198.18.8.1/32 dev lo");
    host.run(|| {
        thread::scope(|scope| {
            let load = scope.spawn(|| (0..2000).for_each(|_| drop(Connection::open(&listener, address("198.18.8.1")))));
            let mut before = 0;
            while !load.is_finished() {
                let bytes = sum(&world.agent_metrics(), "warren_tcp_bytes_total", "external", "");
                assert!(bytes >= before, "{bytes} after {before}");
                before = bytes;
            }
        });
    });
    drop(listener);
    let metrics = world.agent_metrics();
    assert_eq!(connects(&metrics, "external"), [2000, 0, 0, 0]);
    assert_requests(&metrics, "external", 2000);
    assert_eq!(connects(&metrics, "localhost")[1..], [0, 0, 0], "no ending is a failure to connect");
    assert_eq!(metrics.sum("warren_probe_events_lost_total", &["probe=\"tcp\""]), 0.0);
}

#[test]
fn an_overloaded_server_causes_timeouts_retransmits_and_slow_connects() {
    let mut world = World::empty("tcp-timeouts");
    let host = Workload::observed(&mut world, &[]);
    // A server whose queue is full drops SYNs.
    let (listener, to) = (listen(), SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)));
    rustix::net::listen(&listener, 0).expect("a listener");
    let _queued = TcpStream::connect(to).expect("room for one");
    let socket = |()| Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let [impatient, expiring, patient] = host.run(|| [(); 3].map(socket));
    let wait = |socket: &Socket, ms| {
        let error = socket.connect_timeout(&to.into(), Duration::from_millis(ms)).expect_err("no answer");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    };
    wait(&impatient, 10);
    let abandoned = retransmits(&impatient);
    drop(impatient);
    wait(&patient, 10);
    sockopt::set_tcp_user_timeout(&expiring, 1500).expect("a socket");
    wait(&expiring, 60_000);
    let _accepted = [listener.accept(), listener.accept()];

    let metrics = world.agent_metrics();
    assert_eq!(connects(&metrics, "localhost"), [1, 0, 2, 0]);
    assert!(metrics.sum("warren_tcp_connect_duration_seconds_sum", &[]) >= 1.0, "from the first SYN");
    let expected = abandoned + retransmits(&expiring) + retransmits(&patient);
    assert!(expected >= 2, "{expected}");
    assert_eq!(sum(&metrics, "warren_tcp_retransmits_total", "localhost", ""), expected);
}

#[test]
fn peers_from_dns_answers_are_bounded_expire_and_can_be_turned_off() {
    let mut world = World::empty("tcp-names");
    let (host, listener, port) = (Workload::observed(&mut world, &[]), listen(), world.dns_port);
    ip("address add 198.18.8.1/24 dev lo");
    ip("address add 2001:db8:18::1/128 dev lo");
    let v4 = |last: u8| IpAddr::from([198, 18, 8, last]);
    let visit = |name: &str| {
        resolve(port, name, &[v4(100)]);
        refused(v4(100));
    };
    let _pooled = host.run(|| {
        resolve(port, "API.example", &(1..=20).map(v4).collect::<Vec<_>>());
        resolve(port, "api.Example", &[address("2001:db8:18::1")]);
        [v4(20), address("::ffff:198.18.8.2"), address("2001:db8:18::1"), v4(21)].into_iter().for_each(refused);
        visit(&vec!["\"\n\\".repeat(20); 4].join("."));
        (0..MAX_PEERS + 8).for_each(|number| visit(&format!("host-{number}.example")));
        Connection::open(&listener, v4(1))
    });
    let refusals = |world: &World, peers: [&str; 4]| peers.map(|peer| connects(&world.agent_metrics(), peer)[1]);
    assert_eq!(refusals(&world, ["api.example", "host-0.example", "external", "other"]), [3, 1, 1, 10]);

    world.agent.take().expect("it runs").kill();
    let options = Options {
        pin_dir: world.pins(),
        dns_cgroup: world.cgroup_parent().into(),
        host: HostPaths::default(),
        registered_only: false,
        dns_timeout: Duration::from_secs(2),
        dns_slow: Duration::ZERO,
        dns_ports: vec![port],
        max_workloads: 100,
        signals: Signals::ALL,
    };
    let tomorrow = monotonic_now() + Duration::from_secs(24 * 3600);
    Maps::loaded(&options).and_then(|maps| expire_peers(&maps, tomorrow)).expect("the probes are loaded");
    host.run(|| visit("new.example"));
    let host = Workload::observed(&mut world, &[]);
    assert_eq!(refusals(&world, ["api.example", "host-0.example", "new.example", "other"]), [3, 0, 1, 10]);

    world.agent.take().expect("it runs").kill();
    drop(Workload::observed(&mut world, &["--no-dns-names"]));
    host.run(|| visit("secret.example"));
    let metrics = world.agent_metrics();
    assert_eq!(connects(&metrics, "external"), [1, 6, 0, 0]);
    assert!(!metrics.text.contains(".example"), "{}", metrics.text);
}

#[test]
fn docker_containers_are_peers_by_their_addresses() {
    let mut world = World::with_containerd("tcp-docker");
    let parent = world.cgroup_parent();
    let docker = Docker::start(&world, &["--cgroup-parent", &parent, "--bip", "198.18.7.1/24"]);
    world.start_observer(&["--docker-socket", &docker.socket, "--dns-cgroup", &parent]);
    let inspect = |name: &str, format: &str| docker.run(&["inspect", "--format", format, name]).succeeded();
    let [client, server] = ["tcp-client", "tcp-server"].map(|name| {
        let _ = docker.run(&["run", "--detach", "--name", name, image_name(), "sleep", "600"]).succeeded();
        Workload::of(inspect(name, "{{.State.Pid}}").trim())
    });
    let to = address(inspect("tcp-server", "{{.NetworkSettings.Networks.bridge.IPAddress}}").trim());
    until("the address is known", || {
        client.run(|| refused(to));
        (sum(&world.agent_metrics(), "warren_tcp_connects_total", "tcp-server", "\"tcp-client\"") > 0).then_some(())
    });
    let listener = server.run(listen);
    client.run(|| (0..10).for_each(|_| drop(Connection::open(&listener, to))));
    assert_eq!(connects(&world.agent_metrics(), "tcp-server")[0], 10);
    let _ = docker.run(&["rm", "--force", "tcp-client", "tcp-server"]).succeeded();
}
