//! An upgrade from the programs of the latest release, which `cargo xtask upgrade` builds. Without them, this tests
//! the same steps with the current programs.

use std::{net::SocketAddr, time::Duration};

use warren_manager::state::SCHEMA;
use warren_tests::{
    Answer, Cli as _, DnsServer, EXIT_ON_SIGTERM, Process, Requests, Server, Target, Transport, World, ask,
    cluster::{self, Manager},
    of_previous_release, until,
};

use crate::{
    backups::state_recovery::assert_all_in_default,
    ingress::serving::curl,
    networking::shortcut::pair::{Pair, packets, with_strict_tracking},
    scaling::{HTTPD, create_sleeper, wait_asleep},
};

#[test]
fn a_cluster_of_the_previous_release_is_upgraded_under_load() {
    let mut world = World::with_containerd("release");
    let policy = ["--allow-host-path", "/"];
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&policy));
    managers.iter_mut().for_each(|manager| manager.is_previous = true);
    let token = cluster::found(&mut managers);
    world.join(&token, &managers[0].address());
    world.agent =
        Some(Process::start("agent", &mut of_previous_release(world.agent_command()), world.directory.path()));
    world.wait_ready();
    world.use_manager(managers[0].socket());
    let mut server = Server { delay_ms: 0, ..Server::new(2) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    let _ = world.warren(&["ingress", "create", "api", "--service", "api", "--port", "8000"]).succeeded();
    until("the ingress answers", || (curl(&["http://a.example/"]).stdout == "version=1\n").then_some(()));
    let client = |port: u16, keeps: bool| {
        Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], port))), keeps, 1, Duration::from_millis(20))
    };
    let clients = [client(server.port, false), client(80, false)];
    let kept = client(server.port, true);
    let starts = |world: &World| world.agent_metrics().sum("warren_container_start_duration_seconds_count", &[]);
    let before = (world.tasks(), starts(&world));
    assert_eq!((before.0.len(), before.1), (2, 2.0));

    // Managers first, one at a time. Both releases write and read the log meanwhile.
    for one in 0..managers.len() {
        managers[one].stop();
        managers[one].is_previous = false;
        managers[one].start();
        cluster::wait_caught_up(&managers, one);
        let _ = managers[one].warren(&["volume", "create", &format!("after-{one}")]).succeeded();
    }
    until("the schema is raised", || (managers[0].info()?["schema"] == SCHEMA).then_some(()));
    assert!(world.agent.take().expect("it runs").terminate().success());
    world.start_agent(&[]);
    world.wait_ready();
    assert_all_in_default(&managers[0]);
    assert_eq!((world.tasks(), starts(&world)), before, "containers and counts stay");
    let answered = kept.answered();
    until("the open connection passes the new rules", || (kept.answered() > answered + 10).then_some(()));
    let outcome = kept.stop();
    assert!(outcome.failed.is_empty() && outcome.repeated == 0, "it was cut: {outcome:?}");

    server.version = 2;
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    assert_eq!((curl(&["http://a.example/"]).stdout.as_str(), starts(&world)), ("version=2\n", 4.0));
    assert_eq!(world.warren(&["volume", "ls"]).succeeded().matches("after-").count(), 3);
    world.create("api", 1, &["--stack", "staging", "--wait"], EXIT_ON_SIGTERM);
    for requests in clients {
        assert!(requests.answered() > 0);
        let outcome = requests.stop();
        assert!(outcome.failed.is_empty(), "{outcome:?}");
    }
}

#[test]
fn the_agent_of_the_previous_release_wakes_a_service() {
    let mut world = World::with_warren("release-sleep");
    let port = create_sleeper(&world, "web", &[], HTTPD);
    wait_asleep(&world, "web");

    assert!(world.agent.take().expect("it runs").terminate().success());
    let mut previous = of_previous_release(world.agent_command());
    world.agent = Some(Process::start("agent", &mut previous, world.directory.path()));
    world.wait_ready();
    assert_eq!(curl(&[&format!("http://127.0.0.1:{port}/")]).stdout, "hello\n");

    assert!(world.agent.take().expect("it runs").terminate().success());
    world.start_agent(&[]);
    wait_asleep(&world, "web");
}

#[test]
fn a_busy_connection_survives_an_upgrade_and_a_downgrade_and_may_then_be_idle() {
    let mut world = with_strict_tracking("release-shortcut");
    let replace_agent = |world: &mut World, is_previous: bool| {
        assert!(world.agent.take().expect("it runs").terminate().success());
        let agent = world.agent_command();
        let mut agent = if is_previous { of_previous_release(agent) } else { agent };
        world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
        world.wait_ready();
    };
    replace_agent(&mut world, true);
    let pair = Pair::new(&world, [&[]; 2]);
    let [idle, used] = [(); 2].map(|()| pair.connect(pair.addresses[0]));
    used.transfer(8);

    replace_agent(&mut world, false);
    used.speed_up(|| packets(&world));
    used.transfer(8);
    idle.speed_up(|| packets(&world));

    replace_agent(&mut world, true);
    used.transfer(8);
    (0..100).for_each(|_| used.exchange().expect("it works"));
    used.check_after_pause();
    idle.exchange().expect("it is still tracked");
}

#[test]
fn counts_of_the_previous_release_survive_an_upgrade_and_a_downgrade() {
    let mut world = World::empty("release-counts");
    let _server = DnsServer::start(world.dns_port);
    for (round, is_previous) in (1..).zip([true, false, true, false]) {
        let observer = world.observer_command();
        world.start_observer_as(if is_previous { of_previous_release(observer) } else { observer });
        assert_eq!(ask(Transport::Udp4, world.dns_port, round, "nx.test", 1, 1), Answer::Code(3));
        assert_eq!(ask(Transport::Udp4, world.dns_port, round, "drop.test", 1, 1), Answer::Nothing);
        until("all rounds are counted", || {
            let metrics = world.agent_metrics();
            let counted = ["\"nxdomain\"", "\"timeout\""]
                .map(|it| metrics.sum("warren_dns_queries_total", &[&format!("rcode={it}")]));
            (counted == [f64::from(round); 2]).then_some(())
        });
        assert_eq!(world.agent_metrics().sum("warren_dns_sent_total", &[]), f64::from(2 * round));
        assert!(world.agent.take().expect("it runs").terminate().success());
    }
}
