//! Selects the signal that decides, and says in one sentence what it shows.

use std::cmp::Reverse;

use warren_manager_state::Container;
use warren_measurements::Complaint;
use warren_proto::v1::{self, VerdictOutcome, VerdictReason};

use super::{
    comparison::{Compared, Conclusion, MIN_SAMPLES, Ratio},
    crashes,
    evidence::Evidence,
    witnesses::Relation,
};

const BLIND: &str = "the results of its requests cannot be seen: they are encrypted, or in another protocol";

/// Returns the verdict on a deployment. `containers` are those of its service, including the ended ones.
/// The reasons that an operator has `accepted` come last, so that they hide no other.
pub(super) fn judge(
    evidence: &Evidence,
    containers: &[&Container],
    threshold_percent: u32,
    accepted: &[VerdictReason],
) -> v1::Verdict {
    let (subject, threshold) = (evidence.subject, f64::from(threshold_percent) / 100.0);
    let oom_kills = crashes::compare(subject, containers, threshold, |it| evidence.oom_kills(it)).map(|(new, old)| {
        worse(VerdictReason::OomKills, format!("{new} processes were killed for lack of memory, before {old}"))
    });
    let restarts = crashes::compare(subject, containers, threshold, crashes::failures)
        .map(|(new, old)| worse(VerdictReason::Restarts, format!("new containers failed {new} times, before {old}")));

    let Evidence { forwarded, served, .. } = evidence;
    let hang = forwarded.hung_requests().or_else(|| served.hung_requests()).map(|requests| {
        worse(VerdictReason::RequestFailures, format!("new containers answered none of their last {requests} requests"))
    });

    let [slow_forwarded, slow_served] =
        [forwarded, served].map(|traffic| format!("took over {:.0} ms", traffic.latency.limit.unwrap_or(0.0) * 1000.0));
    let mut signals = [
        (&forwarded.failures, VerdictReason::RequestFailures, "requests", "failed"),
        (&served.failures, VerdictReason::RequestFailures, "requests", "failed"),
        (&evidence.dns_queries, VerdictReason::DnsFailures, "DNS queries", "failed"),
        (&evidence.connects, VerdictReason::ConnectFailures, "connections", "failed"),
        (&forwarded.latency.slow, VerdictReason::Latency, "requests", slow_forwarded.as_str()),
        (&served.latency.slow, VerdictReason::Latency, "requests", slow_served.as_str()),
    ]
    .map(|(comparison, reason, operations, fault)| {
        let compared = comparison.clone().conclude(threshold);
        (compared, describe(compared, reason, operations, fault))
    })
    .to_vec();
    for compared in [forwarded, served].into_iter().filter_map(|traffic| traffic.rejections.conclude(threshold)) {
        signals.push((compared, describe(compared, VerdictReason::RequestFailures, "requests", "were rejected")));
    }
    signals.sort_by_key(|(compared, _)| Reverse((compared.conclusion, compared.new.count > 0.0)));

    let (compared, leading) = &mut signals[0];
    if compared.conclusion != Conclusion::Worse && evidence.is_blind() {
        let mut callers = evidence.callers.failures.clone().conclude(threshold);
        if evidence.witnesses.excuses_failures || !evidence.callers.are_heard() {
            callers.conclusion = callers.conclusion.min(Conclusion::Doubtful);
        }
        if callers.conclusion < compared.conclusion.max(Conclusion::NoWorse) {
            leading.set_outcome(VerdictOutcome::Inconclusive);
            leading.message =
                if compared.new.count > 0.0 { format!("{}; {BLIND}", leading.message) } else { BLIND.to_owned() };
        } else {
            *leading = describe(callers, VerdictReason::RequestFailures, "requests to its callers", "failed");
        }
    }

    let incident = evidence.witnesses.incident(threshold).map(describe_incident);
    let signals = signals.into_iter().map(|(_, verdict)| verdict);
    let all = oom_kills.into_iter().chain(restarts).chain(hang).chain(signals).chain(incident);
    all.min_by_key(|it| (it.outcome() != VerdictOutcome::Worse, accepted.contains(&it.reason()))).unwrap_or_default()
}

/// Names no caller: it may be of another stack.
fn describe_incident((relation, complaint): &(Relation, Complaint)) -> v1::Verdict {
    let reason = if complaint.failure_rise.is_some() { VerdictReason::RequestFailures } else { VerdictReason::Latency };
    let whose = if *relation == Relation::Deployed { "its" } else { "a caller's" };
    worse(reason, format!("an incident began for {whose} requests: {}", complaint.figures))
}

fn describe(compared: Compared, reason: VerdictReason, operations: &str, fault: &str) -> v1::Verdict {
    let Compared { conclusion, new, old } = compared;
    let before = if old.count > 0.0 { format!("before {} %", percent(old)) } else { "none were counted before".into() };
    let counts = format!("{} % of {} {operations} {fault}, {before}", percent(new), new.count);
    let (outcome, message) = match conclusion {
        Conclusion::Worse => return worse(reason, counts),
        Conclusion::NoWorse => (VerdictOutcome::NoWorse, counts),
        _ if new.count == 0.0 => (VerdictOutcome::Inconclusive, "no traffic to compare".to_owned()),
        Conclusion::TooFewSamples if new.count < MIN_SAMPLES => {
            (VerdictOutcome::Inconclusive, format!("too few {operations} to compare: {}", new.count))
        }
        Conclusion::TooFewSamples | Conclusion::Doubtful => (VerdictOutcome::Inconclusive, counts),
    };
    v1::Verdict { outcome: outcome.into(), message, ..Default::default() }
}

fn worse(reason: VerdictReason, message: String) -> v1::Verdict {
    v1::Verdict { outcome: VerdictOutcome::Worse.into(), reason: reason.into(), message }
}

fn percent(ratio: Ratio) -> f64 {
    (ratio.share() * 100.0).round()
}
