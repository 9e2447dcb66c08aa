//! Requests and connections that wait: because their ingress is paused, or for a container that is on its way (ADR 82).
//!
//! Either way they look again at each new configuration, and go on as soon as one lets them.

use std::{
    fmt,
    hash::Hash,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::futures::Notified, time::sleep_until};
use warren_connections::{Connections, Permit};

use crate::{
    config::{Affinity, Config, Current, Prospect, Target},
    endpoint::{Endpoint, Load},
    policy::Selection,
};

/// Maximum number of requests that wait for either reason; the same number as the limit of connections for HTTP. That limit
/// alone is not enough, because an HTTP/2 connection can have hundreds of requests.
const MAX_WAITING: usize = 16_384;
/// Maximum number of paused requests of one client. Each HTTP/2 connection can meanwhile fill 1 MiB of memory with
/// their bodies.
const MAX_PER_CLIENT: usize = 256;
/// Maximum number of requests and connections that wait for one service.
const MAX_PER_SERVICE: usize = 1024;

/// Time within which the end of a container is in the configuration of all nodes.
const END_IS_KNOWN: Duration = Duration::from_secs(2);
/// Interval at which a waiting client tells the node that a service must be woken.
const KNOCK_INTERVAL: Duration = Duration::from_secs(1);

const PAUSED: &str = "the service is paused for maintenance";
const TOO_MANY: &str = "the service is paused for maintenance, and too many requests wait";

/// All who wait.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// By client.
    paused: Connections<IpAddr>,
    /// By service.
    for_containers: Connections<String>,
}

/// A client for which a target has no endpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter<'a> {
    pub(crate) target: &'a Target,
    pub(crate) selection: Selection,
    pub(crate) affinity: Affinity<'a>,
    /// The endpoints that have failed it.
    pub(crate) tried: &'a [SocketAddr],
    /// When it stops waiting.
    pub(crate) end: Instant,
}

/// An endpoint of the current configuration, at which a request is counted.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) target: Arc<Target>,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) load: Load,
}

/// Why a client gets no container.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unserved {
    /// The service's containers have failed it, or have no room for it.
    Unreachable,
    /// None is on its way, for this reason.
    Refused(String),
    /// It has waited for as long as it may.
    Late,
    /// Too many others wait.
    Displaced,
    /// This process is being replaced and gets no more configurations, so it would wait in vain.
    Superseded,
}

// === impl Waiting ===

impl Default for Waiting {
    fn default() -> Self {
        Self {
            paused: Connections::new(MAX_WAITING, MAX_PER_CLIENT),
            for_containers: Connections::new(MAX_WAITING, MAX_PER_SERVICE),
        }
    }
}

impl Waiting {
    /// Returns the number of paused requests.
    pub(crate) fn paused(&self) -> usize {
        self.paused.count()
    }

    /// Waits until the pause ends. `paused` returns the request's deadline, or `None` if it is no longer paused, and is
    /// called again after each change of the configuration.
    ///
    /// # Errors
    ///
    /// Why the request must be refused. If too many requests wait, the oldest one of the client that has the most is
    /// refused.
    pub(crate) async fn while_paused(
        &self,
        config: &Current,
        client: IpAddr,
        mut paused: impl FnMut(&Config) -> Option<Instant>,
    ) -> Result<(), &'static str> {
        let mut permit = None;
        loop {
            // Before the configuration is read, so that no change is missed.
            let changed = config.changed();
            let Some(end) = paused(&config.get()) else { return Ok(()) };
            let permit = permit.get_or_insert_with(|| self.paused.enter(warren_connections::client(client)));
            match next_change(config, changed, permit, end).await {
                Ok(()) => {}
                Err(Unserved::Displaced) => return Err(TOO_MANY),
                Err(_) => return Err(PAUSED),
            }
        }
    }

    /// Returns an endpoint for a client, as soon as there is one. It waits only if that can be expected.
    ///
    /// # Errors
    ///
    /// Why there is none. If too many wait for a service, the oldest of them is refused.
    pub(crate) async fn for_container(&self, config: &Current, waiter: Waiter<'_>) -> Result<Found, Unserved> {
        let Waiter { target: wanted, selection, affinity, mut tried, end } = waiter;
        let (mut permit, mut was_awaited) = (None, false);
        loop {
            let changed = config.changed();
            let target = config.get().target_like(wanted).ok_or(Unserved::Unreachable)?;
            if let Some((endpoint, load)) = target.begin(selection, tried, affinity) {
                if was_awaited {
                    endpoint.expect_rush();
                }
                return Ok(Found { endpoint: Arc::clone(endpoint), load, target });
            }

            let now = Instant::now();
            let look_again_at = match &target.prospect {
                Prospect::Awaited => end,
                Prospect::Asleep(_) => now + KNOCK_INTERVAL,
                // Those who have waited exceed the limits of concurrent requests together, and take turns.
                _ if was_awaited && target.is_at_limit(selection) => now + jitter(),
                // Its last container may just have ended.
                Prospect::Served => {
                    let known_at = target.failing_since().map(|since| since + END_IS_KNOWN);
                    known_at.filter(|at| *at > now).ok_or(Unserved::Unreachable)?
                }
                Prospect::Refused(_) if target.is_at_limit(selection) => return Err(Unserved::Unreachable),
                Prospect::Refused(why) => return Err(Unserved::Refused(why.clone())),
            };
            if matches!(target.prospect, Prospect::Awaited | Prospect::Asleep(_)) {
                // The next container may have the address of the last.
                (was_awaited, tried) = (true, &[]);
            }
            target.wake().await;

            let permit = permit.get_or_insert_with(|| self.for_containers.enter(target.service.clone()));
            match next_change(config, changed, permit, look_again_at.min(end)).await {
                Err(Unserved::Late) if look_again_at < end => {}
                outcome => outcome?,
            }
        }
    }
}

/// Waits until the configuration has `changed`, at most until `end`.
async fn next_change<K: Clone + Eq + Hash>(
    config: &Current,
    changed: Notified<'_>,
    permit: &Permit<K>,
    end: Instant,
) -> Result<(), Unserved> {
    tokio::select! {
        biased;
        () = changed => Ok(()),
        () = permit.evicted() => Err(Unserved::Displaced),
        () = config.superseded.cancelled() => Err(Unserved::Superseded),
        () = sleep_until(end.into()) => Err(Unserved::Late),
    }
}

/// Returns the time until a request looks for room again. It is random, so that such requests do not all come at once.
pub(crate) fn jitter() -> Duration {
    Duration::from_millis(rand::random_range(10..100))
}

// === impl Unserved ===

impl fmt::Display for Unserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no container of the service can be reached")?;
        match self {
            Self::Unreachable | Self::Superseded => Ok(()),
            Self::Refused(why) if why.is_empty() => Ok(()),
            Self::Refused(why) => write!(f, ": {why}"),
            Self::Late => f.write_str(": no container has become ready in time"),
            Self::Displaced => f.write_str(": too many requests wait for one"),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream::FuturesUnordered};
    use tokio::time::timeout;
    use warren_proto::v1;

    use super::*;

    #[tokio::test]
    async fn a_client_with_too_many_waiting_requests_only_loses_its_own() {
        let (waiting, config) = (Waiting::default(), Current::default());
        let end = Instant::now() + Duration::from_secs(600);
        let wait = |client: [u8; 4]| {
            let waited = waiting.while_paused(&config, client.into(), move |_| Some(end));
            async move { (client, waited.await) }
        };
        let (quiet, greedy) = ([192, 0, 2, 1], [192, 0, 2, 2]);
        let clients = std::iter::once(quiet).chain(std::iter::repeat_n(greedy, MAX_PER_CLIENT + 1));
        let mut requests: FuturesUnordered<_> = clients.map(wait).collect();
        let refused = timeout(Duration::from_secs(60), requests.next()).await;
        assert_eq!(refused, Ok(Some((greedy, Err(TOO_MANY)))));
        assert_eq!(waiting.paused(), 1 + MAX_PER_CLIENT);
    }

    /// Returns a configuration whose only service is expected, and has a ready container or none.
    fn config(is_ready: bool) -> v1::IngressConfig {
        let wire = serde_json::json!({
            "ingresses": [{"spec": {"rules": [{"paths": [{"path": "/", "backend": {"serviceName": "web", "port": 80}}]}]}}],
            "services": [{"name": "web", "isExpected": true, "endpoints": [{"addresses": ["192.0.2.1"], "healthy": is_ready}]}],
        });
        serde_json::from_value(wire).expect("a configuration")
    }

    #[tokio::test]
    async fn those_who_wait_for_a_container_are_limited_and_take_turns_at_it() {
        let (waiting, current) = (Waiting::default(), Current::default());
        current.set(&config(false));
        let route = Arc::clone(current.get().route("", "/", &http::Request::new(())).expect("a route"));
        let waiter = Waiter {
            target: route.target(Affinity::default()).expect("a target"),
            selection: Selection { max_requests: 1, ..Selection::default() },
            affinity: Affinity::default(),
            tried: &[SocketAddr::from(([192, 0, 2, 1], 80))],
            end: Instant::now() + Duration::from_secs(60),
        };
        let mut all: FuturesUnordered<_> =
            (0..=MAX_PER_SERVICE).map(|_| waiting.for_container(&current, waiter)).collect();
        assert_eq!(all.next().await.and_then(Result::err), Some(Unserved::Displaced));

        current.set(&config(true));
        let first = all.next().await.expect("one").expect("a container");
        assert!(timeout(Duration::from_millis(300), all.next()).await.is_err(), "the container is at its limit");
        drop(first);
        assert!(all.next().await.expect("one").is_ok());
    }
}
