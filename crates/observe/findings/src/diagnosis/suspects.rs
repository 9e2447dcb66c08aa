//! Follows the calls that account for a symptom, from service to service.

use warren_proto::v1::{CauseKind, FindingKind};

use super::{
    MAX_DEPTH, MAX_FAULTS, culprit,
    symptom::{Harm, LASTING, Symptom},
    view::{Service, View},
};
use crate::signals::{Departure, Measure, STEP, Seconds, Track};

/// Onsets within this time coincide. A call that hangs counts only after 10 s.
const COINCIDENT: Seconds = 15;
/// The part of a harm for which a suspect must account, and all suspects together.
const MIN_PORTION: f32 = 0.25;
const MIN_EXPLAINED: f32 = 0.5;
/// A client gives up after fewer attempts than these.
const MAX_ATTEMPTS: f32 = 4.0;
/// A worker has stalled if it has been silent for this long, in which it would have made this many calls.
const MIN_SILENCE: Seconds = 12;
const MISSED_CALLS: f32 = 20.0;
/// For an incident: the least silence, and the least time without one before it. Many programs work in batches.
const LONG_SILENCE: Seconds = 60;
const STEADY: Seconds = 600;
const MAX_SILENCE: Seconds = 3600;

/// Something unusual at one service, and where it comes from.
#[derive(Clone, Debug)]
pub(super) struct Fault<'a> {
    pub(super) kind: CauseKind,
    /// `None` if the service's clients notice nothing of it.
    pub(super) symptom: Option<Symptom<'a>>,
    pub(super) departure: Departure,
    /// From that service to the culprit, which may be outside.
    pub(super) chain: Vec<&'a str>,
    /// The last calls of the chain.
    pub(super) suspect: Option<Suspect<'a>>,
    /// What is left for the culprit to account for.
    pub(super) harm: Harm,
    /// Of a stalled worker: the service from which it takes its jobs.
    pub(super) queue: Option<&'a str>,
    /// Whether it is worth telling to those who ask about another service, and worth an incident.
    pub(super) is_marked: bool,
    pub(super) is_serious: bool,
}

/// Calls, connects or look-ups that have left the usual.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect<'a> {
    pub(super) client: Service<'a>,
    pub(super) measure: Measure,
    pub(super) subject: &'a str,
    pub(super) track: &'a Track,
    pub(super) manner: Manner,
    /// The part of its client's harm for which it accounts, up to 1.
    portion: f32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    Fails,
    /// Its rejections are no fault by themselves, but match the failures of its client.
    Rejects,
    IsSlow,
    Hangs,
    /// The calls are given up so soon that they are not counted.
    IsAbandoned,
    IsSilent,
}

/// Returns the faults that show at a service: first those that explain its symptom, then those behind a fallback.
pub(super) fn faults<'a>(view: View<'a>, service: Service<'a>) -> Vec<Fault<'a>> {
    let mut faults = Vec::new();
    if let Some(symptom) = Symptom::of(view, service) {
        let kind = if symptom.rejects() { CauseKind::Rejections } else { CauseKind::Requests };
        let mut fault = Fault::new(kind, service, symptom.departure, symptom.harm(view));
        fault.symptom = Some(symptom);
        fault.is_marked = symptom.is_marked(view);
        fault.is_serious = fault.is_marked && ((symptom.fails && !symptom.rejects()) || fault.is_serious);
        explain(view, service, fault, &mut faults);
    }
    for suspect in edges(service) {
        let Some(departure) = suspect.outage(view) else { continue };
        if faults.iter().all(|fault| fault.chain.get(1).copied() != suspect.target(view)) {
            let harm = Harm::none(departure, departure.onset).at(view, suspect.track);
            let mut fault = Fault::new(CauseKind::Calls, service, departure, harm);
            // In a new stack, clients wait for their servers.
            let mut called = service.signals.all(Measure::Calls).filter(|(_, calls)| calls.usual.is_some());
            fault.is_serious &= called.any(|(subject, _)| {
                Suspect { subject, measure: Measure::Calls, ..suspect }.target(view) == suspect.target(view)
            });
            follow(view, suspect, fault, &mut faults);
        }
    }
    if faults.is_empty() {
        faults.extend(stall(view, service));
    }
    faults.retain(|fault| view.is_in_window(fault.departure.last));
    if let Some(absence) = absence(view, service).filter(|_| faults.iter().all(|fault| !fault.is_serious)) {
        // A peer may have brought it down.
        faults.retain(|fault| fault.suspect.is_some() && fault.kind != CauseKind::Stalled);
        faults.push(absence);
    }
    faults
}

/// Adds a fault for each suspect of the service at the end of the chain, or blames that service.
fn explain<'a>(view: View<'a>, service: Service<'a>, fault: Fault<'a>, faults: &mut Vec<Fault<'a>>) {
    let suspects = suspects(view, service, &fault);
    if !suspects.is_empty() {
        return suspects.into_iter().for_each(|suspect| follow(view, suspect, fault.clone(), faults));
    }

    // Calls that cannot be read show no errors, but what is behind them may.
    for peer in culprit::unreadable_peers(service, fault.harm).filter_map(|subject| view.peer(service, subject)) {
        let behind = Fault { chain: [fault.chain.as_slice(), &[peer.name]].concat(), ..fault.clone() };
        if !fault.chain.contains(&peer.name) && !self::suspects(view, peer, &behind).is_empty() {
            return explain(view, peer, behind, faults);
        }
    }
    faults.push(fault);
}

fn follow<'a>(view: View<'a>, suspect: Suspect<'a>, mut fault: Fault<'a>, faults: &mut Vec<Fault<'a>>) {
    if faults.len() >= MAX_FAULTS {
        return;
    }
    fault.suspect = Some(suspect);
    fault.chain.extend(suspect.target(view));
    let Some(peer) = view.peer(suspect.client, suspect.subject) else { return faults.push(fault) };

    if matches!(suspect.manner, Manner::Fails | Manner::IsSlow) {
        let mut harm = fault.harm.at(view, suspect.track);
        if suspect.manner == Manner::Fails && view.slow(suspect.track).is_none() {
            harm.seconds = suspect.track.since(harm.from).unanswered;
        }
        fault.harm = harm;
    }
    explain(view, peer, fault, faults);
}

/// Returns the edges of a service that account for the harm, one for each peer, the greatest part first.
fn suspects<'a>(view: View<'a>, service: Service<'a>, fault: &Fault<'a>) -> Vec<Suspect<'a>> {
    let mut suspects = Vec::from_iter(edges(service).filter_map(|edge| edge.weigh(view, fault.harm)));
    suspects.sort_by(|a, b| b.portion.total_cmp(&a.portion));
    // Services may call each other in a circle.
    let mut seen = Vec::from_iter(fault.chain.iter().copied().map(Some));
    suspects.retain(|suspect| {
        let is_new = !seen.contains(&suspect.target(view));
        seen.push(suspect.target(view));
        is_new && fault.chain.len() < MAX_DEPTH
    });

    let explained: f32 = suspects.iter().map(|suspect| suspect.portion).filter(|portion| *portion >= MIN_PORTION).sum();
    if explained >= MIN_EXPLAINED {
        suspects.retain(|suspect| suspect.portion >= MIN_PORTION);
    } else {
        // A client that backs off, or does without a cache, has more trouble than its calls show.
        suspects
            .retain(|suspect| suspect.outage(view).is_some_and(|outage| outage.onset <= fault.harm.onset + COINCIDENT));
    }
    suspects
}

fn edges(client: Service<'_>) -> impl Iterator<Item = Suspect<'_>> {
    [Measure::Connects, Measure::Calls, Measure::Name, Measure::Queries].into_iter().flat_map(move |measure| {
        let tracks = client.signals.all(measure);
        tracks.map(move |(subject, track)| Suspect {
            client,
            measure,
            subject,
            track,
            manner: Manner::Fails,
            portion: 0.0,
        })
    })
}

/// Finds that a service that was in use has no ready container.
fn absence<'a>(view: View<'a>, service: Service<'a>) -> Option<Fault<'a>> {
    let surveyed_at = view.evidence.signals.surveyed_at;
    let down = service.signals.get(Measure::Down, "").filter(|down| surveyed_at <= down.last + 2 * STEP)?;
    let served = service.signals.get(Measure::Served, "").filter(|served| view.usual(served).is_some())?;
    let departure = Departure { onset: down.steady_since, last: down.last };
    let is_missed = served.last + STEADY >= departure.onset;
    is_missed.then(|| Fault {
        is_serious: departure.last >= departure.onset + LASTING / 2,
        ..Fault::new(CauseKind::NoContainer, service, departure, Harm::none(departure, departure.onset))
    })
}

/// Finds that a service without clients has stopped its steady calls, while others go on calling the same peer.
fn stall<'a>(view: View<'a>, worker: Service<'a>) -> Option<Fault<'a>> {
    let now = view.evidence.now;
    let last = worker.signals.all(Measure::Calls).map(|(_, track)| track.last).max()?;
    let silence = now.checked_sub(last + view.evidence.signals.interval)?;
    // A scrape of its metrics makes it no server.
    let is_server = worker.signals.requests().any(|track| track.usual.is_some_and(|usual| usual.rate > 0.3));
    if !(MIN_SILENCE..MAX_SILENCE).contains(&silence) || is_server || !view.evidence.running.contains(worker.name) {
        return None;
    }

    let calls = edges(worker).filter(|edge| edge.measure == Measure::Calls).filter_map(|edge| {
        let usual = view.usual(edge.track)?;
        let steady = edge.track.last - edge.track.steady_since;
        let is_missed = usual.rate * silence as f32 >= MISSED_CALLS && steady >= LASTING && silence < 10 * steady;
        let queue = view.peer(worker, edge.subject).filter(|_| is_missed)?;
        let served = queue.signals.get(Measure::Served, "")?.since(now - MIN_SILENCE);
        let is_fed = served.all - served.failed >= 0.25 * usual.rate * MIN_SILENCE as f32;
        is_fed.then_some((edge, queue, steady))
    });
    let (edge, queue, steady) = calls.max_by_key(|(edge, ..)| edge.track.has_waits)?;
    let departure = Departure { onset: last, last: now };
    Some(Fault {
        suspect: Some(Suspect { manner: Manner::IsSilent, ..edge }),
        queue: Some(queue.name),
        is_marked: edge.track.has_waits || steady >= LONG_SILENCE,
        is_serious: edge.track.has_waits && silence >= LONG_SILENCE && steady >= STEADY,
        ..Fault::new(CauseKind::Stalled, worker, departure, Harm::none(departure, now - MIN_SILENCE))
    })
}

// === impl Fault ===

impl<'a> Fault<'a> {
    /// Returns the service at the end of the chain, unless nothing is known of that peer.
    pub(super) fn culprit(&self, view: View<'a>) -> Option<Service<'a>> {
        let is_unknown = |suspect: Suspect<'a>| {
            suspect.target(view).is_some() && view.peer(suspect.client, suspect.subject).is_none()
        };
        view.service(self.chain.last()?).filter(|_| !self.suspect.is_some_and(is_unknown))
    }

    fn new(kind: CauseKind, service: Service<'a>, departure: Departure, harm: Harm) -> Self {
        let is_serious = departure.last >= departure.onset + LASTING;
        Self {
            kind,
            symptom: None,
            departure,
            chain: vec![service.name],
            suspect: None,
            harm,
            queue: None,
            is_marked: true,
            is_serious,
        }
    }
}

// === impl Suspect ===

impl<'a> Suspect<'a> {
    /// Returns the service or the host at its other end. Most look-ups have none.
    pub(super) fn target(self, view: View<'a>) -> Option<&'a str> {
        let host = matches!(self.measure, Measure::Calls | Measure::Connects).then_some(self.subject);
        view.peer(self.client, self.subject).map(|peer| peer.name).or(host)
    }

    /// Returns since when most of it fails, if its peer is one that should work.
    fn outage(self, view: View<'a>) -> Option<Departure> {
        let departure = view.failing(self.track)?;
        let counts = self.track.since(departure.onset);
        let calls = self.client.signals.get(Measure::Calls, self.subject);
        let should_work =
            view.peer(self.client, self.subject).is_some() || calls.is_some_and(|calls| view.usual(calls).is_some());
        // One connection that succeeds may be kept for ever, and names that resolve are not counted.
        let interval = view.evidence.signals.interval;
        let is_mended =
            calls.map(|calls| calls.since(departure.last + interval + 1)).is_some_and(|later| later.all > later.failed);
        let is_current = !is_mended && view.is_recent(departure.last);
        (should_work && is_current && counts.failed_share() >= 0.5 && !counts.is_unreadable()).then_some(departure)
    }

    /// Sets for how much of its client's harm it accounts. `None` if it has been unusual for longer than that.
    fn weigh(self, view: View<'a>, harm: Harm) -> Option<Self> {
        let departure = view.departure(self.track);
        if departure.is_some_and(|departure| departure.onset + COINCIDENT < harm.began) {
            return None;
        }
        let own = harm.at(view, self.track);
        let portion = |part: f32, whole: f32| if whole > 0.0 { (part / whole).min(1.0) } else { 0.0 };
        let of_time = portion(own.seconds, harm.seconds);
        let of_failures = portion(own.failed, harm.failed);

        let (manner, portion) = if of_failures < MIN_EXPLAINED && self.hangs(view, harm) {
            (Manner::Hangs, 1.0)
        } else if of_failures < MIN_EXPLAINED && self.rejects(view, harm) {
            (Manner::Rejects, MIN_EXPLAINED)
        } else if of_failures < MIN_EXPLAINED && self.is_abandoned(view, harm) {
            (Manner::IsAbandoned, 1.0)
        } else if own.failed > 0.0
            && (of_failures >= of_time / 2.0 || self.track.since(harm.from).failed_share() >= 0.5)
        {
            (Manner::Fails, of_failures.max(of_time))
        } else if culprit::calls_per_request(view, self.client, self.track, harm).is_some() {
            // The peer is slow because its client asks too much.
            return None;
        } else {
            // Failures explain failures better than a delay does.
            (Manner::IsSlow, 0.9 * of_time)
        };
        Some(Self { manner, portion, ..self })
    }

    fn rejects(self, view: View<'a>, harm: Harm) -> bool {
        let Some(departure) = self.track.rejecting(harm.last, view.evidence.signals.interval) else { return false };
        let counts = self.track.since(harm.from);
        let added = counts.rejected - view.usual(self.track).unwrap_or_default().rejected_share * counts.all;
        departure.onset + COINCIDENT >= harm.began
            && (MIN_EXPLAINED * harm.failed..MAX_ATTEMPTS * harm.failed).contains(&added)
    }

    fn hangs(self, view: View<'a>, harm: Harm) -> bool {
        if self.measure != Measure::Calls {
            return false;
        }
        let counts = self.track.since(harm.from);
        let answered = counts.all - counts.unanswered;
        let mut findings = view.findings(self.client, view.evidence.now);
        let hung = findings.find(|finding| finding.kind() == FindingKind::HungPeer && finding.subject == self.subject);
        let expected = view.usual(self.track).map_or(f32::INFINITY, |usual| usual.rate * view.seconds_since(harm.from));
        // A single call among many that are answered may be a report or a stream.
        hung.is_some_and(|hung| answered < expected / 2.0 || (hung.amount > 1.0 && counts.unanswered > 0.0))
    }

    /// Whether enough connections have been opened without a call that ends. A client that gives up closes its connection.
    fn is_abandoned(self, view: View<'a>, harm: Harm) -> bool {
        let connects =
            self.client.signals.get(Measure::Connects, self.subject).filter(|_| self.measure == Measure::Calls);
        let Some((connects, usual)) = connects.zip(view.usual(self.track)) else { return false };
        let is_probed = connects.usual.is_some_and(|connects| connects.rate > 1.2 * usual.rate);
        let from = harm.from.max(harm.onset);
        let opened = connects.since(from).all - connects.since(from).failed;
        let abandoned = opened - self.track.since(from).all;
        !is_probed && abandoned >= 3.0 && abandoned >= if harm.failed > 0.0 { harm.failed / 3.0 } else { 0.75 * opened }
    }
}
