//! Ends the wait of this node's clients for a container that does not come (ADR 82).
//!
//! Each node has its own clock for that. So it works without a manager, and begins again after a boot.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::{Instant, sleep_until};
use warren_spec::CLIENT_WAIT;

use crate::directory::{Directory, Tables};

/// Since when each service that is expected has had no ready container, by id.
#[derive(Debug, Default)]
struct Absences(BTreeMap<String, Instant>);

/// Keeps the directory's overdue services up to date. Never ends.
pub(super) async fn watch(directory: Directory) {
    let mut tables = directory.tables();
    let mut absences = Absences::default();
    loop {
        let now = Instant::now();
        absences.follow(&tables.borrow_and_update(), now);
        directory.set_overdue(absences.overdue(now));

        let next_due = absences.0.values().map(|since| *since + CLIENT_WAIT).filter(|due| *due > now).min();
        tokio::select! {
            // It cannot fail: the directory has the sender.
            _ = tables.changed() => {}
            () = sleep_until(next_due.unwrap_or(now)), if next_due.is_some() => {}
        }
    }
}

impl Absences {
    fn follow(&mut self, tables: &Tables, now: Instant) {
        let expected = tables.services.values().filter(|service| service.is_expected);
        let absent = expected.filter(|service| !service.endpoints.iter().any(|endpoint| endpoint.healthy));
        self.0 = absent.map(|service| (service.id.clone(), *self.0.get(&service.id).unwrap_or(&now))).collect();
    }

    fn overdue(&self, now: Instant) -> BTreeSet<String> {
        self.0.iter().filter(|(_, since)| **since + CLIENT_WAIT <= now).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use warren_proto::v1;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_absence_is_awaited_for_a_minute_whatever_the_managers_repeat() {
        let directory = Directory::open(Path::new("/nonexistent"));
        tokio::spawn(watch(directory.clone()));
        let is_awaited_after = async |healthy: bool, seconds: u64| {
            let endpoints = vec![v1::Endpoint { healthy, ..Default::default() }];
            let service = v1::ServiceEntry { id: "1".to_owned(), is_expected: true, endpoints, ..Default::default() };
            directory.update(v1::NetworkUpdate { services: vec![service], ..Default::default() }, 1);
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            directory.tables().borrow().services["1"].is_awaited()
        };
        assert!(is_awaited_after(false, 59).await);
        assert!(!is_awaited_after(false, 2).await);
        assert!(!is_awaited_after(false, 1).await);
        assert!(!is_awaited_after(true, 1).await);
        assert!(is_awaited_after(false, 59).await);
    }
}
