//! Findings about containers that end again and again, or are near a limit.
//!
//! Events are counted over the window. Levels, like the use of a limit, are in the window only for the intervals in which
//! they were high, so any amount of them is a finding.

use warren_proto::v1::{ActivitySignal as Signal, Finding, FindingKind as Kind};

use super::{threshold::Threshold, waiting::throttling};
use crate::{
    tally::{Tallies, Tally},
    text::{percent, seconds},
};

/// A kill takes no time, so it counts as ongoing for a minute: the longest time between two of the leader's inquiries.
const KILLS: Threshold = Threshold { lasts: 60.0, ..Threshold::ANY };

/// Stops of a workload that is restarted in a loop. A person who tries something out restarts a container a few times.
const RESTARTS: Threshold = Threshold { amount: 5.0, ..Threshold::ANY };

/// The number of times that each container must have been stopped for such a loop. A rollout stops each once, and its
/// rollback once more.
const STOPS_PER_CONTAINER: f64 = 3.0;

pub(super) fn findings(tallies: &Tallies) -> Vec<Finding> {
    let mut findings = Vec::from_iter(oom_kills(tallies));
    findings.extend(full_disks(tallies));
    findings.extend(near_limits(tallies));
    findings.extend(crashes(tallies).or_else(|| restart_loop(tallies)));
    findings.extend(failed_starts(tallies));
    findings.extend(accept_wait(tallies));
    findings.extend(accept_queue(tallies));
    findings
}

fn oom_kills(tallies: &Tallies) -> Option<Finding> {
    let kills = tallies.total(Signal::OomKills);
    let finding = KILLS.check(Kind::OomKills, "", &kills, kills.amount)?;
    let noun = if kills.amount > 1.0 { "processes" } else { "process" };
    Some(Finding { message: format!("out of memory: {} {noun} killed", kills.amount), ..finding })
}

fn crashes(tallies: &Tallies) -> Option<Finding> {
    // Many programs exit with an error code when they are stopped.
    let unrequested = tallies.total(Signal::Exits).amount - tallies.total(Signal::StopDurations).amount;
    let failed = tallies.total_faults(Signal::Exits);
    let crashes = Tally { amount: failed.amount.min(unrequested), ..failed };
    let finding = Threshold::SEVERAL.check(Kind::CrashLoop, "", &crashes, crashes.amount)?;
    Some(Finding { message: format!("crashed {} times", crashes.amount), ..finding })
}

/// Finds containers that another engine stops and starts again and again, as when a liveness probe fails. Their exits
/// look like those of any stop, but there are far more of them than containers.
fn restart_loop(tallies: &Tallies) -> Option<Finding> {
    // Only workloads of other engines have this signal. Warren knows why it stops its own containers.
    let running = tallies.total(Signal::Containers);
    if running.out_of == 0.0 {
        return None;
    }
    let containers = (running.amount / running.out_of).max(1.0);

    let stops = tallies.total(Signal::StopDurations);
    let restarts = Tally { amount: stops.amount.min(tallies.total(Signal::StartDurations).amount), ..stops };
    if restarts.amount < STOPS_PER_CONTAINER * containers {
        return None;
    }
    let finding = RESTARTS.check(Kind::CrashLoop, "stop", &restarts, restarts.amount)?;
    let message = format!("was stopped and started {} times, as when a liveness probe fails", restarts.amount);
    Some(Finding { message, ..finding })
}

fn failed_starts(tallies: &Tallies) -> Option<Finding> {
    let failed = tallies.total(Signal::StartFailures);
    let finding = Threshold::SEVERAL.check(Kind::CrashLoop, "start", &failed, failed.amount)?;
    Some(Finding { message: format!("failed to start {} times", failed.amount), ..finding })
}

fn near_limits(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::LimitUsage).filter_map(|(topic, used)| {
        let share = percent(used.share_of(used.out_of));
        let (kind, message) = match topic.subject.as_str() {
            "open_files" => (Kind::OpenFiles, format!("a process uses {share} of its limit of open files")),
            "memory" => (Kind::MemoryLimit, format!("uses {share} of its memory limit")),
            // A throttled thread never sleeps either.
            "core" if throttling(tallies).is_none_or(|throttled| throttled.over_for.is_some()) => {
                (Kind::BusyThread, "a thread uses a whole core".to_owned())
            }
            _ => return None,
        };
        Some(Finding { message, ..Threshold::ANY.check(kind, "", used, used.out_of)? })
    })
}

fn full_disks(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::DiskUsage).filter_map(|(topic, used)| {
        let finding = Threshold::ANY.check(Kind::DiskFull, &topic.subject, used, used.out_of)?;
        Some(Finding {
            message: format!("the disk of {} is {} full", topic.subject, percent(finding.share)),
            ..finding
        })
    })
}

fn accept_wait(tallies: &Tallies) -> Option<Finding> {
    let waited = tallies.total(Signal::AcceptWait);
    let finding = Threshold::ANY.check(Kind::AcceptQueue, "wait", &waited, waited.out_of)?;
    let wait = waited.amount / waited.out_of;
    let message = format!("connections wait {} to be accepted", seconds(wait));
    Some(Finding { message, amount: wait, ..finding })
}

fn accept_queue(tallies: &Tallies) -> Option<Finding> {
    let dropped = tallies.total(Signal::ListenOverflows);
    let finding = Threshold::SEVERAL.check(Kind::AcceptQueue, "", &dropped, dropped.amount)?;
    let message = format!("its accept queue is full: {} attempts to connect dropped", dropped.amount);
    Some(Finding { message, ..finding })
}
