//! Names from the engines' events. A container that is run with `--rm` may be gone before the agent lists it.

use std::{
    collections::VecDeque,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Workload;

/// Number of names that are kept.
const CAPACITY: usize = 2048;
/// Age of the oldest events that are requested, for containers that ran while no agent did.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// What the engines' events have told.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The workloads of the latest containers by id, oldest first.
    names: Mutex<VecDeque<(String, Workload)>>,
    /// Notified when a container may have another name, address or published port.
    pub(super) changed: Notify,
}

impl History {
    /// Returns the time of the oldest events that are of interest.
    pub(super) fn horizon() -> SystemTime {
        SystemTime::now() - MAX_AGE
    }

    pub(super) fn add(&self, id: String, workload: Workload) {
        let mut names = self.names.lock();
        names.retain(|(known, _)| *known != id);
        if names.len() == CAPACITY {
            names.pop_front();
        }
        names.push_back((id, workload));
    }

    pub(super) fn get(&self, id: &str) -> Option<Workload> {
        let names = self.names.lock();
        names.iter().rfind(|(known, _)| known == id).map(|(_, workload)| workload.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_name_gives_way() {
        let history = History::default();
        for id in (0..CAPACITY).chain([0, CAPACITY]) {
            history.add(id.to_string(), Workload::default());
        }
        assert_eq!([0, 1, 2, CAPACITY].map(|id| history.get(&id.to_string()).is_some()), [true, false, true, true]);
    }
}
