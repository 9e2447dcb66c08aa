//! Decides when the runs of a job begin, get another attempt, and end. This is a pure function of the state, the nodes'
//! health and the time.
//!
//! A program that has started is not interrupted by a change of its job or a drain of its node: it may not be safe to
//! repeat.

mod lost;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use warren_manager_state::{
    Change, Container, ContainerState, JobChange, Run, RunOutcome, Service, State, clock::Timestamp, duration,
    ids::NodeId,
};
use warren_proto::v1::{self, JobRunState, MissedRunPolicy, OverlapPolicy};
use warren_rollout::restart;

use super::{
    dependencies, fencing,
    plan::{Creation, Moment, ReconcilePlan},
    schedule::Schedule,
    view::ServiceView,
};
use crate::Standing;

/// A scheduled time counts as missed if it was longer ago than this.
const MISSED_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of a job's runs that have not ended, so that those of a stuck job do not pile up.
const MAX_ACTIVE: usize = 100;
/// How long a new leader waits before it enforces a deadline: nodes may yet report that an attempt ended in time.
const REPORT_TIME: Duration = Duration::from_secs(15);

/// What a run needs next.
enum RunStep {
    Wait,
    Attempt,
    RetryAt(Timestamp),
    End(RunOutcome),
}

struct JobPlanner<'a> {
    state: &'a State,
    job: &'a Arc<Service>,
    config: &'a v1::JobConfig,
    moment: Moment,
    /// Its containers that have not ended and are not lost with their node.
    alive: Vec<&'a Arc<Container>>,
}

/// Plans the changes for a job.
pub(super) fn plan(
    plan: &mut ReconcilePlan,
    state: &State,
    job: &Arc<Service>,
    standing: &impl Fn(&NodeId) -> Standing,
    moment: Moment,
) {
    let Some(config) = &job.spec.job else { return };
    let view = ServiceView::new(job, state, standing, moment);
    let planned = plan.changes.len();
    let mut alive = Vec::new();
    for container in state.containers_of(&job.id) {
        let (run, has_ended) = (state.run(&job.id, container.slot), container.status.state.is_terminal());
        let is_wanted = run.is_some_and(|run| has_ended || run.is_active());
        if !is_wanted && (has_ended || container.node.is_none()) {
            // One that was assigned meanwhile is stopped by its node, which removes what it is not assigned.
            plan.changes.push(Change::DeleteContainer { id: container.id.clone() });
        } else if !has_ended {
            match container.node.as_ref().filter(|_| !is_wanted) {
                Some(node) => {
                    plan.remove(container);
                    fencing::free_volumes(plan, state, container, standing(node), moment.now);
                }
                None => lost::give_up_if_it_helps(plan, &view, container),
            }
            // Its removal must be recorded before another starts: the node may be back by then.
            if container.is_live() || !view.is_lost(container) {
                alive.push(container);
            }
        }
    }
    let planner = JobPlanner { state, job, config, moment, alive };
    for run in state.runs_of(&job.id) {
        if run.is_active() {
            planner.advance(plan, run);
        } else if planner.has_succeeded_late(run) {
            planner.change(plan, JobChange::SucceedLate { run: run.number, at: moment.now });
        }
    }
    // A run that is just ending must not cause the next one to be skipped: the next round sees its end.
    if plan.changes.len() == planned {
        planner.follow_schedule(plan);
    }
}

/// Returns why a job cannot get another run now.
pub fn why_busy(state: &State, job: &Service) -> Option<String> {
    let mut active = state.runs_of(&job.id).filter(|run| run.is_active());
    match job.spec.job.as_ref()?.overlap() {
        OverlapPolicy::Skip | OverlapPolicy::Unspecified => {
            active.next().map(|run| format!("run {} has not ended", run.number))
        }
        OverlapPolicy::Allow | OverlapPolicy::Replace => {
            (active.count() >= MAX_ACTIVE).then(|| format!("{MAX_ACTIVE} runs have not ended"))
        }
    }
}

/// Returns what keeps the program of an active run from running, for people.
pub fn why_waiting(state: &State, job: &Service, run: &Run) -> Option<String> {
    let Some(attempt) = run.attempts.last() else {
        return obstacle(state, job, run, state.containers_of(&job.id).filter(|it| it.holds_resources()));
    };
    let attempt = state.container(attempt)?;
    if let Some(node) = attempt.node.as_ref().filter(|node| attempt.is_live() && state.is_down(node)) {
        let hostname = &state.node(node)?.description.hostname;
        let name = job.qualified_name();
        return Some(format!("waits for node {hostname}, which is down; `warren job stop {name}` gives the run up"));
    }
    let status = &attempt.status;
    let is_retried = run.has_retry(job.spec.job.as_ref()?);
    match status.state {
        ended if ended.is_failure() && is_retried => {
            Some(format!("attempt {}: {}; retrying", run.attempts.len(), status.message))
        }
        ContainerState::Pending | ContainerState::Preparing => {
            Some(status.message.clone()).filter(|why| !why.is_empty())
        }
        _ => None,
    }
}

/// Returns what the first attempt of a run waits for, given the job's containers that are `alive`.
fn obstacle<'a>(
    state: &State,
    job: &Service,
    run: &Run,
    alive: impl Iterator<Item = &'a Arc<Container>>,
) -> Option<String> {
    let active = state.runs_of(&job.id).filter(|other| other.is_active()).map(|other| other.number);
    match active.chain(alive.map(|container| container.slot)).find(|number| *number < run.number) {
        Some(earlier) if job.spec.job.as_ref()?.overlap() != OverlapPolicy::Allow => {
            Some(format!("waits for run {earlier} to end"))
        }
        _ => dependencies::unmet(state, job).map(|unmet| unmet.to_string()),
    }
}

impl JobPlanner<'_> {
    fn change(&self, plan: &mut ReconcilePlan, change: JobChange) {
        plan.changes.push(Change::Job(self.job.id.clone(), change));
    }

    fn advance(&self, plan: &mut ReconcilePlan, run: &Run) {
        let attempt = run.attempts.last().and_then(|id| self.state.container(id)).map(Arc::as_ref);
        let step = match self.step(run, attempt) {
            end @ RunStep::End(_) => end,
            step => self.interruption(plan, run, attempt).map_or(step, RunStep::End),
        };
        match step {
            RunStep::End(outcome) => {
                self.change(plan, JobChange::End { run: run.number, outcome, at: self.moment.now })
            }
            RunStep::Attempt => plan.create.push(Creation {
                service: Arc::clone(self.job),
                revision: self.job.generation,
                slot: run.number,
                pinned: None,
                replaces: !run.attempts.is_empty(),
                failures: run.attempts.len() as u32,
                beside: None,
                starts_after: false,
            }),
            RunStep::RetryAt(at) => plan.wake(&self.job.id, at),
            RunStep::Wait => {
                if run.state == JobRunState::Pending
                    && attempt.is_some_and(|it| it.status.state == ContainerState::Running)
                {
                    self.change(plan, JobChange::Running(run.number));
                }
            }
        }
    }

    /// Returns an attempt of a run that has exited with code 0.
    fn completed(&self, run: &Run) -> Option<&Arc<Container>> {
        let mut attempts = run.attempts.iter().filter_map(|id| self.state.container(id));
        attempts.find(|attempt| attempt.status.state == ContainerState::Complete)
    }

    /// Whether a run counts as failed only because its node could not report in time.
    fn has_succeeded_late(&self, run: &Run) -> bool {
        let deadline = self.config.deadline.as_ref().map(|limit| run.created_at.after(duration(limit)));
        let was_in_time = |attempt: &Arc<Container>| !run.deadline_exceeded || attempt.status.finished_at <= deadline;
        run.state == JobRunState::Failed && self.completed(run).is_some_and(was_in_time)
    }

    /// Returns what follows from a run's last attempt.
    fn step(&self, run: &Run, attempt: Option<&Container>) -> RunStep {
        if run.attempts.is_empty() {
            let obstacle = obstacle(self.state, self.job, run, self.alive.iter().copied());
            return obstacle.map_or(RunStep::Attempt, |_| RunStep::Wait);
        }
        // An attempt that was given up may turn out to have completed. A retry that has begun still finishes.
        let may_run = attempt.is_some_and(|last| last.is_live() && last.node.is_some());
        if self.completed(run).is_some() && !may_run {
            return RunStep::End(RunOutcome::Succeeded);
        }
        if self.alive.iter().any(|container| container.slot == run.number) {
            return RunStep::Wait;
        }
        let failure = attempt.map(|it| &it.status).filter(|status| status.state.is_failure());
        let attempts = run.attempts.len() as u32;
        if !run.has_retry(self.config) {
            let why = match failure {
                Some(status) if status.oom_killed => format!("{}: out of memory", status.message),
                Some(status) => status.message.clone(),
                None => "its node was lost".to_owned(),
            };
            return RunStep::End(RunOutcome::Failed { why, exit_code: failure.and_then(|status| status.exit_code) });
        }
        let due = failure.map(|it| self.moment.past(it.changed_at).after(restart::backoff(restart::DELAY, attempts)));
        due.filter(|due| *due > self.moment.now).map_or(RunStep::Attempt, RunStep::RetryAt)
    }

    /// Returns why a run ends before its attempts have decided it.
    fn interruption(&self, plan: &mut ReconcilePlan, run: &Run, attempt: Option<&Container>) -> Option<RunOutcome> {
        let latest = self.state.latest_run(&self.job.id)?.number;
        if self.config.overlap() == OverlapPolicy::Replace && latest > run.number {
            return Some(RunOutcome::Stopped(format!("replaced by run {latest}")));
        }
        // Once it has a node, its program may have started.
        let may_run = attempt.is_some_and(|it| it.is_live() && it.node.is_some());
        if !may_run && self.state.is_run_outdated(&self.job.id, run) {
            return Some(RunOutcome::Stopped("the job has changed".to_owned()));
        }
        let mut deadline = self.moment.past(run.created_at).after(duration(self.config.deadline.as_ref()?));
        if may_run && run.created_at < self.moment.leads_since {
            deadline = deadline.max(self.moment.leads_since.after(REPORT_TIME));
        }
        if deadline > self.moment.now {
            plan.wake(&self.job.id, deadline);
            return None;
        }
        let why = why_waiting(self.state, self.job, run).map(|why| format!(" ({why})")).unwrap_or_default();
        Some(RunOutcome::DeadlineExceeded(format!("its deadline has passed{why}")))
    }

    /// Plans the run that is due. Of several missed times, only the latest counts.
    fn follow_schedule(&self, plan: &mut ReconcilePlan) {
        let Some(schedule) = Schedule::of(self.config) else { return };
        let Some(next) = schedule.after(self.state.scheduled_until(self.job)) else { return };
        let now = self.moment.now;
        if next > now {
            return plan.wake(&self.job.id, next);
        }
        let time = schedule.latest(now).map_or(next, |latest| latest.max(next));
        let skipped = match now.since(time) {
            late if late > MISSED_AFTER && self.config.missed() == MissedRunPolicy::Skip => {
                Some(format!("it was due {} ago", warren_spec::coarse(late)))
            }
            _ => why_busy(self.state, self.job),
        };
        self.change(plan, JobChange::Due { version: self.job.version, time, skipped, at: now });
    }
}
