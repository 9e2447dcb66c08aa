//! Problems of backups and restores.

use std::{collections::BTreeMap, time::Duration};

use warren_proto::v1::{self, BackupState, Problem, Severity};
use warren_spec::coarse;

use super::problem::ProblemSubject;
use crate::{
    api::lookup::Scope,
    clock::Timestamp,
    control::schedule::Schedule,
    state::{BackupSetup, State, time_of},
};

/// A backup may take as long as the last one, and the schedule's interval within these bounds.
const MIN_GRACE: Duration = Duration::from_secs(60);
const MAX_GRACE: Duration = Duration::from_secs(6 * 3600);
/// How long a failed restore is a problem, unless it is repeated.
const FAILED_RESTORE: Duration = Duration::from_secs(3600);

pub(super) fn problems(state: &State, scope: &Scope, now: Timestamp) -> Vec<Problem> {
    let mut problems = Vec::new();
    for volume in state.half_restored().filter(|volume| scope.includes(&volume.stack)) {
        let next_step = match &state.catalogue().setup {
            None => "turn backups on again, or see `warren backup cancel --help`".to_owned(),
            Some(_) if state.is_lost(volume) => format!("run `warren backup restore --stack {}`", volume.stack),
            Some(_) => {
                "remove the cause that `warren backup ls` shows, or see `warren backup cancel --help`".to_owned()
            }
        };
        let subject = ProblemSubject::new("volume", &volume.stack, &volume.name).advise(next_step);
        let message =
            format!("the restore of volume {} has not finished, so its services wait", volume.qualified_name());
        problems.push(subject.has("restore_unfinished", Severity::Critical, message));
    }

    let Some(setup) = &state.catalogue().setup else { return problems };
    if scope.is_everything() {
        problems.extend(of_cluster(state, setup, now));
    }
    problems.extend(of_volumes(state, setup, scope, now));
    problems
}

fn of_cluster(state: &State, setup: &BackupSetup, now: Timestamp) -> Vec<Problem> {
    let subject =
        ProblemSubject::cluster().advise("see `warren backup ls`, remove the cause, and run `warren backup run`");
    let mut problems = Vec::new();
    if let Some(last) = state.own_backups().find(|backup| backup.only_stack.is_empty()) {
        let v1::Backup { id, error, cleanup_error, .. } = last;
        if !error.is_empty() {
            problems.push(subject.has("backup_failed", Severity::Warning, format!("backup {id} has failed: {error}")));
        } else if !cleanup_error.is_empty() {
            let message = format!("expired backups could not be deleted: {cleanup_error}");
            problems.push(subject.has("backup_cleanup_failed", Severity::Warning, message));
        }
    }
    if deadline(state, setup).is_some_and(|deadline| now > deadline) {
        let message = match state.last_complete_backup() {
            Some(last) => format!("the last complete backup is {} old", coarse(now.since(time_of(last.ended_at)))),
            None => "there is no complete backup yet".to_owned(),
        };
        problems.push(subject.has("backup_overdue", Severity::Warning, message));
    }
    if let Some(check) = state.catalogue().last_check.as_ref().filter(|check| !check.error.is_empty()) {
        let subject = subject.advise("run `restic check --read-data` for advice, and then `warren backup check`");
        let message = format!("the check of the backups has failed: {}", check.error);
        problems.push(subject.has("backup_damaged", Severity::Critical, message));
    }
    problems
}

/// Returns the time by which there should be another complete backup.
fn deadline(state: &State, setup: &BackupSetup) -> Option<Timestamp> {
    let schedule = Schedule::of_backups(&setup.settings)?;
    let last = state.last_complete_backup();
    let started = time_of(last.and_then(|last| last.started_at));
    let ended = time_of(last.and_then(|last| last.ended_at));
    let due = schedule.after(started.max(setup.since))?;
    let grace = schedule.after(due)?.since(due).clamp(MIN_GRACE, MAX_GRACE);
    Some(due.max(ended).after(ended.since(started) + grace))
}

fn of_volumes(state: &State, setup: &BackupSetup, scope: &Scope, now: Timestamp) -> Vec<Problem> {
    let mut last_attempts = BTreeMap::new();
    // Also the one that is running.
    for backup in state.catalogue().backups.iter().rev().filter(|backup| !backup.foreign) {
        for copy in &backup.volumes {
            last_attempts.entry(&copy.name).or_insert((backup, copy));
        }
    }
    let restores = state.catalogue().restores.iter();
    let last_restores = BTreeMap::from_iter(
        restores.flat_map(|restore| restore.volumes.iter().map(move |volume| (&volume.name, restore))),
    );

    let mut problems = Vec::new();
    for volume in state.volumes().filter(|volume| scope.includes(&volume.stack) && !setup.excludes(volume)) {
        let name = volume.qualified_name();
        let mut report = |kind, message, command| {
            let next_step = format!("run `warren backup {command} --stack {}`", volume.stack);
            let subject = ProblemSubject::new("volume", &volume.stack, &volume.name).advise(next_step);
            problems.push(subject.has(kind, Severity::Warning, message));
        };
        if state.is_lost(volume)
            && let Some(backup) = state.last_backup_of(volume)
        {
            let age = coarse(now.since(time_of(backup.ended_at)));
            let message =
                format!("the node of volume {name} is down or removed; its backup {} is {age} old", backup.id);
            report("volume_lost", message, "restore --dry-run");
        } else if let Some((backup, copy)) = last_attempts.get(&name).filter(|(_, copy)| !copy.error.is_empty()) {
            // One problem of the cluster stands for all its volumes.
            let is_told =
                backup.state() == BackupState::Failed && backup.only_stack.is_empty() && scope.is_everything();
            if !is_told {
                report("backup_partial", format!("backup {} lacks volume {name}: {}", backup.id, copy.error), "run");
            }
        }
        if let Some(restore) = last_restores.get(&name).filter(|restore| restore.state() == BackupState::Failed)
            && now.since(time_of(restore.ended_at)) < FAILED_RESTORE
            && state.unfinished_restore(volume).is_none()
        {
            report("restore_failed", format!("the restore of volume {name} has failed"), "ls");
        }
    }
    problems
}
