//! A healthy application raises none of the shipped alerts.

use std::{
    thread,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Prometheus, World, image_name, run};

use super::mixin::deploy;

/// Makes a `change` every half minute, for ten minutes, and checks that no alert has fired.
pub(crate) fn assert_quiet(prometheus: &Prometheus, change: impl Fn(u32)) {
    let began = Instant::now();
    for round in 1..=20 {
        change(round);
        thread::sleep((Duration::from_secs(30) * round).saturating_sub(began.elapsed()));
        let fired = prometheus.series("max_over_time(ALERTS{alertstate='firing'}[1h])");
        assert_eq!(fired, Some(0), "{:?}", prometheus.api("alerts"));
    }
    // Some alerts wait for longer than this test. Those about waiting depend on what else the machine runs.
    let lasting = "count_over_time(ALERTS{alertname!~'WarrenCpuContended|WarrenPressure'}[1h]) > 400";
    assert_eq!(prometheus.series(lasting), Some(0), "{:?}", prometheus.api("alerts"));
    assert!(prometheus.query("sum(increase(warren_container_exits_total{reason='killed'}[1h]))") > Some(15.0));
}

#[test]
fn rollouts_and_jobs_in_a_cluster_raise_no_alert() {
    let world = World::with_warren("alarms");
    let jobs = [("warren-manager", world.manager_port), ("warren-agent", world.agent_port)];
    let prometheus = Prometheus::with(world.directory.path(), &jobs, &deploy().join("prometheus/alerts.yaml"));
    let server = "echo ok >/tmp/index.html; httpd -h /tmp; trap 'exit 143' TERM; sleep 3600 & wait";
    world.create("api", 2, &["--publish", "name=http,target=80"], server);
    world.create("front", 1, &[], &format!("while :; do wget -qO - http://api/; sleep 0.3; done & {EXIT_ON_SIGTERM}"));
    let _ = world.warren_line("ingress create site --service api --port 80").succeeded();
    assert_quiet(&prometheus, |_| {
        let _ = world.warren_line("service restart api --wait").succeeded();
        let _ = world.warren_line(&format!("job run {} -- wget -O - http://api/", image_name())).succeeded();
        let _ = run("curl", &["--fail", "http://127.0.0.1/"]).succeeded();
    });
}
