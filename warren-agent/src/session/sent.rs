//! The telemetry that a manager has received in this session, so that only changes are sent.

use prost::Message as _;
use warren_proto::v1;
use warren_telemetry::{Labels, Series};

/// Maximum size of what is sent in one message, in bytes. Managers accept much more.
pub(super) const MAX_PART: usize = 1 << 20;

/// The series that a manager has received in one session, in the order of their keys.
#[derive(Debug, Default)]
pub(super) struct SentTelemetry(Option<Vec<Series>>);

impl SentTelemetry {
    /// Returns the next snapshot. It has only the series that have changed, or all of them: at first, and when a series has
    /// disappeared.
    ///
    /// A snapshot that is too large for one message is split. All parts but the first are incremental.
    pub(super) fn next(&mut self, mut now: Vec<Series>) -> Vec<v1::TelemetrySnapshot> {
        // Of several with one key, the last counts.
        now.reverse();
        now.sort_by(|one, other| key(one).cmp(&key(other)));
        now.dedup_by(|one, other| key(one) == key(other));

        let changed = self.0.take().and_then(|before| changes(&before, &now));
        let begin = |incremental| v1::TelemetrySnapshot { incremental, ..Default::default() };
        let mut parts = vec![begin(changed.is_some())];
        let mut bytes = 0;
        for series in changed.as_ref().unwrap_or(&now).iter().map(Series::to_proto) {
            let length = series.encoded_len();
            if bytes > 0 && bytes + length > MAX_PART {
                parts.push(begin(true));
                bytes = 0;
            }
            bytes += length;
            if let Some(part) = parts.last_mut() {
                part.series.push(series);
            }
        }
        self.0 = Some(now);
        parts
    }
}

fn key(series: &Series) -> (&str, &Labels) {
    (series.metric, &series.labels)
}

/// Returns the series that are new or have changed, unless one has disappeared.
fn changes(before: &[Series], now: &[Series]) -> Option<Vec<Series>> {
    let mut before = before.iter().peekable();
    let changed = now.iter().filter(|series| before.next_if(|known| key(known) == key(series)) != Some(series));
    let changed = changed.cloned().collect();
    before.next().is_none().then_some(changed)
}

#[cfg(test)]
mod tests {
    use warren_telemetry::Measurement;

    use super::*;

    fn series(program: &str, count: f64) -> Series {
        Series::new("warren_probe_runs_total", &[("program", program)], Measurement::Counter(count))
    }

    #[test]
    fn large_telemetry_is_split_into_several_messages() {
        let long = "x".repeat(1000);
        let many = || (0..5000).map(|i| series(&format!("{long}{i}"), 1.0)).collect::<Vec<_>>();
        let parts = SentTelemetry::default().next(many());
        assert!(parts.len() > 4 && parts.iter().all(|part| part.encoded_len() < 2 * MAX_PART), "{}", parts.len());
        assert_eq!(parts.iter().map(|part| part.series.len()).sum::<usize>(), 5000);
        assert!(!parts[0].incremental && parts[1..].iter().all(|part| part.incremental));
    }

    #[test]
    fn unchanged_series_are_not_sent_again() {
        let mut tracker = SentTelemetry::default();
        let mut next = |series: Vec<Series>| {
            let [snapshot] = tracker.next(series).try_into().expect("one part");
            let mut programs: Vec<_> =
                snapshot.series.into_iter().map(|series| series.labels["program"].clone()).collect();
            programs.sort();
            (programs.concat(), snapshot.incremental)
        };
        let all = || (String::from("ab"), false);
        assert_eq!(next(vec![series("a", 1.0), series("b", 1.0)]), all(), "at first");
        assert_eq!(next(vec![series("a", 1.0), series("b", 1.0)]), (String::new(), true));
        assert_eq!(next(vec![series("a", 1.0), series("b", 2.0)]), ("b".to_owned(), true));
        let twice = vec![series("b", 7.0), series("a", 1.0), series("b", 2.0)];
        assert_eq!(next(twice), (String::new(), true), "the last counts");
        assert_eq!(next(vec![series("c", 0.0), series("a", 1.0), series("b", 2.0)]), ("c".to_owned(), true));
        assert_eq!(next(vec![series("a", 1.0), series("b", 2.0)]), all(), "one is gone");
        assert_eq!(next(vec![series("d", 1.0), series("b", 2.0)]), ("bd".to_owned(), false), "one for another");
    }
}
