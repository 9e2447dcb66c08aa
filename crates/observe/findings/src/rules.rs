//! Finds facts about resources in the counts of a window, and puts them in order.
//!
//! A *finding* says what a node has seen: a process was killed, a name was not found, a service was throttled. Each rule
//! has a [`threshold`] that keeps out the background noise of a healthy service. No rule says whether requests fail or are
//! slow: that is for [`crate::judge`]. So counted events are told as counts of the window ("62 of 200"), and a
//! percentage of failures is always a fault's. docs/guides/troubleshooting.md lists the rules.

mod containers;
mod network;
mod threshold;
mod waiting;

use warren_measurements::limits::MOST;
use warren_proto::v1::{Finding, FindingKind as Kind, Severity};

pub(crate) use self::{
    network::{IsIsolated, connect_fault, dns_fault, peer},
    waiting::{neighbour, resource},
};
use crate::tally::Tallies;
pub use network::LOCALHOST;

/// The factor by which a share of failed operations is worse than the same share of delayed ones, or of lost time. So
/// 10 % of failures rank with a service that never gets to run.
const FAILURE_WEIGHT: f64 = 10.0;

/// The factor for a level that may last for ever without harm. At its highest, it ranks with the least waiting that is
/// reported.
const LEVEL_WEIGHT: f64 = 0.1;

/// Returns the findings of a workload, worst first.
pub(crate) fn findings(workload: &str, tallies: &Tallies, is_isolated: IsIsolated<'_>) -> Vec<Finding> {
    let mut findings = containers::findings(tallies);
    findings.extend(network::findings(workload, tallies, is_isolated));
    findings.extend(waiting::findings(workload, tallies));
    for finding in &mut findings {
        finding.set_severity(severity(finding));
    }
    sort(&mut findings);
    findings
}

/// Puts ongoing findings before those that are over, causes before symptoms, and then the most harmful first.
pub(crate) fn sort(findings: &mut [Finding]) {
    let class = |finding: &Finding| (finding.over_for.is_some(), is_background(finding), is_symptom(finding));
    findings.sort_by(|left, right| class(left).cmp(&class(right)).then(harm(right).total_cmp(&harm(left))));
}

/// A fact is a warning if work is lost or about to be. Whether users notice that is for the faults to say.
fn severity(finding: &Finding) -> Severity {
    match finding.kind() {
        Kind::DiskFull | Kind::OomKills | Kind::OpenFiles | Kind::NotAllowed | Kind::CrashLoop => Severity::Warning,
        Kind::ConnectFailures if finding.share >= f64::from(MOST) => Severity::Warning,
        _ => Severity::Info,
    }
}

/// On a busy node every service waits behind the host, whatever else is wrong with it.
fn is_background(finding: &Finding) -> bool {
    finding.kind() == Kind::CpuContention && finding.subject == waiting::HOST
}

fn is_symptom(finding: &Finding) -> bool {
    matches!(finding.kind(), Kind::RequestFailures | Kind::SlowRequests | Kind::Retransmits | Kind::ClientNotAllowed)
}

fn harm(finding: &Finding) -> f64 {
    match finding.kind() {
        Kind::OomKills
        | Kind::DnsFailures
        | Kind::ConnectFailures
        | Kind::NotAllowed
        | Kind::PacketLoss
        | Kind::PeerFailures
        | Kind::RequestFailures => finding.share * FAILURE_WEIGHT,
        Kind::BusyThread | Kind::MemoryLimit | Kind::HungPeer => finding.share * LEVEL_WEIGHT,
        // The harm is to the client.
        Kind::ClientNotAllowed => 0.0,
        _ => finding.share,
    }
}
