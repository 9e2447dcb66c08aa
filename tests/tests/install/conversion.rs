//! What the programs of a release have stored opens whole. `cargo xtask upgrade` builds them, and the part `upgrade` runs
//! these tests with those of every release.

use std::{fs, net::SocketAddr, time::Duration};

use serde_json::Value;
use warren_manager::state::{OLDEST_RUNNING_SCHEMA, SCHEMA};
use warren_tests::{
    Answer, Cli as _, DnsServer, EXIT_ON_SIGTERM, Requests, Server, Target, Transport, World, ask,
    cluster::{self, Manager},
    is_first_release, of_previous_release, until,
};

use crate::{
    backups::state_recovery::{assert_all_in_default, names},
    ingress::serving::curl,
};

/// The first schemas of releases with `volume backup`, and with scheduled backups.
const VOLUME_BACKUPS: u32 = 17;
const SCHEDULED_BACKUPS: u32 = 18;

/// The first release does not show its schema.
fn schema(world: &World) -> u32 {
    let shown = world.warren_line("cluster info --format json").succeeded();
    let info: Value = serde_json::from_str(&shown).expect("JSON");
    info["schema"].as_u64().map_or(6, |schema| schema.try_into().expect("a schema"))
}

/// Starts the service `db`, which writes a line to the volume `data` at each start. Waits for the first.
fn create_database(world: &World) {
    let _ = world.warren_line("volume create data").succeeded();
    let script = format!("echo started >>/data/log; {EXIT_ON_SIGTERM}");
    world.create("db", 1, &["--mount", "type=volume,source=data,target=/data"], &script);
    until("it has written", || (log(world)? == "started\n").then_some(()));
}

fn log(world: &World) -> Option<String> {
    fs::read_to_string(world.volume_directory("data").join("log")).ok()
}

fn stop_agent(world: &mut World) {
    assert!(world.agent.take().expect("it runs").terminate().success());
}

#[test]
fn a_cluster_is_converted_while_its_containers_serve() {
    let mut world = World::with_containerd("conversion");
    world.is_previous = true;
    let policy = ["--allow-host-path", "/"];
    // The first release allows containers everything.
    let earlier_policy: &[&str] = if is_first_release() { &[] } else { &policy };
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(earlier_policy));
    managers.iter_mut().for_each(|manager| manager.is_previous = true);
    let token = cluster::found(&mut managers);
    world.join(&token, &managers[0].address());
    world.start_agent(&[]);
    world.wait_ready();
    world.use_manager(managers[0].socket());

    create_database(&world);
    let mut server = Server { delay_ms: 0, ..Server::new(2) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let url = format!("http://127.0.0.1:{}/", server.port);
    // The first release does not wait until containers listen.
    until("both containers listen", || (0..10).all(|_| curl(&[&url]).code == 0).then_some(()));
    let mut ports = vec![server.port];
    if !is_first_release() {
        let _ = world.warren_line("ingress create api --service api --port 8000").succeeded();
        until("the ingress answers", || (curl(&["http://a.example/"]).stdout == "version=1\n").then_some(()));
        ports.push(80);
    }
    let client = |port| {
        Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], port))), false, 1, Duration::from_millis(20))
    };
    let clients: Vec<_> = ports.into_iter().map(client).collect();
    let starts = |world: &World| world.agent_metrics().sum("warren_container_start_duration_seconds_count", &[]);
    let before = (world.tasks(), starts(&world));
    assert_eq!((before.0.len(), before.1), (3, 3.0));

    let released = schema(&world);
    world.is_previous = false;
    if released < OLDEST_RUNNING_SCHEMA {
        let refused = world.warren_line("service ls").failed(2);
        assert!(refused.contains("from before 0.3.0: upgrade all its managers"), "{refused}");
    }

    // As in the guide, except that the third manager stays stopped at first: the conversion does not wait for it.
    for manager in &mut managers {
        manager.stop();
        manager.is_previous = false;
        manager.set_arguments(&policy);
    }
    stop_agent(&mut world);
    world.start_agent(&[]);
    until("the agent has taken over", || world.agent.as_ref()?.log().contains("not connected").then_some(()));
    managers[..2].iter_mut().for_each(Manager::start);
    until("the state is converted", || (managers[0].info()?["schema"] == OLDEST_RUNNING_SCHEMA).then_some(()));
    world.wait_ready();
    managers[2].start();
    until("all have the newest schema", || (managers[2].info()?["schema"] == SCHEMA).then_some(()));

    assert_all_in_default(&managers[0]);
    assert_eq!((world.tasks(), starts(&world)), before, "containers and counts stay");
    for requests in clients {
        assert!(requests.answered() > 0);
        let outcome = requests.stop();
        assert!(outcome.failed.is_empty(), "{outcome:?}");
    }

    server.version = 2;
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    assert_eq!(curl(&[&url]).stdout, "version=2\n");
    world.create("api", 1, &["--stack", "staging", "--wait"], EXIT_ON_SIGTERM);
    let _ = world.warren_line("service restart db --wait").succeeded();
    until("the next container has the volume", || (log(&world)? == "started\nstarted\n").then_some(()));
}

#[test]
fn backups_of_a_release_are_restored() {
    let mut world = World::with_containerd("conversion-backups");
    world.is_previous = true;
    world.start_manager();
    world.start_agent(&[]);
    world.wait_ready();
    create_database(&world);

    let [state, archive, repository, password] =
        ["state.backup", "data.tar", "repository", "password"].map(|name| world.path(name).display().to_string());
    let run = |world: &World, line: &str| drop(World::run(world.warren_command().args(line.split(' '))).succeeded());
    let released = schema(&world);
    run(&world, &format!("cluster backup {state}"));
    if released >= VOLUME_BACKUPS {
        run(&world, &format!("volume backup data {archive}"));
    }
    if released >= SCHEDULED_BACKUPS {
        fs::write(&password, "correct horse").expect("writable");
        run(&world, &format!("backup enable --repository {repository} --password-file {password}"));
        run(&world, "backup run --wait");
    }

    let _ = world.manager.take().expect("it runs").terminate();
    world.is_previous = false;
    world.start_manager();
    if released < OLDEST_RUNNING_SCHEMA {
        let agent = world.agent.as_ref().expect("it runs");
        until("the agent is told why", || agent.log().contains("from before 0.3.0: upgrade it").then_some(()));
        until("its node's problem says why", || {
            world.warren_line("problems").stdout.contains("node-1 is down: its agent is from before").then_some(())
        });
    }
    stop_agent(&mut world);
    world.start_agent(&[]);
    world.wait_ready();

    if released >= VOLUME_BACKUPS {
        run(&world, &format!("volume restore copy {archive} --node node-1"));
        assert_eq!(fs::read_to_string(world.volume_directory("copy").join("log")).expect("restored"), "started\n");
    }
    if released >= SCHEDULED_BACKUPS {
        fs::write(world.volume_directory("data").join("log"), "damaged\n").expect("writable");
        run(&world, "backup restore --volume data --force --wait");
        until("the next container has the backup", || (log(&world)? == "started\nstarted\n").then_some(()));
    }

    let mut restored = Manager::new(&world, "restored");
    let _ = restored.cluster(&["restore", &state, "--advertise-addr", &restored.address()]).succeeded();
    restored.start();
    until("it is converted", || (restored.info()?["schema"] == SCHEMA).then_some(()));
    assert_eq!(names(&restored), ["db"]);
    assert!(restored.warren_line("volume ls").succeeded().contains("data"));
}

#[test]
fn counts_of_a_release_go_on() {
    let mut world = World::empty("conversion-counts");
    let _server = DnsServer::start(world.dns_port);
    for (round, observer) in (1..).zip([of_previous_release(world.observer_command()), world.observer_command()]) {
        world.start_observer_as(observer);
        assert_eq!(ask(Transport::Udp4, world.dns_port, round, "nx.test", 1, 1), Answer::Code(3));
        let counted = || world.agent_metrics().sum("warren_dns_queries_total", &["rcode=\"nxdomain\""]);
        until("all rounds are counted", || (counted() == f64::from(round)).then_some(()));
        stop_agent(&mut world);
    }
}
