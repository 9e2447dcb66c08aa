//! Input and environments that are valid but unusual.

use std::{
    fs,
    time::{Duration, Instant},
};

use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, ExternalHost, Inside, Process, Registry, RegistryOptions, World, image_name, run, until,
    until_within,
};

use crate::{compose::Project, stacks::application::push_images};

/// Number of processes on this machine with this command line.
fn count(command: &str) -> usize {
    let command = command.replace(' ', "\0") + "\0";
    let processes = fs::read_dir("/proc").expect("a directory").flatten();
    let lines = processes.filter_map(|entry| fs::read_to_string(entry.path().join("cmdline")).ok());
    lines.filter(|line| *line == command).count()
}

#[test]
fn a_slowly_starting_server_is_not_replaced() {
    let world = World::with_warren("slow-start");
    let check = ["--health", "http://:8080/passwd", "--health-interval", "10s", "--health-retries", "3"];
    world.create("web", 1, &check, "sleep 5; exec httpd -f -p 8080 -h /etc");
    let containers = world.containers("web");
    assert_eq!(containers.len(), 1, "{containers:?}");
    assert_eq!(containers[0]["status"]["health"], "HEALTH_HEALTHY");
}

#[test]
fn health_checks_leave_no_processes_behind() {
    let world = World::with_warren("leftovers");
    let quick = ["--health-interval", "500ms", "--health-timeout", "500ms", "--health-start-period", "10m"];
    let service = |name: &str, check: &str| {
        let mut arguments = vec!["service", "create", name, "--image", image_name(), "--health", check];
        arguments.extend(quick);
        arguments.extend(["--", "sh", "-c", EXIT_ON_SIGTERM]);
        let _ = world.warren(&arguments).succeeded();
    };
    // A child that the command waits for; a grandchild in its own session, whose parents still run; children left in
    // the background.
    service("waits", "exec:sleep 6881; true");
    service("nested", "exec:sh -c 'setsid sleep 6882; true'; true");
    service("leaves", "exec:sleep 6883 & true");
    service("daemon", "exec:setsid sleep 6885 & true");
    let sleeps = || ["sleep 6881", "sleep 6882", "sleep 6883", "sleep 6885"].map(count);
    let checks = || world.agent_metrics().sum("warren_health_checks_total", &["type=\"exec\""]);
    until_within(Duration::from_secs(60), "they have been checked many times", || (checks() >= 20.0).then_some(()));
    let ends = Instant::now() + Duration::from_secs(5);
    while Instant::now() < ends {
        let now = sleeps();
        assert!(now.iter().all(|count| *count <= 1), "{now:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
    // When the client of a command disconnects, the command's children are killed too.
    let mut exec = world.warren_command();
    exec.args(["container", "exec", "waits-1", "--", "sh", "-c"]);
    let exec = Process::start("exec", exec.arg("sleep 6884; true"), world.directory.path());
    until("it runs", || (count("sleep 6884") == 1).then_some(()));
    exec.signal(rustix::process::Signal::INT);
    until_within(Duration::from_secs(60), "its child is gone", || (count("sleep 6884") == 0).then_some(()));
    drop(exec);
    let _ = world.warren(&["service", "rm", "waits", "nested", "leaves", "daemon", "--wait"]).succeeded();
    assert_eq!(sleeps(), [0, 0, 0, 0]);
}

#[test]
fn commands_and_health_checks_that_leave_processes_do_not_crash_postgresql() {
    const COMPOSE: &str = r#"
services:
  db:
    image: ${REGISTRY}/postgres:15
    secrets: [db-password]
    healthcheck:
      test: "pg_isready -h localhost && if rm /data/hang; then sleep 4 | cat; fi"
      interval: 1s
      timeout: 2s
      start_period: 2m
secrets: {db-password: {environment: PASSWORD}}
"#;
    let mut world = World::with_containerd("postgresql-first");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    push_images(&world, &registry);
    registry.start_warren(&mut world);
    let project = Project::new(&world, COMPOSE);
    project.write(".env", format!("REGISTRY={}\nPASSWORD=staple\n", registry.host));
    let _ = project.compose("up --wait").succeeded();

    let in_db = |script: &str| world.warren(&["container", "exec", "shop/db-1", "--", "sh", "-c", script]);
    for script in ["sleep 2 >/dev/null 2>&1 &", "timeout 3 true", "touch /data/hang"] {
        let _ = in_db(script).succeeded();
    }
    let is_over = "[ ! -e /data/hang ] && ! pidof sleep cat timeout && pg_isready -h localhost";
    until("all have ended", || (in_db(is_over).code == 0).then_some(()));
    let log = project.compose("logs db");
    let log = log.stdout + &log.stderr;
    assert!(log.contains("ready to accept") && !log.contains("terminated by signal"), "{log}");
}

#[test]
fn nested_mounts_do_not_hide_each_other() {
    let world = World::with_warren("depth");
    let options = [
        ["--mount", "source=data,target=/app/data"],
        ["--mount", "type=tmpfs,target=/app"],
        ["--mount", "source=inner,target=/s/a/b"],
        ["--mount", "source=outer,target=/s/a"],
        ["--mount", "source=etc,target=/etc"],
    ];
    for volume in ["data", "inner", "outer", "etc"] {
        let _ = world.warren(&["volume", "create", volume]).succeeded();
    }
    world.create("app", 1, &options.concat(), EXIT_ON_SIGTERM);
    let app = Inside::only(&world, "app");
    let (code, said) = app.shell(
        &world,
        "echo one > /app/data/x; echo two > /s/a/b/y; echo three > /s/a/z; cat /etc/resolv.conf /etc/host*",
    );
    // The files that every container gets exist even where a volume hides the image's directory.
    let hosts = format!("{}\t{}", app.addresses[0], &app.id[..12]);
    assert!(code == 0 && said.contains("nameserver 169.254.1.1") && said.contains(&hosts), "{said}");
    assert_eq!(app.shell(&world, "cat /etc/hostname").1.trim(), &app.id[..12]);
    let path = |volume: &str| {
        let shown = world.warren(&["volume", "inspect", volume, "--format", "json"]).succeeded();
        let id = serde_json::from_str::<serde_json::Value>(&shown).expect("JSON")["id"].clone();
        world.path("agent/volumes/data").join(id.as_str().expect("an id"))
    };
    for (volume, file, text) in [("data", "x", "one\n"), ("inner", "y", "two\n"), ("outer", "z", "three\n")] {
        assert_eq!(fs::read_to_string(path(volume).join(file)).expect(volume), text);
    }
}

#[test]
fn restart_delays_do_not_depend_on_node_clocks() {
    let mut world = World::empty("clock").and_containerd();
    world.start_manager();
    for (offset, words) in [("+1h", "ahead of"), ("-1h", "behind")] {
        let mut agent = world.agent_command();
        let library = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";
        agent.env("LD_PRELOAD", library).env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        agent.env("DONT_FAKE_MONOTONIC", "1");
        world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
        world.wait_ready();
        let health = until("its clock is noticed", || {
            let health = world.warren(&["cluster", "health"]);
            health.stdout.contains("clock_skewed").then_some(health)
        });
        assert!(health.code == 1 && health.stdout.contains(words), "{}", health.stdout);
        let name = if words == "behind" { "late" } else { "early" };
        let arguments = ["service", "create", name, "--image", image_name(), "--restart-delay", "1000ms", "--"];
        let _ = world.warren(&[&arguments[..], &["sh", "-c", "exit 3"]].concat()).succeeded();
        let began = Instant::now();
        let restarts =
            || world.manager_metrics().sum("warren_container_restarts_total", &[&format!("service=\"{name}\"")]);
        until_within(Duration::from_secs(60), "it is restarted", || (restarts() >= 2.0).then_some(()));
        // Each restart must be delayed by at least a second. Only the agent's
        // clock is wrong here, so containerd records a different exit time.
        assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
        let _ = world.warren(&["service", "rm", name, "--wait"]).succeeded();
        let _ = world.agent.take().expect("it runs").terminate();
    }
}

#[test]
fn inline_yaml_documents_can_be_applied() {
    let mut world = World::empty("inline");
    world.start_manager();
    let config = |name: &str| {
        format!("--- {{apiVersion: warren.io/v1, kind: Config, metadata: {{name: {name}}}, spec: {{stringData: y}}}}\n")
    };
    let applied = world.apply(&(config("a") + &config("b")), &[]).succeeded();
    assert_eq!(applied, "config a created\nconfig b created\n");
    // A name that is a prefix of another object's id is still a name.
    let listed = world.warren(&["config", "ls", "--format", "json"]);
    let configs: serde_json::Value = serde_json::from_str(&listed.succeeded()).expect("JSON");
    let id = configs[0]["id"].as_str().expect("an id").to_owned();
    let applied = world.apply(&config(&id[..6]), &[]).succeeded();
    assert_eq!(applied, format!("config {} created\n", &id[..6]));
}

#[test]
fn container_names_are_unique_across_services() {
    let mut world = World::empty("names");
    world.start_manager();
    let create = |name: &str, replicas: &str| {
        world.warren(&["service", "create", name, "--image", image_name(), "--replicas", replicas])
    };
    let _ = create("web", "2").succeeded();
    let refused = create("web-2", "1").failed(2);
    assert!(refused.contains("NAME: \"web-2\" is already the name of a container of service \"web\""), "{refused}");
    let _ = create("web-3", "1").succeeded();
    let refused = world.warren(&["service", "scale", "web", "3"]).failed(2);
    assert!(refused.contains("would have the name of service \"web-3\""), "{refused}");
    let _ = create(&"x".repeat(61), "9").succeeded();
    let refused = create(&"y".repeat(61), "10").failed(2);
    assert!(refused.contains("NAME: is too long: its containers are called "), "{refused}");
    let named = |name: &str, hostname: &str| {
        world.warren(&["service", "create", name, "--image", image_name(), "--hostname", hostname])
    };
    let refused = named("db", "web").failed(2);
    assert!(refused.contains("--hostname: \"web\" would shadow the DNS name"), "{refused}");
    let _ = named("db", "db").succeeded();
    let _ = named("cache", "store").succeeded();
    let refused = create("store", "1").failed(2);
    assert!(refused.contains("NAME: \"store\" is the hostname of service \"cache\""), "{refused}");
}

#[test]
fn changes_of_the_nodes_resolvers_are_followed() {
    let world = World::with_warren("resolv");
    let servers = [("127.0.0.2", "192.0.2.2"), ("127.0.0.3", "192.0.2.3")].map(|(address, answer)| {
        let mut command = std::process::Command::new(warren_tests::find("dnsmasq"));
        command.args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"]);
        command.arg(format!("--listen-address={address}")).args(["--bind-interfaces", "--local-ttl=1", "--port=53"]);
        command.arg(format!("--host-record=x.example,{answer},1")).arg("--pid-file=");
        Process::start(address, &mut command, world.directory.path())
    });
    // A third server is reachable only by a link-local address.
    let outside = ExternalHost::new(&world);
    let by_link = until("the link has an address", || {
        let shown = run("ip", &["-n", outside.name(), "-6", "-o", "addr", "show", "dev", "wire", "-tentative"]).stdout;
        shown.split_whitespace().find_map(|word| word.strip_suffix("/64").map(str::to_owned))
    });
    let mut third = outside.command("dnsmasq");
    third.args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root"]);
    third.args(["--interface=wire", "--bind-interfaces", "--host-record=x.example,192.0.2.4,1", "--pid-file="]);
    let _third = Process::start("third", &mut third, world.directory.path());
    let mut world = world;
    let _ = world.agent.take().expect("it runs").terminate();
    let file = world.path("resolv.conf");
    // Replaces the file by renaming another, as the programs that manage it do.
    let write = |address: &str| {
        let next = world.directory.path().join("next");
        fs::write(&next, format!("# by hand\nnameserver {address}\noptions ndots:1\n")).expect("writable");
        fs::rename(&next, &file).expect("writable");
    };
    write("127.0.0.2");
    let mut agent = world.agent_command();
    agent.arg("--resolv-conf").arg(&file);
    let agent = Process::start("agent", &mut agent, world.directory.path());
    world.wait_ready();
    let asked =
        || run("dig", &["@169.254.1.1", "+short", "+tries=1", "+timeout=4", "x.example"]).stdout.trim().to_owned();
    until("the first is asked", || (asked() == "192.0.2.2").then_some(()));
    let [first, second] = servers;
    write("127.0.0.3");
    let _ = first.terminate();
    until_within(Duration::from_secs(60), "the other is asked", || (asked() == "192.0.2.3").then_some(()));
    write(&format!("{by_link}%wire"));
    until_within(Duration::from_secs(60), "the third is asked", || (asked() == "192.0.2.4").then_some(()));
    // Without a reachable server a query fails immediately.
    write("127.0.0.3");
    until_within(Duration::from_secs(60), "the other is asked again", || (asked() == "192.0.2.3").then_some(()));
    let _ = second.terminate();
    let durations = ["a", "b", "c"].map(|name| {
        let began = Instant::now();
        let output = run("dig", &["@169.254.1.1", "+tries=1", "+timeout=4", &format!("{name}.example")]).stdout;
        assert!(output.contains("SERVFAIL"), "{output}");
        began.elapsed()
    });
    // The resolver waits for at least a second before it gives up a server that may be reachable.
    assert!(durations.iter().min() < Some(&Duration::from_millis(900)), "{durations:?}");
    let _ = agent.terminate();
}

#[test]
fn services_can_be_restarted_and_filtered_by_name() {
    let world = World::with_warren("again");
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    world.create("other", 1, &[], EXIT_ON_SIGTERM);
    let ids = || {
        let mut ids: Vec<_> = Inside::all(&world, "web").into_iter().map(|inside| inside.id).collect();
        ids.sort();
        ids
    };
    let (before, other) = (ids(), Inside::only(&world, "other").id);
    let _ = world.warren(&["service", "restart", "web", "--wait"]).succeeded();
    let after = ids();
    assert!(after.len() == 2 && after.iter().all(|id| !before.contains(id)), "{before:?} {after:?}");
    assert_eq!(Inside::only(&world, "other").id, other);
    let listed = world.warren(&["service", "ls", "--filter", "name=web"]).succeeded();
    assert!(listed.contains(" web ") && !listed.contains("other"), "{listed}");
    let listed = world.warren(&["node", "ls", "--filter", "name!=node-1"]).succeeded();
    assert!(!listed.contains("node-1"), "{listed}");
}

#[test]
fn removing_a_growing_service_writes_few_log_entries() {
    let mut world = World::empty("moot");
    world.start_manager();
    let _ = world.warren(&["service", "create", "big", "--image", "localhost/none", "--replicas", "0"]).succeeded();
    let entries = || world.manager_metrics().sum("warren_raft_applied_index", &[]);
    let before = entries();
    let _ = world.warren(&["service", "scale", "big", "10000"]).succeeded();
    let _ = world.warren(&["service", "rm", "big"]).succeeded();
    let end = Instant::now() + Duration::from_secs(8);
    let mut last = entries();
    until_within(Duration::from_secs(60), "it has settled", || {
        let now = entries();
        let settled = now == last && Instant::now() > end;
        last = now;
        settled.then_some(())
    });
    assert!(last - before < 100.0, "{} entries", last - before);
}

/// Makes a program use a clock that a file controls while it runs.
fn with_clock(command: &mut std::process::Command, file: &std::path::Path) {
    command
        .env("LD_PRELOAD", "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1")
        .env("FAKETIME_TIMESTAMP_FILE", file)
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("DONT_FAKE_MONOTONIC", "1");
}

#[test]
fn a_manager_renews_its_certificate_after_clock_jumps() {
    let mut world = World::empty("jump");
    let clock = world.path("clock");
    fs::write(&clock, "+0").expect("writable");
    let mut command = world.manager_command();
    with_clock(&mut command, &clock);
    world.start_manager_as(command);
    let ready = || world.get(world.manager_port, "/ready").map_or(0, |(status, _)| status);
    until("it is ready", || (ready() == 200).then_some(()));
    fs::write(&clock, "+6y").expect("writable");
    until("it says that its certificate has expired, or has another", || {
        let (status, body) = world.get(world.manager_port, "/ready")?;
        let renewed = world.manager.as_ref().expect("it runs").log().contains("the certificate was renewed");
        (renewed || status == 503 && body.contains("the certificate expired")).then_some(())
    });
    until_within(Duration::from_secs(60), "it has another", || {
        world.manager.as_ref().expect("it runs").log().contains("the certificate was renewed").then_some(())
    });
    until("it is ready again", || (ready() == 200).then_some(()));
}

#[test]
fn a_node_reports_its_expired_certificate() {
    let mut world = World::with_containerd("ran-out");
    let clock = world.path("clock");
    fs::write(&clock, "+0").expect("writable");
    world.start_manager();
    let token = world.warren(&["cluster", "token", "create", "--role", "worker"]).succeeded();
    let mut join = World::binary("warren");
    let address = format!("127.0.0.1:{}", world.api_port);
    join.args(["cluster", "join", "--token", token.trim(), &address, "--data-dir"]).arg(world.directory.path());
    let _ = World::run(&mut join).succeeded();
    let mut agent = world.agent_command();
    with_clock(&mut agent, &clock);
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    let _ = world.agent.take().expect("it runs").terminate();
    fs::write(&clock, "+2y").expect("writable");
    let mut agent = world.agent_command();
    with_clock(&mut agent, &clock);
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    let said = until("it says why", || {
        let (status, body) = world.get(world.agent_port, "/ready")?;
        (status == 503 && body.contains("certificate")).then_some(body)
    });
    assert!(said.contains("the certificate expired") && said.contains("run `warren cluster join` here"), "{said}");
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.contains("the certificate expired") && !log.contains("transport error"), "{log}");
}
