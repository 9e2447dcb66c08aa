//! Puts a result into the verdict that users read.
//!
//! A comparison becomes one sentence of the form "41 % of 212 requests failed, before 0 %", or says why there is
//! nothing to compare. Only a verdict of "worse" has a reason.

use warren_proto::v1::{self, VerdictOutcome, VerdictReason};

use super::{
    attribution::{RelatedComplaint, Relation},
    ratio::Ratio,
    significance::{Compared, Conclusion, MIN_SAMPLES},
};

/// The message for a service whose responses the kernel cannot read. "Limits of verdicts" in
/// docs/reference/deployments.md quotes it.
pub(super) const UNREADABLE_RESULTS: &str =
    "the results of its requests cannot be seen: they are encrypted, or in another protocol";

/// Returns the verdict that one comparison gives. `operations` is a plural like "requests", and `fault` is what
/// happened to some of them, like "failed".
pub(super) fn describe(compared: Compared, reason: VerdictReason, operations: &str, fault: &str) -> v1::Verdict {
    let Compared { conclusion, new, old } = compared;
    let before = if old.count > 0.0 { format!("before {} %", percent(old)) } else { "none were counted before".into() };
    let counts = format!("{} % of {} {operations} {fault}, {before}", percent(new), new.count);
    match conclusion {
        Conclusion::Worse => worse(reason, counts),
        Conclusion::NoWorse => no_worse(counts),
        _ if new.count == 0.0 => inconclusive("no traffic to compare".to_owned()),
        Conclusion::TooFewSamples if new.count < MIN_SAMPLES => {
            inconclusive(format!("too few {operations} to compare: {}", new.count))
        }
        Conclusion::TooFewSamples | Conclusion::Doubtful => inconclusive(counts),
    }
}

/// Describes the requests of new containers that fail like the old ones.
pub(super) fn describe_failing(new: Ratio) -> String {
    format!("{} % of {} requests failed, and the revision before had failed too", percent(new), new.count)
}

/// Returns the verdict that an incident gives. It names no caller, because that may be of another stack.
pub(super) fn describe_incident(incident: &RelatedComplaint) -> v1::Verdict {
    let RelatedComplaint { relation, complaint } = incident;
    let reason = if complaint.failure_rise.is_some() { VerdictReason::RequestFailures } else { VerdictReason::Latency };
    let whose = if *relation == Relation::Deployed { "its" } else { "a caller's" };
    worse(reason, format!("an incident began for {whose} requests: {}", complaint.figures))
}

pub(super) fn worse(reason: VerdictReason, message: String) -> v1::Verdict {
    v1::Verdict { outcome: VerdictOutcome::Worse.into(), reason: reason.into(), message }
}

fn no_worse(message: String) -> v1::Verdict {
    v1::Verdict { outcome: VerdictOutcome::NoWorse.into(), message, ..Default::default() }
}

pub(super) fn inconclusive(message: String) -> v1::Verdict {
    v1::Verdict { outcome: VerdictOutcome::Inconclusive.into(), message, ..Default::default() }
}

fn percent(ratio: Ratio) -> f64 {
    (ratio.share() * 100.0).round()
}
