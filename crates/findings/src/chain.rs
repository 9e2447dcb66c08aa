//! Follows the peers that fail or are slow, from a service to the one that is at fault.

use warren_proto::v1::{Finding, FindingKind as Kind, RootCause, ServiceFindings};

use crate::rules::LOCALHOST;

/// Sets the cause of each service that is in trouble. A chain ends at a peer that is not among these services, or is in
/// another stack.
pub(crate) fn explain(services: &mut [ServiceFindings]) {
    for index in 0..services.len() {
        services[index].cause = cause(&services[index], services);
    }
}

fn cause(start: &ServiceFindings, all: &[ServiceFindings]) -> Option<RootCause> {
    let mut chain = vec![start.name.clone()];
    let Some(mut lead) = lead_of(start) else {
        let symptom = symptom(start)?;
        let own = own_cause(start).map(|own| format!("{}; ", own.message)).unwrap_or_default();
        return Some(RootCause {
            message: format!("{}: {own}{}", start.name, symptom.message),
            chain,
            findings: Vec::new(),
        });
    };
    let mut client = start;
    let culprit = loop {
        chain.push(lead.subject.clone());
        let peer = all.iter().find(|service| service.stack == start.stack && is_named(service, &lead.subject));
        // Services may call each other in a circle.
        let next = peer.and_then(lead_of).filter(|next| !chain.contains(&next.subject));
        match peer.zip(next) {
            Some((peer, next)) => (client, lead) = (peer, next),
            None => break peer,
        }
    };
    let state = match symptom(client).map(Finding::kind) {
        Some(Kind::RequestFailures) => " fails because",
        Some(_) => " is slow because",
        None => ":",
    };
    let own = culprit.and_then(own_cause).map(|own| format!("; {}: {}", lead.subject, own.message)).unwrap_or_default();
    let findings = culprit.map(|service| service.findings.clone()).unwrap_or_default();
    Some(RootCause { message: format!("{}{state} {}{own}", client.name, lead.message), chain, findings })
}

/// Another engine's peers are workloads, whose findings are by container.
fn is_named(service: &ServiceFindings, peer: &str) -> bool {
    service.name.strip_prefix(peer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the worst of the ongoing findings that are wanted.
fn worst(service: &ServiceFindings, is_wanted: impl Fn(&Finding) -> bool) -> Option<&Finding> {
    service.findings.iter().find(|finding| finding.over_for.is_none() && is_wanted(finding))
}

/// Returns what the clients of a service notice.
fn symptom(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| matches!(finding.kind(), Kind::RequestFailures | Kind::SlowRequests))
}

/// Returns the finding that blames a peer, unless a fault of the service itself is worse.
fn lead_of(service: &ServiceFindings) -> Option<&Finding> {
    // Three failed calls do not explain a thousand failed requests, though one slow call may hold up several.
    let least = symptom(service).map_or(0.0, |symptom| symptom.amount / 10.0);
    worst(service, |finding| (blames_peer(finding) && finding.amount >= least) || is_own_fault(finding))
        .filter(|finding| blames_peer(finding))
}

fn own_cause(service: &ServiceFindings) -> Option<&Finding> {
    // Waits for a CPU or a disk are common, and make nothing fail.
    let is_slow = symptom(service).is_some_and(|symptom| symptom.kind() == Kind::SlowRequests);
    let is_wait =
        |finding: &Finding| matches!(finding.kind(), Kind::Pressure | Kind::CpuContention) && finding.subject != "host";
    worst(service, is_own_fault).or_else(|| worst(service, is_wait).filter(|_| is_slow))
}

fn blames_peer(finding: &Finding) -> bool {
    matches!(finding.kind(), Kind::PeerFailures | Kind::SlowPeer | Kind::ConnectFailures | Kind::SlowConnects)
        && finding.subject != LOCALHOST
}

fn is_own_fault(finding: &Finding) -> bool {
    matches!(
        finding.kind(),
        Kind::OomKills | Kind::DnsFailures | Kind::SlowDns | Kind::CpuThrottling | Kind::NotAllowed
    )
}
