//! Routes that the ingress learns, and what is said about them.

use serde_json::Value;
use warren_tests::{Cli as _, World, run, until};

use super::incidents::{server, until_told};

fn visit(paths: &str) {
    let _ = run("curl", &["--silent", "--output", "/dev/null", &format!("http://127.0.0.1/cgi-bin/index.cgi/{paths}")]);
}

#[test]
fn a_broken_route_is_named_and_random_paths_add_neither_routes_nor_metrics() {
    let world = World::with_warren("routes");
    world.create("web", 1, &["--publish=target=8000"], &server(r#"[ "$PATH_INFO" != /checkout -o ! -e /tmp/broken ]"#));
    let _ = world.warren_line("ingress create site --service web --port 8000").succeeded();
    let round = || ["items/[1-40]", "checkout"].map(visit);
    let routes = || -> Vec<Value> {
        let report = world.warren_line("why web --findings --format json").succeeded();
        let report: Value = serde_json::from_str(&report).expect("JSON");
        report["services"][0]["routes"].as_array().cloned().unwrap_or_default()
    };
    until("both routes have a usual time", || {
        round();
        (routes().iter().filter(|route| route["usualSeconds"].is_number()).count() == 2).then_some(())
    });

    visit("[a-j][a-j]/kQzRtYwP[1-3]");
    let _ = world.warren_line("container exec web-1 -- touch /tmp/broken").succeeded();
    let why = || {
        round();
        world.warren_line("why web").succeeded()
    };
    until_told(why, &["web fails 100 % of its requests to /cgi-bin/index.cgi/checkout since "]);

    let top = world.warren_line("top --service web --once --interval 200ms").succeeded();
    assert!(top.contains("/cgi-bin/index.cgi/items/*") && top.contains(" % fail"), "{top}");
    assert!(routes().len() <= 5 && !top.contains("kQzRtYwP"), "{top}");
    for metrics in [world.agent_metrics(), world.manager_metrics()] {
        assert!(!metrics.names().contains("warren_ingress_route_requests_total"));
    }
}
