//! A start is not a failure: a release that migrates its data before it serves is neither judged nor stopped meanwhile.

use std::{net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use warren_manager::state::SCHEMA;
use warren_tests::{Cli as _, Output, Requests, Target, World, until};

use super::FRONT;
use crate::compose::Project;

/// One replica with a volume. It runs `EARLY`, migrates for `$MIGRATION` seconds, and then answers with that number.
const COMPOSE: &str = r#"
services:
  app:
    image: $IMAGE
    init: true
    volumes: [data:/data]
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/www/cgi-bin; cd /tmp/www
        EARLY
        echo began $MIGRATION >>/data/log; sleep $MIGRATION; echo ended $MIGRATION >>/data/log
        echo $MIGRATION >index.html
        httpd -f -p 80 || sleep 6000
    MORE
volumes: {data: }
"#;

/// A project whose first release has started at once, and has had requests.
struct Site<'a> {
    project: Project<'a>,
    visitors: Requests,
}

impl<'a> Site<'a> {
    /// Sends the visitors through the ingress to the service `front`.
    fn start(world: &'a World, early: &str, more: &str, front: &str) -> Self {
        let mut project = Project::new(world, &COMPOSE.replace("EARLY", early).replace("MORE", more));
        let _ = up(&mut project, 0).succeeded();
        let rules = json!([{"paths": [{"path": "/", "backend": {"service": front, "port": 80}}]}]);
        let metadata = json!({"name": "site", "stack": "shop"});
        let ingress =
            json!({"apiVersion": "warren.io/v1", "kind": "Ingress", "metadata": metadata, "spec": {"rules": rules}});
        let _ = world.apply(&ingress.to_string(), &[]).succeeded();

        let address = Target::Address(SocketAddr::from(([127, 0, 0, 1], 80)));
        let visitors = Requests::start(&address, false, 2, Duration::from_millis(100));
        until("the first release has a past", || (visitors.answered() >= 100).then_some(()));
        Self { project, visitors }
    }

    /// Deploys a release that migrates for so many seconds, and checks that it stays.
    #[track_caller]
    fn assert_updates(&mut self, seconds: u32) {
        let update = up(&mut self.project, seconds);
        assert!(update.code == 0 && update.stderr.contains("deployment of app: succeeded"), "{update:?}");
        until("visitors get the new release", || (self.visitors.last_answer() == seconds.to_string()).then_some(()));
        assert_has_migrated_once(self.project.world, seconds);
    }
}

fn up(project: &mut Project<'_>, seconds: u32) -> Output {
    project.environment = vec![("MIGRATION", seconds.to_string())];
    project.compose("up --wait")
}

fn log(world: &World) -> String {
    std::fs::read_to_string(world.volume_directory("shop/data").join("log")).expect("readable")
}

#[track_caller]
fn assert_has_migrated_once(world: &World, seconds: u32) {
    assert_eq!(log(world), format!("began 0\nended 0\nbegan {seconds}\nended {seconds}\n"));
}

fn verdict(world: &World) -> Value {
    let service = world.warren_line("service inspect shop/app --format json").succeeded();
    serde_json::from_str::<Value>(&service).expect("JSON")["deployment"]["verdict"].clone()
}

#[test]
fn the_requests_before_a_release_listens_do_not_count_against_it() {
    let world = World::with_warren("slow-start");
    Site::start(&world, "", "expose: [80]", "app").assert_updates(8);
    let verdict = verdict(&world);
    assert_eq!(verdict["outcome"], "VERDICT_OUTCOME_NO_WORSE", "{verdict}");
    assert!(verdict["message"].as_str().expect("a message").starts_with("0 % of "), "{verdict}");
}

/// Gitea's image does so. The migration also outlasts the minute for which `--wait` goes without progress.
#[test]
fn a_release_that_opens_another_port_first_is_still_starting() {
    let world = World::with_warren("slow-ports");
    Site::start(&world, "httpd -p 22", "expose: [22, 80]", "app").assert_updates(100);
}

#[test]
fn a_release_that_declares_no_port_is_awaited_and_its_callers_do_not_count() {
    let world = World::with_warren("slow-callers");
    Site::start(&world, "", &format!("{FRONT}\n    expose: [80]"), "front").assert_updates(45);
}

#[test]
fn health_checks_do_not_count_before_a_release_listens() {
    let world = World::with_warren("slow-check");
    let more = "expose: [80]\n    healthcheck: {test: wget -O- localhost, interval: 1s, retries: 2}";
    Site::start(&world, "", more, "app").assert_updates(12);
}

#[test]
fn a_release_that_answers_503_while_it_migrates_its_volume_is_still_starting() {
    let world = World::with_warren("slow-503");
    let early = r#"printf '#!/bin/sh\nprintf "Status: 503 Migrating\\r\\n\\r\\n"' >cgi-bin/index.cgi
        chmod +x cgi-bin/index.cgi; httpd -p 80"#;
    let more = "expose: [80]\n    healthcheck: {test: wget -O- localhost, interval: 1s, retries: 2}";
    Site::start(&world, early, more, "app").assert_updates(12);
}

#[test]
fn a_release_that_never_listens_is_rolled_back_when_it_has_had_its_progress_deadline() {
    let world = World::with_warren("slow-never");
    let more = "expose: [80]\n    x-warren: {update_config: {progress_deadline: 40s}}";
    let mut site = Site::start(&world, "", more, "app");
    let error = up(&mut site.project, 6000).failed(1);
    let cause = "rolled back: no progress for 40s (a new container is not ready: not listening on 80/tcp)";
    assert!(error.contains(cause), "{error}");
    assert_eq!(log(&world), "began 0\nended 0\nbegan 6000\nbegan 0\nended 0\n");
}

/// As one with the image of the web server does.
#[test]
fn a_worker_is_not_awaited_on_a_port_that_it_has_never_listened_on() {
    const WORKER: &str = "services: {app: {image: $IMAGE, init: true, expose: [80], command: sleep 600$MIGRATION}}";
    let world = World::with_warren("slow-worker");
    let mut project = Project::new(&world, WORKER);
    let _ = up(&mut project, 0).succeeded();
    project.environment = vec![("MIGRATION", "1".to_owned())];
    let update = project.compose("up --wait --timeout 120");
    assert!(update.code == 0 && update.stderr.contains("deployment of app: succeeded"), "{update:?}");
}

#[test]
fn the_first_container_of_a_site_is_not_ready_before_it_listens() {
    let world = World::with_warren("slow-first");
    let more = format!("ports: ['{}:80']", warren_tests::free_port());
    let mut project = Project::new(&world, &COMPOSE.replace("EARLY", "").replace("MORE", &more));
    let _ = up(&mut project, 45).succeeded();
    assert_eq!(log(&world), "began 45\nended 45\n");
}

/// The container that is replaced has started under the schema of 0.3.0, which does not store where it listens.
#[test]
fn a_start_is_awaited_after_an_upgrade_and_through_restarts_of_the_daemons() {
    let mut world = World::with_containerd("slow-daemons");
    let mut earlier = world.manager_command();
    earlier.args(["--max-schema", "20"]);
    world.start_manager_as(earlier);
    world.start_agent(&[]);
    world.wait_ready();
    let site = Site::start(&world, "httpd -p 22", "expose: [22, 80]", "app");
    let _visitors = site.visitors;
    let restart_manager = |world: &mut World| {
        world.manager.take().expect("it runs").kill();
        world.start_manager();
    };
    restart_manager(&mut world);
    until("the schema is raised", || {
        let info = world.warren_line("cluster info --format json").stdout;
        (serde_json::from_str::<Value>(&info).ok()?["schema"] == SCHEMA).then_some(())
    });
    let _ =
        world.container_when("shop/app", "its ports are known", |it| it["status"]["startup"]["listenedPorts"][1] == 80);

    let mut project =
        Project::new(&world, &COMPOSE.replace("EARLY", "httpd -p 22").replace("MORE", "expose: [22, 80]"));
    project.environment = vec![("MIGRATION", "40".to_owned())];
    let _ = project.compose("up").succeeded();
    until("it migrates", || log(&world).contains("began 40").then_some(()));
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    restart_manager(&mut world);

    let _ = world.warren_line("service wait shop/app --for ready").succeeded();
    assert_has_migrated_once(&world, 40);
}
