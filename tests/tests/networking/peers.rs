//! Traffic between machines that fall silent or get another address, and the ports that stay closed between them.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use warren_tests::{Cli as _, Daemon, Hosts, Inside, Server, Site, run, until};

/// Timeout of an attempt that is repeated or expected to fail, and of one that must succeed.
const SHORT: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(30);

fn connect(address: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&SocketAddr::new(address.parse().expect("an address"), port), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(stream)
}

/// Sends a request, and returns the hostname of the container that answers.
fn ask(mut stream: TcpStream) -> io::Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let hostname = response.to_lowercase().lines().find_map(|line| line.strip_prefix("hostname: ").map(str::to_owned));
    hostname.ok_or_else(|| io::Error::other(response))
}

/// Waits until 30 requests in a row are answered, by exactly `count` containers.
fn wait_for_answers(address: &str, port: u16, count: usize) {
    until(&format!("{count} containers answer at {address}:{port}"), || {
        let answers: io::Result<BTreeSet<_>> = (0..30).map(|_| ask(connect(address, port, SHORT)?)).collect();
        (answers.ok()?.len() == count).then_some(())
    });
}

/// Resolves a name on the first machine.
fn resolve(site: &Site, name: &str) -> Vec<String> {
    site.inside(0, || run("dig", &["+short", "@169.254.1.1", name])).stdout.lines().map(str::to_owned).collect()
}

/// Starts a server on each machine, and waits until the first reaches all. Returns their published port.
fn serve_everywhere(site: &Site) -> u16 {
    let count = site.machines.len();
    let server = Server { delay_ms: 0, more: "  endpointMode: dnsrr\n", ..Server::new(count as u32) };
    let _ = site.world.apply(&server.manifest(), &["--wait"]).succeeded();
    assert!(site.machines.iter().all(|machine| machine.tasks().len() == 1));
    wait_for_answers(site.address(0), server.port, count);
    server.port
}

#[test]
fn a_silent_machine_is_ejected_without_a_manager() {
    let mut site = Site::new("silent", 1, 2).and_cluster();
    let (port, entry) = (serve_everywhere(&site), site.address(0).to_owned());
    let more = "  constraints: [node.hostname==node-2]\n";
    let single = Server { name: "single", delay_ms: 0, more, ..Server::new(1) };
    let _ = site.world.apply(&single.manifest(), &["--wait"]).succeeded();
    let _ = site.world.warren(&["ingress", "create", "web", "--service", "api", "--port", "8000"]).succeeded();
    wait_for_answers(&entry, single.port, 1);
    until("the ingress answers", || connect(&entry, 80, SHORT).and_then(ask).ok());
    let to_single = connect(&entry, single.port, LONG).expect("connected");
    let established: Vec<_> = (0..50).map(|_| connect(&entry, port, LONG).expect("connected")).collect();

    // The second machine only loses its agent, and must stay in use.
    site.kill(0, Daemon::Manager);
    site.kill(1, Daemon::Agent);
    site.hosts.unplug(2);
    // A repeated SYN has the same source port. Compare <https://github.com/kubernetes/kubernetes/issues/101607>.
    thread::scope(|scope| {
        for _ in 0..30 {
            scope.spawn(|| connect(&entry, port, LONG).and_then(ask).expect("another container answers"));
        }
    });
    // Clients learn that their connections are lost. Compare <https://github.com/kubernetes/kubernetes/issues/104098>.
    let errors: BTreeSet<_> = established.into_iter().filter_map(|stream| Some(ask(stream).err()?.kind())).collect();
    assert_eq!(errors, [ErrorKind::ConnectionReset].into());
    wait_for_answers(&entry, port, 2);
    let virtual_address = resolve(&site, "vip.api.warren").remove(0);
    site.inside(0, || wait_for_answers(&virtual_address, 8000, 2));
    assert_eq!(resolve(&site, "api.warren").len(), 2);
    let metrics = || site.inside(0, || site.machines[0].agent_metrics());
    until("the ingress has two backends", || (metrics().sum("warren_ingress_backend_up", &[]) == 2.0).then_some(()));
    assert_eq!(metrics().sum("warren_network_silent_peers", &[]), 1.0);

    site.hosts.heal();
    wait_for_answers(&entry, port, 3);
    ask(to_single).expect("the last endpoint of a service keeps its connections");
}

fn traffic_follows_a_new_address(overlay: &str) {
    let mut site = Site::new(overlay, 1, 1).and_cluster_with(&["--overlay", overlay]);
    let port = serve_everywhere(&site);
    let containers = site.machines[1].tasks();
    site.renumber(1);
    (0..2).for_each(|at| wait_for_answers(site.address(at), port, 2));
    site.inside(1, || site.machines[1].wait_ready());
    assert_eq!(site.machines[1].tasks(), containers);
}

#[test]
fn vxlan_follows_a_new_address() {
    traffic_follows_a_new_address("vxlan");
}

#[test]
fn wireguard_follows_a_new_address() {
    traffic_follows_a_new_address("wireguard");
}

#[test]
fn containers_reach_a_manager_at_none_of_its_addresses() {
    const SECOND: &str = "198.51.100.200";
    let mut site = Site::new("closed", 1, 1);
    site.manager_arguments = vec!["--listen-addr=[::]:7443".to_owned()];
    let site = site.and_cluster();
    let _ = site.inside(0, || run("ip", &["addr", "add", &format!("{SECOND}/24"), "dev", "wire"])).succeeded();
    let container = Inside::of(&site.world, "client", &["--constraint", "node.hostname==node-1"]);
    let is_open = |address: &str, port: u16| {
        container.enter(&["timeout", "10", "bash", "-c", &format!(": </dev/tcp/{address}/{port} && echo open")])
            == "open"
    };
    let _other_port = site.inside(0, || TcpListener::bind("[::]:7444")).expect("a free port");
    let listed = site.inside(0, || run("ip", &["-brief", "addr", "show", "scope", "global"])).succeeded();
    let addresses: Vec<_> = listed.split_whitespace().filter_map(|word| Some(word.split_once('/')?.0)).collect();
    assert_eq!(addresses.len(), 4, "two on its link, and two in the container network: {listed}");
    for address in addresses {
        until(&format!("another port of {address} is open"), || is_open(address, 7444).then_some(()));
        until(&format!("the API at {address} is closed"), || (!is_open(address, 7443)).then_some(()));
        site.inside(1, || connect(address, 7443, LONG)).expect("the node itself may connect");
    }
    // The same port of a machine that is not a manager.
    let _stranger = TcpListener::bind((Hosts::ROUTER, 7443)).expect("a free port");
    assert!(is_open(Hosts::ROUTER, 7443));
}

#[test]
fn a_loopback_port_is_open_only_to_the_nodes_themselves() {
    const LOOPBACK: &str = "127.0.0.2";
    let site = Site::new("loopback", 1, 1).and_cluster();
    site.world.create("web", 1, &["--publish", &format!("{LOOPBACK}:8081:80")], "exec httpd -f -p 80");
    std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").expect("a setting of the test's network");
    for at in 0..2 {
        let refusal = |address| connect(address, 8081, LONG).err().map(|error| error.kind());
        site.inside(at, || {
            until("the port is published", || connect(LOOPBACK, 8081, SHORT).ok());
            assert_eq!(["127.0.0.1", site.address(at)].map(refusal), [Some(ErrorKind::ConnectionRefused); 2]);
        });
        assert_eq!(refusal(site.address(at)), Some(ErrorKind::ConnectionRefused));
        // A neighbour that routes the address to the node. Compare <https://github.com/moby/moby/issues/41872>.
        let _ = run("ip", &["route", "replace", LOOPBACK, "via", site.address(at), "table", "local"]).succeeded();
        assert_eq!(connect(LOOPBACK, 8081, SHORT).err().map(|error| error.kind()), Some(ErrorKind::TimedOut));
    }
}
