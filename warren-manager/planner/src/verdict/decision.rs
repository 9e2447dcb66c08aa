//! Selects the one result that becomes the verdict on a deployment.
//!
//! The candidates are, in this order:
//!
//! 1. What needs no test of significance: OOM kills, failed containers and a hang.
//! 2. Failures that the old containers' do not excuse, because those began with a change of the stack.
//! 3. The signals, with the most important conclusion first. If the results of the service's requests cannot be read,
//!    its callers' failures take the place of the first signal, unless that is worse already.
//! 4. An incident that began with the deployment.
//!
//! The first candidate that is "worse" decides; one whose reason an operator has accepted does so only if there is no
//! other. Without any, the first signal says whether the new containers are no worse.
//!
//! If the old containers had failed most of their requests, nothing but failures is compared: an error is quick, and needs
//! neither a name nor a connection.

use std::cmp::Reverse;

use warren_manager_state::Container;
use warren_proto::v1::{self, VerdictOutcome, VerdictReason};

use super::{
    cohort::ByCohort,
    company::Company,
    comparison::Comparison,
    crashes,
    evidence::Evidence,
    significance::{Compared, Conclusion, MIN_SAMPLES},
    traffic::Traffic,
    wording::{UNREADABLE_RESULTS, describe, describe_failing, describe_incident, inconclusive, worse},
};

/// The comparison of one signal, and the verdict that it alone would give.
pub(super) struct SignalVerdict {
    pub(super) compared: Compared,
    pub(super) verdict: v1::Verdict,
}

impl SignalVerdict {
    fn new(compared: Compared, reason: VerdictReason, operations: &str, fault: &str) -> Self {
        Self { compared, verdict: describe(compared, reason, operations, fault) }
    }

    fn failed(comparison: &Comparison, threshold: f64, reason: VerdictReason, operations: &str) -> Self {
        Self::new(comparison.conclude(threshold), reason, operations, "failed")
    }

    pub(super) fn failed_requests(traffic: &Traffic, threshold: f64) -> Self {
        Self::failed(&traffic.failures, threshold, VerdictReason::RequestFailures, "requests")
    }

    pub(super) fn slow_requests(traffic: &Traffic, threshold: f64) -> Self {
        let limit_millis = traffic.latency.limit.unwrap_or(0.0) * 1000.0;
        let fault = format!("took over {limit_millis:.0} ms");
        Self::new(traffic.latency.slow.conclude(threshold), VerdictReason::Latency, "requests", &fault)
    }

    pub(super) fn rejected_requests(compared: Compared) -> Self {
        Self::new(compared, VerdictReason::RequestFailures, "requests", "were rejected")
    }

    /// The lowest decides.
    fn rank(&self) -> Reverse<(Conclusion, bool)> {
        let has_operations = self.compared.new.count > 0.0;
        Reverse((self.compared.conclusion, has_operations))
    }
}

/// Returns the verdict on a deployment. `containers` are those of its service, including the ended ones. `accepted` are
/// the reasons that an operator has accepted.
pub(super) fn decide(
    evidence: &Evidence,
    containers: &[&Container],
    threshold_percent: u32,
    accepted: &[VerdictReason],
) -> v1::Verdict {
    let threshold = share_of_percent(threshold_percent);
    let mut signals = compare_signals(evidence, threshold);
    put_decisive_first(&mut signals);
    if signals[0].compared.conclusion != Conclusion::Worse && evidence.are_results_unreadable() {
        signals[0].verdict = decide_by_callers(evidence, &signals[0], threshold);
    }

    let mut candidates = outright_failures(evidence, containers, threshold, crashes::failures);
    candidates.extend(unexcused_failures(evidence, threshold).map(|signal| signal.verdict));
    candidates.extend(signals.into_iter().map(|signal| signal.verdict));
    if !evidence.had_old_cohort_failed() {
        candidates.extend(evidence.attribution.incident(threshold).map(describe_incident));
    }

    // `false` sorts first, and of equal candidates the first is taken. So an accepted reason hides no other.
    let decisive = candidates.into_iter().min_by_key(|verdict| {
        let is_harmless = verdict.outcome() != VerdictOutcome::Worse;
        let is_accepted = accepted.contains(&verdict.reason());
        (is_harmless, is_accepted)
    });
    unless_failing(evidence, decisive.unwrap_or_default())
}

/// Returns the result of the failed requests if it is "worse" although the old containers fail as many.
pub(super) fn unexcused_failures(evidence: &Evidence, threshold: f64) -> Option<SignalVerdict> {
    let traffic = evidence.main_traffic();
    if evidence.company == Company::AtRest
        && let Some(compared) = traffic.soundness.compare_with_before(threshold)
        && compared.conclusion == Conclusion::Worse
    {
        let mut signal = SignalVerdict::new(compared, VerdictReason::RequestFailures, "requests", "failed");
        signal.verdict.message = signal.verdict.message.replace(", before ", ", and before its stack changed ");
        return Some(signal);
    }

    // Only old containers that have worked before can show that this is an outage.
    let ByCohort { old, new } = traffic.failures.totals();
    let is_proven = traffic.soundness.does_new_fail() && new.failures >= MIN_SAMPLES;
    (is_proven && evidence.had_old_cohort_failed()).then(|| SignalVerdict {
        compared: Compared { conclusion: Conclusion::Worse, new, old },
        verdict: worse(VerdictReason::RequestFailures, describe_failing(new)),
    })
}

/// Keeps containers that fail nearly all requests from being called no worse.
pub(super) fn unless_failing(evidence: &Evidence, verdict: v1::Verdict) -> v1::Verdict {
    let is_failing = evidence.main_traffic().soundness.does_new_fail();
    if is_failing && verdict.outcome() == VerdictOutcome::NoWorse { inconclusive(verdict.message) } else { verdict }
}

/// Compares all signals. Of those with equal conclusions, users are shown the one that comes first here.
fn compare_signals(evidence: &Evidence, threshold: f64) -> Vec<SignalVerdict> {
    let Evidence { forwarded, served, dns_queries, connects, .. } = evidence;
    let mut signals =
        vec![SignalVerdict::failed_requests(forwarded, threshold), SignalVerdict::failed_requests(served, threshold)];
    if evidence.had_old_cohort_failed() {
        return signals;
    }
    signals.extend([
        SignalVerdict::failed(dns_queries, threshold, VerdictReason::DnsFailures, "DNS queries"),
        SignalVerdict::failed(connects, threshold, VerdictReason::ConnectFailures, "connections"),
        SignalVerdict::slow_requests(forwarded, threshold),
        SignalVerdict::slow_requests(served, threshold),
    ]);
    for traffic in [forwarded, served] {
        signals.extend(traffic.rejections.conclude(threshold).map(SignalVerdict::rejected_requests));
    }
    signals
}

/// Returns the verdict on a service whose results cannot be read. `leading` is the most important of its own signals.
fn decide_by_callers(evidence: &Evidence, leading: &SignalVerdict, threshold: f64) -> v1::Verdict {
    let mut callers = evidence.callers.failures.conclude(threshold);
    let may_have_other_culprit = evidence.attribution.excuses_failures || !evidence.callers.has_diagnosis_had_time();
    if may_have_other_culprit {
        callers = callers.at_most_doubtful();
    }

    // The callers decide if they have had enough requests, and would not hide a doubt about the service's own signals.
    if callers.conclusion >= Conclusion::NoWorse && callers.conclusion >= leading.compared.conclusion {
        return describe(callers, VerdictReason::RequestFailures, "requests to its callers", "failed");
    }
    // Good DNS queries or connections do not show that the requests succeed.
    if leading.compared.new.count > 0.0 {
        inconclusive(format!("{}; {UNREADABLE_RESULTS}", leading.verdict.message))
    } else {
        inconclusive(UNREADABLE_RESULTS.to_owned())
    }
}

/// Returns the verdicts that need no test of significance: OOM kills, failed containers and a hang. All are "worse".
/// `failures` says how often a container has failed.
pub(super) fn outright_failures(
    evidence: &Evidence,
    containers: &[&Container],
    threshold: f64,
    failures: impl Fn(&Container) -> u64,
) -> Vec<v1::Verdict> {
    let mut verdicts = Vec::new();
    let oom_kills = |container: &Container| evidence.oom_kills(container);
    if let Some(ByCohort { old, new }) = crashes::counts_if_worse(evidence.key, containers, threshold, oom_kills) {
        let message = format!("{new} processes were killed for lack of memory, before {old}");
        verdicts.push(worse(VerdictReason::OomKills, message));
    }
    if let Some(ByCohort { old, new }) = crashes::counts_if_worse(evidence.key, containers, threshold, failures) {
        let message = format!("new containers failed {new} times, before {old}");
        verdicts.push(worse(VerdictReason::Restarts, message));
    }
    if let Some(requests) = evidence.forwarded.hung_requests().or_else(|| evidence.served.hung_requests()) {
        let message = format!("new containers answered none of their last {requests} requests");
        verdicts.push(worse(VerdictReason::RequestFailures, message));
    }
    verdicts
}

/// Sorts signals by the importance of their conclusions. Of equal ones, those that have had operations come first, and
/// otherwise the order is kept.
fn put_decisive_first(signals: &mut [SignalVerdict]) {
    signals.sort_by_key(SignalVerdict::rank);
}

/// Returns the index of the signal that [`put_decisive_first`] would put first.
pub(super) fn decisive(signals: &[SignalVerdict]) -> usize {
    (0..signals.len()).min_by_key(|index| signals[*index].rank()).unwrap_or_default()
}

/// Converts a percentage to a share from 0 to 1.
pub(super) fn share_of_percent(percent: u32) -> f64 {
    f64::from(percent) / 100.0
}
