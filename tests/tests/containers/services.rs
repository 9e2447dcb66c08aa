//! Services from `warren service create` to a query of Prometheus.

use std::{process::Command, time::Duration};

use serde_json::Value;
use warren_proto::v1::Timing;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Prometheus, Watch, World, find, until, until_within};

/// Reads a duration in nanoseconds, measured `by` the kernel or the runtime, from a container's status.
fn nanos(container: &Value, by: &str, what: &str) -> f64 {
    // 64-bit integers are strings in protobuf's JSON.
    container["status"][by][what].as_str().and_then(|text| text.parse().ok()).unwrap_or(0.0)
}

fn state(container: &Value) -> &str {
    container["status"]["state"].as_str().unwrap_or("")
}

/// How much longer the runtime's durations are than the kernel's, in milliseconds: minimum, median and maximum.
fn excess(timings: &[(u64, u64)]) -> [f64; 3] {
    let mut excess: Vec<f64> = timings
        .iter()
        .map(|(kernel, runtime)| {
            assert!(*kernel > 0 && *runtime > 0, "not timed: {timings:?}");
            (*runtime as f64 - *kernel as f64) / 1e6
        })
        .collect();
    excess.sort_by(f64::total_cmp);
    [excess[0], excess[excess.len() / 2], excess[excess.len() - 1]]
}

#[test]
fn ten_containers_are_timed_and_scraped_by_prometheus() {
    let world = World::with_warren("ten");
    // The watch keeps the last status of each container, whose record is deleted with its service.
    let watch = Watch::start(&world.path("w.sock"));
    let names: Vec<String> = (0..10).map(|i| format!("web-{i}")).collect();
    // One after the other, so that containers do not delay each other.
    for name in &names {
        world.create(name, 1, &[], EXIT_ON_SIGTERM);
    }
    for name in &names {
        let _ = world.warren(&["service", "rm", name, "--wait"]).succeeded();
    }
    let timings = until("all timings are known", || {
        let timings: Vec<_> = watch
            .seen()
            .into_values()
            .map(|container| container.status.unwrap_or_default())
            .map(|status| (status.kernel.unwrap_or_default(), status.runtime.unwrap_or_default()))
            .collect();
        let complete = timings.iter().filter(|(k, r)| k.stop_nanos > 0 && r.stop_nanos > 0).count() == 10;
        complete.then_some(timings)
    });
    let of = |nanos: fn(&Timing) -> u64| excess(&timings.iter().map(|(k, r)| (nanos(k), nanos(r))).collect::<Vec<_>>());
    // The runtime's duration is that of the call, which the kernel's lies within. Measured differences: 71 ms for
    // create, in which containerd's shim starts before `runc create` is executed; 28 ms for stop, before the signal is
    // sent; almost none for start, where the command is executed between 8.9 ms before and 1.3 ms after the call
    // returns. The limits apply to medians and leave room for a slow machine; a single container may have to wait for a
    // CPU. They are relative to `runc create`, which took 60 ms.
    let mut creates: Vec<_> = timings.iter().map(|(kernel, _)| kernel.create_nanos as f64 / 1e6).collect();
    creates.sort_by(f64::total_cmp);
    let slowness = (creates[creates.len() / 2] / 60.0).max(1.0);
    let [least, median, most] = of(|timing| timing.create_nanos);
    println!("create: the runtime's call takes {least:.1}, {median:.1}, {most:.1} ms longer");
    assert!(least > 0.0 && median < 150.0 * slowness, "create: {least} {median} {most}, {slowness}");
    // No lower limit for a single start: its command may have to wait for a CPU after the call has returned.
    let [least, median, most] = of(|timing| timing.start_nanos);
    println!("start: {least:.1}, {median:.1}, {most:.1} ms");
    let is_usual = (-2.0 * slowness..20.0 * slowness).contains(&median);
    assert!(is_usual, "start: {least} {median} {most}, {slowness}");
    let [least, median, most] = of(|timing| timing.stop_nanos);
    println!("stop: {least:.1}, {median:.1}, {most:.1} ms");
    assert!(least > 0.0 && median < 80.0 * slowness, "stop: {least} {median} {most}, {slowness}");

    let stopped = until("all have stopped", || {
        let metrics = world.manager_metrics();
        (metrics.sum("warren_container_stop_duration_seconds_count", &[]) == 10.0).then_some(metrics)
    });
    assert_eq!(stopped.sum("warren_container_exits_total", &["reason=\"completed\""]), 10.0);
    for native in [false, true] {
        let directory = world.path(if native { "native" } else { "classic" });
        std::fs::create_dir(&directory).expect("writable");
        let prometheus = Prometheus::scraping(world.manager_port, &directory, native);
        for metric in ["create", "start", "stop"] {
            let name = format!("warren_container_{metric}_duration_seconds");
            let selector = "{node=\"node-1\",source=\"kernel\"}";
            // Each service has its own series.
            let count = if native {
                format!("histogram_count(sum({name}{selector}))")
            } else {
                format!("sum({name}_count{selector})")
            };
            let counted = until("Prometheus has it", || prometheus.query(&count));
            assert_eq!(counted, 10.0, "{count}");
            let quantile = if native {
                format!("histogram_quantile(0.5, sum({name}{selector}))")
            } else {
                format!("histogram_quantile(0.5, sum by (le) ({name}_bucket{selector}))")
            };
            let median = prometheus.query(&quantile).expect("a quantile");
            assert!(median > 0.0001 && median < 10.0, "{quantile} = {median}");
        }
    }
    until("nothing is left", || world.leftovers().is_empty().then_some(()));
}

#[test]
fn native_histograms_can_be_switched_off() {
    let mut world = World::with_containerd("classic");
    let settings = world.path("settings");
    std::fs::create_dir(&settings).expect("writable");
    std::fs::write(settings.join("manager.toml"), "[metrics]\nnative_histograms = \"off\"\n").expect("writable");
    let mut manager = world.manager_command();
    manager.env("WARREN_CONFIG_DIR", &settings);
    world.start_manager_as(manager);
    world.start_agent(&[]);
    world.wait_ready();
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    // With native histograms enabled, Prometheus drops the classic series of a histogram that has both.
    let prometheus = Prometheus::scraping(world.manager_port, &world.path("settings"), true);
    let selector = "warren_container_create_duration_seconds_count{source=\"kernel\"}";
    until("the classic series is there", || (prometheus.query(selector) == Some(1.0)).then_some(()));
    let prometheus = Prometheus::scraping(world.agent_port, &world.directory.path().join("agent"), true);
    assert_eq!(prometheus.query("histogram_count(warren_container_create_duration_seconds)"), Some(1.0));
    assert_eq!(prometheus.query(selector), None);
}

#[test]
fn promtool_accepts_all_metrics_except_six_gauges() {
    let world = World::with_warren("promtool");
    for port in [world.manager_port, world.agent_port] {
        let (_, text) = world.get(port, "/metrics").expect("metrics");
        let file = world.path("metrics.txt");
        std::fs::write(&file, text).expect("writable");
        let mut command = Command::new(find("promtool"));
        command.args(["check", "metrics"]).stdin(std::fs::File::open(&file).expect("readable"));
        let output = World::run(&mut command);
        let allowed = [
            "warren_nodes_total",
            "warren_services_total",
            "warren_containers_total",
            "warren_secrets_total",
            "warren_volumes_total",
            "warren_raft_peers_total",
        ];
        for line in output.stderr.lines().chain(output.stdout.lines()) {
            let expected = format!(
                "{} non-counter metrics should not have \"_total\" suffix",
                line.split(' ').next().unwrap_or("")
            );
            assert!(allowed.iter().any(|name| line.starts_with(name)) && line == expected, "promtool says: {line}");
        }
    }
}

#[test]
fn container_exit_reasons_are_distinguished() {
    let world = World::with_warren("endings");
    let once = ["--restart", "never"];

    // Without a handler for SIGTERM, the kernel drops this signal to a container's first process, and SIGKILL follows.
    world.create("deaf", 1, &["--stop-timeout", "1"], "while :; do sleep 0.05; done");
    let _ = world.warren(&["service", "scale", "deaf", "0"]).succeeded();
    let stopped = until("it has stopped", || {
        let metrics = world.agent_metrics();
        (metrics.sum("warren_container_stop_duration_seconds_count", &[]) == 1.0).then_some(metrics)
    });
    let took = stopped.sum("warren_container_stop_duration_seconds_sum", &[]);
    // Without the option, the timeout is ten seconds.
    assert!((1.0..9.0).contains(&took), "{took} s");

    // Exceeds its memory limit.
    let hungry = ["--restart", "never", "--limit-memory", "16M"];
    let mut arguments = vec!["service", "create", "hungry", "--image", warren_tests::image_name()];
    arguments.extend(hungry);
    arguments.extend(["--", "sh", "-c", "x=a; while :; do x=$x$x; done"]);
    let _ = world.warren(&arguments).succeeded();
    let killed = world.container_when("hungry", "the OOM killer took it", |c| {
        state(c) == "CONTAINER_STATE_FAILED" && c["status"]["oomKilled"] == Value::Bool(true)
    });
    assert_eq!(killed["status"]["exitCode"], 137);
    until("it is counted for its service", || {
        let count = |service: &str| {
            world.manager_metrics().get(&format!("warren_container_out_of_memory_total{{service=\"{service}\"}}"))
        };
        // Services without an OOM kill report 0, so that the first kill is visible as an increase.
        (count("hungry") == Some(1.0) && count("deaf") == Some(0.0)).then_some(())
    });
    // An OOM kill of a child process that the container survives does not count as the container's own.
    let script = "trap '' TERM; sh -c 'x=a; while :; do x=$x$x; done'; echo survived; while :; do sleep 0.05; done";
    let mut arguments =
        vec!["service", "create", "survivor", "--image", warren_tests::image_name(), "--stop-timeout", "1"];
    arguments.extend(["--limit-memory", "16M", "--", "sh", "-c", script]);
    let _ = world.warren(&arguments).succeeded();
    until("its child was killed", || {
        world.warren(&["service", "logs", "survivor"]).stdout.contains("survived").then_some(())
    });
    let survivor = world.container_when("survivor", "it runs", |c| state(c) == "CONTAINER_STATE_RUNNING");
    assert!(survivor["status"]["oomKilled"] != Value::Bool(true), "{survivor}");
    let watch = Watch::start(&world.path("w.sock"));
    let _ = world.warren(&["service", "rm", "survivor", "--wait"]).succeeded();
    // Its status and its events report the stop, not the earlier OOM kill.
    let id = survivor["id"].as_str().expect("an id");
    let end = watch.seen()[id].status.clone().expect("a status");
    assert_eq!((end.exit_code, end.oom_killed), (Some(137), false), "{end:?}");
    let events = world.warren(&["events", "--tail", "100"]).succeeded();
    let of_it: Vec<_> = events.lines().filter(|line| line.contains("survivor-1")).collect();
    assert!(of_it.len() > 1 && of_it.iter().all(|line| !line.contains("memory")), "{events}");

    // A program that does not exist.
    let mut arguments = vec!["service", "create", "lost", "--image", warren_tests::image_name()];
    arguments.extend(once);
    arguments.extend(["--", "/no/such/program"]);
    let _ = world.warren(&arguments).succeeded();
    let lost = world.container_when("lost", "its create failed", |c| state(c) == "CONTAINER_STATE_FAILED");
    assert!(lost["status"]["message"].as_str().is_some_and(|m| m.contains("/no/such/program")), "{lost}");

    // A program that exits immediately.
    let mut arguments = vec!["service", "create", "brief", "--image", warren_tests::image_name()];
    arguments.extend(once);
    arguments.extend(["--", "true"]);
    let _ = world.warren(&arguments).succeeded();
    let brief = world.container_when("brief", "it is complete", |c| {
        state(c) == "CONTAINER_STATE_COMPLETE" && nanos(c, "kernel", "startNanos") > 0.0
    });
    assert_eq!(brief["status"]["exitCode"], 0);

    let metrics = until("the agent's counts have arrived", || {
        let metrics = world.manager_metrics();
        (metrics.sum("warren_container_exits_total", &[]) == 4.0).then_some(metrics)
    });
    for (metric, labels, count) in [
        ("warren_container_exits_total", "reason=\"killed\"", 2.0),
        ("warren_container_exits_total", "reason=\"oom\"", 1.0),
        ("warren_container_exits_total", "reason=\"completed\"", 1.0),
        ("warren_container_start_failures_total", "reason=\"create\"", 1.0),
        ("warren_container_start_failures_total", "reason=\"start\"", 0.0),
        ("warren_container_sigterm_ignored_total", "node=\"node-1\"", 2.0),
        ("warren_container_stop_escalations_total", "node=\"node-1\"", 2.0),
        ("warren_container_create_duration_seconds_count", "source=\"kernel\"", 4.0),
        ("warren_container_start_duration_seconds_count", "source=\"kernel\"", 4.0),
    ] {
        assert_eq!(metrics.sum(metric, &[labels]), count, "{metric}{{{labels}}}");
    }
}

#[test]
fn exec_is_not_counted_as_start_or_exit() {
    let world = World::with_warren("exec");
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let (id, _) = world.tasks().pop().expect("a task");
    for i in 0..3 {
        let exec = world.ctr(&["tasks", "exec", "--exec-id", &format!("e{i}"), &id, "sh", "-c", "exit 4"]);
        assert_eq!(exec.code, 4, "{}", exec.stderr);
    }
    let metrics = world.agent_metrics();
    assert_eq!(metrics.sum("warren_container_start_duration_seconds_count", &[]), 1.0);
    assert_eq!(metrics.sum("warren_container_exits_total", &[]), 0.0);
    let containers = world.containers("web");
    assert_eq!(containers.len(), 1);
    assert_eq!(state(&containers[0]), "CONTAINER_STATE_RUNNING");
}

#[test]
fn twelve_containers_starting_at_once_are_all_attributed() {
    let world = World::with_warren("twelve");
    world.create("many", 12, &[], EXIT_ON_SIGTERM);
    let containers = until("all are timed", || {
        let containers = world.containers("many");
        let timed = containers.iter().filter(|c| nanos(c, "kernel", "createNanos") > 0.0);
        (timed.count() == 12).then_some(containers)
    });
    let total: f64 = containers.iter().map(|c| nanos(c, "kernel", "createNanos")).sum();
    let metrics = world.agent_metrics();
    assert_eq!(metrics.sum("warren_container_create_duration_seconds_count", &[]), 12.0);
    assert_eq!(metrics.sum("warren_container_start_duration_seconds_count", &[]), 12.0);
    // The sum consists of the containers' own durations and nothing else.
    let sum = metrics.sum("warren_container_create_duration_seconds_sum", &[]);
    assert!((sum - total / 1e9).abs() < 1e-6, "{sum} s against {} s", total / 1e9);
}

#[test]
fn failing_containers_are_retried_with_backoff_until_max_attempts() {
    let world = World::with_warren("backoff");
    let options = ["--restart-delay", "100ms", "--restart-max-attempts", "3"];
    let mut arguments = vec!["service", "create", "crash", "--image", warren_tests::image_name()];
    arguments.extend(options);
    arguments.extend(["--", "sh", "-c", "exit 3"]);
    let _ = world.warren(&arguments).succeeded();
    until("it was replaced twice", || {
        (world.manager_metrics().sum("warren_container_restarts_total", &["service=\"crash\""]) == 2.0).then_some(())
    });
    // Three attempts, and no fourth: the next delay would have been 400 ms.
    until("the third has failed", || {
        let exits = world.manager_metrics().sum("warren_container_exits_total", &["reason=\"error\""]);
        (exits == 3.0).then_some(())
    });
    let last = world.container_when("crash", "the third is known to have failed", |container| {
        container["failures"] == 2 && container["status"]["state"] == "CONTAINER_STATE_FAILED"
    });
    assert_eq!(last["status"]["message"], "exited with code 3");
    assert!(last["nextTryAt"].is_null(), "{last}");
    assert_eq!(world.manager_metrics().sum("warren_container_restarts_total", &[]), 2.0);
}

#[test]
fn a_service_waits_for_resources_and_says_why() {
    let world = World::with_warren("waiting");
    let mut arguments =
        vec!["service", "create", "huge", "--image", warren_tests::image_name(), "--reserve-memory", "900G"];
    arguments.extend(["--wait", "--timeout", "2"]);
    let refused = world.warren(&arguments).failed(1);
    assert!(refused.contains("1 not enough memory left"), "{refused}");
    assert_eq!(world.manager_metrics().sum("warren_scheduling_pending", &[]), 1.0);
    assert_eq!(world.manager_metrics().sum("warren_scheduling_decisions_total", &["reason=\"memory\""]), 1.0);
}

#[test]
fn a_global_service_has_one_container_on_the_node() {
    let world = World::with_warren("global");
    let arguments = ["service", "create", "everywhere", "--image", warren_tests::image_name(), "--global", "--wait"];
    let _ = world.warren(&arguments).succeeded();
    assert_eq!(world.containers("everywhere").len(), 1);
    let refused = world.warren(&["service", "scale", "everywhere", "2"]).failed(2);
    assert!(refused.contains("global"), "{refused}");
}

#[test]
fn without_probes_durations_come_from_the_runtime() {
    let mut world = World::with_containerd("runtime");
    world.start_manager();
    world.start_agent(&["--no-probes"]);
    until("the agent is in session", || {
        let (_, body) = world.get(world.agent_port, "/ready")?;
        let report: Value = serde_json::from_str(&body).ok()?;
        let ok = |name: &str| report["checks"].as_array()?.iter().find(|check| check["name"] == name)?["ok"].as_bool();
        (ok("probes") == Some(true) && ok("manager") == Some(true) && ok("containerd") == Some(true)).then_some(())
    });
    let inspected = world.warren(&["node", "inspect", "node-1"]).succeeded();
    assert!(inspected.contains("runtime (eBPF probes are disabled with --no-probes)"), "{inspected}");
    // Without eBPF programs, readiness is determined from the kernel's socket tables.
    world.create("web", 2, &["--publish", "target=80"], &format!("httpd -p 80; {EXIT_ON_SIGTERM}"));
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    let metrics = until_within(Duration::from_secs(60), "the stops are counted", || {
        let metrics = world.manager_metrics();
        let count = metrics.sum("warren_container_stop_duration_seconds_count", &["source=\"runtime\""]);
        (count == 2.0).then_some(metrics)
    });
    for operation in ["create", "start"] {
        let name = format!("warren_container_{operation}_duration_seconds_count");
        assert_eq!(metrics.sum(&name, &["source=\"runtime\""]), 2.0, "{name}");
        assert_eq!(metrics.sum(&name, &["source=\"kernel\""]), 0.0, "{name}");
    }
    assert_eq!(metrics.sum("warren_probe_up", &[]), 0.0);
}
