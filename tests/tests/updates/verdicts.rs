//! Deployments compare their new containers with the old ones, by the counts of the ingress and the kernel.

mod php;
mod probation;
mod releases;

use std::{net::SocketAddr, thread, time::Duration};

use regex::Regex;
use serde_json::{Value, json};
use warren_tests::{Cli as _, DnsServer, EXIT_ON_SIGTERM, Requests, Server, Target, World, image_name, until};

const WAIT: [&str; 3] = ["--wait", "--timeout", "180"];
const ROLLED_BACK: &str = "DEPLOYMENT_PHASE_ROLLED_BACK";
const NO_WORSE: &str = "VERDICT_OUTCOME_NO_WORSE";

fn manifest(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": "warren.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string()
}

/// Sends requests through the ingress, in equal shares to these services.
fn start_load(world: &World, services: &[&str], clients: usize) -> Requests {
    let backends: Vec<_> = services.iter().map(|name| json!({"service": name, "port": 8000, "weight": 1})).collect();
    let _ = world
        .apply(&manifest("Ingress", "all", &json!({"rules": [{"paths": [{"path": "/", "backends": backends}]}]})), &[])
        .succeeded();
    let ingress = Target::Address(SocketAddr::from(([127, 0, 0, 1], 80)));
    let load = Requests::start(&ingress, true, clients, Duration::from_millis(10));
    until("the ingress forwards requests", || (load.answered() >= 100 * services.len()).then_some(()));
    load
}

/// Waits until the deployment to a revision passes a check.
fn deployment_when(world: &World, service: &str, revision: u32, check: impl Fn(&Value) -> bool) -> Value {
    let (revision, mut last) = (revision.to_string(), Value::Null);
    until(&format!("the deployment of {service} to revision {revision} is as expected"), || {
        thread::sleep(Duration::from_millis(700));
        let show = |verb| -> Value {
            serde_json::from_str(&world.warren(&["service", verb, service, "--format", "json"]).succeeded())
                .expect("JSON")
        };
        let wanted = |it: &Value| Some(it["deployment"].clone()).filter(|it| it["toRevision"] == revision);
        let deployment = wanted(&show("inspect")).or_else(|| show("history").as_array()?.iter().find_map(wanted))?;
        if deployment["verdict"]["outcome"] != last {
            eprintln!("{service} {revision}: {}", deployment["verdict"]);
            last = deployment["verdict"]["outcome"].clone();
        }
        check(&deployment).then_some(deployment)
    })
}

fn has_ended(deployment: &Value) -> bool {
    !deployment["endedAt"].is_null()
}

fn matches(pattern: &str, text: &Value) -> bool {
    Regex::new(pattern).expect("a pattern").is_match(text.as_str().unwrap_or_default())
}

#[test]
fn a_healthy_version_that_answers_500_is_rolled_back_after_its_first_container() {
    const SENTENCE: &str = r"\d+ % of \d+ requests failed, before 0 %";
    let world = World::with_warren("verdict-500");
    let more = "  healthCheck: {type: http, endpoint: \"http://:8000/healthz\", interval: 1s}\n";
    let good = Server { delay_ms: 0, more, ..Server::new(3) };
    let bad = Server { env: ", FAIL_PERCENT: \"100\"", ..good.clone() };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let _load = start_load(&world, &["api"], 4);
    let running = || -> Vec<_> {
        let all = world.containers("api").into_iter();
        all.filter(|it| it["status"]["state"] == "CONTAINER_STATE_RUNNING").map(|it| it["id"].clone()).collect()
    };
    let original = running();

    // After a switch, there are only the earlier counts to compare with.
    for (revision, config) in [(2, "onFailure: rollback"), (4, "strategy: blue-green")] {
        let _ = world.apply(&format!("{}  updateConfig: {{{config}}}\n", bad.manifest()), &[]).succeeded();
        let ended = deployment_when(&world, "api", revision, has_ended);
        assert!(matches(&format!("^rolled back: {SENTENCE}$"), &ended["message"]), "{ended}");
        deployment_when(&world, "api", revision + 1, has_ended);
        until("only three containers run", || (running().len() == 3).then_some(()));
        assert_eq!(running(), original, "{config}: no old container was replaced");
    }

    let _ = world.apply(&bad.manifest(), &[]).succeeded();
    let judged = deployment_when(&world, "api", 6, |it| it["verdict"]["outcome"] == "VERDICT_OUTCOME_WORSE");
    assert_ne!(judged["phase"], ROLLED_BACK);
    let why = world.warren(&["why", "api"]).stdout;
    assert!(matches(SENTENCE, &why.as_str().into()), "{why}");
}

#[test]
fn a_wait_fails_for_a_worse_version_that_is_not_rolled_back() {
    let world = World::with_warren("verdict-wait");
    let good = Server { delay_ms: 0, ..Server::new(1) };
    let bad = Server { env: ", FAIL_PERCENT: \"50\"", ..good.clone() };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let _load = start_load(&world, &["api"], 4);

    let said = world.apply(&bad.manifest(), &WAIT).failed(1);
    assert!(said.contains("requests failed") && said.contains("warren service rollback api"), "{said}");
    let _ = world.warren_line("service scale api 2 --wait").succeeded();
}

#[test]
fn a_version_that_hangs_or_fails_behind_another_service_is_rolled_back() {
    let world = World::with_warren("verdict-served");
    let more = "  healthCheck: {type: http, endpoint: \"http://:8000/healthz\", interval: 1s}\n  \
                updateConfig: {onFailure: rollback}\n";
    let hangs = (", LATENCY_MS: \"3600000\"", r"answered none of their last \d+ requests|100 % of \d+ requests failed");
    let fails = (", FAIL_PERCENT: \"100\"", r"100 % of \d+ requests failed, before 0 %");
    let services = [("site", hangs), ("hung", hangs), ("broken", fails)]
        .map(|(name, (env, sentence))| (Server { name, delay_ms: 0, more, ..Server::new(1) }, env, sentence));
    let _ = world.apply(&services.each_ref().map(|(good, ..)| good.manifest()).join("---\n"), &WAIT).succeeded();
    let _visitors = start_load(&world, &["site"], 4);
    // These clients never give up.
    let calls = "for to in hung hung hung hung broken broken; do
        while :; do wget -q -O - http://$to:8000/; sleep 0.2; done >/dev/null 2>&1 &
    done";
    world.create("front", 1, &[], &format!("{calls}; {EXIT_ON_SIGTERM}"));
    until("the old containers have served", || {
        (world.agent_metrics().sum("warren_container_requests_total", &["service=\"broken\""]) >= 20.0).then_some(())
    });

    let bad = services.each_ref().map(|(good, env, _)| Server { env, ..good.clone() }.manifest());
    let _ = world.apply(&bad.join("---\n"), &[]).succeeded();
    for (Server { name, .. }, _, sentence) in services {
        let ended = deployment_when(&world, name, 2, has_ended);
        assert!(ended["phase"] == ROLLED_BACK && matches(sentence, &ended["message"]), "{name}: {ended}");
    }
    let abandoned = world.agent_metrics().sum("warren_ingress_abandoned_requests_total", &[]);
    assert!(abandoned >= 4.0, "{abandoned}");
}

#[test]
fn a_version_whose_results_cannot_be_seen_is_judged_by_its_callers() {
    let world = World::with_warren("verdict-callers");
    let manifest = |status: &str| {
        let script = format!("nc -ll -p 7000 -e sh -c 'read line; echo {status}' & {EXIT_ON_SIGTERM}");
        let spec = serde_json::json!({
            "image": warren_tests::image_name(), "command": ["sh", "-c", script], "ports": [{"containerPort": 7000}],
            "updateConfig": {"onFailure": "rollback", "monitor": "5m"},
        });
        format!("apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: oracle}}\nspec: {spec}")
    };
    let _ = world.apply(&manifest("200"), &WAIT).succeeded();
    let front = r#"mkdir /tmp/cgi-bin; cd /tmp
        printf '#!/bin/sh\nprintf "Status: $(echo how | nc oracle 7000) So\r\n\r\n"' >cgi-bin/ask; chmod +x cgi-bin/ask; httpd -p 80"#;
    world.create("front", 1, &[], &format!("{front}; {EXIT_ON_SIGTERM}"));
    let visits = "while :; do wget -q -O - http://front/cgi-bin/ask; sleep 0.05; done >/dev/null 2>&1";
    world.create("visitor", 1, &[], &format!("{visits} & {EXIT_ON_SIGTERM}"));
    until("the leader knows the caller", || {
        (world.manager_metrics().sum("warren_tcp_requests_total", &["peer=\"oracle\""]) >= 60.0).then_some(())
    });

    let _ = world.apply(&manifest("500"), &[]).succeeded();
    let ended = deployment_when(&world, "oracle", 2, has_ended);
    assert!(ended["phase"] == ROLLED_BACK && matches("requests to its callers failed", &ended["message"]), "{ended}");
}

#[test]
fn a_version_that_clients_reach_only_when_the_old_one_stops_is_rolled_back() {
    roll_back_for_pooled_clients("verdict-pooled", |_| {});
}

#[test]
fn the_requests_that_a_stop_cuts_off_excuse_no_new_version() {
    let world = World::with_warren("verdict-cut-off");
    let more = "  updateConfig: {onFailure: rollback, maxSurge: 100%}\n";
    let good = Server { delay_ms: 0, env: ", LATENCY_MS: \"50\"", more, ..Server::new(2) };
    let bad = Server { env: ", LATENCY_MS: \"50\", FAIL_PERCENT: \"20\"", ..good.clone() };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let port = Target::Address(SocketAddr::from(([127, 0, 0, 1], good.port)));
    let pool = Requests::start(&port, true, 8, Duration::ZERO);
    until("the pool is in use", || (pool.answered() >= 200).then_some(()));

    let _ = world.apply(&bad.manifest(), &[]).succeeded();
    let ended = deployment_when(&world, "api", 2, has_ended);
    assert!(matches("^rolled back: .* failed, before 0 %$", &ended["message"]), "{ended}");
}

#[test]
fn a_leader_that_comes_after_the_old_container_has_stopped_rolls_back_too() {
    roll_back_for_pooled_clients("verdict-leader", |world| {
        let has_stopped = |old: &str| world.tasks().iter().all(|(id, _)| id != old);
        let containers = world.containers("api");
        let old = containers.iter().min_by_key(|it| it["createdAt"].as_str()).expect("a container");
        until("the old container has stopped", || has_stopped(old["id"].as_str()?).then_some(()));
        world.manager.take().expect("it runs").kill();
        world.start_manager();
    });
}

/// Deploys a version that fails all requests, which come over open connections.
fn roll_back_for_pooled_clients(name: &str, meanwhile: fn(&mut World)) {
    let mut world = World::with_warren(name);
    let good = Server { delay_ms: 0, more: "  updateConfig: {onFailure: rollback}\n", ..Server::new(1) };
    let _ = world.apply(&good.manifest(), &WAIT).succeeded();
    let port = Target::Address(SocketAddr::from(([127, 0, 0, 1], good.port)));
    let pool = Requests::start(&port, true, 2, Duration::from_millis(20));
    until("the old container has served", || (pool.answered() >= 50).then_some(()));

    let _ = world.apply(&Server { env: ", FAIL_PERCENT: \"100\"", ..good }.manifest(), &[]).succeeded();
    meanwhile(&mut world);
    let ended = deployment_when(&world, "api", 2, has_ended);
    assert!(ended["phase"] == ROLLED_BACK && matches("requests failed", &ended["message"]), "{ended}");
}

#[test]
fn the_kernel_tells_the_faults_of_new_containers_from_old_ones_on_the_same_node() {
    const WORK: &str = "nc db-1.warren 80 </dev/null";
    let mut world = World::with_containerd("verdict-kernel");
    let _upstream = DnsServer::start(world.dns_port);
    world.start_manager();
    world.start_agent(&["--dns-ports", "53", "--dns-upstreams", &format!("127.0.0.1:{}", world.dns_port)]);
    world.wait_ready();
    world.create("db", 1, &[], "exec httpd -f");
    let client = |name: &str, work: &str, check: &str| {
        let script = format!("trap 'exit 0' TERM; while :; do {work}; sleep 0.1; done >/dev/null 2>&1");
        let config = if name == "stop-first" {
            json!({"order": "stop-first", "monitor": "10m", "onFailure": "rollback"})
        } else {
            json!({"strategy": "canary", "promotion": "manual"})
        };
        let spec = json!({
            "image": image_name(),
            "command": ["sh", "-c", script],
            "healthCheck": {"type": "exec", "command": ["sh", "-c", check], "interval": "2s", "timeout": "30s"},
            "resources": {"limits": {"memory": "32M"}},
            "updateConfig": config,
        });
        manifest("Service", name, &spec)
    };
    let faults = [
        ("name", "nc missing.warren 80", r"100 % of \d+ DNS queries failed, before 0 %"),
        ("port", "nc db-1.warren 81", r"100 % of \d+ connections failed, before 0 %"),
        ("stop-first", "nc db-1.warren 81", r"100 % of \d+ connections failed, before 0 %"),
        (
            "memory",
            "dd if=/dev/zero bs=200M count=1; sleep 1",
            r"\d+ processes were killed for lack of memory, before 0",
        ),
        ("crash", "exit 3", r"new containers failed \d+ times, before 0"),
    ];
    let names = faults.iter().map(|(name, ..)| *name).chain(["harmless"]);
    let _ = world
        .apply(&names.map(|name| client(name, WORK, "true")).collect::<Vec<_>>().join("\n---\n"), &WAIT)
        .succeeded();

    let search = format!("nslookup db-1.warren.warren.; {WORK}");
    let _ = world
        .apply(&client("harmless", &search, "for i in 1 2 3 4 5 6 7 8 9; do nc 127.0.0.1 81; done; true"), &[])
        .succeeded();
    let _ = world.apply(&faults.map(|(name, work, _)| client(name, work, "true")).join("\n---\n"), &[]).succeeded();
    for (name, _, sentence) in faults {
        let ended = deployment_when(&world, name, 2, has_ended);
        assert!(ended["phase"] == ROLLED_BACK && matches(sentence, &ended["message"]), "{name}: {ended}");
    }
    let has_hundreds = |it: &Value| matches(r" of \d{3,} ", &it["verdict"]["message"]);
    let harmless = deployment_when(&world, "harmless", 2, |it| has_ended(it) || has_hundreds(it));
    assert_eq!(harmless["verdict"]["outcome"], NO_WORSE, "{harmless}");
}

#[test]
fn a_hundred_updates_to_an_equally_good_version_are_not_rolled_back() {
    const NAMES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let world = &World::with_warren("verdict-equal");
    let env = ", FAIL_PERCENT: \"2\", JITTER_MS: \"20\"";
    let more = "  updateConfig: {onFailure: rollback, monitor: 10m}\n";
    let servers = NAMES.map(|name| Server { name, delay_ms: 0, env, more, ..Server::new(1) });
    let _ = world.apply(&servers.each_ref().map(Server::manifest).join("---\n"), &WAIT).succeeded();
    let load = start_load(world, &NAMES, 20);

    // Each is watched until its verdict is conclusive, however slow the machine is.
    let update = |server: Server| {
        let _ = world.apply(&server.manifest(), &[]).succeeded();
        let is_conclusive = |it: &Value| it["verdict"]["outcome"] == NO_WORSE;
        let judged = deployment_when(world, server.name, server.version, |it| has_ended(it) || is_conclusive(it));
        assert!(!has_ended(&judged), "{judged}");
        let _ = world.warren(&["service", "promote", server.name]).succeeded();
        let ended = deployment_when(world, server.name, server.version, has_ended);
        assert_eq!(ended["phase"], "DEPLOYMENT_PHASE_SUCCEEDED", "{ended}");
    };
    thread::scope(|scope| {
        for server in &servers {
            scope.spawn(|| (2..=11).for_each(|version| update(Server { version, ..server.clone() })));
        }
    });
    let outcome = load.stop();
    assert!(outcome.failed["HTTP/1.1 500 Internal Server Error"] > outcome.requests / 100, "{outcome:?}");
}
