use std::cell::Cell;

use super::{planner::*, *};
use crate::{
    findings::{Explained, Explanations},
    state::{
        Change, SCHEMA_19,
        fixtures::{apply, founded},
    },
};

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
}

impl Leader {
    fn new() -> Self {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA_19)]);
        Self {
            planner: IncidentPlanner::new(&state, Timestamp(0)),
            state,
            now: Timestamp(0),
            ids: Cell::new(0),
            writes: 0,
            failed: 0,
            problems: Vec::new(),
            details: v1::RootCause::default(),
        }
    }

    /// Lets chains like `shop/front api db` show for some time.
    fn see(&mut self, seconds: u64, chains: &[&str]) -> &mut Self {
        let since = Some(self.now.to_proto());
        for _ in 0..seconds / 2 {
            self.now = self.now.shifted(2000);
            let explanations = Explanations::from_iter(chains.iter().map(|chain| {
                let mut chain = Vec::from_iter(chain.split(' ').map(str::to_owned));
                let name = chain[0].clone();
                chain[0] = Stack::split(&name).1.to_owned();
                (
                    name,
                    Explained {
                        cause: v1::RootCause { chain, since, ..self.details.clone() },
                        serious_at: Some(self.now),
                    },
                )
            }));
            let new_id = || format!("{:04}", self.ids.replace(self.ids.get() + 1)).into();
            let measure = |part: &mut v1::Incident| part.failed_requests = self.failed;
            for change in self.planner.plan(&self.state, &explanations, &self.problems, self.now, new_id, measure) {
                apply(&mut self.state, [Change::Incident(change)]);
                self.writes += 1;
            }
        }
        self
    }

    /// Returns the services, seconds and culprits of each incident's first part.
    fn told(&self) -> Vec<String> {
        let parts = self.state.incidents().map(|incident| &incident.parts[0]);
        Vec::from_iter(parts.map(|part| {
            let culprits = Vec::from_iter(
                part.earlier_causes.iter().chain(&part.cause).map(|cause| cause.chain.last().unwrap().as_str()),
            );
            let [start, end] = [part.started_at, part.ended_at]
                .map(|time| time.map(|time| time.seconds.to_string()).unwrap_or_default());
            format!("{} {start}..{end} {}", part.services.join(","), culprits.join(","))
        }))
    }
}

#[test]
fn one_outage_is_one_incident_in_whatever_order_its_signals_come_and_go() {
    let mut leader = Leader::new();
    leader.see(2, &["api db"]).see(600, &["db", "api db", "front api db", "admin db", "blog/web default/db", "mail"]);
    leader.see(4, &["front api", "api"]).see(30, &[]);
    assert_eq!(leader.told(), ["front,admin 0..606 db", "mail 2..602 mail"]);
    assert_eq!(leader.writes, 7);
}

#[test]
fn another_culprit_is_a_further_cause_and_another_outage_a_further_incident() {
    let mut leader = Leader::new();
    leader.see(60, &["front a"]).see(60, &["front b"]).see(20, &[]).see(10, &["front b"]);
    assert_eq!(leader.told(), ["front 0..120 a,b", "front 140.. b"]);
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
fn a_service_that_comes_back_slow_is_no_longer_recorded_as_gone() {
    let mut leader = Leader::new();
    for kind in [v1::CauseKind::NoContainer, v1::CauseKind::Requests] {
        leader.details.set_kind(kind);
        let incident = leader.see(120, &["web"]).state.incidents().next().unwrap();
        assert_eq!(incident.parts[0].cause.as_ref().unwrap().kind(), kind);
    }
}

#[test]
fn the_next_leader_goes_on_with_an_open_incident() {
    let mut leader = Leader::new();
    leader.see(60, &["front db"]);
    leader.planner = IncidentPlanner::new(&leader.state, leader.now);
    leader.see(30, &[]).see(10, &["front db"]).see(60, &[]);
    assert_eq!(leader.told(), ["front 0..100 db"]);
}

#[test]
fn a_service_that_flaps_has_few_incidents_and_writes() {
    let mut leader = Leader::new();
    for _ in 0..180 {
        leader.see(4, &["front db"]).see(16, &[]);
    }
    assert_eq!(leader.told().len(), 5);
    assert!(leader.writes <= 200 + 121, "{}", leader.writes);
}

#[test]
fn the_stack_with_most_incidents_makes_room_and_old_ones_expire() {
    let mut leader = Leader::new();
    leader.see(2, &["quiet/blog"]);
    for _ in 0..MAX_INCIDENTS + 2 {
        leader.now = leader.now.shifted(3_600_000);
        leader.see(2, &["noisy/web"]).see(14, &[]);
    }
    assert_eq!((leader.told().len(), leader.told()[0].as_str()), (MAX_INCIDENTS, "blog 0..2 blog"));
    leader.now = leader.now.after(KEPT);
    assert!(leader.see(2 * MAX_INCIDENTS as u64, &[]).told().is_empty());
}

#[test]
fn two_ends_of_a_chain_become_one_incident() {
    let mut leader = Leader::new();
    leader.see(2, &["front api", "stock db"]).see(30, &["front api stock db", "stock db"]).see(20, &[]);
    assert_eq!(leader.told(), ["front 0..32 db"]);
}

#[test]
fn an_outage_does_not_end_because_its_visitors_have_given_up() {
    let mut leader = Leader::new();
    leader.problems.push(v1::Problem { incident: "0000".to_owned(), ..Default::default() });
    assert_eq!(leader.see(10, &["front db"]).see(600, &[]).told(), ["front 0.. db"]);
}

#[test]
fn the_next_culprit_of_an_open_incident_gets_none_of_its_own() {
    let mut leader = Leader::new();
    leader.see(90, &["front a"]).see(2, &["billing/pay"]).see(30, &["front billing/pay", "billing/pay"]).see(20, &[]);
    assert_eq!(leader.told(), ["front 0..122 a,billing/pay"]);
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
