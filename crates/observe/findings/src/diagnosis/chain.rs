//! Follows a fault from service to service, until it reaches the culprit.
//!
//! A chain begins at the service at which something shows. At each service, the [suspects](super::suspects) say where it
//! goes on, and the harm at that edge is what the next service must account for. The service without a suspect is the
//! culprit, and so is a host outside, or a client whose [own fault](super::client_faults) the failures are. With two
//! suspects, the chain forks.
//!
//! ```text
//! front: 40 failures  ->  calls to api: 40  ->  calls to db: 38  ->  db has no suspect
//! ```
//!
//! Four things begin a chain:
//!
//! | kind | what shows |
//! |---|---|
//! | `Requests`, `Rejections` | a fault of the service's own requests, its *symptom*; or of one of its routes |
//! | `Calls` | most of its calls to a peer fail or hang, although its clients notice nothing |
//! | `Stalled` | a worker has stopped its calls |
//! | `NoContainer` | it has lost all its containers, so that nothing counts its requests |

use warren_measurements::limits::{COINCIDENT, LASTING};
use warren_proto::v1::{CauseKind, Severity};

use super::{
    client_faults, culprit,
    harm::Harm,
    silence,
    suspects::{Manner, Suspect, edges, suspects},
    view::{Service, View},
};
use crate::{
    clock::Seconds,
    evidence::Symptom,
    fault::FaultKind,
    routes::{FaultyRoute, are_minority},
    signals::{Departure, Measure},
};

/// The most chains that begin at one service, and that one answer has. People act on the first few.
pub(super) const MAX_CHAINS: usize = 3;

/// The most services in a chain. That is more than a small cluster's calls are deep, and bounds the search.
pub(super) const MAX_LENGTH: usize = 8;

/// The seconds without a container that begin an incident. A container that restarts once is back sooner.
const LASTING_ABSENCE: Seconds = LASTING / 2;

/// Something unusual at one service, and where it comes from.
#[derive(Clone, Debug)]
pub(super) struct Chain<'a> {
    pub(super) kind: CauseKind,
    /// `None` if the service's clients notice nothing of it.
    pub(super) symptom: Option<Symptom<'a>>,
    /// Set if the symptom is that of one route.
    pub(super) route: Option<&'a str>,
    pub(super) departure: Departure,
    /// From that service to the culprit, which may be outside. Never empty.
    pub(super) services: Vec<&'a str>,
    /// The last edge that was followed.
    pub(super) suspect: Option<Suspect<'a>>,
    /// What is left for the culprit to account for.
    pub(super) harm: Harm,
    /// Of a stalled worker: the service from which it takes its jobs.
    pub(super) queue: Option<&'a str>,
    pub(super) severity: Severity,
    /// Whether it is worth telling to those who ask about another service.
    pub(super) is_noticeable: bool,
    pub(super) is_incident: bool,
}

/// Returns the chains that begin at a service: first those that explain its symptom, then those behind a fallback.
pub(super) fn chains<'a>(view: View<'a>, service: Service<'a>) -> Vec<Chain<'a>> {
    let mut chains = Vec::new();
    if let Some(first) = Chain::of_requests(view, service) {
        continue_at(view, service, first, &mut chains);
        for chain in &mut chains {
            chain.begin_with_peer(view, service);
            chain.turn_to_client(view, service);
        }
    }

    for edge in edges(service) {
        let (manner, outage) = match (edge.outage(view), edge.standstill(view)) {
            (Some(outage), _) => (Manner::Fails, outage),
            (None, Some(standstill)) => (Manner::Hangs, standstill),
            (None, None) => continue,
        };
        let is_followed = chains.iter().any(|chain| chain.first_peer(view) == edge.target(view));
        if !is_followed {
            let suspect = Suspect::sole(edge, manner, outage.onset);
            follow(view, suspect, Chain::of_outage(view, suspect, outage), &mut chains);
        }
    }

    if chains.is_empty() {
        chains.extend(Chain::of_stall(view, service));
    }
    chains.retain(|chain| view.is_in_window(chain.departure.last));

    if let Some(absence) = silence::absence(view, service)
        && !chains.iter().any(|chain| chain.is_incident)
    {
        // Its last delays say nothing any more, unless they lead to a peer that may have brought it down.
        chains.retain(|chain| chain.suspect.is_some() && chain.kind != CauseKind::Stalled);
        chains.push(Chain::of_absence(service, absence));
    }
    chains
}

/// Continues a chain at its last service: through each suspect, or to its end.
fn continue_at<'a>(view: View<'a>, service: Service<'a>, chain: Chain<'a>, found: &mut Vec<Chain<'a>>) {
    let own = chain.suspects_at(view, service);
    if !own.is_empty() {
        for suspect in own {
            follow(view, suspect, chain.clone(), found);
        }
        return;
    }

    // Calls that cannot be read show no errors, but what is behind them may.
    for peer in culprit::unreadable_peers(service, chain.harm).filter_map(|subject| view.peer(service, subject)) {
        let mut behind = chain.clone();
        behind.services.push(peer.name);
        if !chain.services.contains(&peer.name) && !behind.suspects_at(view, peer).is_empty() {
            return continue_at(view, peer, behind, found);
        }
    }
    found.push(chain);
}

/// Continues a chain through a suspect.
fn follow<'a>(view: View<'a>, suspect: Suspect<'a>, mut chain: Chain<'a>, found: &mut Vec<Chain<'a>>) {
    if found.len() >= MAX_CHAINS {
        return;
    }
    let Suspect { edge, manner, .. } = suspect;
    chain.suspect = Some(suspect);
    if edge.is_fault_of_client(view, chain.harm) {
        return found.push(chain);
    }
    chain.services.extend(edge.target(view));
    let Some(peer) = edge.peer(view) else { return found.push(chain) };

    // In the other manners, the edge has not counted the harm, and the peer must account for the client's.
    if matches!(manner, Manner::Fails | Manner::IsSlow) {
        chain.harm = chain.harm.at(view, edge.track);
        if manner == Manner::Fails && view.slow_since(edge.track).is_none() {
            chain.harm.seconds = edge.track.since(chain.harm.from).unanswered;
        }
    }
    continue_at(view, peer, chain, found);
}

impl<'a> Chain<'a> {
    /// Returns the service at its end, unless nothing is known of that peer.
    pub(super) fn culprit(&self, view: View<'a>) -> Option<Service<'a>> {
        if let Some(Suspect { edge, .. }) = self.suspect
            && edge.target(view).is_some()
            && edge.peer(view).is_none()
        {
            return None;
        }
        view.service(self.services.last()?)
    }

    /// Returns the peer of its first edge, also if the chain ends before that.
    fn first_peer(&self, view: View<'a>) -> Option<&'a str> {
        self.services.get(1).copied().or_else(|| self.suspect?.edge.target(view))
    }

    /// Moves its onset to that of the calls to its first peer, if these went wrong much later than the service. Then the
    /// service's fault began with another culprit, and so did the changes and log lines of that time.
    fn begin_with_peer(&mut self, view: View<'a>, service: Service<'a>) {
        let Some(peer) = self.first_peer(view) else { return };
        let to_peer = edges(service).filter(|edge| edge.target(view) == Some(peer));
        let departures = to_peer.flat_map(|edge| [view.failing_since(edge.track), view.slow_since(edge.track)]);
        if let Some(onset) = departures.flatten().map(|departure| departure.onset).min()
            && onset > self.departure.onset + COINCIDENT
        {
            self.departure.onset = onset.min(self.departure.last);
        }
    }

    /// Continues from a server whose errors are its own to the client that brings them about, if there is one.
    fn turn_to_client(&mut self, view: View<'a>, server: Service<'a>) {
        if self.suspect.is_none()
            && self.harm.failed > 0.0
            && let Some(edge) = client_faults::wrong_requests_to(view, server, self.harm)
        {
            self.suspect = Some(Suspect::sole(edge, Manner::Fails, self.harm.from));
            self.services.push(edge.client.name);
            // Then the client's own chain tells it better, and an incident would count these failures twice.
            if view.symptom(edge.client).is_some_and(|symptom| symptom.fault.is_incident()) {
                (self.is_noticeable, self.is_incident) = (false, false);
            }
        }
    }

    fn suspects_at(&self, view: View<'a>, service: Service<'a>) -> Vec<Suspect<'a>> {
        if self.services.len() >= MAX_LENGTH { Vec::new() } else { suspects(view, service, self.harm, &self.services) }
    }

    /// Begins with the service's symptom, or with that of a route if users notice only that.
    fn of_requests(view: View<'a>, service: Service<'a>) -> Option<Self> {
        let overall = view.symptom(service).map(|symptom| Self::of_symptom(view, service, symptom));
        if overall.as_ref().is_some_and(|overall| overall.is_noticeable) {
            return overall;
        }
        let is_rare =
            |route: &FaultyRoute<'_>| are_minority(service.signals, &[*route], route.symptom.fault.departure.onset);
        let Some(FaultyRoute { name, symptom }) = view.faulty_routes(service).into_iter().find(is_rare) else {
            return overall;
        };
        let is_incident = symptom.fault.severity >= Severity::Warning;

        // A route has so few requests that two delays in a row look like one. Those of all routes date it better.
        let is_slow = |symptom: Option<Symptom<'_>>| symptom.is_some_and(|symptom| !symptom.fault.fails());
        match overall.filter(|overall| is_slow(overall.symptom) && is_slow(Some(symptom))) {
            Some(overall) => Some(Self { is_noticeable: true, is_incident, ..overall }),
            None => Some(Self { route: Some(name), is_incident, ..Self::of_symptom(view, service, symptom) }),
        }
    }

    fn of_symptom(view: View<'a>, service: Service<'a>, symptom: Symptom<'a>) -> Self {
        let fault = symptom.fault;
        let kind = if fault.kind == FaultKind::Rejecting { CauseKind::Rejections } else { CauseKind::Requests };
        Self {
            symptom: Some(symptom),
            severity: fault.severity,
            is_noticeable: fault.is_noticeable,
            is_incident: fault.is_incident(),
            ..Self::new(kind, service, fault.departure, Harm::of(view, symptom))
        }
    }

    fn of_outage(view: View<'a>, Suspect { edge, manner, .. }: Suspect<'a>, outage: Departure) -> Self {
        // In a new stack, clients wait for their servers. That is an incident only if the calls have worked before.
        let mut calls = edges(edge.client).filter(|other| other.measure == Measure::Calls);
        let has_worked = calls.any(|other| other.track.usual.is_some() && other.target(view) == edge.target(view));

        let harm = Harm::none(outage, outage.onset).at(view, edge.track);
        Self {
            // A single call that takes long may be a report, for which nobody waits.
            is_incident: has_worked && outage.lasts(LASTING) && manner != Manner::Hangs,
            ..Self::new(CauseKind::Calls, edge.client, outage, harm)
        }
    }

    fn of_stall(view: View<'a>, worker: Service<'a>) -> Option<Self> {
        let stall = silence::stall(view, worker)?;
        Some(Self {
            suspect: Some(Suspect::sole(stall.calls, Manner::IsSilent, stall.departure.onset)),
            queue: Some(stall.queue.name),
            severity: if stall.is_incident { Severity::Warning } else { Severity::Info },
            is_noticeable: stall.is_noticeable,
            is_incident: stall.is_incident,
            ..Self::new(CauseKind::Stalled, worker, stall.departure, Harm::none(stall.departure, stall.certain_since))
        })
    }

    fn of_absence(service: Service<'a>, absence: Departure) -> Self {
        Self {
            severity: Severity::Critical,
            is_incident: absence.lasts(LASTING_ABSENCE),
            ..Self::new(CauseKind::NoContainer, service, absence, Harm::none(absence, absence.onset))
        }
    }

    fn new(kind: CauseKind, service: Service<'a>, departure: Departure, harm: Harm) -> Self {
        Self {
            kind,
            symptom: None,
            route: None,
            departure,
            services: vec![service.name],
            suspect: None,
            harm,
            queue: None,
            severity: Severity::Warning,
            is_noticeable: true,
            is_incident: false,
        }
    }
}
