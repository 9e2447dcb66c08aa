//! Exemplars: observations of a histogram, each with the trace that shows its cause.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use opentelemetry::trace::{SpanId, TraceId};
use warren_proto::v1;

/// An observation of a histogram, and the span whose duration it is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Exemplar {
    /// The observed value, in the metric's unit.
    pub value: f64,
    /// When it was observed.
    pub at: SystemTime,
    /// The trace.
    pub trace_id: TraceId,
    /// The span.
    pub span_id: SpanId,
}

impl Exemplar {
    /// Time of the observation since the Unix epoch.
    pub(crate) fn since_epoch(&self) -> Duration {
        self.at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    pub(crate) fn to_proto(self) -> v1::Exemplar {
        v1::Exemplar {
            value: self.value,
            unix_nanos: u64::try_from(self.since_epoch().as_nanos()).unwrap_or(u64::MAX),
            trace_id: self.trace_id.to_bytes().to_vec(),
            span_id: self.span_id.to_bytes().to_vec(),
        }
    }

    /// Returns `None` if an ID has the wrong length or the value is not a number.
    pub(crate) fn from_proto(exemplar: v1::Exemplar) -> Option<Self> {
        Some(Self {
            value: Some(exemplar.value).filter(|value| value.is_finite())?,
            at: SystemTime::UNIX_EPOCH + Duration::from_nanos(exemplar.unix_nanos),
            trace_id: TraceId::from_bytes(exemplar.trace_id.try_into().ok()?),
            span_id: SpanId::from_bytes(exemplar.span_id.try_into().ok()?),
        })
    }
}

/// The latest exemplars of a histogram, one for each power of two: the many fast observations do not replace the few
/// slow ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Exemplars(BTreeMap<i32, Exemplar>);

impl Exemplars {
    /// Adds an exemplar, which replaces an earlier one of the same magnitude.
    pub fn add(&mut self, exemplar: Exemplar) {
        self.0.insert(exemplar.value.log2().ceil() as i32, exemplar);
    }

    /// Returns all exemplars, the lowest value first.
    pub fn iter(&self) -> impl Iterator<Item = &Exemplar> {
        self.0.values()
    }

    /// Returns the latest exemplar of a bucket, which does not include its lower bound.
    pub(crate) fn of_bucket(&self, lower: f64, upper: f64) -> Option<&Exemplar> {
        let own = self.iter().filter(|exemplar| lower < exemplar.value && exemplar.value <= upper);
        own.max_by_key(|exemplar| exemplar.at)
    }

    /// Approximate memory use, in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        self.0.len() * size_of::<(i32, Exemplar)>()
    }
}

impl Extend<Exemplar> for Exemplars {
    fn extend<I: IntoIterator<Item = Exemplar>>(&mut self, exemplars: I) {
        exemplars.into_iter().for_each(|exemplar| self.add(exemplar));
    }
}

impl FromIterator<Exemplar> for Exemplars {
    fn from_iter<I: IntoIterator<Item = Exemplar>>(exemplars: I) -> Self {
        let mut all = Self::default();
        all.extend(exemplars);
        all
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns an exemplar, with its time in seconds since the Unix epoch.
    pub(crate) fn exemplar(value: f64, at: u64) -> Exemplar {
        Exemplar {
            value,
            at: SystemTime::UNIX_EPOCH + Duration::from_secs(at),
            trace_id: TraceId::from(0xa),
            span_id: SpanId::from(0xb),
        }
    }

    #[test]
    fn fast_observations_do_not_replace_slow_ones() {
        let mut exemplars = Exemplars::default();
        exemplars.add(exemplar(30.0, 1));
        for at in 2..100 {
            exemplars.add(exemplar(0.3, at));
        }
        let kept: Vec<_> = exemplars.iter().copied().collect();
        assert_eq!(kept, [exemplar(0.3, 99), exemplar(30.0, 1)]);
    }

    #[test]
    fn buckets_have_their_latest_exemplar() {
        let exemplars: Exemplars = [exemplar(0.1, 3), exemplar(0.5, 2), exemplar(1.5, 4)].into_iter().collect();
        assert_eq!(exemplars.of_bucket(f64::NEG_INFINITY, 0.5), Some(&exemplar(0.1, 3)));
        assert_eq!(exemplars.of_bucket(0.25, 0.5), Some(&exemplar(0.5, 2)));
        assert_eq!(exemplars.of_bucket(0.5, 1.0), None);
        assert_eq!(exemplars.of_bucket(1.0, f64::INFINITY), Some(&exemplar(1.5, 4)));
    }

    #[test]
    fn managers_get_exemplars_unchanged() {
        let known = exemplar(0.25, 7);
        assert_eq!(Exemplar::from_proto(known.to_proto()), Some(known));
        for invalid in [
            v1::Exemplar { trace_id: vec![1; 15], ..known.to_proto() },
            v1::Exemplar { span_id: Vec::new(), ..known.to_proto() },
            v1::Exemplar { value: f64::NAN, ..known.to_proto() },
        ] {
            assert_eq!(Exemplar::from_proto(invalid.clone()), None, "{invalid:?}");
        }
    }
}
