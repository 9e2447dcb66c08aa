//! Counters with a series for each service or node.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;
use warren_telemetry::{Measurement, Series};

/// Counts by the qualified name of an object. Not an instrument of the SDK, which never removes a series, and merges all
/// further ones after 2000 names.
#[derive(Debug)]
pub(crate) struct PerObject {
    metric: &'static str,
    /// The label with the object's name.
    label: &'static str,
    /// Further labels, which all series have.
    constant: &'static [(&'static str, &'static str)],
    counts: Mutex<HashMap<String, u64>>,
}

impl PerObject {
    pub(super) fn new(
        metric: &'static str,
        label: &'static str,
        constant: &'static [(&'static str, &'static str)],
    ) -> Self {
        Self { metric, label, constant, counts: Mutex::default() }
    }

    pub(crate) fn add(&self, name: &str, count: u64) {
        *self.counts.lock().entry(name.to_owned()).or_default() += count;
    }

    /// Returns the series of the objects that exist, and forgets the others. The leader also exports those that are 0,
    /// because monitoring systems do not notice the increase of a counter that first appears with 1.
    pub(crate) fn series(&self, existing: &BTreeSet<&str>, is_leader: bool) -> Vec<Series> {
        let mut counts = self.counts.lock();
        counts.retain(|name, _| existing.contains(name.as_str()));
        let series = existing.iter().filter_map(|name| {
            let count = counts.get(*name).copied().or(is_leader.then_some(0))?;
            let labels = [self.constant, &[(self.label, *name)]].concat();
            Some(Series::new(self.metric, &labels, Measurement::Counter(count as f64)))
        });
        series.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_begin_at_zero_and_end_with_their_object() {
        let restarts = PerObject::new("warren_container_restarts_total", "service", &[]);
        let shown = |existing: &[&str], is_leader| {
            let series = restarts.series(&existing.iter().copied().collect(), is_leader);
            Vec::from_iter(
                series.iter().map(|it| format!("{} {:?}", it.labels.get("service").expect("a name"), it.value)),
            )
        };
        restarts.add("web", 2);
        restarts.add("web", 1);
        assert_eq!(shown(&["db", "web"], true), ["db Counter(0.0)", "web Counter(3.0)"]);
        assert_eq!(shown(&["db", "web"], false), ["web Counter(3.0)"]);
        assert_eq!(shown(&["db"], true), ["db Counter(0.0)"]);
        assert_eq!(shown(&["web"], true), ["web Counter(0.0)"], "another service with the same name");
    }
}
