//! Lets each series begin at zero for each scraper and collector: `rate` and `increase` miss what a series has counted
//! before its first sample. See docs/adr/0065-series-begin-at-zero.md.

use std::collections::{HashMap, HashSet};

use crate::{family::Family, series::StartTime, table::Kind};

/// Milliseconds by which a new series may seem older than the last sample: its start is that of a reading before, it
/// takes time to reach the leader, and clocks differ.
const SLACK: u64 = 60_000;
/// A metric that every agent reports.
const WITNESS: &str = "warren_probes_absent";
/// Metrics that are needed even if they are zero: dashboards list workloads by the first, and subtract the second.
const ALWAYS: [&str; 2] = ["warren_container_start_duration_seconds", "warren_dns_search_misses_total"];

/// What a scraper or collector has got.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recipient {
    last: Option<StartTime>,
    /// The nodes that it got then. It may have the series of others from another leader.
    nodes: HashSet<String>,
    /// The series that it has, of those that are young enough to be taken for new.
    young: HashMap<u64, StartTime>,
    /// The series that it did not get, because they were zero.
    omitted: HashSet<u64>,
}

impl Recipient {
    /// Removes the series of workloads that have counted nothing, and sets those to zero that were removed the last
    /// time. The families must share no points.
    pub(crate) fn omit_zeros(&mut self, families: &mut [Family]) {
        let before = std::mem::take(&mut self.omitted);
        for Family { metric, points, .. } in families {
            if metric.kind == Kind::Gauge || !metric.labels.contains(&"service") || ALWAYS.contains(&metric.name) {
                continue;
            }
            points.retain_mut(|point| {
                let series = point.labels.series_id(metric.name);
                if point.is_zero() {
                    self.omitted.insert(series);
                    return false;
                }
                if before.contains(&series) {
                    point.set_zero(metric);
                }
                true
            });
        }
    }

    /// Sets the series to zero that have begun since the last call. Their counts follow with the next one.
    pub(crate) fn begin_at_zero(&mut self, families: &mut [Family], now: StartTime) {
        // A clock that was set back must not make old series young again.
        let last = self.last.replace(now.max(self.last.unwrap_or(now)));
        let horizon = StartTime(last.unwrap_or(now).0.saturating_sub(SLACK));
        self.young.retain(|_, start| *start > horizon);

        for family in families.iter_mut() {
            let metric = family.metric;
            for point in family.filter_mut(|point| point.start > horizon) {
                let is_new = self.young.insert(point.labels.series_id(metric.name), point.start).is_none();
                if is_new && last.is_some() && point.labels.get("node").is_none_or(|node| self.nodes.contains(node)) {
                    point.set_zero(metric);
                }
            }
        }
        let witnesses = families.iter().filter(|family| family.metric.name == WITNESS).flat_map(Family::iter);
        self.nodes = witnesses.filter_map(|point| point.labels.get("node")).map(str::to_owned).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Measurement, Series, SeriesSet,
        family::{Value, assemble},
    };

    const EXITS: &str = "warren_container_exits_total";

    /// Returns what a recipient gets of counters with the value 3. Each has a node, and a start in seconds.
    fn scrape(recipient: &mut Recipient, now: u64, counters: &[(&str, u64)]) -> Vec<f64> {
        let mut set = SeriesSet::default();
        for (node, start) in counters {
            let series =
                Series::new(EXITS, &[("node", node), ("service", &start.to_string())], Measurement::Counter(3.0));
            set.insert(Series { start: StartTime(start * 1000), ..series }, usize::MAX);
            set.insert(Series::new(WITNESS, &[("node", node)], Measurement::Gauge(0.0)), usize::MAX);
        }
        let mut families =
            assemble(Vec::new(), [], set.into_metrics(), |metric| [EXITS, WITNESS].contains(&metric.name));
        recipient.begin_at_zero(&mut families, StartTime(now * 1000));
        families[0].iter().map(|point| if let Value::Number(value) = point.value { value } else { f64::NAN }).collect()
    }

    #[test]
    fn a_new_series_is_zero_once() {
        let recipient = &mut Recipient::default();
        assert_eq!(scrape(recipient, 500, &[("a", 499)]), [3.0], "it may have this from the process before");
        assert_eq!(scrape(recipient, 800, &[("a", 499), ("a", 510)]), [3.0, 0.0]);
        assert_eq!(scrape(recipient, 815, &[("a", 499), ("a", 510)]), [3.0, 3.0]);
    }

    #[test]
    fn a_series_that_the_recipient_may_have_is_never_zero() {
        let recipient = &mut Recipient::default();
        scrape(recipient, 500, &[("a", 490), ("a", 499)]);
        scrape(recipient, 501, &[("a", 490)]);
        // An old one, one that was missing, and one of a node that another leader had.
        let counters = [("a", 100), ("a", 499), ("b", 501)];
        for now in [502, 900, 901, 450, 451] {
            assert_eq!(scrape(recipient, now, &counters), [3.0; 3], "{now}");
        }
    }
}
