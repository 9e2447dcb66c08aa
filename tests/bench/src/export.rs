//! Benchmark of what an agent exports: the series of a service, and the logs of containers.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use warren_tests::{Cli as _, Process, World, free_port, tool, until};

use crate::{
    measuring::{core_percent, processor_time, resident_mib},
    report::{Report, Table, count, mib, per_second},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "export",
    measure,
    programs: &["containerd"],
    keys: &["export-series", "export-logs"],
    headline: None,
};

const PERIOD: Duration = Duration::from_secs(20);
/// Writes up to 20,000 lines a second, of 120 bytes that compress as badly as any.
const CHATTY: &str =
    "head -c 1800000 /dev/urandom | base64 -w 120 >/tmp/lines; while :; do sleep 1 & cat /tmp/lines; wait; done";

fn measure() -> Report {
    let mut world = World::with_warren("export");
    Report::new([series(&mut world), logs(&mut world)])
}

fn series(world: &mut World) -> Table {
    world.run_typical_service();
    let mut table = Table::new("export-series", "a typical service", &["series", "with `_created`"]);
    for (label, options) in [("by default", &[][..]), ("`--metrics-lean`", &["--metrics-lean"])] {
        restart_agent(world, options);
        let all = world.typical_series();
        let samples = all.iter().filter(|series| !series.contains("_created{")).count();
        table.row(label, [samples, all.len()].map(|series| count(series as f64)));
    }
    table
}

fn logs(world: &mut World) -> Table {
    let address = format!("127.0.0.1:{}", free_port());
    let mut rotel = Command::new(tool("rotel/rotel/rotel-agent"));
    rotel.args(["start", "--exporter", "blackhole", "--otlp-grpc-endpoint", &address]);
    let collector = Process::start("collector", &mut rotel, world.directory.path());
    restart_agent(world, &["--otlp-endpoint", &format!("http://{address}"), "--otlp-container-logs"]);

    let mut table = Table::new("export-logs", "the agent", &["lines exported", "share of a core", "resident memory"]);
    table.row("with few lines", observe(world));
    world.create("chatty", 1, &[], CHATTY);
    until("its lines are exported", || (exported(world) > 40_000.0).then_some(()));
    table.row("with many", observe(world));
    collector.signal(Signal::STOP);
    table.row("while the collector hangs", observe(world));
    table
}

fn observe(world: &World) -> [String; 3] {
    let agent = world.agent.as_ref().expect("it runs").id();
    let began = Instant::now();
    let before = exported(world);
    let [percent] = core_percent(PERIOD, || [processor_time(agent)]);
    let rate = (exported(world) - before) / began.elapsed().as_secs_f64();
    [per_second(rate), format!("{percent:.1} %"), mib(resident_mib(agent))]
}

fn exported(world: &World) -> f64 {
    world.agent_metrics().sum("warren_otlp_log_lines_total", &["exported"])
}

fn restart_agent(world: &mut World, options: &[&str]) {
    world.agent.take().expect("it runs").kill();
    world.start_agent(&[options, &["--dns-ports=53"]].concat());
    world.wait_ready();
}
