//! Adds to pushed metrics what Prometheus adds to scraped ones.

use std::collections::HashSet;

use crate::{
    family::{Family, Point, Value},
    labels::Labels,
    series::{Key, StartTime},
    table::{Emitter, Kind, Metric},
};

const UP: Metric = Metric {
    name: "up",
    kind: Kind::Gauge,
    emitter: Emitter::Both,
    unit: "",
    labels: &["via"],
    buckets: &[],
    help: "Always 1; it ends when the process no longer pushes",
};

/// The gauges of the last export.
#[derive(Clone, Debug, Default)]
pub(super) struct Target(HashSet<Key>);

impl Target {
    /// Adds `up`, and ends each gauge that is gone with NaN. Otherwise it would hold for five more minutes, and the
    /// cluster of a former leader would count beside that of the new one.
    pub(super) fn complete(&mut self, families: &mut Vec<Family>) {
        let before = std::mem::take(&mut self.0);
        for family in families.iter_mut().filter(|family| family.metric.kind == Kind::Gauge) {
            let name = family.metric.name;
            self.0.extend(family.iter().map(|point| (name, point.labels.clone())));
            let gone = before.iter().filter(|key| key.0 == name && !self.0.contains(key));
            family.points.extend(gone.map(|(_, labels)| gauge(labels.clone(), f64::NAN)));
        }
        families.push(Family::new(&UP, vec![gauge(Labels::from_iter([("via", "otlp")]), 1.0)]));
    }
}

fn gauge(labels: Labels, value: f64) -> Point {
    Point { labels, value: Value::Number(value), start: StartTime::UNKNOWN }
}
