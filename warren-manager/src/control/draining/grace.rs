//! How long a container keeps running after the nodes have stopped sending it connections.

use std::time::Duration;

use tokio::time::Instant;
use warren_proto::v1;

use super::occupancy::Occupancy;
use crate::{
    agents::directory::{DNS_TTL, has_cached_addresses},
    state::{Container, Desired, State, duration},
};

/// Time for what the kernel cannot follow: datagrams, multiplexed requests, and the rest of a response.
pub(super) const IN_FLIGHT: Duration = Duration::from_secs(1);
/// The longest wait for a request.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The same while no other container serves, so that all new clients wait too.
const MAX_WAIT_OF_LAST: Duration = Duration::from_secs(10);
/// The longest wait for a node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time in which the last connection arrives at the container, and shows in a report.
const TRANSIT: Duration = Duration::from_millis(250);
/// The same in a cluster of one node, where it has no network to cross.
const LOCAL_TRANSIT: Duration = Duration::from_millis(20);

/// The rule by which a drain ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Grace {
    Fixed(Duration),
    /// It ends with the container's requests.
    UntilIdle {
        /// How long clients may still connect, because they remember its address.
        cached_for: Duration,
        /// The time after that from which a report has all connections, and the interval of reports.
        transit: Duration,
        /// Bounds of the wait after that.
        min: Duration,
        max: Duration,
    },
}

impl Grace {
    pub(super) fn of(state: &State, container: &Container) -> Self {
        let spec = state.service(&container.service).map(|service| &service.spec);
        if let Some(delay) = spec.and_then(|spec| spec.drain_delay) {
            return Self::Fixed(duration(&delay));
        }
        let is_on_host = container.revision.spec.network() == v1::NetworkMode::Host;
        if !is_on_host && container.status.addresses.is_empty() {
            return Self::Fixed(Duration::ZERO);
        }
        let ports = &container.revision.ports;
        let is_cached = has_cached_addresses(spec.map(|spec| spec.endpoint_mode()).unwrap_or_default(), ports);
        let cached_for = if is_cached { DNS_TTL } else { Duration::ZERO };
        let node = container.node.as_ref().and_then(|node| state.node(node));
        if !node.is_some_and(|node| node.description.probes.lifecycle) {
            return Self::Fixed(cached_for + IN_FLIGHT);
        }
        let has_udp = ports.iter().any(|port| port.protocol() == v1::Protocol::Udp);
        let is_relieved = state
            .containers_of(&container.service)
            .any(|other| other.desired == Desired::Running && other.status.serves());
        let do_clients_wait = spec.is_some_and(|spec| !spec.is_idle());
        let transit = if is_relieved || state.nodes().nth(1).is_some() { TRANSIT } else { LOCAL_TRANSIT };
        Self::UntilIdle {
            cached_for,
            transit,
            // Resolvers count a TTL in whole seconds. On the host, the node's own connections pass for health checks.
            min: if has_udp || is_cached || is_on_host { IN_FLIGHT } else { transit },
            max: match (is_relieved, do_clients_wait) {
                (true, _) => MAX_WAIT,
                (false, true) => MAX_WAIT_OF_LAST,
                (false, false) => IN_FLIGHT,
            },
        }
    }

    /// Returns the interval at which the container's node must report its requests; `None` if they do not matter.
    pub(super) fn report_interval(self) -> Option<Duration> {
        match self {
            Self::Fixed(_) => None,
            Self::UntilIdle { transit, .. } => Some(transit),
        }
    }

    /// Returns when the drain ends, by what is known now. `left` is when the last node had confirmed. `held_at`
    /// keeps the time of the last report with a request to wait for.
    pub(super) fn end(self, left: Instant, occupancy: Occupancy, held_at: &mut Option<Instant>) -> Option<Instant> {
        match self {
            Self::Fixed(delay) => left.checked_add(delay),
            Self::UntilIdle { cached_for, transit, min, max } => {
                let unreachable_at = left + cached_for;
                Some(unreachable_at + wait(unreachable_at, transit, occupancy, held_at).clamp(min, max))
            }
        }
    }
}

fn wait(unreachable_at: Instant, transit: Duration, occupancy: Occupancy, held_at: &mut Option<Instant>) -> Duration {
    let deadline = unreachable_at + IN_FLIGHT;
    match occupancy {
        Occupancy::Unknown => IN_FLIGHT,
        Occupancy::Reported { at, may_have_clients: false, .. } if at >= unreachable_at + transit => Duration::ZERO,
        // Later requests do not count: a busy pool of connections always has one in flight.
        Occupancy::Reported { at, oldest_request: Some(began), .. } if began <= deadline => {
            *held_at = Some(at).filter(|at| *at > deadline);
            MAX_WAIT
        }
        // The response has only begun.
        Occupancy::Reported { at, .. } if held_at.is_some_and(|held_at| at < held_at + IN_FLIGHT) => MAX_WAIT,
        Occupancy::Awaited if held_at.is_some() => MAX_WAIT,
        Occupancy::Reported { at, .. } if at >= deadline => IN_FLIGHT,
        Occupancy::Reported { .. } | Occupancy::Awaited => REPORT_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_from_the_first_second_or_before_holds_a_drain() {
        let left = Instant::now();
        let after = |millis| left + Duration::from_millis(millis);
        let mut held_at = None;
        let mut waits = |at, may_have_clients, began: Option<u64>| {
            wait(
                left,
                TRANSIT,
                Occupancy::Reported { at: after(at), may_have_clients, oldest_request: began.map(after) },
                &mut held_at,
            )
        };
        assert_eq!(waits(100, false, None), REPORT_TIMEOUT, "a connection may be on its way");
        assert_eq!(waits(300, false, None), Duration::ZERO);
        assert_eq!(waits(300, true, None), REPORT_TIMEOUT, "a request may still begin");
        assert_eq!(waits(1100, true, None), IN_FLIGHT);
        assert_eq!(waits(8000, true, Some(900)), MAX_WAIT);
        assert_eq!(waits(8200, true, None), MAX_WAIT, "the rest of the response");
        assert_eq!(waits(9000, true, Some(8990)), IN_FLIGHT);
    }
}
