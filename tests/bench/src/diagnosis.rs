//! Benchmarks of `warren why`: what it says of planted faults, and whether a healthy application has incidents.
//!
//! The *shop* is a program of our own, in which any fault can be planted exactly. The *portal* consists of unchanged
//! applications, whose faults come about as they do in real life.

mod application;
mod faults;
mod healthy;
mod visitors;

use std::{
    env, thread,
    time::{Duration, Instant, SystemTime},
};

use serde_json::Value;
use warren_proto::v1;

use self::{
    application::RunningApplication,
    faults::{Fault, FaultFile, Score},
    visitors::Visit,
};
use crate::{
    report::{Report, Table},
    section::Section,
};

const PROGRAMS: &[&str] = &["containerd", "nginx", "psql", "mariadbd", "redis-server", "restic"];
pub(crate) const SECTION: Section =
    Section { name: "diagnosis", measure, programs: PROGRAMS, keys: &["diagnosis"], headline: None };
pub(crate) const HEALTHY: Section =
    Section { name: "healthy", measure: healthy::measure, programs: PROGRAMS, keys: &["healthy"], headline: None };

/// From when the application works again until the next fault.
const PAUSE: Duration = Duration::from_secs(10);

/// Faults that are scored together.
struct Group {
    /// `WARREN_FAULTS` selects by prefixes of `GROUP/FAULT`.
    name: &'static str,
    application: &'static str,
    /// In the application's directory.
    file: &'static str,
    requests_per_second: u32,
    asked_after: Duration,
    /// Whether only its total is shown. Those who change the diagnosis do not read these faults, so their score is what
    /// users can expect.
    is_unseen: bool,
}

const SHOP: Group = Group {
    name: "shop",
    application: "shop",
    file: "faults.toml",
    requests_per_second: 8,
    asked_after: Duration::from_secs(20),
    is_unseen: false,
};
const QUIET_SHOP: Group =
    Group { name: "quiet", file: "quiet.toml", requests_per_second: 1, asked_after: Duration::from_secs(40), ..SHOP };
const PORTAL: Group = Group {
    name: "portal",
    application: "portal",
    file: "faults.toml",
    requests_per_second: 5,
    asked_after: Duration::from_secs(25),
    is_unseen: false,
};
const UNSEEN_PORTAL: Group = Group { name: "unseen", file: "unseen.toml", is_unseen: true, ..PORTAL };

/// The groups of one application follow each other in one run of it.
const RUNS: [[Group; 2]; 2] = [[SHOP, QUIET_SHOP], [PORTAL, UNSEEN_PORTAL]];

struct Answer {
    score: Score,
    /// Whether its share of failures, or else its time, is within 10 % of the clients' own. `None` if it has neither.
    is_accurate: Option<bool>,
}

fn measure() -> Report {
    let columns = ["faults", "cause", "culprit", "symptom", "nothing", "wrong", "figures within 10 %"];
    let mut table = Table::new("diagnosis", "group; requests a second; asked after", &columns);
    for groups in RUNS {
        // Each on a thread of its own, which enters the network namespace of its machines.
        let rows = thread::spawn(move || run(&groups)).join().expect("no panic");
        for (label, cells) in rows {
            table.row(&label, cells);
        }
    }
    Report::new([table])
}

/// Tries the selected faults of one application, and returns a row for each group that has any.
fn run(groups: &[Group]) -> Vec<(String, Vec<String>)> {
    let mut opened = None;
    let mut rows = Vec::new();
    for group in groups {
        let faults = selected_faults(group);
        if faults.is_empty() {
            continue;
        }
        let application =
            opened.get_or_insert_with(|| RunningApplication::open(group.application, group.requests_per_second));
        application.visitors.set_rate(group.requests_per_second);
        let answers = Vec::from_iter(faults.iter().map(|fault| try_fault(application, group, fault)));

        let label = format!("{}; {}; {} s", group.name, group.requests_per_second, group.asked_after.as_secs());
        rows.push((label, cells(&answers)));
    }
    rows
}

fn selected_faults(group: &Group) -> Vec<Fault> {
    let FaultFile { mut faults } = application::read(group.application, group.file);
    faults.retain(|fault| is_selected(&format!("{}/{}", group.name, fault.name)));
    faults
}

/// Whether `WARREN_FAULTS` is not set, or lists a prefix of a name.
fn is_selected(name: &str) -> bool {
    env::var("WARREN_FAULTS").unwrap_or_default().split(',').any(|prefix| name.starts_with(prefix))
}

fn cells(answers: &[Answer]) -> Vec<String> {
    let mut cells = vec![answers.len().to_string()];
    cells.extend(Score::ALL.map(|score| answers.iter().filter(|answer| answer.score == score).count().to_string()));
    let figures = Vec::from_iter(answers.iter().filter_map(|answer| answer.is_accurate));
    cells.push(format!("{} of {}", figures.iter().filter(|is_accurate| **is_accurate).count(), figures.len()));
    cells
}

/// Plants a fault, asks about the front, saves the evidence, and mends the fault.
fn try_fault(application: &RunningApplication, group: &Group, fault: &Fault) -> Answer {
    thread::sleep(PAUSE);
    // A bad release shows before its rollout ends.
    let planted = Instant::now();
    let _ = application.run(&fault.plant).succeeded();
    thread::sleep(group.asked_after);

    let mut visits = application.visitors.since(planted);
    let report = application.json("why front --findings");
    let text = application.run("warren why front --findings").succeeded();
    if !group.is_unseen {
        application.save_evidence(&fault.name);
    }
    let _ = application.run(&fault.mend).succeeded();

    let cause = &report["services"][0]["cause"];
    let first_lines = Vec::from_iter(text.lines().take_while(|line| !line.contains(" in the last "))).join("\n");
    let score = fault.score(cause, &first_lines);
    // A fault may take a while to show, and Warren's figures are since its onset.
    if let Ok(v1::RootCause { since: Some(onset), .. }) = serde_json::from_value(cause.clone()) {
        visits.retain(|visit| visit.ended >= SystemTime::UNIX_EPOCH + Duration::from_secs(onset.seconds as u64));
    }
    let seen = VisitorFigures::of(&visits);
    if group.is_unseen {
        eprintln!("--- an unseen fault; visitors: {seen:.3?}");
    } else {
        let source = fault.source.as_ref().map(|source| format!(" ({source})")).unwrap_or_default();
        eprintln!("--- {}{source}: {score:?}; visitors: {seen:.3?}\n{first_lines}", fault.name);
    }
    application.until_it_works();
    Answer { score, is_accurate: seen.agree_with(cause) }
}

/// What visitors have seen.
#[derive(Debug)]
struct VisitorFigures {
    failed_share: f64,
    mean_seconds: f64,
}

impl VisitorFigures {
    fn of(visits: &[Visit]) -> Self {
        let count = visits.len() as f64;
        Self {
            failed_share: visits.iter().filter(|visit| visit.has_failed).count() as f64 / count,
            mean_seconds: visits.iter().map(|visit| visit.seconds).sum::<f64>() / count,
        }
    }

    /// Whether the share of failures in a cause, or else its mean time, is within 10 % of these.
    fn agree_with(&self, cause: &Value) -> Option<bool> {
        let ratio = match cause["failedShare"].as_f64() {
            Some(share) => share / self.failed_share,
            None => cause["meanSeconds"].as_f64()? / self.mean_seconds,
        };
        Some((ratio - 1.0).abs() <= 0.1)
    }
}
