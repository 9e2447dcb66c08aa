//! Says what has left the usual, since when, and which service is at fault (ADR 66).
//!
//! A [`symptom`] is what a service's clients notice. [`suspects`] follows the calls that account for it to a culprit,
//! [`culprit`] says what is unusual about that one, and [`sentence`] puts it into words.

mod complaints;
mod culprit;
mod sentence;
mod suspects;
mod symptom;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_proto::v1;

pub use self::{complaints::complaints, view::Evidence};
use self::{suspects::Fault, view::View};

/// The number of faults in an answer, and of calls over which they are looked for.
const MAX_FAULTS: usize = 3;
const MAX_DEPTH: usize = 8;

/// The faults of all services at one time.
#[derive(Debug)]
pub struct Diagnosis<'a> {
    view: View<'a>,
    /// By the service at which they show, worst first.
    faults: BTreeMap<&'a str, Vec<Fault<'a>>>,
}

impl<'a> Diagnosis<'a> {
    /// Finds the faults. With a `stack`, nothing is known of the services of others.
    #[must_use]
    pub fn new(evidence: &'a Evidence<'a>, stack: Option<&'a warren_spec::Stack>) -> Self {
        Self::of(View { evidence, stack, knows_past: true })
    }

    /// Finds the faults by fixed thresholds, and names no onset.
    pub(crate) fn without_past(evidence: &'a Evidence<'a>) -> Self {
        Self::of(View { evidence, stack: None, knows_past: false })
    }

    fn of(view: View<'a>) -> Self {
        let faults = view.services().map(|service| (service.name, suspects::faults(view, service)));
        Self { view, faults: faults.filter(|(_, faults)| !faults.is_empty()).collect() }
    }

    /// Returns the services at which a fault shows. If it is enough for an incident, with the Unix time when it last did.
    pub fn troubled(&self) -> impl Iterator<Item = (&'a str, Option<i64>)> {
        self.faults.iter().map(|(name, faults)| {
            let last = faults.iter().filter(|fault| fault.is_serious).map(|fault| fault.departure.last).max();
            (*name, last.map(|last| self.view.unix_time(last)))
        })
    }

    /// Explains the trouble of a service, and that of the services that it depends on.
    #[must_use]
    pub fn cause(&self, service: &str) -> Option<v1::RootCause> {
        let start = self.view.service(service)?;
        let mut causes = Vec::new();
        let mut named = BTreeSet::new();
        for path in self.paths(start.name) {
            let reached = path.last()?;
            for fault in self.faults.get(reached).into_iter().flatten() {
                // One cause slows down many services a little, so these would only distract.
                let matters = path.len() == 1 || (fault.is_marked && self.view.is_recent(fault.departure.last));
                if matters && !named.contains(fault.chain.last()?) && causes.len() < MAX_FAULTS {
                    named.extend(fault.chain.iter().copied());
                    causes.push((self.is_slight(fault), sentence::cause(self.view, &path, fault)));
                }
            }
        }
        causes.sort_by_key(|(is_slight, _)| *is_slight);
        let mut causes = Vec::from_iter(causes.into_iter().map(|(_, cause)| cause));
        if !self.faults.contains_key(start.name) {
            // Nothing has changed for it, but it may always have been slow or failing.
            let view = View { knows_past: false, ..self.view };
            causes
                .extend(suspects::faults(view, start).first().map(|fault| sentence::cause(view, &[start.name], fault)));
        }
        let mut causes = causes.into_iter();
        let first = causes.next()?;
        Some(v1::RootCause { others: causes.collect(), ..first })
    }

    /// Whether it is a delay that people do not notice, anywhere on its chain. A busy machine causes such.
    fn is_slight(&self, fault: &Fault<'_>) -> bool {
        let on_chain = fault.chain.iter().filter_map(|name| self.faults.get(name)).flatten();
        let mut symptoms = on_chain.filter_map(|other| Some((other.symptom?, other.is_marked)));
        fault.symptom.is_some_and(|symptom| self.view.usual(symptom.track).is_some())
            && symptoms.all(|(symptom, is_marked)| !symptom.fails && !is_marked)
    }

    /// Returns the shortest path to a service itself and to each that it depends on, nearest first. It also depends on
    /// the workers that take its jobs from a queue.
    fn paths(&self, start: &'a str) -> Vec<Vec<&'a str>> {
        let stalled =
            Vec::from_iter(self.faults.values().flatten().filter_map(|fault| Some((fault.queue?, fault.chain[0]))));
        let mut paths = Vec::new();
        let mut seen = BTreeSet::from([start]);
        let mut todo = VecDeque::from([vec![start]]);
        while let Some(path) = todo.pop_front().filter(|path| path.len() <= MAX_DEPTH && !self.faults.is_empty()) {
            let Some(client) = path.last().and_then(|name| self.view.service(name)) else { continue };
            let workers = stalled.iter().filter(|(queue, _)| *queue == client.name).map(|(_, worker)| *worker);
            let next = self.view.peers(client).map(|peer| peer.name).chain(workers).filter(|name| seen.insert(name));
            todo.extend(next.map(|name| [path.as_slice(), &[name]].concat()));
            paths.push(path);
        }
        paths
    }
}
