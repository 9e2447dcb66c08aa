//! Tests verdicts on simulated deployments: a [`Simulation`] feeds one sample of each cohort a second to the evidence.

mod error_rates;
mod releases;
mod small_sites;

use std::time::Duration;

use rand::{Rng as _, rngs::StdRng};
use warren_manager_state::{
    Container, ContainerState, Service, Status,
    fixtures::{container, service},
};
use warren_proto::v1::{
    VerdictOutcome::{Inconclusive, NoWorse, Worse},
    VerdictReason,
};

use super::{cohort::Cohort, *};

/// The index of the old container, its sample and its latency in a [`Simulation`].
const OLD: usize = 0;
/// The same for the new container.
const NEW: usize = 1;
/// When the deployment begins: at the Unix time of 3,600 s.
const START: Timestamp = Timestamp(3_600_000);
/// The deployment under test, from revision 2 to 3.
const KEY: DeploymentKey = DeploymentKey { from: 2, to: 3, started_at: START };

/// Operations and failures of one second.
type Counts = (u64, u64);
/// A second without operations.
const IDLE: Counts = (0, 0);
/// A second in which all operations succeed.
const GOOD: Counts = (100, 0);
/// A second in which all operations fail.
const DOWN: Counts = (100, 100);

/// Selects the kind of operation that a sample reports.
type Field = fn(&mut v1::ContainerSample) -> &mut Option<v1::Attempts>;
/// Requests from the ingress.
const REQUESTS: Field = |sample| &mut sample.requests;
/// Requests from anywhere.
const SERVED: Field = |sample| &mut sample.served.get_or_insert_default().requests;
/// DNS queries.
const QUERIES: Field = |sample| &mut sample.dns_queries;
/// Outgoing connections.
const CONNECTS: Field = |sample| &mut sample.connects;

/// A deployment with an old and a new container, whose node reports one kind of operation.
struct Simulation {
    evidence: Evidence,
    containers: Vec<Container>,
    samples: [v1::ContainerSample; 2],
    field: Field,
    /// Whether its failures are rejections.
    rejects: bool,
    /// How long the requests to each container take, in milliseconds.
    millis: [f64; 2],
    now: Timestamp,
}

fn running(generation: u64, slot: u32) -> Container {
    let service = Service { generation, ..service("s", "web", 1) };
    let status = Status::new(ContainerState::Running, "", START);
    Container { node: Some("n".into()), status, ..container(&format!("{generation}-{slot}"), &service, slot, 0) }
}

fn failed(generation: u64, exit_code: Option<i32>) -> Container {
    let status = Status { exit_code, finished_at: Some(START), ..Status::new(ContainerState::Failed, "", START) };
    Container { status, ..running(generation, 1) }
}

impl Simulation {
    /// Begins with what the old container has counted before.
    fn new(field: Field, earlier: Counts) -> Self {
        let mut simulation = Self {
            evidence: Evidence::new(KEY, [], START),
            containers: vec![running(2, 1), running(3, 1)],
            samples: Default::default(),
            field,
            rejects: false,
            millis: [10.0; 2],
            now: START,
        };
        simulation.run(1, earlier, IDLE);
        simulation
    }

    /// Repeats the same counts for some seconds. Returns the worst outcome after any of the seconds.
    fn run(&mut self, seconds: u32, old: Counts, new: Counts) -> v1::VerdictOutcome {
        let mut worst = Inconclusive;
        for _ in 0..seconds {
            self.evidence.end_period();
            for (which, (count, failures)) in [(OLD, old), (NEW, new)] {
                let sample = &mut self.samples[which];
                let attempts = (self.field)(sample).get_or_insert_default();
                attempts.count += count;
                if self.rejects {
                    *sample.served.as_mut().unwrap().rejected_requests.get_or_insert(0) += failures;
                } else {
                    attempts.failures += failures;
                }
                // The kernel's histograms have eight buckets for each doubling of the seconds.
                let bucket = ((self.millis[which] / 1000.0).log2() * 8.0).floor() as i32;
                *sample.latency_buckets.entry(bucket).or_default() += count;
                self.evidence.record(&"n".into(), &self.containers[which], sample, self.now);
            }
            self.now = self.now.after(Duration::from_secs(1));
            worst = worst.max(self.verdict(5).outcome());
        }
        worst
    }

    fn verdict(&self, threshold_percent: u32) -> v1::Verdict {
        decision::decide(&self.evidence, &self.containers.iter().collect::<Vec<_>>(), threshold_percent, &[])
    }

    #[track_caller]
    fn assert_worse(&self, reason: VerdictReason, message: &str) {
        let verdict = self.verdict(5);
        assert_eq!((verdict.outcome(), verdict.reason(), verdict.message.as_str()), (Worse, reason, message));
    }
}

/// Returns `count` operations, each of which fails with a probability of `share`.
fn draw(random: &mut StdRng, count: u64, share: f64) -> Counts {
    (count, (0..count).filter(|_| random.random_bool(share)).count() as u64)
}

#[test]
fn failures_decide_if_they_last_and_exceed_the_threshold() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    assert_eq!(simulation.run(1, (1000, 0), (106, 44)), Inconclusive);
    simulation.run(1, (1000, 0), (106, 43));
    simulation.assert_worse(VerdictReason::RequestFailures, "41 % of 212 requests failed, before 0 %");
    assert_eq!(simulation.verdict(50).outcome(), NoWorse);

    let mut simulation = Simulation::new(REQUESTS, GOOD);
    assert_eq!(simulation.run(10, (100_000, 2000), (100_000, 6000)), NoWorse);
    assert_eq!(simulation.run(1, (1_000_000, 0), (1_000_000, 1_000_000)), Inconclusive, "one burst");
}

#[test]
fn the_failures_of_a_backups_pause_do_not_count_but_later_ones_do() {
    for field in [REQUESTS, SERVED] {
        let mut simulation = Simulation::new(field, GOOD);
        simulation.run(3, GOOD, GOOD);
        simulation.evidence.suspend(simulation.now.after(Duration::from_secs(10)));
        assert_ne!(simulation.run(10, IDLE, DOWN), Worse);
        assert_eq!(simulation.run(5, GOOD, GOOD), NoWorse);
        assert_eq!(simulation.run(5, GOOD, DOWN), Worse);
    }
}

#[test]
fn requests_count_wherever_they_come_from() {
    let mut simulation = Simulation::new(SERVED, GOOD);
    assert_eq!((simulation.run(4, GOOD, (1, 1)), simulation.evidence.is_suspect()), (Inconclusive, true));
    simulation.run(2, GOOD, DOWN);
    simulation.assert_worse(VerdictReason::RequestFailures, "100 % of 204 requests failed, before 0 %");

    let mut simulation = Simulation::new(SERVED, IDLE);
    simulation.samples[NEW].served.as_mut().unwrap().unreadable_responses = 500;
    assert_eq!(simulation.run(1, IDLE, IDLE), Inconclusive);
    assert!(simulation.verdict(5).message.starts_with("the results of its requests cannot be seen"));
}

#[test]
fn callers_judge_an_encrypted_version_that_never_responds() {
    let mut simulation = Simulation::new(SERVED, IDLE);
    simulation.samples[OLD].served.as_mut().unwrap().unreadable_responses = 500;
    simulation.run(1, IDLE, IDLE);
    let called = |simulation: &Simulation, after_s| {
        simulation.evidence.called_cohort(&simulation.containers, simulation.now.after(Duration::from_secs(after_s)))
    };
    assert_eq!((called(&simulation, 60), simulation.evidence.is_suspect()), (None, false));

    // Its handshakes fail, or its callers back off.
    simulation.containers[OLD].status.state = ContainerState::Shutdown;
    assert_eq!([called(&simulation, 5), called(&simulation, 15)], [None, Some(Cohort::New)]);

    simulation.samples[NEW].served.as_mut().unwrap().oldest_request_age = Some(Duration::from_secs(2).into());
    simulation.run(1, IDLE, IDLE);
    let called = called(&simulation, 0);
    assert_eq!((called, simulation.evidence.is_suspect()), (Some(Cohort::New), true));
    for second in 0..10 {
        let requests = Some(v1::Attempts { count: 100 * (second + 1), failures: 100 * second });
        let served = v1::ServedSample { requests, ..Default::default() };
        simulation.evidence.callers.record(&"caller".into(), served, called);
        simulation.run(1, IDLE, IDLE);
    }
    simulation.assert_worse(VerdictReason::RequestFailures, "100 % of 900 requests to its callers failed, before 0 %");
}

#[test]
fn new_containers_that_answer_nothing_are_worse_unless_the_old_ones_hang_too() {
    let hanging = |open: [u64; 2]| {
        let mut simulation = Simulation::new(REQUESTS, GOOD);
        [simulation.samples[OLD].open_requests, simulation.samples[NEW].open_requests] = open;
        assert_eq!(simulation.run(10, IDLE, IDLE), Inconclusive);
        simulation
    };
    let mut simulation = hanging([0, 4]);
    assert!(simulation.evidence.is_suspect());
    (0..60).for_each(|_| simulation.evidence.end_period());
    assert_eq!(simulation.verdict(5).outcome(), Inconclusive, "the node no longer reports");
    simulation.run(10, IDLE, IDLE);
    simulation.assert_worse(VerdictReason::RequestFailures, "new containers answered none of their last 4 requests");

    assert_eq!(hanging([4, 4]).run(60, IDLE, IDLE), Inconclusive);
    assert_eq!(hanging([0, 4]).run(60, GOOD, GOOD), NoWorse, "a cold start");
}

#[test]
fn a_leader_that_has_never_seen_the_old_containers_judges_by_their_baseline() {
    let taken_over = |field, old| {
        let mut first = Simulation::new(field, GOOD);
        first.run(3, old, IDLE);
        let stored = serde_json::to_string(&first.evidence.baseline()).unwrap();
        let evidence = Evidence::new(KEY, [], first.now).with_baseline(serde_json::from_str(&stored).unwrap());
        Simulation { evidence, samples: Default::default(), ..first }
    };
    for field in [REQUESTS, SERVED, QUERIES, CONNECTS] {
        assert_eq!(taken_over(field, GOOD).run(8, IDLE, DOWN), Worse);
        assert_eq!(taken_over(field, GOOD).run(8, IDLE, GOOD), NoWorse);
        assert_ne!(taken_over(field, DOWN).run(8, IDLE, DOWN), Worse, "an outage that had begun before");
    }

    let mut draining = taken_over(REQUESTS, DOWN);
    draining.samples[OLD].requests = Some(v1::Attempts { count: 100_000, failures: 300 });
    assert_ne!(draining.run(8, IDLE, DOWN), Worse, "the lifetime's counts hide no outage");

    let mut hanging = taken_over(REQUESTS, GOOD);
    hanging.samples[NEW].open_requests = 4;
    assert_eq!(hanging.run(30, IDLE, IDLE), Worse);
}

#[test]
fn figures_show_new_beside_old() {
    let mut simulation = Simulation::new(REQUESTS, (5000, 7));
    let both = |simulation: &Simulation| {
        let all = figures::figures(&simulation.evidence, &simulation.containers.iter().collect::<Vec<_>>());
        [all.old_revision.unwrap(), all.new_revision.unwrap()]
    };
    let requests = |simulation: &Simulation| {
        both(simulation).map(|revision| revision.requests.map(|requests| (requests.count, requests.failures)).unwrap())
    };
    assert_eq!(requests(&simulation), [(5000, 7), IDLE]);
    simulation.millis[NEW] = 300.0;
    simulation.containers.push(failed(3, Some(1)));
    simulation.run(3, GOOD, (10, 4));
    assert_eq!(requests(&simulation), [(300, 0), (30, 12)], "the same seconds of both");
    assert_eq!(both(&simulation).map(|cohort| (cohort.revision, cohort.container_failures)), [(2, 0), (3, 1)]);
    assert_eq!(both(&simulation).map(|cohort| (cohort.request_times.unwrap().p50 * 100.0).round()), [1.0, 31.0]);
}

#[test]
fn missing_data_never_decides() {
    for (old, new, message) in [
        (IDLE, IDLE, "no traffic to compare"),
        (GOOD, IDLE, "no traffic to compare"),
        (GOOD, (1, 1), "too few requests to compare: 19"),
        (IDLE, DOWN, "100 % of 1900 requests failed, none were counted before"),
        (IDLE, GOOD, "0 % of 1900 requests failed, none were counted before"),
    ] {
        let mut simulation = Simulation::new(REQUESTS, old);
        assert_eq!((simulation.run(19, old, new), simulation.verdict(5).message.as_str()), (Inconclusive, message));
    }
    // The old container's node does not report, and no other node can speak for it.
    let mut simulation = Simulation::new(REQUESTS, IDLE);
    simulation.field = CONNECTS;
    simulation.containers[OLD].node = Some("silent".into());
    assert_eq!(simulation.run(20, GOOD, DOWN), Inconclusive);
}

#[test]
fn old_containers_without_traffic_are_compared_by_their_earlier_counts() {
    let mut simulation = Simulation::new(REQUESTS, (1000, 20));
    assert_eq!(simulation.run(1, GOOD, GOOD), NoWorse, "the second of the switch");
    simulation.run(3, IDLE, (100, 50));
    simulation.assert_worse(VerdictReason::RequestFailures, "50 % of 300 requests failed, before 2 %");
    assert_eq!(Simulation::new(REQUESTS, (1000, 500)).run(60, IDLE, (100, 50)), NoWorse);
}

#[test]
fn a_shared_outage_is_not_blamed_on_the_new_containers() {
    // In total, 90 % of the new containers' requests fail, and 10 % of the old ones'.
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    simulation.run(10, (900, 0), GOOD);
    assert_eq!(simulation.run(10, DOWN, (900, 900)), Inconclusive);

    let mut simulation = Simulation::new(REQUESTS, (1_000_000, 0));
    simulation.run(3, DOWN, IDLE);
    assert_eq!(simulation.run(60, IDLE, DOWN), Inconclusive, "it began before the switch");

    let mut simulation = Simulation::new(REQUESTS, (1_000_000, 0));
    for _ in 0..100 {
        assert_ne!(simulation.run(3, IDLE, (1, 1)).max(simulation.run(1, (1, 1), IDLE)), Worse, "with little traffic");
    }

    let mut simulation = Simulation::new(CONNECTS, GOOD);
    assert_ne!(simulation.run(2, GOOD, DOWN).max(simulation.run(10, DOWN, DOWN)), Worse, "one node reports it first");
}

#[test]
fn failures_that_began_with_a_change_of_the_stack_excuse_nothing_once_that_is_over() {
    let after_change = |company, new| {
        let mut simulation = Simulation::new(REQUESTS, (1000, 0));
        simulation.evidence.company = company::Company::Changing;
        assert_ne!(simulation.run(10, (100, 50), (100, 50)), Worse);
        simulation.evidence.company = company;
        (simulation.run(10, new, new), simulation)
    };
    assert_eq!(after_change(company::Company::AtRest, GOOD).0, NoWorse);
    assert_eq!(after_change(company::Company::None, (100, 50)).0, NoWorse);
    let (_, simulation) = after_change(company::Company::AtRest, (100, 50));
    simulation
        .assert_worse(VerdictReason::RequestFailures, "50 % of 1000 requests failed, and before its stack changed 0 %");
}

#[test]
fn a_release_is_suspect_until_one_of_its_first_requests_succeeds() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    simulation.run(1, IDLE, (1, 1));
    assert!(simulation.evidence.is_suspect());
    simulation.run(1, IDLE, (1, 0));
    assert!(!simulation.evidence.is_suspect());
}

#[test]
fn a_few_failures_are_forgotten_only_if_all_were_in_the_warm_up() {
    for (pause, is_failing) in [(1, false), (10, true)] {
        let mut simulation = Simulation::new(REQUESTS, GOOD);
        for _ in 0..3 {
            simulation.run(1, IDLE, (1, 1));
            simulation.run(pause, IDLE, IDLE);
        }
        assert!(simulation.evidence.forwarded.soundness.does_new_fail());
        simulation.run(600, IDLE, IDLE);
        assert_eq!(simulation.evidence.forwarded.soundness.does_new_fail(), is_failing, "{pause}");
    }
}

#[test]
fn old_containers_that_have_failed_are_no_yardstick() {
    let mut simulation = Simulation::new(REQUESTS, DOWN);
    simulation.millis[NEW] = 500.0;
    assert_eq!(simulation.run(60, IDLE, GOOD), NoWorse);

    let mut simulation = Simulation::new(REQUESTS, DOWN);
    simulation.run(1, IDLE, DOWN);
    let message = "100 % of 100 requests failed, and the revision before had failed too";
    simulation.assert_worse(VerdictReason::RequestFailures, message);
}

#[test]
fn latency_counts_only_after_the_warm_up_and_against_the_old_containers() {
    let after_cold_start = |millis| {
        let mut simulation = Simulation::new(REQUESTS, GOOD);
        simulation.run(60, GOOD, IDLE);
        simulation.millis[NEW] = 2000.0;
        assert_eq!(simulation.run(15, GOOD, GOOD), NoWorse);
        simulation.millis = millis;
        (simulation.run(5, GOOD, GOOD), simulation)
    };
    assert_eq!(after_cold_start([10.0, 40.0]).0, NoWorse);
    assert_eq!(after_cold_start([500.0, 500.0]).0, NoWorse);
    let (_, simulation) = after_cold_start([10.0, 100.0]);
    simulation.assert_worse(VerdictReason::Latency, "100 % of 500 requests took over 60 ms, before 0 %");
}

#[test]
fn queries_and_connections_count_once_a_container_is_ready() {
    for (field, reason, message) in [
        (QUERIES, VerdictReason::DnsFailures, "100 % of 600 DNS queries failed, before 0 %"),
        (CONNECTS, VerdictReason::ConnectFailures, "100 % of 600 connections failed, before 0 %"),
    ] {
        // The old container has opened its pool long ago.
        let mut simulation = Simulation::new(field, (2, 0));
        simulation.containers[NEW].status.health = v1::Health::Starting;
        assert_eq!(simulation.run(30, IDLE, DOWN), Inconclusive);
        simulation.containers[NEW].status.health = v1::Health::Healthy;
        simulation.run(6, IDLE, DOWN);
        simulation.assert_worse(reason, message);
    }
}

#[test]
fn nothing_counts_against_a_container_before_it_is_first_ready() {
    for field in [REQUESTS, SERVED] {
        let mut simulation = Simulation::new(field, GOOD);
        simulation.containers[NEW] = running(3, 2);
        simulation.containers[NEW].status.health = v1::Health::Starting;
        simulation.samples[NEW].oom_kills = 2;
        assert_eq!(simulation.run(60, IDLE, DOWN), Inconclusive);

        // It becomes ready at the end of a period.
        simulation.containers[NEW].status.health = v1::Health::Healthy;
        simulation.run(1, IDLE, DOWN);
        assert_eq!(simulation.run(5, IDLE, GOOD), NoWorse);
        assert_eq!(simulation.verdict(5).message, "0 % of 500 requests failed, before 0 %");

        simulation.containers[NEW].status.health = v1::Health::Unhealthy;
        assert_eq!(simulation.run(5, IDLE, DOWN), Worse, "it has been ready");
    }
}

#[test]
fn counts_without_a_time_are_left_out() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    simulation.run(2, (100, 2), (100, 2));
    simulation.samples = Default::default();
    simulation.run(3, (100, 2), (100, 2));
    assert_eq!(simulation.verdict(5).message, "2 % of 500 requests failed, before 2 %", "the ingress has restarted");

    simulation.run(10, DOWN, DOWN);
    simulation.evidence = Evidence::new(KEY, [], simulation.now);
    simulation.run(3, GOOD, GOOD);
    assert_eq!(simulation.verdict(5).message, "0 % of 200 requests failed, before 0 %", "another manager leads");
}

#[test]
fn repeated_crashes_decide_unless_the_old_containers_crash_too() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    // One crash, two containers on lost nodes, and one of a revision that was rolled back.
    simulation.containers.extend([failed(3, Some(1)), failed(3, None), failed(3, None), failed(1, Some(1))]);
    assert_eq!(simulation.run(1, GOOD, GOOD), NoWorse);
    simulation.containers.push(failed(3, Some(1)));
    simulation.assert_worse(VerdictReason::Restarts, "new containers failed 2 times, before 0");
    simulation.containers.extend([failed(2, Some(1)), failed(3, Some(1)), failed(3, Some(1))]);
    assert_eq!(simulation.run(1, GOOD, GOOD), NoWorse);

    let mut simulation = Simulation::new(REQUESTS, GOOD);
    simulation.samples[NEW].oom_kills = 3;
    simulation.run(1, GOOD, GOOD);
    simulation.assert_worse(VerdictReason::OomKills, "3 processes were killed for lack of memory, before 0");
}

#[test]
fn a_program_that_cannot_start_is_worse_at_the_second_failure() {
    for (message, outcome) in [
        (r#"unable to start container process: exec: "wbe": executable file not found in $PATH"#, Worse),
        ("executable file `wbe` not found in $PATH", Worse),
        ("the registry is unavailable", NoWorse),
    ] {
        let mut simulation = Simulation::new(REQUESTS, GOOD);
        let mut unstarted = failed(3, None);
        unstarted.status.message = message.to_owned();
        simulation.containers.extend([unstarted.clone(), unstarted]);
        assert_eq!(simulation.run(1, GOOD, GOOD), outcome, "{message}");
    }
}

#[test]
fn an_accepted_failure_hides_no_other() {
    let mut simulation = Simulation::new(REQUESTS, GOOD);
    let crashed = failed(3, Some(1));
    for (new, reason) in [(GOOD, VerdictReason::Restarts), (DOWN, VerdictReason::RequestFailures)] {
        simulation.run(3, GOOD, new);
        assert_eq!(
            decision::decide(&simulation.evidence, &[&crashed; 2], 5, &[VerdictReason::Restarts]).reason(),
            reason
        );
    }
}
