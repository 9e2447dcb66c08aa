//! Decides what a notifier is told, and when. `uptime` is the time since the planner was made.
//!
//! | news | is told |
//! |---|---|
//! | a problem has begun | once it has lasted for a few seconds; again if it gets worse, or is of another incident |
//! | a problem has ended | once it has been gone for its *clearance*, unless another problem hides it |
//! | a deployment or a job has failed | at once, by its event; a job that keeps failing once an hour |
//!
//! The clearance grows each time that a problem returns. So a service that flaps for an hour gives a few messages: it is
//! soon taken for one problem that goes on.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use warren_backoff::Backoff;
use warren_manager_state::{Ledger, Notification, Selection, State, clock::Timestamp};
use warren_proto::v1::{self, Problem, Severity};
use warren_spec::Stack;

use super::news::{self, DEPLOYMENT_FAILED, ENDED, JOB_FAILED, ROLLED_BACK, urgency};
use crate::problems::{ProblemKind, stack_of};

/// How long a critical problem must last before it is told: until a third list has it.
const CRITICAL_HOLD: Duration = Duration::from_secs(3);

/// The same for any other. A container that is replaced is back within that time.
const HOLD: Duration = Duration::from_secs(10);

/// The time without a problem after which its hold begins again. In a large cluster, lists are up to 10 s apart.
const MAX_GAP: Duration = Duration::from_secs(20);

/// How long a problem must be gone before its end is told: from a little more than an incident's 12 s, up to half an hour.
const CLEARANCE: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(1800));

/// How long a problem that has ended, or a job that has failed, is remembered: twice the longest clearance.
const MEMORY: Duration = Duration::from_secs(3600);

/// The time until a new leader has the measurements that some problems rest on. It tells no end before.
const WARM_UP: Duration = Duration::from_secs(30);

/// The most notifications in an outbox. A ledger is one log entry, and a message shows far fewer.
const MAX_OUTBOX: usize = 100;

/// The most open problems in a ledger: two for each node of the largest cluster.
const MAX_OPEN: usize = 2000;

/// What one leader has seen on behalf of one notifier.
#[derive(Debug)]
pub struct NotificationPlanner {
    selection: Selection,
    /// When it last planned.
    planned_at: Duration,
    /// By the problem's id.
    sightings: BTreeMap<String, Sighting>,
    /// When the failure of a job was last told, by its id, unless it has succeeded since.
    failing_jobs: BTreeMap<String, Duration>,
}

/// When a problem was in the list.
#[derive(Clone, Copy, Debug, Default)]
struct Sighting {
    /// The time for which it was seen, without short gaps.
    lasted: Duration,
    last: Duration,
    /// How often its end was told.
    ends: u32,
    /// When it was last as severe as it was told to be.
    last_as_told: Duration,
    /// How often it has become milder than that.
    declines: u32,
}

impl NotificationPlanner {
    /// Creates a planner for what a notifier has selected.
    #[must_use]
    pub fn new(selection: Selection) -> Self {
        Self { selection, planned_at: Duration::ZERO, sightings: BTreeMap::new(), failing_jobs: BTreeMap::new() }
    }

    /// Adds what is due to the ledger's outbox. Returns whether the ledger must be stored.
    pub fn plan(
        &mut self,
        ledger: &mut Ledger,
        list: &v1::ListProblemsResponse,
        state: &State,
        uptime: Duration,
        now: Timestamp,
    ) -> bool {
        let mut news = self.beginnings(ledger, &list.problems, uptime, now);
        let has_declined = self.note_declines(ledger, &list.problems, uptime);
        news.extend(self.failures(ledger, state, &list.problems, uptime));
        if !list.incomplete && uptime >= WARM_UP {
            news.extend(self.ends(ledger, &list.problems, uptime, now));
        }
        self.planned_at = uptime;
        self.sightings.retain(|_, sighting| uptime - sighting.last < MEMORY);
        self.failing_jobs.retain(|_, told| uptime - *told < MEMORY);

        let has_news = !news.is_empty();
        for notification in news {
            post(ledger, notification);
        }
        has_news || has_declined
    }

    fn selects(&self, stack: Option<&Stack>, severity: Severity) -> bool {
        let stacks = &self.selection.stacks;
        let is_stack_selected = stacks.is_empty() || stack.is_some_and(|stack| stacks.contains(stack));
        is_stack_selected && severity >= self.selection.severity
    }

    /// Removes what a container has printed, if the notifier is to get none of that.
    fn censor(&self, mut notification: Notification) -> Notification {
        if self.selection.omits_log_lines {
            [&mut notification.message].into_iter().chain(&mut notification.why).for_each(news::remove_check_output);
        }
        notification
    }

    /// Returns the problems that are new, of another incident, or worse than they were told to be.
    fn beginnings(
        &mut self,
        ledger: &mut Ledger,
        problems: &[Problem],
        uptime: Duration,
        now: Timestamp,
    ) -> Vec<Notification> {
        let mut beginnings = Vec::new();
        // Jobs are told by their events, which are not missed if the next run succeeds at once.
        for problem in problems.iter().filter(|problem| ProblemKind::of(problem) != Some(ProblemKind::JobFailed)) {
            let is_selected = self.selects(stack_of(problem).as_ref(), problem.severity());
            let told = ledger.open.get_mut(&problem.id);
            if told.is_none() && !is_selected {
                continue;
            }
            let lasted = self.note_sighting(&problem.id, uptime);
            let is_news = told.is_none_or(|told| note_incident(told, problem) || problem.severity() > told.severity);

            if is_selected && is_news && lasted >= hold(problem) && ledger.open.len() < MAX_OPEN {
                let began = self.censor(news::beginning(problem, now));
                // Its end repeats only the message.
                let open = Notification { why: Vec::new(), next_step: String::new(), ..began.clone() };
                ledger.open.insert(problem.id.clone(), open);
                beginnings.push(began);
            }
        }
        beginnings
    }

    /// Notes that a problem is in the list, and returns for how long it has been.
    fn note_sighting(&mut self, id: &str, uptime: Duration) -> Duration {
        let sighting = self.sightings.entry(id.to_owned()).or_default();
        let was_in_last_list = sighting.last == self.planned_at;
        if uptime - sighting.last > MAX_GAP {
            sighting.lasted = Duration::ZERO;
        } else if was_in_last_list {
            sighting.lasted += uptime - sighting.last;
        }
        sighting.last = uptime;
        sighting.lasted
    }

    /// Lowers the severity of the problems that have stayed milder than they were told to be, so that the next outage is
    /// told again. Returns whether there were any.
    fn note_declines(&mut self, ledger: &mut Ledger, problems: &[Problem], uptime: Duration) -> bool {
        let mut has_declined = false;
        for problem in problems {
            let Some(told) = ledger.open.get_mut(&problem.id) else { continue };
            let Some(sighting) = self.sightings.get_mut(&problem.id) else { continue };
            if problem.severity() >= told.severity {
                sighting.last_as_told = uptime;
            } else if uptime - sighting.last_as_told >= clearance(1 + sighting.declines) {
                told.severity = problem.severity();
                sighting.declines += 1;
                has_declined = true;
            }
        }
        has_declined
    }

    /// Returns the ends of the problems that have been gone for long enough.
    fn ends(
        &mut self,
        ledger: &mut Ledger,
        problems: &[Problem],
        uptime: Duration,
        now: Timestamp,
    ) -> Vec<Notification> {
        let ended = ledger.open.extract_if(.., |id, began| {
            let sighting = self.sightings.entry(id.clone()).or_default();
            if problems.iter().any(|problem| hides(problem, began)) {
                sighting.last = uptime;
            }
            let is_over = uptime - sighting.last >= clearance(sighting.ends);
            sighting.ends += u32::from(is_over);
            is_over
        });
        ended.map(|(_, began)| Notification { event: ENDED.to_owned(), at: now, ..began }).collect()
    }

    /// Returns the failures of deployments and jobs among the new events.
    fn failures(
        &mut self,
        ledger: &mut Ledger,
        state: &State,
        problems: &[Problem],
        uptime: Duration,
    ) -> Vec<Notification> {
        let mut events = Vec::from_iter(state.events().rev().take_while(|event| event.revision > ledger.events_until));
        events.reverse();
        ledger.events_until = events.last().map_or(ledger.events_until, |latest| latest.revision);
        events.retain(|event| self.selects(Some(&event.stack), Severity::Warning));

        let rolled_back =
            BTreeSet::from_iter(events.iter().filter(|event| event.kind == ROLLED_BACK).map(|event| &event.id));
        let mut failures = Vec::new();
        for event in &events {
            let is_news = match event.kind.as_str() {
                "job.succeeded" => {
                    self.failing_jobs.remove(&event.id);
                    false
                }
                JOB_FAILED if !self.failing_jobs.contains_key(&event.id) => {
                    self.failing_jobs.insert(event.id.clone(), uptime);
                    true
                }
                // The rollback gives the same reason.
                DEPLOYMENT_FAILED => !rolled_back.contains(&event.id),
                kind => kind == ROLLED_BACK,
            };
            if is_news {
                failures.push(self.censor(news::failure(event, problems)));
            }
        }
        failures
    }
}

/// Returns how long a problem must last before it is told. Failing requests may be critical some seconds before they are
/// an incident; they wait for that, so that the message can link to it.
fn hold(problem: &Problem) -> Duration {
    let awaits_incident = ProblemKind::of(problem) == Some(ProblemKind::RequestsFailing) && problem.incident.is_empty();
    if problem.severity() == Severity::Critical && !awaits_incident { CRITICAL_HOLD } else { HOLD }
}

/// Notes the incident of a problem that was told before it had one. Returns whether the problem is now of another incident:
/// the end of one outage may still be held back when the next begins.
fn note_incident(told: &mut Notification, problem: &Problem) -> bool {
    if told.incident.is_empty() {
        told.incident.clone_from(&problem.incident);
    }
    !problem.incident.is_empty() && told.incident != problem.incident
}

/// Whether a problem keeps the leader from seeing another one of its subject.
fn hides(problem: &Problem, told: &Notification) -> bool {
    let is_same_subject =
        problem.name == told.name && problem.object_kind == told.object_kind && stack_of(problem) == told.stack;
    if !is_same_subject {
        return false;
    }
    let kinds = ProblemKind::of(problem).zip(ProblemKind::of_id(&told.problem));
    kinds.is_some_and(|(listed, told)| listed.hides(told))
}

/// Doubles twice for each return of a problem: 15 s, 1 min, 4 min.
fn clearance(returns: u32) -> Duration {
    CLEARANCE.after_failures(1 + 2 * returns)
}

/// Adds a notification to the outbox. In a full one, the oldest of the least urgent makes room.
fn post(ledger: &mut Ledger, notification: Notification) {
    ledger.outbox.push(notification);
    if ledger.outbox.len() > MAX_OUTBOX
        && let Some((least, _)) = ledger.outbox.iter().enumerate().min_by_key(|(_, news)| urgency(news))
    {
        ledger.outbox.remove(least);
        ledger.omitted += 1;
    }
}
