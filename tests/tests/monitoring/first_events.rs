//! The first event of a series is on the dashboards, by scrape and by push.

use std::time::SystemTime;

use warren_tests::{
    Cli as _, DnsServer, Docker, Prometheus, World, image_name, repeated_dns_query_script, until, without_settings,
};

use super::{
    dashboards::{panels, with_range},
    mixin::{alerts, deploy},
};

const LIKE_A_JVM: &str = "trap 'exit 143' TERM; sleep 1000 & wait";

pub(super) fn push_to(url: &str) -> [&str; 6] {
    ["--otlp-endpoint", url, "--otlp-interval-s=1", "--otlp-signals=metrics", "--otlp-like-scrape", "--otlp-resources"]
}

/// Starts a Docker whose containers can only have the host's network. Returns the observer's option for it too.
pub(super) fn docker(world: &World) -> (Docker, String) {
    let docker =
        Docker::start(world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &world.cgroup_parent()]);
    let option = format!("--docker-socket={}", docker.socket);
    (docker, option)
}

/// Waits until the panels with these titles show a time in both stores. Then checks that each panel and alert that has
/// values by scrape has some by push.
fn assert_shown(dashboard: &str, titles: [&str; 3], scraped: &Prometheus, pushed: &Prometheus) {
    let panels = panels(dashboard);
    assert!(titles.iter().all(|title| panels.iter().any(|(known, _)| known == title)));
    // The comparison drops the series `none`.
    let has_values = |store: &Prometheus, query: &str| {
        store.series(&format!("({}) > 0", with_range(query, "10m"))).expect(query) > 0
    };
    for (title, query) in panels.iter().filter(|(title, _)| titles.contains(&title.as_str())) {
        until(&format!("{title} shows a time"), || {
            [scraped, pushed].iter().all(|store| has_values(store, query)).then_some(())
        });
    }
    for (title, query) in panels.iter().chain(&alerts(scraped)) {
        until(&format!("{title} is the same by push: {query}"), || {
            (has_values(pushed, query) || !has_values(scraped, query)).then_some(())
        });
    }
}

/// Returns the start time of the histogram of a workload's stops.
fn created(world: &World, port: u16, workload: &str) -> f64 {
    until("it has a start time", || {
        let (_, text) = world.get_as(port, "/metrics", "application/openmetrics-text;version=1.0.0")?;
        let mut lines = text.lines().filter(|line| line.starts_with("warren_container_stop_duration_seconds_created"));
        lines.find(|line| line.contains(workload))?.rsplit(' ').next()?.parse().ok()
    })
}

/// `url` leads to `pushed`.
pub(super) fn restart_in_a_cluster(world: &mut World, pushed: &Prometheus, url: &str) {
    let mut manager = world.manager_command();
    manager.args(push_to(url));
    world.start_manager_as(manager);
    let began = SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();
    world.start_agent(&push_to(url));
    world.wait_ready();
    world.create("web", 1, &[], LIKE_A_JVM);
    let start = created(world, world.manager_port, "web");
    assert!((began..began + 300.0).contains(&start), "{began} {start}");

    let jobs = [("warren-manager", world.manager_port), ("warren-agent", world.agent_port)];
    let scraped = Prometheus::with(world.directory.path(), &jobs, &deploy().join("prometheus/alerts.yaml"));
    until("the leader is scraped", || scraped.query("count(warren_probe_up{job='warren-manager'})"));
    let _ = world.warren_line("service restart web --wait").succeeded();
    assert_shown("warren.json", ["Create", "Start", "Stop"], &scraped, pushed);
    until("it has a resource", || {
        pushed.query("warren_container_exits_total{service_name='web', reason='killed'} == 1")
    });
    until("the name is kept", || pushed.query("count(warren_node_condition)"));

    world.agent.take().expect("it runs").kill();
    world.start_agent(&[]);
    assert_eq!(created(world, world.agent_port, "web"), start);
    let metrics = world.agent_metrics();
    let used = metrics.matching("warren_container_cpu_seconds_total", &[]).map(|(_, seconds)| seconds);
    assert_eq!(Vec::from_iter(used), [0.0], "with a new start time, it must count from zero");
}

#[test]
fn one_restart_in_a_cluster_is_on_the_dashboard_by_scrape_and_by_push() {
    let mut world = World::with_containerd("first-cluster");
    let pushed = Prometheus::for_pushes(world.directory.path());
    restart_in_a_cluster(&mut world, &pushed, &pushed.otlp_url());
}

#[test]
fn one_restart_under_docker_is_on_the_lean_dashboard_by_scrape_and_by_push() {
    let mut world = World::with_containerd("first-docker");
    let _server = DnsServer::start(world.dns_port);
    let (docker, socket) = docker(&world);
    let calls = "httpd -p 8000; while :; do wget -qO - http://192.0.2.1:8000/; sleep 0.3; done 2>/dev/null &";
    let _ = warren_tests::run("ip", &["address", "add", "192.0.2.1", "dev", "lo"]).succeeded();
    let script = format!("{calls} {}", repeated_dns_query_script(world.dns_port));
    let _ = docker
        .run(&["run", "-d", "--network=host", "--name=web", "--label=seen=yes", image_name(), "sh", "-c", &script])
        .succeeded();

    let pushed = Prometheus::for_pushes(world.directory.path());
    // The agent sees the containers of other tests too.
    let options = [&socket, "--metrics-lean", "--include-workloads=label:seen=yes"];
    world.start_observer(&[&options[..], &push_to(&pushed.otlp_url())].concat());
    let rules = deploy().join("prometheus/agent-alerts.yaml");
    let scraped = Prometheus::with(world.directory.path(), &[("warren-agent", world.agent_port)], &rules);
    let _ = docker.run(&["restart", "web"]).succeeded();
    let greedy = [
        "run",
        "--rm",
        "--network=host",
        "--label=seen=yes",
        "--memory=16m",
        "--name=greedy",
        image_name(),
        "tail",
        "/dev/zero",
    ];
    assert_eq!(docker.run(&greedy).code, 137);
    until("there is an alert to compare", || scraped.query("ALERTS{alertname='WarrenOutOfMemory'}"));
    assert_shown("warren-agent.json", ["Create", "Start", "Stop"], &scraped, &pushed);

    until("it is in the graph", || pushed.query("traces_service_graph_request_total{client='web', server='web'} > 0"));
    assert_eq!(
        pushed.query("warren_container_start_duration_seconds_count{job='web', container_image_name!=''}"),
        Some(1.0)
    );
    let _ = docker.run(&["rm", "--force", "web"]).succeeded();

    // The next agent finds no container, and has the same resources. Its hostname is like that of a container.
    world.agent.take().expect("it runs").kill();
    let plain = world.observer_command();
    let mut observer = without_settings("unshare");
    observer.args(["--uts", "sh", "-c", "hostname 0123456789ab; exec \"$@\"", "sh"]).arg(plain.get_program());
    observer.args(plain.get_args().filter(|word| *word != "--hostname" && *word != "node-1"));
    observer.arg(&socket).args(push_to(&pushed.otlp_url()));
    world.start_observer_as(observer);
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let labels = format!("job='greedy', container_image_name!='', node='{machine}', host_name='{machine}'");
    until("the kill is pushed as before", || pushed.query(&format!("sum(warren_container_exits_total{{{labels}}})")));
}

#[test]
fn one_off_containers_share_a_workload_that_begins_at_zero() {
    let mut world = World::with_containerd("first-once");
    let (docker, socket) = docker(&world);
    world.start_observer(&[&socket]);
    let prometheus = Prometheus::scraping(world.agent_port, world.directory.path(), false);
    for _ in 0..5 {
        let _ = docker.run(&["run", "--rm", "--network=host", image_name(), "true"]).succeeded();
        assert_ne!(docker.run(&["run", "--rm", "--network=host", "--name=typo", image_name(), "missing"]).code, 0);
    }
    let starts = "warren_container_start_duration_seconds_count{workload=~'.+:.+'}[10m]";
    until("all are counted", || prometheus.query(&format!("max_over_time({starts}) == 5")));
    assert_eq!(prometheus.query(&format!("min_over_time({starts}) + resets({starts})")), Some(0.0));

    let address = format!("--metrics-addr=127.0.0.1:{}", world.agent_port);
    until("the failed starts are found", || {
        let why = World::run(World::binary("warren-agent").args(["why", "typo", &address]));
        why.stdout.contains("failed to start 5 times").then_some(())
    });
}
