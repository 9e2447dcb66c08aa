//! A machine that shuts down in order. `install::hosts` has systemd do that; here it is `warren-agent shutdown`.

use std::{fs, net::SocketAddr, time::Duration};

use serde_json::Value;
use warren_tests::{Cli as _, Daemon, Requests, Server, Site, Target, World, image_name, until};

/// `web` depends on `db` by way of `api`. Each writes what happens to it into one file, and none is ever restarted.
const APPLICATION: &str = r#"
apiVersion: warren.io/v1
kind: Service
metadata: {name: db}
spec:
  image: IMAGE
  command: [sh, -c, 'trap "echo db stopped >>/log/events; exit" INT; sleep 2; echo db started >>/log/events; httpd -f & wait']
  ports: [{containerPort: 80}]
  stopSignal: INT
  COMMON
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: api}
spec:
  image: IMAGE
  command: [sh, -c, 'trap "echo api ignores >>/log/events" TERM; echo api started >>/log/events; httpd; while :; do sleep 999 & wait; done']
  ports: [{containerPort: 80}]
  stopTimeout: 1s
  dependsOn: [db]
  COMMON
---
apiVersion: warren.io/v1
kind: Service
metadata: {name: web}
spec:
  image: IMAGE
  command: [sh, -c, 'trap "sleep 3; echo web stopped >>/log/events; exit" TERM; echo web started >>/log/events; sleep 999 & wait']
  dependsOn: [api]
  COMMON
"#;

const STARTS: &str = "db started\napi started\nweb started\n";
const STOPS: &str = "web stopped\napi ignores\ndb stopped\n";

fn containers(site: &Site, service: &str) -> Vec<Value> {
    site.world.containers(service)
}

fn ids(site: &Site) -> Vec<Value> {
    let all = ["db", "api", "web"].into_iter().flat_map(|service| containers(site, service));
    all.map(|container| container["id"].clone()).collect()
}

#[test]
fn containers_stop_and_resume_in_order_with_and_without_a_manager() {
    let mut site = Site::new("shutdown-order", 1, 0).and_cluster();
    let log = site.world.path("log");
    fs::create_dir(&log).expect("writable");
    let common = format!("restartPolicy: never\n  readiness: settled\n  volumes: ['{}:/log']", log.display());
    let manifest = APPLICATION.replace("IMAGE", image_name()).replace("COMMON", &common);
    let _ = site.world.apply(&manifest, &["--wait"]).succeeded();
    let events = || fs::read_to_string(log.join("events")).expect("readable");
    let wait_for_starts = |before: &str| {
        until("all have started", || (events().lines().count() == before.lines().count() + 3).then_some(()));
        assert_eq!(events(), format!("{before}{STARTS}"));
    };
    let first = ids(&site);
    let _ = site.world.warren_line("container exec db-1 -- touch /tmp/written").succeeded();

    site.shut_down(0);
    assert_eq!(events(), [STARTS, STOPS].concat());
    site.power_off(0);
    site.power_on(0);
    wait_for_starts(&[STARTS, STOPS].concat());

    site.kill(0, Daemon::Manager);
    site.shut_down(0);
    site.power_off(0);
    site.boot(0, &[Daemon::Containerd, Daemon::Agent]);
    wait_for_starts(&[STARTS, STOPS].concat().repeat(2));

    site.start(0, Daemon::Manager);
    until("the manager knows that all are ready", || {
        (site.world.warren_line("cluster health").code == 0).then_some(())
    });
    assert_eq!(ids(&site), first, "they are the same containers");
    let _ = site.world.warren_line("container exec db-1 -- ls /tmp/written").succeeded();
    assert_eq!(containers(&site, "web")[0]["status"]["restarts"].as_u64().unwrap_or_default(), 0);
}

#[test]
fn a_shutdown_fails_a_job_and_does_not_bring_back_what_was_removed() {
    let mut site = Site::new("shutdown-ends", 1, 0).and_cluster();
    let script = "trap 'exit 0' TERM; echo running; sleep 999 & wait";
    site.world.create("gone", 1, &[], script);
    let job = format!(
        "{{apiVersion: warren.io/v1, kind: Job, metadata: {{name: once}}, \
         spec: {{image: {}, command: [sh, -c, \"{script}\"]}}}}",
        image_name()
    );
    let _ = site.world.apply(&job, &[]).succeeded();
    until("the job runs", || site.world.warren_line("job logs once").stdout.contains("running").then_some(()));

    site.shut_down(0);
    let _ = site.world.warren_line("service rm gone").succeeded();
    site.start(0, Daemon::Agent);
    until("its run has failed", || site.world.warren_line("job ls").stdout.contains("failed").then_some(()));
    until("nothing runs", || site.machines[0].leftovers().is_empty().then_some(()));
}

#[test]
fn a_container_that_fails_before_its_turn_resumes_too() {
    let mut site = Site::new("shutdown-crash", 1, 0).and_cluster();
    let log = site.world.path("log");
    fs::create_dir(&log).expect("writable");
    // `api` crashes while its client is still stopping.
    let api = "rm -f /log/crash; echo >>/log/starts; until [ -e /log/crash ]; do sleep 0.1; done; exit 1";
    let web = "trap \"touch /log/crash; sleep 2; exit\" TERM; touch /log/ready; sleep 999 & wait";
    let service = |name: &str, script: &str, more: &str| {
        format!(
            "{{apiVersion: warren.io/v1, kind: Service, metadata: {{name: {name}}}, spec: {{image: {}, {more} \
             command: [sh, -c, '{script}'], restartPolicy: never, readiness: settled, volumes: ['{}:/log']}}}}",
            image_name(),
            log.display()
        )
    };
    let manifest = [service("api", api, ""), service("web", web, "dependsOn: [api],")].join("\n---\n");
    let _ = site.world.apply(&manifest, &["--wait"]).succeeded();
    until("it has set its trap", || log.join("ready").exists().then_some(()));

    site.shut_down(0);
    assert!(log.join("crash").exists());
    site.start(0, Daemon::Agent);
    until("it runs again", || (fs::read_to_string(log.join("starts")).ok()? == "\n\n").then_some(()));
}

#[test]
fn a_node_without_containers_leaves_service_too_and_is_not_taken_for_crashed() {
    let mut site = Site::new("shutdown-empty", 1, 1).and_cluster();
    site.shut_down(1);
    assert!(site.world.warren_line("node ls").succeeded().contains("shutting_down"));
    until("it is down", || site.world.warren_line("problems").stdout.contains("it has shut down").then_some(()));
    site.start(1, Daemon::Agent);
    site.wait_for_nodes(0, "READY", 2);
}

#[test]
fn a_reset_gives_each_container_its_own_signal() {
    let mut world = World::with_warren("reset-signal");
    let log = world.path("log");
    fs::create_dir(&log).expect("writable");
    let options = ["--stop-signal", "INT", "--mount", &format!("type=bind,source={},target=/log", log.display())];
    world.create("db", 1, &options, "trap 'touch /log/clean; exit' INT; touch /log/ready; sleep 999 & wait");
    until("it has set its trap", || log.join("ready").exists().then_some(()));

    assert!(world.agent.take().expect("it runs").terminate().success());
    let _ = World::run(World::binary("warren-agent").arg("reset").args(world.agent_command().get_args().skip(1)))
        .succeeded();
    assert!(log.join("clean").exists());
}

/// Returns a cluster in which node 1 has the only replica of `single`, and each node one of `global`.
fn under_requests(name: &str) -> (Site, [Server; 2]) {
    let site = Site::new(name, 1, 2).and_cluster();
    let single = Server { name: "single", port: 8001, delay_ms: 0, ..Server::new(1) };
    let global = Server { name: "global", port: 8002, delay_ms: 0, ..Server::new(1) };
    let _ = site.world.apply(&global.manifest().replace("replicas: 1", "mode: global"), &["--wait"]).succeeded();
    let each_other_node = |command: &str| {
        for node in ["node-0", "node-2"] {
            let _ = site.world.warren(&["node", command, node]).succeeded();
        }
    };
    each_other_node("cordon");
    let _ = site.world.apply(&single.manifest(), &["--wait"]).succeeded();
    each_other_node("uncordon");
    (site, [single, global])
}

fn clients(site: &Site, server: &Server) -> Requests {
    let address = SocketAddr::new(site.address(2).parse().expect("an address"), server.port);
    let requests = Requests::start(&Target::Address(address), false, 2, Duration::from_millis(10));
    wait_for_answers(&requests);
    requests
}

fn wait_for_answers(requests: &Requests) {
    let before = requests.answered();
    until("more requests are answered", || (requests.answered() > before + 100).then_some(()));
}

#[test]
fn no_request_to_a_node_that_shuts_down_is_lost() {
    let (mut site, servers) = under_requests("shutdown-requests");
    let requests = servers.each_ref().map(|server| clients(&site, server));
    site.shut_down(1);
    assert_eq!(site.machines[1].tasks(), []);
    site.power_off(1);
    for requests in requests {
        wait_for_answers(&requests);
        assert_eq!(requests.stop().failed, [].into());
    }
}

#[test]
fn without_a_manager_the_other_nodes_avoid_one_that_shuts_down() {
    let (mut site, [_, global]) = under_requests("shutdown-alone");
    site.kill(0, Daemon::Manager);
    // Its kernel still answers afterwards.
    site.shut_down(1);
    assert_eq!(clients(&site, &global).stop().failed, [].into());
}
