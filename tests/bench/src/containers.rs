//! Benchmark of creating and starting one container: Warren against containerd's own client, in turns on the same
//! containerd.

use std::process::Command;

use warren_proto::v1;
use warren_tests::{Cli as _, World, find, image_name, until};

use crate::{
    measuring::{SCRIPT, median, time_process},
    report::{Report, Table, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "containers",
    measure,
    programs: &["containerd", "runc"],
    keys: &["containers"],
    headline: Some("create one container, until it runs"),
};

const CONTAINERS: usize = 25;
/// The containerd namespace of `ctr`: the agent removes unknown containers from its own.
const NAMESPACE: &str = "bench";

/// The times of one of Warren's starts, in milliseconds.
struct Start {
    /// From the container's creation at the manager until it runs.
    running: f64,
    /// The part of that in the agent's calls to containerd.
    in_containerd: f64,
    /// The whole command.
    routable: f64,
}

fn measure() -> Report {
    let world = World::with_warren("bench");
    let _ = world.ctr_of(NAMESPACE, &["images", "import", &world.path("demo.tar").to_string_lossy()]).succeeded();

    let mut ctr_times = Vec::new();
    let mut starts = Vec::new();
    for number in 0..CONTAINERS {
        ctr_times.push(by_ctr(&world, &format!("ctr-{number}")));
        starts.push(by_warren(&world, &format!("warren-{number}")));
    }

    let median_of = |time: fn(&Start) -> f64| median(&mut Vec::from_iter(starts.iter().map(time)));
    let ctr = median(&mut ctr_times);
    let running = median_of(|start| start.running);
    let routable = median_of(|start| start.routable);

    let title = format!("one container, median of {CONTAINERS}");
    let mut table = Table::new("containers", &title, &["time", "ratio to `ctr`"]);
    table.row("`ctr run --detach`", [millis(ctr)]);
    table.row("Warren, until it runs", [millis(running), ratio(running, ctr)]);
    table.row("of that, the agent's calls to containerd", [millis(median_of(|start| start.in_containerd))]);
    table.row("Warren, until all nodes can route to it", [millis(routable), ratio(routable, ctr)]);
    Report::new([table]).with_headline(
        format!("{} without the CLI; {} with it, until all nodes route to it", millis(running), millis(routable)),
        format!("`ctr run`: {}", millis(ctr)),
    )
}

fn by_ctr(world: &World, id: &str) -> f64 {
    let mut command = Command::new(find("ctr"));
    command.arg("--address").arg(world.containerd_socket()).args(["--namespace", NAMESPACE]);
    let took = time_process(command.args(["run", "--detach", image_name(), id, "sh", "-c", SCRIPT]));

    let _ = world.ctr_of(NAMESPACE, &["tasks", "kill", "--signal", "SIGKILL", id]).succeeded();
    until("it has ended", || (world.ctr_of(NAMESPACE, &["tasks", "delete", id]).code == 0).then_some(()));
    let _ = world.ctr_of(NAMESPACE, &["containers", "delete", id]).succeeded();
    took
}

fn by_warren(world: &World, name: &str) -> Start {
    let mut command = world.warren_command();
    command.args(["service", "create", name, "--image", image_name(), "--wait", "--stable", "0"]);
    let routable = time_process(command.args(["--", "sh", "-c", SCRIPT]));

    let container = &world.containers(name)[0];
    let known: v1::Container = serde_json::from_value(container.clone()).expect("a container");
    let created = known.created_at.unwrap_or_default();
    let started = known.status.and_then(|status| status.started_at).unwrap_or_default();
    let running = (started.seconds - created.seconds) as f64 * 1e3 + f64::from(started.nanos - created.nanos) / 1e6;

    let nanos = |what: &str| container["status"]["runtime"][what].as_str().and_then(|text| text.parse::<f64>().ok());
    let in_containerd = (nanos("createNanos").unwrap_or(f64::NAN) + nanos("startNanos").unwrap_or(f64::NAN)) / 1e6;

    let _ = world.warren(&["service", "rm", name, "--wait"]).succeeded();
    Start { running, in_containerd, routable }
}
