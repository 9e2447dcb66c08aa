use ContainerState::{Complete, Failed, Running, Shutdown};
use warren_manager_state::{
    Availability, Desired, SCHEMA, Transaction,
    fixtures::{apply, founded, node, observe, put, service},
};

use super::*;
use crate::Health;

/// A cluster with the nodes `a` and `b`, and one job. Its containers are named `RUN.ATTEMPT`. Times are in seconds.
struct JobBench {
    state: State,
    a_is_down_since: Option<u64>,
    leads_since: u64,
}

fn minutely(overlap: OverlapPolicy) -> v1::JobConfig {
    v1::JobConfig { schedule: "* * * * *".to_owned(), overlap: overlap.into(), ..Default::default() }
}

fn retrying(retries: u32) -> v1::JobConfig {
    v1::JobConfig { retries, ..Default::default() }
}

impl JobBench {
    fn new(config: v1::JobConfig) -> Self {
        let (mut state, mut job) = (founded(), service("j", "job", 1));
        job.spec =
            v1::ServiceSpec { job: Some(config), restart: None, ..job.spec.to_proto() }.try_into().expect("valid");
        apply(&mut state, [Change::RaiseSchema(SCHEMA), put(job)]);
        apply(&mut state, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
        Self { state, a_is_down_since: None, leads_since: 0 }
    }

    /// Returns a job whose first run is on node `a`, which is down from second 62 on.
    fn cut_off(config: v1::JobConfig) -> Self {
        let mut bench = Self::new(config);
        bench.at(60);
        bench.report("1.1", Running, 61);
        Self { a_is_down_since: Some(62), ..bench }
    }

    /// Brings node `a` back, with the news that the first attempt completed at this time.
    fn report_late(&mut self, completed_at: u64) {
        self.a_is_down_since = None;
        self.report("1.1", Complete, completed_at);
    }

    fn job(&self) -> &Arc<Service> {
        self.state.service(&"j".into()).expect("the job")
    }

    fn changes(&self, now: u64) -> Vec<Change> {
        let moment = Moment { now: Timestamp(now * 1000), leads_since: Timestamp(self.leads_since * 1000) };
        let standing = |node: &NodeId| match self.a_is_down_since.filter(|_| node.as_str() == "a") {
            Some(since) => Standing { down_for: Duration::from_secs(now - since), ..Health::Down.into() },
            None => Health::Ready.into(),
        };
        let mut planned = ReconcilePlan::default();
        plan(&mut planned, &self.state, self.job(), &standing, moment);
        let create = |it: &Creation| it.change(format!("{}.{}", it.slot, it.failures + 1).into(), moment.now);
        planned.changes.into_iter().chain(planned.create.iter().map(create)).collect()
    }

    /// Plans until nothing changes, and restores the state from a snapshot. Returns each run's number, state and attempts.
    fn at(&mut self, now: u64) -> String {
        for _ in 0..5 {
            let changes = self.changes(now);
            assert!(apply(&mut self.state, changes).iter().all(Result::is_ok));
        }
        self.state = State::from_bytes(&self.state.to_bytes().expect("written")).expect("read");
        assert_eq!(self.changes(now), []);
        let runs = self.state.runs_of(&self.job().id);
        runs.map(|run| format!("{} {:?} {}", run.number, run.state, run.attempts.len())).collect::<Vec<_>>().join(", ")
    }

    fn report(&mut self, id: &str, state: ContainerState, at: u64) {
        let assign = Change::Assign { id: id.into(), node: "a".into(), at: Timestamp(0) };
        apply(&mut self.state, [assign, observe(id, "a", state, at * 1000)]);
    }

    fn set_image(&mut self, image: &str, then: Option<JobChange>) {
        let mut job = Service::clone(self.job());
        job.generation += 1;
        image.clone_into(&mut Arc::make_mut(&mut job.spec.container).image);
        let changes = [put(job)].into_iter().chain(then.map(|it| Change::Job("j".into(), it))).collect();
        self.state.apply(self.state.revision() + 1, &Transaction { changes, ..Default::default() }).expect("applied");
    }

    fn configure(&mut self, config: v1::JobConfig, at: u64) {
        let mut job = Service { updated_at: Timestamp(at * 1000), ..Service::clone(self.job()) };
        job.spec.job = Some(config);
        apply(&mut self.state, [put(job)]);
    }

    fn is_stopped(&self, id: &str) -> bool {
        self.state.container(&id.into()).is_none_or(|it| it.desired == Desired::Removed)
    }
}

#[test]
fn retries_back_off_and_are_limited() {
    let mut bench = JobBench::new(retrying(2));
    bench.at(1);
    bench.report("1.1", Failed, 100);
    assert_eq!([bench.at(100), bench.at(101)], ["1 Pending 1", "1 Pending 2"]);
    bench.report("1.2", Failed, 200);
    assert_eq!([bench.at(201), bench.at(202)], ["1 Pending 2", "1 Pending 3"]);
    bench.report("1.3", Failed, 300);
    assert_eq!(bench.at(1000), "1 Failed 3");
    let kinds: Vec<_> = bench.state.events().map(|event| &event.kind).collect();
    assert_eq!(kinds, ["job.started", "job.retried", "job.retried", "job.failed"]);
}

#[test]
fn a_stale_plan_or_a_clock_that_goes_back_starts_nothing_twice() {
    let mut bench = JobBench::new(minutely(OverlapPolicy::Allow));
    let due = bench.changes(60);
    apply(&mut bench.state, due.clone());
    let Some(Change::Create(mut attempt)) = bench.changes(60).pop() else { panic!("no attempt is planned") };
    attempt.id = "again".into();
    bench.at(60);
    bench.report("1.1", Complete, 61);
    assert!(apply(&mut bench.state, due.into_iter().chain([Change::Create(attempt)])).iter().all(Result::is_err));
    assert_eq!([61, 30, 60, 119].map(|now| bench.at(now)), ["1 Succeeded 1"; 4]);
}

#[test]
fn a_long_outage_gives_one_run_or_none() {
    const TEN_YEARS: u64 = 3650 * 86_400;
    for (missed, runs) in [(MissedRunPolicy::RunOnce, 1), (MissedRunPolicy::Skip, 0)] {
        let config =
            v1::JobConfig { schedule: "@hourly".to_owned(), missed: missed.into(), ..minutely(OverlapPolicy::Allow) };
        let mut bench = JobBench::new(config);
        assert_eq!(bench.at(TEN_YEARS + 600).matches("Pending").count(), runs);
        assert_eq!(bench.at(TEN_YEARS + 3610).matches("Pending").count(), runs + 1);
    }
}

#[test]
fn a_resumed_or_changed_schedule_has_missed_nothing() {
    let config = minutely(OverlapPolicy::Allow);
    for before in [
        v1::JobConfig { suspended: true, ..config.clone() },
        v1::JobConfig { schedule: "@daily".to_owned(), ..config.clone() },
    ] {
        let mut bench = JobBench::new(before);
        assert_eq!(bench.at(600), "");
        bench.configure(config.clone(), 610);
        assert_eq!([bench.at(611), bench.at(660)], ["", "1 Pending 1"]);
    }
}

#[test]
fn overlapping_runs_are_skipped_allowed_or_replaced() {
    for (overlap, end, during, after) in [
        (OverlapPolicy::Skip, Complete, "1 Running 1", "1 Succeeded 1"),
        (OverlapPolicy::Allow, Complete, "1 Running 1, 2 Pending 1", "1 Succeeded 1, 2 Pending 1"),
        (OverlapPolicy::Replace, Shutdown, "1 Stopped 1, 2 Pending 0", "1 Stopped 1, 2 Pending 1"),
    ] {
        let mut bench = JobBench::new(minutely(overlap));
        bench.at(60);
        bench.report("1.1", Running, 61);
        assert_eq!(bench.at(120), during);
        assert_eq!(bench.is_stopped("1.1"), end == Shutdown);
        bench.report("1.1", end, 121);
        assert_eq!(bench.at(122), after);
    }
}

#[test]
fn a_failure_is_kept_until_another_run_has_a_result() {
    let mut bench = JobBench::new(v1::JobConfig { keep: 1, ..minutely(OverlapPolicy::Replace) });
    bench.at(60);
    bench.report("1.1", Failed, 60);
    let runs = [61, 120, 180, 181].map(|second| bench.at(second));
    assert!(runs[3].starts_with("1 Failed 1, 2 "), "{runs:?}");
}

#[test]
fn old_runs_are_deleted_with_their_containers() {
    let mut bench = JobBench::new(v1::JobConfig { keep: 2, ..minutely(OverlapPolicy::Skip) });
    for run in 1..=4 {
        bench.at(run * 60);
        bench.report(&format!("{run}.1"), Complete, run * 60);
    }
    assert_eq!(bench.at(241), "3 Succeeded 1, 4 Succeeded 1");
    assert_eq!(bench.state.attempts_on(&"a".into()).map(|id| id.as_str()).collect::<Vec<_>>(), ["3.1", "4.1"]);
}

#[test]
fn the_deadline_counts_in_every_state_but_waits_for_reports_after_an_election() {
    let started = |state: Option<ContainerState>| {
        let mut bench = JobBench::new(v1::JobConfig { deadline: Some(Duration::from_secs(10).into()), ..retrying(5) });
        bench.at(1);
        if let Some(state) = state {
            bench.report("1.1", state, 10);
        }
        bench
    };
    for state in [None, Some(ContainerState::Preparing), Some(Running), Some(Failed)] {
        let mut bench = started(state);
        assert_ne!(bench.at(10), "1 Failed 1");
        assert_eq!(bench.at(11), "1 Failed 1");
        assert!(!bench.state.containers().any(|it| it.is_live()));
    }
    let mut bench = JobBench { leads_since: 100, ..started(Some(Running)) };
    assert_eq!([bench.at(101), bench.at(115)], ["1 Running 1", "1 Failed 1"]);
}

#[test]
fn a_drain_lets_an_attempt_finish_and_a_removed_node_uses_it_up() {
    for (retries, lost) in [(0, "1 Failed 1"), (1, "1 Running 2")] {
        let mut bench = JobBench::new(retrying(retries));
        bench.at(1);
        bench.report("1.1", Running, 2);
        apply(
            &mut bench.state,
            [Change::SetNode { id: "a".into(), availability: Some(Availability::Drained), labels: [].into() }],
        );
        assert_eq!(bench.at(3), "1 Running 1");
        assert!(!bench.is_stopped("1.1"));
        apply(&mut bench.state, [Change::DeleteNode { id: "a".into() }]);
        assert_eq!(bench.at(5), lost);
    }
}

#[test]
fn a_changed_spec_runs_after_the_running_attempt_and_a_rollback_does_not_run() {
    let mut bench = JobBench::new(retrying(0));
    bench.at(1);
    bench.report("1.1", Running, 2);
    bench.set_image("second", None);
    bench.set_image("third", None);
    assert_eq!(bench.at(3), "1 Running 1, 2 Stopped 0, 3 Pending 0");
    bench.report("1.1", Complete, 4);
    assert_eq!(bench.at(5), "1 Succeeded 1, 2 Stopped 0, 3 Pending 1");
    assert_eq!(bench.state.job_state(bench.job()), JobRunState::Pending);
    bench.report("3.1", Failed, 6);
    bench.set_image("demo", Some(JobChange::Settle));
    bench.configure(v1::JobConfig { keep: 9, ..retrying(0) }, 7);
    assert_eq!(bench.at(8), "1 Succeeded 1, 2 Stopped 0, 3 Failed 1");
    assert_eq!(bench.state.job_state(bench.job()), JobRunState::Succeeded);
    bench.set_image("fourth", None);
    assert_eq!(bench.state.job_state(bench.job()), JobRunState::Pending);
}

#[test]
fn a_run_waits_for_its_node_if_nothing_else_could_start() {
    let mut bench = JobBench::cut_off(retrying(0));
    assert_eq!(bench.at(86_400), "1 Running 1");
    assert!(!bench.is_stopped("1.1"));
    bench.report_late(70);
    assert_eq!(bench.at(86_401), "1 Succeeded 1");
}

#[test]
fn after_a_minute_a_lost_attempt_makes_way_for_a_retry_or_the_next_run() {
    let mut retried = JobBench::cut_off(retrying(1));
    assert_eq!([retried.at(121), retried.at(122)], ["1 Running 1", "1 Running 2"]);
    assert!(retried.is_stopped("1.1"));

    let mut scheduled = JobBench::cut_off(minutely(OverlapPolicy::Skip));
    assert_eq!([120, 179, 180].map(|now| scheduled.at(now)), ["1 Running 1", "1 Running 1", "1 Failed 1, 2 Pending 1"]);

    let mut changed = JobBench::cut_off(retrying(0));
    changed.set_image("second", None);
    assert_eq!([changed.at(121), changed.at(122)], ["1 Running 1, 2 Pending 0", "1 Failed 1, 2 Pending 1"]);
}

#[test]
fn a_late_success_corrects_a_run_that_was_given_up() {
    let mut bench = JobBench::cut_off(retrying(0));
    let mut impatient = Service::clone(bench.job());
    impatient.spec.lost_after = Some(Duration::from_secs(5).into());
    apply(&mut bench.state, [put(impatient)]);
    assert_eq!([bench.at(66), bench.at(67)], ["1 Running 1", "1 Failed 1"]);
    bench.report_late(70);
    assert_eq!(bench.at(80), "1 Succeeded 1");
    assert_eq!(bench.state.job_state(bench.job()), JobRunState::Succeeded);
}

#[test]
fn a_late_success_counts_only_if_it_met_the_deadline() {
    for (completed_at, outcome) in [(99, "1 Succeeded 1"), (102, "1 Failed 1")] {
        let deadline = Some(Duration::from_secs(100).into());
        let mut bench = JobBench::cut_off(v1::JobConfig { deadline, ..retrying(0) });
        assert_eq!(bench.at(101), "1 Failed 1");
        bench.report_late(completed_at);
        assert_eq!(bench.at(200), outcome);
    }
}

#[test]
fn a_late_success_withdraws_a_retry_unless_that_has_begun() {
    let mut pending = JobBench::cut_off(retrying(1));
    pending.at(122);
    pending.report_late(70);
    assert_eq!(pending.at(123), "1 Succeeded 2");
    assert!(pending.is_stopped("1.2"));

    let mut begun = JobBench::cut_off(retrying(1));
    begun.at(122);
    begun.report("1.2", Running, 123);
    begun.report_late(70);
    assert_eq!(begun.at(124), "1 Running 2");
    begun.report("1.2", Failed, 125);
    assert_eq!(begun.at(126), "1 Succeeded 2");
}

#[test]
fn a_restored_state_starts_no_run_that_may_have_happened() {
    let mut bench = JobBench::new(minutely(OverlapPolicy::Allow));
    assert_eq!(bench.at(60), "1 Pending 1");
    bench.state.skip_possible_runs(Timestamp(630_000));
    assert_eq!([bench.at(631), bench.at(660)], ["1 Stopped 1", "1 Stopped 1, 2 Pending 1"]);
    assert!(bench.is_stopped("1.1"));
}

#[test]
fn a_restored_run_is_not_retried() {
    let mut bench = JobBench::new(retrying(3));
    bench.at(60);
    bench.report("1.1", Running, 61);
    bench.state.skip_possible_runs(Timestamp(70_000));
    bench.report("1.1", Failed, 71);
    assert_eq!(bench.at(100), "1 Failed 1");
}
