//! Findings about containers that crash, or are near a limit.

use warren_proto::v1::{ActivitySignal as Signal, Finding, FindingKind as Kind};

use super::{Threshold, throttling};
use crate::tally::{Tallies, Tally};

const CRASHES: Threshold = Threshold { amount: 3.0, share: 0.0 };
const OVERFLOWS: Threshold = Threshold { amount: 3.0, share: 0.0 };
/// The window has only the times near a limit.
const LIMIT: Threshold = Threshold { amount: 1.0, share: 0.0 };

pub(super) fn findings(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    full_disks(tallies)
        .chain(near_limits(tallies))
        .chain(crashes(tallies))
        .chain(failed_starts(tallies))
        .chain(accept_queue(tallies))
}

fn crashes(tallies: &Tallies) -> Option<Finding> {
    // Many programs exit with an error code when they are stopped.
    let unrequested = tallies.total(Signal::Exits).amount - tallies.total(Signal::StopDurations).amount;
    let failed = tallies.total_faults(Signal::Exits);
    let crashes = Tally { amount: failed.amount.min(unrequested), ..failed };
    CRASHES.judge(Kind::CrashLoop, "", &crashes, crashes.amount, |_| format!("crashed {} times", crashes.amount))
}

fn failed_starts(tallies: &Tallies) -> Option<Finding> {
    let failed = tallies.total(Signal::StartFailures);
    CRASHES
        .judge(Kind::CrashLoop, "start", &failed, failed.amount, |_| format!("failed to start {} times", failed.amount))
}

fn near_limits(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::LimitUsage).filter_map(|(topic, used)| match topic.subject.as_str() {
        "open_files" => LIMIT.judge(Kind::OpenFiles, "", used, used.out_of, |share| {
            format!("a process uses {share} of its limit of open files")
        }),
        "memory" => {
            LIMIT.judge(Kind::MemoryLimit, "", used, used.out_of, |share| format!("uses {share} of its memory limit"))
        }
        // A throttled thread never sleeps either.
        "core" if throttling(tallies).is_none_or(|throttled| throttled.over_for.is_some()) => {
            LIMIT.judge(Kind::BusyThread, "", used, used.out_of, |_| "a thread uses a whole core".to_owned())
        }
        _ => None,
    })
}

fn full_disks(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.of(Signal::DiskUsage).filter_map(|(topic, used)| {
        let word = |share| format!("the disk of {} is {share} full", topic.subject);
        LIMIT.judge(Kind::DiskFull, &topic.subject, used, used.out_of, word)
    })
}

fn accept_queue(tallies: &Tallies) -> Option<Finding> {
    let dropped = tallies.total(Signal::ListenOverflows);
    let word = |_| format!("its accept queue is full: {} attempts to connect dropped", dropped.amount);
    OVERFLOWS.judge(Kind::AcceptQueue, "", &dropped, dropped.amount, word)
}
