//! The latest status of every container on this node, and which of them the manager has not received yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use warren_proto::v1;

#[derive(Debug, Default)]
struct Entries {
    statuses: BTreeMap<String, v1::ContainerStatus>,
    owners: BTreeMap<String, Replica>,
    unsent: BTreeSet<String>,
    /// Notifies the task that watches a container's readiness.
    hints: BTreeMap<String, Arc<Notify>>,
    /// Exit codes of first processes, as the probes saw them.
    exits: BTreeMap<String, i32>,
    /// Why containers are being stopped although their desired state is running.
    failing: BTreeMap<String, String>,
    /// The containers that were stopped for a shutdown. Their statuses do not say that they have ended.
    suspended: BTreeSet<String>,
    /// Traces of containers' starts, as `traceparent`.
    traces: BTreeMap<String, String>,
    /// The services whose new containers wait until a token is cancelled.
    held: BTreeMap<String, CancellationToken>,
}

/// The replica that a container runs, as in [`RunningContainer`].
#[derive(Clone, Debug, Default)]
struct Replica {
    service: String,
    metric_name: String,
    slot: u32,
}

/// Returns the name that the service of a container has in metrics.
pub(super) fn metric_name(assignment: &v1::Assignment) -> String {
    let name = &assignment.service_name;
    assignment.spec.as_ref().map_or_else(|| name.clone(), |spec| warren_spec::metric_name(name, &spec.labels))
}

/// A running container.
#[derive(Clone, Debug)]
pub(crate) struct RunningContainer {
    pub(crate) id: String,
    /// PID of its first process, in the node's PID namespace.
    pub(crate) pid: u32,
    /// Name of its service; empty if unknown.
    pub(crate) service: String,
    /// The name of its service in metrics.
    pub(crate) metric_name: String,
    /// Its slot; 0 for a global service.
    pub(crate) slot: u32,
}

/// Workers post statuses here, and the session sends them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Board {
    entries: Arc<Mutex<Entries>>,
    wakeup: Arc<Notify>,
}

impl Board {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock()
    }

    /// Records the service and slot of a container.
    pub(crate) fn set_owner(&self, assignment: &v1::Assignment) {
        let service = assignment.service_name.clone();
        let owner = Replica { service, metric_name: metric_name(assignment), slot: assignment.slot };
        self.entries().owners.insert(assignment.container_id.clone(), owner);
    }

    /// Lets the new containers of these services wait until the result is dropped.
    pub(crate) fn hold_starts(&self, services: Vec<String>) -> DropGuard {
        let released = CancellationToken::new();
        let mut entries = self.entries();
        entries.held.retain(|_, token| !token.is_cancelled());
        entries.held.extend(services.into_iter().map(|service| (service, released.clone())));
        released.drop_guard()
    }

    /// Waits for the end of a service's [hold](Self::hold_starts).
    pub(super) async fn released(&self, service: &str) {
        let hold = self.entries().held.get(service).cloned();
        if let Some(hold) = hold {
            hold.cancelled().await;
        }
    }

    /// Changes a container's status and returns it. A container without a status starts with an empty one.
    pub fn update(&self, id: &str, change: impl FnOnce(&mut v1::ContainerStatus)) -> v1::ContainerStatus {
        let mut entries = self.entries();
        let status = entries.statuses.entry(id.to_owned()).or_default();
        change(status);
        let status = status.clone();
        entries.unsent.insert(id.to_owned());
        drop(entries);
        self.wakeup.notify_one();
        status
    }

    /// Changes a container's status if it has one.
    pub fn amend(&self, id: &str, change: impl FnOnce(&mut v1::ContainerStatus)) {
        self.amend_quietly(id, change);
        self.wakeup.notify_one();
    }

    /// Like [`Self::amend`], for a change that can wait for the next report. Each report is a write of the managers.
    pub(super) fn amend_quietly(&self, id: &str, change: impl FnOnce(&mut v1::ContainerStatus)) {
        let mut entries = self.entries();
        let Some(status) = entries.statuses.get_mut(id) else { return };
        change(status);
        entries.unsent.insert(id.to_owned());
    }

    /// Returns the notification for changes that may affect a container's readiness.
    pub(crate) fn hints(&self, id: &str) -> Arc<Notify> {
        Arc::clone(self.entries().hints.entry(id.to_owned()).or_default())
    }

    /// Notifies the task that watches a container's readiness, if there is one.
    pub(crate) fn hint(&self, id: &str) {
        if let Some(hint) = self.entries().hints.get(id) {
            hint.notify_one();
        }
    }

    /// Records why a container is being stopped although its desired state is running.
    pub(crate) fn set_failing(&self, id: &str, why: &str) {
        self.entries().failing.insert(id.to_owned(), why.to_owned());
    }

    /// Returns why a container is being stopped although its desired state is running; empty if it is not.
    pub(crate) fn failing(&self, id: &str) -> String {
        self.entries().failing.get(id).cloned().unwrap_or_default()
    }

    /// Records whether a container was stopped for a shutdown, and has not resumed yet.
    pub(super) fn set_suspended(&self, id: &str, is_suspended: bool) {
        let suspended = &mut self.entries().suspended;
        if is_suspended {
            suspended.insert(id.to_owned());
        } else {
            suspended.remove(id);
        }
    }

    pub(super) fn is_suspended(&self, id: &str) -> bool {
        self.entries().suspended.contains(id)
    }

    /// Records the exit code of a container's first process, as the probes saw it; `None` before its exit.
    pub(crate) fn set_exit_code(&self, id: &str, code: Option<i32>) {
        let mut entries = self.entries();
        match code.filter(|_| entries.statuses.contains_key(id)) {
            Some(code) => drop(entries.exits.insert(id.to_owned(), code)),
            None => drop(entries.exits.remove(id)),
        }
    }

    /// Returns the exit code of a container's first process, if the probes saw its exit.
    pub(crate) fn exit_code(&self, id: &str) -> Option<i32> {
        self.entries().exits.get(id).copied()
    }

    /// Sets the trace of a container's start, for what the kernel reports about it.
    pub(crate) fn set_trace(&self, id: &str, traceparent: String) {
        if !traceparent.is_empty() {
            self.entries().traces.insert(id.to_owned(), traceparent);
        }
    }

    /// Returns the trace of a container's start; empty if it is not traced.
    pub(crate) fn trace(&self, id: &str) -> String {
        self.entries().traces.get(id).cloned().unwrap_or_default()
    }

    /// Removes a container.
    pub fn forget(&self, id: &str) {
        let mut entries = self.entries();
        entries.exits.remove(id);
        entries.failing.remove(id);
        entries.suspended.remove(id);
        entries.statuses.remove(id);
        entries.owners.remove(id);
        entries.unsent.remove(id);
        entries.hints.remove(id);
        entries.traces.remove(id);
    }

    /// Returns a container's status.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<v1::ContainerStatus> {
        self.entries().statuses.get(id).cloned()
    }

    /// Returns the ids of containers that have ended by themselves.
    #[must_use]
    pub(crate) fn ended(&self) -> Vec<String> {
        use v1::ContainerState::{Complete, Failed, Rejected};
        let entries = self.entries();
        let ended = entries.statuses.iter().filter(|(_, it)| matches!(it.state(), Complete | Failed | Rejected));
        ended.map(|(id, _)| id.clone()).collect()
    }

    /// Returns all running containers.
    #[must_use]
    pub(crate) fn running(&self) -> Vec<RunningContainer> {
        let entries = self.entries();
        let running = entries.statuses.iter().filter(|(_, status)| status.state() == v1::ContainerState::Running);
        let running = running.filter(|(id, _)| !entries.suspended.contains(*id)).map(|(id, status)| {
            let Replica { service, metric_name, slot } = entries.owners.get(id).cloned().unwrap_or_default();
            RunningContainer { id: id.clone(), pid: status.pid, service, metric_name, slot }
        });
        running.collect()
    }

    /// Returns the ids of those of a service's containers that have got as far as their start.
    pub(crate) fn started(&self, service: &str) -> Vec<String> {
        let entries = self.entries();
        let started = entries.statuses.iter().filter(|(_, status)| status.state() >= v1::ContainerState::Starting);
        let own = started.filter(|(id, _)| entries.owners.get(*id).is_some_and(|owner| owner.service == service));
        own.map(|(id, _)| id.clone()).collect()
    }

    /// Marks all statuses as unsent, because a new session begins.
    pub fn resend(&self) {
        let mut entries = self.entries();
        entries.unsent = entries.statuses.keys().cloned().collect();
        drop(entries);
        self.wakeup.notify_one();
    }

    /// Returns the unsent statuses, and marks them as sent.
    #[must_use]
    pub fn take_unsent(&self) -> Vec<v1::ReportedStatus> {
        let mut entries = self.entries();
        let unsent = std::mem::take(&mut entries.unsent);
        let report = |id: String| {
            let status = entries.statuses.get(&id).cloned()?;
            Some(v1::ReportedStatus { container_id: id, status: Some(status) })
        };
        unsent.into_iter().filter_map(report).collect()
    }

    /// Waits until there may be unsent statuses.
    pub async fn changed(&self) {
        self.wakeup.notified().await;
    }
}
