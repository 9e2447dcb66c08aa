//! A Compose project with PostgreSQL, from the installation of the last release to a purge.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

use warren_tests::{Registry, RegistryOptions, run, until_within};

use super::{ADDRESS, GATEWAY, MAX_WAIT, Server, provided};
use crate::stacks::application::push_guestbook;

/// No service has a restart policy.
const COMPOSE: &str = r#"
services:
  app:
    image: REGISTRY/guestbook:1
    user: demo
    # It ends if its database does not answer at its start, and needs the database to stop.
    command: >-
      sh -ec 'psql -c "CREATE TABLE IF NOT EXISTS guests (id int)" -c "CREATE TABLE IF NOT EXISTS stops ()";
      trap "sleep 3; psql -c \"INSERT INTO stops DEFAULT VALUES\"; exit" TERM; httpd -f -p 8000 -h /www & wait'
    environment: {PGHOST: db, PGUSER: app, PGDATABASE: postgres, PGPASSWORD: staple}
    ports: ["8080:8000"]
    stop_grace_period: 2m
    depends_on:
      db: {condition: service_healthy}
  db:
    image: REGISTRY/postgres:15
    volumes: ["data:/data"]
    secrets: [db-password]
    stop_grace_period: 2m
    healthcheck: {test: "pg_isready -h localhost", interval: 30s, timeout: 1m, start_period: 10m}
  slow:
    image: REGISTRY/guestbook:1
    command: sh -c 'trap "sleep 45; echo INT >>/signals/slow; exit" INT; sleep 9999 & wait'
    stop_signal: SIGINT
    stop_grace_period: 2m
    volumes: ["signals:/signals"]
  stubborn:
    image: REGISTRY/guestbook:1
    command: sh -c 'trap "echo TERM >>/signals/stubborn" TERM; while :; do sleep 9999 & wait; done'
    stop_grace_period: 5s
    volumes: ["signals:/signals"]
volumes: {data: , signals: }
secrets:
  db-password: {file: password}
"#;

const PROCESSES: &str = "pgrep --exact --oldest postgres; pgrep --exact --oldest httpd; pgrep --exact warren-ingress";

/// Visitors of the project, each of whom adds a row.
#[derive(Default)]
struct Guests(AtomicU32);

impl Guests {
    fn count(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }

    /// Visits by turns through the published port and the ingress.
    fn visit(&self) {
        let guest = self.count();
        let url = format!("{ADDRESS}:{}/cgi-bin/sign?{guest}", [8080, 80][guest as usize % 2]);
        assert_eq!(run("curl", &["--silent", "--show-error", "--max-time", "120", &url]).succeeded(), "ok", "{url}");
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    /// Runs `disturb` under visits, none of which may fail.
    fn during(&self, disturb: impl FnOnce() + Send) {
        thread::scope(|scope| {
            let disturbance = scope.spawn(disturb);
            let mut has_ended = false;
            // The last visit begins after its end.
            while !has_ended {
                has_ended = disturbance.is_finished();
                self.visit();
                // The machine has one processor.
                thread::sleep(std::time::Duration::from_secs(2));
            }
        });
    }
}

fn deploy(server: &Server) -> Registry {
    let options = RegistryOptions { address: Some(GATEWAY), ..Default::default() };
    let registry = Registry::start(&server.world, "registry", options);
    push_guestbook(&server.world, &registry);

    for daemon in ["agent", "manager"] {
        server.write(&format!("/etc/warren/{daemon}.toml"), format!("registry_plain = ['{}']", registry.host));
    }
    server.init();
    server.write("/srv/shop/compose.yaml", COMPOSE.replace("REGISTRY", &registry.host));
    server.write("/srv/shop/password", "staple");
    server.run("cd /srv/shop; warren compose up -d --wait --timeout 500");
    server.run(&format!("warren ingress create site --stack shop --host {ADDRESS} --service app --port 8000"));
    wait_for_project(server);
    registry
}

fn wait_for_project(server: &Server) {
    server.wait_ready();
    // The application has no index.
    for port in [8080, 80] {
        server.retry(&format!("curl --silent --max-time 30 {ADDRESS}:{port} | grep '<H1>404 Not Found'"));
    }
}

fn check_counts(server: &Server, guests: &Guests) {
    let counts = || {
        let metrics = server.metrics();
        [
            metrics.sum("warren_container_requests_total", &["service=\"app\"", "protocol=\"http\"", "result=\"ok\""]),
            metrics.sum("warren_tcp_requests_total", &["service=\"app\"", "peer=\"db\"", "protocol=\"postgresql\""]),
            metrics.sum("warren_dns_query_duration_seconds_count", &["service=\"app\"", "type=\"A\""]),
        ]
    };
    let before = counts();
    (0..6).for_each(|_| guests.visit());
    let after = until_within(MAX_WAIT, "the visits are counted", || Some(counts()).filter(|now| now[0] > before[0]));
    let [requests, queries, lookups] = [0, 1, 2].map(|at| after[at] - before[at]);
    assert_eq!((requests, lookups), (6.0, 6.0));
    // A connection's log-in counts too.
    assert!(queries >= 6.0, "{queries}");

    let metrics = server.metrics();
    let probes = Vec::from_iter(metrics.matching("warren_probe_up", &[]));
    assert!(!probes.is_empty() && probes.iter().all(|(_, is_up)| *is_up == 1.0), "{probes:?}");
    assert_eq!(metrics.sum("warren_container_start_duration_seconds_count", &["source=\"kernel\""]), 4.0);
}

/// Checks that all containers run again, and were stopped in order at each of so many reboots.
fn check_reboots(server: &Server, guests: &Guests, reboots: usize) {
    wait_for_project(server);
    guests.visit();
    let compose = |arguments: &str| server.retry(&format!("cd /srv/shop; warren compose {arguments}"));
    let rows = compose("exec -T app psql -At -c 'SELECT count(*) FROM guests' -c 'SELECT count(*) FROM stops'");
    assert_eq!(rows, format!("{}\n{reboots}\n", guests.count()));
    assert_eq!(compose("exec -T slow cat /signals/slow"), "INT\n".repeat(reboots));
    assert_eq!(compose("exec -T stubborn cat /signals/stubborn"), "TERM\n".repeat(reboots));

    let log = compose("logs db");
    assert_eq!(log.matches("received fast shutdown request").count(), reboots, "{log}");
    assert!(!log.contains("recovery"), "{log}");
    let journal = server.run("journalctl --boot -1 _PID=1");
    assert!(!journal.contains("timed out") && !journal.contains("Failed unmounting"), "{journal}");
}

#[test]
#[ignore = "run by `cargo xtask test --part hosts`"]
fn a_project_outlives_an_upgrade_restarts_and_reboots_until_a_purge() {
    let server = Server::boot("lifetime");
    server.install(&provided("WARREN_RELEASED_PACKAGE"));
    let registry = deploy(&server);
    let guests = Guests::default();

    let before = server.run(PROCESSES);
    guests.during(|| {
        server.install(&provided("WARREN_PACKAGE"));
        server.wait_ready();
    });
    // The new version has replaced the ingress.
    let upgraded = server.retry(&format!("[ $(pgrep --count --exact warren-ingress) = 1 ]; {PROCESSES}"));
    assert!(before.lines().take(2).eq(upgraded.lines().take(2)), "{before} {upgraded}");
    for units in ["warren-agent", "containerd", "'warren-*'"] {
        guests.during(|| {
            server.run(&format!("systemctl restart {units}"));
            server.wait_ready();
        });
        assert_eq!(server.run(PROCESSES), upgraded, "{units}");
    }
    check_counts(&server, &guests);

    // Nothing is pulled after a boot. The service `slow` takes longer than systemd would wait.
    drop(registry);
    server.write("/etc/systemd/system/warren-.service.d/short.conf", "[Service]\nTimeoutStopSec=40\n");
    server.run("systemctl daemon-reload");
    server.reboot();
    check_reboots(&server, &guests, 1);

    server.run("systemctl stop warren-agent warren-manager");
    server.reboot();
    check_reboots(&server, &guests, 2);

    let left = server.run(
        "rm -r /etc/systemd/system/warren-.service.d; apt-get purge --yes warren >&2
         pgrep --list-full 'warren|postgres|httpd' || :; grep warren /proc/self/mountinfo || :
         nft list tables; systemctl list-units --no-legend 'warren*'; ip -oneline link | grep -v ': lo:\\|: en' || :
         find /run /var/lib /etc /sys/fs/bpf /sys/fs/cgroup -maxdepth 3 -name '*warren*' -not -path '*/containerd/*'",
    );
    assert_eq!(left, "");
}
