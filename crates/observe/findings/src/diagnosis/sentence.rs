//! Puts a chain into words. A sentence has up to three parts:
//!
//! ```text
//! front fails 100 % of its requests since 13:04:14 UTC     the symptom, with the judge's figures
//! because 100 % of api's requests to pay get no answer     the reason: the last edge, or one replica
//! ; pay: throttled 100 % of the time by its CPU limit      a remark on the culprit, or on the way to it
//! ```
//!
//! The services in between are only in `RootCause.chain`.

use warren_measurements::{
    limits::{ALWAYS_SLOW, MOST},
    topic::TOO_MANY_CONNECTIONS,
};
use warren_proto::v1::{self, CauseKind, FindingKind as Kind};

use super::{
    chain::Chain,
    culprit,
    harm::MIN_SLOWDOWN,
    suspects::{Edge, Manner, Suspect},
    view::{Service, View},
};
use crate::{
    evidence::Symptom,
    fault::FaultKind,
    judge::Vantage,
    routes::are_minority,
    rules,
    signals::{Counts, Measure, Track},
    text::{mean_time, number, percent, seconds, time_of_day},
};

/// The number of unreadable peers that are named. More would not fit into a line.
const MAX_UNREADABLE_PEERS: usize = 3;

/// The number of routes that are named. If more have the fault, what they share says more, and that is the reason.
const MAX_ROUTES: usize = 2;

/// The part of a delay below which a peer's own time clears it. The rest is spent on the way.
const MAX_PORTION_OF_SOUND_PEER: f32 = 0.25;

/// The part of a call's time that a handshake must take to show a slow network. Large responses need several round trips.
const MIN_PORTION_OF_HANDSHAKE: f32 = 0.25;

/// A chain, as it is told to those who ask about the service `start`.
struct Sentence<'a> {
    view: View<'a>,
    start: &'a str,
    chain: &'a Chain<'a>,
}

/// What is said of the end of a chain.
#[derive(Default)]
struct Ending {
    /// The text after "because".
    reason: Option<String>,
    /// The text after the semicolon.
    remark: Option<String>,
    replica: String,
    unreadable_peers: Vec<String>,
}

/// Explains a chain that begins at the end of a path to those who ask about the path's first service.
pub(super) fn cause(view: View<'_>, path: &[&str], chain: &Chain<'_>) -> v1::RootCause {
    let sentence = Sentence { view, start: path[0], chain };
    let mut names = Vec::from_iter(path.iter().chain(&chain.services[1..]).map(|name| sentence.name(name)));
    // A chain that has turned to a client may lead back to a service on the path.
    if let Some(first) = names.iter().position(|name| Some(name) == names.last()).filter(|first| *first < path.len()) {
        names.truncate(first + 1);
    }
    if let Some(suspect) = chain.suspect
        && chain.culprit(view).is_none()
        && let Some(last) = names.last_mut()
    {
        // A peer without signals keeps the client's name for it. It is not its namesake in the stack `default`.
        suspect.edge.subject.clone_into(last);
    }

    // These figures are about the service that was asked for, so a fault of a peer or of one route has none.
    let own_symptom = chain.symptom.filter(|_| path.len() == 1 && chain.route.is_none());
    let figures = own_symptom.map(|symptom| view.evidence.to_proto(path[0], &symptom.fault)).unwrap_or_default();

    let Ending { reason, remark, replica, unreadable_peers } = sentence.ending();
    let remark = remark.map(|remark| format!("; {remark}")).unwrap_or_default();
    v1::RootCause {
        message: sentence.opening(reason) + &remark,
        chain: names,
        since: sentence.onset().map(|seconds| pbjson_types::Timestamp { seconds, nanos: 0 }),
        kind: chain.kind.into(),
        severity: chain.severity.into(),
        failed_share: figures.failed_share,
        mean_seconds: figures.mean_seconds,
        usual_seconds: figures.usual_seconds,
        replica,
        unreadable_peers,
        ..Default::default()
    }
}

impl Sentence<'_> {
    fn name(&self, service: &str) -> String {
        self.view.display(self.start, service)
    }

    /// Returns the onset as a Unix time. What is compared with no past has none.
    fn onset(&self) -> Option<i64> {
        self.view.knows_past.then(|| self.view.evidence.unix_onset(self.chain.services[0], self.chain.departure))
    }

    /// Returns the symptom, its onset and the reason.
    fn opening(&self, reason: Option<String>) -> String {
        let Chain { kind, symptom, .. } = *self.chain;
        let name = self.name(self.chain.services[0]);
        let since = match self.onset() {
            Some(time) => format!("since {}", time_of_day(time)),
            None if symptom.is_some_and(|symptom| symptom.fault.is_chronic) => "as usual".to_owned(),
            None => "at present".to_owned(),
        };
        if kind == CauseKind::NoContainer {
            return format!("{since}, {name} has no ready container");
        }
        let Some(symptom) = symptom else { return format!("{since}, {}", reason.unwrap_or_default()) };

        let counts = symptom.fault.counts;
        let share = percent(counts.failed_share().into());
        let requests = match self.chain.route {
            Some(route) => format!("its requests to {route}"),
            None if self.has_other_clients(symptom) => "its requests through the ingress".to_owned(),
            None => "its requests".to_owned(),
        };
        let because = reason.map(|reason| format!(" because {reason}")).unwrap_or_default();
        let routes = self.routes(symptom);
        if symptom.fault.kind == FaultKind::Slow {
            let place = self.chain.route.map(|route| format!(" at {route}")).unwrap_or_default();
            let routes = routes.map(|routes| format!("; {routes}")).unwrap_or_default();
            return format!("{name} is slow{place} {since} ({}{routes}){because}", self.time(symptom.track, counts));
        }

        let routes = routes.map(|routes| format!(" ({routes})")).unwrap_or_default();
        match symptom.fault.kind {
            FaultKind::Rejecting => format!("{name} rejects {share} of its requests {since}{because}"),
            // The symptom may have begun with an earlier fault, and in another way.
            _ if symptom.track.since(self.chain.departure.onset).is_mostly_unanswered() => {
                format!("{name} leaves {share} of {requests} unanswered {since}{routes}{because}")
            }
            _ => format!("{name} fails {share} of {requests} {since}{routes}{because}"),
        }
    }

    /// Says at which routes a service's symptom shows, like "100 % at /checkout", if they are few and the others are well.
    fn routes(&self, Symptom { fault, .. }: Symptom<'_>) -> Option<String> {
        let service = self.view.service(self.chain.services[0]).filter(|_| self.chain.route.is_none())?;
        let mut routes = self.view.faulty_routes(service);
        // A rare route may not have been asked for since an earlier fault.
        routes.retain(|route| {
            let own = route.symptom.fault;
            own.fails() == fault.fails() && own.departure.last >= self.chain.departure.onset
        });
        if !(1..=MAX_ROUTES).contains(&routes.len()) || !are_minority(service.signals, &routes, fault.departure.onset) {
            return None;
        }
        let figures = routes.iter().map(|route| {
            let counts = route.symptom.fault.counts;
            let figure =
                if fault.fails() { percent(counts.failed_share().into()) } else { seconds(counts.mean().into()) };
            format!("{figure} at {}", route.name)
        });
        Some(Vec::from_iter(figures).join(", "))
    }

    /// Whether a fault is at the ingress, although most of the service's requests come from elsewhere.
    fn has_other_clients(&self, Symptom { track, vantage, fault }: Symptom<'_>) -> bool {
        let service = self.view.service(self.chain.services[0]);
        let Some(served) = service.and_then(|service| service.signals.get(Measure::Served, "")) else { return false };
        let onset = fault.departure.onset;
        vantage == Vantage::Ingress && track.since(onset).begun() < MOST * served.since(onset).all
    }

    fn ending(&self) -> Ending {
        let Self { view, chain, .. } = *self;
        let mut ending = Ending {
            reason: chain.suspect.map(|suspect| self.describe(suspect)),
            remark: chain.suspect.and_then(|suspect| self.obstacle(suspect)),
            ..Ending::default()
        };
        // An obstacle on the way clears the peer.
        let Some(culprit) = chain.culprit(view).filter(|_| ending.remark.is_none()) else { return ending };
        let name = self.name(culprit.name);
        // A suspect has told the reason already.
        let has_own_errors = chain.suspect.is_none() && chain.harm.failed > 0.0;
        let reason =
            || has_own_errors.then(|| culprit::reason_at_clients(view, culprit, chain.harm))?.map(str::to_owned);
        let condition = || {
            culprit::condition(view, culprit, chain.harm)
                .or_else(reason)
                .map(|condition| format!("{name}: {condition}"))
        };
        ending.remark = self.holder_of_connections(culprit).or_else(condition);

        // Failed look-ups say all there is.
        let is_of_lookups =
            chain.suspect.is_some_and(|suspect| matches!(suspect.edge.measure, Measure::Name | Measure::Queries));
        if is_of_lookups {
            return ending;
        }
        if let Some((replica, reason)) = self.replica(culprit) {
            return Ending { reason: Some(reason), replica, ..ending };
        }
        if ending.remark.is_some() {
            return ending;
        }

        // The changes and logs of all of them are read. But one whose calls go on as ever is too unlikely to be named.
        let unreadable = Vec::from_iter(culprit::unreadable_peers(culprit, chain.harm));
        let changed =
            unreadable.iter().copied().filter(|peer| culprit::have_calls_changed(view, culprit, peer, chain.harm));
        let changed = self.peer_names(culprit, changed);
        ending.unreadable_peers = self.peer_names(culprit, unreadable.into_iter());
        if !changed.is_empty() {
            ending.remark = Some(format!("{name}'s calls to {} cannot be read", changed.join(" and ")));
        } else if self.is_long_wait() && culprit::is_idle(view, culprit, chain.harm) {
            ending.remark = Some(format!("{name} is idle meanwhile"));
        }
        ending
    }

    /// Returns the name of the culprit's one bad replica, and what is wrong with it.
    fn replica(&self, culprit: Service<'_>) -> Option<(String, String)> {
        let culprit::Replica { name, counts } = culprit::replica(culprit, self.chain.harm)?;
        let served = culprit.signals.get(Measure::Served, "")?;
        if self.chain.harm.failed > 0.0 {
            let share = percent(counts.failed_share().into());
            return Some((name.to_owned(), format!("{name} fails {share} of its requests")));
        }
        // It may stand out only because the others get the quick requests.
        let is_slower_than_usual = counts.mean() > MIN_SLOWDOWN * self.view.usual(served).unwrap_or_default().mean;
        is_slower_than_usual.then(|| (name.to_owned(), format!("{name} takes {}", self.time(served, counts))))
    }

    fn peer_names<'s>(&self, client: Service<'_>, subjects: impl Iterator<Item = &'s str>) -> Vec<String> {
        Vec::from_iter(subjects.take(MAX_UNREADABLE_PEERS).map(|subject| match self.view.peer(client, subject) {
            Some(peer) => self.name(peer.name),
            None => subject.to_owned(),
        }))
    }

    fn describe(&self, suspect: Suspect<'_>) -> String {
        let Edge { track, subject, measure, client } = suspect.edge;
        let peer = match self.view.peer(client, subject) {
            Some(peer) => self.name(peer.name),
            None => rules::peer(subject).to_owned(),
        };
        let client = self.name(client.name);
        let counts = suspect.figures(self.view, self.chain.departure);
        let share = percent(counts.failed_share().into());
        match (suspect.manner, measure) {
            (Manner::Fails, Measure::Name) => {
                format!("{client} cannot resolve {subject} ({})", rules::dns_fault(&track.failure))
            }
            (Manner::Fails, Measure::Connects) => {
                let verb =
                    if track.failure == "refused" { "are refused" } else { rules::connect_fault(&track.failure) };
                format!("{share} of {client}'s connections to {peer} {verb}")
            }
            (Manner::Fails, _) if track.rejects(counts) => format!("{peer} rejects {share} of {client}'s requests"),
            (Manner::Fails, _) if counts.is_mostly_unanswered() => {
                format!("{share} of {client}'s requests to {peer} get no answer")
            }
            (Manner::Fails, _) => {
                let reason = self.reason(suspect).map(|reason| format!(": {reason}")).unwrap_or_default();
                format!("{share} of {client}'s requests to {peer} fail{reason}")
            }
            (Manner::IsSlow, Measure::Queries) => format!("{client}'s DNS queries take {}", self.time(track, counts)),
            (Manner::IsSlow, Measure::Connects) => {
                format!("{client}'s handshakes with {peer} take {}", self.time(track, counts))
            }
            (Manner::IsSlow, _) => format!("{peer} takes {}", self.time(track, counts)),
            (Manner::Rejects, _) => {
                format!("{peer} rejects {} of {client}'s requests", percent(counts.rejected_share().into()))
            }
            (Manner::Hangs, _) => format!("{client}'s requests to {peer} hang"),
            (Manner::IsAbandoned, _) => format!("{peer} does not answer before {client} gives up"),
            (Manner::IsSilent, _) => format!(
                "{client} has made no request to {peer} for {}, usually {} a second",
                seconds(self.view.seconds_since(track.last).into()),
                number(track.usual.unwrap_or_default().rate)
            ),
        }
    }

    /// Returns the meaning and the code of the errors that a suspect's calls get.
    fn reason<'s>(&self, Suspect { edge, .. }: Suspect<'s>) -> Option<&'s str> {
        edge.client.signals.reason(edge.subject, self.chain.harm.from)
    }

    /// Says which client holds the connections of a culprit that admits no more.
    fn holder_of_connections(&self, culprit: Service<'_>) -> Option<String> {
        self.reason(self.chain.suspect?).filter(|reason| reason.starts_with(TOO_MANY_CONNECTIONS))?;
        let client = culprit::largest_client(self.view, culprit, self.chain.harm)?;
        Some(format!("{} holds the most connections", self.name(client.name)))
    }

    /// Says what is wrong on the way to a peer: the isolation of stacks, lost packets or time, or a port that it does not have.
    fn obstacle(&self, suspect: Suspect<'_>) -> Option<String> {
        let Edge { client, subject, .. } = suspect.edge;
        // The findings are in order, so a loss between two nodes comes before the retransmissions that it causes.
        let mut findings = self.view.findings(client, self.chain.harm.from);
        let obstacle = findings.find(|finding| match finding.kind() {
            Kind::NotAllowed => finding.subject == subject,
            Kind::PacketLoss => self.is_peer_sound(suspect),
            Kind::Retransmits => {
                finding.subject == subject
                    && suspect.edge.is_peer_well(self.view, self.chain.harm)
                    && self.is_peer_sound(suspect)
            }
            _ => false,
        });
        obstacle
            .map(|finding| finding.message.clone())
            .or_else(|| self.wrong_port(suspect))
            .or_else(|| self.slow_network(suspect))
    }

    /// Says that handshakes take about as long as the slow calls. The kernels answer them, so the time is lost on the way.
    fn slow_network(&self, suspect: Suspect<'_>) -> Option<String> {
        if suspect.manner != Manner::IsSlow {
            return None;
        }
        let Self { view, chain, .. } = *self;
        let Edge { client, subject, .. } = suspect.edge;
        let connects = client.signals.get(Measure::Connects, subject)?;
        let handshakes = connects.since(view.slow_since(connects)?.onset);

        if handshakes.mean() < MIN_PORTION_OF_HANDSHAKE * suspect.figures(view, chain.departure).mean() {
            return None;
        }

        // A full accept queue delays them too.
        let is_on_the_way = suspect.edge.is_peer_well(view, chain.harm) && self.is_peer_sound(suspect);
        is_on_the_way.then(|| format!("the network is slow: handshakes take {}", self.time(connects, handshakes)))
    }

    fn wrong_port(&self, Suspect { edge, .. }: Suspect<'_>) -> Option<String> {
        let peer = edge.peer(self.view).filter(|_| edge.has_wrong_port(self.view, self.chain.harm))?;
        Some(format!("{} is ready, so the port may be wrong", self.name(peer.name)))
    }

    /// Whether the peer of a suspect, as far as it is measured, has answered well what has reached it.
    fn is_peer_sound(&self, Suspect { edge, manner, .. }: Suspect<'_>) -> bool {
        let peer = self.view.peer(edge.client, edge.subject).filter(|_| manner != Manner::IsSilent);
        let Some(served) = peer.and_then(|peer| peer.signals.get(Measure::Served, "")) else { return true };
        let counts = served.since(self.chain.harm.from);
        counts.failed == 0.0 && counts.seconds < MAX_PORTION_OF_SOUND_PEER * self.chain.harm.seconds
    }

    /// Whether the last client of the chain waits for long. Only then is it remarkable that the culprit is idle.
    fn is_long_wait(&self) -> bool {
        let Some(Suspect { edge, manner, .. }) = self.chain.suspect else { return false };
        let counts = edge.track.since(self.chain.harm.from);
        edge.measure == Measure::Calls
            && (manner == Manner::Hangs || counts.unanswered > 0.0 || counts.mean() >= ALWAYS_SLOW)
    }

    fn time(&self, track: &Track, counts: Counts) -> String {
        mean_time(counts.mean().into(), self.view.usual(track).map(|usual| usual.mean.into()))
    }
}
