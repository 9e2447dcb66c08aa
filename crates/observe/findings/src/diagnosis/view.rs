//! The input of a diagnosis, and how it is looked up.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;
use warren_telemetry::stacks;

use crate::signals::{Departure, Measure, STEP, Seconds, ServiceSignals, Signals, Track, Usual};

/// All that a diagnosis reads. Names are qualified.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Evidence<'a> {
    /// The measurements over time.
    pub signals: Cow<'a, Signals>,
    /// The time on their clock.
    pub now: Seconds,
    /// The seconds from their clock to Unix time.
    pub clock_offset: i64,
    /// Each service's findings, for the limits and events that are no signals.
    pub findings: BTreeMap<String, Vec<v1::Finding>>,
    /// The services that are expected to run, and whose nodes report.
    pub running: BTreeSet<String>,
    /// For the services that were in trouble under an earlier leader: the Unix times from the onset until this one has
    /// had reports. An onset within them is that one.
    #[serde(default)]
    pub inherited: BTreeMap<String, Range<i64>>,
    /// Faults that have not shown within this time are left out.
    pub window: Option<Seconds>,
    /// Whether these are the services of a cluster, rather than the workloads of one machine.
    pub has_stacks: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct View<'a> {
    pub(super) evidence: &'a Evidence<'a>,
    /// Hides all other stacks.
    pub(super) stack: Option<&'a Stack>,
    /// Without the past, fixed thresholds apply.
    pub(super) knows_past: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Service<'a> {
    pub(super) name: &'a str,
    pub(super) signals: &'a ServiceSignals,
}

impl<'a> View<'a> {
    pub(super) fn services(self) -> impl Iterator<Item = Service<'a>> {
        self.evidence.signals.services.keys().filter_map(move |name| self.service(name))
    }

    pub(super) fn service(self, name: &str) -> Option<Service<'a>> {
        let (name, signals) = self.evidence.signals.services.get_key_value(name)?;
        self.stack.is_none_or(|stack| Stack::split(name).0 == *stack).then_some(Service { name, signals })
    }

    /// Returns the service that a client means by a peer or a DNS name.
    pub(super) fn peer(self, client: Service<'_>, subject: &str) -> Option<Service<'a>> {
        // A service of a cluster is also `NAME.warren`, and `NAME.STACK.warren`.
        let subject = subject
            .strip_suffix(".warren")
            .map_or(subject.to_owned(), |name| Vec::from_iter(name.rsplit('.')).join("/"));
        if self.evidence.has_stacks {
            let (stack, name) = Stack::split(client.name).0.resolve(&subject);
            return self.service(&stack.qualify(name));
        }
        let beside = client.name.split_once('/').map(|(namespace, _)| format!("{namespace}/{subject}"));
        beside.iter().chain([&subject]).find_map(|name| self.service(name).or_else(|| self.server_in(name)))
    }

    /// A pod is one peer, for which its container with most requests stands.
    fn server_in(self, pod: &str) -> Option<Service<'a>> {
        let prefix = format!("{pod}/");
        let containers =
            self.evidence.signals.services.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        let (name, _) =
            containers.max_by_key(|(_, signals)| signals.requests().map(|track| track.sum(..).all as u64).max())?;
        self.service(name).filter(|_| pod.contains('/'))
    }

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

    pub(super) fn usual(self, track: &Track) -> Option<Usual> {
        track.usual.filter(|_| self.knows_past)
    }

    pub(super) fn failing(self, track: &Track) -> Option<Departure> {
        self.failing_at(track, self.evidence.now)
    }

    pub(super) fn failing_at(self, track: &Track, time: Seconds) -> Option<Departure> {
        track.failing(self.usual(track), time, self.evidence.signals.interval)
    }

    pub(super) fn slow(self, track: &Track) -> Option<Departure> {
        track.slow(self.usual(track), self.evidence.now, self.evidence.signals.interval)
    }

    pub(super) fn departure(self, track: &Track) -> Option<Departure> {
        track.departure(self.usual(track), self.evidence.now, self.evidence.signals.interval)
    }

    pub(super) fn is_in_window(self, time: Seconds) -> bool {
        self.evidence
            .window
            .is_none_or(|window| self.evidence.now <= time + STEP + self.evidence.signals.interval + window)
    }

    /// Whether what was last seen at this time may well go on.
    pub(super) fn is_recent(self, time: Seconds) -> bool {
        self.evidence.now <= time + self.evidence.signals.interval + 15
    }

    /// Returns at least 1.
    pub(super) fn seconds_since(self, time: Seconds) -> f32 {
        self.evidence.now.saturating_sub(time).max(1) as f32
    }

    pub(super) fn unix_time(self, time: Seconds) -> i64 {
        i64::from(time) + self.evidence.clock_offset
    }
}
