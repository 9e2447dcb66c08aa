//! Keeps long polls and exports from looking like trouble at the services that they pass through (ADR 77).
//!
//! One poll of 12 s among 60 requests of 20 ms raises their mean tenfold, and the kernel counts it as unanswered after
//! 10 s. Only the ingress can tell it from a slow request, by its route. So once a round:
//!
//! 1. The *long* requests of a service's routes are counted. Those of a route that usually takes long are *expected*. So are
//!    those of a new route, as long as they are fewer than the quick requests of the known routes.
//! 2. A signal that has at least half as many long operations *carries* them: the service's own requests, its calls to a
//!    peer, the requests of that peer, and so on.
//! 3. Such a signal is read without the times of its long operations, unless it has more than are expected: then some are
//!    trouble. If they were counted as unanswered, it is also read without these failures.
//!
//! The routes themselves are always read whole, and each is compared with its own usual time.

use warren_measurements::{
    limits::{LONG, SEVERAL},
    topic::OTHER_ROUTE,
};
use warren_spec::Stack;

use super::{Counts, Measure, ServiceSignals, Signals, Track, track::Excuse};
use crate::clock::Seconds;

/// The seconds over which long requests are counted: two of the usual 30 s of a poll.
const WINDOW: Seconds = 60;

/// The factor by which two counts of the same requests may differ. Nodes report at different times.
const MARGIN: f32 = 1.1;

/// The most long requests without a route that are expected. A poll gets a route after five on each node, so more than
/// those of two nodes are pages that have become slow.
const MAX_UNLEARNED: f32 = 12.0;

/// The most services through which long requests are followed: proxies in a row. It also ends a circle of calls.
const MAX_DEPTH: usize = 4;

/// The long requests that have come through the ingress.
#[derive(Clone, Copy, Debug)]
struct LongRequests {
    /// The time from which they are counted.
    since: Seconds,
    expected: f32,
    /// Those of routes that usually are quick.
    unexpected: f32,
}

/// A signal that carries long requests.
struct Carrier {
    service: String,
    measure: Measure,
    subject: String,
    excuse: Excuse,
}

impl Signals {
    /// Says anew which signals are read without their long operations.
    pub(super) fn excuse_long_requests(&mut self, now: Seconds) {
        let mut carriers = Vec::new();
        for (name, service) in &self.services {
            if let Some(long) = LongRequests::of(service, now.saturating_sub(WINDOW)) {
                self.find_carriers(name, long, 0, &mut carriers);
            }
        }

        for tracks in self.services.values_mut().flat_map(|service| service.tracks.values_mut()) {
            tracks.values_mut().for_each(|track| track.excuse = Excuse::default());
        }
        for Carrier { service, measure, subject, excuse } in carriers {
            if let Some(track) = self.of(service).track(measure, &subject, now) {
                track.excuse = excuse;
            }
        }
    }

    fn find_carriers(&self, name: &str, long: LongRequests, depth: usize, found: &mut Vec<Carrier>) {
        let Some(service) = self.services.get(name).filter(|_| depth < MAX_DEPTH) else { return };
        let carrier = |measure, subject: &str, excuse| Carrier {
            service: name.to_owned(),
            measure,
            subject: subject.to_owned(),
            excuse,
        };
        if let Some(ingress) = service.get(Measure::Ingress, "").filter(|_| depth == 0) {
            // Here, a request is unanswered only if its client has given up.
            found.push(carrier(Measure::Ingress, "", Excuse { waits: false, ..long.excuse_for(ingress) }));
        }
        if let Some(served) = service.get(Measure::Served, "") {
            found.push(carrier(Measure::Served, "", long.excuse_for(served)));
        }

        // Another peer may be slow for as many requests by chance. The one that has carried them so far comes first.
        let calls = service.all(Measure::Calls).filter(|(_, track)| !long.excuse_for(track).is_none());
        if let Some((peer, track)) = calls.max_by_key(|(_, track)| !track.excuse.is_none()) {
            found.push(carrier(Measure::Calls, peer, long.excuse_for(track)));
            let (stack, peer) = Stack::split(name).0.resolve(peer);
            self.find_carriers(&stack.qualify(peer), long, depth + 1, found);
        }
    }
}

impl LongRequests {
    /// Counts those of a service since a time. `None` if it has had none that are expected.
    fn of(service: &ServiceSignals, since: Seconds) -> Option<Self> {
        let mut of_long_routes = 0.0;
        let mut of_new_routes = 0.0_f32;
        let mut of_quick_routes = Counts::default();
        for (route, track) in service.all(Measure::Route) {
            let counts = track.since(since);
            match track.usual {
                Some(usual) if usual.mean >= LONG => of_long_routes += counts.long,
                Some(_) => of_quick_routes = of_quick_routes + counts,
                None if route == OTHER_ROUTE && counts.long > MAX_UNLEARNED => {}
                None => of_new_routes += counts.long,
            }
        }

        let quick = of_quick_routes.timed - of_quick_routes.long;
        let is_site_quick = quick >= of_new_routes.max(SEVERAL as f32);
        let expected = if is_site_quick { of_long_routes + of_new_routes } else { of_long_routes };
        (expected > 0.0).then_some(Self { since, expected, unexpected: of_quick_routes.long })
    }

    /// Returns what a signal is read without.
    fn excuse_for(self, track: &Track) -> Excuse {
        let counts = track.whole_since(self.since);
        let least = self.expected / 2.0;
        if counts.long < least {
            return Excuse::default();
        }
        let most_long = MARGIN * self.expected + (self.unexpected / 2.0).max(SEVERAL as f32);

        // A poll that was counted as unanswered still gets its time, and a request that hangs does not. Those that still go
        // on may be counted already. An agent soon learns to wait for frequent polls, and then counts none.
        let answered_late = counts.timed - (counts.all - counts.unanswered);
        let are_polls = answered_late >= least && counts.unanswered < 2.0 * self.expected + SEVERAL as f32;
        Excuse { times: counts.long < most_long, waits: are_polls }
    }
}
