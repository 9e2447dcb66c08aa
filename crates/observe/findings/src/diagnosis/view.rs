//! How a diagnosis looks things up in its evidence.
//!
//! A view may hide all stacks but one, so that a reader who may see only that one gets a chain that ends at its border.
//! It may also ignore what is usual, to explain a chronic fault: what has always been slow is explained by the peers that
//! have always been slow.

use warren_measurements::limits::COINCIDENT;
use warren_proto::v1;
use warren_spec::Stack;
use warren_telemetry::stacks;

use crate::{
    clock::{Moment, STEP, Seconds},
    evidence::{Evidence, Symptom},
    judge,
    routes::{FaultyRoute, faulty_routes},
    signals::{Departure, Measure, ServiceSignals, Track, Usual},
};

#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    pub(super) evidence: &'a Evidence<'a>,
    /// Hides all other stacks.
    pub(super) stack: Option<&'a Stack>,
    /// Whether signals are compared with their usual values, rather than with the fixed limits.
    pub(super) knows_past: bool,
}

/// A service with its qualified name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Service<'a> {
    pub(super) name: &'a str,
    pub(super) signals: &'a ServiceSignals,
}

// === impl View: services and their names ===

impl<'a> View<'a> {
    pub(super) fn services(self) -> impl Iterator<Item = Service<'a>> {
        self.evidence.signals.services.keys().filter_map(move |name| self.service(name))
    }

    pub(super) fn service(self, name: &str) -> Option<Service<'a>> {
        let (name, signals) = self.evidence.signals.services.get_key_value(name)?;
        let is_visible = self.stack.is_none_or(|stack| Stack::split(name).0 == *stack);
        is_visible.then_some(Service { name, signals })
    }

    /// Returns the service that a client means by a peer or a DNS name.
    pub(super) fn peer(self, client: Service<'_>, subject: &str) -> Option<Service<'a>> {
        // A service of a cluster is also `NAME.warren`, and `NAME.STACK.warren`.
        let subject = match subject.strip_suffix(".warren") {
            Some(name) => Vec::from_iter(name.rsplit('.')).join("/"),
            None => subject.to_owned(),
        };
        if self.evidence.has_stacks {
            let (stack, name) = Stack::split(client.name).0.resolve(&subject);
            return self.service(&stack.qualify(name));
        }

        // Under other engines, a peer of the same namespace or project is named without that.
        let beside = client.name.split_once('/').map(|(namespace, _)| format!("{namespace}/{subject}"));
        beside.iter().chain([&subject]).find_map(|name| self.service(name).or_else(|| self.server_in(name)))
    }

    /// Returns the container with most requests in a pod, which stands for the pod as a peer.
    fn server_in(self, pod: &str) -> Option<Service<'a>> {
        if !pod.contains('/') {
            return None;
        }
        let prefix = format!("{pod}/");
        let following = self.evidence.signals.services.range(prefix.clone()..);
        let containers = following.take_while(|(name, _)| name.starts_with(&prefix));
        let requests = |signals: &ServiceSignals| signals.requests().map(|(_, track)| track.sum(..).all as u64).max();
        let (name, _) = containers.max_by_key(|(_, signals)| requests(signals))?;
        self.service(name)
    }

    /// Returns the services that a client calls.
    pub(super) fn peers(self, client: Service<'a>) -> impl Iterator<Item = Service<'a>> {
        client.signals.all(Measure::Calls).filter_map(move |(subject, _)| self.peer(client, subject))
    }

    /// Returns the name by which the users of `start` know a service.
    pub(super) fn display(self, start: &str, name: &str) -> String {
        if self.evidence.has_stacks { stacks::relative_name(&Stack::split(start).0, name) } else { name.to_owned() }
    }

    /// Returns a service's findings that were still seen at this time.
    pub(super) fn findings(
        self,
        service: Service<'_>,
        time: Seconds,
    ) -> impl Iterator<Item = &'a v1::Finding> + use<'a> {
        let all = self.evidence.findings.get(service.name).into_iter().flatten();
        all.filter(move |finding| finding.last_age_seconds <= f64::from(self.seconds_since(time)))
    }
}

// === impl View: what the judge says ===

impl<'a> View<'a> {
    pub(super) fn usual(self, track: &Track) -> Option<Usual> {
        if self.knows_past { track.usual } else { None }
    }

    /// Returns the fault of a service's own requests.
    pub(super) fn symptom(self, service: Service<'a>) -> Option<Symptom<'a>> {
        let moment = self.evidence.moment();
        Symptom::worst(service.signals, |track, vantage| judge::judge(track, self.usual(track), vantage, moment))
    }

    /// Returns the routes of a service that are noticeably worse than usual, the worst first.
    pub(super) fn faulty_routes(self, service: Service<'a>) -> Vec<FaultyRoute<'a>> {
        if self.knows_past { faulty_routes(service.signals, self.evidence.moment()) } else { Vec::new() }
    }

    pub(super) fn failing_since(self, track: &Track) -> Option<Departure> {
        judge::failing_since(track, self.usual(track), self.evidence.moment())
    }

    /// Returns since when operations were failing at the end of a fault. Failures that are too rare for a fault of their own
    /// must have begun with it.
    pub(super) fn failing_during(self, track: &Track, fault: Departure) -> Option<Departure> {
        let (usual, moment) = (self.usual(track), Moment { now: fault.last, ..self.evidence.moment() });
        let has_begun_with_it = |rare: &Departure| rare.onset.abs_diff(fault.onset) <= COINCIDENT;
        judge::failing_since(track, usual, moment)
            .or_else(|| judge::failing_at_times_since(track, usual, moment).filter(has_begun_with_it))
    }

    pub(super) fn slow_since(self, track: &Track) -> Option<Departure> {
        judge::slow_since(track, self.usual(track), self.evidence.moment())
    }

    /// Returns since when operations fail, or else are slow.
    pub(super) fn departure(self, track: &Track) -> Option<Departure> {
        self.failing_since(track).or_else(|| self.slow_since(track))
    }
}

// === impl View: times ===

impl View<'_> {
    /// Whether a step is within the window that was asked for. It may be reported an interval after its end.
    pub(super) fn is_in_window(self, time: Seconds) -> bool {
        let reported_by = time + STEP + self.evidence.signals.interval;
        self.evidence.window.is_none_or(|window| self.evidence.now <= reported_by + window)
    }

    /// Whether what was last seen at this time may well go on.
    pub(super) fn is_recent(self, time: Seconds) -> bool {
        self.evidence.moment().is_recent(time)
    }

    /// Returns at least 1, so that it can divide.
    pub(super) fn seconds_since(self, time: Seconds) -> f32 {
        self.evidence.now.saturating_sub(time).max(1) as f32
    }
}
