//! Resource usage of containers, and durations measured by the probes, as the command-line tool shows them.

use std::{
    io::Read as _,
    process::{Child, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use warren_pki::Dialer;
use warren_proto::v1::{self, history_client::HistoryClient};
use warren_tests::{Cli as _, Inside, Terminal, World, dns_query_script, image_name, until, until_within};

/// Samples the usage of containers once and returns a row for each.
fn look(world: &World, arguments: &[&str]) -> Vec<Value> {
    let stats = ["container", "stats", "--once", "--interval", "500ms", "--format", "json"];
    let shown = world.warren(&[&stats[..], arguments].concat()).succeeded();
    serde_json::from_str(&shown).expect("JSON")
}

fn row(rows: &[Value], name: &str) -> Value {
    rows.iter().find(|row| row["name"] == name).unwrap_or_else(|| panic!("no {name}: {rows:?}")).clone()
}

fn number(row: &Value, field: &str) -> f64 {
    row[field].as_f64().unwrap_or_else(|| panic!("no {field}: {row}"))
}

#[test]
fn container_stats_match_kernel_counters() {
    let world = World::with_warren("stats");
    let busy = "trap 'exit 0' TERM; i=0; while [ $i -lt 5 ]; do sleep 1000 & i=$((i+1)); done; while :; do :; done";
    world.create("busy", 1, &["--limit-cpu", "0.5", "--limit-memory", "64m"], busy);
    let fat = "dd if=/dev/zero of=/dev/shm/x bs=1M count=32; trap 'exit 0' TERM; while :; do sleep 0.05; done";
    world.create("fat", 1, &[], fat);
    let busy = Inside::only(&world, "busy");
    let fat = Inside::only(&world, "fat");

    let rows = until_within(Duration::from_secs(60), "both are measured", || {
        let rows = look(&world, &[]);
        let at_least = |name, field, least| row(&rows, name)[field].as_f64().is_some_and(|it| it > least);
        // On a busy machine the container may get less than half a CPU for a while.
        let settled = rows.len() == 2
            && at_least("fat-1", "memoryBytes", 32e6)
            && at_least("busy-1", "cpuPercent", 30.0)
            // Half a CPU is the limit; without it the container would use more.
            && !at_least("busy-1", "cpuPercent", 60.0)
            && at_least("busy-1", "cpuThrottledPercent", 10.0);
        settled.then_some(rows)
    });
    let (one, two) = (row(&rows, "busy-1"), row(&rows, "fat-1"));
    assert_eq!((one["id"].as_str(), one["node"].as_str()), (Some(busy.id.as_str()), Some("node-1")));
    assert_eq!(number(&one, "memoryLimitBytes"), f64::from(64 << 20));
    assert_eq!(number(&one, "pids"), 6.0, "{one}");
    assert_eq!(number(&two, "memoryLimitBytes"), 0.0);
    assert!((32e6..60e6).contains(&number(&two, "memoryBytes")), "{two}");

    // Network traffic is counted from the container's side.
    let before = row(&look(&world, &["fat-1"]), "fat-1");
    let (code, said) = fat.shell(&world, "ping -q -c 2 -s 10000 169.254.1.1");
    assert_eq!(code, 0, "{said}");
    let after = look(&world, &["fat-1"]);
    assert_eq!(after.len(), 1, "only the one that was asked for");
    for field in ["networkReceiveBytes", "networkTransmitBytes"] {
        let grown = number(&after[0], field) - number(&before, field);
        assert!((20_000.0..30_000.0).contains(&grown), "{field}: {grown}");
    }
    assert_eq!(look(&world, &["--service", "busy"]).len(), 1);
    // The agent's metrics contain the same values.
    let of = |service: &str, more: &str| format!("{{{more}node=\"node-1\",service=\"{service}\",slot=\"1\"}}");
    let memory = |service: &str, kind: &str| {
        let labels = of(service, &format!("kind=\"{kind}\","));
        world.agent_metrics().get(&format!("warren_container_memory_bytes{labels}"))
    };
    assert_eq!(memory("busy", "limit"), Some(f64::from(64 << 20)));
    assert_eq!(memory("fat", "limit"), None);
    assert!(memory("fat", "working_set").is_some_and(|bytes| (32e6..60e6).contains(&bytes)));
    let cpu = || {
        let series = format!("warren_container_cpu_seconds_total{}", of("busy", ""));
        world.agent_metrics().get(&series).expect("it is exported")
    };
    let before = cpu();
    assert!(before > 0.1, "{before}");
    // So does the leader's history.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dialer = Dialer::socket(world.path("w.sock")).expect("a path");
    until("the leader has the usage", || {
        let request = v1::ListServiceUsageRequest::default();
        let usage = runtime.block_on(async { HistoryClient::new(dialer.lazy()).list_service_usage(request).await });
        let services = usage.expect("it answers").into_inner().services;
        let of = |name: &str| services.iter().find(|service| service.name == name);
        ((0.1..0.6).contains(&of("busy")?.cpu_cores?) && (32e6..60e6).contains(&of("fat")?.memory_bytes?)).then_some(())
    });
    // The counter of a slot continues when its container is killed and replaced.
    let _ = world.warren(&["container", "kill", "busy-1"]).succeeded();
    until("it is replaced", || (Inside::all(&world, "busy").first()?.id != busy.id).then_some(()));
    let after = cpu();
    assert!(after >= before, "{after} after {before}");
    // The traffic of a container in the node's network is unknown.
    world.create("host", 1, &["--network", "host"], warren_tests::EXIT_ON_SIGTERM);
    let host = until("it is measured", || look(&world, &["host-1"]).pop());
    assert!(host["networkReceiveBytes"].is_null() && host["pids"].is_number(), "{host}");
    assert!(world.warren(&["container", "stats", "nobody", "--once"]).failed(3).contains("\"nobody\""));
    let refused = world.warren(&["container", "stats", "--interval", "1ms"]).failed(2);
    assert!(refused.contains("interval: must be between 100 ms and 1 h"), "{refused}");
}

/// Splits a line of a table into its cells.
fn cells(line: &str) -> Vec<&str> {
    line.split("   ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

#[test]
fn top_shows_durations_measured_in_the_kernel() {
    let world = World::with_warren("top");
    world.create("web", 2, &[], &dns_query_script(world.dns_port, true));
    let shown = until("starts and queries are counted", || {
        let shown = world.warren(&["top", "--once", "--interval", "200ms"]).succeeded();
        let node = cells(shown.lines().nth(1)?);
        (node[4].starts_with("2  ") && node[6].starts_with("2  ")).then_some(shown)
    });
    let lines: Vec<Vec<&str>> = shown.lines().map(cells).collect();
    let header = ["NODE", "CPU", "MEMORY", "CONTAINERS", "STARTS (ALL)", "STOPS", "DNS", "DNS FAILED"];
    assert_eq!(lines[0], header);
    let node = &lines[1];
    assert_eq!([node[0], node[3], node[5], node[7]], ["node-1", "2", "0", "0"], "{shown}");
    for timed in [node[4], node[6]] {
        let took = timed.trim_start_matches("2  ").trim_end_matches(" ms");
        let (median, slow) = took.split_once(" / ").expect("two figures");
        let [median, slow] = [median, slow].map(|ms| ms.parse::<f64>().expect("a number"));
        assert!(0.0 < median && median <= slow && slow < 10_000.0, "{timed}");
    }
    assert!(node[1].ends_with('%') && node[2].contains(" / "), "{shown}");
    let containers: Vec<_> = lines[4..].iter().map(|cells| (cells[1], cells[2])).collect();
    assert!(containers.contains(&("web-1", "node-1")) && containers.contains(&("web-2", "node-1")), "{shown}");

    // On a terminal `top` runs until `q` is pressed, then restores the screen.
    let mut command = world.warren_command();
    command.args(["top", "--interval", "200ms"]);
    let mut terminal = Terminal::start(&mut command, 24, 200);
    terminal.until("\x1b[?1049h");
    terminal.until("STARTS (LAST MINUTE)");
    let _ = world.warren(&["service", "scale", "web", "3", "--wait"]).succeeded();
    terminal.until("web-3");
    terminal.type_in("q");
    terminal.until("\x1b[?1049l");
    assert!(terminal.ended().success());
}

/// Starts a client that follows a log, and stops it with SIGSTOP.
fn stopped_reader(world: &World) -> Child {
    let mut reader = world
        .warren_command()
        .args(["service", "logs", "--follow", "flood"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("warren");
    let mut some = [0; 100];
    reader.stdout.as_mut().expect("a pipe").read_exact(&mut some).expect("readable");
    kill_process(Pid::from_child(&reader), Signal::STOP).expect("it runs");
    reader
}

#[test]
fn stalled_log_clients_block_no_others() {
    let world = World::with_warren("stalled");
    world.create("flood", 1, &[], "trap 'exit 0' TERM; while :; do yes 0123456789012345678901234567890123456789; done");
    let mut readers: Vec<_> = (0..3).map(|_| stopped_reader(&world)).collect();
    // Waits long enough for all buffers to fill up, and for a node without heartbeats to be down.
    world.wait_for_reports(6);
    let nodes = world.warren(&["node", "ls"]).succeeded();
    let other =
        ["service", "create", "other", "--image", image_name(), "--wait", "--timeout", "60", "--", "sleep", "1000"];
    let created = world.warren(&other);
    for reader in &mut readers {
        reader.kill().expect("a child");
        reader.wait().expect("a child");
    }
    assert!(nodes.lines().nth(1).is_some_and(|line| line.contains("ready")), "{nodes}");
    assert_eq!(created.code, 0, "{}", created.stderr);
}
