//! The evidence on a deployment as numbers, new beside old.

use warren_manager_state::Container;
use warren_proto::v1;

use super::{
    comparison::{Cohort, Comparison},
    crashes,
    evidence::Evidence,
};

/// Returns the figures of both cohorts. `containers` are those of the service, including the ended ones.
pub(super) fn figures(evidence: &Evidence, containers: &[&Container]) -> v1::CompareRevisionsResponse {
    let subject = evidence.subject;
    let traffic = evidence.main_traffic();
    let of = |cohort: Cohort, revision| {
        let attempts = |comparison: &Comparison| Some(v1::Attempts::from(comparison.clone().counted(cohort)));
        let members = || containers.iter().copied().filter(|it| crashes::counts_for(subject, cohort, it));
        v1::RevisionFigures {
            revision,
            requests: attempts(&traffic.failures),
            slow_requests: attempts(&traffic.latency.slow),
            request_times: traffic.times[cohort as usize].summary(),
            dns_queries: attempts(&evidence.dns_queries),
            connects: attempts(&evidence.connects),
            container_failures: members().map(crashes::failures).sum(),
            oom_kills: members().map(|it| evidence.oom_kills(it)).fold(0, u64::saturating_add),
        }
    };
    v1::CompareRevisionsResponse {
        old_revision: Some(of(Cohort::Old, subject.from)),
        new_revision: Some(of(Cohort::New, subject.to)),
        since: Some(evidence.since.to_proto()),
        slow_limit: traffic.latency.limit.unwrap_or(0.0),
    }
}
