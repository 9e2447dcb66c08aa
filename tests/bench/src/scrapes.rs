//! Benchmark of scrapes of a manager that exports the series of many simulated agents.

use std::sync::Arc;

use warren_pki::Dialer;
use warren_tests::{World, until_within};

use crate::{
    measuring::{PROTOBUF, processor_time, resident_mib, scrape},
    report::{Report, Table, mib},
    section::Section,
    simulated::{MAX_WAIT, agent::Agent, named_runtime, series},
};

pub(crate) const SECTION: Section =
    Section { name: "scrapes", measure, programs: &[], keys: &["scrapes"], headline: None };

const NODES: usize = 1000;
/// Services with containers on each node.
const WORKLOADS: usize = 20;
const SCRAPES: u32 = 5;

fn busy_agent(number: usize) -> Agent {
    let mut agent = Agent::new(number, Arc::default());
    for workload in 0..WORKLOADS {
        let service = format!("service-{workload}");
        agent.series.extend(series::lifecycle(&service));
        agent.series.extend(series::dns(&service));
    }
    agent
}

fn measure() -> Report {
    let mut world = World::empty("bench-scrapes");
    world.start_manager();
    let agents = named_runtime("agents");
    agents.block_on(async {
        let channels: Vec<_> = (0..50).map(|_| Dialer::socket(world.path("w.sock")).expect("a path").lazy()).collect();
        for (number, channel) in (0..NODES).zip(channels.into_iter().cycle()) {
            tokio::spawn(async move { busy_agent(number).run_session(channel).await });
        }
    });
    let manager = world.manager.as_ref().expect("it runs").id();
    let last = format!("service=\"service-{}\",transport", WORKLOADS - 1);
    until_within(MAX_WAIT, "the manager has all series", || {
        let (body, _) = scrape(world.manager_port, "text/plain", "identity");
        (String::from_utf8_lossy(&body).matches(&last).count() == NODES).then_some(())
    });

    let title = format!("a scrape, mean of {SCRAPES}");
    let mut table = Table::new("scrapes", &title, &["CPU time", "size", "memory of the manager afterwards"]);
    for (format, accept) in [("protobuf", PROTOBUF), ("text", "text/plain")] {
        for (compression, encoding) in [("uncompressed", "identity"), ("with gzip", "gzip")] {
            let before = processor_time(manager);
            let size = (0..SCRAPES).map(|_| scrape(world.manager_port, accept, encoding).0.len()).max().unwrap_or(0);
            let used = (processor_time(manager) - before) / 1e6 / f64::from(SCRAPES);

            let cells = [format!("{used:.2} s"), format!("{:.1} MB", size as f64 / 1e6), mib(resident_mib(manager))];
            table.row(&format!("{format}, {compression}"), cells);
        }
    }
    agents.shutdown_background();
    Report::new([table])
}
