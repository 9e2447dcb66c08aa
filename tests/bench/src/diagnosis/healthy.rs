//! Counts the incidents of each application in half an hour in which nothing is wrong.

use std::{
    thread,
    time::{Duration, Instant, SystemTime},
};

use serde::Deserialize;
use warren_proto::v1;

use super::application::{self, RunningApplication};
use crate::report::{Report, Table};

const LENGTH: Duration = Duration::from_mins(30);

/// The file `healthy.toml` of an application. Its scripts have the commands of `tools.sh`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HealthyDay {
    /// Run once, with a new directory in `$SCRATCH`.
    prepare: String,
    /// Repeated until the time is up.
    #[serde(rename = "phase")]
    phases: Vec<Phase>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Phase {
    name: String,
    requests_per_second: u32,
    seconds: u64,
    /// Run at its start, with the number of the repetition in `$ROUND`.
    #[serde(default)]
    script: String,
}

pub(super) fn measure() -> Report {
    let mut table = Table::new("healthy", "30 minutes", &["requests", "failed", "incidents"]);
    for name in ["shop", "portal"].into_iter().filter(|name| super::is_selected(name)) {
        // On a thread of its own, which enters the network namespace of its machines.
        let counts = thread::spawn(|| spend_day(name)).join().expect("no panic");
        table.row(name, counts.map(|count| count.to_string()));
    }
    Report::new([table])
}

/// Returns the numbers of visits, failed visits and incidents. The evidence that remains is from the end of each phase.
fn spend_day(name: &'static str) -> [usize; 3] {
    let HealthyDay { prepare, phases } = application::read(name, "healthy.toml");
    let application = RunningApplication::open(name, phases[0].requests_per_second);
    let scratch = application.site.world.path("scratch");
    let _ = application.run(&format!("SCRATCH={}; mkdir $SCRATCH; {prepare}", scratch.display())).succeeded();

    let began = Instant::now();
    let unix_began = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() as i64;
    let mut end = began;
    for (round, phase) in (1..).flat_map(|round| phases.iter().map(move |phase| (round, phase))) {
        if end >= began + LENGTH {
            break;
        }
        application.visitors.set_rate(phase.requests_per_second);
        let _ = application.run(&format!("ROUND={round}; {}", phase.script)).succeeded();
        end += Duration::from_secs(phase.seconds);
        thread::sleep(end.saturating_duration_since(Instant::now()));
        application.save_evidence(&format!("healthy-{}", phase.name));
    }

    let list = |options| application.run(&format!("env -u WARREN_STACK warren incident ls {options}")).succeeded();
    eprintln!("{}", list(""));
    let mut incidents: Vec<v1::Incident> = serde_json::from_str(&list("--format json")).expect("a list");
    // An application may have had errors while it was installed.
    incidents.retain(|incident| incident.ended_at.is_none_or(|end| end.seconds >= unix_began));
    let visits = application.visitors.since(began);
    [visits.len(), visits.iter().filter(|visit| visit.has_failed).count(), incidents.len()]
}
