//! Health checks of every type, and their consequences.

use std::{net::TcpListener, sync::Arc, time::Duration};

use serde_json::Value;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Inside, Requests, Target, World, free_port, image_name, run, until};

/// Web server that serves `/ok` as long as the file exists.
const SERVER: &str = "mkdir /tmp/www; httpd -p 80 -h /tmp/www; sleep 0.7; touch /tmp/www/ok; trap 'exit 0' TERM; while :; do sleep 0.05; done";
const QUICK: [&str; 6] = ["--health-interval", "100ms", "--health-retries", "2", "--health-timeout", "5s"];

fn names(service: &str) -> Vec<String> {
    let found = run("dig", &["@169.254.1.1", "+short", "+tries=1", "+timeout=2", service]).stdout;
    found.lines().map(str::to_owned).collect()
}

fn health(container: &Value) -> &str {
    container["status"]["health"].as_str().unwrap_or("")
}

fn create_with_quick_checks(world: &World, name: &str, options: &[&str], script: &str) {
    let mut all = QUICK.to_vec();
    all.extend(options);
    world.create(name, 1, &all, script);
}

/// Waits until a service's first container has failed; returns the reason.
fn given_up(world: &World, name: &str, first: &str) -> String {
    let ended = until("the container is given up", || {
        let containers = world.containers(name);
        let it = containers.into_iter().find(|container| container["id"] == first)?;
        (it["status"]["state"] == "CONTAINER_STATE_FAILED").then_some(it)
    });
    ended["status"]["message"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn an_unhealthy_container_leaves_dns_and_is_replaced() {
    let world = World::with_warren("health");
    // The container is ready only when it answers; failures during the start period do not count.
    create_with_quick_checks(
        &world,
        "web",
        &[
            "--health",
            "http://:80/ok",
            "--health-start-period",
            "20s",
            "--publish",
            "8080:80",
            "--endpoint-mode",
            "dnsrr",
        ],
        SERVER,
    );
    let first = Inside::only(&world, "web");
    assert_eq!(health(&world.containers("web")[0]), "HEALTH_HEALTHY", "--wait waits for it");
    assert!(world.warren(&["service", "ps", "web"]).succeeded().contains("  running (healthy)  "));
    let never = ["service", "create", "never", "--image", image_name(), "--health", "tcp://:81", "--", "sleep", "1000"];
    let _ = world.warren(&never).succeeded();
    let why = "never-1 has not passed a health check: connecting to port 81: Connection refused";
    // Before its container runs, the reason is another one.
    until(why, || {
        let waited = world.warren(&["service", "wait", "never", "--timeout", "1"]).failed(1);
        (waited.contains("(0 of 1 containers ready)") && waited.contains(why)).then_some(())
    });
    let _ = world.warren(&["service", "rm", "never", "--wait"]).succeeded();
    until("it has a name", || (names("web") == first.addresses[..1]).then_some(()));
    let published =
        || run("busybox", &["timeout", "2", "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/ok"]).code;
    until("its port is published", || (published() == 0).then_some(()));
    // The agent does not report a check whose result is unchanged.
    let entries = || world.manager_metrics().sum("warren_raft_log_index", &[]);
    let checks = || world.agent_metrics().sum("warren_health_checks_total", &["type=\"http\"", "result=\"success\""]);
    let (log, checked) = (entries(), checks());
    until("it is checked again and again", || (checks() >= checked + 5.0).then_some(()));
    assert_eq!(entries(), log, "an idle cluster writes nothing");
    // A restart of the agent does not reset the health of a container.
    let mut world = world;
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    world.wait_ready();
    assert_eq!(names("web"), first.addresses[..1]);
    assert_eq!(health(&world.containers("web")[0]), "HEALTH_HEALTHY");

    assert_eq!(first.shell(&world, "rm /tmp/www/ok").0, 0);
    until("it has no name any more", || (!names("web").contains(&first.addresses[0])).then_some(()));
    assert_eq!(given_up(&world, "web", &first.id), "unhealthy: HTTP status 404 Not Found");
    let second = until("another serves", || {
        let all = Inside::all(&world, "web");
        all.into_iter().find(|container| container.id != first.id && names("web") == container.addresses[..1])
    });
    assert_ne!(second.id, first.id);
    assert!(world.manager_metrics().sum("warren_container_restarts_total", &["service=\"web\""]) >= 1.0);
    let durations = world.agent_metrics().sum("warren_health_check_duration_seconds_count", &["type=\"http\""]);
    assert!(durations > 0.0);
}

#[test]
fn containers_find_each_other_before_they_are_healthy() {
    let world = World::with_warren("peers");
    // As for a database cluster whose members become healthy only after they have found each other.
    let peers = (1..=3).map(|slot| format!("nslookup p-{slot}.warren | grep -q 'Address: 10.128.'"));
    let check = format!("exec:{}", peers.collect::<Vec<_>>().join(" && "));
    // While one container is replaced, the others' checks fail; on a busy machine, more than three times.
    let times = ["--health-interval", "500ms", "--health-start-period", "20s", "--health-retries", "20"];
    let options = [&["--health", &check][..], &times].concat();
    world.create("p", 3, &options, EXIT_ON_SIGTERM);
    assert_eq!(world.containers("p").len(), 3, "none was replaced");
    let count = |state: &str| {
        world.manager_metrics().sum("warren_service_containers", &["service=\"p\"", &format!("state=\"{state}\"")])
    };
    assert_eq!([count("desired"), count("running"), count("ready")], [3.0, 3.0, 3.0]);
    let _ = world.warren(&["service", "scale", "p", "4"]).succeeded();
    let _ = Inside::all(&world, "p")[0].shell(&world, "kill -9 -1; kill -TERM 1");
    until("one is missing", || (count("desired") == 4.0 && count("ready") < 4.0).then_some(()));
    let _ = world.warren(&["service", "wait", "p", "--timeout", "120"]).succeeded();
    assert_eq!([count("desired"), count("running"), count("ready")], [4.0, 4.0, 4.0]);
}

#[test]
fn health_checks_support_tcp_and_commands() {
    let world = World::with_warren("kinds");
    let listen = "touch /tmp/ok; nc -lk -p 5432 -e true & trap 'exit 0' TERM; while :; do sleep 0.05; done";
    let listen = listen.replace("nc -lk", "nc -ll");
    create_with_quick_checks(&world, "tcp", &["--health", "tcp://:5432"], &listen);
    // Commands may print output.
    create_with_quick_checks(
        &world,
        "exec",
        &["--health", "exec:echo seen && echo seen >&2 && test -f /tmp/ok"],
        &listen,
    );
    create_with_quick_checks(
        &world,
        "slow",
        &["--health", "exec:[ -f /tmp/ok ] || sleep 6007", "--health-timeout", "1s"],
        &listen,
    );
    let firsts = ["tcp", "exec", "slow"].map(|name| Inside::only(&world, name));
    for first in &firsts {
        let _ = first.shell(&world, "rm /tmp/ok; killall nc");
    }
    for (name, first, why) in [
        ("tcp", &firsts[0], "unhealthy: connecting to port 5432: Connection refused (os error 111)"),
        ("exec", &firsts[1], "unhealthy: the command exited with code 1: seen seen"),
        ("slow", &firsts[2], "unhealthy: the command took longer than 1s"),
    ] {
        assert_eq!(given_up(&world, name, &first.id), why);
    }
    // A command that exceeds its timeout is killed.
    let left = std::fs::read_dir("/proc").expect("a directory").flatten().filter_map(|entry| {
        std::fs::read_to_string(entry.path().join("cmdline")).ok().filter(|command| command == "sleep\x006007\0")
    });
    assert_eq!(left.count(), 0);
    // A container that does not become healthy in time never becomes ready.
    let never = [
        "service",
        "create",
        "never",
        "--image",
        warren_tests::image_name(),
        "--restart",
        "never",
        "--health",
        "tcp://:1",
    ];
    let _ = world.warren(&[&never[..], &QUICK].concat()).succeeded();
    let containers = until("it is given up", || {
        let containers = world.containers("never");
        (containers.first()?["status"]["state"] == "CONTAINER_STATE_FAILED").then_some(containers)
    });
    assert_eq!(containers.len(), 1, "its restart policy says so");
    let wrong = world.warren(&["service", "create", "x", "--image", "x", "--health", "tcp://:0"]).failed(2);
    assert!(wrong.contains("--health: 0 is not between 1 and 65535"), "{wrong}");
}

#[test]
fn health_checks_support_https_and_grpc() {
    let world = World::with_warren("tls");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    // Containers use the node's network, as this test does, so that its servers can answer the health checks.
    let bind = || {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket option");
        let port = listener.local_addr().expect("an address").port();
        let _runtime = runtime.enter();
        (tokio::net::TcpListener::from_std(listener).expect("a listener"), port)
    };
    let (https, https_port) = bind();
    let certified = rcgen::generate_simple_self_signed(vec!["whoever".to_owned()]).expect("a certificate");
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let config = tokio_rustls::rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(
            vec![certified.cert.der().clone()],
            tokio_rustls::rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der())
                .expect("a key"),
        )
        .expect("a configuration");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    runtime.spawn(async move {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        loop {
            let Ok((stream, _)) = https.accept().await else { continue };
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut request = [0; 1024];
            let read = stream.read(&mut request).await.unwrap_or(0);
            let found = request[..read].starts_with(b"GET /up HTTP/1.1");
            let status = if found { "204 No Content" } else { "500 Oh" };
            let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    let (grpc, grpc_port) = bind();
    let (reporter, service) = tonic_health::server::health_reporter();
    runtime.spawn(
        tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(tokio_stream::wrappers::TcpListenerStream::new(grpc)),
    );
    let check = |name: &str, check: &str| {
        create_with_quick_checks(&world, name, &["--network", "host", "--health", check], EXIT_ON_SIGTERM)
    };
    check("https", &format!("https://:{https_port}/up"));
    check("grpc", &format!("grpc://:{grpc_port}"));
    let first = Inside::only(&world, "grpc");
    runtime.block_on(reporter.set_service_status("", tonic_health::ServingStatus::NotServing));
    assert_eq!(given_up(&world, "grpc", &first.id), "unhealthy: gRPC: NOT_SERVING");
    let bad =
        ["service", "create", "bad", "--image", warren_tests::image_name(), "--restart", "never", "--network", "host"];
    let url = format!("https://:{https_port}/down");
    let _ = world.warren(&[&bad[..], &QUICK, &["--health", &url]].concat()).succeeded();
    let failed = world.container_when("bad", "it is given up", |c| c["status"]["state"] == "CONTAINER_STATE_FAILED");
    assert_eq!(failed["status"]["message"], "unhealthy: HTTP status 500 Internal Server Error");
    runtime.shutdown_timeout(Duration::from_secs(1));
}

/// While an unhealthy container is being stopped, it must not receive requests, although it still answers.
#[test]
fn an_unhealthy_container_is_drained_before_it_stops() {
    let world = World::with_warren("health-drain");
    let port = free_port();
    let options = [
        ["--publish", &format!("{port}:80")],
        ["--health", "exec:test ! -e /tmp/broken"],
        ["--health-interval", "1s"],
        ["--health-retries", "2"],
    ];
    let script = "mkdir -p /tmp/www; echo fine > /tmp/www/index.html; exec httpd -f -p 80 -h /tmp/www";
    // With an init process, the server exits immediately on SIGTERM.
    world.create("web", 2, &[&options.concat()[..], &["--init"]].concat(), script);
    let _ = world.warren(&["service", "wait", "web"]).succeeded();
    let first = world.containers("web")[0]["id"].as_str().expect("an id").to_owned();
    let requests = Requests::start(&Target::Address(([127, 0, 0, 1], port).into()), false, 2, Duration::from_millis(1));
    let _ = world.warren(&["container", "exec", &first, "touch", "/tmp/broken"]).succeeded();
    until("it is replaced", || {
        let ids: Vec<_> = world.containers("web").iter().map(|it| (it["id"].clone(), health(it).to_owned())).collect();
        let well = ids.iter().filter(|(id, health)| *id != first.as_str() && health == "HEALTH_HEALTHY").count();
        (well == 2).then_some(())
    });
    let outcome = requests.stop();
    assert!(outcome.failed.is_empty() && outcome.requests > 1000, "{outcome:?}");

    // A container that listens but does not become healthy fails after its ready timeout.
    let slow = ["service", "create", "slow", "--image", image_name(), "--publish", "name=http,target=80"];
    let options =
        ["--health", "exec:false", "--health-retries", "100", "--ready-timeout", "3s", "--restart", "never", "--wait"];
    let refused = world.warren(&[&slow[..], &options, &["--", "sh", "-c", script]].concat()).failed(1);
    assert!(refused.contains("has not passed a health check after 3 s"), "{refused}");
}
