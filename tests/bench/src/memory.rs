//! Benchmark of the memory of an idle manager, and of an idle agent with three containers.

use std::time::Duration;

use warren_tests::{Cli as _, World};

use crate::{
    measuring::{SCRIPT, resident_mib},
    report::{Report, Table, mib},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "memory",
    measure,
    programs: &["containerd"],
    keys: &["memory"],
    headline: Some("memory of an idle manager; of an idle agent"),
};

const IDLE: Duration = Duration::from_secs(10);

fn measure() -> Report {
    let world = World::with_warren("memory");
    world.create("web", 3, &[], SCRIPT);
    std::thread::sleep(IDLE);
    let manager = resident_mib(world.manager.as_ref().expect("it runs").id());
    let agent = resident_mib(world.agent.as_ref().expect("it runs").id());

    let mut table = Table::new("memory", &format!("idle for {} s", IDLE.as_secs()), &["resident memory"]);
    table.row("manager", [mib(manager)]);
    table.row("agent with three containers", [mib(agent)]);
    Report::new([table]).with_headline(format!("{}; {}", mib(manager), mib(agent)), String::new())
}
