//! `warren problems` and `cluster health`, for faults that leave all records in order.

use std::fs;

use serde_json::Value;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Server, World, image_name, run, start_two_nodes, until};

/// Returns the warnings and the critical problems. On a busy machine, any service may wait for a CPU.
fn problems(world: &World) -> Vec<Value> {
    let listed: Vec<Value> =
        serde_json::from_str(&world.warren_line("problems --format json").succeeded()).expect("JSON");
    listed.into_iter().filter(|problem| problem["severity"] != "SEVERITY_INFO").collect()
}

fn wait_for(world: &World, words: &str) -> Value {
    until(words, || problems(world).into_iter().find(|problem| problem.to_string().contains(words)))
}

#[test]
fn failing_requests_come_first_and_each_problem_ends_with_its_cause() {
    let world = World::with_warren("problems");
    let _ = world.warren(&["job", "run", "--name", "nightly", image_name(), "--", "sh", "-c", "exit 3"]).failed(3);
    let deaf = Server {
        name: "deaf",
        delay_ms: 0,
        env: ", PORT: '9000'",
        more: "  readiness: settled\n  readyTimeout: 1s\n",
        ..Server::new(1)
    };
    let api = Server { delay_ms: 0, env: ", FAIL_PERCENT: '100'", ..Server::new(1) };
    let applied = world.apply(&format!("{}---\n{}", deaf.manifest(), api.manifest()), &["--wait"]);
    assert!(applied.failed(1).contains("visitors cannot reach deaf"));
    let _ = world.warren_line("ingress create site --service api --port 8000").succeeded();
    wait_for(&world, "deaf: not listening on 8000/tcp, but on 9000/tcp");
    wait_for(&world, "nightly: run 1 failed");

    let visit = || run("curl", &["--silent", "http://127.0.0.1/[1-3]"]);
    let worst = until("failing requests are first, and explained", || {
        let _ = visit();
        let worst = problems(&world).remove(0);
        let is_first = worst["message"] == "100 % of the requests to api through the ingress fail";
        (is_first && worst["why"].to_string().contains("api fails 100 % of its requests since")).then_some(worst)
    });
    assert_eq!(worst["severity"], "SEVERITY_CRITICAL");
    assert!(world.warren_line("cluster health").succeeded().contains("% of the requests to api"));
    until("it is exported", || {
        (world.manager_metrics().sum("warren_problems", &["severity=\"critical\""]) == 1.0).then_some(())
    });
    assert_eq!(world.warren_line("problems --stack other").succeeded().trim(), "no problems");

    for cure in ["service update api --env FAIL_PERCENT=0", "service update deaf --env PORT=8000", "job rm nightly"] {
        let _ = world.warren_line(cure).succeeded();
    }
    until("all have ended", || {
        let _ = visit();
        problems(&world).is_empty().then_some(())
    });

    // No service counts the requests that fail now.
    let _ = world.warren_line("service rm api").succeeded();
    assert_eq!(wait_for(&world, "ingress site: service api does not exist")["severity"], "SEVERITY_CRITICAL");
}

#[test]
fn an_update_that_has_rolled_itself_back_is_no_problem() {
    let world = World::with_warren("undone");
    let script = format!("[ -z \"$CRASH\" ] || exit 1; httpd -p 80; {EXIT_ON_SIGTERM}");
    world.create("web", 2, &["--publish", "target=80", "--on-failure", "rollback"], &script);
    let failed = world.warren_line("service update web --env CRASH=1 --wait").failed(1);
    assert!(failed.contains("rolled back"), "{failed}");
    let _ = world.warren_line("service wait web --timeout 120").succeeded();
    let _ = world.warren_line("cluster health").succeeded();
    assert_eq!(problems(&world), [Value::Null; 0]);
}

#[test]
fn an_overlay_that_loses_all_or_large_packets_is_named() {
    let (world, _other, _agent) = start_two_nodes("overlay", &[]);
    let load = |rule: &str| {
        let chain = format!("chain input {{\ntype filter hook input priority 0\n{rule}\n}}");
        let file = world.path("rules");
        fs::write(&file, format!("table inet mine\nflush table inet mine\ntable inet mine {{\n{chain}\n}}\n"))
            .expect("writable");
        let _ = run("nft", &["-f", &file.display().to_string()]).succeeded();
    };
    load("udp dport 51820 drop");
    wait_for(&world, "containers on node-2 cannot reach those on node-1: 51820/udp does not pass");
    wait_for(&world, "on node-1, put `udp dport 51820 accept` first in chain input");
    until("health fails", || (world.warren_line("cluster health").code == 1).then_some(()));

    load("udp dport 51820 meta length > 1200 drop");
    wait_for(&world, "packets of 1360 bytes are lost");
    load("");
    until("it is healthy", || (world.warren_line("cluster health").code == 0).then_some(()));
}
