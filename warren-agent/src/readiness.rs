//! Readiness of containers for requests. A container is ready when it listens on all TCP ports that its service
//! declares and, if it has a health check, is healthy. Its listeners also determine whether it receives IPv4 and IPv6
//! requests.
//!
//! The probes report when listeners change. The listeners themselves are read from the socket tables of the container's
//! network namespace. That also covers sockets that are older than the probes, and nodes without probes.

mod settling;
mod start;

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::Notify;
use warren_proto::v1::{self, ReadinessCondition};

use self::settling::Settling;
pub(crate) use self::start::{Expectation, Start};
use crate::{
    cgroup,
    network::{Listener, listeners},
};

/// Default time that a container may run without listening, after its start.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Interval between checks without a reported change, on nodes with probes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
/// Intervals between checks on nodes without probes: until the container is ready, and afterwards.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const READY_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delays of the checks after a reported change. The probe sees a socket just before it listens, and does not report a
/// second change within 50 ms.
const RECHECK_DELAYS: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(100)];

/// The conditions for a container to be ready.
#[derive(Clone, Debug)]
pub(crate) struct Criteria {
    ports: Vec<u16>,
    listens: bool,
    is_healthy: bool,
    /// Set until a container with the condition `Settled` and no health check has been ready once.
    settling: Option<Settling>,
    /// Whether it becomes ready without listening on any of its declared ports, which is then worth a message.
    reports_silence: bool,
    timeout: Duration,
    /// The service's `ready_timeout`.
    stated_timeout: Option<Duration>,
    /// Whether the timeout also applies to the first success of the health check.
    must_pass: bool,
    /// Whether a sysctl takes its IPv6 address away, although it can still listen on `::`.
    disables_ipv6: bool,
    /// Whether the service has UDP ports. Its TCP listeners then do not determine its address families.
    has_udp: bool,
}

impl Criteria {
    /// Reads the conditions from a service's spec.
    pub(crate) fn new(spec: &v1::ContainerSpec, tcp_ports: &[u32]) -> Self {
        let ports: Vec<_> = tcp_ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect();
        let condition = spec.readiness();
        let is_asked = |only| matches!(condition, ReadinessCondition::Unspecified) || condition == only;
        let duration = |wire: Option<pbjson_types::Duration>| wire.and_then(|wire| Duration::try_from(wire).ok());
        let start_period = spec.health_check.as_ref().and_then(|check| duration(check.start_period));
        // 0 means the default: no container could meet a timeout of 0.
        let timeout = duration(spec.ready_timeout).filter(|it| !it.is_zero());
        let (check, settles) = (spec.health_check.as_ref(), condition == ReadinessCondition::Settled);
        Self {
            listens: !ports.is_empty() && is_asked(ReadinessCondition::Listening),
            is_healthy: check.is_some() && (settles || is_asked(ReadinessCondition::Health)),
            settling: (settles && check.is_none()).then_some(Settling { timeout }),
            reports_silence: settles && !ports.is_empty(),
            timeout: timeout.unwrap_or(TIMEOUT).max(start_period.unwrap_or_default()),
            stated_timeout: timeout,
            must_pass: check.is_some_and(|check| !check.keep_unhealthy) && is_asked(ReadinessCondition::Health),
            disables_ipv6: spec.sysctls.get("net.ipv6.conf.all.disable_ipv6").is_some_and(|value| value != "0"),
            has_udp: false,
            ports,
        }
    }

    /// The conditions for a container whose service also has UDP ports.
    pub(crate) fn with_udp(self) -> Self {
        Self { has_udp: true, ..self }
    }

    /// Returns the ports on which the container must listen to be ready.
    pub(crate) fn ports(&self) -> &[u16] {
        if self.needs_listeners() { &self.ports } else { &[] }
    }

    fn needs_listeners(&self) -> bool {
        self.listens || self.settling.is_some()
    }

    /// Whether the container is ready as soon as it runs.
    pub(crate) fn is_immediate(&self) -> bool {
        !self.needs_listeners() && !self.is_healthy
    }

    /// Returns how much longer a container that has been `up` so long is settling, and ends that for good if it is not.
    fn settle(&mut self, found: &BTreeSet<Listener>, up: Duration) -> Option<Duration> {
        let left = self.settling?.time_left(&self.ports, &open_ports(found), up);
        self.settling.take_if(|_| left.is_none());
        left
    }

    /// Returns the readiness of a container with these listeners and addresses. `addresses` is empty for one that uses
    /// the node's network.
    fn assess(&self, found: &BTreeSet<Listener>, addresses: &[IpAddr], health: v1::Health) -> v1::Readiness {
        if self.settling.is_some() {
            return v1::Readiness { message: self.what_is_missing(found), ..Default::default() };
        }
        let mut ready = v1::Readiness { ipv4: true, ipv6: !self.disables_ipv6, ..Default::default() };
        let answer = |ports: &[u16], is_v4: bool| {
            (is_v4 || !self.disables_ipv6)
                && ports.iter().all(|port| found.iter().any(|it| it.port == *port && it.answers(is_v4)))
        };
        if self.listens {
            let has = |is_v4: bool| addresses.is_empty() || addresses.iter().any(|address| address.is_ipv4() == is_v4);
            let listens = |is_v4| answer(&self.ports, is_v4);
            (ready.ipv4, ready.ipv6) = (has(true) && listens(true), has(false) && listens(false));
            if !ready.ipv4 && !ready.ipv6 {
                ready.message = self.what_is_missing(found);
                return ready;
            }
        } else if !self.has_udp || !self.ports.is_empty() {
            // A server on IPv4 alone gets no IPv6 clients, even if its ports are not declared.
            let mut ports = open_ports(found);
            // A port that is not declared must not cut a declared one off from IPv4.
            if !answer(&ports, true) && ports.iter().any(|port| self.ports.contains(port)) {
                ports.retain(|port| self.ports.contains(port));
            }
            let families = (answer(&ports, true), answer(&ports, false));
            if families != (false, false) {
                (ready.ipv4, ready.ipv6) = families;
            }
        }
        if self.is_healthy && health != v1::Health::Healthy {
            return v1::Readiness::default();
        }
        ready
    }

    /// Explains why a container with these listeners is not ready.
    fn what_is_missing(&self, found: &BTreeSet<Listener>) -> String {
        if self.ports.is_empty() {
            return "not listening on any port".to_owned();
        }
        let open = open_ports(found);
        let Some(port) = self.ports.iter().find(|port| !open.contains(port)) else {
            // If all ports answer over IPv6 and the container is still not ready, it has no IPv6 address.
            let answers = |port: &u16| found.iter().any(|it| it.port == *port && it.answers(false));
            let why = if self.ports.iter().all(answers) {
                "a declared port listens only on IPv6, but the container has no IPv6 address"
            } else {
                "some declared ports listen only on IPv4, others only on IPv6"
            };
            return why.to_owned();
        };
        if let Some(local) = found.iter().find(|it| it.port == *port) {
            return format!(
                "listens on {} only (not on 0.0.0.0 or ::)",
                std::net::SocketAddr::new(local.address, *port)
            );
        }
        let others: BTreeSet<_> = found
            .iter()
            .filter(|it| !self.ports.contains(&it.port) && !it.address.is_loopback())
            .map(|it| it.port)
            .collect();
        match others.first() {
            Some(other) => format!("not listening on {port}/tcp, but on {other}/tcp, which is not declared"),
            None => format!("not listening on {port}/tcp"),
        }
    }
}

/// Returns the ports that can be reached from outside the container.
fn open_ports(found: &BTreeSet<Listener>) -> Vec<u16> {
    found.iter().filter(|it| it.answers(true) || it.answers(false)).map(|it| it.port).collect()
}

/// A container whose readiness is watched.
#[derive(Clone, Debug)]
pub(crate) struct WatchedContainer {
    /// PID of its first process.
    pub(crate) process: u32,
    /// Whether it uses the node's network.
    pub(crate) is_host: bool,
    /// Its own addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The conditions for it to be ready.
    pub(crate) wanted: Criteria,
    /// How far it has got with its start.
    pub(crate) start: Start,
    /// How long it has run when the watch begins.
    pub(crate) age: Duration,
    /// Whether it was ready before the agent's restart.
    pub(crate) was_ready: bool,
    /// Whether probes report changes of its listeners.
    pub(crate) is_probed: bool,
}

impl WatchedContainer {
    /// Watches the container's readiness and its start, and calls `report` after each look. `health` returns the
    /// latest result of the container's health check. `hint` is notified when that or the container's listeners have
    /// changed.
    ///
    /// Returns only if the container has not been listening, or not passed a health check, for longer than its timeout,
    /// with the reason.
    pub(crate) async fn watch(
        mut self,
        hint: Arc<Notify>,
        health: impl Fn() -> v1::Health,
        expectation: impl Fn() -> Expectation,
        mut report: impl FnMut(v1::Readiness, &v1::Startup),
    ) -> String {
        if self.was_ready {
            self.wanted.settling = None;
            self.start.end();
        }
        let began = Instant::now();
        let mut silent_since = began;
        let mut checks = RECHECK_DELAYS.len();
        loop {
            let Some(mut found) = self.read_listeners(began.elapsed()).await else {
                // The listeners cannot be read, for example for lack of memory: keep the last state.
                tokio::time::sleep(READY_POLL_INTERVAL).await;
                continue;
            };
            let expected = expectation();
            let proves_in = self.start.note_ports(&expected, &found, began.elapsed());
            let starts_within = self.start.advance(&expected, &found, health(), self.age + began.elapsed());
            if self.ignores_listeners() {
                // They were read only for the start.
                found.clear();
            }

            if self.start.has_caught_up(&expected) {
                self.wanted.settling = None;
            }
            let settles_in = self.wanted.settle(&found, began.elapsed());
            let mut readiness = self.wanted.assess(&found, &self.addresses, health());
            let is_unproven = self.wanted.must_pass && health() == v1::Health::Starting;
            let missing = match readiness.message.as_str() {
                "" if is_unproven => "has not passed a health check",
                missing => missing,
            };
            // The default timeout begins when the start is over. A stated one includes the start, and limits it.
            let is_excused = starts_within.is_some() && self.wanted.stated_timeout.is_none();
            if missing.is_empty() || settles_in.is_some() || is_excused {
                silent_since = Instant::now();
            } else if silent_since.elapsed() >= self.wanted.timeout {
                return format!("{missing} after {} s", self.wanted.timeout.as_secs());
            }

            if (readiness.ipv4 || readiness.ipv6) && !self.start.admit(&expected) {
                readiness = v1::Readiness { message: self.wanted.what_is_missing(&found), ..Default::default() };
            }
            let is_ready = readiness.ipv4 || readiness.ipv6;
            if is_ready
                && self.wanted.reports_silence
                && !open_ports(&found).iter().any(|port| self.wanted.ports.contains(port))
            {
                readiness.message = self.wanted.what_is_missing(&found);
            }
            report(readiness, self.start.status());

            let awaits_listeners = self.wanted.needs_listeners() || starts_within.is_some();
            let pause = match RECHECK_DELAYS.get(checks) {
                Some(pause) => *pause,
                None if self.is_probed || !awaits_listeners => RESYNC_INTERVAL,
                None if is_ready => READY_POLL_INTERVAL,
                None => POLL_INTERVAL,
            };
            // Do not sleep beyond the timeout.
            let next_end = [proves_in, settles_in, starts_within].into_iter().flatten().min();
            let left = next_end.unwrap_or(self.wanted.timeout.saturating_sub(silent_since.elapsed()));
            let pause = pause.min(left.max(RECHECK_DELAYS[1]));
            checks = match tokio::time::timeout(pause, hint.notified()).await {
                Ok(()) => {
                    tokio::time::sleep(RECHECK_DELAYS[0]).await;
                    1
                }
                Err(_) => checks + 1,
            };
        }
    }

    /// Whether it is in the node's network, and its readiness does not depend on its listeners.
    fn ignores_listeners(&self) -> bool {
        self.is_host && !self.wanted.needs_listeners() && !self.wanted.reports_silence
    }

    /// Returns the container's listeners; `None` if they cannot be read. Empty if nothing depends on them any more: in the
    /// node's network, they are expensive to find.
    async fn read_listeners(&self, watched_for: Duration) -> Option<BTreeSet<Listener>> {
        if self.ignores_listeners() && !self.start.needs_listeners(watched_for) {
            return Some(BTreeSet::new());
        }
        let (process, is_host) = (self.process, self.is_host);
        let read_listeners = move || {
            let owners = is_host.then(|| cgroup::processes_with(process));
            listeners(process, owners.as_deref())
        };
        match tokio::task::spawn_blocking(read_listeners).await {
            Ok(Ok(found)) => Some(found),
            // The process has ended, which containerd may report later.
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => Some(BTreeSet::new()),
            Ok(Err(error)) => {
                tracing::debug!(process, %error, "could not read a container's listening sockets");
                None
            }
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(ports: &[u32], condition: ReadinessCondition, has_check: bool) -> Criteria {
        let spec = v1::ContainerSpec {
            readiness: condition.into(),
            health_check: has_check.then(v1::HealthCheck::default),
            ..Default::default()
        };
        Criteria::new(&spec, ports)
    }

    pub(super) fn found(list: &[&str]) -> BTreeSet<Listener> {
        let listener = |text: &&str| {
            let (text, only_v6) = text.strip_suffix(" v6only").map_or((*text, false), |text| (text, true));
            let at: std::net::SocketAddr = text.parse().expect("an address");
            Listener { address: at.ip(), port: at.port(), only_v6 }
        };
        list.iter().map(listener).collect()
    }

    #[test]
    fn readiness_is_determined_per_address_family() {
        let both = [IpAddr::from([10, 128, 0, 2]), "fd00::2".parse().expect("an address")];
        for (ports, listeners, ipv4, ipv6, message) in [
            (&[80][..], &["0.0.0.0:80"][..], true, false, ""),
            (&[80], &["[::]:80"], true, true, ""),
            (&[80], &["[::]:80 v6only"], false, true, ""),
            (&[80], &["[::]:80 v6only", "0.0.0.0:80"], true, true, ""),
            (&[80], &["10.128.0.2:80"], true, false, ""),
            (&[80], &["[::ffff:10.128.0.2]:80"], true, false, ""),
            (&[80], &[], false, false, "not listening on 80/tcp"),
            (&[80], &["127.0.0.1:80"], false, false, "listens on 127.0.0.1:80 only (not on 0.0.0.0 or ::)"),
            (&[80], &["[::1]:80"], false, false, "listens on [::1]:80 only (not on 0.0.0.0 or ::)"),
            (&[80], &["0.0.0.0:8000"], false, false, "not listening on 80/tcp, but on 8000/tcp, which is not declared"),
            (&[80], &["127.0.0.1:9000"], false, false, "not listening on 80/tcp"),
            (&[80, 81], &["0.0.0.0:80"], false, false, "not listening on 81/tcp"),
            (&[80, 81], &["[::]:80", "0.0.0.0:81"], true, false, ""),
            (
                &[80, 81],
                &["[::]:80 v6only", "0.0.0.0:81"],
                false,
                false,
                "some declared ports listen only on IPv4, others only on IPv6",
            ),
            (&[], &[], true, true, ""),
            (&[], &["127.0.0.1:9000"], true, true, ""),
            (&[], &["0.0.0.0:8000"], true, false, ""),
            (&[], &["0.0.0.0:8000", "[::]:9000"], true, false, ""),
            (&[], &["0.0.0.0:8000", "[::]:9000 v6only"], true, true, ""),
        ] {
            let wanted = wanted(ports, ReadinessCondition::Unspecified, false);
            let expected = v1::Readiness { ipv4, ipv6, message: message.to_owned(), since: None };
            let is = wanted.assess(&found(listeners), &both, v1::Health::Unspecified);
            assert_eq!(is, expected, "{ports:?} {listeners:?}");
        }
        let udp = wanted(&[], ReadinessCondition::Unspecified, false).with_udp();
        assert!(udp.assess(&found(&["0.0.0.0:9153"]), &both, v1::Health::Unspecified).ipv6, "these are its metrics");
        let v4_only = wanted(&[80], ReadinessCondition::Unspecified, false);
        let is = v4_only.assess(&found(&["[::]:80 v6only"]), &both[..1], v1::Health::Unspecified);
        assert!(!is.ipv4 && !is.ipv6, "nobody reaches it there: {is:?}");
        assert_eq!(is.message, "a declared port listens only on IPv6, but the container has no IPv6 address");
    }

    #[test]
    fn the_readiness_condition_selects_what_is_checked() {
        use ReadinessCondition::{Health as OnHealth, Listening, Running, Unspecified};
        use v1::Health::{Healthy, Starting};
        for (condition, listens, health, is_ready) in [
            (Unspecified, true, Healthy, true),
            (Unspecified, false, Healthy, false),
            (Unspecified, true, Starting, false),
            (Listening, true, Starting, true),
            (Listening, false, Healthy, false),
            (OnHealth, false, Healthy, true),
            (OnHealth, true, Starting, false),
            (Running, false, Starting, true),
        ] {
            let wanted = wanted(&[80], condition, true);
            let found = if listens { found(&["[::]:80"]) } else { BTreeSet::new() };
            let is = wanted.assess(&found, &[], health);
            assert_eq!((is.ipv4, is.ipv6), (is_ready, is_ready), "{condition:?} {listens} {health:?}");
            assert_eq!(wanted.is_immediate(), condition == Running);
        }
        assert!(wanted(&[], Unspecified, false).is_immediate());
        assert!(wanted(&[80], OnHealth, true).ports().is_empty());
    }

    #[test]
    fn a_settling_container_waits_for_its_ports_only_for_a_while() {
        for (ports, listeners, seconds) in [
            (&[80][..], &["0.0.0.0:80", "[::]:9 v6only"][..], 0),
            (&[80], &["127.0.0.1:80", "0.0.0.0:81"], 30),
            (&[80, 443], &["0.0.0.0:80"], 5),
            (&[], &["0.0.0.0:81"], 0),
            (&[], &["127.0.0.1:81"], 5),
        ] {
            let mut wanted = wanted(ports, ReadinessCondition::Settled, false);
            assert!(!wanted.is_immediate());
            let mut is_ready = |listeners: &[&str], up| {
                wanted.settle(&found(listeners), Duration::from_secs(up));
                wanted.assess(&found(listeners), &[], v1::Health::Unspecified).ipv4
            };
            assert_eq!((0..99).find(|up| is_ready(listeners, *up)), Some(seconds), "{ports:?} {listeners:?}");
            assert!(is_ready(&[], seconds), "it stays ready");
        }
        let checked = wanted(&[80], ReadinessCondition::Settled, true);
        assert!(checked.assess(&found(&[]), &[], v1::Health::Healthy).ipv4);
        assert!(!checked.assess(&found(&["[::]:80"]), &[], v1::Health::Starting).ipv4 && !checked.must_pass);
    }
}
