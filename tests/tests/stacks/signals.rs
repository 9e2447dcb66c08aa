//! Metrics, events, resource usage and findings of services that have the same name in several stacks.

use serde_json::Value;
use warren_tests::{Cli as _, DnsServer, World, run, until};

const SERVER: &str = "echo well >/tmp/index.html; exec httpd -f -p 8000 -h /tmp";
const CONNECTS: &str = "warren_tcp_connects_total";
/// The longest name that leaves room for a slot, for a stack and its service.
const LONG: &str = "a-name-of-sixty-one-characters-which-is-all-that-a-label-fits";

fn json(world: &World, arguments: &[&str]) -> Value {
    serde_json::from_str(&world.warren(&[arguments, &["--format", "json"]].concat()).succeeded()).expect("JSON")
}

/// Opens one connection from a container, and returns whether it was answered.
fn connects(world: &World, container: &str, host: &str) -> bool {
    world.warren(&["container", "exec", container, "--", "wget", "-qO-", &format!("http://{host}:8000")]).code == 0
}

/// Waits until the series with these labels add up to `count`, at the agent and at the manager.
fn until_counted(world: &World, metric: &str, labels: &[(&str, &str)], count: f64) {
    let labels: Vec<_> = labels.iter().map(|(label, value)| format!("{label}={value:?}")).collect();
    let labels: Vec<_> = labels.iter().map(String::as_str).collect();
    for port in [world.agent_port, world.manager_port] {
        until(&format!("{metric}{labels:?} is {count}"), || {
            (world.metrics(port).sum(metric, &labels) == count).then_some(())
        });
    }
}

#[test]
fn namesakes_in_several_stacks_are_measured_apart() {
    let mut world = World::with_containerd("stack-signals");
    let _upstream = DnsServer::start(world.dns_port);
    let options = ["--dns-ports", "53", "--dns-upstreams", &format!("127.0.0.1:{}", world.dns_port)];
    world.start_manager();
    world.start_agent(&options);
    world.wait_ready();
    for (stack, name) in [("default", "web"), (LONG, LONG), ("staging", "web"), ("prod", "web")] {
        world.create(name, 1, &["--stack", stack], SERVER);
    }
    until("the last service is reachable", || connects(&world, "prod/web-1", "vip.web").then_some(()));

    refusals_are_explained(&world);
    requests_and_names_are_counted(&world);
    commands_show_one_stack(&world);

    let _ = world.agent.take().expect("it runs").terminate();
    world.start_agent(&options);
    world.wait_ready();
    until("commands run again", || connects(&world, "prod/web-1", "vip.web").then_some(()));
    assert!(!connects(&world, "staging/web-1", "web.prod.warren"));
    until_counted(&world, CONNECTS, &[("stack", "staging"), ("peer", "prod/web")], 3.0);
    until_counted(&world, CONNECTS, &[("stack", "prod"), ("peer", "web"), ("result", "established")], 2.0);
    until_counted(
        &world,
        "warren_container_start_duration_seconds_count",
        &[("stack", LONG), ("service", LONG), ("source", "kernel")],
        1.0,
    );

    let metrics = world.metrics(world.manager_port);
    assert_eq!(metrics.get(r#"warren_service_containers{service="web",state="desired"}"#), Some(1.0));
    assert_eq!(metrics.get(r#"warren_service_containers{service="web",stack="prod",state="desired"}"#), Some(1.0));
    assert_eq!(metrics.get(r#"warren_container_restarts_total{service="web",stack="prod"}"#), Some(0.0));
    for line in metrics.text.lines().chain(world.agent_metrics().text.lines()) {
        let wrong = [r#"service="prod/"#, r#"backend="prod/"#, r#"stack="""#, r#"stack="default""#];
        assert!(!wrong.iter().any(|label| line.contains(label)), "{line}");
    }
}

fn refusals_are_explained(world: &World) {
    let address = world.warren(&["container", "exec", "prod/web-1", "--", "hostname", "-i"]).succeeded();
    let address = address.split_whitespace().find(|address| address.contains('.')).expect("an address");
    for host in ["vip.web.prod.warren", address, &format!("{LONG}.{LONG}.warren")] {
        assert!(!connects(world, "staging/web-1", host), "{host}");
    }
    assert!(!connects(world, "prod/web-1", "web.default.warren"));
    let why = |stack| world.warren(&["why", &format!("{stack}/web"), "--stack", "prod"]).succeeded();
    for (stack, finding) in [
        ("staging", "2 connections to prod/web refused: stack staging is not in its allowFrom"),
        ("staging", &format!("1 connection to {LONG}/{LONG} refused: stack staging")),
        ("prod", "2 connections from staging/web refused"),
        ("prod", "1 connection to default/web refused: stack prod"),
    ] {
        let told = why(stack);
        assert!(told.contains(finding), "{finding}: {told}");
    }
    assert!(!why("default").contains("staging"));
    let report = &json(world, &["why", "staging/web-1", "--findings"])["services"][0];
    assert_eq!(
        [&report["stack"], &report["name"], &report["findings"][0]["kind"]],
        ["staging", "web", "FINDING_KIND_NOT_ALLOWED"]
    );
}

fn requests_and_names_are_counted(world: &World) {
    assert!(!connects(world, "staging/web-1", "nx-redis"));
    for (stack, requests) in [("prod", 2), ("staging", 1)] {
        let host = format!("{stack}.example");
        let create =
            ["ingress", "create", "site", "--stack", stack, "--host", &host, "--service", "web", "--port", "8000"];
        let _ = world.warren(&create).succeeded();
        let request =
            || run("curl", &["--silent", "--fail", "--header", &format!("host: {host}"), "http://127.0.0.1/"]);
        (0..requests).for_each(|_| until("the ingress forwards", || (request().code == 0).then_some(())));
    }
    for (stack, requests) in [("prod", 2.0), ("staging", 1.0)] {
        until_counted(
            world,
            "warren_ingress_responses_total",
            &[("stack", stack), ("backend", "web"), ("code", "200")],
            requests,
        );
    }
    // A look-up is two queries. Those in the search domain are not failures.
    until_counted(world, "warren_dns_name_failures_total", &[("stack", "staging"), ("name", "nx-redis")], 2.0);
    until_counted(world, "warren_dns_lookup_failures_total", &[("stack", "staging")], 2.0);
}

fn commands_show_one_stack(world: &World) {
    let once = ["--once", "--interval", "100ms"];
    let stacks = |options: &[&str]| {
        let rows = json(world, &[&["container", "stats"][..], &once, options].concat());
        Vec::from_iter(rows.as_array().expect("a list").iter().map(|row| row["stack"].clone()))
    };
    assert_eq!(stacks(&[]), [Value::Null]);
    assert_eq!(stacks(&["--stack", "prod"]), ["prod"]);
    assert_eq!(stacks(&["--stack", "prod", "staging/web-1"]), ["staging"]);

    let top = |option| {
        let shown = world.warren(&[&["top", option][..], &once].concat()).succeeded();
        shown.split_whitespace().filter(|word| word.contains("web")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(top("--stack=prod"), "web-1 web");
    assert_eq!(top("--all-stacks"), "web-1 web-1 web-1 web web");

    let events = world.warren(&["events", "--stack", "prod"]).succeeded();
    assert_eq!(["service.created", "container.started"].map(|kind| events.matches(kind).count()), [1, 1], "{events}");
}
