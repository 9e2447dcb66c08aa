//! Clients wait for a container that is on its way, and are refused at once if none is.

use std::thread;

use warren_tests::{Daemon, Site, run, until_within};

use super::*;
use crate::updates::FRONT;

const BY_FRONT: u16 = 8081;

fn slow(version: u8) -> Release {
    Release { before: "sleep 1.5", ..Release::new(version) }
}

#[track_caller]
fn assert_updates_unnoticed(more: &str, first: Release, second: Release) {
    let world = World::with_warren("one-update");
    let mut shop = Shop::open(&world, &format!("{more}{FRONT}\n    ports: [\"{BY_FRONT}:80\"]"), first);
    let clients = [INGRESS, PUBLISHED, BY_FRONT].map(visitors);
    clients.iter().for_each(|visitors| await_answers(visitors, 100));

    let _ = shop.up(second, "--wait").succeeded();
    for visitors in clients {
        await_version(&visitors, 2);
        assert_none_failed(visitors);
    }
    assert_eq!(shop.log(), ["start 1", "stop 1", "start 2"]);
    world.wait_for_reports(2);
    let problems = world.warren_line("problems --format json").stdout;
    assert!(!problems.contains("SEVERITY_WARNING") && !problems.contains("SEVERITY_CRITICAL"), "{problems}");
    assert_eq!(world.warren_line("incident ls --stack shop --format json").succeeded().trim(), "[]");
}

#[test]
fn an_update_fails_no_request_and_raises_no_alarm() {
    assert_updates_unnoticed("", Release::new(1), slow(2));
}

/// As a peer, the container reaches itself by its virtual address before it is ready.
#[test]
fn clients_wait_for_their_port_while_peers_reach_another() {
    let before = "echo >/tmp/index.html; httpd -p 22 -h /tmp; wget -qO- vip.app:22 || exit 1; sleep 1.5";
    let check = "expose: [22]\n    healthcheck: {test: wget -O- localhost, interval: 30s}";
    assert_updates_unnoticed(check, Release::new(1), Release { before, ..Release::new(2) });
}

#[test]
fn a_restart_and_a_failed_release_fail_no_request() {
    let world = World::with_warren("one-restart");
    let mut shop = Shop::open(&world, "", slow(1));
    let clients = [INGRESS, PUBLISHED].map(visitors);

    let _ = shop.project.compose("restart").succeeded();
    let _ = world.warren_line("service wait shop/app").succeeded();
    let error = shop.up(Release { before: "exit 1", ..Release::new(2) }, "--wait").failed(1);
    assert!(error.contains("rolled back"), "{error}");
    for visitors in clients {
        await_answers(&visitors, 10);
        assert_none_failed(visitors);
    }
    assert_eq!(shop.log(), ["start 1", "stop 1", "start 1", "stop 1", "start 2", "start 1"]);
}

#[test]
fn a_request_in_progress_is_finished_while_the_next_ones_wait() {
    let world = World::with_warren("one-in-flight");
    let answer = "[ \"$REQUEST_METHOD\" = POST ] && echo posted >>/data/log && sleep 5";
    let mut shop = Shop::open(&world, "", Release { answer, ..Release::new(1) });
    let post = thread::spawn(|| run("curl", &["--silent", "--fail", "--data", "x", "127.0.0.1"]));
    until("it has begun", || shop.log().contains(&"posted".to_owned()).then_some(()));

    let _ = shop.up(Release::new(2), "--wait").succeeded();
    assert_eq!(post.join().expect("no panic").succeeded(), "1");
}

#[test]
fn tcp_ingresses_and_forward_auth_wait_too() {
    let world = World::with_warren("one-tcp");
    let mut shop = Shop::open(&world, "", Release::new(1));
    let rules = json!([{"paths": [{"path": "/", "respond": {"status": 200, "body": "in"}}]}]);
    shop.add_ingress(&json!({"rules": rules, "forwardAuth": {"service": "app", "port": 80, "path": "/"}}));
    let tcp = json!({"tcp": {"port": 81, "backends": [{"service": "app", "port": 80}]}});
    let metadata = json!({"name": "raw", "stack": "shop"});
    let tcp = json!({"apiVersion": "warren.io/v1", "kind": "Ingress", "metadata": metadata, "spec": tcp});
    let _ = world.apply(&tcp.to_string(), &[]).succeeded();
    until("both answer", || (visit(INGRESS).body == "in" && visit(81).body == "1").then_some(()));
    let clients = [INGRESS, 81].map(visitors);

    let _ = shop.up(slow(2), "--wait").succeeded();
    await_version(&clients[1], 2);
    clients.into_iter().for_each(assert_none_failed);
}

#[test]
fn clients_wait_after_a_first_crash_but_not_in_a_crash_loop_or_after_a_stop() {
    let world = World::with_warren("one-crash");
    let before = "[ -e /data/broken ] && exit 1; sleep 1";
    let shop = Shop::open(&world, "restart: always", Release { before, ..Release::new(1) });
    let crash = || world.warren_line("container kill --signal KILL shop/app").succeeded();

    crash();
    until("it has ended", || world.tasks().is_empty().then_some(()));
    let answers = [INGRESS, PUBLISHED].map(|port| thread::spawn(move || visit(port)));
    assert_eq!(answers.map(|answer| answer.join().expect("no panic").body), ["1", "1"]);

    std::fs::write(world.volume_directory("shop/data").join("broken"), "").expect("writable");
    crash();
    assert_is_refused("its containers fail again and again");

    let _ = shop.project.compose("stop").succeeded();
    assert_is_refused("it is stopped");
}

#[test]
fn clients_are_refused_at_once_if_a_container_is_not_restarted() {
    let world = World::with_warren("one-ended");
    let _shop = Shop::open(&world, "", Release::new(1));
    let _ = world.warren_line("container kill --signal KILL shop/app").succeeded();
    assert_is_refused("its container has ended, and is not restarted");
}

#[test]
fn clients_are_refused_once_a_container_is_overdue_even_without_a_manager() {
    let mut world = World::with_warren("one-overdue");
    let mut shop = Shop::open(&world, "", Release::new(1));
    let _ = shop.up(Release { before: "sleep 6000", ..Release::new(2) }, "--detach").succeeded();
    until("it has started", || shop.log().contains(&"start 2".to_owned()).then_some(()));
    world.manager.take().expect("it runs").kill();

    assert_eq!(visit_within(PUBLISHED, 2).code, 28);
    assert!(visit(INGRESS).body.contains("no container has become ready in time"));
    assert_is_refused("no container has become ready in time");
}

/// Waits until both ways refuse a client without delay. That must come sooner than a container is overdue.
#[track_caller]
fn assert_is_refused(why: &str) {
    until_within(Duration::from_secs(40), why, || {
        (visit_within(INGRESS, 1).body.contains(why) && visit_within(PUBLISHED, 1).code == 7).then_some(())
    });
}

#[test]
fn clients_wait_for_the_containers_of_a_machine_that_boots() {
    let mut site = Site::new("one-boot", 1, 0).and_cluster();
    let script = "sleep 3; echo hello >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    site.world.create("web", 1, &["--init", "--publish", "8080:80"], script);
    let _ = site.world.warren_line("ingress create site --host 127.0.0.1 --service web --port 80").succeeded();
    until("the ingress forwards", || (site.inside(0, || visit(INGRESS)).body == "hello\n").then_some(()));

    for is_orderly in [true, false] {
        if is_orderly {
            site.shut_down(0);
        }
        site.power_off(0);
        site.boot(0, &[Daemon::Containerd, Daemon::Agent]);
        // Until the agent has set the node up, its kernel refuses everything.
        until("the node holds clients", || (site.inside(0, || visit_within(PUBLISHED, 1)).code == 28).then_some(()));
        until("the ingress listens", || site.inside(0, || std::net::TcpStream::connect("127.0.0.1:80").ok()));
        let answers = site.inside(0, || [INGRESS, PUBLISHED].map(|port| thread::spawn(move || visit(port))));
        site.start(0, Daemon::Manager);
        assert_eq!(answers.map(|answer| answer.join().expect("no panic").body), ["hello\n"; 2], "{is_orderly}");
    }
}

#[test]
fn a_pause_outlasts_deployments_and_rollbacks_unless_a_manifest_has_set_it() {
    let world = World::with_warren("one-pause");
    let mut shop = Shop::open(&world, "", Release::new(1));
    let rules = json!([{"paths": [{"path": "/", "backend": {"service": "app", "port": 80}}]}]);
    let is_paused = || world.warren_line("ingress ls --stack shop").succeeded().contains("it is paused");
    let _ = world.warren_line("ingress pause shop/site --for 5m").succeeded();
    until("requests wait", || (visit_within(INGRESS, 1).code == 28).then_some(()));
    let waiting = thread::spawn(|| visit(INGRESS));

    shop.add_ingress(&json!({"rules": rules, "compress": true}));
    let _ = shop.up(Release::new(2), "--wait").succeeded();
    assert!(is_paused());
    let _ = world.warren_line("ingress resume shop/site").succeeded();
    assert_eq!(waiting.join().expect("no panic").body, "2");

    let _ = world.warren_line("stack rollback shop --wait").succeeded();
    assert!(!is_paused(), "that revision was recorded during the pause");

    shop.add_ingress(&json!({"rules": rules, "pause": "1m"}));
    assert!(is_paused());
    shop.add_ingress(&json!({"rules": rules}));
    assert!(!is_paused());
}
