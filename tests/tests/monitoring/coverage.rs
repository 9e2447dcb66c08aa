//! Checks that a cluster exports exactly the metrics of the table after each of its operations has run once.

use std::{collections::BTreeSet, fs};

use warren_telemetry::table::{Emitter, Kind, METRICS, Metric, find};
use warren_tests::{Cli as _, World, dns_query_script, image_name, run, until};

use crate::scaling::wait_asleep;

/// Whether a metric has no sample in a cluster of one manager on this machine.
fn is_absent(metric: &str) -> bool {
    match metric {
        // They need other managers, and observe mode.
        "warren_raft_replication_lag_entries" | "warren_dns_forwarded_failures_total" => true,
        "warren_workload_containers" => true,
        // They begin with the first lost ping, and with the first error of a database.
        "warren_network_pings_total" | "warren_tcp_request_errors_total" => true,
        "warren_container_pressure_seconds_total" => fs::read("/proc/pressure/cpu").is_err(),
        _ => false,
    }
}

/// Makes the processes log when they export a metric as zero because nothing has emitted it.
const LOG: &str = "info,warren_telemetry=trace";

#[test]
fn exactly_the_documented_metrics_are_exported() {
    let mut world = World::with_containerd("coverage");
    // The processes log when they export a metric as zero because nothing emits it, or drop one that is not in the
    // table `METRICS`.
    let mut manager = world.manager_command();
    // No ACME server answers.
    manager.args(["--log", LOG, "--metrics-routes", "--acme-directory", "https://127.0.0.1:9/directory"]);
    world.start_manager_as(manager);
    world.start_agent(&["--log", LOG, "--metrics-routes"]);
    world.wait_ready();
    // DNS queries from containers, which time out; a service that is created, scaled and removed; one that cannot be
    // scheduled.
    let script = dns_query_script(world.dns_port, false);
    world.create("web", 2, &[], &script);
    let _ = world.warren(&["service", "scale", "web", "1", "--wait"]).succeeded();
    let _ = world.warren(&["service", "update", "web", "--env", "A=b"]).succeeded();
    let _ = world.warren(&["service", "rollback", "web", "--wait"]).succeeded();
    world.create("sleepy", 1, &["--idle-after", "5s", "--init", "--publish", "8080:80"], "exec httpd -f -p 80");
    let huge = ["service", "create", "huge", "--image", image_name(), "--reserve-cpu", "1000"];
    let _ = world.warren(&huge).succeeded();
    let crash = ["service", "create", "crash", "--image", image_name(), "--restart-delay", "10ms", "--", "false"];
    let _ = world.warren(&crash).succeeded();
    until("one was replaced", || {
        (world.manager_metrics().sum("warren_container_restarts_total", &[]) >= 1.0).then_some(())
    });
    // Not removed: its count of restarts would end with it.
    let _ = world.warren(&["service", "scale", "crash", "0"]).succeeded();
    let _ = world.warren(&["service", "rm", "web", "huge", "--wait"]).succeeded();
    // Enough log entries for a snapshot, then a second session of the agent.
    for i in 0..60 {
        let name = format!("filler-{i}");
        let _ = world.warren(&["service", "create", &name, "--image", "x", "--replicas", "0"]).succeeded();
        let _ = world.warren(&["service", "rm", &name]).succeeded();
    }
    until("a snapshot was built", || {
        (world.manager_metrics().sum("warren_raft_snapshots_total", &["operation=\"build\"", "result=\"success\""])
            >= 1.0)
            .then_some(())
    });
    let built = world.manager_metrics();
    assert!(built.sum("warren_raft_snapshot_size_bytes", &[]) > 0.0);
    world.agent.take().expect("it runs").kill();
    world.start_agent(&["--log", LOG, "--metrics-routes"]);
    world.wait_ready();
    let value = world.path("value");
    std::fs::write(&value, "secret").expect("writable");
    let _ = world.warren(&["secret", "create", "key", &value.display().to_string()]).succeeded();
    let _ = world.warren(&["volume", "create", "v"]).succeeded();
    world.create("http", 1, &["--publish", "name=http,target=80"], "exec httpd -f -p 80");
    world.create(
        "dns",
        1,
        &["--health", "exec:true", "--secret", "key", "--mount", "type=volume,source=v,target=/v"],
        &dns_query_script(world.dns_port, true),
    );
    // A look-up that the kernel answers, a request, and more work than a CPU limit allows.
    let client = "while :; do wget -q -O /dev/null http://http/; sleep 0.2; done";
    world.create("client", 1, &[], client);
    world.create("busy", 1, &["--limit-cpu", "0.1"], "while :; do :; done");
    for metric in
        ["warren_tcp_bytes_total", "warren_dns_name_failures_total", "warren_container_cpu_throttled_seconds_total"]
    {
        until(metric, || (world.manager_metrics().sum(metric, &[]) > 0.0).then_some(()));
    }
    let answers = || world.agent_metrics().sum("warren_dns_server_kernel_answers_total", &[]);
    until("the kernel has answered", || (answers() > 0.0).then_some(()));
    // An ingress with a certificate of its own and a mirror, and one that requests a certificate.
    let made = rcgen::generate_simple_self_signed(vec!["b.example".to_owned()]).expect("a certificate");
    fs::write(&value, made.cert.pem() + &made.signing_key.serialize_pem()).expect("writable");
    let _ = world.warren(&["secret", "create", "own", &value.display().to_string()]).succeeded();
    let paths = "[{serviceName: http, servicePort: 80, mirror: {service: http, port: 80}}]";
    let rules = format!("rules: [{{host: b.example, paths: {paths}}}]");
    let own = format!("metadata: {{name: own}}\nspec: {{{rules}, tls: {{secretName: own}}}}\n");
    let _ = world.apply(&format!("apiVersion: warren.io/v1\nkind: Ingress\n{own}"), &[]).succeeded();
    let site =
        ["ingress", "create", "site", "--host", "a.example", "--service", "http", "--port", "80", "--auto-issue"];
    let _ = world.warren(&site).succeeded();
    let _ = world.warren(&["ingress", "update", "site", "--label", "tier=front"]).succeeded();
    until("the ingress answers", || (run("curl", &["--silent", "http://127.0.0.1/"]).code == 0).then_some(()));
    // A request that a container answers, not the ingress itself.
    let https = ["--silent", "--insecure", "--resolve", "b.example:443:127.0.0.1", "--write-out", "%{http_code}"];
    until("a container answers", || {
        let answer = run("curl", &[&https[..], &["--output", "/dev/null", "https://b.example/"]].concat());
        (answer.code == 0 && answer.stdout != "503").then_some(())
    });
    let tcp = ["ingress", "create", "tcp", "--tcp-port", "81", "--service", "http", "--port", "80"];
    let _ = world.warren(&tcp).succeeded();
    until("the TCP port is open", || (run("curl", &["--silent", "http://127.0.0.1:81/"]).code == 0).then_some(()));
    let _ = world.warren_line("notifier create pulse --type heartbeat --url http://127.0.0.1:9/").succeeded();
    let _ = world.warren_line("notifier test pulse").failed(1);
    // Queries to the node's resolver: a service's name, and an external name, without an upstream server.
    for name in ["dns", "elsewhere.example"] {
        let _ = run("dig", &["@169.254.1.1", "+tries=1", "+timeout=5", name]);
    }

    wait_asleep(&world, "sleepy");
    let _ = run("curl", &["--silent", "http://127.0.0.1:8080/"]).succeeded();

    let of = |emitters: &[Emitter]| -> BTreeSet<String> {
        let metrics = METRICS.iter().filter(|metric| emitters.contains(&metric.emitter));
        metrics.map(|metric| metric.name.to_owned()).filter(|name| !is_absent(name)).collect()
    };
    let manager = of(&[Emitter::Manager, Emitter::Agent, Emitter::Both]);
    let agent = of(&[Emitter::Agent, Emitter::Node, Emitter::Usage, Emitter::Both]);
    // Some samples appear only after another scrape or telemetry snapshot.
    let missing = |wanted: &BTreeSet<String>, port: u16| -> Vec<String> {
        let (_, text) = world.get(port, "/metrics").expect("metrics");
        wanted.difference(&warren_tests::Metrics::parse(&text).names()).cloned().collect()
    };
    let mut last = Vec::new();
    let complete = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        until("every metric has a sample", || {
            last = missing(&manager, world.manager_port);
            last.extend(missing(&agent, world.agent_port));
            last.is_empty().then_some(())
        });
    }));
    assert!(complete.is_ok(), "without a sample: {last:?}");
    let processes = [
        (&world.manager, world.manager_port, of(&[Emitter::Manager, Emitter::Agent, Emitter::Both])),
        (&world.agent, world.agent_port, agent),
    ];
    for (process, port, known) in processes {
        let process = process.as_ref().expect("it runs");
        let said_before = process.log().len();
        let (_, text) = world.get(port, "/metrics").expect("metrics");
        let said = &process.log()[said_before..];
        assert!(!said.contains("shown as zero"), "nobody emits these:\n{said}");
        assert!(!process.log().contains("of an unregistered metric"), "{}", process.log());

        let metrics = warren_tests::Metrics::parse(&text);
        let emitted = metrics.names();
        let unknown: Vec<_> = emitted.difference(&known).collect();
        assert!(unknown.is_empty(), "not in the table: {unknown:?}");
        for sample in text.lines().filter(|line| !line.starts_with('#')) {
            let (metric, labels) = parse_sample(sample);
            // All is in the stack `default`.
            let expected: BTreeSet<&str> = metric.labels.iter().copied().filter(|label| *label != "stack").collect();
            assert_eq!(labels, expected, "{sample}");
        }
        // A metric that is registered but never recorded stays at zero.
        let idle: Vec<_> = emitted
            .iter()
            .filter(|name| {
                let histogram = find(name).is_some_and(|metric| metric.kind == Kind::Histogram);
                let series = if histogram { format!("{name}_count") } else { (*name).clone() };
                find(name).is_some_and(|metric| metric.kind != Kind::Gauge) && metrics.sum(&series, &[]) == 0.0
            })
            .filter(|name| !UNTRIGGERED.contains(&name.as_str()))
            .collect();
        assert!(idle.is_empty(), "nothing was counted in {idle:?}");
    }
}

/// Metrics that this test does not trigger; other tests do.
const UNTRIGGERED: [&str; 24] = [
    "warren_backups_total",
    "warren_container_listen_overflows_total",
    "warren_ingress_abandoned_requests_total",
    "warren_container_oom_kills_total",
    "warren_container_preempted_seconds_total",
    "warren_container_runqueue_delay_seconds",
    "warren_dns_search_misses_total",
    "warren_tcp_retransmits_total",
    "warren_ingress_retries_total",
    "warren_workload_overflows_total",
    "warren_ingress_spans_lost_total",
    "warren_network_repairs_total",
    "warren_container_out_of_memory_total",
    "warren_log_lines_lost_total",
    "warren_otlp_log_lines_total",
    "warren_container_sigterm_ignored_total",
    "warren_container_start_failures_total",
    "warren_container_stop_escalations_total",
    "warren_dns_retransmits_total",
    "warren_dns_unmatched_responses_total",
    "warren_probe_events_lost_total",
    // There is no OTLP export here, and the kernel's BPF statistics are off.
    "warren_probe_run_seconds_total",
    "warren_otlp_exports_total",
    "warren_probe_runs_total",
];

/// Splits a sample into its metric and the names of its labels.
fn parse_sample(sample: &str) -> (&'static Metric, BTreeSet<&str>) {
    let (series, _) = sample.rsplit_once(' ').expect("a sample");
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
    let metric = find(name).or_else(|| family.and_then(find)).unwrap_or_else(|| panic!("{sample}"));
    // No label value in this test contains a quote or a comma.
    let names = labels.trim_end_matches('}').split(',').filter_map(|label| label.split_once('='));
    (metric, names.map(|(name, _)| name).filter(|name| *name != "le").collect())
}
