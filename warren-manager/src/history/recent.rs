//! The latest requests of each service, from which the leader tells within seconds that they fail.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::archive::Millis;
use crate::{ids::ServiceId, state::State};

/// The time over which requests are judged. It grows up to [`KEPT`] until it has [`MIN_FAILURES`] requests.
const WINDOW: Millis = 10_000;
const KEPT: Millis = 60_000;
/// How long an outage is remembered if no request shows whether it is over.
const UNRESOLVED: Millis = 3_600_000;
/// Reports within this time are added up.
const STEP: Millis = 1000;
const MIN_FAILURES: f64 = 3.0;
const MIN_SHARE: f64 = 0.05;

/// Where requests are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Vantage {
    Ingress,
    /// The kernel, at the service's containers.
    Containers,
}

/// A number of requests, and how many of them have failed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct RequestCounts {
    pub(crate) all: f64,
    pub(crate) failed: f64,
}

#[derive(Debug, Default)]
pub(super) struct RecentRequests {
    /// Counts with the time of their report, oldest first.
    steps: BTreeMap<(ServiceId, Vantage), VecDeque<(Millis, RequestCounts)>>,
    /// The last failure of each outage after which no request has succeeded.
    unresolved: BTreeMap<(ServiceId, Vantage), Millis>,
    /// Those of a former leader, with the time when this one took over.
    inherited: BTreeMap<ServiceId, Millis>,
}

impl RequestCounts {
    fn add(&mut self, other: Self) {
        self.all += other.all;
        self.failed += other.failed;
    }

    /// Returns the share that has failed. Failures may be reported before their requests.
    pub(crate) fn share(self) -> f64 {
        self.failed / self.all.max(self.failed)
    }
}

impl RecentRequests {
    /// Takes over the outages whose end no notifier has been told.
    pub(super) fn inherit(&mut self, state: &State, now: Millis) {
        let open = state.notifiers().flat_map(|notifier| notifier.ledger.open.values());
        let outages = open.filter(|told| told.problem.starts_with("requests_failing:"));
        let services = outages.filter_map(|told| state.service_named(told.stack.as_ref()?, &told.name));
        self.inherited = services.map(|service| (service.id.clone(), now)).collect();
    }

    pub(super) fn add(&mut self, service: &ServiceId, vantage: Vantage, counts: RequestCounts, now: Millis) {
        if counts.all > counts.failed {
            self.inherited.remove(service);
        }
        let steps = self.steps.entry((service.clone(), vantage)).or_default();
        match steps.back_mut() {
            Some((at, latest)) if now - *at < STEP => latest.add(counts),
            _ => steps.push_back((now, counts)),
        }
        while steps.pop_front_if(|(at, _)| now - *at > KEPT).is_some() {}
    }

    /// Returns the services whose requests fail now. The ingress's counts are preferred: they are the users'.
    pub(super) fn failing(&mut self, now: Millis) -> BTreeMap<ServiceId, (Vantage, RequestCounts)> {
        self.steps.retain(|_, steps| steps.back().is_some_and(|(at, _)| now - at <= KEPT));
        self.unresolved.retain(|_, at| now - *at <= UNRESOLVED);
        self.inherited.retain(|_, at| now - *at <= UNRESOLVED);
        let mut failing = BTreeMap::new();
        for (key @ (service, vantage), steps) in &self.steps {
            let judged = failures(steps, now);
            if let Some(counts) = judged {
                failing.entry(service.clone()).or_insert((*vantage, counts));
            }

            let Some((at, latest)) = steps.iter().rfind(|(_, counts)| *counts != RequestCounts::default()) else {
                continue;
            };
            if latest.all > latest.failed {
                self.unresolved.remove(key);
            } else if judged.is_some() || self.unresolved.contains_key(key) {
                self.unresolved.insert(key.clone(), *at);
            }
        }
        failing
    }

    /// Returns the services that were [failing](Self::failing) when their requests became too few to judge, with the
    /// time since the last one.
    pub(super) fn unresolved(&self, now: Millis) -> BTreeMap<ServiceId, Duration> {
        let own = self.unresolved.iter().map(|((service, _), at)| (service, at));
        self.inherited
            .iter()
            .chain(own)
            .map(|(service, at)| (service.clone(), Duration::from_millis(now - at)))
            .collect()
    }
}

/// If enough of the window has failed, adds it up without the good steps at its start, which would make a new outage look
/// partial.
fn failures(steps: &VecDeque<(Millis, RequestCounts)>, now: Millis) -> Option<RequestCounts> {
    let mut sum = RequestCounts::default();
    let mut judged = sum;
    for (at, counts) in steps.iter().rev() {
        let limit = if sum.all < MIN_FAILURES { KEPT } else { WINDOW };
        if now - at > limit {
            break;
        }
        sum.add(*counts);
        if counts.failed > 0.0 {
            judged = sum;
        }
    }
    (sum.failed >= MIN_FAILURES && sum.share() >= MIN_SHARE).then_some(judged)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the failing share after reports of (second, requests, failures).
    fn share(reports: &[(u64, u32, u32)], second: u64) -> Option<f64> {
        let mut recent = RecentRequests::default();
        for &(at, all, failed) in reports {
            recent.add(
                &"web".into(),
                Vantage::Ingress,
                RequestCounts { all: all.into(), failed: failed.into() },
                at * 1000,
            );
        }
        recent.failing(second * 1000).into_values().next().map(|(_, counts)| counts.share())
    }

    #[test]
    fn a_former_leaders_outage_ends_with_a_request_that_succeeds() {
        let mut recent = RecentRequests { inherited: [("web".into(), 0)].into(), ..Default::default() };
        for (failed, outages) in [(1.0, 1), (0.0, 0)] {
            recent.add(&"web".into(), Vantage::Ingress, RequestCounts { all: 1.0, failed }, 0);
            assert_eq!(recent.unresolved(0).len(), outages);
        }
    }

    #[test]
    fn an_outage_shows_at_once_and_ends_with_its_failures() {
        assert_eq!(share(&[(0, 90, 0), (2, 90, 0), (4, 20, 20)], 4), Some(1.0));
        assert_eq!(share(&[(4, 20, 20), (14, 3, 0)], 15), None);
        assert_eq!(share(&[(0, 1, 1), (20, 1, 1), (40, 1, 1)], 55), Some(1.0), "a quiet site");
        assert_eq!(share(&[(0, 20, 20)], 61), None);
        assert_eq!(share(&[(0, 2, 2)], 1), None);
        assert_eq!(share(&[(0, 1000, 0), (1, 50, 3)], 1), None);
    }

    #[test]
    fn an_outage_is_unresolved_until_a_request_succeeds() {
        let mut recent = RecentRequests::default();
        let mut is_unresolved_after = |second: u64, all: f64, failed: f64| {
            recent.add(&"web".into(), Vantage::Ingress, RequestCounts { all, failed }, second * 1000);
            recent.failing(second * 1000);
            !recent.unresolved(second * 1000).is_empty()
        };
        assert!(is_unresolved_after(0, 20.0, 20.0));
        assert!(is_unresolved_after(100, 0.0, 0.0));
        assert!(is_unresolved_after(200, 1.0, 1.0));
        assert!(!is_unresolved_after(300, 1.0, 0.0));
        assert!(!is_unresolved_after(400, 1.0, 1.0));
        assert!(is_unresolved_after(500, 3.0, 3.0));
        assert!(!is_unresolved_after(4200, 0.0, 0.0));
    }
}
