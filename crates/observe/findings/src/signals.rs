//! The signals of each service: their last two minutes, and what is usual for them (ADR 66).
//!
//! A signal is a [`Track`] of one [`Measure`], and of one subject if the measure has such: the calls of `api` to `db`.
//! Reports of all nodes are added up in steps of two seconds.
//!
//! Once a round, each signal *learns*: its latest steps are added to its usual value, unless it has a fault, or the
//! requests of its service have one. So an outage does not become usual while it lasts, and neither does the low CPU time
//! of a service that hangs. There are two exceptions, neither of which applies while most requests fail:
//!
//! - A new service has nothing to be compared with, so whatever it does in its first rounds is usual.
//! - A level that has lasted for an hour begins to become the usual one.

mod counts;
mod excuse;
mod measure;
mod onset;
mod polls;
mod track;
mod usual;

use std::{collections::BTreeMap, fmt::Display};

use serde::{Deserialize, Serialize};
use warren_measurements::{
    Increase,
    limits::{ALWAYS_SLOW, MOST},
    topic::{OTHER_ROUTE, Topic},
};
use warren_proto::v1::{self, ActivitySignal as Signal};

pub(crate) use self::{
    counts::Counts,
    measure::Measure,
    onset::{Departure, Mark, find_departure},
    track::Track,
    usual::{Usual, slow_from, unusual_from},
};
use crate::{
    clock::{Moment, ROUND, STEP, Seconds},
    judge::{self, Vantage},
    rules::LOCALHOST,
};

/// The number of rounds with traffic in which a service is new: the two periods that give a usual value, and one that
/// has begun late.
const FIRST_ROUNDS: u32 = 3;

/// The seconds after which a fault begins to become usual. Somebody who was told has had an hour to mend it; if nobody
/// has, it may be meant, like a slower version.
const HABITUATION: Seconds = 3600;

/// The seconds of waiting in a report that are worth a step: 1 % of a report's time. Every service waits a little behind
/// each neighbour, and a track for each pair would take much memory.
const MIN_WAIT: f64 = 0.02;

/// The most subjects of one measure that a service has signals for. It bounds the memory of one that calls many peers.
const MAX_SUBJECTS: usize = 128;

/// The number of subjects from which no further host outside gets a signal. The many hosts of a crawler must not displace
/// its database.
const MAX_HOSTS: usize = 32;

/// The seconds for which a signal without traffic is remembered: a day, so that a nightly job has a usual value.
const REMEMBERED: Seconds = 24 * 3600;

/// The same for a replica, and for a peer that does not work: as long as findings go back.
const REMEMBERED_BRIEFLY: Seconds = 300;

/// The seconds for which replicas are followed after one has failed or was slow, and for which their steps are kept. They
/// are many, and only compared with each other, so they need no time before the onset.
const REPLICAS_KEPT: Seconds = track::KEPT / 2;

/// The signals of all services, by their qualified names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Signals {
    pub(crate) services: BTreeMap<String, ServiceSignals>,
    /// The median time between two reports of a node.
    pub(crate) interval: Seconds,
    learned_at: Seconds,
    /// When it was last told which services are down.
    #[serde(default)]
    pub(crate) surveyed_at: Seconds,
}

/// The signals of one service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServiceSignals {
    /// By measure and subject. Boxed, because most measures have one, and a map takes room for eleven.
    tracks: BTreeMap<Measure, BTreeMap<String, Box<Track>>>,
    /// The number of rounds in which it has had traffic, and has learned from it.
    rounds: u32,
    /// Until when its replicas are followed.
    #[serde(skip)]
    compares_until: Seconds,
}

/// The usual value of each signal, with its service, measure and subject, and for how long it has been idle. Saved
/// history has them in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UsualValues(Vec<(String, Measure, String, Usual, Seconds)>);

// === impl Signals ===

impl Signals {
    /// Returns the signals of a service, to add to them.
    pub fn of(&mut self, service: String) -> &mut ServiceSignals {
        self.services.entry(service).or_default()
    }

    /// Notes all services without a ready container, at which nothing counts the requests of outside clients.
    pub fn note_down(&mut self, services: impl IntoIterator<Item = String>, at: Seconds) {
        self.surveyed_at = at;
        for service in services {
            if let Some(track) = self.of(service).track(Measure::Down, "", at) {
                track.add(at, Counts::default());
            }
        }
    }

    /// Whether it is time to [learn](Self::learn).
    #[must_use]
    pub fn is_due(&self, now: Seconds) -> bool {
        now >= self.learned_at + ROUND
    }

    /// Adds the latest steps to the past of each healthy signal, and forgets old ones. Nodes report every `interval`.
    pub fn learn(&mut self, now: Seconds, interval: Seconds) {
        self.learned_at = now;
        self.interval = interval;
        self.excuse_long_requests(now);
        self.services.retain(|_, service| {
            service.expire(now);
            service.note_faults(Moment { now, interval });
            service.learn(now);
            !service.tracks.is_empty()
        });
    }

    /// Returns what is usual, for the next leader.
    #[must_use]
    pub fn usual_values(&self) -> UsualValues {
        let mut values = Vec::new();
        for (name, service) in &self.services {
            for (measure, tracks) in &service.tracks {
                for (subject, track) in tracks {
                    let Some(usual) = track.usual else { continue };
                    let idle = self.learned_at.saturating_sub(track.last);
                    values.push((name.clone(), *measure, subject.clone(), usual, idle));
                }
            }
        }
        UsualValues(values)
    }

    /// Takes what an earlier leader has found usual, for the signals without a past.
    pub fn adopt(&mut self, values: UsualValues, now: Seconds) {
        for (name, measure, subject, usual, idle) in values.0 {
            let service = self.of(name);
            service.rounds = FIRST_ROUNDS;
            if let Some(track) = service.track(measure, &subject, now)
                && track.usual.is_none()
            {
                track.adopt(usual, now.saturating_sub(idle));
            }
        }
    }

    /// Forgets all but some services, also as the neighbours of others.
    pub fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.services.retain(|name, _| is_wanted(name));
        for waits in self.services.values_mut().filter_map(|service| service.tracks.get_mut(&Measure::Preempted)) {
            // A neighbour without a slash is in the same stack, or no service.
            waits.retain(|neighbour, _| !neighbour.contains('/') || is_wanted(neighbour));
        }
    }

    /// Whether a service has made no call in the last round.
    #[must_use]
    pub fn is_silent(&self, service: &str, now: Seconds) -> bool {
        let mut calls = self.services.get(service).into_iter().flat_map(|service| service.all(Measure::Calls));
        calls.all(|(_, track)| track.since(now.saturating_sub(ROUND + self.interval)).all == 0.0)
    }
}

// === impl ServiceSignals ===

impl ServiceSignals {
    /// Whether [`Self::add`] has a use for a signal.
    #[must_use]
    pub fn follows(signal: Signal) -> bool {
        Measure::of(signal).is_some()
    }

    /// Adds the increase of a series with this signal and topic.
    pub fn add(&mut self, at: Seconds, signal: Signal, topic: &Topic, increase: &Increase) {
        let Some(measure) = Measure::of(signal) else { return };
        let subject = measure.subject(topic);

        let is_negligible = measure.is_of_waiting() && increase.amount < MIN_WAIT;
        // The pressure on CPUs is the sum of throttling and preemption.
        let is_counted_elsewhere = measure == Measure::Pressure && subject == "cpu";
        if is_negligible || is_counted_elsewhere || topic.is_of_nameless_address() {
            return;
        }
        let Some(track) = self.track(measure, &subject, at) else { return };

        let counts = measure.counts(signal, topic, increase);
        if let Some(failure) = measure.failure(topic) {
            let is_most_frequent = counts.failed >= track.since(at - at % STEP).failed;
            if is_most_frequent {
                failure.clone_into(&mut track.failure);
            }
        }
        track.add(at, counts);
    }

    /// Adds CPU time.
    pub fn add_cpu(&mut self, at: Seconds, seconds: f32) {
        if let Some(track) = self.track(Measure::Cpu, "", at) {
            track.add(at, Counts { seconds, ..Counts::default() });
        }
    }

    /// Adds the requests that a container has received between two readings. `at` is the time of the first.
    ///
    /// Replicas are many, so they are only followed while one of them fails or is slow.
    pub fn add_replica(&mut self, at: Seconds, name: impl Display, before: v1::ServedTotals, after: v1::ServedTotals) {
        let counts = Counts::between(before, after);
        let usual = self.get(Measure::Served, "").and_then(|served| served.usual);
        if counts.failed > 0.0 || counts.mean() > usual.map_or(ALWAYS_SLOW, slow_from) {
            self.compares_until = at + REPLICAS_KEPT;
        }
        if counts.begun() > 0.0
            && at < self.compares_until
            && let Some(track) = self.track(Measure::Replica, &name.to_string(), at)
        {
            track.add(at, counts);
        }
    }

    /// Whether the ingress has timed a request in the last two minutes.
    #[must_use]
    pub fn is_timed_at_ingress(&self) -> bool {
        self.get(Measure::Ingress, "").is_some_and(|track| track.steps(..).any(|(_, counts)| counts.timed > 0.0))
    }

    pub(crate) fn get(&self, measure: Measure, subject: &str) -> Option<&Track> {
        self.tracks.get(&measure)?.get(subject).map(Box::as_ref)
    }

    /// Returns the tracks of a measure with their subjects.
    pub(crate) fn all(&self, measure: Measure) -> impl Iterator<Item = (&str, &Track)> {
        self.tracks.get(&measure).into_iter().flatten().map(|(subject, track)| (subject.as_str(), &**track))
    }

    /// Returns the reason for which most of its failed calls to a peer have failed since a time, if that is known.
    pub(crate) fn reason(&self, peer: &str, since: Seconds) -> Option<&str> {
        self.reason_with_track(peer, since).map(|(reason, _)| reason)
    }

    /// Returns that reason with the track that counts its errors.
    pub(crate) fn reason_with_track(&self, peer: &str, since: Seconds) -> Option<(&str, &Track)> {
        let failed = self.get(Measure::Calls, peer)?.since(since).failed;
        self.all(Measure::Reason).find_map(|(subject, track)| {
            let reason = subject.strip_prefix(peer)?.strip_prefix(' ')?;
            (track.since(since).failed > MOST * failed).then_some((reason, track))
        })
    }

    /// Returns the tracks of its own requests: first that of the ingress, which has the users' view.
    pub(crate) fn requests(&self) -> impl Iterator<Item = (Vantage, &Track)> {
        [(Vantage::Ingress, Measure::Ingress), (Vantage::Server, Measure::Served)]
            .into_iter()
            .filter_map(|(vantage, measure)| Some((vantage, self.get(measure, "")?)))
    }

    /// Finds or creates a track, if there is room.
    fn track(&mut self, measure: Measure, subject: &str, at: Seconds) -> Option<&mut Track> {
        let tracks = self.tracks.entry(measure).or_default();
        if !tracks.contains_key(subject) {
            let is_host = !matches!(measure, Measure::Replica | Measure::Route) && subject.contains('.');
            let limit = if is_host { MAX_HOSTS } else { MAX_SUBJECTS };
            // Health checks ask `localhost`, and fail while a container starts.
            if subject == LOCALHOST || tracks.len() >= limit {
                return None;
            }
            tracks.insert(subject.to_owned(), Box::new(Track::new(at)));
        }
        tracks.get_mut(subject).map(Box::as_mut)
    }

    /// Drops old steps, and the tracks that have been idle for long.
    fn expire(&mut self, now: Seconds) {
        for (measure, tracks) in &mut self.tracks {
            tracks.retain(|_, track| {
                // Steps grow older by a round until the next call.
                let kept = if *measure == Measure::Replica { REPLICAS_KEPT } else { track::KEPT - ROUND };
                track.drop_before(now.saturating_sub(kept));

                let is_worth_remembering = match measure {
                    Measure::Replica | Measure::Reason => false,
                    // It is still to be seen whether they succeed again.
                    Measure::Ingress | Measure::Served => true,
                    _ => track.usually_works(),
                };
                now < track.last + if is_worth_remembering { REMEMBERED } else { REMEMBERED_BRIEFLY }
            });
        }
        self.tracks.retain(|_, tracks| !tracks.is_empty());
    }

    /// Has each signal of operations judged, and remember the result: a fault may outlast the steps of its onset.
    fn note_faults(&mut self, moment: Moment) {
        for (measure, tracks) in &mut self.tracks {
            let Some(vantage) = vantage(*measure) else { continue };
            for track in tracks.values_mut() {
                if moment.interval >= ROUND {
                    // The next step, which would do this, is far off.
                    track.update_displacement(track.last + moment.interval);
                }
                let fault = judge::judge(track, track.usual, vantage, moment);
                track.onset = fault.map(|fault| fault.departure.onset);

                let latest = fault.or_else(|| judge::ended_fault(track, vantage, moment));
                if let Some(latest) = latest.filter(|fault| fault.fails() || fault.is_markedly_slow()) {
                    track.last_fault = Some(Box::new(latest));
                }
            }
        }
    }

    fn learn(&mut self, now: Seconds) {
        let last_round = now.saturating_sub(ROUND + STEP);
        // It may have waited for its first visitors for long.
        let awaits_visitors = self.get(Measure::Served, "").is_some_and(|served| served.usual.is_none());
        let is_new = self.rounds < FIRST_ROUNDS || awaits_visitors;
        let has_fault = |track: &Track| {
            let is_first_sight = is_new && track.usual.is_none();
            !is_first_sight && track.onset.is_some_and(|onset| now < onset + HABITUATION)
        };

        let is_down = self.requests().any(|(_, track)| track.since(last_round).failed_share() >= MOST);
        let is_well = !is_down && !self.requests().any(|(_, track)| has_fault(track));

        let mut has_traffic = false;
        for (measure, tracks) in self.tracks.iter_mut().filter(|(measure, _)| **measure != Measure::Replica) {
            for (subject, track) in tracks {
                has_traffic |= vantage(*measure).is_some() && track.since(last_round).all > 0.0;
                let is_healthy = match measure {
                    // It has each new route for a while, so it has nothing usual.
                    Measure::Route if subject == OTHER_ROUTE => false,
                    // A new route may take any time, but an outage never becomes usual.
                    Measure::Route if track.usual.is_none() => is_well && track.since(last_round).failed_share() < MOST,
                    _ => is_well && !has_fault(track),
                };
                track.learn(now, is_healthy);
            }
        }
        if is_well && has_traffic {
            self.rounds += 1;
        }
    }
}

/// Returns who sees the operations of a measure; `None` if it is not judged.
fn vantage(measure: Measure) -> Option<Vantage> {
    match measure {
        Measure::Ingress => Some(Vantage::Ingress),
        Measure::Route => Some(Vantage::Route),
        Measure::Served => Some(Vantage::Server),
        Measure::Calls | Measure::Connects | Measure::Name | Measure::Queries => Some(Vantage::Client),
        Measure::Replica
        | Measure::Reason
        | Measure::Cpu
        | Measure::Throttled
        | Measure::Preempted
        | Measure::Pressure
        | Measure::Down => None,
    }
}
