//! The faults and figures of a service's routes, like `/checkout` (ADR 77).
//!
//! A route is judged like any signal, against its own usual value. But one that has no past, or usually takes long, may be a
//! poll. Its clients leave at any time, which is no failure, and it waits longer when there is less to tell. So such a route
//! fails only with errors, and is slow only if it takes more time in all than usual.

use warren_measurements::{
    limits::{LONG, MOST},
    topic::OTHER_ROUTE,
};
use warren_proto::v1;

use crate::{
    clock::{Moment, Seconds},
    evidence::{Evidence, Symptom},
    fault::Fault,
    judge::{Vantage, judge},
    signals::{Measure, ServiceSignals, Track},
};

/// The seconds that the figures of a route are of, as those of `warren top`.
const WINDOW: Seconds = 60;

/// A route that has a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultyRoute<'a> {
    pub(crate) name: &'a str,
    pub(crate) symptom: Symptom<'a>,
}

/// Returns the routes of a service whose faults users notice, the worst first.
pub(crate) fn faulty_routes(service: &ServiceSignals, moment: Moment) -> Vec<FaultyRoute<'_>> {
    let mut routes = Vec::from_iter(service.all(Measure::Route).filter_map(|(name, track)| {
        let fault = fault_of_route(name, track, moment).filter(|fault| fault.is_noticeable)?;
        Some(FaultyRoute { name, symptom: Symptom { track, vantage: Vantage::Route, fault } })
    }));
    routes.sort_by(|left, right| {
        let [left, right] = [left, right].map(|route| route.symptom.fault);
        let by_failures = right.failures.total_cmp(&left.failures);
        right.severity.cmp(&left.severity).then(by_failures).then(right.counts.seconds.total_cmp(&left.counts.seconds))
    });
    routes
}

/// Whether some routes have had fewer requests since a time than the others. Only then does naming them say anything.
pub(crate) fn are_minority(service: &ServiceSignals, routes: &[FaultyRoute<'_>], since: Seconds) -> bool {
    let own: f32 = routes.iter().map(|route| route.symptom.track.since(since).all).sum();
    let all: f32 = service.all(Measure::Route).map(|(_, track)| track.since(since).all).sum();
    own < MOST * all
}

fn fault_of_route(name: &str, track: &Track, moment: Moment) -> Option<Fault> {
    // Its paths have nothing in common, and scanners send most of them.
    if name == OTHER_ROUTE {
        return None;
    }
    let fault = judge(track, track.usual, Vantage::Route, moment)?;
    let is_harmless = match track.usual {
        Some(usual) if usual.mean < LONG => false,
        _ if fault.fails() => fault.counts.is_mostly_unanswered(),
        Some(usual) => track.has_usual_load(usual, fault.departure.onset, moment.now),
        None => true,
    };
    (!is_harmless).then_some(fault)
}

impl Evidence<'_> {
    /// Returns the routes of a service that have had requests in the last minute, the busiest first.
    #[must_use]
    pub fn routes(&self, service: &str) -> Vec<v1::RouteFigures> {
        let Some(signals) = self.signals.services.get(service) else { return Vec::new() };
        let mut routes = Vec::new();
        for (name, track) in signals.all(Measure::Route) {
            let counts = track.since(self.now.saturating_sub(WINDOW));
            let fault = fault_of_route(name, track, self.moment());
            if counts.all > 0.0 {
                routes.push(v1::RouteFigures {
                    route: name.to_owned(),
                    count: counts.all as u64,
                    failures: counts.failed as u64,
                    mean_seconds: (counts.timed > 0.0).then(|| counts.mean().into()),
                    usual_seconds: track.usual.map(|usual| usual.mean.into()),
                    fault: fault.map(|fault| self.to_proto(service, &fault)),
                });
            }
        }
        routes.sort_by_key(|route| std::cmp::Reverse(route.count));
        routes
    }
}
