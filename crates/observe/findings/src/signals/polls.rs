//! Keeps long polls and exports from looking like trouble at the services that they pass through (ADR 77).
//!
//! One poll of 12 s among 60 requests of 20 ms raises their mean tenfold, and the kernel counts it as unanswered after
//! 10 s. Only the ingress can tell it from a slow request, by its route. So once a round:
//!
//! 1. The *long* requests of a service's routes are counted. Those of a route that usually takes long are *expected*. So are
//!    those of a new route, and a few without a route, as long as they are fewer than the site's quick requests.
//! 2. They may reach each peer to which the service has long calls, the peers of that one, and so on. But while quick
//!    routes are in trouble, polls whose times show at one peer explain no other times at another.
//! 3. The requests and calls of these services are read without the times of their long operations. They are also read
//!    without their unanswered ones, if those are polls that were answered late, or that their clients have left.
//! 4. If a signal has more long operations than are expected, or they take as long as the unexpected ones, some are
//!    trouble. While that lasts, it loses only the polls' share of the times.
//!
//! The routes themselves are always read whole, and each is compared with its own usual time.

use std::{collections::BTreeMap, ops::RangeInclusive};

use warren_measurements::{
    limits::{LONG, MOST, SEVERAL},
    topic::OTHER_ROUTE,
};
use warren_spec::Stack;

use super::{
    Counts, Measure, ServiceSignals, Signals, Track,
    excuse::{Excuse, Mixture},
};
use crate::clock::{ROUND, STEP, Seconds};

/// The seconds over which long requests are counted: two of the usual 30 s of a poll.
const WINDOW: Seconds = 60;

/// The factor by which two counts or times of the same requests may differ. Nodes report at different times.
const MARGIN: f32 = 1.1;

/// The seconds by which their steps may differ.
const SKEW: Seconds = 2 * STEP;

/// The factor by which unanswered polls may outnumber those that have ended: as many may still go on.
const WITH_OPEN_POLLS: f32 = 2.0;

/// The most long requests without a route that are expected. A poll gets a route after five on each node, so more than
/// those of two routes on two nodes are pages that have become slow.
const MAX_UNLEARNED: f32 = 24.0;

/// The part of the unexpected long requests that a signal must have to be among their causes, as for any suspect.
const MIN_PART_OF_TROUBLE: f32 = 0.25;

/// The seconds without a long request of a quick route that end their trouble.
const MAX_PAUSE: Seconds = 2 * ROUND;

/// The routes of the ingress whose requests may reach a service.
#[derive(Debug, Default)]
struct Routes<'a> {
    /// Those whose long requests are expected.
    polled: Vec<&'a Track>,
    /// Those that usually are quick.
    quick: Vec<&'a Track>,
}

/// A service, a measure and a subject.
type SignalName<'a> = (&'a str, Measure, &'a str);

impl Signals {
    /// Says anew which signals are read without their long operations.
    pub(super) fn excuse_long_requests(&mut self, now: Seconds) {
        let excuses = self.excuses(now);
        for tracks in self.services.values_mut().flat_map(|service| service.tracks.values_mut()) {
            tracks.values_mut().for_each(|track| track.excuse = Excuse::default());
        }
        for (service, measure, subject, excuse) in excuses {
            if let Some(track) = self.of(service).track(measure, &subject, now) {
                track.excuse = excuse;
            }
        }
    }

    /// Returns each excuse with its service, measure and subject.
    fn excuses(&self, now: Seconds) -> Vec<(String, Measure, String, Excuse)> {
        let mut reaching = BTreeMap::<SignalName<'_>, Routes<'_>>::new();
        for (name, service) in &self.services {
            let Some(routes) = Routes::of(service, now) else { continue };
            for signal in self.passed_by_polls(name, &routes, now) {
                let all = reaching.entry(signal).or_default();
                all.polled.extend(&routes.polled);
                all.quick.extend(&routes.quick);
            }
        }

        Vec::from_iter(reaching.into_iter().filter_map(|((name, measure, subject), routes)| {
            let excuse = routes.excuse_for(measure, self.services[name].get(measure, subject)?, now)?;
            Some((name.to_owned(), measure, subject.to_owned(), excuse))
        }))
    }

    /// Returns the signals that may have counted the polls of a service's routes.
    fn passed_by_polls<'a>(&'a self, start: &'a str, routes: &Routes<'_>, now: Seconds) -> Vec<SignalName<'a>> {
        let mut signals = vec![(start, Measure::Ingress, "")];
        let mut reached = vec![start];
        let mut next = 0;
        while let Some(client) = reached.get(next).copied() {
            signals.push((client, Measure::Served, ""));
            for subject in routes.polled_peers(&self.services[client], now) {
                signals.push((client, Measure::Calls, subject));
                let (stack, peer) = Stack::split(client).0.resolve(subject);
                let known = self.services.get_key_value(&stack.qualify(peer)).map(|(name, _)| name.as_str());
                reached.extend(known.filter(|name| !reached.contains(name)));
            }
            next += 1;
        }
        signals
    }
}

impl<'a> Routes<'a> {
    /// Sorts the routes of a service. `None` if it has had no long request that is expected.
    fn of(service: &'a ServiceSignals, now: Seconds) -> Option<Self> {
        let (mut polled, mut quick, mut new) = (Vec::new(), Vec::new(), Vec::new());
        for (route, track) in service.all(Measure::Route) {
            match track.usual {
                Some(usual) if usual.mean >= LONG => polled.push(track),
                Some(_) => quick.push(track),
                None if route == OTHER_ROUTE && track.sum(window(now)).long > MAX_UNLEARNED => quick.push(track),
                None => new.push(track),
            }
        }

        let [of_quick, of_new] = [&quick, &new].map(|routes| sum(routes, window(now)));
        let of_both = of_quick + of_new;
        let is_site_quick = of_both.timed - of_both.long >= of_new.long.max(SEVERAL as f32);
        if is_site_quick {
            polled.extend(new);
        }
        (sum(&polled, window(now)).long > 0.0).then_some(Self { polled, quick })
    }

    /// Returns the peers of a service whose long calls may be polls.
    fn polled_peers<'s>(&self, client: &'s ServiceSignals, now: Seconds) -> Vec<&'s str> {
        let calls = client.all(Measure::Calls).map(|(peer, track)| (peer, track.whole(window(now))));
        let calls = calls.filter(|(_, own)| own.long > 0.0);

        let of_quick = sum(&self.quick, window(now));
        let is_in_trouble = of_quick.long + of_quick.unanswered >= SEVERAL as f32;
        if !is_in_trouble {
            return Vec::from_iter(calls.map(|(peer, _)| peer));
        }

        let take_as_long = |own: Counts| self.unlikeness(own, now) <= (MARGIN - 1.0) * own.long_seconds / own.long;
        let (alike, mut unlike): (Vec<_>, Vec<_>) = calls.partition(|(_, own)| take_as_long(*own));
        let polls = sum(&self.polled, window(now)).long;
        let accounted_for: f32 = alike.iter().map(|(_, own)| own.long).sum();
        if accounted_for >= MOST * polls {
            unlike.retain(|(_, own)| are_few(own.long, polls - accounted_for));
        }
        Vec::from_iter(alike.into_iter().chain(unlike).map(|(peer, _)| peer))
    }

    /// Returns how far the mean time of some long operations is from that of all polls, or of those of one route.
    fn unlikeness(&self, own: Counts, now: Seconds) -> f32 {
        let routes = Vec::from_iter(self.polled.iter().map(|route| route.sum(window(now))));
        let of_all = distance(own, routes.iter().copied().sum());
        routes.into_iter().filter(|route| route.long > 0.0).map(|route| distance(own, route)).fold(of_all, f32::min)
    }

    /// Returns what a signal is read without, if it has long operations.
    fn excuse_for(&self, measure: Measure, track: &Track, now: Seconds) -> Option<Excuse> {
        let own = Some(track.whole(window(now))).filter(|own| own.long > 0.0)?;
        let [expected, unexpected] = [&self.polled, &self.quick].map(|routes| sum(routes, window(now)));

        // Many polls may end at once, and the ingress reports them in another step than the kernel.
        let settled = track.whole(window(now).start() + SKEW..=now.saturating_sub(SKEW));
        let are_like_polls = unexpected.long == 0.0 || self.unlikeness(own, now) <= distance(own, unexpected);
        let are_beside_trouble = own.long < MIN_PART_OF_TROUBLE * unexpected.long;
        let has_only_polls = are_few(settled.long, expected.long) && (are_like_polls || are_beside_trouble);
        let mixture = (!has_only_polls).then(|| Box::new(self.mixture(track, now)));
        Some(Excuse { times: true, mixture, waits: are_unanswered_polls(measure, own, expected) })
    }

    /// Returns the share of the polls in the long operations of a signal that has others too.
    fn mixture(&self, track: &Track, now: Seconds) -> Mixture {
        // If no quick route has had long requests, the surplus is from clients in the cluster, and may be in any step.
        let steps = self.latest_trouble(now).unwrap_or(0..=Seconds::MAX);
        let own = track.whole(steps.clone());
        let [polls, trouble] = [&self.polled, &self.quick].map(|routes| sum(routes, steps.clone()));

        // Only what the long requests of the quick routes leave over can be polls.
        let share = |of: fn(Counts) -> f32| (of(own) - of(trouble)).clamp(0.0, of(polls)) / of(own).max(1.0);
        Mixture { steps, of_count: share(|counts| counts.long), of_time: share(|counts| counts.long_seconds) }
    }

    /// Returns the latest steps in which quick routes have had long requests. They have no end if these may go on.
    fn latest_trouble(&self, now: Seconds) -> Option<RangeInclusive<Seconds>> {
        let steps = self.quick.iter().flat_map(|route| route.steps(..));
        let mut times = Vec::from_iter(steps.filter(|(_, counts)| counts.long > 0.0).map(|(at, _)| at));
        times.sort_unstable();
        let run = times.chunk_by(|earlier, later| later - earlier <= MAX_PAUSE).next_back()?;

        // Other nodes report the same requests up to a step earlier or later.
        let (first, last) = (run.first()?.saturating_sub(STEP), run.last()? + STEP);
        Some(first..=if last + ROUND > now { Seconds::MAX } else { last })
    }
}

/// Whether some long operations are few enough to be these polls.
fn are_few(long: f32, polls: f32) -> bool {
    long < MARGIN * polls.max(0.0) + SEVERAL as f32
}

/// Returns the seconds by which the mean times of long operations differ.
fn distance(one: Counts, other: Counts) -> f32 {
    (one.long_seconds / one.long - other.long_seconds / other.long).abs()
}

/// Whether the polls that the ingress has counted explain the unanswered operations of a signal.
fn are_unanswered_polls(measure: Measure, own: Counts, polls: Counts) -> bool {
    // A late answer is both timed and unanswered, and a hang only unanswered. An agent soon learns to wait for frequent polls,
    // and then counts none as unanswered.
    let answered_late = own.timed - (own.all - own.unanswered);
    let are_late = answered_late >= own.long.min(polls.long) / 2.0;
    let left = (polls.all - polls.timed - polls.unanswered).max(0.0);
    let explained = MARGIN * left + if are_late { WITH_OPEN_POLLS * polls.long } else { 0.0 };
    let are_explained = own.unanswered < explained + SEVERAL as f32;

    match measure {
        // Many clients may leave before the next round. If it hangs meanwhile, the ingress and its callers show that.
        Measure::Served => are_explained,
        Measure::Calls => are_explained && explained > 0.0,
        // The ingress knows each request's route, and counts no poll as unanswered.
        _ => false,
    }
}

/// Returns the steps in which long requests are counted.
fn window(now: Seconds) -> RangeInclusive<Seconds> {
    now.saturating_sub(WINDOW)..=now
}

fn sum(routes: &[&Track], steps: RangeInclusive<Seconds>) -> Counts {
    routes.iter().map(|route| route.sum(steps.clone())).sum()
}
