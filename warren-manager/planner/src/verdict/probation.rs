//! Judges a deployment that is on probation; see ADR 75.
//!
//! A probation may last a hundred times as long as its deployment, and compares with counts from the past. Whatever
//! comes and goes by itself on a small site would sooner or later look like the new revision's fault. So the rules are
//! stricter than those of `decision`:
//!
//! - Only the service's own requests and containers count: no callers, incidents, DNS queries or connections.
//! - A verdict of "worse" must last; see `confirmation`.
//! - The probation ends when anything else could explain failures; see [`has_other_culprit`].
//! - It also ends after a good start; see [`has_started_well`].

use warren_manager_state::{Container, State, clock::Timestamp, ids::ServiceId};
use warren_measurements::{Complaint, limits::SEVERAL};
use warren_proto::v1::VerdictOutcome;
use warren_spec::Stack;

use super::{
    attribution::{MAX_ONSET_DELAY, timestamp},
    confirmation::{Assessment, SignalCounts},
    crashes,
    decision::{SignalVerdict, decisive, outright_failures, share_of_percent, unexcused_failures, unless_failing},
    evidence::Evidence,
    wording::{UNREADABLE_RESULTS, inconclusive},
};

/// Judges by the service's own requests and containers. The result is not confirmed yet.
pub(super) fn assess(evidence: &Evidence, containers: &[&Container], threshold_percent: u32) -> Assessment {
    let threshold = share_of_percent(threshold_percent);
    // Restarts do not count: a node also restarts containers by itself after a reboot.
    let failures = outright_failures(evidence, containers, threshold, crashes::final_failures);
    if let Some(verdict) = failures.into_iter().next() {
        return Assessment { verdict, counts: None };
    }

    let Evidence { forwarded, served, .. } = evidence;
    let mut signals =
        vec![SignalVerdict::failed_requests(forwarded, threshold), SignalVerdict::failed_requests(served, threshold)];
    if !evidence.had_old_cohort_failed() {
        signals.extend([forwarded, served].map(|traffic| SignalVerdict::slow_requests(traffic, threshold)));
        for traffic in [forwarded, served] {
            signals.extend(traffic.rejections.conclude_on_probation(threshold).map(SignalVerdict::rejected_requests));
        }
    }
    signals.extend(unexcused_failures(evidence, threshold));
    let signal = decisive(&signals);
    let SignalVerdict { compared, mut verdict } = signals.swap_remove(signal);
    // A few readable requests can show a fault, but cannot vouch for all the others.
    if verdict.outcome() != VerdictOutcome::Worse && evidence.are_results_unreadable() {
        verdict = inconclusive(UNREADABLE_RESULTS.to_owned());
    }
    Assessment { verdict: unless_failing(evidence, verdict), counts: Some(SignalCounts { signal, new: compared.new }) }
}

/// Whether the new containers have served well for a while. What fails from then on more likely has another cause, and a
/// rollback would take a working release away from the data that it has written.
pub(super) fn has_started_well(evidence: &Evidence, threshold_percent: u32) -> bool {
    /// A release that fails half of its requests has such a start once in 1,024 tries.
    const REQUESTS: f64 = 10.0;
    /// As long as [`MAX_ONSET_DELAY`], within which trouble is put down to a change.
    const PERIODS: u32 = 30;

    let traffic = evidence.main_traffic();
    let new = traffic.failures.totals().new;
    traffic.soundness.periods_in_use() >= PERIODS
        && new.count >= REQUESTS
        && new.share() <= share_of_percent(threshold_percent)
        && !traffic.is_suspect()
        && !evidence.are_results_unreadable()
}

/// Whether a service's complaint is due to something else than its revision.
///
/// A broken revision may make a peer look guilty, as with bad SQL or a wrong password. But it does so from its first
/// requests, and to a peer that runs as before.
pub(super) fn has_other_culprit(
    state: &State,
    service: &ServiceId,
    evidence: &Evidence,
    complaint: &Complaint,
) -> bool {
    let Some(culprit) = &complaint.culprit else { return false };
    let Some(deployed_at) = state.probation(service).and_then(|deployment| deployment.ended_at) else { return false };
    let onset = timestamp(complaint.onset);

    // The service is short of a resource. Soon after the deployment, the new revision may be what needs more of it.
    if *culprit == complaint.service {
        return onset > deployed_at.after(MAX_ONSET_DELAY);
    }
    if is_down_or_has_lost_container(state, culprit, deployed_at) {
        return true;
    }
    // A peer that answers only this service with errors may be getting bad requests.
    if complaint.sole_victim.as_ref() == Some(&complaint.service) {
        return false;
    }
    // The peer is to blame if the new revision had worked before the trouble began.
    let requests = evidence.main_traffic().failures.totals().new;
    requests.count - requests.failures >= f64::from(SEVERAL) && onset > deployed_at
}

/// Whether the service with this qualified name has no container that serves, or has lost one since a time. It is
/// `false` for a host outside the cluster.
fn is_down_or_has_lost_container(state: &State, qualified_name: &str, since: Timestamp) -> bool {
    let (stack, name) = Stack::split(qualified_name);
    let Some(peer) = state.service_named(&stack, name) else { return false };
    let serves = state.containers_of(&peer.id).any(|container| container.is_live() && container.status.serves());
    let has_lost_container = state.containers_of(&peer.id).any(|container| container.status.finished_at > Some(since));
    !serves || has_lost_container
}
