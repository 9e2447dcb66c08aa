//! Since when series count. Sources do not know it, so it is taken from the reading in which a series first appears.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;

use crate::{
    series::{Measurement, Series, StartTime},
    source::Source,
};

/// Time between searches for series that are gone.
const SWEEP: Duration = Duration::from_secs(60);
/// Number of those for which a missing series is remembered. One that could not be read comes back with its old count.
const MAX_SWEEPS: u8 = 5;

/// Keeps the start times of series whose counts outlive the process, by a hash of metric and labels.
pub trait StartStore: Send {
    /// Returns all entries.
    fn load(&self) -> Vec<(u64, StartTime)>;
    /// Sets an entry, if there is room.
    fn save(&mut self, series: u64, start: StartTime);
    /// Removes an entry.
    fn remove(&mut self, series: u64);
}

/// The start times of the series of one or more sources.
#[derive(Default)]
pub struct StartTimes {
    known: HashMap<u64, KnownSeries>,
    store: Option<Box<dyn StartStore>>,
    swept: Option<Instant>,
}

struct KnownSeries {
    start: StartTime,
    count: f64,
    /// Sweeps since it was last seen.
    sweeps: u8,
}

/// Gives start times to the series of a source.
pub struct Dated<S> {
    source: S,
    times: Arc<Mutex<StartTimes>>,
    /// When the last complete reading began.
    previous: Mutex<StartTime>,
}

// === impl StartTimes ===

impl StartTimes {
    /// Continues with the start times in a store.
    pub fn stored(store: impl StartStore + 'static) -> Self {
        let known =
            store.load().into_iter().map(|(series, start)| (series, KnownSeries { start, count: 0.0, sweeps: 0 }));
        Self { known: known.collect(), store: Some(Box::new(store)), swept: None }
    }

    /// Returns the start time of a series. It is `previous` if the series is new, or was reset.
    pub(crate) fn of(&mut self, series: u64, count: f64, previous: StartTime) -> StartTime {
        if let Some(known) = self.known.get_mut(&series).filter(|known| count >= known.count) {
            known.count = count;
            known.sweeps = 0;
            return known.start;
        }
        self.known.insert(series, KnownSeries { start: previous, count, sweeps: 0 });
        if let Some(store) = &mut self.store {
            store.save(series, previous);
        }
        previous
    }

    /// Counts sweeps rather than time, which also passes while the process is suspended.
    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|swept| now < swept + SWEEP) {
            return;
        }
        self.swept = Some(now);
        self.known.values_mut().for_each(|known| known.sweeps += 1);
        for (series, _) in self.known.extract_if(|_, known| known.sweeps > MAX_SWEEPS) {
            if let Some(store) = &mut self.store {
                store.remove(series);
            }
        }
    }
}

// === impl Dated ===

impl<S: Source> Dated<S> {
    /// `origin` is a time before which the source has counted nothing. Sources that share `times` must all be read
    /// every minute.
    pub fn new(source: S, origin: SystemTime, times: &Arc<Mutex<StartTimes>>) -> Self {
        Self { source, times: Arc::clone(times), previous: Mutex::new(origin.into()) }
    }
}

impl<S: Source> Source for Dated<S> {
    fn collect(&self) -> Vec<Series> {
        // Held throughout: readings that overtake each other would look like resets.
        let mut previous = self.previous.lock();
        let began = self.source.is_complete().then(StartTime::now);
        let mut all = self.source.collect();

        let mut times = self.times.lock();
        for series in &mut all {
            let count = match &series.value {
                Measurement::Counter(count) => *count,
                Measurement::Histogram(histogram) => histogram.count() as f64,
                Measurement::Gauge(_) => continue,
            };
            series.start = times.of(series.labels.series_id(series.metric), count, *previous);
        }
        times.sweep(Instant::now());
        *previous = began.unwrap_or(*previous);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_begins_again_when_it_falls_or_was_gone_for_long() {
        let mut times = StartTimes::default();
        let mut now = Instant::now();
        let readings = [(1, 5.0, 0), (2, 5.0, MAX_SWEEPS), (3, 2.0, 0), (4, 3.0, 1), (5, 3.0, MAX_SWEEPS + 1)];
        let starts = readings.map(|(at, count, sweeps)| {
            for _ in 0..sweeps {
                now += SWEEP * 100;
                times.sweep(now);
            }
            times.of(7, count, StartTime(at)).0
        });
        assert_eq!(starts, [1, 1, 3, 3, 5]);
    }
}
