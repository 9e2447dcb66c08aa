//! Benchmark of `warren apply` with many services, at three manager processes without nodes.

use std::{fs, time::Instant};

use warren_proto::v1;
use warren_tests::{
    Cli as _, World,
    cluster::{self, Manager},
    until,
};

use crate::{
    measuring::median,
    report::{Report, Table},
    section::Section,
};

pub(crate) const SECTION: Section = Section { name: "apply", measure, programs: &[], keys: &["apply"], headline: None };

const SERVICES: usize = 1000;
const ROUNDS: usize = 5;

fn manifests(version: u32) -> String {
    let manifest = |number: usize| {
        format!(
            "---\napiVersion: warren.io/v1\nkind: Service\nmetadata:\n  name: s{number}\nspec:\n  image: demo\n  \
             pullPolicy: Never\n  ports:\n    - containerPort: 80\n  env:\n    VERSION: \"{version}\"\n"
        )
    };
    (0..SERVICES).map(manifest).collect()
}

/// Waits until the leader has nothing left to do for the services: each has a container, which waits for a node.
fn settle(leader: &Manager, stack: &str, revision: u64) {
    until("all containers are pending", || {
        let listed = leader.warren(&["stack", "ps", stack, "--format", "json"]).succeeded();
        let containers: Vec<v1::Container> = serde_json::from_str(&listed).expect("containers");
        let is_settled = |it: &v1::Container| {
            it.revision == revision && it.status.as_ref().is_some_and(|it| it.state() == v1::ContainerState::Pending)
        };
        (containers.len() == SERVICES && containers.iter().all(is_settled)).then_some(())
    });
}

fn measure() -> Report {
    let world = World::empty("bench-apply");
    // With the default interval of snapshots, not that of the tests.
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(&["--snapshot-after", "5000"]));
    let _ = cluster::found(&mut managers);
    let leader = &managers[cluster::leader(&managers)];
    let file = world.path("services.yaml");
    let apply = |stack: &str, version: u32| {
        fs::write(&file, manifests(version)).expect("writable");
        let began = Instant::now();
        let _ = leader.warren(&["apply", "--stack", stack, "--file", &file.to_string_lossy()]).succeeded();
        let took = began.elapsed().as_secs_f64();
        settle(leader, stack, version.into());
        took
    };
    let (mut created, mut unchanged, mut updated, mut entries) = (Vec::new(), Vec::new(), Vec::new(), 0);
    for round in 0..ROUNDS {
        let stack = format!("round-{round}");
        created.push(apply(&stack, 1));
        let before = leader.applied().expect("it answers");
        unchanged.push(apply(&stack, 1));
        entries += leader.applied().expect("it answers") - before;
        updated.push(apply(&stack, 2));
        let _ = leader.warren(&["stack", "rm", &stack, "--wait"]).succeeded();
    }
    let began = Instant::now();
    for number in 0..SERVICES {
        let name = format!("s{number}");
        let _ = leader.warren(&["service", "create", &name, "--image", "demo", "--pull", "never"]).succeeded();
    }
    let one_by_one = began.elapsed().as_secs_f64();
    let [created, unchanged, updated] = [created, unchanged, updated].map(|mut samples| median(&mut samples));

    let title = format!("{SERVICES} services, median of {ROUNDS}");
    let mut table = Table::new("apply", &title, &["result"]);
    table.row("`warren apply` creates them", [format!("{created:.2} s")]);
    table.row("`warren apply` updates them", [format!("{updated:.2} s")]);
    table.row("`warren apply` finds them unchanged", [format!("{unchanged:.2} s, {entries} log entries")]);
    table.row("`warren service create`, one by one (one run)", [format!("{one_by_one:.1} s")]);
    Report::new([table])
}
