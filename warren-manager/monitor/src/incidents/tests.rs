use std::{cell::Cell, collections::BTreeMap};

use warren_manager_state::{
    Change, SCHEMA_20,
    fixtures::{apply, founded},
};

use super::{retention::*, *};
use crate::causes::{Explained, Explanations};

struct Leader {
    state: State,
    planner: IncidentPlanner,
    now: Timestamp,
    ids: Cell<u32>,
    writes: usize,
    failed: u64,
    problems: Vec<v1::Problem>,
    /// All of each cause but its chain and onset.
    details: v1::RootCause,
    /// Of the services whose trouble shows.
    onsets: BTreeMap<String, Timestamp>,
}

impl Leader {
    fn new() -> Self {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA_20)]);
        Self {
            planner: IncidentPlanner::new(&state, Timestamp(0)),
            state,
            now: Timestamp(0),
            ids: Cell::new(0),
            writes: 0,
            failed: 0,
            problems: Vec::new(),
            details: v1::RootCause::default(),
            onsets: BTreeMap::new(),
        }
    }

    /// Lets chains like `shop/front api db` show for some time.
    fn see(&mut self, seconds: u64, chains: &[&str]) -> &mut Self {
        let services = chains.iter().filter_map(|chain| chain.split(' ').next());
        let onsets = services.map(|name| (name.to_owned(), self.onsets.get(name).copied().unwrap_or(self.now)));
        self.onsets = onsets.collect();
        for _ in 0..seconds / 2 {
            self.now = self.now.shifted(2000);
            let explanations = Explanations::from_iter(chains.iter().map(|chain| {
                let mut chain = Vec::from_iter(chain.split(' ').map(str::to_owned));
                let name = chain[0].clone();
                let since = Some(self.onsets[&name].to_proto());
                chain[0] = Stack::split(&name).1.to_owned();
                (
                    name,
                    Explained {
                        cause: v1::RootCause { chain, since, ..self.details.clone() },
                        incident_at: Some(self.now),
                    },
                )
            }));
            let new_id = || format!("{:04}", self.ids.replace(self.ids.get() + 1)).into();
            let measure = |part: &mut v1::Incident, _| part.failed_requests = self.failed;
            for change in self.planner.plan(&self.state, &explanations, &self.problems, self.now, new_id, measure) {
                apply(&mut self.state, [Change::Incident(change)]);
                self.writes += 1;
            }
        }
        self
    }

    fn told(&self) -> Vec<Told<'_>> {
        let parts = self.state.incidents().map(|incident| &incident.parts[0]);
        Vec::from_iter(parts.map(|part| {
            let causes = part.earlier_causes.iter().chain(&part.cause);
            Told {
                services: part.services.iter().map(String::as_str).collect(),
                from: part.started_at.unwrap().seconds,
                until: part.ended_at.map(|time| time.seconds),
                culprits: causes.map(|cause| cause.chain.last().unwrap().as_str()).collect(),
            }
        }))
    }
}

/// The first part of an incident. Its times are in seconds.
#[derive(Debug, PartialEq, Eq)]
struct Told<'a> {
    services: Vec<&'a str>,
    from: i64,
    until: Option<i64>,
    /// The latest one last.
    culprits: Vec<&'a str>,
}

#[test]
fn one_outage_is_one_incident_in_whatever_order_its_signals_come_and_go() {
    let mut leader = Leader::new();
    leader.see(2, &["api db"]).see(600, &["db", "api db", "front api db", "admin db", "blog/web default/db", "mail"]);
    leader.see(4, &["front api", "api"]).see(30, &[]);
    assert_eq!(
        leader.told(),
        [
            Told { services: vec!["front", "admin"], from: 0, until: Some(606), culprits: vec!["db"] },
            Told { services: vec!["mail"], from: 2, until: Some(602), culprits: vec!["mail"] }
        ]
    );
    assert_eq!(leader.writes, 7);
}

#[test]
fn another_culprit_and_another_outage_are_a_further_incident_each() {
    let mut leader = Leader::new();
    leader.see(60, &["front a"]).see(60, &["front b"]).see(20, &[]).see(10, &["front b"]);
    assert_eq!(
        leader.told(),
        [
            Told { services: vec!["front"], from: 0, until: Some(60), culprits: vec!["a"] },
            Told { services: vec!["front"], from: 60, until: Some(120), culprits: vec!["b"] },
            Told { services: vec!["front"], from: 140, until: None, culprits: vec!["b"] }
        ]
    );
}

#[test]
fn log_lines_outlive_their_logs_unless_the_witnesses_change() {
    for (later, kept) in [("front api db", 1), ("front cache db", 0)] {
        let mut leader = Leader::new();
        leader.details.log_lines.push(v1::FrequentLogLine::default());
        leader.see(10, &["front api db"]).details.log_lines.clear();
        leader.see(60, &[later]).see(60, &[]);
        let incident = leader.state.incidents().next().unwrap();
        assert_eq!(incident.parts[0].cause.as_ref().unwrap().log_lines.len(), kept);
    }
}

#[test]
fn an_incident_keeps_the_cause_of_its_worst_time() {
    let mut leader = Leader::new();
    for (share, severity) in [(0.2, v1::Severity::Warning), (1.0, v1::Severity::Critical), (0.1, v1::Severity::Warning)]
    {
        leader.details.failed_share = Some(share);
        leader.details.set_severity(severity);
        leader.see(60, &["front db"]);
    }
    let incident = leader.see(60, &[]).state.incidents().next().unwrap();
    assert_eq!(incident.parts[0].cause.as_ref().unwrap().failed_share, Some(1.0));
}

#[test]
fn an_open_incident_blames_no_replica_once_all_fail() {
    let mut leader = Leader::new();
    leader.details.replica = "web-1 on n3".to_owned();
    leader.see(30, &["web"]).details.replica.clear();
    let incident = leader.see(12, &["web"]).state.open_incidents().next().unwrap();
    assert_eq!(incident.parts[0].cause.as_ref().unwrap().replica, "");
}

#[test]
fn faults_that_follow_each_other_closely_are_one_incident_each() {
    let mut leader = Leader::new();
    leader.see(30, &["front api db"]).see(10, &[]).see(30, &["front api cache"]).see(10, &[]);
    leader.see(30, &["front api cache"]).see(30, &[]);
    assert_eq!(
        leader.told(),
        [
            Told { services: vec!["front"], from: 0, until: Some(30), culprits: vec!["db"] },
            Told { services: vec!["front"], from: 40, until: Some(70), culprits: vec!["cache"] },
            Told { services: vec!["front"], from: 80, until: Some(110), culprits: vec!["cache"] }
        ]
    );
}

#[test]
fn a_chronic_fault_neither_dates_an_incident_nor_is_its_cause() {
    let mut leader = Leader::new();
    let now = leader.see(600, &[]).now;
    let cause =
        |chain: [&str; 2], since| v1::RootCause { chain: chain.map(String::from).into(), since, ..Default::default() };
    let others = vec![cause(["api", "cache"], Some(now.to_proto()))];
    let explained = Explained { cause: v1::RootCause { others, ..cause(["api", "db"], None) }, incident_at: Some(now) };

    let explanations = [("api".to_owned(), explained)].into();
    let changes = leader.planner.plan(&leader.state, &explanations, &[], now, || "1".into(), |_, _| ());
    apply(&mut leader.state, changes.into_iter().map(Change::Incident));
    assert_eq!(leader.told(), [Told { services: vec!["api"], from: 600, until: None, culprits: vec!["cache"] }]);
}

#[test]
fn two_outages_that_overlap_are_an_incident_each_for_as_long_as_they_last() {
    let cause = |culprit: &str, since: u64| v1::RootCause {
        chain: vec!["front".to_owned(), culprit.to_owned()],
        since: Some(Timestamp(since * 1000).to_proto()),
        failed_share: Some(1.0),
        ..Default::default()
    };
    let mut leader = Leader::new();
    for second in (2..=90).step_by(2) {
        let cause = match second {
            ..=30 => cause("a", 0),
            31..=60 => v1::RootCause { others: vec![cause("b", 30)], ..cause("a", 0) },
            _ => cause("b", 30),
        };
        leader.now = Timestamp(second * 1000);
        let explanations = [("front".to_owned(), Explained { cause, incident_at: Some(leader.now) })].into();
        let new_id = || format!("{second:04}").into();
        let changes = leader.planner.plan(&leader.state, &explanations, &[], leader.now, new_id, |_, _| ());
        apply(&mut leader.state, changes.into_iter().map(Change::Incident));
    }
    assert_eq!(
        leader.see(20, &[]).told(),
        [
            Told { services: vec!["front"], from: 0, until: Some(60), culprits: vec!["a"] },
            Told { services: vec!["front"], from: 32, until: Some(90), culprits: vec!["b"] },
        ]
    );
}

#[test]
fn a_bystander_that_fails_meanwhile_has_its_own_incident() {
    let mut leader = Leader::new();
    leader.see(60, &["scraper exporter"]).see(30, &["scraper exporter", "front db"]).see(30, &["scraper exporter"]);
    assert_eq!(
        leader.told(),
        [
            Told { services: vec!["scraper"], from: 0, until: None, culprits: vec!["exporter"] },
            Told { services: vec!["front"], from: 60, until: Some(90), culprits: vec!["db"] }
        ]
    );
}

#[test]
fn the_next_leader_goes_on_with_an_open_incident() {
    let mut leader = Leader::new();
    leader.see(60, &["front db"]);
    leader.planner = IncidentPlanner::new(&leader.state, leader.now);
    leader.see(30, &[]).see(10, &["front db"]).see(60, &[]);
    assert_eq!(leader.told(), [Told { services: vec!["front"], from: 0, until: Some(100), culprits: vec!["db"] }]);
}

#[test]
fn a_culprit_further_down_the_same_chain_is_a_later_cause() {
    let mut leader = Leader::new();
    leader.see(60, &["front api"]).see(60, &["front api db"]).see(20, &[]);
    assert_eq!(
        leader.told(),
        [Told { services: vec!["front"], from: 0, until: Some(120), culprits: vec!["api", "db"] }]
    );
}

#[test]
fn a_service_that_flaps_has_few_incidents_and_writes() {
    for pause in [10, 16] {
        let mut leader = Leader::new();
        for _ in 0..3600 / (4 + pause) {
            leader.see(4, &["front db"]).see(pause, &[]);
        }
        assert!(leader.told().len() <= 6, "{pause} s: {:?}", leader.told());
        assert!(leader.writes <= 200 + 121, "{pause} s: {}", leader.writes);
    }
}

#[test]
fn the_stack_with_most_incidents_makes_room_and_old_ones_expire() {
    let mut leader = Leader::new();
    leader.see(2, &["quiet/blog"]);
    for _ in 0..MAX_INCIDENTS + 2 {
        leader.now = leader.now.shifted(3_600_000);
        leader.see(2, &["noisy/web"]).see(14, &[]);
    }
    assert_eq!(leader.told().len(), MAX_INCIDENTS);
    assert_eq!(leader.told()[0], Told { services: vec!["blog"], from: 0, until: Some(2), culprits: vec!["blog"] });
    leader.now = leader.now.after(KEPT);
    assert!(leader.see(2 * MAX_INCIDENTS as u64, &[]).told().is_empty());
}

#[test]
fn two_ends_of_a_chain_become_one_incident() {
    let mut leader = Leader::new();
    leader.see(2, &["front api", "stock db"]).see(30, &["front api stock db", "stock db"]).see(20, &[]);
    assert_eq!(leader.told(), [Told { services: vec!["front"], from: 0, until: Some(32), culprits: vec!["db"] }]);
}

#[test]
fn an_outage_does_not_end_because_its_visitors_have_given_up() {
    let mut leader = Leader::new();
    leader.problems.push(v1::Problem { incident: "0000".to_owned(), ..Default::default() });
    assert_eq!(
        leader.see(10, &["front db"]).see(600, &[]).told(),
        [Told { services: vec!["front"], from: 0, until: None, culprits: vec!["db"] }]
    );
}

#[test]
fn the_next_culprit_gets_one_incident_with_its_clients() {
    let mut leader = Leader::new();
    leader.see(90, &["front a"]).see(2, &["billing/pay"]).see(30, &["front billing/pay", "billing/pay"]).see(20, &[]);
    assert_eq!(
        leader.told(),
        [
            Told { services: vec!["front"], from: 0, until: Some(90), culprits: vec!["a"] },
            Told { services: vec!["front"], from: 92, until: Some(122), culprits: vec!["billing/pay"] }
        ]
    );
    assert_eq!(leader.ids.get(), 2);
}

#[test]
fn only_what_was_written_is_deleted() {
    let mut leader = Leader::new();
    for number in 0..400 {
        let twin = format!("twin{number}");
        leader.see(2, &["front db", &twin]).see(2, &["front db", &format!("other db {twin}")]);
    }
    assert!(leader.writes <= 2 * (200 + 54), "{}", leader.writes);
}

#[test]
fn the_failures_of_a_removed_service_are_written_at_once() {
    let mut leader = Leader::new();
    leader.see(60, &["gone"]).failed = 158;
    assert_eq!(leader.see(6, &["gone"]).state.incidents().next().unwrap().parts[0].failed_requests, 158);
}
