//! When requests fail or are slow, all views agree on the figures, and `warren why` names the cause first.

mod planted;
mod shop;

use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use regex::Regex;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use warren_pki::Dialer;
use warren_proto::v1::{self, history_client::HistoryClient};
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Inside, Prometheus, Requests, Server, Target, Webhook, Workload, World, run,
    start_two_nodes, until,
};

use self::shop::Shop;
use super::incidents::{server, visit};

const WAIT: [&str; 3] = ["--wait", "--timeout", "180"];

fn expose(world: &World, service: &str, port: &str) {
    let _ = world.warren(&["ingress", "create", "site", "--service", service, "--port", port]).succeeded();
    until("the ingress has a container", || {
        (world.agent_metrics().sum("warren_ingress_backend_up", &[]) > 0.0).then_some(())
    });
}

/// Waits until the output of a command begins with a pattern.
fn until_told(world: &World, command: &str, pattern: &str) {
    let expected = Regex::new(&format!("^(?:{pattern})")).expect("a pattern");
    let told = until(&format!("{command} begins with {pattern}"), || {
        // Each answer reads all measurements.
        thread::sleep(Duration::from_secs(1));
        let told = world.warren_line(command).succeeded();
        eprintln!("{}", told.lines().next()?);
        expected.is_match(&told).then_some(told)
    });
    eprintln!("{told}");
}

#[test]
fn top_why_the_history_the_verdict_and_prometheus_agree_on_one_load() {
    const REQUESTS: u64 = 200;
    let world = World::with_warren("agreement");
    let more = "  updateConfig: {strategy: canary, promotion: manual}\n";
    let server = Server { delay_ms: 0, env: ", LATENCY_MS: \"130\", FAIL_PERCENT: \"20\"", more, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    expose(&world, "api", "8000");
    world.wait_for_reports(2);
    let url = format!("http://127.0.0.1/?[1-{REQUESTS}]");
    let statuses = run("curl", &["-s", "--parallel", "--write-out", "status %{http_code}\n", &url]).succeeded();
    let failures = statuses.matches("status 500").count() as u64;
    until("the agent has the ingress's counts", || {
        (world.agent_metrics().sum("warren_ingress_responses_total", &[]) == REQUESTS as f64).then_some(())
    });

    let top = world.warren_line("top --once --interval 200ms").succeeded();
    let why: Value = serde_json::from_str(&world.warren_line("why --format json").succeeded()).expect("JSON");
    let why: v1::ServiceFindings = serde_json::from_value(why["services"][0].clone()).expect("findings");
    for rates in [why.requests, why.served_requests] {
        assert_eq!(rates.map(|rates| (rates.count, rates.failures)), Some((REQUESTS, failures)));
    }
    let p99 = why.requests.and_then(|rates| rates.p99_seconds).expect("a quantile");
    let agrees = |other: f64| assert!((other / p99 - 1.0).abs() < 0.002, "{other} s, but why has {p99} s");
    let row = Vec::from_iter(top.lines().last().expect("a row").split_whitespace());
    assert_eq!(
        [row[1], row[3], row[7]],
        [REQUESTS, failures, (p99 * 1e3 + 0.0005) as u64].map(|figure| figure.to_string()),
        "{top}"
    );

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(world.path("w.sock")).expect("a path");
    let mut history = runtime.block_on(async { HistoryClient::new(dialer.lazy()) });
    let edge = until("the map has all requests", || {
        let map = runtime.block_on(history.get_service_map(v1::GetServiceMapRequest::default())).ok()?;
        map.into_inner().edges.pop().filter(|edge| edge.times.is_some_and(|times| times.count == REQUESTS))
    });
    assert_eq!(edge.failures["5xx"], failures);
    agrees(edge.times.expect("times").p99);

    let _ = world.apply(&Server { version: 2, ..server }.manifest(), &[]).succeeded();
    let judged = until("the verdict has the old container's counts", || {
        let compared =
            runtime.block_on(history.compare_revisions(v1::CompareRevisionsRequest { service: "api".into() }));
        compared.ok()?.into_inner().old_revision.filter(|figures| figures.request_times.is_some())
    });
    assert_eq!(judged.requests, Some(v1::Attempts { count: REQUESTS, failures }));
    agrees(judged.request_times.expect("times").p99);

    let prometheus = Prometheus::scraping(world.agent_port, world.directory.path(), true);
    assert_eq!(prometheus.query("warren_ingress_responses_total{code=\"500\"}"), Some(failures as f64));
    agrees(prometheus.query("histogram_quantile(0.99, warren_ingress_upstream_duration_seconds)").expect("a quantile"));
}

#[test]
fn all_views_give_an_outage_the_same_share_and_severity() {
    let world = World::with_warren("one-judge");
    let webhook = Webhook::start("127.0.0.1");
    let _ = world.warren_line(&format!("notifier create all --url {}/all", webhook.url)).succeeded();
    world.create("web", 1, &["--publish=target=8000"], &server("[ ! -e /tmp/broken ]"));
    expose(&world, "web", "8000");
    let _visitors = visit(80);
    // An average over any window would be diluted by these.
    until("many requests have succeeded", || {
        (world.agent_metrics().sum("warren_ingress_responses_total", &["code=\"200\""]) > 100.0).then_some(())
    });
    let _ = world.warren_line("container exec web-1 -- touch /tmp/broken").succeeded();

    let json = |command: &str| -> Value {
        serde_json::from_str(&world.warren_line(&format!("{command} --format json")).succeeded()).expect("JSON")
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(world.path("w.sock")).expect("a path");
    let mut history = runtime.block_on(async { HistoryClient::new(dialer.lazy()) });
    let agent = format!("--metrics-addr=127.0.0.1:{}", world.agent_port);
    let expected = (Some(1.0), Some("SEVERITY_CRITICAL".to_owned()));

    until("all views say that all requests fail, and that this is critical", || {
        let why = json("why web --findings")["services"][0].clone();
        let mut findings = why["findings"].as_array()?.iter();
        let finding = findings.find(|finding| finding["kind"] == "FINDING_KIND_REQUEST_FAILURES")?;
        let problem = json("problems")[0].clone();
        let map = runtime.block_on(history.get_service_map(v1::GetServiceMapRequest::default())).ok()?.into_inner();
        let usage = runtime.block_on(history.list_service_usage(v1::ListServiceUsageRequest::default())).ok()?;
        let local = World::run(World::binary("warren-agent").args(["why", "--format=json", &agent])).succeeded();
        let local: Value = serde_json::from_str(&local).expect("JSON");

        let views = [
            ("why's fault", why["fault"].clone()),
            ("why's cause", why["cause"].clone()),
            ("why's finding", json!({"failedShare": finding["share"], "severity": finding["severity"]})),
            ("problems", json!({"failedShare": problem["cause"]["failedShare"], "severity": problem["severity"]})),
            ("the incident", json("incident ls")[0]["cause"].clone()),
            ("the map", json!(map.edges.first()?.fault)),
            ("the list of services", json!(usage.into_inner().services.first()?.fault)),
            ("the agent", local["services"][0]["fault"].clone()),
        ];
        let figures = |view: &Value| (view["failedShare"].as_f64(), view["severity"].as_str().map(str::to_owned));
        let differing = Vec::from_iter(views.iter().filter(|(_, view)| figures(view) != expected));
        eprintln!("{:?}", Vec::from_iter(differing.iter().map(|(name, view)| (name, figures(view)))));
        differing.is_empty().then_some(())
    });

    let top = world.warren_line("top --once --interval 200ms").succeeded();
    assert!(top.contains("critical: 100 % fail"), "{top}");
    let problems = world.warren_line("problems").succeeded();
    assert!(problems.contains("100 % of the requests to web through the ingress fail"), "{problems}");
    let notified = until("the notifier is told", || webhook.received("/all").pop());
    assert!(notified.body.contains("\"severity\":\"critical\""), "{}", notified.body);
}

#[test]
fn a_hung_site_is_named_first() {
    let world = World::with_warren("hung");
    let _ = world.apply(&Server { delay_ms: 0, ..Server::new(1) }.manifest(), &WAIT).succeeded();
    expose(&world, "api", "8000");
    let process = Pid::from_raw(Inside::only(&world, "api").pid as i32).expect("a process");
    kill_process(process, Signal::STOP).expect("it runs");
    let _visitors = Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], 80))), false, 4, Duration::ZERO);
    until_told(&world, "why api", r"api leaves 100 % of its requests unanswered since ");
    kill_process(process, Signal::CONT).expect("it runs");
}

#[test]
fn why_follows_the_example_application_from_its_front_to_its_database() {
    let shop = Shop::open(World::with_containerd("chain"), |manifest| manifest);
    shop.sql("ALTER TABLE hits RENAME TO gone");
    let _visitor = shop.visit("hit", 1);
    for command in ["why front", "why"] {
        let expected = r"front fails 100 % .* of api's requests to db fail(?s:.*)log of db.*\n.*does not exist";
        until_told(&shop.world, command, expected);
    }
}

#[test]
fn a_release_with_a_bad_statement_is_blamed_and_not_its_database() {
    let shop = Shop::open(World::with_containerd("bad-release"), |manifest| manifest);
    let psql = crate::stacks::application::postgres().0.join("bin/psql");
    let script = format!("while sleep 0.2; do {} -h db postgres app -c \"TABLE $TABLE\"; done", psql.display());
    let password = format!("--env=PGPASSWORD={}", shop::PASSWORD);
    let programs = ["--mount=/usr:/usr:ro", "--mount=/usr/lib:/lib:ro", "--mount=/usr/lib64:/lib64:ro"];
    shop.world.create(
        "report",
        1,
        &[&programs[..], &[&password, "--env=TABLE=hits", "--stop-timeout=1s"]].concat(),
        &script,
    );

    let _ = shop.world.warren_line("service update report --env TABLE=hitz").succeeded();
    for (service, chain) in [("report", json!(["report"])), ("db", json!(["db", "report"]))] {
        until(&format!("why {service} blames the release"), || {
            let why: Value = serde_json::from_str(
                &shop.world.warren_line(&format!("why {service} --findings --format json")).succeeded(),
            )
            .ok()?;
            let cause = &why["services"][0]["cause"];
            (cause["chain"] == chain && cause["changes"][0]["undo"] == "warren service rollback report").then_some(())
        });
    }
}

#[test]
fn containers_near_their_limits_are_named() {
    let world = World::with_warren("limits");
    let script = "head -c 61m /dev/zero >/dev/shm/full
        (exec 3<&0 4<&0 5<&0 6<&0 7<&0 8<&0 9<&0; ulimit -n 10; exec sleep 1000) &
        sh -c 'while :; do :; done' &";
    world.create("full", 1, &["--limit-memory", "67M"], &format!("{script} {EXIT_ON_SIGTERM}"));
    let container = Inside::only(&world, "full");
    let listener = Workload::of(&container.pid.to_string())
        .run(|| TcpListener::bind((&*container.addresses[0], 80)).expect("a free port"));
    rustix::net::listen(&listener, 0).expect("a listener");

    let mut missing = vec![
        "the disk of /dev/shm is 95 % full",
        "100 % of its limit of open files",
        "% of its memory limit",
        "a thread uses a whole core",
        "its accept queue is full",
    ];
    until("each limit has its finding", || {
        let _ = TcpStream::connect_timeout(&listener.local_addr().ok()?, Duration::from_secs(1));
        let told = world.warren_line("why full --findings").succeeded();
        missing.retain(|finding| !told.contains(finding));
        eprintln!("{missing:?}");
        missing.is_empty().then_some(())
    });
}

#[test]
fn packet_loss_between_nodes_is_named() {
    let (world, _other, _agent) = start_two_nodes("lossy", &[]);
    let server = Server { delay_ms: 0, more: "  constraints: [node.hostname==node-2]\n", ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &WAIT).succeeded();
    let calls = format!("while :; do wget -q -O - http://api:8000/; sleep 0.1; done & {EXIT_ON_SIGTERM}");
    world.create("front", 1, &["--constraint", "node.hostname==node-1"], &calls);

    let rule = "iifname wire meta l4proto udp numgen random mod 5 == 0 drop";
    let _ =
        run("nft", &[&format!("table inet lossy {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")])
            .succeeded();
    until("the loss is named", || {
        thread::sleep(Duration::from_secs(1));
        world.warren_line("why front").succeeded().contains(" % packet loss between node-1 and node-2").then_some(())
    });
}
