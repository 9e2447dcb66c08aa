//! What wakes a service, and what keeps it awake.

use std::{
    io::Read as _,
    net::{TcpStream, UdpSocket},
    thread,
};

use warren_tests::{Cli as _, EXIT_ON_SIGTERM, ExternalHost, Inside, World, image_name, run, start_two_nodes, until};

use super::{HTTPD, create_sleeper, events, get, inspect, is, wait_asleep};
use crate::compose::{Project, error};

#[test]
fn a_service_sleeps_in_good_health_until_a_client_connects() {
    let world = World::with_warren("sleep");
    let port = create_sleeper(&world, "web", &["--health", "http://:80/", "--health-interval", "1s"], HTTPD);
    let _ = world.warren_line("ingress create site --host 127.0.0.1 --service web --port 80").succeeded();
    until("the ingress listens", || TcpStream::connect("127.0.0.1:80").ok());

    wait_asleep(&world, "web");
    let listed = world.warren_line("service ls").succeeded();
    assert!(listed.contains("0/0 (asleep)"), "{listed}");
    let problems = world.warren_line("problems").stdout;
    assert!(!problems.contains("web"), "{problems}");
    assert_eq!(get("http://127.0.0.1/"), "hello\n");
    wait_asleep(&world, "web");
    assert_eq!(get(&format!("http://127.0.0.1:{port}/")), "hello\n");

    let wakes = events(&world, "service.woke", "web");
    assert!(wakes.len() == 2 && wakes[0].starts_with("woke: a connection on node "), "{wakes:?}");
    wait_asleep(&world, "web");
    let why = world.warren_line("why web").succeeded();
    assert!(why.contains("web: fell asleep: idle for 5s"), "{why}");
}

#[test]
fn clients_on_another_node_wake_it_by_port_name_and_tcp_ingress() {
    let (world, other, _agent) = start_two_nodes("sleep-nodes", &[]);
    world.create("client", 1, &["--constraint", "node.hostname==node-2"], EXIT_ON_SIGTERM);
    let here = ["--constraint", "node.hostname!=node-2"];
    let port = create_sleeper(&world, "web", &here, HTTPD);
    create_sleeper(&world, "direct", &[&here[..], &["--endpoint-mode", "dnsrr"]].concat(), HTTPD);
    let _ = world.warren_line("ingress create tcp --tcp-port 81 --service web --port 80").succeeded();

    for port in [port, 81] {
        wait_asleep(&world, "web");
        let url = format!("http://{}:{port}/", ExternalHost::THERE);
        assert_eq!(get(&url), "hello\n", "{url}, from outside");
    }
    wait_asleep(&world, "web");
    let own = World::run(other.command("curl").args(["--silent", &format!("http://127.0.0.1:{port}/")]));
    assert_eq!(own.succeeded(), "hello\n", "the node's own client");
    for name in ["web", "direct"] {
        wait_asleep(&world, name);
        let fetch = format!("container exec client-1 -- wget -q -O - http://{name}/");
        assert_eq!(world.warren_line(&fetch).succeeded(), "hello\n");
    }
    assert_eq!(events(&world, "service.woke", "web"), ["woke: a connection on node node-2"; 4]);
}

#[test]
fn a_refused_client_and_udp_wake_nothing() {
    let world = World::with_warren("sleep-refused");
    create_sleeper(&world, "web", &["--allow-from", "friends"], HTTPD);
    create_sleeper(&world, "clock", &[], HTTPD);
    let [stranger, friend] = ["strangers", "friends"].map(|stack| {
        world.create("client", 1, &["--stack", stack], EXIT_ON_SIGTERM);
        Inside::only(&world, &format!("{stack}/client"))
    });
    wait_asleep(&world, "web");
    let address = inspect(&world, "web")["virtualAddresses"][0].as_str().expect("an address").to_owned();
    let fetch = format!("wget -q -O - http://{address}/");

    let (code, said) = stranger.shell(&world, &fetch);
    assert!(code != 0 && said.contains("refused"), "{said}");
    // The node may refuse it at once.
    let _ = UdpSocket::bind("0.0.0.0:0").expect("a port").send_to(b"hello", (address.as_str(), 80));
    // A later call has reached the leader, so these would have.
    assert_eq!(world.warren_line("container exec clock-1 -- echo now").succeeded(), "now\n");
    assert_eq!(events(&world, "service.woke", "web"), [""; 0]);

    assert_eq!(friend.shell(&world, &fetch), (0, "hello\n".to_owned()));
}

#[test]
fn a_silent_open_connection_keeps_it_awake() {
    let world = World::with_warren("sleep-open");
    let port = create_sleeper(&world, "chat", &[], "exec nc -ll -p 80 -e sh -c 'echo hi; exec cat'");
    let mut connection = TcpStream::connect(("127.0.0.1", port)).expect("it accepts");
    connection.read_exact(&mut [0; 3]).expect("a greeting");

    let clock = create_sleeper(&world, "clock", &[], HTTPD);
    wait_asleep(&world, "clock");
    get(&format!("http://127.0.0.1:{clock}/"));
    wait_asleep(&world, "clock");
    assert_eq!(inspect(&world, "chat")["scaling"]["remark"], "in use");

    drop(connection);
    wait_asleep(&world, "chat");
}

#[test]
fn a_compose_service_keeps_its_files_and_is_woken_by_exec_but_not_when_stopped() {
    const COMPOSE: &str = r#"
services:
  web:
    image: $IMAGE
    init: true
    command: sh -c 'echo start >> /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    ports: ["8080:80"]
    x-warren: {autoscale: {idleAfter: 5s}}
"#;
    let world = World::with_warren("sleep-compose");
    let project = Project::new(&world, COMPOSE);
    let _ = project.compose("up -d --wait").succeeded();
    wait_asleep(&world, "shop/web");
    assert!(project.compose("ls").succeeded().contains("asleep"));
    assert!(project.compose("ps").stderr.contains("web is asleep"));
    let _ = project.compose("up -d --wait").succeeded();
    assert!(is(&world, "shop/web", "ASLEEP"), "an unchanged file changes nothing");

    assert_eq!(project.compose("exec web cat /tmp/index.html").succeeded(), "start\nstart\n");
    wait_asleep(&world, "shop/web");
    project.write("compose.yaml", COMPOSE.replace("init: true", "init: true\n    entrypoint: /missing"));
    assert!(error(project.compose("up -d --wait"), 1).contains("rolled back"));
    assert_eq!(get("http://127.0.0.1:8080/"), "start\nstart\nstart\n", "after a failed update");
    project.write("compose.yaml", COMPOSE);
    wait_asleep(&world, "shop/web");

    let _ = project.compose("stop").succeeded();
    until("clients are refused", || {
        (run("curl", &["--silent", "--max-time", "1", "127.0.0.1:8080"]).code == 7).then_some(())
    });
    let _ = project.compose("up -d --wait").succeeded();
    assert_eq!(get("http://127.0.0.1:8080/"), "start\n".repeat(4));
}

#[test]
fn clients_wait_for_a_compose_service_that_settles_before_it_listens() {
    const COMPOSE: &str = r#"
services:
  web:
    image: $IMAGE
    init: true
    command: sh -c 'cat /tmp/index.html && sleep 33; echo hello > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    ports: ["8080:80"]
    x-warren: {autoscale: {idleAfter: 5s}}
"#;
    let world = World::with_warren("sleep-slow");
    let _ = Project::new(&world, COMPOSE).compose("up -d --wait").succeeded();
    let _ = world.warren_line("ingress create site --stack shop --host 127.0.0.1 --service web --port 80").succeeded();
    wait_asleep(&world, "shop/web");
    assert_eq!(get("http://127.0.0.1/"), "hello\n");
}

#[test]
fn it_stays_awake_until_a_waiting_client_repeats_its_syn() {
    // The client's next SYN comes after 31 s or 35 s, depending on the kernel.
    const SLOW: &str = "cat /data/started && sleep 20; touch /data/started";
    let world = World::with_warren("sleep-backoff");
    let _ = world.warren_line("volume create data").succeeded();
    let volume = ["--mount", "type=volume,source=data,target=/data"];
    let port = create_sleeper(&world, "web", &volume, &format!("{SLOW}; {HTTPD}"));
    wait_asleep(&world, "web");

    assert_eq!(get(&format!("http://127.0.0.1:{port}/")), "hello\n");
    assert_eq!(events(&world, "service.woke", "web").len(), 1);
}

#[test]
fn a_broken_update_of_a_sleeping_service_fails_now() {
    let world = World::with_warren("sleep-update");
    let port = create_sleeper(&world, "web", &[], &format!("$BEFORE; {HTTPD}"));
    wait_asleep(&world, "web");

    let _ = world.warren_line("service update web --env BEFORE=exit").succeeded();
    until("it has failed", || world.warren_line("why web").stdout.contains("keeps exiting").then_some(()));
    assert_eq!(events(&world, "service.woke", "web"), ["woke: it was updated"]);
    assert_eq!(get(&format!("http://127.0.0.1:{port}/")), "hello\n", "the old version serves");

    let _ = world.warren_line("service rollback web --wait").succeeded();
    wait_asleep(&world, "web");
    assert_eq!(get(&format!("http://127.0.0.1:{port}/")), "hello\n");
}

#[test]
fn a_service_that_cannot_wake_is_a_problem_and_its_clients_get_an_error() {
    let world = World::with_warren("sleep-broken");
    let _ = world.warren_line("volume create data").succeeded();
    let mount = ["--mount", "type=volume,source=data,target=/data"];
    let port = create_sleeper(&world, "web", &mount, &format!("mkdir /data/once || exit 1; {HTTPD}"));
    let _ = world.warren_line("ingress create site --host 127.0.0.1 --service web --port 80").succeeded();
    wait_asleep(&world, "web");

    let answer = run("curl", &["--silent", "--max-time", "100", "--write-out", "%{http_code}", "127.0.0.1"]);
    assert!(["502", "503", "504"].iter().any(|status| answer.stdout.ends_with(status)), "{answer:?}");
    until("it is a problem", || world.warren_line("problems").stdout.contains("service web").then_some(()));
    until("clients are refused", || {
        (run("curl", &["--silent", "--max-time", "1", &format!("127.0.0.1:{port}")]).code == 7).then_some(())
    });
}

#[test]
fn a_drain_names_the_sleeper_that_it_strands() {
    let world = World::with_warren("sleep-drain");
    let _ = world.warren_line("volume create data").succeeded();
    create_sleeper(&world, "web", &["--mount", "type=volume,source=data,target=/data"], HTTPD);
    wait_asleep(&world, "web");

    let nodes: serde_json::Value =
        serde_json::from_str(&world.warren_line("node ls --format json").succeeded()).expect("JSON");
    let drain = world.warren(&["node", "drain", nodes[0]["id"].as_str().expect("an id")]);
    assert!(format!("{drain:?}").contains("its volume data is on this node"), "{drain:?}");
    let problem = "web cannot wake (the node of its volume data is drained)";
    until(problem, || world.warren_line("problems").stdout.contains(problem).then_some(()));

    let _ = world.warren_line("service scale web 1").succeeded();
    let health = world.warren_line("cluster health").stdout;
    assert!(health.contains(problem), "also while it tries: {health}");
}

#[test]
fn a_wake_is_no_finding_of_the_service_or_its_callers() {
    let world = World::with_warren("sleep-findings");
    create_sleeper(&world, "web", &[], &format!("sleep 2; {HTTPD}"));
    let _ = world.warren_line("ingress create site --host 127.0.0.1 --service web --port 80").succeeded();
    let client = Inside::of(&world, "client", &[]);
    wait_asleep(&world, "web");

    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| get("http://127.0.0.1/"));
            scope.spawn(|| assert_eq!(client.shell(&world, "wget -q -O - http://web/").1, "hello\n"));
        }
    });
    world.wait_for_reports(2);
    for service in ["web", "client"] {
        let why = world.warren(&["why", service]).succeeded();
        assert!(!why.contains("took over"), "{why}");
    }
}

#[test]
fn what_cannot_scale_or_sleep_is_refused_with_the_reason() {
    let mut world = World::empty("scaling-refusals");
    world.start_manager();
    let _ = world.warren_line("volume create data").succeeded();
    for (options, reason) in [
        ("--autoscale-max 2 --autoscale-cpu 1 --mount type=volume,source=data,target=/data", "volume data"),
        ("--autoscale-max 2 --autoscale-cpu 1 --global", "global service"),
        ("--autoscale-min 3 --autoscale-max 2 --autoscale-cpu 1", "--autoscale-min: 3 is above the maximum of 2"),
        ("--idle-after 1m --publish 53:53/udp", "UDP port 53"),
        ("--idle-after 1m --network host", "no network of their own"),
    ] {
        let refusal = world.warren_line(&format!("service create web --image {} {options}", image_name()));
        assert!(refusal.code != 0 && refusal.stderr.contains(reason), "{options}: {refusal:?}");
    }

    let job = "apiVersion: warren.io/v1\nkind: Job\nmetadata: {name: a}\nspec: {image: a, autoscale: {idleAfter: 1m}}";
    let refusal = world.apply(job, &[]);
    assert!(refusal.code != 0 && refusal.stderr.contains("autoscale"), "{refusal:?}");
}
