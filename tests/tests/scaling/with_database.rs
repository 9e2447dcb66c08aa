//! An application and its PostgreSQL sleep and wake together.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    thread,
    time::Duration,
};

use warren_tests::{Cli as _, Registry, RegistryOptions, World, until};

use super::{events, get, is, wait_asleep};
use crate::{compose::Project, stacks::application::push_guestbook};

const COMPOSE: &str = r#"
services:
  app:
    image: ${REGISTRY}/guestbook:1
    init: true
    user: demo
    # Like many applications, it ends if its database does not answer at its start.
    command: sh -ec 'psql -c "CREATE TABLE IF NOT EXISTS guests (id int)"; exec httpd -f -p 8000 -h /www'
    environment: {PGHOST: db, PGUSER: app, PGDATABASE: postgres, PGPASSWORD: "${PASSWORD}"}
    ports: ["8080:8000"]
    depends_on:
      db: {condition: service_healthy}
    x-warren: {autoscale: {idleAfter: 5s}}
  db:
    image: ${REGISTRY}/postgres:15
    volumes: ["data:/data"]
    secrets: [db-password]
    healthcheck: {test: "pg_isready -h localhost", interval: 2s, start_period: 2m}
    x-warren: {autoscale: {idleAfter: 5s}}
volumes: {data: }
secrets:
  db-password: {environment: PASSWORD}
"#;

fn random(limit: u64) -> u64 {
    RandomState::new().hash_one(()) % limit
}

fn start() -> (World, Registry) {
    let mut world = World::with_containerd("sleep-database");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    push_guestbook(&world, &registry);

    registry.start_warren(&mut world);
    (world, registry)
}

#[test]
fn a_project_sleeps_and_wakes_fifty_times_without_a_failed_request_or_a_lost_row() {
    let (world, registry) = start();
    let project = Project::new(&world, COMPOSE);
    project.write(".env", format!("REGISTRY={}\nPASSWORD=staple\n", registry.host));
    let _ = project.compose("up -d --wait").succeeded();
    let _ =
        world.warren_line("ingress create site --stack shop --host 127.0.0.1 --service app --port 8000").succeeded();

    let mut guests = BTreeSet::new();
    let mut visit = |within_millis: u64| {
        thread::scope(|scope| {
            for _ in 0..=random(3) {
                let guest = guests.len();
                guests.insert(guest);
                scope.spawn(move || {
                    thread::sleep(Duration::from_millis(random(within_millis)));
                    let port = if random(2) == 0 { 80 } else { 8080 };
                    assert_eq!(get(&format!("http://127.0.0.1:{port}/cgi-bin/sign?{guest}")), "ok", "port {port}");
                });
            }
        });
    };
    for round in 0..50 {
        // In two rounds of three, visitors come while one of them falls asleep or stops.
        if let Some(service) = ["shop/app", "shop/db"].get(round % 3) {
            until("it is not awake", || (!is(&world, service, "AWAKE")).then_some(()));
            visit(3000);
        }
        wait_asleep(&world, "shop/db");
        assert!(is(&world, "shop/app", "ASLEEP"));
        visit(1000);
    }

    let rows = project.warren(&["compose", "exec", "app", "psql", "-Atc", "SELECT id FROM guests ORDER BY id"]);
    assert_eq!(Vec::from_iter(rows.succeeded().lines()), Vec::from_iter(guests.iter().map(usize::to_string)));
    assert!(events(&world, "service.slept", "db").len() >= 50);
    assert_eq!(world.manager_metrics().sum("warren_container_restarts_total", &[]), 0.0);
    assert_eq!(world.warren_line("events --all-stacks --type incident --format json").succeeded(), "");
}
