//! Selects the signal that decides, and says in one sentence what it shows.

use std::cmp::Reverse;

use warren_manager_state::Container;
use warren_measurements::Complaint;
use warren_proto::v1::{self, VerdictOutcome, VerdictReason};

use super::{
    comparison::{Compared, Conclusion, MIN_SAMPLES, Ratio},
    crashes,
    evidence::Evidence,
    traffic::Traffic,
    witnesses::Relation,
};

pub(super) const BLIND: &str = "the results of its requests cannot be seen: they are encrypted, or in another protocol";

/// A comparison, and the verdict that it alone would give.
pub(super) type Signal = (Compared, v1::Verdict);

/// Returns the verdict on a deployment. `containers` are those of its service, including the ended ones.
/// The reasons that an operator has `accepted` come last, so that they hide no other.
pub(super) fn judge(
    evidence: &Evidence,
    containers: &[&Container],
    threshold_percent: u32,
    accepted: &[VerdictReason],
) -> v1::Verdict {
    let threshold = f64::from(threshold_percent) / 100.0;
    let Evidence { forwarded, served, .. } = evidence;
    let mut signals = Vec::from([forwarded, served].map(|traffic| failed_requests(traffic, threshold)));
    for (comparison, reason, operations) in [
        (&evidence.dns_queries, VerdictReason::DnsFailures, "DNS queries"),
        (&evidence.connects, VerdictReason::ConnectFailures, "connections"),
    ] {
        let compared = comparison.clone().conclude(threshold);
        signals.push((compared, describe(compared, reason, operations, "failed")));
    }
    signals.extend([forwarded, served].map(|traffic| slow_requests(traffic, threshold)));
    signals.extend(
        [forwarded, served].into_iter().filter_map(|it| it.rejections.conclude(threshold)).map(rejected_requests),
    );
    put_decisive_first(&mut signals);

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
    let all = breakdowns(evidence, containers, threshold, crashes::failures).chain(signals).chain(incident);
    all.min_by_key(|it| (it.outcome() != VerdictOutcome::Worse, accepted.contains(&it.reason()))).unwrap_or_default()
}

/// Returns the verdicts that need no test of significance: OOM kills, failed containers and a hang. All are "worse".
pub(super) fn breakdowns(
    evidence: &Evidence,
    containers: &[&Container],
    threshold: f64,
    failures: impl Fn(&Container) -> u64,
) -> impl Iterator<Item = v1::Verdict> {
    let Evidence { subject, forwarded, served, .. } = evidence;
    let oom_kills = crashes::compare(*subject, containers, threshold, |it| evidence.oom_kills(it)).map(|(new, old)| {
        worse(VerdictReason::OomKills, format!("{new} processes were killed for lack of memory, before {old}"))
    });
    let restarts = crashes::compare(*subject, containers, threshold, failures)
        .map(|(new, old)| worse(VerdictReason::Restarts, format!("new containers failed {new} times, before {old}")));
    let hang = forwarded.hung_requests().or_else(|| served.hung_requests()).map(|requests| {
        worse(VerdictReason::RequestFailures, format!("new containers answered none of their last {requests} requests"))
    });
    [oom_kills, restarts, hang].into_iter().flatten()
}

pub(super) fn failed_requests(traffic: &Traffic, threshold: f64) -> Signal {
    let compared = traffic.failures.clone().conclude(threshold);
    (compared, describe(compared, VerdictReason::RequestFailures, "requests", "failed"))
}

pub(super) fn slow_requests(traffic: &Traffic, threshold: f64) -> Signal {
    let compared = traffic.latency.slow.clone().conclude(threshold);
    let fault = format!("took over {:.0} ms", traffic.latency.limit.unwrap_or(0.0) * 1000.0);
    (compared, describe(compared, VerdictReason::Latency, "requests", &fault))
}

pub(super) fn rejected_requests(compared: Compared) -> Signal {
    (compared, describe(compared, VerdictReason::RequestFailures, "requests", "were rejected"))
}

pub(super) fn put_decisive_first(signals: &mut [Signal]) {
    signals.sort_by_key(|(compared, _)| Reverse((compared.conclusion, compared.new.count > 0.0)));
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
