//! Formats causes, faults and findings for people. `warren why`, `warren-agent why`, problems and notifications share it.
//!
//! Figures are rounded to what a reader can use, but never to a contradiction: only all is 100 %, and only none is 0 %.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use warren_proto::v1;
use warren_spec::coarse;

use crate::cause;

/// The number of causes, of a service's findings and of gaps that are shown: about a screen. JSON has all.
const SHOWN: usize = 10;

/// Which findings are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The ongoing ones. For a service with a cause, only the facts: the cause has told of its requests.
    Answer,
    /// All that are ongoing.
    Ongoing,
    /// Also those that are over.
    All,
}

/// Names the causes of the services' trouble, each once.
#[must_use]
pub fn causes(report: &v1::GetFindingsResponse) -> Vec<String> {
    distinct_causes(report).iter().map(|cause| cause.message.clone()).collect()
}

/// Returns one cause for each culprit.
#[must_use]
pub fn distinct_causes(report: &v1::GetFindingsResponse) -> Vec<&v1::RootCause> {
    let mut firsts = Vec::from_iter(report.services.iter().filter_map(|service| service.cause.as_ref()));
    // The longest chain to a service begins nearest to the users.
    firsts.sort_by_key(|cause| Reverse(cause.chain.len()));
    let mut named = BTreeSet::new();
    firsts.into_iter().flat_map(cause::all).filter(|cause| named.insert(cause.chain.last())).take(SHOWN).collect()
}

/// Describes what was changed before the onset of a cause.
pub fn changes(cause: &v1::RootCause) -> impl Iterator<Item = String> {
    cause.changes.iter().map(|change| {
        let when = match cause.since.unwrap_or_default().seconds - change.at.unwrap_or_default().seconds {
            ..=0 => "at that time".to_owned(),
            seconds => format!("{seconds} s earlier"),
        };
        let undo = if change.undo.is_empty() { String::new() } else { format!("; undo with `{}`", change.undo) };
        format!("{when}: {}{undo}", change.message)
    })
}

/// Describes a cause with its changes and log lines.
#[must_use]
pub fn explanation(cause: &v1::RootCause) -> Vec<String> {
    let mut lines = vec![cause.message.clone()];
    lines.extend(changes(cause).map(|change| format!("  {change}")));
    for logged in cause.log_lines.chunk_by(|a, b| a.service == b.service) {
        let when = if cause.since.is_some() { " since then" } else { ", per minute" };
        lines.extend([String::new(), format!("frequent in the log of {}{when}:", logged[0].service)]);
        lines.extend(logged.iter().map(|line| format!("{:>6}  {}", line.count, line.text)));
    }
    lines
}

/// Describes a cause and the others beside it in few lines.
#[must_use]
pub fn brief(cause: &v1::RootCause) -> Vec<String> {
    let lines = cause::all(cause).flat_map(|cause| {
        let logged = cause.log_lines.first().map(|line| format!("{} logs: {}", line.service, line.text));
        [cause.message.clone()].into_iter().chain(changes(cause).next()).chain(logged)
    });
    lines.collect()
}

/// Like [`findings`], with all of them.
#[must_use]
pub fn lines(report: &v1::GetFindingsResponse) -> Vec<String> {
    findings(report, Detail::All)
}

/// Describes the services that have findings, or says that none has, and then the gaps. A report on one service begins
/// with its culprit.
#[must_use]
pub fn findings(report: &v1::GetFindingsResponse, detail: Detail) -> Vec<String> {
    let window = window(report);
    let mut lines = Vec::new();
    for (name, findings) in sections(report, detail) {
        lines.push(format!("{name} in the last {window}:"));
        lines.extend(list(&findings, |finding| match finding.over_for.map(Duration::try_from) {
            Some(Ok(age)) => format!("{}; last seen {} ago", finding.message, coarse(age)),
            _ => finding.message.clone(),
        }));
    }
    if lines.is_empty() && distinct_causes(report).is_empty() {
        lines.push(if sections(report, Detail::All).is_empty() {
            format!("no findings in the last {window}")
        } else {
            "no ongoing findings; --all shows those that are over".to_owned()
        });
    }
    lines.extend(gaps(&report.gaps));
    lines
}

/// Whether [`findings`] has a finding or a gap to show.
#[must_use]
pub fn has_findings(report: &v1::GetFindingsResponse, detail: Detail) -> bool {
    !sections(report, detail).is_empty() || !report.gaps.is_empty()
}

/// Returns the names of the services that have findings to show, each with those.
fn sections(report: &v1::GetFindingsResponse, detail: Detail) -> Vec<(&String, Vec<&v1::Finding>)> {
    let is_shown = |finding: &v1::Finding, has_cause: bool| match detail {
        Detail::Answer => finding.over_for.is_none() && !(has_cause && is_about_requests(finding)),
        Detail::Ongoing => finding.over_for.is_none(),
        Detail::All => true,
    };
    let mut sections = Vec::new();
    if let [v1::ServiceFindings { cause: Some(cause), .. }] = report.services.as_slice()
        && let Some(culprit) = cause.chain.last()
    {
        sections.push((culprit, Vec::from_iter(cause.findings.iter().filter(|finding| is_shown(finding, true)))));
    }
    for service in &report.services {
        let shown = service.findings.iter().filter(|finding| is_shown(finding, service.cause.is_some()));
        sections.push((&service.name, shown.collect()));
    }
    sections.retain(|(_, findings)| !findings.is_empty());
    sections
}

/// Whether a finding is a fault in the form of a finding, rather than a fact about a resource.
#[must_use]
pub fn is_about_requests(finding: &v1::Finding) -> bool {
    use v1::FindingKind::{PeerFailures, RequestFailures, SlowPeer, SlowRequests};
    matches!(finding.kind(), RequestFailures | SlowRequests | PeerFailures | SlowPeer)
}

/// Says what happens to the share of a fault: they "fail", or "are rejected".
#[must_use]
pub fn failure_verb(fault: &v1::Fault) -> &'static str {
    if fault.is_rejecting { "are rejected" } else { "fail" }
}

/// Describes a fault in a table, like "critical: 100 % fail".
#[must_use]
pub fn fault(fault: &v1::Fault) -> String {
    let figures = match fault.failed_share {
        Some(share) => format!("{} {}", percent(share), failure_verb(fault)),
        None => mean_time(fault.mean_seconds.unwrap_or_default(), fault.usual_seconds),
    };
    let as_usual = if fault.since.is_none() { ", as usual" } else { "" };
    format!("{}: {figures}{as_usual}", fault.severity().word())
}

/// Returns a service's fault, unless it is only a slight delay. On a busy machine, many services have one.
#[must_use]
pub fn notable_fault(service: &v1::ServiceFindings) -> Option<&v1::Fault> {
    service.fault.as_ref().filter(|fault| is_notable(fault))
}

/// Whether a fault is more than a slight delay.
#[must_use]
pub fn is_notable(fault: &v1::Fault) -> bool {
    fault.failed_share.is_some() || fault.severity() > v1::Severity::Info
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

/// Formats a share between 0 and 1.
#[must_use]
pub fn percent(share: f64) -> String {
    let percent = match share {
        ..=0.0 => 0.0,
        1.0.. => 100.0,
        _ => (share * 100.0).clamp(1.0, 99.0),
    };
    format!("{percent:.0} %")
}

/// Formats a mean time in seconds, with the usual one if there is one.
pub(crate) fn mean_time(mean: f64, usual: Option<f64>) -> String {
    match usual {
        Some(usual) => format!("{}, usually {}", seconds(mean), seconds(usual)),
        None => seconds(mean),
    }
}

/// Formats a duration in seconds.
#[must_use]
pub fn seconds(seconds: f64) -> String {
    if seconds < 1.0 { format!("{} ms", number(seconds * 1e3)) } else { format!("{} s", number(seconds)) }
}

/// Formats a number, with a decimal if it is small.
pub(crate) fn number(number: impl Into<f64>) -> String {
    let number = number.into();
    let steps = match number {
        ..0.05 => 100.0,
        ..10.0 => 10.0,
        _ => 1.0,
    };
    ((number * steps).round() / steps).to_string()
}

/// Formats a Unix time without its date.
pub(crate) fn time_of_day(time: i64) -> String {
    format!("{:02}:{:02}:{:02} UTC", time / 3600 % 24, time / 60 % 60, time % 60)
}
