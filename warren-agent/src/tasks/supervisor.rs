//! Supervises all containers of the node: follows the manager's assignments, adopts existing containers, and removes
//! those that are not assigned.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::task::block_in_place;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_agent_ebpf::abi::{container::flag, group};
use warren_proto::v1::{self, AssignmentKind, ContainerState};
use warren_telemetry::{Exemplar, signals};

use super::{
    Board, Cache, CachedContainer, Ending, StopOrder, Timings,
    alone::Alone,
    worker::{Beginning, LOST, NodeSettings, Registrar, Shared, Spawned, StopOptions, Worker},
    writers::Writers,
};
use crate::{
    blobs::Blobs,
    consoles::Consoles,
    directory::Directory,
    files::ProjectFiles,
    health::Checks,
    host::HostPaths,
    lease::{self, Leases},
    logs::Logs,
    masks::Masks,
    network::Network,
    probes::{self, Groups, LISTENERS_PART, LifecycleEvent, LifecycleEventKind, Maps},
    runtime::{self, Containerd, FoundContainer, Images, TaskState},
    secrets::Secrets,
    volumes::Volumes,
};

/// What the supervisor and its workers use.
#[derive(Debug)]
pub struct Options {
    /// The connection to containerd.
    pub containerd: Containerd,
    /// Assignments and statuses on disk.
    pub cache: Cache,
    /// Durations that the agent measures itself.
    pub timings: Arc<Timings>,
    /// Settings for the node's containers.
    pub node: NodeSettings,
    /// The node's copy of the network directory. Workers record there which containers can receive requests.
    pub directory: Directory,
    /// Connects containers to the network.
    pub network: Network,
    /// Pulls and unpacks images.
    pub images: Images,
    /// Reads what was pushed to the managers.
    pub blobs: Blobs,
    /// Project files that containers mount.
    pub(crate) files: ProjectFiles,
    /// Runs health checks.
    pub(crate) checks: Checks,
    /// The clients that are attached to containers.
    pub(crate) consoles: Consoles,
    /// Secrets and configs.
    pub secrets: Secrets,
    /// The values to hide in containers' output.
    pub masks: Masks,
    /// Containers' logs.
    pub logs: Logs,
    /// Containers' volumes.
    pub volumes: Volumes,
    /// Leases of services and exclusive volumes.
    pub(crate) leases: Leases,
    /// The probes, if they are loaded.
    pub probes: Option<(Arc<Maps>, Arc<Mutex<Groups>>)>,
}

/// Supervises the node's containers.
pub struct Supervisor {
    shared: Arc<Shared>,
    workers: BTreeMap<String, Spawned>,
    assigned: BTreeSet<String>,
    /// Containers in containerd that have not been matched to an assignment yet.
    found: HashMap<String, FoundContainer>,
    sequence: Option<u64>,
    /// Volumes that the manager has reported as deleted.
    deleted_volumes: BTreeSet<String>,
    /// Restarts by the node itself, while no manager is reachable.
    alone: Alone,
    /// The predecessor of each container that has one.
    predecessors: BTreeMap<String, String>,
    /// Containers with a lease, and its length.
    leased: BTreeMap<String, Duration>,
    /// Those of them that were stopped because their lease has expired.
    expired: BTreeSet<String>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("assigned", &self.assigned).finish_non_exhaustive()
    }
}

/// A message does not follow the previous one: the session must be opened again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "assignments are out of sequence: the update applies to version {applies_to}, but this agent has {}",
    at.map_or_else(|| "none yet".to_owned(), |at| format!("version {at}"))
)]
pub struct OutOfSequence {
    applies_to: u64,
    at: Option<u64>,
}

/// Actions in progress on containers.
#[derive(Clone, Debug)]
pub struct Actions {
    tracker: TaskTracker,
    stopping: CancellationToken,
}

impl Actions {
    /// Prevents further actions, cancels pulls, and waits up to `time_limit` for the rest. Returns whether all have
    /// finished. If a call is cut off while containerd deletes a task, the task's shim stays behind forever.
    pub async fn end(&self, time_limit: Duration) -> bool {
        self.tracker.close();
        self.stopping.cancel();
        tokio::time::timeout(time_limit, self.tracker.wait()).await.is_ok()
    }
}

struct ProbeRegistrar(Arc<Maps>, Arc<Mutex<Groups>>);

impl Registrar for ProbeRegistrar {
    fn register(&self, id: &str, service: &str, stop_signal: u32, ports: &[u16]) {
        let mut groups = self.1.lock();
        // The mask of stop signals that is passed to `register` below need not include SIGKILL: the kernel programs
        // always treat it as a stop signal.
        let group = groups.number(&self.0, service).unwrap_or_else(|error| {
            tracing::warn!(
                service,
                error = probes::describe(&error),
                "a service has no metrics of its own: it counts as `other`"
            );
            group::OVERFLOW
        });
        if let Err(error) = self.0.register(id, group, 1 << (stop_signal & 63), ports) {
            tracing::warn!(container = id, error = probes::describe(&error), "a container is not timed in the kernel");
        }
    }

    fn unregister(&self, id: &str) {
        self.0.unregister(id);
    }
}

struct NoProbes;

impl Registrar for NoProbes {
    fn register(&self, _: &str, _: &str, _: u32, _: &[u16]) {}
    fn unregister(&self, _: &str) {}
}

fn ending_of(status: &v1::ContainerStatus) -> Option<Ending> {
    let code = status.exit_code;
    match status.state() {
        ContainerState::Complete => Some(Ending::Exited(code.unwrap_or(0))),
        ContainerState::Shutdown => Some(Ending::Stopped(code.unwrap_or(0))),
        ContainerState::Rejected => Some(Ending::Rejected(status.message.clone())),
        // Ignore the exit code: a container that was stopped as unhealthy may have exited with 0.
        ContainerState::Failed => Some(Ending::Failed(status.message.clone())),
        _ => None,
    }
}

impl Supervisor {
    /// Lists the containers on the node, and continues with those that were assigned before the agent's restart.
    /// Containers that are not assigned stay until the manager has sent its assignments.
    ///
    /// # Errors
    ///
    /// When containerd does not answer.
    pub async fn start(options: Options, board: Board) -> Result<Self, runtime::Error> {
        let registrar: Arc<dyn Registrar> = match &options.probes {
            Some((maps, groups)) => Arc::new(ProbeRegistrar(Arc::clone(maps), Arc::clone(groups))),
            None => Arc::new(NoProbes),
        };
        let shared = Arc::new(Shared {
            containerd: options.containerd,
            board,
            cache: options.cache,
            timings: options.timings,
            is_probed: options.probes.as_ref().is_some_and(|(maps, _)| maps.is_up(LISTENERS_PART)),
            registrar,
            node: options.node,
            directory: options.directory,
            network: options.network,
            images: options.images,
            blobs: options.blobs,
            files: options.files,
            checks: options.checks,
            consoles: options.consoles,
            secrets: options.secrets,
            masks: options.masks,
            logs: options.logs,
            volumes: options.volumes,
            writers: Writers::default(),
            kept_roots: Mutex::default(),
            leases: options.leases,
            stop_order: StopOrder::default(),
            has_assignments: CancellationToken::new(),
            has_been_alone: CancellationToken::new(),
            actions: TaskTracker::new(),
            stopping: CancellationToken::new(),
        });
        let found = shared.containerd.containers().await?;
        if let Some((maps, groups)) = &options.probes {
            seed(&HostPaths::default(), maps, groups, &found);
        }
        let mut supervisor = Self {
            shared,
            workers: BTreeMap::new(),
            assigned: BTreeSet::new(),
            found: found.into_iter().map(|found| (found.id.clone(), found)).collect(),
            sequence: None,
            deleted_volumes: BTreeSet::new(),
            alone: Alone::default(),
            predecessors: BTreeMap::new(),
            leased: BTreeMap::new(),
            expired: BTreeSet::new(),
        };
        let cached = supervisor.shared.cache.load();
        supervisor.announce(cached.iter().map(|container| &container.assignment));
        for CachedContainer { assignment, status, failing, is_suspended, .. } in cached {
            supervisor.shared.board.set_suspended(&assignment.container_id, is_suspended);
            if !failing.is_empty() {
                supervisor.shared.board.set_failing(&assignment.container_id, &failing);
            }
            supervisor.begin(assignment, Some(&status));
        }
        Ok(supervisor)
    }

    /// Applies a message with assignments.
    ///
    /// # Errors
    ///
    /// When messages before this one are missing.
    pub fn assign(&mut self, message: v1::Assignments) -> Result<(), OutOfSequence> {
        let complete = message.kind() == AssignmentKind::Complete;
        if complete {
            let wanted: BTreeSet<_> = message.changed.iter().map(|a| a.container_id.clone()).collect();
            let gone: Vec<_> = self.assigned.difference(&wanted).cloned().collect();
            self.remove_all(&gone);
            // The message lists them again, except those that a restore of the cluster has brought back.
            self.deleted_volumes.clear();
        } else if self.sequence != Some(message.applies_to) {
            return Err(OutOfSequence { applies_to: message.applies_to, at: self.sequence });
        }
        self.sequence = Some(message.results_in);
        if complete || message.kept_logs.is_some() {
            self.shared.logs.keep(message.kept_logs.unwrap_or_default().container_ids);
        }
        if complete || message.kept_images.is_some() {
            self.shared.images.keep(message.kept_images.unwrap_or_default().names);
        }
        if complete || message.kept_roots.is_some() {
            *self.shared.kept_roots.lock() = Some(message.kept_roots.unwrap_or_default().ids);
            tokio::spawn(Arc::clone(&self.shared).remove_unneeded_roots());
        }
        self.remove_all(&message.removed);
        let renewed = self.shared.secrets.update(complete, message.secrets, &message.removed_secrets);
        if !renewed.is_empty() {
            self.workers.values().for_each(|worker| worker.renew(&renewed));
        }
        self.shared.files.kept.discard(&message.deleted_volumes);
        self.announce(&message.changed);
        for assignment in message.changed {
            self.begin(assignment, None);
        }
        if !message.deleted_volumes.is_empty() {
            self.deleted_volumes.extend(message.deleted_volumes);
            self.remove_deleted_volumes();
        }
        if complete {
            self.remove_orphans();
            self.shared.has_assignments.cancel();
        }
        Ok(())
    }

    /// Handles the end of a session: the next one begins with a complete set of assignments.
    pub fn disconnected(&mut self) {
        self.sequence = None;
    }

    /// Handles the node's removal from its cluster: it must not keep the cluster's secrets.
    pub fn handle_node_removal(&self) {
        self.shared.secrets.forget_sealed();
    }

    /// Restarts containers that have ended by themselves, according to their restart policy. For use while no manager
    /// is reachable.
    pub fn restart_ended(&mut self) {
        self.shared.has_been_alone.cancel();
        let ended = self.workers.iter().filter(|(id, worker)| worker.is_finished() && self.assigned.contains(*id));
        let ended: Vec<_> = ended.map(|(id, _)| id.clone()).collect();
        for id in ended {
            let Some(CachedContainer { assignment, status, .. }) = self.shared.cache.get(&id) else { continue };
            // The manager has requested its removal.
            if assignment.desired_state() == ContainerState::Removed {
                continue;
            }
            if self.is_succeeded(&id) {
                continue;
            }
            // It may run on another node by now.
            if self.leased.contains_key(&id) || lease::can_move(&assignment) {
                continue;
            }
            let policy = assignment.restart.unwrap_or_default();
            let before = status.failures.unwrap_or(assignment.failures);
            if let Some(failures) = self.alone.due(&id, (&policy, before), &status, Instant::now()) {
                self.restart_container(assignment, &status, failures);
            }
        }
    }

    /// Whether another container is about to take a container's place, or has started in it and may have migrated its data.
    fn is_succeeded(&self, id: &str) -> bool {
        let mut successors = self.predecessors.iter().filter(|(_, predecessor)| *predecessor == id);
        successors.any(|(successor, _)| {
            let has_started = self.shared.board.get(successor).is_some_and(|status| status.started_at.is_some());
            has_started || self.workers.get(successor).is_some_and(|worker| !worker.is_finished())
        })
    }

    /// Notes in the status of running containers which ports of their service are not published on this node.
    pub(crate) fn note_conflicts(&self) {
        for container in self.shared.board.running() {
            let conflicts = self.shared.network.conflicts_of(&container.service);
            let known = self.shared.board.get(&container.id).unwrap_or_default();
            // IPv6 may have been switched off on this node.
            let addresses = self.shared.network.addresses_of(&container.id);
            let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            let has_lost = !addresses.is_empty() && addresses.len() < known.addresses.len();
            if known.message != conflicts || has_lost {
                self.shared.board.amend(&container.id, |status| {
                    status.message = conflicts;
                    if has_lost {
                        status.addresses = addresses;
                    }
                });
            }
        }
    }

    /// Returns the length of the shortest lease, if there are leases to renew.
    pub(crate) fn shortest_lease(&self) -> Option<Duration> {
        self.leased.values().min().copied()
    }

    /// Stops containers whose lease has expired.
    pub(crate) fn stop_expired(&mut self) {
        for (id, _) in self.leased.iter().filter(|(_, lease)| self.shared.leases.is_expired(**lease)) {
            let runs = self.shared.board.get(id).is_some_and(|status| status.state() == ContainerState::Running);
            let runs = runs && !self.shared.board.is_suspended(id);
            if let Some(worker) = self.workers.get(id).filter(|_| runs && self.expired.insert(id.clone())) {
                worker.expire();
            }
        }
    }

    /// Restarts a container with the same id and addresses, because other nodes have them in their network directories.
    fn restart_container(&mut self, assignment: v1::Assignment, ended: &v1::ContainerStatus, failures: u32) {
        let id = assignment.container_id.clone();
        let restarts = ended.restarts + 1;
        tracing::info!(container = id, restarts, why = ended.message, "no manager answers; starting a container again");
        self.shared.network.reclaim(&id, &ended.addresses);
        let again = v1::ContainerStatus { restarts, failures: Some(failures), ..Default::default() };
        self.shared.board.update(&id, |status| *status = again);
        self.shared.board.set_failing(&id, "");
        let worker = Worker::assigned(Arc::clone(&self.shared), assignment, Beginning::New, None);
        self.workers.insert(id, worker);
    }

    fn has_expired(&self, assignment: &v1::Assignment) -> bool {
        lease::of(assignment).is_some_and(|lease| self.shared.leases.is_expired(lease))
    }

    /// Records containers before any of them gets its worker, which would take an unknown predecessor for ended.
    fn announce<'a>(&self, assignments: impl IntoIterator<Item = &'a v1::Assignment>) {
        for assignment in assignments.into_iter().filter(|it| !self.assigned.contains(&it.container_id)) {
            self.shared.writers.add(assignment);
        }
    }

    fn begin(&mut self, assignment: v1::Assignment, cached: Option<&v1::ContainerStatus>) {
        let id = assignment.container_id.clone();
        if let Some(lease) = lease::of(&assignment) {
            self.leased.insert(id.clone(), lease);
        }
        if !assignment.predecessor.is_empty() {
            self.predecessors.insert(id.clone(), assignment.predecessor.clone());
        }
        let to_run = assignment.desired_state() != ContainerState::Removed;
        if !self.assigned.insert(id.clone()) {
            if !to_run && let Some(worker) = self.workers.get(&id) {
                block_in_place(|| self.shared.cache.mark_removed(&id));
                worker.remove();
            }
            return;
        }
        self.shared.files.keep(&assignment);
        self.shared.board.set_owner(&assignment);
        if let Some(status) = cached {
            self.shared.board.update(&id, |known| *known = status.clone());
        }
        let found = self.found.remove(&id);
        let had_ended = cached.and_then(ending_of).is_some();
        let beginning = match beginning(found.as_ref(), cached, assignment.at_most_once()) {
            _ if self.shared.board.is_suspended(&id) && !had_ended => Beginning::Suspended,
            // It was never started, or nothing is left of it: it counts as ended.
            Beginning::New if !to_run => Beginning::Ended(Ending::Cancelled, None),
            // The managers' record is from a backup, and the node has since run it and cleaned up.
            Beginning::New if assignment.has_started() && cached.is_none() => {
                Beginning::Ended(Ending::Failed("it may have run, but its result is lost".to_owned()), None)
            }
            // It was being removed before the agent's restart, so its end is not a failure.
            Beginning::Ended(Ending::Exited(code), at) if !to_run && !had_ended => {
                Beginning::Ended(Ending::Stopped(code), at)
            }
            Beginning::Ended(Ending::Failed(_), at) if !to_run && !had_ended => {
                Beginning::Ended(Ending::Stopped(LOST), at)
            }
            // It may exit with 0 when it is stopped because its health check has failed.
            Beginning::Ended(Ending::Exited(_), at) if !had_ended && !self.shared.board.failing(&id).is_empty() => {
                Beginning::Ended(Ending::Failed(self.shared.board.failing(&id)), at)
            }
            // Only for cached assignments: a new one waits for the node's first lease renewal.
            Beginning::New if cached.is_some() && self.has_expired(&assignment) => {
                Beginning::Ended(Ending::Failed(lease::EXPIRED.to_owned()), None)
            }
            beginning => beginning,
        };
        // Its containerd record has the options that it was created with, including the image's stop signal.
        let stop = found.as_ref().map(|found| StopOptions::from_labels(&found.labels));
        let worker = Worker::assigned(Arc::clone(&self.shared), assignment, beginning, stop);
        if !to_run {
            worker.remove();
        }
        self.workers.insert(id, worker);
    }

    fn remove_all(&mut self, ids: &[String]) {
        for id in ids {
            if self.assigned.remove(id)
                && let Some(worker) = self.workers.get(id)
            {
                self.shared.writers.unassign(id);
                worker.remove();
            }
        }
        self.reap();
    }

    /// Removes containers that were found in containerd and are not assigned.
    fn remove_orphans(&mut self) {
        for (id, found) in std::mem::take(&mut self.found) {
            tracing::info!(container = id, "removing a container that is not assigned to this node");
            let beginning = match found.task {
                Some((TaskState::Running | TaskState::Unknown, pid)) => Beginning::Running { pid, is_certain: true },
                _ => Beginning::Ended(Ending::Cancelled, None),
            };
            let stop = StopOptions::from_labels(&found.labels);
            let worker = Worker::orphan(Arc::clone(&self.shared), id.clone(), stop, beginning);
            self.workers.insert(id, worker);
        }
    }

    /// Removes containers that something else has created in the agent's containerd namespace. Does nothing until the
    /// manager has sent its assignments.
    ///
    /// # Errors
    ///
    /// When containerd does not answer.
    pub async fn remove_unassigned(&mut self) -> Result<(), runtime::Error> {
        if self.sequence.is_some() {
            let known = |id: &String| self.workers.contains_key(id) || self.assigned.contains(id);
            let listed = self.shared.containerd.containers().await?;
            self.found = listed.into_iter().map(|f| (f.id.clone(), f)).filter(|(id, _)| !known(id)).collect();
            self.remove_orphans();
        }
        Ok(())
    }

    /// Returns the connection to containerd.
    #[must_use]
    pub fn containerd(&self) -> Containerd {
        self.shared.containerd.clone()
    }

    /// Returns the order in which the containers stop when the machine shuts down.
    pub(crate) fn stop_order(&self) -> StopOrder {
        self.shared.stop_order.clone()
    }

    /// Returns the actions in progress, for an agent that is stopping.
    #[must_use]
    pub fn actions(&self) -> Actions {
        Actions { tracker: self.shared.actions.clone(), stopping: self.shared.stopping.clone() }
    }

    /// Removes the data of deleted volumes, except for those that containers still use.
    fn remove_deleted_volumes(&self) {
        let (volumes, deleted) = (self.shared.volumes.clone(), self.deleted_volumes.clone());
        // It may be a lot of data, which must not block the runtime's threads.
        let copies = self.shared.files.kept.clone();
        tokio::task::spawn_blocking(move || {
            copies.delete_discarded();
            volumes.remove(&deleted);
        });
    }

    /// Deletes the state of containers that have ended and are not assigned any more: the manager has recorded their
    /// end.
    pub fn reap(&mut self) {
        let done: Vec<_> = self
            .workers
            .iter()
            .filter(|(id, worker)| worker.is_finished() && !self.assigned.contains(*id))
            .map(|(id, _)| id.clone())
            .collect();
        if !done.is_empty() && !self.deleted_volumes.is_empty() {
            // One of these containers may have used a deleted volume.
            self.remove_deleted_volumes();
        }
        for id in done {
            self.workers.remove(&id);
            self.alone.forget(&id);
            self.leased.remove(&id);
            self.predecessors.remove(&id);
            self.expired.remove(&id);
            self.shared.files.release(&id);
            self.shared.board.forget(&id);
            self.shared.directory.forget(&id);
            block_in_place(|| self.shared.cache.remove(&id));
        }
    }
}

/// Determines a worker's initial state from the container in containerd and the cached status.
fn beginning(found: Option<&FoundContainer>, cached: Option<&v1::ContainerStatus>, at_most_once: bool) -> Beginning {
    if let Some(ending) = cached.and_then(ending_of) {
        return Beginning::Ended(ending, None);
    }
    let ran = cached.is_some_and(|status| status.state() >= ContainerState::Running);
    match found.and_then(|found| found.task) {
        Some((TaskState::Running, pid)) => Beginning::Running { pid, is_certain: true },
        // containerd reports no process while the shim responds slowly.
        Some((TaskState::Unknown, _)) => {
            Beginning::Running { pid: cached.map_or(0, |status| status.pid), is_certain: false }
        }
        Some((TaskState::Stopped { exit_code, at }, _)) => Beginning::Ended(Ending::Exited(exit_code), at),
        // It was running, and its task is gone: it must not run twice.
        _ if ran => Beginning::Ended(Ending::Failed("it ended while the agent was not running".to_owned()), None),
        // The node may have lost power right after the program began.
        None if at_most_once && cached.is_some_and(|status| status.state() == ContainerState::Starting) => {
            Beginning::Ended(Ending::Failed("the agent stopped during its start".to_owned()), None)
        }
        Some((TaskState::Created, _)) | None => Beginning::New,
    }
}

/// Registers running containers that are missing in the probes' maps, so that their stops are timed.
pub(crate) fn seed(host: &HostPaths, maps: &Maps, groups: &Mutex<Groups>, found: &[FoundContainer]) {
    let mut groups = groups.lock();
    for container in found {
        let Some((TaskState::Running, pid)) = container.task else { continue };
        let Some(cgroup) = host.cgroup_of(pid) else { continue };
        // An observer names its groups differently, and two groups must not have the same labels.
        let group = match container.labels.get(runtime::SERVICE_LABEL).filter(|_| maps.options().registered_only) {
            Some(service) => groups.number(maps, &warren_spec::metric_name(service, &container.labels)),
            None => Ok(group::UNASSIGNED),
        };
        let signals = 1 << (StopOptions::from_labels(&container.labels).signal & 63);
        let seeded = group.and_then(|group| maps.seed(&container.id, cgroup, pid, group, signals));
        if let Err(error) = seeded {
            tracing::warn!(
                container = container.id,
                error = probes::describe(&error),
                "the stop of a container will not be timed"
            );
        }
    }
}

/// Adds durations and flags that the kernel probes have reported to a container's status. Returns an exemplar for the
/// duration that ends with the event, if it belongs to a traced start.
pub fn handle_kernel_event(board: &Board, event: &LifecycleEvent) -> Option<Exemplar> {
    if matches!(event.kind, LifecycleEventKind::ListenersChanged | LifecycleEventKind::Ready) {
        board.hint(&event.id);
    }
    if event.kind == LifecycleEventKind::ListenersChanged {
        return None;
    }
    let span = match event.kind {
        LifecycleEventKind::Created => Some("runtime create (kernel)"),
        LifecycleEventKind::Started => Some("runtime start until exec (kernel)"),
        LifecycleEventKind::Ready => Some("exec until listening (kernel)"),
        _ => None,
    };
    let mut attributes = vec![("container.id", event.id.as_str())];
    attributes.extend(event.has(flag::CREATE_FAILED).then_some((signals::ERROR_TYPE, "failed")));
    let exemplar = span
        .filter(|_| event.duration_ns > 0)
        .and_then(|name| signals::record(&board.trace(&event.id), name, event.times(), &attributes));
    board.set_exit_code(&event.id, event.exit_code());
    board.amend(&event.id, |status| {
        let kernel = status.kernel.get_or_insert_default();
        match event.kind {
            LifecycleEventKind::Created => kernel.create_nanos = event.duration_ns,
            LifecycleEventKind::Started => kernel.start_nanos = event.duration_ns,
            LifecycleEventKind::Stopped => kernel.stop_nanos = event.duration_ns,
            LifecycleEventKind::Ready => kernel.ready_nanos = event.duration_ns,
            LifecycleEventKind::StopBegan
            | LifecycleEventKind::Escalated
            | LifecycleEventKind::Exited
            | LifecycleEventKind::Removed
            | LifecycleEventKind::ListenersChanged => {}
        }
        status.oom_killed |= event.has(flag::OOM);
        status.signal_ignored |= event.has(flag::SIGNAL_IGNORED);
    });
    exemplar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_may_have_run_does_not_start_again_after_a_reboot() {
        let starts = |state: ContainerState, at_most_once| {
            let cached = v1::ContainerStatus { state: state.into(), ..Default::default() };
            matches!(beginning(None, Some(&cached), at_most_once), Beginning::New)
        };
        assert!(starts(ContainerState::Preparing, true) && starts(ContainerState::Starting, false));
        assert!(!starts(ContainerState::Starting, true) && !starts(ContainerState::Running, true));
    }
}
