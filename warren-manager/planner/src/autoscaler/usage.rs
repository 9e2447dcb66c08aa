//! Which containers' figures make up the load of a service.
//!
//! Those that are ready count, and those that have been ready and now fail their health check. Overload is a common cause
//! of that, and the load that has caused it is still there when the container is not.

use std::{collections::BTreeMap, time::Duration};

use warren_manager_state::ids::ContainerId;
use warren_proto::v1;

use super::{ServiceRound, demand::Usage};

/// Time from a container's readiness in which its CPU is ignored: it goes to filling caches and compiling.
pub(super) const WARM_UP: Duration = Duration::from_secs(10);

/// The containers that have been ready.
#[derive(Debug, Default)]
pub(super) struct Served(BTreeMap<ContainerId, LastLoad>);

#[derive(Clone, Copy, Debug, Default)]
struct LastLoad {
    /// The uptime at which its CPU was last reported.
    at: Duration,
    cpu_millis: f64,
    /// While it was ready. It gets none afterwards.
    requests_per_second: Option<f64>,
}

impl ServiceRound<'_> {
    pub(super) fn usage(&self, served: &mut Served) -> Usage {
        let earlier = std::mem::take(&mut served.0);
        let mut usage = Usage::default();
        for container in self.containers() {
            let serves = container.is_live() && container.status.serves();
            let Some(mut last) = earlier.get(&container.id).copied().or(serves.then(LastLoad::default)) else {
                continue;
            };
            let report = self.load_of(container);
            if let Some((at, load)) = report {
                let requests_per_second = if serves { load.requests_per_second } else { last.requests_per_second };
                last = LastLoad { at, cpu_millis: load.cpu_millis, requests_per_second };
            }
            served.0.insert(container.id.clone(), last);

            // Once it has ended, it stands in for its successor while that warms up.
            let is_recent = self.observed.uptime.saturating_sub(last.at) <= WARM_UP;
            if serves {
                let is_warm = self.observed.now.since(container.status.serves_since()) >= WARM_UP;
                usage.cpu_millis.add(report.map(|(_, load)| if is_warm { load.cpu_millis } else { 0.0 }));
                usage.requests.add(report.and_then(|(_, load)| load.requests_per_second));
            } else if container.status.health == v1::Health::Unhealthy && is_recent {
                usage.cpu_millis.add(Some(last.cpu_millis));
                usage.requests.add(last.requests_per_second);
            }
        }
        usage
    }
}
