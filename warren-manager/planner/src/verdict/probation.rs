//! Judges a deployment that is on probation; see ADR 75.
//!
//! It may be watched for a hundred times as long as during its deployment, against counts from the past. Whatever comes
//! and goes by itself on a small site would sooner or later look like its fault. So fewer signals count, and they must last.

use warren_manager_state::{Container, State, ids::ServiceId};
use warren_measurements::Complaint;
use warren_proto::v1::VerdictOutcome;
use warren_spec::Stack;

use super::{
    comparison::{Cohort, Ratio, SEVERAL},
    confirmation::{Assessment, inconclusive},
    crashes,
    evidence::Evidence,
    judge::{BLIND, breakdowns, failed_requests, put_decisive_first, rejected_requests, slow_requests},
    witnesses::{COINCIDENT, time},
};

/// Judges by the service's own requests and containers.
pub(super) fn judge(evidence: &Evidence, containers: &[&Container], threshold_percent: u32) -> Assessment {
    let threshold = f64::from(threshold_percent) / 100.0;
    // A node restarts containers by itself after a reboot too.
    let failures = |container: &Container| crashes::failures(container) - u64::from(container.status.restarts);
    if let Some(verdict) = breakdowns(evidence, containers, threshold, failures).next() {
        return Assessment { verdict, counts: None };
    }

    let traffic = [&evidence.forwarded, &evidence.served];
    let mut signals = Vec::from(traffic.map(|traffic| failed_requests(traffic, threshold)));
    signals.extend(traffic.map(|traffic| slow_requests(traffic, threshold)));
    let rejections = traffic.into_iter().filter_map(|traffic| traffic.rejections.conclude_on_probation(threshold));
    signals.extend(rejections.map(rejected_requests));
    put_decisive_first(&mut signals);

    let (compared, leading) = signals.swap_remove(0);
    let is_hidden = leading.outcome() != VerdictOutcome::Worse && evidence.is_blind();
    Assessment { verdict: if is_hidden { inconclusive(BLIND.to_owned()) } else { leading }, counts: Some(compared.new) }
}

/// Whether a service's trouble is due to something else than its revision.
///
/// A broken revision may make a peer look guilty, as with bad SQL or a wrong password. But it does so from its first
/// requests, and to a peer that runs as before.
pub(super) fn has_other_culprit(
    state: &State,
    service: &ServiceId,
    evidence: &Evidence,
    complaint: &Complaint,
) -> bool {
    let ended_at = state.probation(service).and_then(|deployment| deployment.ended_at);
    let Some((culprit, ended_at)) = complaint.culprit.as_ref().zip(ended_at) else { return false };
    let onset = time(complaint.onset);
    if *culprit == complaint.service {
        return onset > ended_at.after(COINCIDENT);
    }

    let Ratio { count, failures } = evidence.main_traffic().failures.clone().counted(Cohort::New);
    let has_worked = count - failures >= SEVERAL as f64 && onset > ended_at;
    let is_sole_victim = complaint.sole_victim.as_ref() == Some(&complaint.service);
    let (stack, name) = Stack::split(culprit);
    let has_peer_changed = state.service_named(&stack, name).is_some_and(|peer| {
        let containers = || state.containers_of(&peer.id);
        !containers().any(|it| it.is_live() && it.status.serves())
            || containers().any(|it| it.status.finished_at > Some(ended_at))
    });
    (has_worked && !is_sole_victim) || has_peer_changed
}
