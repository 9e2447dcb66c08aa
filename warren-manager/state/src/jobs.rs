//! Runs of jobs. A job is a [`Service`] whose spec has `job`. Each attempt of a run is a container, whose slot is the
//! run's number.

use std::sync::Arc;

use imbl::Vector;
use serde::{Deserialize, Serialize};
use warren_proto::v1::{JobConfig, JobRunState};

use super::{
    Container, ContainerState, Record as _, Rejection, SCHEMA_18, SCHEMA_19, Service, ServiceSpec, State,
    events::EventDraft,
};
use crate::{
    clock::Timestamp,
    ids::{ContainerId, NodeId, ServiceId},
};

/// Default number of ended runs that a job keeps.
const KEPT_RUNS: usize = 5;

/// One execution of a job, with all its attempts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// Its number, from 1.
    pub number: u32,
    /// The state's revision at which it was created.
    pub made_at: u64,
    /// The job's revision at that time.
    pub revision: u64,
    /// Its state, which only moves forward.
    pub state: JobRunState,
    /// Why it has failed or was stopped.
    pub message: String,
    /// The time of the schedule that it belongs to.
    pub scheduled_for: Option<Timestamp>,
    /// When it was created.
    pub created_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// Exit code of its last attempt, if that has exited by itself.
    pub exit_code: Option<i32>,
    /// Whether its deadline has ended it.
    pub deadline_exceeded: bool,
    /// Its containers, oldest first. They count even if their records were deleted with their node.
    pub attempts: Vec<ContainerId>,
    /// Whether it was active in a state that has been restored, and so may have succeeded since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// How a run ends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RunOutcome {
    /// An attempt has exited with code 0.
    Succeeded,
    /// Its last attempt has failed.
    Failed {
        /// The cause, for people.
        why: String,
        /// The attempt's exit code, if it has one.
        exit_code: Option<i32>,
    },
    /// Its deadline has passed, as this text describes.
    DeadlineExceeded(String),
    /// It is stopped for this reason.
    Stopped(String),
}

/// A change of a job's runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobChange {
    /// Creates a run on request, at this time.
    Start(Timestamp),
    /// Uses up the times of the schedule up to one that is due, and creates its run. Rejected if that time is used up.
    Due {
        /// The job's version that the writer saw. Rejected if it has changed.
        version: u64,
        /// The scheduled time.
        time: Timestamp,
        /// Why there is no run instead.
        skipped: Option<String>,
        /// The current time.
        at: Timestamp,
    },
    /// Records that the program of this run has started.
    Running(u32),
    /// Ends a run, unless it has ended. The control loop then stops its container.
    End {
        /// The run's number.
        run: u32,
        /// How it ends.
        outcome: RunOutcome,
        /// The current time.
        at: Timestamp,
    },
    /// Corrects a run that counts as failed, because its node has since reported a success.
    SucceedLate {
        /// The run's number.
        run: u32,
        /// The current time.
        at: Timestamp,
    },
    /// Lets the job's spec count as completed without a run, for a rollback in the same transaction.
    Settle,
}

/// The runs of one job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Runs {
    /// The revision of the last write. It is not the job's version, so that runs do not conflict with updates.
    version: u64,
    /// Oldest first. The latest is always kept, so no number is used twice.
    kept: Vector<Arc<Run>>,
    /// Runs up to this number are of earlier specs.
    outdated: u32,
    /// Whether a rollback has restored the spec, which then needs no run.
    is_settled: bool,
    /// Times of the schedule up to this one are used up. It never moves back.
    scheduled_until: Timestamp,
}

impl Run {
    /// Whether it has not ended.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.ended_at.is_none()
    }

    /// Whether another attempt follows if the last one fails.
    pub fn has_retry(&self, config: &JobConfig) -> bool {
        !self.is_restored && self.attempts.len() <= config.retries as usize
    }

    /// Ends it. Returns the kind of its event.
    fn end(&mut self, outcome: RunOutcome, at: Timestamp) -> &'static str {
        self.deadline_exceeded = matches!(outcome, RunOutcome::DeadlineExceeded(_));
        let (kind, state, message, exit_code) = match outcome {
            RunOutcome::Succeeded => ("job.succeeded", JobRunState::Succeeded, String::new(), Some(0)),
            RunOutcome::Failed { why, exit_code } => ("job.failed", JobRunState::Failed, why, exit_code),
            RunOutcome::DeadlineExceeded(why) => ("job.failed", JobRunState::Failed, why, None),
            RunOutcome::Stopped(why) => ("job.stopped", JobRunState::Stopped, why, None),
        };
        (self.state, self.message, self.exit_code, self.ended_at) = (state, message, exit_code, Some(at));
        kind
    }
}

impl Runs {
    fn last_number(&self) -> u32 {
        self.kept.last().map_or(0, |run| run.number)
    }

    /// Returns how far the current spec has come; `None` if it still needs a run.
    fn current(&self) -> Option<JobRunState> {
        let latest = self.kept.last().filter(|run| run.number > self.outdated);
        latest.map(|run| run.state).or(self.is_settled.then_some(JobRunState::Succeeded))
    }

    fn active(&mut self, number: u32) -> Option<&mut Run> {
        self.kept.iter_mut().find(|run| run.number == number && run.is_active()).map(Arc::make_mut)
    }

    fn open(&mut self, job: &Service, scheduled_for: Option<Timestamp>, at: Timestamp) {
        let run = Run {
            number: self.last_number().saturating_add(1),
            made_at: self.version,
            revision: job.generation,
            state: JobRunState::Pending,
            scheduled_for,
            created_at: at,
            ..Run::default()
        };
        self.kept.push_back(Arc::new(run));
    }

    /// Forgets the oldest ended runs beyond the job's limit, but not the one that has `just_ended`: a client may be
    /// waiting for its result. With `spares_failure`, nor the last result if that is a problem.
    fn prune(&mut self, job: &Service, just_ended: u32, spares_failure: bool) {
        let keep = job.spec.job.as_ref().map(|config| config.keep as usize).filter(|keep| *keep > 0);
        let ended = self.kept.iter().filter(|run| !run.is_active()).map(|run| run.number).collect::<Vec<_>>();
        let excess = ended.len().saturating_sub(keep.unwrap_or(KEPT_RUNS));
        let result = self.kept.iter().rfind(|run| matches!(run.state, JobRunState::Succeeded | JobRunState::Failed));
        let failure = result.filter(|run| spares_failure && run.state == JobRunState::Failed);
        let spared = [just_ended, self.last_number(), failure.map_or(0, |run| run.number)];
        let forgotten: Vec<_> = ended.into_iter().filter(|number| !spared.contains(number)).take(excess).collect();
        self.kept.retain(|run| !forgotten.contains(&run.number));
    }
}

impl ServiceSpec {
    /// Whether it is a job that runs when it is created and when its container's spec changes.
    #[must_use]
    pub fn runs_on_change(&self) -> bool {
        self.job.as_ref().is_some_and(|config| config.schedule.is_empty() && !config.suspended)
    }

    fn timetable(&self) -> Option<(&str, &str, bool)> {
        self.job.as_ref().map(|config| (config.schedule.as_str(), config.time_zone.as_str(), config.suspended))
    }
}

impl State {
    /// The kept runs of a job, oldest first.
    pub fn runs_of<'a>(&'a self, job: &ServiceId) -> impl Iterator<Item = &'a Arc<Run>> + use<'a> {
        self.runs.get(job).into_iter().flat_map(|runs| &runs.kept)
    }

    /// A run by number.
    #[must_use]
    pub fn run(&self, job: &ServiceId, number: u32) -> Option<&Arc<Run>> {
        self.runs_of(job).find(|run| run.number == number)
    }

    /// The run of a job that was created last.
    #[must_use]
    pub fn latest_run(&self, job: &ServiceId) -> Option<&Arc<Run>> {
        self.runs.get(job)?.kept.last()
    }

    /// Returns the state of the latest run of a job's current spec. Without one it is pending or, after a rollback, has
    /// succeeded.
    #[must_use]
    pub fn job_state(&self, job: &Service) -> JobRunState {
        self.runs.get(&job.id).and_then(Runs::current).unwrap_or(JobRunState::Pending)
    }

    /// Returns the revision at which a job's runs last changed; 0 for a service.
    pub fn runs_version(&self, job: &ServiceId) -> u64 {
        self.runs.get(job).map_or(0, |runs| runs.version)
    }

    /// Whether a job's container spec has changed since this run was created.
    pub fn is_run_outdated(&self, job: &ServiceId, run: &Run) -> bool {
        self.runs.get(job).is_some_and(|runs| run.number <= runs.outdated)
    }

    /// Returns the time up to which a job's schedule is used up.
    pub fn scheduled_until(&self, job: &Service) -> Timestamp {
        self.runs.get(&job.id).map_or(job.updated_at, |runs| runs.scheduled_until)
    }

    /// The containers of jobs on a node, ended ones too.
    pub fn attempts_on<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = &'a ContainerId> {
        self.containers_on(node).filter(|it| self.runs.contains_key(&it.service)).map(|it| &it.id)
    }

    fn runs_mut(&mut self, job: &ServiceId) -> &mut Runs {
        let runs = self.runs.entry(job.clone()).or_default();
        runs.version = self.revision;
        runs
    }

    fn emit_of_job(&mut self, kind: &str, job: &Service, message: String, at: Timestamp) {
        self.at = at;
        self.emit(EventDraft::new(kind, &job.id, &job.spec.name, message).in_stack(&job.stack));
    }

    /// Adjusts the runs of a job that is being written, so that no state has a new spec with the old one's success.
    pub(super) fn revise_runs(&mut self, known: Option<&Service>, job: &Service) {
        if job.spec.job.is_none() {
            return;
        }
        let runs = self.runs_mut(&job.id);
        // A new or resumed schedule has missed nothing.
        if known.is_none_or(|known| known.spec.timetable() != job.spec.timetable()) {
            runs.scheduled_until = runs.scheduled_until.max(job.updated_at);
        }
        if known.is_some_and(|known| known.spec.must_replace_containers(&job.spec)) {
            (runs.outdated, runs.is_settled) = (runs.last_number(), false);
        }
        if job.spec.runs_on_change() && runs.current().is_none() {
            runs.open(job, None, job.updated_at);
        }
    }

    /// Keeps a state that may be out of date from starting runs that the cluster may have had since.
    pub fn skip_possible_runs(&mut self, now: Timestamp) {
        for job in self.runs.keys().cloned().collect::<Vec<_>>() {
            let runs = self.runs_mut(&job);
            runs.scheduled_until = runs.scheduled_until.max(now);
            for run in runs.kept.clone().iter().filter(|run| run.is_active()) {
                let attempt = run.attempts.last().and_then(|id| self.container(id));
                if let Some(attempt) = attempt.filter(|last| last.node.is_some() && !last.status.state.is_failure()) {
                    // Its node knows what became of it, or reports that it no longer does.
                    let mut attempt = Container::clone(attempt);
                    attempt.status.state = attempt.status.state.max(ContainerState::Starting);
                    self.put_container(attempt);
                    if self.schema() >= SCHEMA_18
                        && let Some(run) = self.runs_mut(&job).active(run.number)
                    {
                        run.is_restored = true;
                    }
                } else if let Some(run) = self.runs_mut(&job).active(run.number) {
                    run.end(
                        RunOutcome::Stopped("the cluster was restored, and may have run it before".to_owned()),
                        now,
                    );
                }
            }
        }
    }

    /// Carries out [`JobChange::Settle`]: withdraws the run that this transaction has created.
    pub(super) fn settle_job(&mut self, id: &ServiceId) {
        if self.runs.contains_key(id) {
            let runs = self.runs_mut(id);
            if runs.kept.last().is_some_and(|run| run.made_at == runs.version) {
                runs.kept.pop_back();
            }
            (runs.outdated, runs.is_settled) = (runs.last_number(), true);
        }
    }

    /// Adds a job's new container to its run. Rejected if the run has ended, or has had this attempt.
    pub(super) fn record_attempt(&mut self, container: &Container) -> Result<(), Rejection> {
        let Some(job) = self.service(&container.service).filter(|it| it.spec.job.is_some()).cloned() else {
            return Ok(());
        };
        let (number, earlier) = (container.slot, container.failures);
        let run = self.runs_mut(&job.id).active(number).filter(|run| run.attempts.len() == earlier as usize);
        run.ok_or_else(|| Rejection::Conflict(job.label()))?.attempts.push(container.id.clone());
        let (kind, message) = match earlier {
            0 => ("job.started", format!("run {number}")),
            _ => ("job.retried", format!("run {number}, attempt {}", earlier + 1)),
        };
        self.emit_of_job(kind, &job, message, container.created_at);
        Ok(())
    }

    pub(super) fn change_job(&mut self, id: &ServiceId, change: &JobChange) -> Result<(), Rejection> {
        let job = Arc::clone(self.services.find(id)?);
        match *change {
            JobChange::Start(at) => {
                let runs = self.runs_mut(id);
                runs.open(&job, None, at);
                let message = format!("run {}", runs.last_number());
                self.emit_of_job("job.requested", &job, message, at);
            }
            JobChange::Due { version, time, ref skipped, at } => {
                let runs = self.runs_mut(id);
                if version != job.version || time <= runs.scheduled_until {
                    return Err(Rejection::Conflict(job.label()));
                }
                runs.scheduled_until = time;
                match skipped {
                    Some(why) => self.emit_of_job("job.skipped", &job, why.clone(), at),
                    None => runs.open(&job, Some(time), at),
                }
            }
            JobChange::Running(number) => {
                if let Some(run) = self.runs_mut(id).active(number) {
                    run.state = JobRunState::Running;
                }
            }
            JobChange::End { run: number, ref outcome, at } => {
                let spares_failure = self.schema() >= SCHEMA_19;
                let runs = self.runs_mut(id);
                let Some(run) = runs.active(number) else { return Ok(()) };
                let kind = run.end(outcome.clone(), at);
                let message = match run.message.as_str() {
                    "" => format!("run {number}"),
                    why => format!("run {number}: {why}"),
                };
                runs.prune(&job, number, spares_failure);
                self.emit_of_job(kind, &job, message, at);
            }
            JobChange::SucceedLate { run: number, at } => {
                let has_failed = |run: &&mut Arc<Run>| run.number == number && run.state == JobRunState::Failed;
                let Some(run) = self.runs_mut(id).kept.iter_mut().find(has_failed) else { return Ok(()) };
                let kind = Arc::make_mut(run).end(RunOutcome::Succeeded, at);
                self.emit_of_job(kind, &job, format!("run {number}: its node has reported that late"), at);
            }
            JobChange::Settle => self.settle_job(id),
        }
        Ok(())
    }
}
