//! What `why` says has changed, and the incident that remembers it.

use std::{fs, net::SocketAddr, time::Duration};

use serde_json::Value;
use warren_pki::Dialer;
use warren_proto::v1::{self, stats_client::StatsClient};
use warren_tests::{Cli as _, Docker, Requests, Target, Webhook, World, cluster::login_arguments, image_name, until};

/// Returns the script of a server whose requests succeed if a command does.
pub(super) fn server(command: &str) -> String {
    format!(
        r#"mkdir /tmp/cgi-bin; cd /tmp; trap exit TERM
        echo '#!/bin/sh
        {command} >/dev/null && status=200; printf "Status: ${{status:-500}} X\r\nContent-Length: 0\r\n\r\n"' >cgi-bin/index.cgi
        chmod +x cgi-bin/index.cgi; httpd -f -p ${{PORT:-8000}} & wait"#
    )
}

pub(super) fn visit(port: u16) -> Requests {
    Requests::start(&Target::Address(SocketAddr::from(([127, 0, 0, 1], port))), false, 1, Duration::from_millis(100))
}

pub(super) fn until_told(ask: impl Fn() -> String, words: &[&str]) -> String {
    until(&format!("it says {words:?}"), || {
        let told = ask();
        eprintln!("{}", told.lines().next()?);
        words.iter().all(|words| told.contains(words)).then_some(told)
    })
}

#[test]
fn an_outage_across_stacks_is_one_incident_that_outlives_the_leader_and_respects_roles() {
    let mut world = World::with_warren("incident");
    let webhook = Webhook::start("127.0.0.1");
    let port = "--publish=target=8000";
    world.create("ledger", 1, &["--stack=billing", port], &server("true"));
    world.create("pay", 1, &["--stack=billing", "--allow-from=shop", port], &server("wget -qO- ledger:8000"));
    world.create("web", 1, &["--stack=shop", port], &server("wget -qO- pay.billing.warren:8000"));
    for command in [
        "ingress create site --stack shop --service web --port 8000",
        &format!("notifier create all --url {}/all", webhook.url),
        &format!("notifier create shop --stack shop --url {}/shop", webhook.url),
    ] {
        let _ = world.warren_line(command).succeeded();
    }
    let invitation = world.warren_line("operator create ada --role viewer --stack shop").succeeded();
    let identity = world.path("ada");
    let as_ada =
        |words: &[&str]| World::run(World::binary("warren").args(words).arg("--identity").arg(&identity)).succeeded();
    as_ada(&login_arguments(&invitation));
    until("the ingress has the container", || {
        (world.agent_metrics().sum("warren_ingress_backend_up", &[]) > 0.0).then_some(())
    });
    let visitors = visit(80);
    world.wait_for_reports(3);

    let _ = world.warren_line("service scale billing/ledger 0").succeeded();
    let cause = [
        "web fails 100 % of its requests since ",
        "of billing/pay's connections to billing/ledger are refused",
        "billing/ledger was scaled to 0 by root; undo with `warren service scale billing/ledger 1`",
    ];
    for command in ["why shop/web", "problems"] {
        until_told(
            || world.warren_line(command).succeeded(),
            &[&cause[..], &["wget: can't connect", "incident inspect"]].concat(),
        );
    }
    let notified = |path| {
        until_told(
            || Vec::from_iter(webhook.received(path).into_iter().map(|sent| sent.body)).join("\n"),
            &["incident inspect"],
        )
    };
    assert!(notified("/all").contains("ledger"));
    let mut confined = vec![notified("/shop"), as_ada(&["why", "--stack=shop", "--evidence"])];
    confined.extend(
        [&["why", "shop/web"][..], &["problems"], &["incident", "ls"]]
            .map(|words| as_ada(&[words, &["--format=json"]].concat())),
    );
    for told in confined {
        assert!(told.contains("billing/pay") && !told.contains("ledger") && !told.contains("can't connect"), "{told}");
    }

    let _ = world.warren_line("service scale billing/ledger 1").succeeded();
    until_told(|| world.warren_line("why shop/web").succeeded(), &["its last incident ended"]);
    let failed: usize = visitors.stop().failed.values().sum();
    world.manager.take().expect("it runs").kill();
    world.start_manager();

    let json = |command: &str| {
        serde_json::from_str::<Value>(&world.warren_line(&format!("{command} --format json")).succeeded())
            .expect("JSON")
    };
    let listed = json("incident ls");
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed}");
    let incident = json(&format!("incident inspect {}", listed[0]["id"].as_str().expect("an id")));
    assert!(cause[..2].iter().chain(&["scaled to 0"]).all(|words| incident.to_string().contains(words)), "{incident}");
    assert!(
        !as_ada(&["incident", "inspect", incident["id"].as_str().expect("an id"), "--format=json"]).contains("ledger")
    );
    assert_eq!(incident["failedRequests"], failed.to_string());
    let points = incident["chart"]["points"].as_array().expect("a chart");
    assert!(points.iter().any(|point| point["failures"].as_f64() > Some(0.0)), "{incident}");
}

#[test]
fn a_cause_is_that_of_the_node_and_the_window_asked_for_and_keeps_its_onset_through_a_crash() {
    let mut world = World::with_warren("scoped");
    world.create("db", 1, &["--publish=target=8000"], &server("false"));
    world.create("api", 1, &["--publish=target=8000"], &server("wget -qO- db:8000"));
    world.create("web", 1, &["--publish=8080:8000"], &server("wget -qO- api:8000"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(world.path("w.sock")).expect("a path");
    let cause = |node: &str, seconds| {
        let window = Some(Duration::from_secs(seconds).into());
        let request = v1::GetFindingsRequest { service: "web".into(), node: node.into(), window, ..Default::default() };
        let report = runtime.block_on(async { StatsClient::new(dialer.lazy()).get_findings(request).await });
        report.ok()?.into_inner().services.pop()?.cause
    };
    let visitors = visit(8080);
    until("the node has the whole chain", || cause("node-1", 300).filter(|cause| cause.chain == ["web", "api", "db"]));

    until_told(|| world.warren_line("incident ls").succeeded(), &["web fails"]);
    let onset = cause("", 300).expect("a cause").since.expect("an onset");
    world.wait_for_reports(2);
    world.manager.take().expect("it runs").kill();
    world.start_manager();
    let inherited = until("the new leader has a cause", || cause("", 300)?.since);
    assert!(inherited.seconds.abs_diff(onset.seconds) <= 2, "{inherited:?}, not {onset:?}");

    let _ = visitors.stop();
    until("nothing has failed in the last second", || cause("", 1).is_none().then_some(()));
    assert!(cause("", 300).is_some());
}

#[test]
fn a_replica_is_named_and_so_is_the_secret_that_has_broken_all() {
    let world = World::with_warren("replica");
    let set_key = |verb: &str, value: &str| {
        fs::write(world.path("key"), value).expect("writable");
        let _ = world.warren_line(&format!("secret {verb} key {}", world.path("key").display())).succeeded();
    };
    set_key("create", "right");
    world.create(
        "web",
        3,
        &["--publish=8080:8000", "--secret=key"],
        &server("[ ! -e /tmp/broken ] && grep right /run/secrets/key"),
    );
    let _visitors = visit(8080);
    let why = || world.warren_line("why web --findings").succeeded();

    let _ = world.warren_line("container exec web-2 -- touch /tmp/broken").succeeded();
    until_told(why, &["because web-2 on node-1 fails 100 % of its requests"]);
    set_key("update", "wrong");
    until_told(
        why,
        &[
            "web was updated to revision 2 for a new value of secret key by root; undo with `warren service rollback web`",
        ],
    );
}

#[test]
fn a_crash_loop_behind_a_published_port_is_an_incident() {
    let world = World::with_warren("looping");
    let script = format!("[ -e /data/broken ] && {{ echo fatal: bad index; exit 3; }}; {}", server("true"));
    let _ = world.warren_line("volume create data").succeeded();
    world.create("web", 1, &["--publish=8080:8000", "--mount=data:/data"], &script);
    let _visitors = visit(8080);
    until("its traffic is usual", || {
        let evidence: Value = serde_json::from_str(&world.warren_line("why web --evidence").stdout).ok()?;
        evidence["signals"]["services"]["web"]["tracks"]["Served"][""]["usual"].is_object().then_some(())
    });

    let _ = world.warren(&["container", "exec", "web-1", "--", "sh", "-c", "touch /data/broken; killall httpd"]);
    until_told(|| world.warren_line("incident ls").succeeded(), &["web has no ready container"]);
    until_told(|| world.warren_line("problems").succeeded(), &["incident inspect", "fatal: bad index"]);
}

#[test]
fn kills_in_a_dependency_are_told_although_no_request_fails() {
    let world = World::with_warren("killed-workers");
    world.create("db", 1, &["--publish=target=8000", "--limit-memory=32M"], &server("true"));
    world.create("web", 1, &["--publish=8080:8000"], &server("wget -qO- db:8000"));
    let _visitors = visit(8080);
    world.wait_for_reports(2);

    // `tail` keeps the last line in memory, and this line never ends.
    assert_eq!(world.warren_line("container exec db-1 -- tail /dev/zero").code, 137);
    until_told(|| world.warren_line("why web").succeeded(), &["web depends on db: out of memory: "]);
}

#[test]
fn a_slow_first_deployment_is_no_warning() {
    let world = World::with_warren("slow-start");
    let _ = world.try_create("web", &["--publish=target=8000"], "trap exit TERM; sleep 600 & wait").succeeded();
    let _ = world.warren_line("ingress create site --service web --port 8000").succeeded();
    let listed = until_told(|| world.warren_line("problems").succeeded(), &["service web has no ready container"]);
    assert!(!listed.contains("warning"), "{listed}");
}

#[test]
fn an_observer_names_the_replica_that_has_become_slow() {
    let mut world = World::with_containerd("usually");
    let docker =
        Docker::start(&world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &world.cgroup_parent()]);
    world.start_observer(&["--docker-socket", &docker.socket]);
    let script = server("{ [ ! -e /tmp/slow ] || { echo pool exhausted >&2; sleep 0.8; }; }");
    let _visitors = [8001, 8002].map(|port| {
        let labels = "-l com.docker.compose.project=store -l com.docker.compose.service=web";
        let run =
            format!("run --detach --network host --name web-{port} -e PORT={port} {labels} {} sh -c", image_name());
        let _ = docker.run(&Vec::from_iter(run.split(' ').chain([script.as_str()]))).succeeded();
        visit(port)
    });
    until("it has had half a minute of traffic", || {
        (world.agent_metrics().sum("warren_container_requests_total", &["workload=\"web\""]) > 700.0).then_some(())
    });

    let _ = docker.run(&["exec", "web-8002", "touch", "/tmp/slow"]).succeeded();
    let address = format!("--metrics-addr=127.0.0.1:{}", world.agent_port);
    let why = || {
        let mut agent = World::binary("warren-agent");
        World::run(agent.args(["why", "store/web", &address]).env("WARREN_DOCKER_SOCKET", &docker.socket)).succeeded()
    };
    until_told(why, &["store/web is slow since ", "because web-8002 takes ", ", usually ", "  pool exhausted"]);
    let _ = docker.run(&["rm", "--force", "web-8001", "web-8002"]).succeeded();
}
