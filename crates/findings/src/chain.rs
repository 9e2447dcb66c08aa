//! Follows the peers that fail or are slow, from a service to the one that is at fault.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_measurements::topic::UNANSWERED;
use warren_proto::v1::{Finding, FindingKind as Kind, RootCause, ServiceFindings};

use crate::{rules::LOCALHOST, window::FULL};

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
        if let Some(lead) = self.lead(start) {
            return Some(self.follow(start, lead));
        }
        let Some(symptom) = symptom(start) else { return self.faulty_dependency(start) };
        let own =
            own_cause(start).or_else(|| packet_loss(start)).map(|own| format!("{}; ", own.message)).unwrap_or_default();
        let message = format!("{}: {own}{}", start.name, symptom.message);
        Some(RootCause { message, chain: vec![start.name.clone()], findings: Vec::new() })
    }

    fn follow(&self, mut client: &'a ServiceFindings, mut lead: &'a Finding) -> RootCause {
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
        let own = culprit.and_then(|culprit| Some(format!("; {}: {}", culprit.name, own_cause(culprit)?.message)));
        let own = own.or_else(|| Some(format!("; {}", packet_loss(client)?.message)));
        let message = format!("{}{state} {}{}", client.name, lead.message, own.unwrap_or_default());
        RootCause { message, chain, findings: culprit.map(|service| service.findings.clone()).unwrap_or_default() }
    }

    /// Finds the nearest dependency with a fault that the service's requests do not show: a fallback may hide it, or its
    /// delays may be too short to count as slow.
    fn faulty_dependency(&self, start: &'a ServiceFindings) -> Option<RootCause> {
        if own_cause(start).is_some() {
            return None;
        }
        // Many programs look up names that need not exist.
        let is_harmful = |finding: &&Finding| finding.kind() != Kind::DnsFailures;
        let mut seen = BTreeSet::from([&start.name]);
        let mut todo = VecDeque::from([(start, vec![start.name.clone()])]);
        while let Some((client, path)) = todo.pop_front() {
            for peer in
                client.peers.iter().filter_map(|name| self.peer(client, name)).filter(|peer| seen.insert(&peer.name))
            {
                let mut chain = path.clone();
                if let Some(lead) = self.lead(peer) {
                    let cause = self.follow(peer, lead);
                    chain.extend(cause.chain);
                    return Some(RootCause { chain, ..cause });
                }
                chain.push(peer.name.clone());
                if let Some(fault) = own_cause(peer).filter(is_harmful).or_else(|| worst(peer, is_stalled)) {
                    let message = format!("{} depends on {1}; {1}: {2}", client.name, peer.name, fault.message);
                    return Some(RootCause { message, chain, findings: peer.findings.clone() });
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
        // Three failed calls do not explain a thousand failed requests, though one slow call may hold up several.
        let least = symptom(service).map_or(0.0, |symptom| symptom.amount / 10.0);
        // A single hung call may be a report or a stream, unless the service has stopped answering.
        let is_enough = |finding: &Finding| match finding.kind() {
            Kind::HungPeer => {
                finding.amount > 1.0 || symptom(service).is_some_and(|symptom| symptom.subject == UNANSWERED)
            }
            _ => finding.amount >= least,
        };
        worst(service, |finding| (blames_peer(finding) && is_enough(finding)) || is_own_fault(finding))
            .filter(|finding| blames_peer(finding))
    }
}

/// Returns the worst of the ongoing findings that are wanted.
fn worst(service: &ServiceFindings, is_wanted: impl Fn(&Finding) -> bool) -> Option<&Finding> {
    service.findings.iter().find(|finding| finding.over_for.is_none() && is_wanted(finding))
}

/// Returns what the clients of a service notice.
fn symptom(service: &ServiceFindings) -> Option<&Finding> {
    worst(service, |finding| matches!(finding.kind(), Kind::RequestFailures | Kind::SlowRequests))
}

/// Returns the finding that best explains the trouble of a service that blames no peer.
fn own_cause(service: &ServiceFindings) -> Option<&Finding> {
    // Each of these may lead to those after it.
    let kinds = [Kind::DiskFull, Kind::OpenFiles, Kind::CrashLoop, Kind::BusyThread, Kind::AcceptQueue];
    let of_kind =
        |kind| worst(service, |finding| finding.kind() == kind && (kind != Kind::DiskFull || finding.share >= FULL));
    let fault = worst(service, is_own_fault).or_else(|| kinds.into_iter().find_map(of_kind));

    // Waits are common, and make nothing fail.
    let is_slow = worst(service, |finding| finding.kind() == Kind::SlowRequests).is_some();
    let is_crowded =
        |finding: &Finding| matches!(finding.kind(), Kind::Pressure | Kind::CpuContention) && finding.subject != "host";
    fault.or_else(|| worst(service, is_stalled).or_else(|| worst(service, is_crowded)).filter(|_| is_slow))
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
    matches!(
        finding.kind(),
        Kind::OomKills | Kind::DnsFailures | Kind::SlowDns | Kind::CpuThrottling | Kind::NotAllowed
    )
}
