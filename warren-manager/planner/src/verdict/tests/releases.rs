//! Releases whose own requests do not fail.

use warren_manager_state::Desired;

use super::*;
use crate::verdict::attribution::{RelatedComplaint, Relation};

/// Returns a deployment whose failures are rejections, and whose old container has accepted 8 requests a second.
fn rejecting() -> Simulation {
    let mut simulation = Simulation { rejects: true, ..Simulation::new(SERVED, GOOD) };
    simulation.run(4, (8, 0), IDLE);
    simulation
}

#[test]
fn rejections_are_worse_if_they_replace_successes() {
    let mut beside = rejecting();
    beside.run(10, (4, 0), (4, 4));
    beside.assert_worse(VerdictReason::RequestFailures, "100 % of 40 requests were rejected, before 0 %");
    assert_eq!(rejecting().run(10, IDLE, (8, 8)), Worse, "after the old ones");
    assert_eq!(rejecting().run(10, IDLE, (800, 800)), Worse, "with retries");
    assert_eq!(rejecting().run(35, IDLE, (8, 3)), Worse, "a part of them");
    let mut crawled = rejecting();
    crawled.run(35, (12, 8), (12, 12));
    assert_eq!(crawled.run(15, IDLE, (24, 24)), Worse, "beside a crawler");

    let first = rejecting();
    let evidence = Evidence::new(KEY, [], first.now).with_baseline(Some(first.evidence.baseline()));
    assert_eq!(
        Simulation { evidence, samples: Default::default(), ..first }.run(10, IDLE, (8, 8)),
        Worse,
        "under another leader"
    );
}

#[test]
fn a_crawler_is_not_held_against_the_new_containers() {
    assert_eq!(rejecting().run(60, (24, 20), (24, 20)), NoWorse);
    assert_ne!(rejecting().run(60, (12, 4), (4, 4)), Worse, "a pool stays with the old ones");
    assert_ne!(rejecting().run(60, IDLE, (48, 40)), Worse, "it comes after they have stopped");
    assert_ne!(rejecting().run(60, (4, 0), (24, 20)), Worse, "it keeps one connection");
    let mut moving = rejecting();
    moving.run(5, (24, 20), (4, 0));
    assert_ne!(moving.run(60, (4, 0), (24, 20)), Worse, "its one connection moves");
}

#[test]
fn slow_requests_are_suspect_until_they_prove_a_cold_start() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    simulation.millis[NEW] = 300.0;
    simulation.run(2, (6, 0), (2, 0));
    assert!(simulation.evidence.is_suspect());
    simulation.run(12, (6, 0), (2, 0));
    simulation.millis[NEW] = 10.0;
    simulation.run(12, (6, 0), (2, 0));
    assert!(!simulation.evidence.is_suspect());
}

#[test]
fn a_backlog_is_suspect_and_so_are_rejections_beside_a_crawler() {
    let mut hanging = Simulation::new(SERVED, GOOD);
    hanging.samples[NEW].served.as_mut().unwrap().open_requests = 5;
    hanging.run(3, IDLE, GOOD);
    assert!(hanging.evidence.is_suspect());

    let mut crawled = rejecting();
    crawled.run(3, (12, 8), (4, 4));
    assert!(crawled.evidence.is_suspect());
}

#[test]
fn it_is_suspect_if_the_clients_of_the_old_containers_do_not_arrive() {
    let mut simulation = Simulation::new(SERVED, GOOD);
    for (old, new, is_suspect) in [(GOOD, IDLE, true), (IDLE, GOOD, false)] {
        simulation.run(1, old, new);
        simulation.evidence.set_complaints("web", &[], &simulation.containers[NEW..], simulation.now);
        assert_eq!(simulation.evidence.is_suspect(), is_suspect);
    }
}

#[test]
fn subscriptions_that_move_to_the_new_containers_are_no_hang() {
    for (has_silent_calls, outcome) in [(false, Worse), (true, Inconclusive)] {
        let mut simulation = Simulation::new(SERVED, GOOD);
        let [old, new] = simulation.samples.each_mut().map(|sample| sample.served.as_mut().unwrap());
        old.latency_buckets.insert(-50, 100);
        old.has_silent_calls = has_silent_calls;
        new.open_requests = 5;
        assert_eq!(simulation.run(30, IDLE, IDLE), outcome);
    }
}

#[test]
fn an_incident_counts_if_it_begins_with_the_deployment_lasts_and_has_no_other_culprit() {
    let outcome = |relation, culprit: Option<&str>, seconds: std::ops::Range<i64>| {
        let mut simulation = Simulation::new(SERVED, GOOD);
        let outcomes = (0..100).map(|second| {
            let complaint = Complaint {
                culprit: culprit.map(Into::into),
                onset: 3600 + seconds.start,
                last: 3600 + second,
                is_serious: true,
                failure_rise: Some(0.37),
                ..Default::default()
            };
            let related = seconds.contains(&second).then_some(RelatedComplaint { relation, complaint });
            simulation.evidence.set_complaints("web", related.as_slice(), &simulation.containers, simulation.now);
            simulation.run(1, GOOD, GOOD)
        });
        outcomes.max().unwrap()
    };
    assert_eq!(outcome(Relation::Caller, None, 1..30), Worse);
    assert_eq!(outcome(Relation::Caller, None, 1..12), NoWorse, "clients reconnect");
    assert_eq!(outcome(Relation::Caller, None, -10..100), NoWorse);
    assert_eq!(outcome(Relation::Caller, None, 60..100), NoWorse);
    assert_eq!(outcome(Relation::Caller, Some("db"), 1..100), NoWorse);
    assert_eq!(outcome(Relation::DisturbedCaller, None, 1..100), NoWorse);
    assert_eq!(outcome(Relation::Deployed, None, 1..100), NoWorse, "old and new containers do alike");
}

#[test]
fn a_route_that_fails_counts_although_old_and_new_containers_do_alike_over_all_requests() {
    let mut simulation = Simulation::new(SERVED, GOOD);
    let outcomes = (1..30).map(|second| {
        let failing = Complaint { is_serious: true, is_of_route: true, failure_rise: Some(1.0), ..Default::default() };
        let complaint = Complaint { onset: 3601, last: 3600 + second, ..failing };
        let related = RelatedComplaint { relation: Relation::Deployed, complaint };
        simulation.evidence.set_complaints("web", &[related], &simulation.containers, simulation.now);
        simulation.run(1, GOOD, GOOD)
    });
    assert_eq!(outcomes.max(), Some(Worse));
}

#[test]
fn the_cause_of_a_callers_delay_does_not_excuse_its_failures() {
    for (failure_rise, is_suspect) in [(None, true), (Some(0.13), false)] {
        let mut simulation = Simulation::new(SERVED, GOOD);
        for (count, failures) in [(300, 0), (413, 15)] {
            let served = v1::ServedSample { requests: Some(v1::Attempts { count, failures }), ..Default::default() };
            simulation.evidence.callers.record(&"front".into(), served, Some(Cohort::New));
        }
        let complaint = Complaint { culprit: Some("db".into()), onset: 3601, failure_rise, ..Default::default() };
        let related = RelatedComplaint { relation: Relation::Caller, complaint };
        simulation.evidence.set_complaints("web", &[related], &simulation.containers, simulation.now);
        assert_eq!(simulation.evidence.is_suspect(), is_suspect);
    }
}

#[test]
fn a_callers_delay_counts_if_the_times_of_the_new_containers_cannot_be_seen() {
    // Under TLS, the frames that keep a gRPC connection going look like prompt responses.
    for (unreadable_responses, is_worse) in [(0, false), (1000, true)] {
        let mut simulation = Simulation::new(SERVED, IDLE);
        simulation.samples[NEW].served.as_mut().unwrap().unreadable_responses = unreadable_responses;
        simulation.run(1, IDLE, (1, 0));
        let complaint = Complaint { onset: 3602, last: 3630, is_serious: true, has_waits: true, ..Default::default() };
        let related = RelatedComplaint { relation: Relation::Caller, complaint };
        simulation.evidence.set_complaints("web", &[related], &simulation.containers, simulation.now);
        assert_eq!(simulation.verdict(5).outcome() == Worse, is_worse);
    }
}

#[test]
fn what_fails_while_the_old_containers_stop_excuses_no_new_version() {
    for (field, while_stopping, new) in [
        (SERVED, (30, 6), (400, 60)),
        (SERVED, DOWN, DOWN),
        (REQUESTS, (30, 6), (400, 60)),
        (QUERIES, DOWN, DOWN),
        (CONNECTS, DOWN, DOWN),
    ] {
        let mut simulation = Simulation::new(SERVED, GOOD);
        simulation.run(1, GOOD, IDLE);
        simulation.field = field;
        simulation.run(5, (400, 0), IDLE);
        simulation.containers[OLD].desired = Desired::Removed;
        simulation.run(1, while_stopping, IDLE);
        assert_eq!(simulation.run(8, IDLE, new), Worse, "{while_stopping:?}");
    }
}

#[test]
fn a_stopping_container_still_accepts_requests_beside_a_crawler() {
    let mut simulation = rejecting();
    simulation.containers[OLD].desired = Desired::Removed;
    assert_ne!(simulation.run(60, (12, 4), (4, 4)), Worse);
}

#[test]
fn a_response_of_a_stopping_container_ends_its_silence() {
    let mut simulation = Simulation::new(SERVED, GOOD);
    simulation.run(1, GOOD, IDLE);
    let [old, new] = simulation.samples.each_mut().map(|sample| sample.served.as_mut().unwrap());
    old.latency_buckets.insert(-50, 100);
    old.open_requests = 1;
    new.open_requests = 5;
    simulation.run(4, IDLE, IDLE);
    simulation.containers[OLD].desired = Desired::Removed;
    simulation.run(1, (1, 0), IDLE);
    assert_eq!(simulation.run(30, IDLE, IDLE), Worse);
}

#[test]
fn what_a_worker_fails_while_it_stops_excuses_no_new_version() {
    for field in [QUERIES, CONNECTS] {
        let mut simulation = Simulation::new(field, GOOD);
        simulation.run(5, GOOD, IDLE);
        simulation.containers[OLD].desired = Desired::Removed;
        simulation.run(1, DOWN, IDLE);
        assert_eq!(simulation.run(8, IDLE, (100, 70)), Worse);
    }
}

#[test]
fn an_old_container_that_stops_at_once_may_show_an_outage_but_vouches_for_nothing() {
    for field in [SERVED, QUERIES, CONNECTS] {
        let mut simulation = Simulation::new(field, (100_000, 300));
        simulation.containers[OLD].desired = Desired::Removed;
        simulation.run(1, DOWN, IDLE);
        assert_eq!(simulation.run(8, IDLE, DOWN), Inconclusive);
    }
    for (new, outcome) in [((400, 0), NoWorse), ((400, 60), Inconclusive), (DOWN, Worse)] {
        let mut simulation = Simulation::new(SERVED, (100_000, 0));
        simulation.containers[OLD].desired = Desired::Removed;
        simulation.run(1, (30, 6), IDLE);
        assert_eq!(simulation.run(8, IDLE, new), outcome);
    }
}
