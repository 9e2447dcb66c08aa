//! Series that are kept between scrapes.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    family::{Point, Points, Value, from_series},
    labels::Labels,
    series::{Exponential, Series},
};

/// The latest values of series, for example of an agent. Cheap to clone: a scrape shares them instead of copying them.
/// The series of a metric are only copied if one is inserted during a scrape.
#[derive(Clone, Debug, Default)]
pub struct SeriesSet {
    by_metric: BTreeMap<&'static str, Arc<Points>>,
    memory_size: usize,
}

impl SeriesSet {
    /// Adds or replaces a series, unless the set would then use more than about `limit` bytes. Returns whether it did.
    pub fn insert(&mut self, series: Series, limit: usize) -> bool {
        let (metric, point) = (series.metric, from_series(series));
        let known = self.by_metric.get_mut(metric).and_then(|points| Arc::make_mut(points).get_mut(&point.labels));
        let total = self.memory_size - known.as_deref().map_or(0, memory_size) + memory_size(&point);
        if total > limit {
            return false;
        }
        self.memory_size = total;
        match known {
            // The stored labels stay: they share their allocation with the map's key.
            Some(known) => {
                known.value = point.value;
                known.start = point.start;
            }
            None => drop(Arc::make_mut(self.by_metric.entry(metric).or_default()).insert(point.labels.clone(), point)),
        }
        true
    }

    /// Returns the approximate memory use, in bytes.
    #[must_use]
    pub fn memory_size(&self) -> usize {
        self.memory_size
    }

    /// Returns the labels and values of all counters and gauges.
    pub fn numbers(&self) -> impl Iterator<Item = (&Labels, f64)> {
        self.by_metric.values().flat_map(|points| points.values()).filter_map(|point| match point.value {
            Value::Number(value) => Some((&point.labels, value)),
            Value::Histogram(_) => None,
        })
    }

    pub(crate) fn into_metrics(self) -> impl Iterator<Item = (&'static str, Arc<Points>)> {
        self.by_metric.into_iter()
    }
}

/// Approximate memory use of a series, in bytes.
fn memory_size(point: &Point) -> usize {
    let of_histogram = |histogram: &Exponential| {
        size_of::<Exponential>() + size_of_val(histogram.buckets.as_slice()) + histogram.exemplars.memory_size()
    };
    size_of::<(Labels, Point)>() + point.labels.memory_size() + point.exponential().map_or(0, of_histogram)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{exposition::Format, family::assemble, series::Measurement};

    #[test]
    fn a_scrape_has_the_values_of_its_beginning() {
        const EXITS: &str = "warren_container_exits_total";
        let exits =
            |node: usize, count| Series::new(EXITS, &[("node", &format!("{node:03}"))], Measurement::Counter(count));
        // More than are encoded in one batch, and in several sets.
        let mut sets = [SeriesSet::default(), SeriesSet::default()];
        assert!((1..200).all(|node| sets[node / 100].insert(exits(node, 1.0), usize::MAX)));
        let shared = sets.iter().cloned().flat_map(SeriesSet::into_metrics);
        let families = assemble(Vec::new(), [exits(0, 1.0)], shared, |metric| metric.name == EXITS);
        assert!(sets[1].insert(exits(199, 2.0), usize::MAX));
        assert_eq!(sets[1].numbers().map(|(_, count)| count).sum::<f64>(), 101.0);

        let mut text = Vec::new();
        Format::Text.encode(&families, &mut text).expect("in memory");
        let samples: Vec<_> = str::from_utf8(&text).expect("text").lines().skip(2).collect();
        assert_eq!(samples, Vec::from_iter((0..200).map(|node| format!("{EXITS}{{node=\"{node:03}\"}} 1"))));
    }
}
