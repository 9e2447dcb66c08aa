//! Benchmark of what idle agents cost the leader of three managers.

use crate::{
    measuring::resident_mib,
    report::{Report, Table, mib},
    section::Section,
    simulated::{
        IDLE,
        fleet::{Fleet, process_id},
    },
};

pub(crate) const SECTION: Section =
    Section { name: "agents", measure, programs: &[], keys: &["agents"], headline: None };

const AGENTS: usize = 2000;

fn measure() -> Report {
    let fleet = Fleet::start("bench-idle");
    fleet.join(AGENTS, None);
    fleet.settle();

    let before = fleet.last_log_index();
    let [leader, followers] = fleet.core_percent(IDLE);
    let entries = fleet.last_log_index() - before;

    let mut table = Table::new("agents", &format!("{AGENTS} idle agents"), &["result"]);
    table.row(&format!("Raft log entries in {} s", IDLE.as_secs()), [entries.to_string()]);
    table.row("CPU of the leader", [format!("{leader:.1} % of a core")]);
    table.row("CPU of both followers together", [format!("{followers:.1} % of a core")]);
    table.row("nodes that are ready afterwards", [fleet.ready_nodes().to_string()]);
    table.row("memory of the leader", [mib(resident_mib(process_id(fleet.leader())))]);
    Report::new([table])
}
