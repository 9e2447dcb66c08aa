//! Problems of the managers and their log.

use std::time::Duration;

use warren_proto::v1::{Problem, Severity};
use warren_raft::Status;

use super::{problem::ProblemSubject, section::Section};
use crate::state::State;

/// How many log entries a manager may lag behind before this is reported.
const BEHIND: u64 = 1000;
/// Time in which other managers answer a new leader.
pub(super) const FIRST_ANSWER: Duration = Duration::from_secs(5);
/// How long an entry may wait for its commit.
const STALLED: Duration = Duration::from_secs(5);

/// `leads_for` is how long this manager has been leading.
pub(super) fn section(status: &Status, leads_for: Duration, state: &State) -> Section {
    let mut awaited = 0;
    let mut problems = Vec::new();
    for member in &status.members {
        let answers = status.answers(member.id);
        let behind = status.lag.get(&member.id).copied().unwrap_or(0);
        let (kind, what) = match (status.stopped.get(&member.id), status.heard.get(&member.id)) {
            (Some(cause), _) => ("manager_down", format!("has stopped: {cause}")),
            _ if answers && behind > BEHIND => ("manager_behind", format!("is {behind} log entries behind")),
            _ if answers => continue,
            (_, None) if leads_for < FIRST_ANSWER => {
                awaited += 1;
                continue;
            }
            (_, None) => ("manager_down", "has not answered this leader yet".to_owned()),
            (_, Some(silent)) => ("manager_down", format!("has been silent for {} s", silent.as_secs())),
        };
        let hostname = state.manager(member.id).map_or("", |manager| manager.hostname.as_str());
        let message = format!("manager {} ({hostname}) {what}", member.id);
        problems.push(ProblemSubject::manager(member.id).has(kind, Severity::Warning, message));
    }
    if status.is_joint {
        let message = "a change of the voting managers is not complete".to_owned();
        problems.push(ProblemSubject::cluster().has("voters_changing", Severity::Warning, message));
    }

    let voters = status.members.iter().filter(|member| member.voter);
    let answering = voters.clone().filter(|member| status.answers(member.id)).count();
    let voters = voters.count();
    let spare = answering.saturating_sub(voters / 2 + 1);
    let plural = if spare == 1 { "" } else { "s" };
    let not_yet = if awaited == 0 { String::new() } else { format!(", {awaited} not heard from yet") };
    let well = format!("{answering} of {voters} voters answer{not_yet}; tolerates {spare} failure{plural}");
    Section::new("managers", well, awaited, problems)
}

pub(super) fn stalled_commits(status: &Status, stalled_for: Duration) -> Option<Problem> {
    (stalled_for >= STALLED).then(|| {
        let waiting = status.last_log_index.saturating_sub(status.applied_index);
        let message = format!("nothing has been committed for {} s; waiting changes: {waiting}", stalled_for.as_secs());
        let subject = ProblemSubject::cluster()
            .advise("check the managers' disks, and the speed and MTU of the links between them");
        subject.has("commits_stalled", Severity::Critical, message)
    })
}

/// The problem of a manager that has stopped, and has no other to speak for it.
pub(super) fn stopped_alone(id: u64, cause: &str) -> Problem {
    ProblemSubject::manager(id).advise("free or repair its disk; it then restarts by itself").has(
        "manager_down",
        Severity::Critical,
        format!("the only manager has stopped: {cause}"),
    )
}
