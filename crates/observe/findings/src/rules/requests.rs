//! Findings about the requests that a service receives, and those that it sends to its peers.

use warren_measurements::topic::{MAYBE_UNANSWERED, UNANSWERED, is_readable};
use warren_proto::v1::{ActivitySignal as Signal, Finding, FindingKind as Kind};

use super::{LOCALHOST, OPERATIONS, Threshold, is_delay_of_clients, leading, peer, slowness, tail};
use crate::{
    tally::{Tallies, Tally},
    text::seconds,
};

pub(super) fn findings(tallies: &Tallies) -> Vec<Finding> {
    // The kernel sees the ingress's requests too, but the ingress knows more about them.
    let failures =
        either(request_failures(tallies).into_iter().chain(abandoned_requests(tallies)), served_failures(tallies));
    let delays = either(slowness(tallies, Kind::SlowRequests, Signal::RequestDurations), slowly_served(tallies));
    let mut findings = [failures, delays].concat();

    // A worker may wait for its queue as long as it likes. Waits matter if the service's own clients suffer.
    let ongoing = || findings.iter().filter(|finding| finding.over_for.is_none());
    let do_clients_suffer = ongoing().next().is_some();
    let do_clients_wait = ongoing().any(is_delay_of_clients);
    findings.extend(peer_failures(tallies, do_clients_wait));
    findings.extend(slow_peers(tallies).filter(|_| do_clients_wait));
    // Calls that really hang also explain errors that come at once, as from a pool without free connections.
    findings.extend(hung_peers(tallies, do_clients_wait).filter(|_| do_clients_suffer));
    findings
}

/// Returns the preferred findings, unless there are none, or only the others are ongoing.
fn either(preferred: impl Iterator<Item = Finding>, others: impl Iterator<Item = Finding>) -> Vec<Finding> {
    let urgency = |findings: &[Finding]| findings.iter().map(|finding| finding.over_for.is_none()).max();
    let preferred = Vec::from_iter(preferred);
    let others = Vec::from_iter(others);
    if urgency(&others) > urgency(&preferred) { others } else { preferred }
}

fn request_failures(tallies: &Tallies) -> Option<Finding> {
    let (failed, all) = (tallies.total_faults(Signal::Requests), tallies.total(Signal::Requests));
    let codes: Vec<_> =
        leading(tallies.faults(Signal::Requests)).into_iter().map(|topic| topic.fault.as_str()).collect();
    let tail = tail(&tallies.total(Signal::RequestDurations));
    let word = |share| format!("{share} of requests answered {}{tail}", codes.join(" or "));
    OPERATIONS.judge(Kind::RequestFailures, "", &failed, all.amount, word)
}

fn abandoned_requests(tallies: &Tallies) -> Option<Finding> {
    let abandoned = tallies.total(Signal::AbandonedRequests);
    let all = tallies.total(Signal::Requests).amount;
    let word = |share| format!("{share} of {all} requests got no answer before their clients gave up");
    OPERATIONS.judge(Kind::RequestFailures, UNANSWERED, &abandoned, all, word)
}

fn served_failures(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::Served).filter(|(topic, _)| topic.fault != MAYBE_UNANSWERED).filter_map(|(topic, failed)| {
        let all = tallies.total_about(Signal::Served, &topic.subject).amount;
        let subject = if topic.fault == UNANSWERED { UNANSWERED } else { "" };
        let word = |share| format!("{share} of {all} requests {}", verb(&topic.fault));
        OPERATIONS.judge(Kind::RequestFailures, subject, failed, all, word)
    })
}

/// In protocols that cannot be read, a slow response cannot be told from an event that a client has waited for.
fn slowly_served(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    let unreadable: Tally =
        tallies.of(Signal::Served).filter(|(topic, _)| !is_readable(&topic.subject)).map(|(_, tally)| tally).sum();
    slowness(tallies, Kind::SlowRequests, Signal::ServedDurations)
        .filter(move |slow| slow.amount >= unreadable.amount + OPERATIONS.amount)
}

fn peer_failures(tallies: &Tallies, with_doubtful: bool) -> impl Iterator<Item = Finding> {
    let faults =
        tallies.faults(Signal::Calls).filter(move |(topic, _)| with_doubtful || topic.fault != MAYBE_UNANSWERED);
    // The commands of health checks ask `localhost`, and fail while a container starts.
    faults.filter(|(topic, _)| topic.subject != LOCALHOST).filter_map(|(topic, failed)| {
        let all = tallies.total_about(Signal::Calls, &topic.subject).amount;
        let word = |share| format!("{share} of {all} requests to {} {}", peer(&topic.subject), verb(&topic.fault));
        if topic.fault == MAYBE_UNANSWERED {
            OPERATIONS.judge(Kind::SlowPeer, &topic.subject, failed, all, word)
        } else {
            OPERATIONS.judge_fault(Kind::PeerFailures, topic, failed, all, word)
        }
    })
}

fn slow_peers(tallies: &Tallies) -> impl Iterator<Item = Finding> {
    tallies.faults(Signal::CallDurations).filter(|(topic, _)| topic.subject != LOCALHOST).filter_map(|(topic, slow)| {
        let all = tallies.total_about(Signal::CallDurations, &topic.subject).amount;
        let median = seconds(slow.durations.quantile(0.5)?);
        let takes = if peer(&topic.subject) == topic.subject { "takes" } else { "take" };
        let word = |share| format!("{} {takes} {median} for {share} of {all} requests", peer(&topic.subject));
        OPERATIONS.judge(Kind::SlowPeer, &topic.subject, slow, all, word)
    })
}

/// Hung requests take up all workers of their client, so there are too few of them for a share.
fn hung_peers(tallies: &Tallies, with_doubtful: bool) -> impl Iterator<Item = Finding> {
    const HUNG: Threshold = Threshold { amount: 1.0, share: 0.0 };
    let overdue =
        tallies.of(Signal::OverdueCalls).filter(move |(topic, _)| with_doubtful || topic.fault != MAYBE_UNANSWERED);
    overdue.filter(|(topic, _)| topic.subject != LOCALHOST).filter_map(|(topic, waited)| {
        let count = (waited.amount / waited.out_of).round();
        let word = |_| {
            if count > 1.0 {
                format!("{count} requests to {} hang", peer(&topic.subject))
            } else {
                format!("a request to {} hangs", peer(&topic.subject))
            }
        };
        let finding = HUNG.judge(Kind::HungPeer, &topic.subject, waited, waited.amount, word)?;
        Some(Finding { amount: count, ..finding })
    })
}

fn verb(fault: &str) -> &'static str {
    if matches!(fault, UNANSWERED | MAYBE_UNANSWERED) { "got no answer" } else { "failed" }
}
