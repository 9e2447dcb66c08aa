//! Uptime checks: requests that neither wake a service nor keep it awake.
//!
//! A container counts every request that it gets, so the only check that keeps nothing awake is one that the ingress
//! answers. It does so while the service sleeps, and while there is nothing new to learn: the same check has passed, and
//! no other request has come since. All others are forwarded, so a service that is in use, or fails, is really checked.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use http::{Method, Request, header::USER_AGENT};
use parking_lot::{Mutex, MutexGuard};
use warren_proto::v1;

/// Maximum number of different checks that are remembered for a service. Further ones are forwarded.
const MAX_PASSED: usize = 64;
/// Time that a service needs to fall asleep once it has been idle for long enough, with a margin.
const FALLING_ASLEEP: Duration = Duration::from_secs(30);

/// Which requests of an ingress are checks.
#[derive(Debug, Default)]
pub(crate) struct UptimeChecks {
    paths: Vec<String>,
    /// In lower case.
    user_agents: Vec<String>,
}

/// What the ingress knows of a service that may sleep.
#[derive(Debug)]
pub(crate) struct Vigil {
    sleeps_well: bool,
    /// A check that has passed is forwarded again in the next period: clients that do not come through this ingress may
    /// keep the service awake. Periods begin at the same time on all nodes, so the service can fall asleep within each.
    period: Duration,
    passed: Arc<Passed>,
}

/// The checks that have passed since the last other request.
#[derive(Debug, Default)]
struct Passed {
    /// Spares other requests the lock.
    is_any: AtomicBool,
    /// Host and path of each, and the number of its period.
    checks: Mutex<HashSet<(String, u64)>>,
}

impl UptimeChecks {
    pub(crate) fn new(wire: &v1::UptimeChecks) -> Self {
        let user_agents = wire.user_agents.iter().map(|part| part.to_ascii_lowercase()).collect();
        Self { paths: wire.paths.clone(), user_agents }
    }

    /// Whether a request is a check. `path` is in normal form.
    pub(crate) fn include<B>(&self, request: &Request<B>, path: &str) -> bool {
        let is_of_monitor = || {
            let sent = request.headers().get(USER_AGENT).map(|value| value.as_bytes().to_ascii_lowercase());
            sent.is_some_and(|sent| self.user_agents.iter().any(|part| String::from_utf8_lossy(&sent).contains(part)))
        };
        matches!(*request.method(), Method::GET | Method::HEAD)
            && (self.paths.iter().any(|listed| listed == path) || is_of_monitor())
    }
}

impl Vigil {
    /// Returns `None` for a service that never sleeps. `before` is from the previous configuration.
    pub(crate) fn new(service: &v1::ServiceEntry, before: Option<&Self>) -> Option<Self> {
        let status = service.sleep.as_ref()?;
        let idle_after = status.idle_after.and_then(|it| Duration::try_from(it).ok()).unwrap_or_default();
        let is_served = service.serving().next().is_some();
        Some(Self {
            sleeps_well: status.sleeps_well,
            period: idle_after.saturating_mul(2).saturating_add(FALLING_ASLEEP),
            passed: before.filter(|_| is_served).map(|before| Arc::clone(&before.passed)).unwrap_or_default(),
        })
    }

    /// Whether the ingress answers a check, which is named by its host and path.
    pub(crate) fn answers(&self, check: &str) -> bool {
        self.sleeps_well || self.passed().contains(&(check.to_owned(), self.period_number()))
    }

    /// Notes that a container has answered a check without an error.
    pub(crate) fn note_pass(&self, check: &str) {
        let (mut passed, now) = (self.passed(), self.period_number());
        passed.retain(|(_, period)| *period == now);
        if passed.len() < MAX_PASSED {
            passed.insert((check.to_owned(), now));
            self.passed.is_any.store(true, Ordering::Relaxed);
        }
    }

    /// Notes a request that is no check.
    pub(crate) fn note_use(&self) {
        if self.passed.is_any.load(Ordering::Relaxed) {
            let mut passed = self.passed();
            passed.clear();
            self.passed.is_any.store(false, Ordering::Relaxed);
        }
    }

    fn passed(&self) -> MutexGuard<'_, HashSet<(String, u64)>> {
        self.passed.checks.lock()
    }

    fn period_number(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / self.period.as_secs()
    }
}
