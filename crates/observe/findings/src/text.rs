//! Formats findings for people.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use warren_proto::v1;
use warren_spec::coarse;

/// Number of a service's findings, and of gaps, that are shown.
const SHOWN: usize = 10;

/// Names the causes of the services' trouble, each once.
#[must_use]
pub fn causes(report: &v1::GetFindingsResponse) -> Vec<String> {
    let mut causes = Vec::from_iter(report.services.iter().filter_map(|service| service.cause.as_ref()));
    // The longest chain to a service begins nearest to the users.
    causes.sort_by_key(|cause| Reverse(cause.chain.len()));
    let mut named = BTreeSet::new();
    causes.retain(|cause| named.insert(cause.chain.last()));
    causes.iter().take(SHOWN).map(|cause| cause.message.clone()).collect()
}

/// Describes the services that have findings, or says that none has, and then the gaps. A report on one service begins
/// with the service that is at fault.
#[must_use]
pub fn lines(report: &v1::GetFindingsResponse) -> Vec<String> {
    let (window, mut lines) = (window(report), Vec::new());
    let culprit = match report.services.as_slice() {
        [v1::ServiceFindings { cause: Some(cause), .. }] => cause.chain.last().map(|name| (name, &cause.findings)),
        _ => None,
    };
    let sections = culprit.into_iter().chain(report.services.iter().map(|service| (&service.name, &service.findings)));
    for (name, findings) in sections.filter(|(_, findings)| !findings.is_empty()) {
        lines.push(format!("{name} in the last {window}:"));
        lines.extend(list(findings, |finding| match finding.over_for.map(Duration::try_from) {
            Some(Ok(age)) => format!("{}; last seen {} ago", finding.message, coarse(age)),
            _ => finding.message.clone(),
        }));
    }
    if lines.is_empty() {
        lines.push(format!("no findings in the last {window}"));
    }
    lines.extend(gaps(&report.gaps));
    lines
}

/// Describes the nodes whose measurements are missing, if there are any.
#[must_use]
pub fn gaps(gaps: &[v1::MeasurementGap]) -> Vec<String> {
    let heading = gaps.first().map(|_| "measurements are missing:".to_owned());
    heading.into_iter().chain(list(gaps, |gap| format!("{}: {}", gap.hostname, gap.message))).collect()
}

fn list<T>(items: &[T], describe: impl Fn(&T) -> String) -> impl Iterator<Item = String> {
    let rest = (items.len() > SHOWN).then(|| format!("and {} more", items.len() - SHOWN));
    items.iter().take(SHOWN).map(describe).chain(rest).map(|line| format!("   {line}"))
}

/// Formats how far a report goes back.
#[must_use]
pub fn window(report: &v1::GetFindingsResponse) -> String {
    coarse(report.window.and_then(|window| window.try_into().ok()).unwrap_or_default())
}

/// Formats a share between 0 and 1. Only all is 100 %.
pub(crate) fn percent(share: f64) -> String {
    format!("{:.0} %", if share < 1.0 { (share * 100.0).min(99.0) } else { 100.0 })
}

/// Formats a duration in seconds.
#[must_use]
pub fn seconds(seconds: f64) -> String {
    let (number, unit) = if seconds < 1.0 { (seconds * 1e3, "ms") } else { (seconds, "s") };
    let steps = if number < 10.0 { 10.0 } else { 1.0 };
    format!("{} {unit}", (number * steps).round() / steps)
}
