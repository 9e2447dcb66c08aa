//! Follows the peers that fail or are slow, from a service to the one that is at fault.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_measurements::topic::{FAILED, NXDOMAIN, REFUSED, UNANSWERED};
use warren_proto::v1::{Finding, FindingKind as Kind, RootCause, ServiceFindings};

use crate::{
    rules::{LOCALHOST, is_delay_of_clients},
    window::FULL,
};

/// The share of connections from which a service counts as down for its client.
const DOWN: f64 = 0.5;

/// Sets the cause of each service that is in trouble. A chain ends at a peer that is not among these services, or is in
/// another stack.
pub(crate) fn explain(services: &mut [ServiceFindings]) {
    let graph = CallGraph::new(services);
    let causes = Vec::from_iter(services.iter().map(|service| graph.cause(service)));
    for (service, cause) in services.iter_mut().zip(causes) {
        service.cause = cause;
    }
}

/// The services, by their stacks and their names as peers.
struct CallGraph<'a>(BTreeMap<&'a str, BTreeMap<&'a str, &'a ServiceFindings>>);

impl<'a> CallGraph<'a> {
    fn new(services: &'a [ServiceFindings]) -> Self {
        let mut stacks = BTreeMap::<_, BTreeMap<_, &ServiceFindings>>::new();
        for service in services {
            // A pod is one peer, for which the container with most findings stands.
            let pod = service.name.rsplit_once('/').map(|(pod, _)| pod);
            for name in pod.into_iter().chain([service.name.as_str()]) {
                let known = stacks.entry(service.stack.as_str()).or_default().entry(name).or_insert(service);
                if service.findings.len() > known.findings.len() {
                    *known = service;
                }
            }
        }
        Self(stacks)
    }

    fn cause(&self, start: &'a ServiceFindings) -> Option<RootCause> {
        let (cause, culprit) = match (self.lead(start), symptom(start)) {
            (Some(lead), _) => self.follow(start, lead),
            (None, Some(symptom)) => {
                let own = own_cause(start).or_else(|| missing_name(start)).or_else(|| packet_loss(start));
                let own = own.map(|own| format!("{}; ", own.message)).unwrap_or_default();
                let message = format!("{}: {own}{}", start.name, symptom.message);
                (RootCause { message, chain: vec![start.name.clone()], ..RootCause::default() }, Some(start))
            }
            (None, None) => return self.faulty_dependency(start, vec![start.name.clone()]),
        };
        match culprit.and_then(|culprit| self.faulty_dependency(culprit, cause.chain.clone())) {
            Some(deeper) => Some(RootCause { message: format!("{}; {}", cause.message, deeper.message), ..deeper }),
            None => Some(cause),
        }
    }

    /// Returns the cause at the end of a lead, and the service at fault if it is a known one.
    fn follow(
        &self,
        mut client: &'a ServiceFindings,
        mut lead: &'a Finding,
    ) -> (RootCause, Option<&'a ServiceFindings>) {
        let mut chain = vec![client.name.clone()];
        let culprit = loop {
            let peer = self.peer(client, &lead.subject);
            chain.push(peer.map_or(&lead.subject, |peer| &peer.name).clone());
            // Services may call each other in a circle.
            let leads_on = |(peer, next): &(&ServiceFindings, &Finding)| {
                self.peer(peer, &next.subject).is_none_or(|after| !chain.contains(&after.name))
            };
            match peer.and_then(|peer| Some((peer, self.lead(peer)?))).filter(leads_on) {
                Some(next) => (client, lead) = next,
                None => break peer,
            }
        };
        let state = match symptom(client).map(Finding::kind) {
            Some(Kind::RequestFailures) => " fails because",
            Some(_) => " is slow because",
            None => ":",
        };
        let own = culprit.and_then(|culprit| {
            let fault = own_cause(culprit).or_else(|| missing_name(culprit))?;
            Some(format!("; {}: {}", culprit.name, fault.message))
        });
        let own = own.or_else(|| Some(format!("; {}", packet_loss(client)?.message)));
        let message = format!("{}{state} {}{}", client.name, lead.message, own.unwrap_or_default());
        let findings = culprit.map(|service| service.findings.clone()).unwrap_or_default();
        (RootCause { message, chain, findings, nodes: Vec::new() }, culprit)
    }

    /// Finds the nearest dependency with a fault that the calls of a service do not show: a fallback may hide it, its
    /// delays may be too short to count as slow, or the calls cannot be read. `path` ends with the service.
    fn faulty_dependency(&self, service: &'a ServiceFindings, path: Vec<String>) -> Option<RootCause> {
        if own_cause(service).is_some() {
            return None;
        }
        let fails_at_once = symptom(service).is_some() && !keeps_clients_waiting(service);
        let can_explain =
            |finding: &&Finding| may_explain(service, finding) && !(fails_at_once && only_delays(finding));
        let mut seen = BTreeSet::from_iter(path.clone());
        let mut todo = VecDeque::from([(service, path)]);
        while let Some((client, path)) = todo.pop_front() {
            let peers = client.peers.iter().filter_map(|name| self.peer(client, name));
            for peer in peers.filter(|peer| seen.insert(peer.name.clone())) {
                let mut chain = path.clone();
                if let Some(lead) = self.lead(peer).filter(can_explain) {
                    let (cause, _) = self.follow(peer, lead);
                    chain.extend(cause.chain);
                    return Some(RootCause { chain, ..cause });
                }
                chain.push(peer.name.clone());
                let fault = own_cause(peer).or_else(|| worst(peer, is_stalled)).or_else(|| slow_requests(peer));
                if let Some(fault) = fault.filter(can_explain) {
                    let message = format!("{} depends on {1}; {1}: {2}", client.name, peer.name, fault.message);
                    return Some(RootCause { message, chain, findings: peer.findings.clone(), nodes: Vec::new() });
                }
                todo.push_back((peer, chain));
            }
        }
        None
    }

    /// Returns the service that a client means by a peer or a DNS name.
    fn peer(&self, client: &ServiceFindings, name: &str) -> Option<&'a ServiceFindings> {
        let namespace =
            client.name.split_inclusive('/').next().filter(|first| first.ends_with('/')).unwrap_or_default();
        // A service of a cluster is `NAME.warren`, or `NAME.STACK.warren`.
        let name = name.strip_suffix(".warren").map_or(name, |name| {
            name.strip_suffix(&client.stack).and_then(|name| name.strip_suffix('.')).unwrap_or(name)
        });
        let services = self.0.get(client.stack.as_str())?;
        services.get(format!("{namespace}{name}").as_str()).or_else(|| services.get(name)).copied()
    }

    /// Returns the finding that blames a peer, unless a fault of the service itself is worse.
    fn lead(&self, service: &'a ServiceFindings) -> Option<&'a Finding> {
        let blames_peer = |finding: &Finding| match finding.kind() {
            Kind::PeerFailures | Kind::HungPeer | Kind::SlowPeer | Kind::ConnectFailures | Kind::SlowConnects => {
                finding.subject != LOCALHOST
            }
            // The name of a container that has ended does not resolve.
            Kind::DnsFailures => self.peer(service, &finding.subject).is_some(),
            _ => false,
        };
        let is_suspect = |finding: &Finding| {
            may_explain(service, finding)
                && ((blames_peer(finding) && is_enough(service, finding)) || is_own_fault(finding))
        };
        // The kernel sees a call hang whatever else is wrong with its client. An error that comes at once delays a
        // request only if it is retried.
        let cause_of_waits = || {
            worst(service, |finding| finding.kind() == Kind::HungPeer && is_suspect(finding))
                .or_else(|| worst(service, |finding| is_suspect(finding) && !is_instant(finding)))
        };
        // Clients back off, and fail their own requests meanwhile without an attempt to connect.
        let is_peer_down = |finding: &Finding| {
            let is_of_service = self.peer(service, &finding.subject).is_some();
            finding.kind() == Kind::ConnectFailures && finding.share >= DOWN && !finding.tolerated && is_of_service
        };
        let preferred = symptom(service).filter(|symptom| is_delay_of_clients(symptom)).and_then(|_| cause_of_waits());
        preferred
            .or_else(|| worst(service, is_suspect))
            .or_else(|| worst(service, is_peer_down).filter(|_| has_errors(service)))
            .filter(|finding| blames_peer(finding))
    }
}

/// What has failed all along, while requests succeeded, is not why they fail now.
fn may_explain(service: &ServiceFindings, finding: &Finding) -> bool {
    !finding.tolerated || symptom(service).is_none()
}

/// Whether there are enough failed or slow calls to explain what the clients of a service notice.
fn is_enough(service: &ServiceFindings, calls: &Finding) -> bool {
    if calls.kind() != Kind::HungPeer {
        return is_frequent_enough(service, calls);
    }
    // A single hung call may be a report or a stream, unless the service has stopped answering.
    calls.amount > 1.0 || symptom(service).is_some_and(|symptom| symptom.subject == UNANSWERED)
}

/// Three failed calls do not explain a thousand failed requests, though one slow call may hold up several.
fn is_frequent_enough(service: &ServiceFindings, calls: &Finding) -> bool {
    symptom(service).is_none_or(|symptom| calls.amount >= symptom.amount / 10.0)
}

/// Returns the worst of the ongoing findings that are wanted.
fn worst(service: &ServiceFindings, is_wanted: impl Fn(&Finding) -> bool) -> Option<&Finding> {
    service.findings.iter().find(|finding| finding.over_for.is_none() && is_wanted(finding))
}

/// Returns what the clients of a service notice.
fn symptom(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| matches!(finding.kind(), Kind::RequestFailures | Kind::SlowRequests))
}

fn slow_requests(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| finding.kind() == Kind::SlowRequests)
}

fn keeps_clients_waiting(service: &ServiceFindings) -> bool {
    worst(service, is_delay_of_clients).is_some()
}

/// Whether a service answers with errors.
fn has_errors(service: &ServiceFindings) -> bool {
    worst(service, |finding| finding.kind() == Kind::RequestFailures && !is_delay_of_clients(finding)).is_some()
}

/// Returns the finding that best explains the trouble of a service that blames no peer.
fn own_cause(service: &ServiceFindings) -> Option<&Finding> {
    // Each of these may lead to those after it.
    let kinds = [Kind::DiskFull, Kind::OpenFiles, Kind::CrashLoop, Kind::BusyThread, Kind::AcceptQueue];
    let of_kind =
        |kind| worst(service, |finding| finding.kind() == kind && (kind != Kind::DiskFull || finding.share >= FULL));
    let is_fault = |finding: &Finding| is_own_fault(finding) && may_explain(service, finding);
    let fault = worst(service, is_fault).or_else(|| kinds.into_iter().find_map(of_kind));

    // Waits are common, and make nothing fail.
    let is_slow = slow_requests(service).is_some();
    let is_crowded =
        |finding: &Finding| matches!(finding.kind(), Kind::Pressure | Kind::CpuContention) && finding.subject != "host";
    fault.or_else(|| worst(service, is_stalled).or_else(|| worst(service, is_crowded)).filter(|_| is_slow))
}

/// Many programs look up names that need not exist, so these only explain errors that nothing else does.
fn missing_name(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| finding.fault == NXDOMAIN && !finding.tolerated && is_frequent_enough(service, finding))
        .filter(|_| has_errors(service))
}

/// The last explanation: the service's own packets may take another path.
fn packet_loss(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| finding.kind() == Kind::PacketLoss)
}

/// Whether a service waits for its disk or for memory.
fn is_stalled(finding: &Finding) -> bool {
    finding.kind() == Kind::Pressure && finding.subject != "cpu"
}

/// Whether no peer can have caused this.
fn is_own_fault(finding: &Finding) -> bool {
    match finding.kind() {
        Kind::DnsFailures => finding.fault != NXDOMAIN,
        kind => matches!(kind, Kind::OomKills | Kind::SlowDns | Kind::CpuThrottling | Kind::NotAllowed),
    }
}

/// Whether these operations fail without a wait.
fn is_instant(finding: &Finding) -> bool {
    matches!(finding.fault.as_str(), NXDOMAIN | REFUSED | FAILED)
}

/// Whether this slows requests down, but makes none fail.
fn only_delays(finding: &Finding) -> bool {
    use Kind::{BusyThread, CpuContention, CpuThrottling, Pressure, SlowConnects, SlowDns, SlowPeer, SlowRequests};
    matches!(
        finding.kind(),
        BusyThread | CpuContention | CpuThrottling | Pressure | SlowConnects | SlowDns | SlowPeer | SlowRequests
    )
}
