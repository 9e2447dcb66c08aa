//! A sequential test of whether operations fail more often on new containers than on old ones.
//!
//! The shares of failures are compared within each period, and their differences are added up with Mantel-Haenszel
//! weights. So an outage that hits both sides cancels out, however the traffic is divided at the time.

use std::ops::Add;

use warren_proto::v1;

/// Operations of the new containers below which they are never worse.
pub(super) const MIN_SAMPLES: f64 = 20.0;
/// Operations of the new containers from which they can be no worse. If one in 20 fails, 95 % of such samples show it.
pub(super) const ENOUGH_SAMPLES: f64 = 60.0;
/// Bound on the probability that independent failures at equal rates ever look significant, however often one looks.
const FALSE_ALARMS: f64 = 1e-4;
/// Number of failed or unanswered operations that are more than a mishap.
pub(super) const SEVERAL: u64 = 3;
/// A difference between the shares of failures that is worth waiting for its proof.
const GROSS_DIFFERENCE: f64 = 0.5;
/// So is this one for requests, on top of twice the old share.
const MARKED_DIFFERENCE: f64 = 0.05;

/// Old or new containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cohort {
    Old,
    New,
}

/// Operations, and the failures among them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Ratio {
    pub(super) count: f64,
    pub(super) failures: f64,
}

/// The state of the test for one kind of operation. Its size is constant.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// Number of the new containers' worst periods that are not held against them.
    spared: usize,
    /// The old containers' earlier counts weigh as much as this many operations at least.
    min_baseline: f64,
    /// Counts of the current period.
    old: Ratio,
    new: Ratio,
    /// The periods in which both had operations.
    together: Strata,
    /// The periods since the old containers' last operation.
    alone: Strata,
    /// All counts of the old containers; `None` if they are not measured.
    earlier: Option<Ratio>,
    /// The same with most weight on the latest, which show an outage that has just begun.
    latest: Ratio,
    /// Those since their stop signal, which are no baseline: a stop cuts operations off, and an application may fail
    /// them while it shuts down.
    stopping: Ratio,
    /// The baseline of the previous leader.
    inherited: Option<Ratio>,
}

/// What a comparison shows, from the least to the most important.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Conclusion {
    TooFewSamples,
    NoWorse,
    /// The difference exceeds the threshold, but may be chance or a short burst.
    Doubtful,
    Worse,
}

/// A conclusion, with the counts behind it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compared {
    pub(super) conclusion: Conclusion,
    pub(super) new: Ratio,
    pub(super) old: Ratio,
}

/// The counts of a period, or the sums of several.
#[derive(Clone, Copy, Debug, Default)]
struct Stratum {
    new: Ratio,
    old: Ratio,
    weight: f64,
    /// The weight times the difference between the shares of failures.
    excess: f64,
}

#[derive(Clone, Debug, Default)]
struct Strata {
    sum: Stratum,
    /// Those with the largest excess.
    worst: Vec<Stratum>,
}

// === impl Ratio ===

impl Ratio {
    /// Returns the share of failures; 0 without operations.
    pub(super) fn share(self) -> f64 {
        if self.count > 0.0 { self.failures / self.count } else { 0.0 }
    }

    pub(super) fn exceeds_markedly(self, old: Self) -> bool {
        self.exceeds(old, (old.share() + MARKED_DIFFERENCE).min((1.0 - old.share()) / 2.0))
    }

    fn exceeds(self, old: Self, difference: f64) -> bool {
        old.count > 0.0 && self.failures >= SEVERAL as f64 && self.share() > old.share() + difference
    }

    fn with_share(count: f64, share: f64) -> Self {
        Self { count, failures: count * share }
    }
}

impl From<v1::Attempts> for Ratio {
    fn from(v1::Attempts { count, failures }: v1::Attempts) -> Self {
        Self { count: count as f64, failures: failures.min(count) as f64 }
    }
}

impl From<Ratio> for v1::Attempts {
    fn from(Ratio { count, failures }: Ratio) -> Self {
        Self { count: count.round() as u64, failures: failures.round() as u64 }
    }
}

impl Add for Ratio {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { count: self.count + other.count, failures: self.failures + other.failures }
    }
}

// === impl Comparison ===

impl Comparison {
    /// Returns a test of operations that containers receive. One burst of failures decides nothing.
    pub(super) fn incoming() -> Self {
        Self { spared: 1, ..Self::default() }
    }

    /// Returns a test of operations that containers begin. Different nodes count them, which may see an outage begin two
    /// periods apart. Old containers that needed few of them, or none, are a baseline all the same.
    pub(super) fn outgoing() -> Self {
        Self { spared: 2, min_baseline: MIN_SAMPLES, ..Self::default() }
    }

    /// Adds counts to the current period.
    pub(super) fn count(&mut self, cohort: Cohort, ratio: Ratio) {
        match cohort {
            Cohort::Old => self.old = self.old + ratio,
            Cohort::New => self.new = self.new + ratio,
        }
    }

    /// Adds counts of old containers from before the current period.
    pub(super) fn count_earlier(&mut self, ratio: Ratio) {
        self.earlier = Some(self.earlier.unwrap_or_default() + ratio);
    }

    /// Adds counts of old containers that have been told to stop.
    pub(super) fn count_stopping(&mut self, ratio: Ratio) {
        self.stopping = self.stopping + ratio;
    }

    /// Whether the old containers have had operations in one of the periods.
    pub(super) fn has_recent_counts(&self) -> bool {
        self.latest.count > 0.0
    }

    /// Takes over what [`Self::baseline`] has returned to another leader.
    pub(super) fn inherit(&mut self, baseline: Option<v1::Attempts>) {
        self.inherited = baseline.map(Ratio::from);
        if self.latest.count == 0.0 {
            self.latest = self.inherited.unwrap_or_default();
        }
    }

    /// Compares with these counts of the whole service, if the old containers' own are too few.
    pub(super) fn widen_baseline(&mut self, history: v1::Attempts) {
        if self.past().unwrap_or_default().count < MIN_SAMPLES.min(history.count as f64) {
            self.inherited = Some(history.into());
        }
    }

    /// Returns the counts with which new containers are compared when the old ones have no more operations.
    pub(super) fn baseline(&self) -> Option<Ratio> {
        self.past().map(|all| Ratio::with_share(all.count, all.share().max(self.latest.share())))
    }

    /// Containers count from their start, so the inherited counts overlap with this leader's.
    fn past(&self) -> Option<Ratio> {
        self.inherited.into_iter().chain(self.earlier).max_by(|a, b| a.count.total_cmp(&b.count))
    }

    pub(super) fn end_period(&mut self) {
        let (old, new) = (std::mem::take(&mut self.old), std::mem::take(&mut self.new));
        if old.count > 0.0 {
            // With little traffic, a period lasts until the old containers have had some.
            let new = new + std::mem::take(&mut self.alone).sum.new;
            self.together.push(Stratum::new(new, old, weight(new, old)), self.spared);
            self.latest = Ratio::with_share(self.latest.count.min(MIN_SAMPLES), self.latest.share()) + old;
            self.count_earlier(old);
        } else {
            self.alone.push(Stratum::new(new, old, new.count), self.spared);
        }
    }

    /// Returns a cohort's counts. For the old one, these are from the periods that it shares with the new one, if any.
    pub(super) fn counted(mut self, cohort: Cohort) -> Ratio {
        self.end_period();
        match cohort {
            Cohort::New => self.together.sum.new + self.alone.sum.new,
            Cohort::Old if self.together.sum.old.count > 0.0 => self.together.sum.old,
            Cohort::Old => self.past().unwrap_or_default(),
        }
    }

    /// Whether the new containers look broken, proven or not.
    pub(super) fn differs_grossly(&self) -> bool {
        let [old, new] = [Cohort::Old, Cohort::New].map(|cohort| self.clone().counted(cohort));
        new.exceeds(old, GROSS_DIFFERENCE)
    }

    /// The same, also if only a part of them is broken.
    pub(super) fn differs_markedly(&self) -> bool {
        let [old, new] = [Cohort::Old, Cohort::New].map(|cohort| self.clone().counted(cohort));
        new.exceeds_markedly(old)
    }

    /// Concludes from all counts so far. `threshold` is the difference between the shares that is tolerated.
    pub(super) fn conclude(mut self, threshold: f64) -> Compared {
        self.end_period();
        let together = self.together.conclude(threshold);
        if together.conclusion == Conclusion::Worse || self.alone.sum.new.count <= together.new.count {
            return together;
        }
        let baseline = self.baseline().map(|it| Ratio::with_share(it.count.max(self.min_baseline), it.share()));
        let mut alone = self.alone.against(baseline.unwrap_or_default()).conclude(threshold);
        // Without recent counts, nothing tells the failures of a stop from those of an outage.
        if !self.has_recent_counts() && alone.new.share() <= self.stopping.share() + threshold {
            alone.conclusion = alone.conclusion.min(Conclusion::Doubtful);
        }
        alone
    }
}

// === impl Stratum ===

impl Stratum {
    fn new(new: Ratio, old: Ratio, weight: f64) -> Self {
        Self { new, old, weight, excess: weight * (new.share() - old.share()) }
    }
}

impl Add for Stratum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let (weight, excess) = (self.weight + other.weight, self.excess + other.excess);
        Self { new: self.new + other.new, old: self.old + other.old, weight, excess }
    }
}

// === impl Strata ===

impl Strata {
    fn push(&mut self, period: Stratum, spared: usize) {
        if period.new.count > 0.0 {
            self.sum = self.sum + period;
            self.worst.push(period);
            self.worst.sort_by(|a, b| b.excess.total_cmp(&a.excess));
            self.worst.truncate(spared);
        }
    }

    /// Compares all periods with one baseline, whose weight they share. There must be a period.
    fn against(&self, old: Ratio) -> Self {
        let per_operation = weight(self.sum.new, old) / self.sum.new.count;
        let compare = |period: &Stratum| Stratum::new(period.new, old, period.new.count * per_operation);
        Self { sum: compare(&self.sum), worst: self.worst.iter().map(compare).collect() }
    }

    fn conclude(&self, threshold: f64) -> Compared {
        let Stratum { new, old, weight, excess } = self.sum;
        let spared = self.worst.iter().copied().filter(|period| period.excess > 0.0).fold(Stratum::default(), Add::add);
        let lasting = excess - spared.excess;
        let exceeds = if old.count > 0.0 { excess > threshold * weight } else { new.share() > threshold };
        let is_proven = lasting > boundary(weight) && lasting > threshold * (weight - spared.weight);
        let conclusion = match exceeds {
            true if new.count >= MIN_SAMPLES && is_proven => Conclusion::Worse,
            true if new.count >= MIN_SAMPLES => Conclusion::Doubtful,
            false if new.count >= ENOUGH_SAMPLES && old.count >= MIN_SAMPLES => Conclusion::NoWorse,
            _ => Conclusion::TooFewSamples,
        };
        Compared { conclusion, new, old }
    }
}

/// Returns the weight of the difference between two shares, which is inversely proportional to its variance.
fn weight(new: Ratio, old: Ratio) -> f64 {
    new.count * old.count / (new.count + old.count)
}

/// Returns the excess that equal rates reach with a probability of at most [`FALSE_ALARMS`], at any weight.
///
/// By Hoeffding's lemma the excess is sub-Gaussian with a variance of a quarter of the weight, whatever the rate of
/// failures. This is Robbins' normal mixture boundary for such a sum.
fn boundary(weight: f64) -> f64 {
    let variance = weight / 4.0 + 1.0;
    (variance * (variance / FALSE_ALARMS.powi(2)).ln()).sqrt()
}
