//! The agent restores the node's network when other programs change it, and copes with missing features of the machine.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    path::Path,
    time::Duration,
};

use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, ExternalHost, Inside, Output, Process, World, image_name, run, start_two_nodes, until,
    until_within,
};

/// Timeout of a repair. The agent compares the kernel's state at least every five seconds.
const REPAIRED: Duration = Duration::from_secs(20);

fn web(world: &World, name: &str, options: &[&str]) {
    world.create(name, 1, options, "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp");
}

fn fetch(url: &str) -> Output {
    run("busybox", &["timeout", "2", "busybox", "wget", "-q", "-O", "-", &format!("http://{url}/")])
}

fn ip(arguments: &str) {
    let _ = run("ip", &arguments.split(' ').collect::<Vec<_>>()).succeeded();
}

#[test]
fn removed_network_state_is_restored_within_seconds() {
    let world = World::empty("drift");
    let outside = ExternalHost::new(&world);
    let world = world.and_warren();
    web(&world, "web", &["--publish", "8080:80"]);
    let inside = Inside::only(&world, "web");
    let answers = || outside.fetch("192.0.2.1:8080").len() == 12;
    until("it is published", || answers().then_some(()));
    let resolves = || inside.enter(&["busybox", "nslookup", "web.warren", "169.254.1.1"]).contains("10.127.0.");
    let flush = || drop(run("nft", &["flush", "ruleset"]).succeeded());
    let table = || run("nft", &["list", "table", "inet", "warren"]);
    type Damage<'a> = (&'a str, &'a dyn Fn(), &'a dyn Fn() -> bool);
    let address = inside.addresses[0].clone();
    let way = || run("ip", &["route", "show", &address]).stdout.contains("wrn");
    let own = || run("ip", &["address", "show", "dev", "lo"]).stdout.contains("169.254.1.1");
    let chain = || table().stdout.contains("chain guard");
    let forwards = || fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|said| said.trim() == "1");
    let link = run("ip", &["route", "show", &address]).stdout.split(' ').nth(2).expect("a link").to_owned();
    let neighbour = || run("ip", &["neigh", "show", &address]).stdout.contains("PERMANENT");
    let uplink = format!("/proc/sys/net/ipv4/conf/{link}/forwarding");
    let damages: [Damage<'_>; 7] = [
        ("all rules", &flush, &|| table().code == 0),
        ("one chain", &|| drop(run("nft", &["flush", "chain", "inet", "warren", "guard"]).succeeded()), &|| {
            table().stdout.contains("only containers of this node")
        }),
        ("the resolver's address", &|| ip("address del 169.254.1.1/32 dev lo"), &own),
        ("the way to a container", &|| ip(&format!("route del {address}")), &way),
        ("the container's link-layer address", &|| ip(&format!("neigh del {address} dev {link}")), &neighbour),
        ("forwarding", &|| fs::write("/proc/sys/net/ipv4/ip_forward", "0").expect("writable"), &forwards),
        ("forwarding of a link", &|| fs::write(&uplink, "0").expect("writable"), &|| {
            fs::read_to_string(&uplink).is_ok_and(|said| said.trim() == "1")
        }),
    ];
    let is_ready = || world.get(world.agent_port, "/ready").is_some_and(|(status, _)| status == 200);
    for (what, damage, is_there) in damages {
        until(&format!("{what}: the network is whole"), || is_ready().then_some(()));
        damage();
        until_within(REPAIRED, &format!("{what}: /ready fails"), || (!is_ready()).then_some(()));
        until_within(REPAIRED, what, || is_there().then_some(()));
        until_within(REPAIRED, &format!("{what}: it answers"), || answers().then_some(()));
        assert!(chain() && resolves(), "{what}");
    }
    // A container's link is restored too, with its configuration inside the container.
    ip(&format!("link del {link}"));
    until_within(REPAIRED, "the container is reached again", || answers().then_some(()));
    assert!(resolves());
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.contains("network state was changed by another program; restoring"), "{log}");
    let metrics = world.agent_metrics();
    for (part, at_least) in [("rules", 2.0), ("addresses", 2.0), ("routes", 2.0), ("links", 1.0)] {
        let repaired = metrics.sum("warren_network_repairs_total", &[&format!("part=\"{part}\"")]);
        assert!(repaired >= at_least, "{part}: {repaired}\n{log}");
    }
    // A container in the node's own network has no link to restore. A restarted
    // agent changes nothing if the network is already in the desired state.
    world.create("host", 1, &["--network", "host"], EXIT_ON_SIGTERM);
    until("the rules know of it", || table().stdout.contains("dnat ip to 192.0.2.1").then_some(()));
    let handle = || run("nft", &["-a", "list", "table", "inet", "warren"]).stdout.lines().next().map(str::to_owned);
    let before = handle();
    let mut world = world;
    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&[]);
    world.wait_ready();
    world.wait_for_reports(1);
    assert_eq!(handle(), before, "the rules were loaded again");
}

#[test]
fn other_hosts_cannot_query_the_resolver() {
    let world = World::with_warren("resolver");
    let outside = ExternalHost::new(&world);
    web(&world, "web", &[]);
    ip(&format!("-n {} route add 169.254.1.1 via {} dev wire", outside.name(), ExternalHost::HERE));
    let asked = |name: &str| {
        let output =
            outside.command("busybox").args(["timeout", "3", "busybox", "nslookup", name, "169.254.1.1"]).output();
        String::from_utf8_lossy(&output.expect("busybox").stdout).into_owned()
    };
    assert!(!asked("web.warren").contains("10.127."), "{}", asked("web.warren"));
    let own = run("busybox", &["nslookup", "web.warren", "169.254.1.1"]);
    assert!(own.stdout.contains("10.127."), "the node itself may: {}{}", own.stdout, own.stderr);
    // The resolver uses port 53 only on its own address, so a service can publish this port.
    web(&world, "dns", &["--publish", "53:80", "--publish", "53:53/udp"]);
    until("it answers on port 53", || (outside.fetch("192.0.2.1:53").len() == 12).then_some(()));
    let own = run("busybox", &["nslookup", "web.warren", "169.254.1.1"]);
    assert!(own.stdout.contains("10.127."), "{}{}", own.stdout, own.stderr);
}

#[test]
fn continuous_udp_senders_reach_new_containers() {
    let world = World::with_warren("udp");
    let outside = ExternalHost::new(&world);
    // Sends from one source port continuously, beginning before the service exists.
    let script = "import socket,time\ns=socket.socket(socket.AF_INET,socket.SOCK_DGRAM)\ns.bind(('0.0.0.0',40000))\nfor i in range(6000):\n s.sendto(b'%d\\n'%i,('192.0.2.1',5300))\n time.sleep(0.1)\n";
    let mut sender = outside.command("python3");
    sender.args(["-c", script]);
    let sender = Process::start("sender", &mut sender, world.directory.path());
    std::thread::sleep(Duration::from_secs(1));
    world.create("udp", 1, &["--publish", "5300:7000/udp", "--restart-delay", "100ms"], "exec sleep 600");
    // Receives one datagram in a container's network.
    let receive = "import socket\ns=socket.socket(socket.AF_INET,socket.SOCK_DGRAM)\ns.bind(('',7000))\ns.settimeout(30)\nprint(s.recv(99))";
    let receives = |inside: &Inside| inside.enter(&["python3", "-c", receive]).starts_with("b'");
    let first = Inside::only(&world, "udp");
    assert!(receives(&first), "it gets datagrams, though they came before it");
    let _ = run("kill", &["-9", &first.pid.to_string()]).succeeded();
    let next = until("it is replaced", || Inside::all(&world, "udp").into_iter().find(|inside| inside.id != first.id));
    assert_ne!(next.addresses, first.addresses);
    assert!(receives(&next), "its replacement gets datagrams");
    drop(sender);
}

#[test]
fn a_node_without_ipv6_uses_ipv4() {
    let mut world = World::empty("no-ipv6").and_containerd();
    let switch = |value: &str| {
        for scope in ["all", "default", "lo"] {
            // The directory is missing if IPv6 was disabled at boot.
            if Path::new("/proc/sys/net/ipv6").exists() {
                fs::write(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"), value).expect("writable");
            }
        }
    };
    switch("1");
    world.start_manager();
    world.start_agent(&[]);
    world.wait_ready();
    web(&world, "web", &["--publish", "8080:80"]);
    let inside = Inside::only(&world, "web");
    assert_eq!(inside.addresses.len(), 1, "{:?}", inside.addresses);
    until("it answers", || (fetch("127.0.0.1:8080").code == 0).then_some(()));
    let log = world.agent.as_ref().expect("it runs").log();
    assert_eq!(log.matches("no IPv6 on this node").count(), 1, "{log}");
    if !Path::new("/proc/sys/net/ipv6").exists() {
        return;
    }
    // IPv6 is disabled while the agent runs.
    let _ = world.agent.take().expect("it runs").terminate();
    switch("0");
    world.start_agent(&[]);
    world.wait_ready();
    web(&world, "before", &[]);
    assert_eq!(Inside::only(&world, "before").addresses.len(), 2);
    switch("1");
    until("the agent notices", || {
        let log = world.agent.as_ref().expect("it runs").log();
        log.contains("IPv6 was disabled on this node").then_some(())
    });
    let is_ready = || world.get(world.agent_port, "/ready").is_some_and(|(status, _)| status == 200);
    until("the network is whole", || is_ready().then_some(()));
    web(&world, "after", &["--publish", "8081:80"]);
    assert_eq!(Inside::only(&world, "after").addresses.len(), 1);
    until("it answers", || (fetch("127.0.0.1:8081").code == 0).then_some(()));
}

#[test]
fn ports_used_by_the_node_are_not_published() {
    let world = World::with_warren("taken");
    let outside = ExternalHost::new(&world);
    let listener = TcpListener::bind("0.0.0.0:8088").expect("a port");
    let _udp = UdpSocket::bind("127.0.0.1:8089").expect("a port");
    web(&world, "other", &["--publish", "8081:80"]);
    // A new service is rejected when a process on the node listens on its port.
    let refused = until("the node has told what it listens on", || {
        let created = world.warren(&["service", "create", "taken", "--image", image_name(), "--publish", "8088:80"]);
        if created.code == 0 {
            let _ = world.warren(&["service", "rm", "taken", "--wait"]).succeeded();
        }
        (created.code == 2).then(|| created.failed(2))
    });
    assert!(refused.contains("--publish: ") && refused.contains("node-1 listens on 8088/tcp"), "{refused}");
    for port in ["9465", &world.manager_port.to_string(), &world.api_port.to_string()] {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let published = format!("{number}:80/{protocol}");
        let arguments = ["service", "create", "own", "--image", image_name(), "--publish", &published];
        let refused = world.warren(&arguments).failed(2);
        assert!(refused.contains("--publish: ") && refused.contains("Warren"), "{refused}");
    }
    // A process that starts to listen later takes precedence over the published port too.
    drop(listener);
    until("the port is free", || {
        let arguments = ["service", "create", "late", "--image", image_name(), "--publish", "8088:80", "--wait", "--"];
        let script = ["sh", "-c", "echo late > /tmp/index.html; exec httpd -f -p 80 -h /tmp"];
        (world.warren(&[&arguments[..], &script[..]].concat()).code == 0).then_some(())
    });
    until("it is published", || (outside.fetch("192.0.2.1:8088") == "late").then_some(()));
    let again = TcpListener::bind("0.0.0.0:8088").expect("nothing listens there");
    let listener = again.try_clone().expect("a socket");
    let accepted = std::thread::spawn(move || listener.accept().map(drop));
    until_within(Duration::from_secs(60), "the process gets its connections", || {
        let _ = outside.fetch("192.0.2.1:8088");
        accepted.is_finished().then_some(())
    });
    let said = until("it is said", || {
        let health = world.warren(&["cluster", "health"]);
        (health.code == 1).then_some(health.stdout)
    });
    assert!(said.contains("port_conflict") && said.contains("8088/tcp"), "{said}");
    until("its container says it too", || {
        world.warren(&["service", "ps", "late"]).succeeded().contains("listens on 8088/tcp").then_some(())
    });
    assert_eq!(outside.fetch("192.0.2.1:8081").len(), 12, "other ports go on");
    drop(again);
    // The node itself still reaches a process that listens on loopback only.
    let private = TcpListener::bind("127.0.0.1:8081").expect("the port is free there");
    let (came, connections) = std::sync::mpsc::channel();
    std::thread::spawn(move || private.incoming().flatten().try_for_each(|_| came.send(())));
    until_within(Duration::from_secs(60), "the process gets the node's connections", || {
        let _ = std::net::TcpStream::connect("127.0.0.1:8081");
        connections.try_recv().ok()
    });
    assert_eq!(outside.fetch("192.0.2.1:8081").len(), 12, "others reach the service");
}

#[test]
fn an_update_cannot_take_another_services_port() {
    let world = World::with_warren("clash");
    web(&world, "a", &["--publish", "80:80,mode=host"]);
    web(&world, "b", &["--publish", "81:80,mode=host"]);
    let text = format!(
        "apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: b}}\nspec:\n  image: {}\n  command: [sh, -c, {:?}]\n  \
         ports: [{{containerPort: 80, hostPort: 80, publishMode: host}}]\n",
        image_name(),
        "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp"
    );
    let refused = world.apply(&text, &[]).failed(2);
    assert!(refused.contains("port 80/tcp is published by service \"a\""), "{refused}");
    let outside = ExternalHost::new(&world);
    for port in ["80", "81"] {
        until("it answers as before", || (outside.fetch(&format!("192.0.2.1:{port}")).len() == 12).then_some(()));
    }
}

#[test]
fn published_ports_on_loopback_reach_other_nodes() {
    let (world, other, second) = start_two_nodes("loopback", &[]);
    let constraint = ["--constraint", "node.hostname==node-2", "--publish", "8090:80"];
    web(&world, "far", &constraint);
    until("it answers on the other node's behalf", || (fetch("127.0.0.1:8090").code == 0).then_some(()));
    // Restarts of the agent interrupt neither existing nor new connections through the node.
    let mut world = world;
    let (mut failed, mut all) = (0, 0);
    std::thread::scope(|scope| {
        let restarts = scope.spawn(|| {
            for _ in 0..3 {
                let _ = world.agent.take().expect("it runs").terminate();
                world.start_agent(&["--advertise-addr", ExternalHost::HERE]);
                world.wait_ready();
            }
        });
        while all < 100 || !restarts.is_finished() {
            all += 1;
            failed += usize::from(other.fetch("192.0.2.1:8090").is_empty());
        }
        restarts.join().expect("no panic");
    });
    assert_eq!(failed, 0, "of {all} connections");
    let _ = world.warren(&["service", "rm", "far", "--wait"]).succeeded();
    let _ = second.terminate();
}
