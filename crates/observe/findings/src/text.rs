//! Formats findings for people.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use warren_proto::v1;
use warren_spec::coarse;

use crate::cause;

/// Number of a service's findings, and of gaps, that are shown.
const SHOWN: usize = 10;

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

/// Whether a finding repeats what a cause says of the same requests, with a share that includes the time before the onset.
fn is_diluted(finding: &v1::Finding, chain: &[String]) -> bool {
    use v1::FindingKind::{PeerFailures, RequestFailures, SlowPeer, SlowRequests};
    finding.over_for.is_none()
        && match finding.kind() {
            RequestFailures | SlowRequests => true,
            PeerFailures | SlowPeer => {
                chain.iter().any(|name| name.split('/').any(|part| finding.subject.rsplit('/').next() == Some(part)))
            }
            _ => false,
        }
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
    let causes = distinct_causes(report);
    for (name, findings) in sections {
        let explaining = causes.iter().filter(|cause| cause.since.is_some() && cause.chain.contains(name));
        let findings = Vec::from_iter(
            findings.iter().filter(|finding| !explaining.clone().any(|cause| is_diluted(finding, &cause.chain))),
        );
        if findings.is_empty() {
            continue;
        }
        lines.push(format!("{name} in the last {window}:"));
        lines.extend(list(&findings, |finding| match finding.over_for.map(Duration::try_from) {
            Some(Ok(age)) => format!("{}; last seen {} ago", finding.message, coarse(age)),
            _ => finding.message.clone(),
        }));
    }
    if lines.is_empty() && causes.is_empty() {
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
#[must_use]
pub fn percent(share: f64) -> String {
    format!("{:.0} %", if share < 1.0 { (share * 100.0).min(99.0) } else { 100.0 })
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
