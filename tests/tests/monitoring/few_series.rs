//! The options that reduce the number of series.

use warren_tests::{World, until};

#[test]
fn a_typical_service_has_at_most_80_lean_series_and_an_excluded_one_has_none() {
    let mut world = World::with_containerd("lean");
    let options = ["--metrics-lean", "--exclude-workloads", "name=fr*"];
    let mut manager = world.manager_command();
    manager.args(options);
    world.start_manager_as(manager);
    world.start_agent(&[&options[..], &["--dns-ports=53"]].concat());
    world.wait_ready();
    world.run_typical_service();
    let series = world.typical_series();
    assert!(series.len() <= 80, "{}: {series:#?}", series.len());

    let stops = "warren_container_stop_duration_seconds_bucket";
    until("the leader has few buckets too", || {
        (world.manager_metrics().matching(stops, &[]).count() == 5).then_some(())
    });
    for metrics in [world.agent_metrics(), world.manager_metrics()] {
        assert!(!metrics.text.contains("service=\"front\""));
    }
}
