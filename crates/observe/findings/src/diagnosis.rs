//! Finds the causes of faults: which service is to blame, and what is unusual about it (ADR 66).
//!
//! 1. The judge says which services have a fault of their own requests, a *symptom*.
//! 2. [`harm`] says what the symptom has cost, and [`suspects`] which calls of the service account for that.
//! 3. [`chain`] follows them from peer to peer. The last service is the *culprit*.
//! 4. [`culprit`] says what is unusual there, and [`sentence`] puts all that into words.
//!
//! Asked about one service, a diagnosis answers with up to three causes, each with another culprit, in this order:
//!
//! 1. the service's own chains, or those of its chronic fault if that is worse;
//! 2. the noticeable chains of the services that it depends on, nearest first;
//! 3. findings that break such a service although it has no fault, like workers that are killed for memory;
//! 4. its own chains, if they are only of a delay that nobody notices.
//!
//! Without any of these, it answers with the incident of a client whose chain passes through the service. All requests of
//! one client can fail, and be too few for a fault of the server.

mod chain;
mod client_faults;
mod complaints;
mod culprit;
mod harm;
mod report;
mod sentence;
mod silence;
mod suspects;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_measurements::limits::LASTING;
use warren_proto::v1::{self, FindingKind};
use warren_spec::Stack;

pub use self::complaints::complaints;
use self::{
    chain::{Chain, MAX_CHAINS, MAX_LENGTH, chains},
    view::{Service, View},
};
use crate::{evidence::Evidence, window::FULL};

/// The causes of the faults of all services at one time.
#[derive(Debug)]
pub struct Diagnosis<'a> {
    view: View<'a>,
    /// By the service at which they begin.
    chains: BTreeMap<&'a str, Vec<Chain<'a>>>,
    /// For each service that has one, the worst finding that breaks it.
    breakdowns: BTreeMap<&'a str, &'a v1::Finding>,
}

/// The causes that are told about one service.
#[derive(Default)]
struct Answer<'a> {
    causes: Vec<v1::RootCause>,
    /// Those that are told last.
    slight: Vec<v1::RootCause>,
    /// The services on their chains. None of them is the culprit of a further cause.
    named: BTreeSet<&'a str>,
}

impl<'a> Diagnosis<'a> {
    /// Finds the causes. With a `stack`, nothing is known of the services of others.
    #[must_use]
    pub fn new(evidence: &'a Evidence<'a>, stack: Option<&'a Stack>) -> Self {
        let view = View { evidence, stack, knows_past: true };
        let chains = view.services().map(|service| (service.name, chains(view, service)));
        let breakdowns = evidence.findings.iter().filter_map(|(name, findings)| {
            Some((name.as_str(), findings.iter().find(|finding| is_breakdown(finding))?))
        });
        Self {
            view,
            chains: chains.filter(|(_, chains)| !chains.is_empty()).collect(),
            breakdowns: breakdowns.collect(),
        }
    }

    /// Returns the services at which a fault shows. If it is enough for an incident, with the Unix time when it last did.
    pub fn troubled(&self) -> impl Iterator<Item = (&'a str, Option<i64>)> {
        self.chains.iter().map(|(name, chains)| {
            let last = chains.iter().filter(|chain| chain.is_incident).map(|chain| chain.departure.last).max();
            (*name, last.map(|last| self.view.evidence.unix_time(last)))
        })
    }

    /// Returns the findings of a service, worst first: the `facts` that its nodes have found, and its faults.
    #[must_use]
    pub fn findings(&self, service: &str, mut facts: Vec<v1::Finding>) -> Vec<v1::Finding> {
        facts.retain(|fact| fact.kind() != FindingKind::OpenConnections);
        match self.view.service(service) {
            Some(service) => report::findings(self.view, service, facts),
            None => {
                // Without signals, it has no clients that could feel it.
                facts.retain(|fact| fact.kind() != FindingKind::HungPeer);
                facts
            }
        }
    }

    /// Adds to the nodes' report on a service what only its signals show: its fault, the findings of that, and its cause.
    pub fn complete(&self, service: &str, report: &mut v1::ServiceFindings) {
        report.findings = self.findings(service, std::mem::take(&mut report.findings));
        report.fault = self.view.evidence.fault_of_requests(service);
        report.cause = self.cause(service);
    }

    /// Explains the trouble of a service, and that of the services that it depends on.
    #[must_use]
    pub fn cause(&self, service: &str) -> Option<v1::RootCause> {
        let start = self.view.service(service)?;
        let mut answer = Answer::default();
        let has_chronic_fault = self.view.evidence.symptom(start.signals).is_some_and(|own| own.fault.is_chronic);
        if has_chronic_fault {
            self.add_chronic(start, &mut answer);
        }

        let paths = self.paths(start);
        for path in &paths {
            for chain in path.last().and_then(|reached| self.chains.get(reached)).into_iter().flatten() {
                // One cause slows down many services a little, so their slight faults would only distract.
                let is_own = path.len() == 1;
                if is_own || (chain.is_noticeable && self.view.is_recent(chain.departure.last)) {
                    answer.add(&chain.services, self.is_slight(chain), || self.explain(self.view, path, chain));
                }
            }
        }
        let has_fault = !answer.causes.is_empty();
        for path in paths.iter().filter(|path| path.len() > 1) {
            let reached = &path[path.len() - 1..];
            // A kill counts as ongoing for a minute. Beside a fault that goes on, one that has stopped would only distract.
            if let Some(finding) = self.breakdowns.get(reached[0])
                && (!has_fault || finding.last_age_seconds <= f64::from(LASTING))
            {
                answer.add(reached, false, || self.explain_breakdown(path, finding));
            }
        }
        if !has_chronic_fault && !self.chains.contains_key(start.name) {
            // Its calls to a peer may always have failed.
            self.add_chronic(start, &mut answer);
        }

        let mut causes = answer.causes.into_iter().chain(answer.slight);
        let Some(first) = causes.next() else { return self.cause_at_client(start) };
        Some(v1::RootCause { others: causes.collect(), ..first })
    }

    /// Explains a client's failing calls, from a service on their way.
    fn cause_at_client(&self, service: Service<'a>) -> Option<v1::RootCause> {
        let mut of_calls = self.chains.values().flatten().filter(|chain| {
            chain.kind == v1::CauseKind::Calls && chain.is_incident && self.view.is_recent(chain.departure.last)
        });
        of_calls.find_map(|chain| {
            let place = chain.services.iter().position(|name| *name == service.name)?;
            let (clients, rest) = chain.services.split_at(place);
            // Readers are checked against the stacks of the chain, which will lack the clients that the sentence may name.
            let is_of_own_stack = clients.iter().all(|client| Stack::split(client).0 == Stack::split(service.name).0);
            let rest = Chain { services: rest.to_vec(), ..chain.clone() };
            is_of_own_stack.then(|| self.explain(self.view, &[service.name], &rest))
        })
    }

    /// Adds the first chain of a service in comparison to the fixed limits.
    fn add_chronic(&self, service: Service<'a>, answer: &mut Answer<'a>) {
        let view = View { knows_past: false, ..self.view };
        if let Some(chain) = chains(view, service).first() {
            // It names no service, so that a new fault behind the same chain is told too.
            let is_slight = chain.severity < v1::Severity::Warning;
            answer.add(&[], is_slight, || self.explain(view, &[service.name], chain));
        }
    }

    fn explain(&self, view: View<'_>, path: &[&str], chain: &Chain<'_>) -> v1::RootCause {
        let mut cause = sentence::cause(view, path, chain);
        if let Some(culprit) = chain.culprit(view).filter(|_| cause.chain.len() > 1) {
            cause.findings = self.findings_of_peer(culprit.name);
        }
        cause
    }

    fn explain_breakdown(&self, path: &[&str], finding: &v1::Finding) -> v1::RootCause {
        let chain = Vec::from_iter(path.iter().map(|name| self.view.display(path[0], name)));
        v1::RootCause {
            message: format!("{} depends on {}: {}", chain[0], chain[chain.len() - 1], finding.message),
            chain,
            severity: finding.severity,
            findings: self.findings_of_peer(path[path.len() - 1]),
            ..Default::default()
        }
    }

    fn findings_of_peer(&self, peer: &str) -> Vec<v1::Finding> {
        self.findings(peer, self.view.evidence.findings.get(peer).cloned().unwrap_or_default())
    }

    /// Whether a chain is of a delay that people do not notice, at any of its services. A busy machine causes such.
    fn is_slight(&self, chain: &Chain<'_>) -> bool {
        // Without a usual value, it takes over a second.
        let has_usual = chain.symptom.is_some_and(|symptom| symptom.track.usual.is_some());
        let on_chain = chain.services.iter().filter_map(|name| self.chains.get(name)).flatten();
        let mut symptoms = on_chain.filter_map(|other| other.symptom);
        has_usual
            && !chain.is_noticeable
            && symptoms.all(|symptom| !symptom.fault.fails() && !symptom.fault.is_noticeable)
    }

    /// Returns the shortest path to a service itself and to each that it depends on, nearest first. It also depends on
    /// the workers that take its jobs from a queue.
    fn paths(&self, start: Service<'a>) -> Vec<Vec<&'a str>> {
        let mut paths = Vec::new();
        if self.chains.is_empty() && self.breakdowns.is_empty() {
            return paths;
        }
        let stalls = Vec::from_iter(self.chains.values().flatten().filter(|chain| chain.queue.is_some()));

        let mut seen = BTreeSet::from([start.name]);
        let mut todo = VecDeque::from([(start, vec![start.name])]);
        while let Some((client, path)) = todo.pop_front() {
            let of_this_queue = stalls.iter().filter(|stall| stall.queue == Some(client.name));
            let workers = of_this_queue.filter_map(|stall| self.view.service(stall.services[0]));
            for next in self.view.peers(client).chain(workers) {
                if path.len() < MAX_LENGTH && seen.insert(next.name) {
                    todo.push_back((next, [path.as_slice(), &[next.name]].concat()));
                }
            }
            paths.push(path);
        }
        paths
    }
}

impl<'a> Answer<'a> {
    /// Adds a cause with these services on its chain, unless its culprit has been named, or the answer is full.
    fn add(&mut self, services: &[&'a str], is_slight: bool, cause: impl FnOnce() -> v1::RootCause) {
        let is_named = services.last().is_some_and(|culprit| self.named.contains(culprit));
        if is_named || self.causes.len() + self.slight.len() >= MAX_CHAINS {
            return;
        }
        self.named.extend(services);
        if is_slight { &mut self.slight } else { &mut self.causes }.push(cause());
    }
}

/// Whether a finding goes on, and says that a service loses work.
fn is_breakdown(finding: &v1::Finding) -> bool {
    let loses_work = match finding.kind() {
        FindingKind::OomKills | FindingKind::CrashLoop => true,
        // Short of the limit, nothing fails yet.
        FindingKind::DiskFull | FindingKind::OpenFiles => finding.share >= FULL,
        _ => false,
    };
    loses_work && finding.over_for.is_none()
}
