//! Keeps the start times of series beside their counts, so that both outlive the agent.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use rustix::time::{ClockId, clock_gettime};
use warren_telemetry::{StartStore, StartTime, StartTimes};

use super::{
    Maps, describe,
    maps::read_meta,
    pinned::{Hash, pinned_maps},
};

pinned_maps! {
    pub(super) struct StartMaps {
        starts: Hash<u64, u64> = "SERIES_STARTS".copied(),
    }
}

// A series without an entry gets the origin of all counts from the next agent, so errors are ignored.
impl StartStore for StartMaps {
    fn load(&self) -> Vec<(u64, StartTime)> {
        self.starts.iter().flatten().map(|(series, start)| (series, StartTime(start))).collect()
    }

    fn save(&mut self, series: u64, start: StartTime) {
        let _ = self.starts.insert(series, start.0, 0);
    }

    fn remove(&mut self, series: u64) {
        let _ = self.starts.remove(&series);
    }
}

impl Maps {
    /// Returns the start times that earlier agents have found.
    #[must_use]
    pub fn start_times(&self) -> StartTimes {
        StartMaps::open(self.directory()).map(StartTimes::stored).unwrap_or_else(|error| {
            tracing::warn!(error = describe(&error), "the start times of series are not kept");
            StartTimes::default()
        })
    }

    /// Returns a time before which nothing was counted.
    #[must_use]
    pub fn origin(&self) -> SystemTime {
        first_pinned(self.directory()).unwrap_or_else(boot_time)
    }
}

/// Returns when maps were pinned, unless they have taken over the counts of others.
fn first_pinned(directory: &Path) -> Option<SystemTime> {
    read_meta(directory).ok().filter(|meta| meta.generation == 1)?;
    fs::metadata(directory.join("META")).ok()?.modified().ok()
}

/// Returns when the machine has booted.
#[must_use]
pub fn boot_time() -> SystemTime {
    SystemTime::now() - Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}
