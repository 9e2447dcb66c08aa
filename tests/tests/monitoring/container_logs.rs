//! The export of containers' logs to a collector (rotel).

use std::ops::RangeInclusive;

use axum::http::StatusCode;
use rustix::process::Signal;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Process, World, free_port, until};

use super::otlp::{Backend, collector};

fn write(world: &World, numbers: RangeInclusive<u32>) {
    let script = format!("seq {} {} | sed 's/.*/line-&./' >/proc/1/fd/1", numbers.start(), numbers.end());
    let _ = world.warren(&["container", "exec", "web-1", "--", "sh", "-c", &script]).succeeded();
}

/// Waits for the line with this number, and returns the numbers of all that have arrived.
fn received(collector: &Process, last: u32) -> Vec<u32> {
    let printed = until(&format!("line {last} has arrived"), || {
        Some(collector.log()).filter(|log| log.contains(&format!("line-{last}.")))
    });
    printed.split("line-").skip(1).filter_map(|rest| rest.split('.').next()?.parse().ok()).collect()
}

fn until_counted(world: &World, result: &str, lines: usize) {
    until(&format!("{lines} lines are {result}"), || {
        (world.agent_metrics().sum("warren_otlp_log_lines_total", &[result]) == lines as f64).then_some(())
    });
}

#[test]
fn each_line_arrives_once_or_is_counted_through_outages_and_restarts() {
    let mut world = World::with_containerd("otlp-logs");
    let refused = World::run(world.agent_command().arg("--otlp-container-logs")).failed(2);
    assert!(refused.contains("set --otlp-endpoint"), "{refused}");
    let port = free_port();
    let endpoint = format!("--otlp-endpoint=http://127.0.0.1:{port}");
    let options = [&endpoint, "--otlp-container-logs", "--otlp-signals=logs", "--log-max-mb=0.01"];
    world.start_manager();
    let guard = Backend::start(StatusCode::UNAUTHORIZED);
    world.start_agent(&[&options[..], &["--otlp-endpoint", &format!("{}/v1/logs", guard.url), "--log=error"]].concat());
    world.wait_ready();

    // First the token is wrong, and then there is no collector.
    world.create("web", 1, &[], &format!(r"printf 'caf\351\n' >&2; {EXIT_ON_SIGTERM}"));
    write(&world, 1..=100);
    until("they are retried", || (guard.requests().len() > 2).then_some(()));
    world.agent.take().expect("it runs").kill();
    world.start_agent(&options);
    let collector = collector(&world, port);
    assert_eq!(received(&collector, 100), Vec::from_iter(1..=100));
    let printed = collector.log();
    for (key, value) in
        [("service.name", "web"), ("container.name", "web-1"), ("log.iostream", "stderr"), ("Body", "caf\u{fffd}")]
    {
        assert!(printed.lines().any(|line| line.contains(key) && line.contains(value)), "{key}: {printed}");
    }

    until_counted(&world, "exported", 101);
    world.agent.take().expect("it runs").kill();
    world.start_agent(&options);
    until("it is connected", || (world.warren_line("container exec web-1 true").code == 0).then_some(()));
    write(&world, 101..=200);
    assert_eq!(received(&collector, 200), Vec::from_iter(1..=200));

    // Far more than the pipe and the files hold.
    collector.signal(Signal::STOP);
    write(&world, 201..=20_000);
    collector.signal(Signal::CONT);
    let arrived = std::collections::BTreeSet::from_iter(received(&collector, 20_000)).len();
    assert!(arrived < 10_000);
    until_counted(&world, "rotated", 20_000 - arrived);
}
