//! Health checks. A container is checked from inside its own network namespace, at its own address. Only changes are
//! reported.

mod image;
mod output;
mod pauses;
mod probe;
mod tracker;

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use warren_proto::v1::{self, health_check::Check};
use warren_spec::Stack;
use warren_telemetry::{Meters, Operations};

use crate::{masks::Masks, runtime::Containerd};
pub(crate) use image::resolve;
use output::Outputs;
pub(crate) use pauses::Pauses;
pub(crate) use probe::any_certificate;
use probe::{CheckFailure, HealthProbe, KINDS, kind, own_address};
pub(crate) use tracker::Health;
use tracker::Tracker;

/// Defaults for services that do not set them.
const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRIES: u32 = 3;
/// Longest interval between checks of a starting container, so that it is soon known to be healthy.
const STARTING_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between reports of why a starting container fails its checks: each becomes an entry of the
/// managers' Raft log.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of checks by command that are being started for containers that are not healthy, per core: each starts
/// two processes.
const EXECS_PER_CORE: usize = 2;
/// Longest time for which a check by command keeps others waiting, for example if its container is frozen.
const MAX_PERMIT_HOLD: Duration = Duration::from_millis(500);

/// Runs the health checks of all containers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Checks {
    metrics: Operations,
    outputs: Outputs,
    /// Permits for starting the check commands of containers that are not healthy: users or an update wait for their
    /// results.
    urgent_execs: Arc<Semaphore>,
    /// The same for healthy containers: one permit per two cores. Starting a command keeps a core busy, and many
    /// containers with a short interval would otherwise leave none for applications and for starts of containers.
    routine_execs: Arc<Semaphore>,
    pub(crate) pauses: Pauses,
}

/// A container to check.
pub(crate) struct CheckedContainer {
    pub(crate) containerd: Containerd,
    pub(crate) id: String,
    pub(crate) stack: Stack,
    pub(crate) pid: u32,
    pub(crate) addresses: Vec<String>,
    pub(crate) check: v1::HealthCheck,
    /// Last known health, from before the agent's restart if there was one.
    pub(crate) health: Health,
}

impl Checks {
    pub(crate) fn new(meters: &Meters, pipes: PathBuf, masks: Masks) -> Self {
        // Pipes of an earlier agent process do no harm.
        let _ = std::fs::remove_dir_all(&pipes);
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let [urgent_execs, routine_execs] =
            [cores * EXECS_PER_CORE, cores.div_ceil(2)].map(Semaphore::new).map(Arc::new);
        let total = meters.counter("warren_health_checks_total");
        let duration = meters.exponential_histogram("warren_health_check_duration_seconds");
        Self {
            metrics: Operations::new(total, duration, "type", &KINDS),
            outputs: Outputs { pipes, masks },
            urgent_execs,
            routine_execs,
            pauses: Pauses::default(),
        }
    }

    /// Runs a command in a container once. If it fails, returns why, with the end of its output.
    pub(crate) async fn run_command(
        &self,
        containerd: &Containerd,
        container: &str,
        command: &[String],
        timeout: Duration,
        cancelled: &CancellationToken,
    ) -> Result<(), String> {
        let ran = probe::exec(containerd, container, command, timeout, Some(&self.outputs), || (), cancelled).await;
        ran.map_err(|failure| failure.why)
    }

    /// Checks a container periodically. Calls `changed` with its health and the reason whenever that changes, until
    /// `changed` returns false. `startup` returns how far the container has got with its start.
    pub(crate) async fn watch(
        self,
        subject: CheckedContainer,
        startup: impl Fn() -> v1::Startup,
        mut changed: impl FnMut(Health, String) -> bool,
    ) {
        let duration = |wire: Option<pbjson_types::Duration>, otherwise| {
            wire.and_then(|wire| Duration::try_from(wire).ok()).filter(|d| !d.is_zero()).unwrap_or(otherwise)
        };
        let Some(check) = subject.check.check.clone() else { return };
        let interval = duration(subject.check.interval, INTERVAL);
        let retries = if subject.check.retries == 0 { RETRIES } else { subject.check.retries };
        let start_period = duration(subject.check.start_period, Duration::ZERO);
        let mut tracker = Tracker::new(subject.health, retries, interval, start_period);
        let probe = HealthProbe {
            namespace: PathBuf::from(format!("/proc/{}/ns/net", subject.pid)),
            address: own_address(&subject.addresses),
            timeout: duration(subject.check.timeout, TIMEOUT),
            containerd: subject.containerd,
            container: subject.id,
            check,
        };
        let began = Instant::now();
        let is_of_image = matches!(probe.check, Check::Image(_));
        if is_of_image && subject.health == Health::Starting {
            image::await_start(subject.pid, interval).await;
        }
        let mut reported = None;
        loop {
            let (checked_at, ports) = (Instant::now(), startup().listened_ports);
            let result = self.check(&probe, &tracker).await;
            if result.is_err() && self.pauses.excuses(&subject.stack, checked_at) {
                tokio::time::sleep(interval).await;
                continue;
            }
            let now = match &result {
                Err(failure) if is_excused_by_start(failure, &startup()) => None,
                _ => tracker.on(result.is_ok(), began.elapsed()),
            };
            let why = result.err().map(|failure| failure.why).unwrap_or_default();
            // Report why a starting container fails its checks before it counts as unhealthy.
            let is_reported = reported
                .as_ref()
                .is_some_and(|(known, at): &(String, Instant)| *known == why || at.elapsed() < REPORT_INTERVAL);
            if now.is_none() && tracker.health() == Health::Starting && !why.is_empty() && !is_reported {
                changed(Health::Starting, why.clone());
                reported = Some((why, Instant::now()));
            } else if let Some(health) = now
                && !changed(health, why)
            {
                return;
            }
            let pause = match tracker.health() {
                // Checks that were written for Docker can be expensive, and would slow a long start down.
                Health::Starting if is_of_image => {
                    interval.min((began.elapsed() / 10).clamp(STARTING_INTERVAL, image::START_INTERVAL))
                }
                Health::Starting => interval.min(STARTING_INTERVAL),
                Health::Healthy | Health::Unhealthy => interval,
            };
            // Jitter keeps containers that were started together from being checked together.
            let pause = pause.mul_f64(rand::random_range(0.9..1.1));
            if tracker.health() == Health::Starting {
                // Clients may be waiting, and a new port is the likeliest sign that the next check passes.
                let _ = tokio::time::timeout(pause, until_other_ports(&startup, &ports)).await;
            } else {
                tokio::time::sleep(pause).await;
            }
        }
    }

    async fn check(&self, probe: &HealthProbe, tracker: &Tracker) -> Result<(), CheckFailure> {
        let is_exec = matches!(probe.check, Check::Exec(_) | Check::Image(_));
        let execs = if tracker.health() == Health::Healthy { &self.routine_execs } else { &self.urgent_execs };
        // The semaphore is never closed.
        let turn = if is_exec { execs.acquire().await.ok() } else { None };
        let began = Instant::now();
        let outputs = tracker.reports_next_failure().then_some(&self.outputs);
        // A command that hangs does not keep others from being started.
        let (starting, started) = oneshot::channel::<()>();
        let (result, ()) = tokio::join!(probe.run(outputs, || drop(starting)), async {
            let _ = tokio::time::timeout(MAX_PERMIT_HOLD, started).await;
            drop(turn);
        });
        self.metrics.record(kind(&probe.check), result.is_ok(), began.elapsed());
        result
    }
}

async fn until_other_ports(startup: impl Fn() -> v1::Startup, known: &[u32]) {
    const POLL_INTERVAL: Duration = Duration::from_millis(25);
    while startup().listened_ports == known {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether a failed check says nothing against a container, because that is still starting.
fn is_excused_by_start(failure: &CheckFailure, startup: &v1::Startup) -> bool {
    // An entrypoint may install the check's program, but not after the application has begun to listen.
    let will_never_pass = failure.lacks_program && !startup.listened_ports.is_empty();
    startup.is_starting && !will_never_pass
}
