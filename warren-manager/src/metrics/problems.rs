//! The metrics of problems: how many there are, and which since when.

use std::{collections::BTreeMap, sync::Arc};

use opentelemetry::KeyValue;
use warren_manager_monitor::problems::ProblemKind;
use warren_proto::v1::{ListProblemsResponse, Problem, Severity};
use warren_telemetry::Meters;

use crate::state::stack_named;

/// The most problems of one kind that have a series of their own. The loss of a large node can make thousands, which
/// must not displace those of other kinds.
const MAX_LISTED: usize = 100;

/// Registers them. `latest` returns the list, which has the worst first, or `None` on a follower.
pub(crate) fn register(
    meters: &Meters,
    latest: impl Fn() -> Option<Arc<ListProblemsResponse>> + Clone + Send + Sync + 'static,
) {
    let counted = latest.clone();
    meters.gauge("warren_problems", move |gauge| {
        let Some(list) = counted() else { return };
        // One series always exists, so that a sum tells no problems from no leader.
        let mut counts = BTreeMap::from([((Severity::Critical, ProblemKind::RequestsFailing.name()), 0.0)]);
        for problem in &list.problems {
            *counts.entry((problem.severity(), problem.kind.clone().into())).or_default() += 1.0;
        }
        for ((severity, kind), count) in counts {
            gauge.observe(count, &[KeyValue::new("severity", severity.word()), KeyValue::new("kind", kind)]);
        }
    });

    meters.gauge("warren_problem_start_timestamp_seconds", move |gauge| {
        let Some(list) = latest() else { return };
        for problem in listed(&list.problems) {
            let labels = [
                KeyValue::new("severity", problem.severity().word()),
                KeyValue::new("kind", problem.kind.clone()),
                KeyValue::new("object", problem.object_kind.clone()),
                // The exporter splits this into `stack` and `name`.
                KeyValue::new("name", stack_named(&problem.stack).qualify(&problem.name)),
            ];
            gauge.observe(problem.since.unwrap_or_default().seconds as f64, &labels);
        }
    });
}

/// Returns the problems that get a series.
fn listed(problems: &[Problem]) -> impl Iterator<Item = &Problem> {
    let mut counts = BTreeMap::<&str, usize>::new();
    problems.iter().filter(|problem| problem.severity() > Severity::Info).filter(move |problem| {
        let of_its_kind = counts.entry(&problem.kind).or_default();
        *of_its_kind += 1;
        *of_its_kind <= MAX_LISTED
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_kind_displaces_no_other() {
        let of =
            |kind: &str| Problem { kind: kind.to_owned(), severity: Severity::Warning.into(), ..Default::default() };
        let mut problems = vec![of("service_degraded"); 1000];
        problems.push(of("backup_failed"));
        let kinds = Vec::from_iter(listed(&problems).map(|problem| problem.kind.as_str()));
        assert_eq!(kinds[MAX_LISTED - 1..], ["service_degraded", "backup_failed"]);
    }
}
