//! A project with a Dockerfile, a mounted nginx.conf, PostgreSQL and a migration, on three nodes and under load.

use std::{collections::BTreeSet, fs, process::Command, time::Duration};

use warren_tests::{
    Cli as _, Daemon, Hosts, Process, Registry, RegistryOptions, Requests, Site, Target, World, find, run, until,
};

use super::Project;
use crate::{
    backups::scheduled::{S3_KEY, serve},
    stacks::application::{Layer, postgres, push_images},
};

const COMPOSE: &str = r#"
x-database: &database {PGHOST: db, PGUSER: app, PGDATABASE: postgres, PGPASSWORD: "${PASSWORD}"}
services:
  proxy:
    image: ${REGISTRY}/nginx:1
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on:
      app: {condition: service_healthy}
    deploy: {replicas: 3}
  app:
    build: app
    init: true
    environment: *database
    healthcheck: {test: "wget -q -O /dev/null http://127.0.0.1:8000/cgi-bin/greet", interval: 5s, retries: 2}
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy: {replicas: 3}
  migrate:
    image: shop-app
    command: psql -v ON_ERROR_STOP=1 -f /schema.sql
    environment: *database
    depends_on:
      db: {condition: service_healthy}
  db:
    image: ${REGISTRY}/postgres:15
    restart: unless-stopped
    volumes: ["./data:/data"]
    secrets: [db-password]
    healthcheck: {test: "pg_isready -h localhost", interval: 10s, start_period: 2m}
secrets:
  db-password: {environment: PASSWORD}
"#;

const DOCKERFILE: &str = r#"FROM scratch
ADD runtime.tar /
RUN ["/bin/busybox", "--install", "-s", "/bin"]
COPY schema.sql /
CMD psql -Atc 'SELECT text FROM greetings' > /greetings && exec httpd -f -p 8000 -h /www
COPY --chmod=755 greet /www/cgi-bin/
"#;

const GREET: &str = r#"#!/bin/sh
read text < /greetings || exec printf 'Status: 500 Internal Server Error\r\n\r\n'
body="$text code-1 $QUERY_STRING"
printf 'Content-Length: %d\r\n\r\n%s' ${#body} "$body"
"#;

const NGINX: &str = "user demo;
error_log stderr;
events {}
http {
  access_log off;
  server {
    listen 80;
    location = / { proxy_pass http://app:8000/cgi-bin/greet?conf-1; }
  }
}
";

fn write_application(project: &Project<'_>) {
    let mut runtime = Layer::new();
    runtime.program(&find("busybox"), "/bin/busybox");
    runtime.program(&postgres().0.join("bin/psql"), "/bin/psql");
    project.write("app/runtime.tar", runtime.finished());
    project.write("app/Dockerfile", DOCKERFILE);
    project.write("app/schema.sql", "CREATE TABLE IF NOT EXISTS greetings AS SELECT 'hello' AS text;");
    project.write("app/greet", GREET);
    project.write("nginx.conf", NGINX);
}

/// Returns machines without a cluster, and the registry of public images.
fn three_machines() -> (Site, Registry) {
    let mut site = Site::new("shop", 3, 0);
    // Stands for Docker Hub. What the project builds never gets there.
    let options = RegistryOptions { address: Some(Hosts::ROUTER), ..Default::default() };
    let registry = Registry::start(&site.world, "registry", options);
    push_images(&site.machines[0], &registry);
    site.manager_arguments = vec!["--registry-plain".to_owned(), registry.host.clone()];
    site.agent_arguments = site.manager_arguments.clone();
    (site, registry)
}

#[test]
fn a_project_is_built_updated_and_rolled_back_under_load() {
    let (site, registry) = three_machines();
    let site = site.and_cluster();
    let project = Project::new(&site.world, COMPOSE);
    project.write(".env", format!("REGISTRY={}\nPASSWORD=staple\n", registry.host));
    write_application(&project);

    let addresses = [0, 1, 2].map(|at| format!("{}:8080", site.address(at)));
    let all_answer = |expected: &str| {
        let ask = |address: &String| run("curl", &["--silent", "--max-time", "10", address]).stdout;
        until(expected, || addresses.iter().cycle().take(12).all(|it| ask(it) == expected).then_some(()));
    };
    let up = || project.compose("up -d --build --wait --timeout 300");
    let _ = up().succeeded();
    all_answer("hello code-1 conf-1");
    for service in ["app", "proxy"] {
        let nodes: BTreeSet<_> = project.containers(service).iter().map(|it| it["nodeId"].to_string()).collect();
        assert_eq!(nodes.len(), 3, "{service} runs on all nodes");
    }
    let database = site.managers[0].running("shop/db");
    for command in ["up", "up --no-build", "up --dry-run"] {
        let plan = project.json(command);
        let mut objects = plan["objects"].as_array().expect("a list").iter();
        assert!(objects.all(|it| it["action"] == "PLAN_ACTION_UNCHANGED"), "{command}: {plan}");
    }

    let targets = addresses.each_ref().map(|address| Target::Address(address.parse().expect("an address")));
    let load = targets.map(|target| Requests::start(&target, false, 1, Duration::from_millis(300)));
    project.write("app/greet", GREET.replace("code-1", "code-2"));
    project.write("nginx.conf", NGINX.replace("conf-1", "conf-2"));
    let _ = up().succeeded();
    all_answer("hello code-2 conf-2");

    // The cluster has the old image and the old file.
    fs::remove_dir_all(project.directory.join("app")).expect("removable");
    let _ = site.world.warren(&["stack", "rollback", "shop", "--wait"]).succeeded();
    all_answer("hello code-1 conf-1");

    write_application(&project);
    project.write("app/greet", GREET.replace("greetings", "misspelt"));
    let failed = up();
    assert!(failed.code == 1 && failed.stderr.contains("roll"), "{failed:?}");
    let _ = project.warren_line("service wait shop/app --timeout 300").succeeded();
    all_answer("hello code-1 conf-1");

    for outcome in load.map(Requests::stop) {
        assert!(outcome.failed.is_empty() && outcome.answers.contains_key("hello code-2 conf-2"), "{outcome:?}");
    }
    assert_eq!(site.managers[0].running("shop/db"), database, "the database was never restarted");
}

#[test]
fn a_lost_cluster_comes_back_from_its_bucket_and_password() {
    const BALANCED: &str = "SELECT count(*), sum(delta) = ALL (VALUES ((SELECT sum(abalance) FROM pgbench_accounts)),
        ((SELECT sum(tbalance) FROM pgbench_tellers)), ((SELECT sum(bbalance) FROM pgbench_branches))) FROM pgbench_history";
    let bucket = tempfile::tempdir().expect("a directory");
    let start_s3 = |site: &Site, port: u16| {
        let address = format!("{}:{port}", Hosts::ROUTER);
        let server = serve(&site.world, "s3", &address, bucket.path(), &["--auth-key", &format!("warren,{S3_KEY}")]);
        (server, format!("s3:http://{address}/shop"))
    };
    let client = |site: &Site, program: &str| {
        let mut command = Command::new(postgres().0.join("bin").join(program));
        command.envs([
            ("PGHOST", site.address(0)),
            ("PGUSER", "app"),
            ("PGDATABASE", "postgres"),
            ("PGPASSWORD", "staple"),
        ]);
        command
    };
    let transactions = |site: &Site| -> Option<u64> {
        let answer = World::run(client(site, "psql").args(["-Atc", BALANCED])).stdout;
        answer.strip_suffix("|t\n")?.parse().ok()
    };

    let (site, registry) = three_machines();
    let mut site = site.and_cluster();
    let project =
        Project::new(&site.world, &COMPOSE.replace("    secrets: [db", "    ports: [\"5432:5432\"]\n    secrets: [db"));
    project.write(".env", format!("REGISTRY={}\nPASSWORD=staple\n", registry.host));
    write_application(&project);
    let _ = project.compose("up --wait --timeout 300").succeeded();
    let (server, url) = start_s3(&site, 9000);
    let _ = project.enable_backups(&url).succeeded();

    let _ = World::run(client(&site, "pgbench").arg("--initialize")).succeeded();
    let mut load = Process::start(
        "pgbench",
        client(&site, "pgbench").args(["-c4", "-R200", "-T3600"]),
        site.world.directory.path(),
    );
    let committed = until("it writes", || transactions(&site).filter(|count| *count > 100));
    assert!(project.warren_line("backup run --wait").succeeded().contains("longest pause"));
    assert!(load.is_running(), "{}", load.log());
    drop((load, server));

    let former = site.address(0).to_owned();
    site.replace_machines("shop");
    assert_ne!(site.address(0), former);
    fs::remove_dir_all(site.world.path("shop")).expect("removable");
    let (_server, url) = start_s3(&site, 9001);
    let options = Project::new(&site.world, "").repository_options(&url);
    let _ = site.cluster(0, &Vec::from_iter(["restore"].into_iter().chain(options.split(' ')))).succeeded();
    for at in 0..3 {
        site.start(at, Daemon::Manager);
        site.start(at, Daemon::Agent);
    }
    let token = until("it leads", || {
        let created = site.world.warren_line("cluster token create --role manager").stdout;
        created.split_whitespace().find(|word| word.starts_with("WRN-")).map(str::to_owned)
    });
    for at in 1..3 {
        let _ = site
            .cluster(at, &["join", "--token", &token, &site.managers[0].address(), "--wait", "--timeout", "300"])
            .succeeded();
    }
    let _ = site.world.warren_line("node label node-0 disk=ssd").succeeded();
    let _ = site.world.warren_line("backup restore --wait").succeeded();

    for at in 0..3 {
        let ask = || run("curl", &["--silent", "--max-time", "10", &format!("{}:8080", site.address(at))]).stdout;
        until("the shop answers", || (ask() == "hello code-1 conf-1").then_some(()));
    }
    assert!(transactions(&site).expect("the balances add up") > committed);
    until("the cluster is healthy", || (site.world.warren_line("cluster health").code == 0).then_some(()));

    // The former cluster's backup is for that cluster to delete.
    let project = Project::new(&site.world, "");
    let _ =
        project.warren_line("backup enable --keep-last 1 --keep-daily 0 --keep-weekly 0 --keep-monthly 0").succeeded();
    for _ in 0..2 {
        let _ = project.warren_line("backup run --wait").succeeded();
    }
    assert_eq!(project.warren_line("backup ls --format json").succeeded().matches("stateSnapshot").count(), 2);
}
