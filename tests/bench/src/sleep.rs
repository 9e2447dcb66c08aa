//! Benchmark of sleeping services: how long their first client waits, and what many of them cost.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use warren_tests::{Cli as _, World, free_port, image_name, until};

use crate::{
    measuring::{core_percent, median, ms, processor_time, resident_mib, time_process},
    report::{Report, Table, mib, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "sleep",
    measure,
    programs: &["containerd", "runc"],
    keys: &["sleep-waking", "sleep-cost"],
    headline: None,
};

const ROUNDS: usize = 11;
/// Seconds from a container's start until it listens.
const DELAYS: [&str; 2] = ["0", "1.5"];
const SLEEPERS: usize = 200;
const IDLE: Duration = Duration::from_secs(30);

fn measure() -> Report {
    Report::new([waking(), cost()])
}

/// Creates a service that sleeps. Returns the milliseconds until all nodes route to it.
fn create(world: &World, name: &str, publish: &str, delay: &str) -> f64 {
    let mut command = world.warren_command();
    command.args(["service", "create", name, "--image", image_name(), "--wait", "--stable", "0", "--init"]);
    command.args(["--idle-after", "5s", "--publish", publish, "--", "sh", "-c"]);
    time_process(command.arg(format!("echo > /tmp/index.html; sleep {delay}; exec httpd -f -p 80 -h /tmp")))
}

fn wait_for_no_container(world: &World) {
    until("no container is left", || world.shims().is_empty().then_some(()));
}

fn first_response(port: u16, host: &str) -> f64 {
    let began = Instant::now();
    ureq::get(format!("http://127.0.0.1:{port}/")).header("host", host).call().expect("it responds");
    ms(began.elapsed())
}

fn waking() -> Table {
    let world = World::with_warren("bench-waking");
    let title = format!("a service that listens after, median of {ROUNDS}");
    let columns = ["start until routable", "first response: ingress", "ratio", "published port", "more than the start"];
    let mut table = Table::new("sleep-waking", &title, &columns);
    for (row, delay) in DELAYS.into_iter().enumerate() {
        let services = Vec::from_iter((0..ROUNDS).map(|round| (format!("web-{row}-{round}"), free_port())));
        let mut starts = Vec::new();
        for (name, port) in &services {
            starts.push(create(&world, name, &format!("{port}:80"), delay));
            let ingress = format!("ingress create {name} --host {name}.example --service {name} --port 80");
            let _ = world.warren_line(&ingress).succeeded();
        }

        let [ingress, published] = [Some(80), None].map(|ingress_port| {
            wait_for_no_container(&world);
            let ask = |(name, port): &(String, u16)| {
                first_response(ingress_port.unwrap_or(*port), &format!("{name}.example"))
            };
            median(&mut Vec::from_iter(services.iter().map(ask)))
        });
        let start = median(&mut starts);
        let cells =
            [millis(start), millis(ingress), ratio(ingress, start), millis(published), millis(published - start)];
        table.row(&format!("{delay} s"), cells);
    }
    table
}

fn cost() -> Table {
    let columns = ["shims", "Raft entries", "manager's memory", "agent's memory", "CPU of both"];
    let mut table = Table::new("sleep-cost", &format!("idle for {} s", IDLE.as_secs()), &columns);
    let world = World::with_warren("bench-sleepers");
    create(&world, "first", "target=80", "0");
    table.row("1 asleep", at_rest(&world));
    for number in 0..SLEEPERS {
        create(&world, &format!("web-{number}"), "target=80", "0");
    }
    table.row(&format!("{SLEEPERS} more"), at_rest(&world));
    drop(world);

    let world = World::with_warren("bench-stopped");
    for name in (0..=SLEEPERS).map(|number| format!("web-{number}")) {
        world.create(&name, 1, &["--stable", "0", "--init", "--publish", "target=80"], "exec httpd -f");
        let _ = world.warren(&["service", "scale", &name, "0"]).succeeded();
    }
    table.row("as many without `autoscale`, scaled to 0", at_rest(&world));
    table
}

/// Measures a cluster once it has no containers.
fn at_rest(world: &World) -> impl Iterator<Item = String> + use<> {
    wait_for_no_container(world);
    // The last reports of the containers are written, and the allocator returns what it has kept.
    sleep(IDLE);

    let daemons = [&world.manager, &world.agent].map(|process| process.as_ref().expect("it runs").id());
    let index = || world.manager_metrics().sum("warren_raft_log_index", &[]);
    let [manager, agent] = daemons.map(|pid| mib(resident_mib(pid)));
    let before = index();
    let cpu: f64 = core_percent(IDLE, || daemons.map(processor_time)).iter().sum();
    let counts = [world.shims().len() as f64, index() - before].map(|count| count.to_string());
    counts.into_iter().chain([manager, agent, format!("{cpu:.1} %")])
}
