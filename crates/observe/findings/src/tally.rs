//! Sums of increases, over time, over nodes or over topics.
//!
//! A node sums up its window for each workload and topic, and sends the sums as `v1::Increase`. The leader adds up those of
//! all nodes in the same way. A sum keeps the ages of its first and its last increase, which tell whether it is over.

use std::{collections::BTreeMap, iter::Sum};

use warren_measurements::{
    Distribution,
    topic::{MAYBE_UNANSWERED, Topic},
};
use warren_proto::v1::{self, ActivitySignal as Signal};

/// A sum of increases. Times are in seconds.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    pub(crate) amount: f64,
    /// The sum of each node's rate: their windows may differ.
    pub(crate) per_second: f64,
    /// Of waiting: the time of which `amount` is a part.
    pub(crate) out_of: f64,
    /// The time since the first and since the last increase.
    pub(crate) first_age: f64,
    pub(crate) last_age: f64,
    pub(crate) durations: Distribution,
}

/// All that was counted for a workload.
#[derive(Debug, Default)]
pub(crate) struct Tallies(BTreeMap<Topic, Tally>);

impl Tally {
    pub(crate) const EMPTY: Self = Self {
        amount: 0.0,
        per_second: 0.0,
        out_of: 0.0,
        first_age: 0.0,
        last_age: f64::INFINITY,
        durations: Distribution::EMPTY,
    };

    fn add(&mut self, other: &Self) {
        self.amount += other.amount;
        self.per_second += other.per_second;
        self.out_of += other.out_of;
        self.first_age = self.first_age.max(other.first_age);
        self.last_age = self.last_age.min(other.last_age);
        self.durations.merge(&other.durations);
    }

    /// Returns which part of `whole` this is. Series are not read at one instant, so the whole may lag behind.
    pub(crate) fn share_of(&self, whole: f64) -> f64 {
        if self.amount > 0.0 { self.amount / whole.max(self.amount) } else { 0.0 }
    }
}

impl<'a> Sum<&'a Self> for Tally {
    fn sum<I: Iterator<Item = &'a Self>>(tallies: I) -> Self {
        let mut sum = Self::EMPTY;
        tallies.for_each(|tally| sum.add(tally));
        sum
    }
}

impl Tallies {
    pub(crate) fn add(&mut self, topic: Topic, tally: &Tally) {
        self.0.entry(topic).or_insert(Tally::EMPTY).add(tally);
    }

    pub(crate) fn of(&self, signal: Signal) -> impl Iterator<Item = (&Topic, &Tally)> {
        self.0.iter().filter(move |(topic, _)| topic.signal == signal)
    }

    pub(crate) fn faults(&self, signal: Signal) -> impl Iterator<Item = (&Topic, &Tally)> {
        self.of(signal).filter(|(topic, _)| !topic.fault.is_empty())
    }

    pub(crate) fn total(&self, signal: Signal) -> Tally {
        self.of(signal).map(|(_, tally)| tally).sum()
    }

    /// Returns the sum of the faults that are certain.
    pub(crate) fn total_faults(&self, signal: Signal) -> Tally {
        self.faults(signal).filter(|(topic, _)| topic.fault != MAYBE_UNANSWERED).map(|(_, tally)| tally).sum()
    }

    pub(crate) fn total_about(&self, signal: Signal, subject: &str) -> Tally {
        self.of(signal).filter(|(topic, _)| topic.subject == subject).map(|(_, tally)| tally).sum()
    }

    /// Adds an increase from a node whose window has this many seconds.
    pub(crate) fn add_increase(&mut self, increase: v1::Increase, window: f64) {
        let topic = Topic { signal: increase.signal(), subject: increase.subject, fault: increase.fault };
        let tally = Tally {
            amount: increase.amount,
            per_second: increase.amount / window.max(1.0),
            out_of: increase.out_of_seconds,
            first_age: increase.first_age_seconds,
            last_age: increase.last_age_seconds,
            durations: increase.buckets.into_iter().collect(),
        };
        if tally.amount.is_finite() && tally.amount > 0.0 {
            self.add(topic, &tally);
        }
    }

    pub(crate) fn into_increases(self, workload: String) -> impl Iterator<Item = v1::Increase> {
        self.0.into_iter().map(move |(topic, tally)| v1::Increase {
            workload: workload.clone(),
            tolerated: false,
            signal: topic.signal.into(),
            subject: topic.subject,
            fault: topic.fault,
            amount: tally.amount,
            out_of_seconds: tally.out_of,
            first_age_seconds: tally.first_age,
            last_age_seconds: tally.last_age,
            buckets: tally.durations.buckets().collect(),
        })
    }
}
