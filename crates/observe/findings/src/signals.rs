//! The signals of each service: their last two minutes, and what is usual for them (ADR 66).

mod counts;
mod onset;
mod track;

use std::{collections::BTreeMap, fmt::Display};

use serde::{Deserialize, Serialize};
use warren_measurements::{
    Increase,
    topic::{MAYBE_UNANSWERED, Topic, UNANSWERED, is_readable},
};
use warren_proto::v1::{self, ActivitySignal as Signal};

pub(crate) use self::{
    counts::Counts,
    onset::Departure,
    track::{Track, Usual},
};
use crate::rules::LOCALHOST;

/// Whole seconds. As a time, on a clock that never steps.
pub type Seconds = u32;

/// Reports within this time are added up.
pub(crate) const STEP: Seconds = 2;
/// Time between two rounds of learning.
const ROUND: Seconds = 10;
/// In this many rounds with traffic, whatever a service does is usual, short of failing most requests.
const FIRST_ROUNDS: u32 = 3;
/// A level that has lasted for this long begins to become the usual one.
const LONG: Seconds = 3600;
/// The seconds of waiting in a report that are worth a step.
const MIN_WAIT: f64 = 0.02;
/// Limits on a service's subjects of one measure. The many hosts of a crawler must not displace its database.
const MAX_SUBJECTS: usize = 128;
const MAX_HOSTS: usize = 32;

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
    /// The rounds in which it has had traffic, and has not failed most of it.
    rounds: u32,
    /// Until when its replicas are followed.
    #[serde(skip)]
    compares_until: Seconds,
}

/// The usual value of each signal, with its service, measure and subject, and for how long it has been idle.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UsualValues(Vec<(String, Measure, String, Usual, Seconds)>);

/// What a track counts. Unless a variant says otherwise, its subject is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Measure {
    /// Requests through the ingress.
    Ingress,
    /// Requests from any client.
    Served,
    /// Those of them that reach the container that is the subject.
    Replica,
    /// Requests to the subject.
    Calls,
    /// Attempts to connect to the subject.
    Connects,
    /// Failed look-ups of the subject.
    Name,
    Queries,
    Cpu,
    Throttled,
    /// Waits for a CPU behind the subject.
    Preempted,
    /// Waits for the resource that is the subject.
    Pressure,
    /// Only the times at which it has had no ready container.
    Down,
}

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
        self.services.retain(|_, service| {
            service.learn(now, interval);
            !service.tracks.is_empty()
        });
    }

    /// Returns what is usual, for the next leader.
    #[must_use]
    pub fn usual_values(&self) -> UsualValues {
        let tracks = self.services.iter().flat_map(|(name, service)| {
            let tracks =
                service.tracks.iter().flat_map(|(measure, tracks)| tracks.iter().map(move |track| (*measure, track)));
            tracks.filter_map(|(measure, (subject, track))| {
                Some((name.clone(), measure, subject.clone(), track.usual?, self.learned_at.saturating_sub(track.last)))
            })
        });
        UsualValues(tracks.collect())
    }

    /// Takes what an earlier leader has found usual, for the signals without a past.
    pub fn adopt(&mut self, values: UsualValues, now: Seconds) {
        for (name, measure, subject, usual, idle) in values.0 {
            let service = self.of(name);
            service.rounds = FIRST_ROUNDS;
            if let Some(track) = service.track(measure, &subject, now).filter(|track| track.usual.is_none()) {
                track.adopt(usual, now.saturating_sub(idle));
            }
        }
    }

    /// Forgets all but some services, also as the neighbours of others.
    pub fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.services.retain(|name, _| is_wanted(name));
        for waits in self.services.values_mut().filter_map(|service| service.tracks.get_mut(&Measure::Preempted)) {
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
        let subject = if matches!(measure, Measure::Served | Measure::Queries) { "" } else { topic.subject.as_str() };
        // Every service waits a little behind each neighbour. The pressure on CPUs is the sum of other measures.
        if measure > Measure::Cpu && (increase.amount < MIN_WAIT || (measure, subject) == (Measure::Pressure, "cpu")) {
            return;
        }
        let Some(track) = self.track(measure, subject, at) else { return };

        let amount = increase.amount as f32;
        let fault = Some(topic.fault.as_str()).filter(|fault| !fault.is_empty());
        // A server cannot tell whether a client has waited for an answer; the client's own trouble may.
        let fault = fault.filter(|fault| *fault != MAYBE_UNANSWERED || measure == Measure::Calls);
        let mut counts = Counts::default();
        if measure >= Measure::Cpu {
            counts.seconds = amount;
        } else if increase.durations.count() > 0 {
            counts.all = if measure == Measure::Queries { amount } else { 0.0 };
            counts.timed = amount;
            counts.seconds = increase.durations.sum() as f32;
        } else if matches!(signal, Signal::RejectedCalls | Signal::RejectedServed) {
            counts.rejected = amount;
        } else if signal != Signal::AbandonedRequests {
            counts.all = amount;
        }
        if let Some(fault) = fault {
            counts.failed = amount;
            counts.unanswered = if matches!(fault, UNANSWERED | MAYBE_UNANSWERED | "timeout") { amount } else { 0.0 };
            if amount >= track.since(at - at % STEP).failed {
                fault.clone_into(&mut track.fault);
            }
        }
        // Earlier agents cannot read HTTP/2.
        let is_unreadable = increase.labels.get("protocol").is_some_and(|protocol| {
            !is_readable(protocol) || (protocol == "http2" && increase.labels.get("result") == Some("answered"))
        });
        if matches!(signal, Signal::Calls | Signal::Served) && is_unreadable {
            counts.unreadable = amount;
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
        if counts.failed > 0.0 || counts.mean() > track::slow_from(usual) {
            self.compares_until = at + track::KEPT / 2;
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

    /// Returns the tracks of its own requests: first that of the ingress, which has the users' view.
    pub(crate) fn requests(&self) -> impl Iterator<Item = &Track> {
        [Measure::Ingress, Measure::Served].into_iter().filter_map(|measure| self.get(measure, ""))
    }

    /// Finds or creates a track, if there is room.
    fn track(&mut self, measure: Measure, subject: &str, at: Seconds) -> Option<&mut Track> {
        let tracks = self.tracks.entry(measure).or_default();
        if !tracks.contains_key(subject) {
            let is_host = measure != Measure::Replica && subject.contains('.');
            // Health checks ask `localhost`, and fail while a container starts.
            if subject == LOCALHOST || tracks.len() >= if is_host { MAX_HOSTS } else { MAX_SUBJECTS } {
                return None;
            }
            tracks.insert(subject.to_owned(), Box::new(Track::new(at)));
        }
        tracks.get_mut(subject).map(Box::as_mut)
    }

    fn learn(&mut self, now: Seconds, interval: Seconds) {
        let mut has_traffic = false;
        for (measure, tracks) in &mut self.tracks {
            tracks.retain(|_, track| track.expire(now, *measure == Measure::Replica));
            for track in tracks.values_mut().filter(|_| *measure != Measure::Replica && *measure < Measure::Cpu) {
                track.note_onset(now, interval);
                has_traffic |= track.since(now.saturating_sub(ROUND + STEP)).all > 0.0;
            }
        }
        self.tracks.retain(|_, tracks| !tracks.is_empty());

        let is_down = self.requests().any(|track| track.since(now.saturating_sub(ROUND + STEP)).failed_share() >= 0.5);
        // It may have waited for its first visitors for long.
        let is_new =
            self.rounds < FIRST_ROUNDS || self.get(Measure::Served, "").is_some_and(|served| served.usual.is_none());
        let is_troubled =
            |track: &Track| track.onset.is_some_and(|onset| now < onset + LONG) && (track.usual.is_some() || !is_new);
        let is_well = !is_down && !self.requests().any(is_troubled);
        self.rounds += u32::from(is_well && has_traffic);
        for (_, tracks) in self.tracks.iter_mut().filter(|(measure, _)| **measure != Measure::Replica) {
            for track in tracks.values_mut() {
                track.learn(now, is_well && !is_troubled(track));
            }
        }
    }
}

// === impl Measure ===

impl Measure {
    fn of(signal: Signal) -> Option<Self> {
        Some(match signal {
            Signal::Requests | Signal::AbandonedRequests | Signal::RequestDurations | Signal::Streams => Self::Ingress,
            Signal::Served | Signal::ServedDurations | Signal::RejectedServed => Self::Served,
            Signal::Calls | Signal::CallDurations | Signal::RejectedCalls => Self::Calls,
            Signal::Connects | Signal::ConnectDurations => Self::Connects,
            Signal::NameFailures => Self::Name,
            Signal::QueryDurations => Self::Queries,
            Signal::Running => Self::Cpu,
            Signal::Throttled => Self::Throttled,
            Signal::Preempted => Self::Preempted,
            Signal::Pressure => Self::Pressure,
            _ => return None,
        })
    }
}
