//! Turns a node's cumulative series into increases.
//!
//! Where it is unclear when something was counted, it is left out: old counts never look recent.

use std::{collections::BTreeMap, time::Duration};

use warren_telemetry::{Key, Labels, Measurement, Series};

use crate::{Cumulative as _, Distribution, Fall, topic::is_of_ingress};

/// How long a missing series is remembered at least. One that could not be read comes back with its old counts.
const MAX_ABSENCE: Duration = Duration::from_secs(300);
/// Approximate bytes of a node's series beyond which the missing ones are forgotten early.
const MAX_MISSING_SIZE: usize = 32 << 20;

/// The latest values of a node's series, other than zero. Times are since any fixed moment.
#[derive(Debug, Default)]
pub struct Baselines(BTreeMap<Key, Baseline>);

/// What a series has grown by.
#[derive(Clone, Debug, PartialEq)]
pub struct Increase {
    /// Those of the series. All its increases share their memory.
    pub labels: Labels,
    /// The increase of a counter, or the number of observations. Above zero.
    pub amount: f64,
    /// The observations of a histogram.
    pub durations: Distribution,
}

#[derive(Debug)]
struct Baseline {
    value: Measurement,
    missing_since: Option<Duration>,
}

impl Baselines {
    /// Returns what a series has grown by since it was last recorded, if anything. A new series counts only if the
    /// previous reading `was_complete`: otherwise it may not have begun at zero.
    #[must_use]
    pub fn increase(&self, series: &Series, was_complete: bool, now: Duration) -> Option<Increase> {
        let Some(((_, labels), before)) = self.0.get_key_value(&(series.metric, series.labels.clone())) else {
            return Increase::from_zero(series).filter(|_| was_complete);
        };
        let has_returned = before.missing_since.is_some_and(|since| since < now);
        let fall = if is_of_ingress(series.metric) || has_returned { Fall::Reset } else { Fall::LostPart };
        match (&before.value, &series.value) {
            (Measurement::Counter(before), Measurement::Counter(count)) => {
                Increase::counted(labels, count.since(before, fall))
            }
            (Measurement::Histogram(before), Measurement::Histogram(histogram)) if before != histogram => {
                let before = Distribution::from(before.as_ref());
                Increase::observed(labels, Distribution::from(histogram.as_ref()).since(&before, fall))
            }
            _ => None,
        }
    }

    /// Takes all series for missing until they are recorded again. Call it before recording a whole reading.
    pub fn begin_reading(&mut self, now: Duration) {
        let mut size = 0;
        self.0.retain(|(_, labels), baseline| {
            let Some(since) = baseline.missing_since else {
                baseline.missing_since = Some(now);
                return true;
            };
            size += size_of::<(Key, Baseline)>() + labels.iter().map(|(_, value)| value.len()).sum::<usize>();
            if let Measurement::Histogram(histogram) = &baseline.value {
                size += size_of_val(histogram.buckets.as_slice());
            }
            now.saturating_sub(since) < MAX_ABSENCE && size <= MAX_MISSING_SIZE
        });
    }

    /// Sets the value from which the next increase of a series is counted.
    pub fn record(&mut self, series: Series) {
        let (key, value) = series.into_entry();
        if value == Measurement::Counter(0.0) {
            self.0.remove(&key);
        } else {
            self.0.insert(key, Baseline { value, missing_since: None });
        }
    }

    /// Notes that the node's probes count from zero again. The ingress is a process of its own, and counts on.
    pub fn reset_probes(&mut self) {
        self.0.retain(|(metric, _), _| is_of_ingress(metric));
    }

    /// Returns all series, also the missing ones.
    pub fn series(&self) -> impl Iterator<Item = Series> {
        self.0.iter().map(|(key, baseline)| Series::of_entry((key, &baseline.value)))
    }

    /// Returns the labels of a metric's series that are neither zero nor missing.
    pub fn present(&self, metric: &'static str) -> impl Iterator<Item = &Labels> {
        let all = self.0.range((metric, Labels::default())..).take_while(move |((own, _), _)| *own == metric);
        all.filter(|(_, baseline)| baseline.missing_since.is_none()).map(|((_, labels), _)| labels)
    }
}

impl Increase {
    fn from_zero(series: &Series) -> Option<Self> {
        match &series.value {
            Measurement::Counter(count) => Self::counted(&series.labels, *count),
            Measurement::Histogram(histogram) => Self::observed(&series.labels, histogram.as_ref().into()),
            Measurement::Gauge(_) => None,
        }
    }

    fn counted(labels: &Labels, amount: f64) -> Option<Self> {
        (amount > 0.0).then(|| Self { labels: labels.clone(), amount, durations: Distribution::EMPTY })
    }

    fn observed(labels: &Labels, durations: Distribution) -> Option<Self> {
        Self::counted(labels, durations.count() as f64).map(|increase| Self { durations, ..increase })
    }
}
