//! Which of a service's calls account for its harm.
//!
//! Each *edge* of the service is weighed: its calls and its connections to each peer, its failed look-ups, and the time of
//! its DNS queries. An edge's *portion* is its own [harm](super::harm) divided by the service's. Edges with a large
//! portion are *suspects*. An edge that has been unusual for much longer than the service is none, however bad it is.
//!
//! Three kinds of trouble leave no failures in the counts of an edge, and are recognised by other signs: calls that
//! hang, calls that are rejected, and calls that the client gives up early.

use std::ops::Range;

use warren_measurements::{
    limits::{COINCIDENT, MOST, SEVERAL},
    topic::{MAYBE_UNANSWERED, UNANSWERED},
};
use warren_proto::v1::{Finding, FindingKind};

use super::{
    culprit,
    harm::{Harm, MIN_SLOWDOWN},
    report::is_hang_felt,
    view::{Service, View},
};
use crate::{
    clock::{Moment, ROUND, Seconds},
    judge::figures,
    signals::{Counts, Departure, Measure, Track, unusual_from},
};

/// The part of a harm, from 0 to 1, for which a suspect must account. So there are at most four.
const MIN_PORTION: f32 = 0.25;

/// The part for which all suspects together must account. Otherwise most of the harm is the service's own.
const MIN_EXPLAINED: f32 = 0.5;

/// The weight of a delay's portion. It is just below 1, so that failures explain failures better than a delay does.
const WEIGHT_OF_DELAY: f32 = 0.9;

/// The number of rejected calls for each failure of the client from which they are unrelated. Common clients give up after
/// three attempts.
const MAX_ATTEMPTS: f32 = 4.0;

/// The factor by which connects usually outnumber calls if something opens connections without using them, like a TCP
/// health check. Otherwise each connection has at least one call; the margin is for the counts' different timing.
const PROBED: f32 = 1.2;

/// The part of a client's connections that must have been given up to explain a delay. A pool opens a few on spare.
const MIN_ABANDONED_OF_CONNECTIONS: f32 = 0.75;

/// The number of a client's failures that one such connection explains at most. Others may have queued behind it.
const FAILURES_PER_ABANDONED: f32 = 3.0;

/// A client's calls, connects or look-ups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge<'a> {
    pub(super) client: Service<'a>,
    pub(super) measure: Measure,
    /// The peer or the DNS name, as the client names it.
    pub(super) subject: &'a str,
    pub(super) track: &'a Track,
}

/// An edge that accounts for a part of its client's harm.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect<'a> {
    pub(super) edge: Edge<'a>,
    pub(super) manner: Manner,
    /// From 0 to 1.
    portion: f32,
    /// The time from which it was weighed.
    weighed_from: Seconds,
}

/// What is wrong with the operations of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    Fails,
    /// Its rejections are no fault by themselves, but match the failures of its client.
    Rejects,
    IsSlow,
    /// The calls have not ended yet.
    Hangs,
    /// The calls are given up so soon that they are not counted.
    IsAbandoned,
    /// There are no calls, where there used to be.
    IsSilent,
}

/// Returns all edges of a service.
pub(super) fn edges(client: Service<'_>) -> impl Iterator<Item = Edge<'_>> {
    [Measure::Connects, Measure::Calls, Measure::Name, Measure::Queries].into_iter().flat_map(move |measure| {
        client.signals.all(measure).map(move |(subject, track)| Edge { client, measure, subject, track })
    })
}

/// Returns the suspects of a service, the greatest portion first. There is at most one for each peer, and none for those
/// in `chain`: services may call each other in a circle.
pub(super) fn suspects<'a>(view: View<'a>, service: Service<'a>, harm: Harm, chain: &[&'a str]) -> Vec<Suspect<'a>> {
    let mut weighed = Vec::from_iter(edges(service).filter_map(|edge| edge.weigh(view, harm)));
    weighed.retain(|suspect| suspect.edge.target(view).is_none_or(|target| !chain.contains(&target)));
    let mut suspects = one_for_each_peer(view, weighed);

    let is_weighty = |suspect: &Suspect<'_>| suspect.portion >= MIN_PORTION;
    let explained: f32 = suspects.iter().filter(|suspect| is_weighty(suspect)).map(|suspect| suspect.portion).sum();
    if explained >= MIN_EXPLAINED {
        suspects.retain(is_weighty);
        return suspects;
    }

    // A client that backs off, or does without a cache, has more trouble than its calls show. Then a peer that is down
    // since about the same time is a suspect, whatever its portion.
    suspects.retain(|suspect| suspect.edge.outage(view).is_some_and(|outage| outage.onset <= harm.onset + COINCIDENT));
    for suspect in suspects.iter_mut().filter(|suspect| suspect.manner == Manner::IsSlow && suspect.portion == 0.0) {
        suspect.manner = Manner::Fails;
    }
    suspects
}

/// Returns the worst edge to each peer, with the portions of all: a request waits for its connection, and then for its call.
/// All look-ups without a peer count as those of one, the resolver.
fn one_for_each_peer<'a>(view: View<'a>, mut weighed: Vec<Suspect<'a>>) -> Vec<Suspect<'a>> {
    let greatest_first = |left: &Suspect<'_>, right: &Suspect<'_>| right.portion.total_cmp(&left.portion);
    weighed.sort_by(greatest_first);

    let mut suspects = Vec::<Suspect<'a>>::new();
    for suspect in weighed {
        match suspects.iter_mut().find(|worse| worse.edge.target(view) == suspect.edge.target(view)) {
            Some(worse) => worse.portion = (worse.portion + suspect.portion).min(1.0),
            None => suspects.push(suspect),
        }
    }
    suspects.sort_by(greatest_first);
    suspects
}

// === impl Suspect ===

impl<'a> Suspect<'a> {
    /// Returns a suspect that was not found by weighing, and accounts for all there is since a time.
    pub(super) fn sole(edge: Edge<'a>, manner: Manner, since: Seconds) -> Self {
        Self { edge, manner, portion: 1.0, weighed_from: since }
    }

    /// Returns the counts that show what is wrong with it, during a fault of its client or of theirs.
    pub(super) fn figures(self, view: View<'_>, fault: Departure) -> Counts {
        let track = self.edge.track;
        let own = view.departure(track).unwrap_or(fault);
        let during = figures::during(track, Departure { onset: own.onset.max(fault.onset).min(own.last), ..own });

        // It may have recovered within the last seconds, or have no fault of its own. The counts for which it was found
        // are those that do not contradict its manner.
        let shows_manner = match self.manner {
            Manner::Fails => during.failed > 0.0,
            Manner::IsSlow => during.mean() > MIN_SLOWDOWN * view.usual(track).unwrap_or_default().mean,
            Manner::Rejects => during.rejected > 0.0,
            Manner::Hangs | Manner::IsAbandoned | Manner::IsSilent => true,
        };
        if shows_manner { during } else { track.since(self.weighed_from) }
    }
}

// === impl Edge ===

impl<'a> Edge<'a> {
    /// Returns the service at its other end, if that has signals.
    pub(super) fn peer(self, view: View<'a>) -> Option<Service<'a>> {
        view.peer(self.client, self.subject)
    }

    /// Returns the name of the service or the host at its other end. Most look-ups have none.
    pub(super) fn target(self, view: View<'a>) -> Option<&'a str> {
        let host = matches!(self.measure, Measure::Calls | Measure::Connects).then_some(self.subject);
        self.peer(view).map(|peer| peer.name).or(host)
    }

    /// Returns since when most of it fails, if its peer is one that should work.
    pub(super) fn outage(self, view: View<'a>) -> Option<Departure> {
        let departure = view.failing_since(self.track)?;
        let counts = self.track.since(departure.onset);
        if counts.failed_share() < MOST || counts.is_unreadable() {
            return None;
        }
        // A host that has never answered may be a collector that nobody misses.
        let calls = self.client.signals.get(Measure::Calls, self.subject);
        let should_work = self.peer(view).is_some() || calls.is_some_and(|calls| view.usual(calls).is_some());
        let goes_on = view.evidence.still_misses(self.client.signals, self.subject, departure);
        (should_work && goes_on).then_some(departure)
    }

    /// Returns since when its calls stand still: one is overdue, and none has been answered in a time that usually has
    /// several. A client that sends one call at a time has too few failures for a fault.
    pub(super) fn standstill(self, view: View<'a>) -> Option<Departure> {
        let Track { last, failure, .. } = self.track;
        let is_last_unanswered = failure == UNANSWERED && self.track.last_success() < Some(*last);
        if self.measure != Measure::Calls || !is_last_unanswered {
            return None;
        }
        let answered_at = self.track.last_success()?;
        let missed = view.usual(self.track)?.rate * view.seconds_since(answered_at);
        let is_awaited = self.overdue(view).is_some_and(|hung| hung.fault != MAYBE_UNANSWERED);
        (is_awaited && missed >= SEVERAL as f32).then_some(Departure { onset: answered_at, last: view.evidence.now })
    }

    /// Returns the attempts that a client has left out, because it backs off from a peer that is down.
    fn missing_attempts(self, view: View<'a>, harm: Harm) -> f32 {
        let is_down = self.measure == Measure::Connects && self.outage(view).is_some();
        let usual = view.usual(self.track).filter(|_| is_down).unwrap_or_default();
        (usual.rate * view.seconds_since(harm.from) - self.track.since(harm.from).all).max(0.0)
    }

    /// Returns the finding that calls on it are overdue, and still awaited.
    fn overdue(self, view: View<'a>) -> Option<&'a Finding> {
        let mut findings = view.findings(self.client, view.evidence.now);
        findings.find(|finding| finding.kind() == FindingKind::HungPeer && finding.subject == self.subject)
    }

    /// Says for how much of its client's harm it accounts, and in which manner. `None` if it is cleared.
    fn weigh(self, view: View<'a>, harm: Harm) -> Option<Suspect<'a>> {
        if self.is_older(view, harm) {
            return None;
        }
        let suspect = |manner, portion| Some(Suspect { edge: self, manner, portion, weighed_from: harm.from });

        let mut own = harm.at(view, self.track);
        own.failed += self.missing_attempts(view, harm);
        let portion = |part: f32, whole: f32| if whole > 0.0 { (part / whole).min(1.0) } else { 0.0 };
        let of_time = portion(own.seconds, harm.seconds);
        let of_failures = portion(own.failed, harm.failed);

        if of_failures < MIN_EXPLAINED {
            if self.hangs(view, harm) {
                return suspect(Manner::Hangs, 1.0);
            }
            if self.rejections_match(view, harm) {
                return suspect(Manner::Rejects, MIN_EXPLAINED);
            }
            if self.is_abandoned(view, harm) {
                return suspect(Manner::IsAbandoned, 1.0);
            }
        }

        // A slow peer has a few timeouts too. They are the point only if they weigh about as much as the delay.
        let do_failures_matter = of_failures >= of_time / 2.0 || self.track.since(harm.from).failed_share() >= MOST;
        if own.failed > 0.0 && do_failures_matter {
            return suspect(Manner::Fails, of_failures.max(of_time));
        }
        if culprit::surge_of_calls(view, self.client, self.track, harm).is_some() {
            // The peer is slow because its client asks too much.
            return None;
        }
        suspect(Manner::IsSlow, WEIGHT_OF_DELAY * of_time)
    }

    /// Whether it was unusual while its client was still well. A fault that grows, as with each container of a rollout, has the
    /// onset of its latest level.
    fn is_older(self, view: View<'a>, harm: Harm) -> bool {
        let Some(Departure { onset, .. }) = view.departure(self.track) else { return false };
        let was_client_failing = |times: Range<Seconds>| {
            let Some(served) = self.client.signals.get(Measure::Served, "") else { return false };
            let unusual = unusual_from(view.usual(served).unwrap_or_default().failed_share);
            let counts = served.sum(times);
            counts.failed >= SEVERAL as f32 && counts.failed_share() >= unusual
        };
        let has_client_failed_with_it = || {
            was_client_failing(onset..onset + ROUND) && was_client_failing(harm.began.saturating_sub(ROUND)..harm.began)
        };
        onset + COINCIDENT < harm.began && !has_client_failed_with_it()
    }

    /// Whether about as many calls have begun to be rejected as requests of the client have begun to fail.
    fn rejections_match(self, view: View<'a>, harm: Harm) -> bool {
        let at_last_failure = Moment { now: harm.last, ..view.evidence.moment() };
        let Some(departure) = self.track.rejecting_since(at_last_failure) else { return false };

        let counts = self.track.since(harm.from);
        let added = counts.rejected - view.usual(self.track).unwrap_or_default().rejected_share * counts.all;
        let coincides = departure.onset + COINCIDENT >= harm.began;
        coincides && (MIN_EXPLAINED * harm.failed..MAX_ATTEMPTS * harm.failed).contains(&added)
    }

    /// Whether the client's node has found calls that are overdue, and they are more than an exception.
    fn hangs(self, view: View<'a>, harm: Harm) -> bool {
        if self.measure != Measure::Calls {
            return false;
        }
        // A server counts no request that it has not accepted. Then only its clients show that they wait.
        let symptom = view.symptom(self.client);
        let is_felt = |hung: &&Finding| is_hang_felt(hung, symptom) || (symptom.is_none() && harm.seconds > 0.0);
        let Some(hung) = self.overdue(view).filter(is_felt) else { return false };

        // A single call among many that are answered may be a report or a stream.
        let counts = self.track.since(harm.from);
        let answered = counts.all - counts.unanswered;
        let expected = view.usual(self.track).map_or(f32::INFINITY, |usual| usual.rate * view.seconds_since(harm.from));
        let are_most_answers_missing = answered < (1.0 - MOST) * expected;
        let do_several_hang = hung.amount > 1.0 && counts.unanswered > 0.0;
        are_most_answers_missing || do_several_hang
    }

    /// Whether enough connections have been opened without a call that ends. A client that gives up closes its connection.
    fn is_abandoned(self, view: View<'a>, harm: Harm) -> bool {
        if self.measure != Measure::Calls {
            return false;
        }
        let Some(connects) = self.client.signals.get(Measure::Connects, self.subject) else { return false };
        let Some(usual_calls) = view.usual(self.track) else { return false };
        if connects.usual.is_some_and(|usual| usual.rate > PROBED * usual_calls.rate) {
            return false;
        }

        let from = harm.from.max(harm.onset);
        let attempts = connects.since(from);
        let opened = attempts.all - attempts.failed;
        let abandoned = opened - self.track.since(from).all;
        let needed = if harm.failed > 0.0 {
            harm.failed / FAILURES_PER_ABANDONED
        } else {
            MIN_ABANDONED_OF_CONNECTIONS * opened
        };
        abandoned >= needed.max(SEVERAL as f32)
    }
}
