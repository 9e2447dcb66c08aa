//! The worker of one container: carries out the actions of its state machine, and feeds their results back as events.

mod join;
mod prepare;
mod stop;
mod succession;
mod suspend;
mod trace;
mod watch;
mod writes;

pub(super) use watch::LOST;

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument as _, Span};
use warren_proto::v1::{self, ContainerState};
use warren_spec::Policy;
use warren_telemetry::signals;
use warren_watchdog::vital;

use self::{
    suspend::SHUTTING_DOWN,
    trace::{end_step, end_trace},
};
use super::{
    Action, Board, Cache, CachedContainer, Ending, Event, Lifecycle, Phase, RuntimePhase, StopOrder, Timings,
    board::metric_name, writers::Writers,
};
use crate::{
    blobs::Blobs,
    consoles::Consoles,
    directory::{Directory, Serving},
    files::ProjectFiles,
    health::Checks,
    lease::{self, Leases},
    logs::Logs,
    masks::Masks,
    network::Network,
    runtime::{AppArmor, Containerd, Images, SIGKILL},
    secrets::Secrets,
    volumes::Volumes,
};

/// Default time between the stop signal and SIGKILL.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which SIGKILL is repeated.
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between progress reports of a pull.
const PULL_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between retries while containerd is unavailable.
const RETRY: Duration = Duration::from_millis(500);
/// How long a container that the agent drains keeps running, so that all nodes remove its endpoint and pending requests finish.
const DRAIN: Duration = Duration::from_secs(2);
const SIGTERM: u32 = 15;

/// Labels of a container in containerd, with what is needed to stop it if nothing else is known about it.
pub(super) mod label {
    pub(crate) const SERVICE: &str = crate::runtime::SERVICE_LABEL;
    pub(crate) const STOP_SIGNAL: &str = "warren.stop-signal";
    pub(crate) const STOP_TIMEOUT_MS: &str = "warren.stop-timeout-ms";
}

/// How to stop a container.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopOptions {
    pub(crate) signal: u32,
    pub(crate) timeout: Duration,
}

impl StopOptions {
    pub(crate) fn from_labels(labels: &HashMap<String, String>) -> Self {
        let signal = labels.get(label::STOP_SIGNAL).and_then(|signal| warren_spec::signal(signal)).unwrap_or(SIGTERM);
        let timeout = labels.get(label::STOP_TIMEOUT_MS).and_then(|ms| ms.parse().ok()).map(Duration::from_millis);
        Self { signal, timeout: timeout.unwrap_or(DEFAULT_STOP_TIMEOUT) }
    }

    fn labels(self) -> HashMap<String, String> {
        HashMap::from([
            (label::STOP_SIGNAL.to_owned(), self.signal.to_string()),
            (label::STOP_TIMEOUT_MS.to_owned(), self.timeout.as_millis().to_string()),
        ])
    }
}

/// Registers a container with the probes before it is created, and unregisters it after its removal.
pub(super) trait Registrar: Send + Sync {
    /// `ports` are those on which the container must listen to be ready.
    fn register(&self, id: &str, service: &str, stop_signal: u32, ports: &[u16]);
    fn unregister(&self, id: &str);
}

/// Settings for the node's containers.
#[derive(Clone, Debug, Default)]
pub struct NodeSettings {
    /// Parent of the containers' cgroups.
    pub cgroup_parent: PathBuf,
    /// Init program for containers with `init`: statically linked, and run as `init -- command`.
    pub init: Option<PathBuf>,
    /// Program that containers with secrets in their environment or with `stdin_open` start with; see
    /// [`crate::secrets`].
    pub env_helper: PathBuf,
    /// Timeout of the runtime for creating, starting or deleting a container.
    pub runtime_timeout: Duration,
    /// Privileges that containers may use beyond the defaults, such as host paths and capabilities.
    pub policy: Policy,
    /// Default limit of processes per container; 0 means no limit.
    pub pids_limit: i64,
    /// The cgroup controllers that the node lacks.
    pub absent_controllers: warren_spec::Controllers,
    /// The containers' AppArmor profile.
    pub apparmor: AppArmor,
}

/// What all workers share.
pub(super) struct Shared {
    pub(super) containerd: Containerd,
    pub(super) board: Board,
    pub(super) cache: Cache,
    pub(super) timings: Arc<Timings>,
    pub(super) registrar: Arc<dyn Registrar>,
    /// Whether the probes are loaded.
    pub(super) is_probed: bool,
    pub(super) node: NodeSettings,
    pub(super) directory: Directory,
    pub(super) network: Network,
    pub(super) images: Images,
    pub(super) blobs: Blobs,
    pub(super) files: ProjectFiles,
    pub(super) checks: Checks,
    pub(super) consoles: Consoles,
    pub(super) secrets: Secrets,
    pub(super) masks: Masks,
    pub(super) logs: Logs,
    pub(super) volumes: Volumes,
    pub(super) writers: Writers,
    /// The roots that the managers want kept; `None` until they have said so.
    pub(super) kept_roots: Mutex<Option<Vec<String>>>,
    pub(super) leases: Leases,
    pub(super) stop_order: StopOrder,
    /// Cancelled when a manager has sent this agent its first assignments.
    pub(super) has_assignments: CancellationToken,
    /// Cancelled when the node first restarts containers by itself, because no manager answers.
    pub(super) has_been_alone: CancellationToken,
    /// Actions in progress. Once this is closed, no further action begins.
    pub(super) actions: TaskTracker,
    /// Cancelled after `actions` has been closed, to interrupt what can be interrupted.
    pub(super) stopping: CancellationToken,
}

impl Shared {
    /// Removes the root file systems that no restart will take over.
    pub(super) async fn remove_unneeded_roots(self: Arc<Self>) {
        let is_needed = |root: &str| {
            let kept = self.kept_roots.lock();
            kept.as_ref().is_none_or(|kept| kept.iter().any(|id| id == root)) || self.writers.has_root(root)
        };
        if let Err(error) = self.containerd.remove_roots(is_needed).await {
            tracing::debug!(%error, "the files of ended containers are not removed yet");
        }
    }

    /// Changes a container's status on the board and on disk.
    fn note(&self, assignment: &v1::Assignment, change: impl FnOnce(&mut v1::ContainerStatus)) {
        let id = &assignment.container_id;
        let current = || {
            let status = self.board.update(id, change);
            self.directory.set_serving(id, serving(&status));
            let mut cached = CachedContainer::new(assignment.clone(), status, self.board.failing(id));
            cached.is_suspended = self.board.is_suspended(id);
            cached
        };
        // This blocks until the data is on disk, and the thread has other tasks.
        tokio::task::block_in_place(|| self.cache.store(id, current));
    }
}

/// Returns the address families over which a container can be sent requests.
fn serving(status: &v1::ContainerStatus) -> Serving {
    let runs = status.state() == ContainerState::Running && status.exit_code.is_none();
    let ready = |of_family: fn(&v1::Readiness) -> bool| runs && status.readiness.as_ref().is_none_or(of_family);
    Serving { ipv4: ready(|ready| ready.ipv4), ipv6: ready(|ready| ready.ipv6) }
}

/// State of a container when its worker starts.
pub(super) enum Beginning {
    /// It does not exist yet.
    New,
    /// It was stopped for a shutdown, and starts again.
    Suspended,
    /// Its task runs. `is_certain` is false if containerd cannot determine the task's state at the moment.
    Running { pid: u32, is_certain: bool },
    /// It has ended; at this time, if containerd reports it.
    Ended(Ending, Option<SystemTime>),
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    id: String,
    /// `None` for a container that is not assigned and is only removed.
    assignment: Option<v1::Assignment>,
    stop: StopOptions,
    /// Whether an earlier agent has created the container, and may have died while containerd created its task.
    may_have_stray_shim: bool,
    /// Whether it starts again after a shutdown.
    resumes: bool,
    lifecycle: Lifecycle,
    sender: mpsc::UnboundedSender<Event>,
    events: mpsc::UnboundedReceiver<Event>,
    stop_began: Option<Instant>,
    /// When SIGKILL was first sent.
    kill_began: Option<Instant>,
    /// Durations of the phases until the container ran.
    took: Mutex<v1::Timing>,
    /// Trace span from the assignment until the container is ready; `None` once it is.
    starting: Arc<Mutex<Option<Span>>>,
    /// Cancelled when the container is drained, is stopped or exits: its health and readiness are not watched any more.
    ended: CancellationToken,
    /// Cancelled when the container is to be removed or suspended, or the agent stops.
    removing: CancellationToken,
}

fn timestamp(time: SystemTime) -> pbjson_types::Timestamp {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    pbjson_types::Timestamp { seconds: since_epoch.as_secs() as i64, nanos: since_epoch.subsec_nanos() as i32 }
}

/// Returns the current time in its protobuf form.
pub(crate) fn now() -> pbjson_types::Timestamp {
    timestamp(SystemTime::now())
}

impl Worker {
    /// Starts the worker of an assigned container. `stop` has the stop options of one that exists already.
    pub(super) fn assigned(
        shared: Arc<Shared>,
        assignment: v1::Assignment,
        beginning: Beginning,
        stop: Option<StopOptions>,
    ) -> Spawned {
        let id = assignment.container_id.clone();
        let from_spec = || {
            let spec = assignment.spec.clone().unwrap_or_default();
            let timeout = spec.stop_timeout.map_or(DEFAULT_STOP_TIMEOUT, |timeout| {
                Duration::new(timeout.seconds.unsigned_abs(), timeout.nanos.unsigned_abs())
            });
            // The image's stop signal is applied in `prepare`, once the image is known.
            StopOptions { signal: warren_spec::signal(&spec.stop_signal).unwrap_or(SIGTERM), timeout }
        };
        let exists = stop.is_some();
        let stop = stop.unwrap_or_else(from_spec);
        shared.writers.add(&assignment);
        Self::spawn(shared, id, Some(assignment), stop, beginning, exists)
    }

    pub(super) fn orphan(shared: Arc<Shared>, id: String, stop: StopOptions, beginning: Beginning) -> Spawned {
        let spawned = Self::spawn(shared, id, None, stop, beginning, true);
        spawned.remove();
        spawned
    }

    fn spawn(
        shared: Arc<Shared>,
        id: String,
        assignment: Option<v1::Assignment>,
        stop: StopOptions,
        beginning: Beginning,
        exists: bool,
    ) -> Spawned {
        let (sender, events) = mpsc::unbounded_channel();
        let (lifecycle, actions) = match &beginning {
            Beginning::New | Beginning::Suspended => Lifecycle::assigned(),
            Beginning::Running { .. } => Lifecycle::adopted(),
            Beginning::Ended(ending, _) => Lifecycle::ended(ending.clone()),
        };
        let removing = shared.stopping.child_token();
        let mut worker = Self {
            shared,
            id,
            assignment,
            stop,
            may_have_stray_shim: exists && !matches!(beginning, Beginning::Running { .. }),
            resumes: matches!(beginning, Beginning::Suspended),
            lifecycle,
            sender: sender.clone(),
            events,
            stop_began: None,
            kill_began: None,
            took: Mutex::default(),
            starting: Arc::default(),
            ended: CancellationToken::new(),
            removing: removing.clone(),
        };
        let is_to_start = matches!(beginning, Beginning::New | Beginning::Suspended);
        if let Some(assignment) = worker.assignment.as_ref().filter(|_| !is_to_start) {
            // So that what was mounted before the agent's restart is unmounted with the container.
            worker.shared.volumes.keep(&worker.id, &assignment.volumes);
            worker.shared.logs.adopt(assignment);
            // An agent of an earlier release may have started it.
            worker.remember_secrets();
        }
        if matches!(beginning, Beginning::New) {
            worker.begin_trace();
        }
        match beginning {
            Beginning::Running { pid, is_certain } => worker.adopt(pid, is_certain),
            Beginning::Ended(_, Some(at)) => worker.note(|status| status.finished_at = Some(timestamp(at))),
            // Also for the managers, which may not have heard of the shutdown.
            Beginning::Suspended => worker.report_suspension(),
            Beginning::New | Beginning::Ended(_, None) => {}
        }
        if let Some(Ending::Exited(code) | Ending::Stopped(code)) = worker.lifecycle.ending() {
            let code = *code;
            worker.note(|status| status.exit_code = Some(code));
        }
        let shutdown = worker.follow_shutdown();
        let task = tokio::spawn(vital(async move {
            worker.run(actions).await;
            drop(shutdown);
        }));
        Spawned { sender, removing, task }
    }

    /// Watches a container that was found running.
    fn adopt(&mut self, pid: u32, is_certain: bool) {
        // This has an effect only if the cached assignment could not be read.
        self.resolve_check(&v1::HealthCheck::default());
        // The previous agent has ended right after the start. Without a readiness, it would count as ready.
        let known = self.shared.board.get(&self.id).unwrap_or_default();
        if known.state() == ContainerState::Starting && known.readiness.is_none() {
            self.note_first_readiness();
        }
        self.note(|status| {
            status.pid = pid;
            // If the cached status could not be read, the kernel's routes still have its addresses.
            if status.addresses.is_empty() {
                status.addresses = self.shared.network.addresses_of(&self.id).iter().map(ToString::to_string).collect();
            }
        });
        self.watch_exit();
        self.watch_writes();
        if !is_certain {
            self.watch_state(pid);
        }
        let failing = self.shared.board.failing(&self.id);
        if !failing.is_empty() {
            // The previous agent was stopping it.
            if failing == lease::EXPIRED {
                self.send_event(Event::Expired);
                // Kill it after `lease::GRACE`, without waiting for its stop timeout: the lease may have been renewed
                // since, but the container may already run on another node.
                self.kill_later(lease::GRACE);
            } else {
                self.send_event(Event::Unhealthy(failing));
            }
        } else if pid != 0 {
            self.watch_health(pid);
            self.watch_ready(pid);
        }
    }

    async fn run(mut self, mut actions: Vec<Action>) {
        if self.resumes {
            self.resume().await;
        }
        self.shared.timings.container_added(&self.id, &self.metric_name());
        let mut missed = Vec::new();
        loop {
            for action in std::mem::take(&mut actions) {
                if self.shared.actions.is_closed() {
                    return;
                }
                let _in_progress = self.shared.actions.token();
                let span = self.span(&action);
                self.act(action).instrument(span).await;
            }
            if self.lifecycle.phase() == Phase::Gone {
                self.shared.registrar.unregister(&self.id);
                self.shared.timings.container_removed(&self.id, Instant::now());
                return;
            }
            // Never closed: the worker keeps a sender itself.
            let Some(event) = self.events.recv().await else { return };
            match event {
                Event::Exited(code) => self.exited(code),
                Event::Found(pid) => {
                    self.watch_health(pid);
                    self.note(|status| status.pid = pid);
                    self.watch_ready(pid);
                }
                Event::Renewed(ref changed) if self.lifecycle.phase() == Phase::Running => self.renew(changed).await,
                // Its files may have been written before the change: update them once it runs.
                Event::Renewed(ref changed) => missed.extend(changed.iter().cloned()),
                _ => {}
            }
            let has_started = matches!(event, Event::Started(Ok(())));
            let had_ended = self.lifecycle.ending().is_some();
            actions = self.handle(event);
            if !had_ended && let Some(ending) = self.lifecycle.ending() {
                self.trace_ending(ending);
                end_trace(&self.starting);
            }
            if has_started && !missed.is_empty() {
                self.renew(&std::mem::take(&mut missed)).await;
            }
        }
    }

    /// Returns the name of the container's service; empty if no manager has assigned the container.
    fn service(&self) -> &str {
        self.assignment.as_ref().map_or("", |assignment| &assignment.service_name)
    }

    /// Returns the name that it has in metrics.
    fn metric_name(&self) -> String {
        self.assignment.as_ref().map(metric_name).unwrap_or_default()
    }

    /// Records the duration of a phase, for the metrics and for the container's next report.
    fn took(&self, phase: RuntimePhase, took: Duration) {
        let ended = SystemTime::now();
        let exemplar = signals::record(
            &self.shared.board.trace(&self.id),
            phase.span(),
            [ended - took, ended],
            &[("container.id", &self.id)],
        );
        self.shared.timings.phase(&self.metric_name(), phase, took, exemplar);
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let mut timing = self.took.lock();
        match phase {
            RuntimePhase::Pull => timing.pull_nanos = nanos,
            RuntimePhase::Unpack => timing.unpack_nanos = nanos,
            RuntimePhase::Network => timing.network_nanos = nanos,
            RuntimePhase::Volumes => timing.volumes_nanos = nanos,
            RuntimePhase::Create => timing.create_nanos = nanos,
            RuntimePhase::Start => timing.start_nanos = nanos,
        }
    }

    /// Changes the container's status on the board; the next [`Self::note`] stores and reports it. This saves a write
    /// to disk, which waits for two syncs. Use it only for what a restarted agent can recover from containerd, the
    /// kernel's routes or a check.
    fn note_in_memory(&self, change: impl FnOnce(&mut v1::ContainerStatus)) {
        self.shared.board.amend_quietly(&self.id, change);
    }

    /// Changes the container's status on the board and on disk.
    fn note(&self, change: impl FnOnce(&mut v1::ContainerStatus)) {
        if let Some(assignment) = &self.assignment {
            self.shared.note(assignment, change);
        }
    }

    async fn act(&mut self, action: Action) {
        if action == Action::Report && self.lifecycle.ending().is_some() {
            self.report_last_writes().await;
        }
        match action {
            // After a failed start the process may still exist. The failure is not reported until the container is
            // cleaned up, because the report lets managers give its volume to another node.
            Action::Report if self.may_still_run() => {}
            Action::Report => self.report(),
            Action::Prepare => {
                let prepared = self.prepare().await.inspect_err(end_step);
                self.send_event(Event::Prepared(prepared));
            }
            Action::Start => {
                let started = self.start().await.inspect_err(end_step);
                let runs = started.is_ok();
                self.send_event(Event::Started(started));
                if runs {
                    self.protect_memory();
                    self.watch_exit();
                    self.watch_writes();
                    let pid = self.shared.board.get(&self.id).unwrap_or_default().pid;
                    self.guard(pid);
                    self.watch_health(pid);
                    self.note_first_readiness();
                    self.watch_ready(pid);
                }
            }
            Action::Drain => {
                // A listener that changes now must not make it ready again.
                self.ended.cancel();
                // The `note` below also stores this on disk, in case the agent restarts before the container has ended.
                self.shared.board.set_failing(&self.id, self.lifecycle.unhealthy().unwrap_or_default());
                // It gets no more requests, even if it still listens.
                let message = if self.lifecycle.is_shutting_down() { SHUTTING_DOWN } else { "" }.to_owned();
                self.note(|status| status.readiness = Some(v1::Readiness { message, ..Default::default() }));
                let sender = self.sender.clone();
                let drain = DRAIN + self.drain_delay();
                tokio::spawn(async move {
                    tokio::time::sleep(drain).await;
                    // If the worker has finished, there is nothing to stop.
                    let _ = sender.send(Event::Drained);
                });
            }
            Action::Stop => {
                self.ended.cancel();
                // A container that must never run twice cannot wait.
                if self.assignment.as_ref().is_some_and(|assignment| !lease::can_move(assignment)) {
                    self.shared.directory.caught_up().await;
                }
                self.stop_began = Some(Instant::now());
                self.signal(self.stop.signal, false).await;
                self.kill_later(self.stop.timeout);
            }
            Action::Kill => {
                let began = *self.kill_began.get_or_insert_with(Instant::now);
                if began.elapsed() > self.shared.node.runtime_timeout {
                    let _ = self.end_shim("stop").await;
                } else {
                    self.signal(SIGKILL, true).await;
                }
                self.kill_later(KILL_RETRY_INTERVAL);
            }
            Action::Clean => {
                self.clean().await;
                self.protect_memory();
                self.report();
                self.send_event(Event::Cleaned);
            }
        }
    }

    /// Whether the container has failed without a known exit, and uses a volume that another node could be given.
    fn may_still_run(&self) -> bool {
        let is_unsure =
            matches!(self.lifecycle.ending(), Some(Ending::Failed(_) | Ending::Rejected(_) | Ending::Cancelled));
        is_unsure && self.assignment.as_ref().is_some_and(lease::can_move)
    }

    /// Brings the containers' parent cgroup up to date after one with a reservation of memory has come or gone.
    fn protect_memory(&self) {
        let reservations = self.assignment.as_ref().and_then(|assignment| assignment.resources?.reservations);
        if reservations.is_some_and(|reserved| reserved.memory_bytes > 0) {
            crate::node::protect_memory(&self.shared.node.cgroup_parent);
        }
    }

    /// Makes the log writer kill the container if its lease expires while the agent is not running.
    fn guard(&self, pid: u32) {
        let Some(lease) = self.assignment.as_ref().and_then(lease::of) else { return };
        let guarded = self.shared.leases.guarded(pid, lease);
        let directory = self.shared.logs.directory(&self.id);
        if let Err(error) = tokio::task::block_in_place(|| guarded.store(&directory)) {
            tracing::warn!(container = self.id, %error, "the lease watchdog was not started: the lease is enforced only while the agent runs");
        }
    }

    fn send_event(&self, event: Event) {
        // Cannot fail: the worker has the receiver itself.
        let _ = self.sender.send(event);
    }

    /// Reports what the container waits for, other than its image.
    fn explain(&self, message: String) {
        self.note(|status| {
            status.message = message;
            status.downloading = false;
        });
    }

    fn report(&self) {
        let (state, message) = match (self.lifecycle.phase(), self.lifecycle.ending()) {
            (_, Some(Ending::Suspended)) => return self.report_suspension(),
            (_, Some(Ending::Exited(0))) => (ContainerState::Complete, String::new()),
            (_, Some(Ending::Exited(code))) => {
                let signal = warren_spec::signal_of(*code).map_or(String::new(), |signal| format!(" ({signal})"));
                (ContainerState::Failed, format!("exited with code {code}{signal}"))
            }
            (_, Some(Ending::Stopped(_))) => (ContainerState::Shutdown, String::new()),
            (_, Some(Ending::Cancelled)) => (ContainerState::Shutdown, "removed before it ran".to_owned()),
            (_, Some(Ending::Rejected(why))) => (ContainerState::Rejected, why.clone()),
            (_, Some(Ending::Failed(why))) => (ContainerState::Failed, why.clone()),
            (Phase::Preparing, None) => (ContainerState::Preparing, String::new()),
            (Phase::Starting, None) => (ContainerState::Starting, String::new()),
            (_, None) => (ContainerState::Running, String::new()),
        };
        let took = *self.took.lock();
        self.note(|status| {
            // If the container was found running, the durations from before the agent's restart are kept.
            if took != v1::Timing::default() {
                let v1::Timing { stop_nanos, ready_nanos, healthy_nanos, .. } = status.runtime.unwrap_or_default();
                status.runtime = Some(v1::Timing { stop_nanos, ready_nanos, healthy_nanos, ..took });
            }
            // A restarted agent that finds the same state again does not count as a change.
            if status.state() != state || status.changed_at.is_none() {
                status.changed_at = Some(now());
            }
            status.state = state.into();
            status.message = message;
            status.downloading = false;
            if state == ContainerState::Running && status.started_at.is_none() {
                status.started_at = Some(now());
            }
            if self.lifecycle.ending().is_some() && status.finished_at.is_none() {
                status.finished_at = Some(now());
            }
        });
    }

    fn exited(&mut self, code: i32) {
        // First, because its successor's clients wait, and the notes below go to the disk.
        self.shared.writers.note_exit(&self.id);
        self.ended.cancel();
        self.note(|status| {
            status.exit_code = Some(code);
            // containerd's time of the exit takes precedence, if it is known already.
            status.finished_at.get_or_insert_with(now);
        });
        if let Some(began) = self.stop_began {
            let took = began.elapsed();
            self.shared.timings.stopped(&self.metric_name(), took);
            self.note(|status| status.runtime.get_or_insert_default().stop_nanos = took.as_nanos() as u64);
        }
        self.shared.timings.exited(&self.metric_name(), code, self.stop_began.is_some());
    }
}

/// Handle of a running worker.
#[derive(Debug)]
pub(super) struct Spawned {
    sender: mpsc::UnboundedSender<Event>,
    removing: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Spawned {
    /// Stops and removes the container, because it is not assigned any more.
    pub(super) fn remove(&self) {
        // If the worker has finished, the container is removed already.
        let _ = self.sender.send(Event::Remove);
        self.removing.cancel();
    }

    /// Stops the container because its lease has expired. It gets [`lease::GRACE`] before SIGKILL, even if its stop
    /// timeout is longer.
    pub(super) fn expire(&self) {
        let _ = self.sender.send(Event::Expired);
        let sender = self.sender.clone();
        tokio::spawn(async move {
            tokio::time::sleep(lease::GRACE).await;
            let _ = sender.send(Event::KillDue);
        });
    }

    /// Updates the container after these secrets and configs have changed.
    pub(super) fn renew(&self, changed: &[(v1::SecretKind, String)]) {
        // If the worker has finished, there is nothing to update.
        let _ = self.sender.send(Event::Renewed(changed.to_vec()));
    }

    pub(super) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}
