//! Suspends a container when its machine shuts down, and resumes it after the boot (ADR 73).

use std::{sync::Arc, time::Duration};

use tokio_util::task::AbortOnDropHandle;
use warren_proto::v1::{self, ContainerState};

use super::{Action, DRAIN, Ending, Event, RETRY, Worker};
use crate::{directory::Tables, lease};

/// Why a container is not ready from its drain until it has resumed.
pub(super) const SHUTTING_DOWN: &str = "stopped for a shutdown of its node";
/// The longest `drainDelay` at a shutdown, which systemd cuts short after half an hour.
const MAX_DRAIN_DELAY: Duration = Duration::from_secs(60);
/// How long the container runtime may take to kill and remove a container, before the shutdown goes on without it.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for dependencies after a boot. They may never become ready.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(120);

impl Worker {
    /// Gives the container a place in the order of a shutdown, until the result is dropped.
    pub(super) fn follow_shutdown(&self) -> AbortOnDropHandle<()> {
        let place = self.shared.stop_order.enter(self.service());
        let shutdown = self.shutdown_event();
        let (shared, sender, removing) = (Arc::clone(&self.shared), self.sender.clone(), self.removing.clone());
        let (id, service, stop_timeout) = (self.id.clone(), self.service().to_owned(), self.stop.timeout);
        AbortOnDropHandle::new(tokio::spawn(async move {
            place.turn(&shared.directory).await;
            tracing::info!(container = id, service, "stopping a container for the shutdown");
            // If the worker has finished, there is nothing to stop.
            let _ = sender.send(shutdown);
            removing.cancel();

            let drain = DRAIN + drain_delay(&shared.directory.tables().borrow(), &service);
            tokio::time::sleep(drain + stop_timeout + CLEANUP_TIMEOUT).await;
            tracing::warn!(container = id, service, "a container was not removed in time; the shutdown goes on");
            place.give_up();
        }))
    }

    fn shutdown_event(&self) -> Event {
        Event::Shutdown(match &self.assignment {
            Some(assignment) if assignment.at_most_once() => Ending::Failed("its node has shut down".to_owned()),
            _ => Ending::Suspended,
        })
    }

    /// Passes an event to the state machine. During a shutdown, a container that fails before its turn is suspended
    /// too: what it depends on may have stopped on another machine.
    pub(super) fn handle(&mut self, event: Event) -> Vec<Action> {
        if !self.shared.stop_order.has_begun() {
            return self.lifecycle.on(event);
        }
        match event {
            Event::Unhealthy(_) => self.lifecycle.on(self.shutdown_event()),
            Event::Exited(_) => {
                // Nothing is left to drain.
                let _ = self.lifecycle.on(self.shutdown_event());
                self.lifecycle.on(event)
            }
            event => self.lifecycle.on(event),
        }
    }

    /// Returns how much longer than usual the container drains.
    pub(super) fn drain_delay(&self) -> Duration {
        if !self.lifecycle.is_shutting_down() {
            return Duration::ZERO;
        }
        drain_delay(&self.shared.directory.tables().borrow(), self.service())
    }

    /// Reports a container that was stopped for a shutdown. To the managers it has not ended: they would replace it, or
    /// apply its restart policy.
    pub(super) fn report_suspension(&self) {
        self.shared.board.set_suspended(&self.id, true);
        self.note(|status| {
            // One that was only just assigned has no state yet.
            status.set_state(status.state().max(ContainerState::Preparing));
            status.pid = 0;
            status.downloading = false;
            status.readiness = Some(v1::Readiness { message: SHUTTING_DOWN.to_owned(), ..Default::default() });
        });
    }

    /// Waits until a suspended container may start again, is removed, or the agent stops.
    pub(super) async fn resume(&self) {
        let is_due = async {
            self.wait_for_assignments().await;
            let _ = tokio::time::timeout(DEPENDENCY_TIMEOUT, self.wait_for_dependencies()).await;
        };
        if self.removing.run_until_cancelled(is_due).await.is_none() {
            return;
        }
        tracing::info!(container = self.id, service = self.service(), "resuming a container after a shutdown");
        self.shared.board.set_suspended(&self.id, false);
        self.note_in_memory(|status| {
            let v1::ContainerStatus { addresses, restarts, failures, .. } = std::mem::take(status);
            *status = v1::ContainerStatus { addresses, restarts, failures, ..Default::default() };
            status.set_state(ContainerState::Preparing);
        });
    }

    /// Waits until a manager has confirmed the assignments, or none has answered for a while. The container may have
    /// been replaced while its node was down.
    async fn wait_for_assignments(&self) {
        let needs_manager = self.assignment.as_ref().is_some_and(|assignment| {
            let must_never_run_twice = lease::can_move(assignment);
            let lacks_secrets =
                assignment.spec.as_ref().is_some_and(|spec| !self.shared.secrets.has_all(&self.stack(), spec));
            must_never_run_twice || lacks_secrets
        });
        tokio::select! {
            () = self.shared.has_assignments.cancelled() => {}
            () = self.shared.has_been_alone.cancelled(), if !needs_manager => {}
        }
    }

    /// Waits while a dependency has containers, but none that is ready. A client that fails without it may have no
    /// restart policy.
    async fn wait_for_dependencies(&self) {
        let is_starting = |service: &v1::ServiceEntry| {
            // The directory omits this node's containers until the leader has noticed that the node is back.
            let has_containers = !service.endpoints.is_empty() || self.shared.stop_order.has(&service.name);
            has_containers && !service.endpoints.iter().any(|endpoint| endpoint.healthy)
        };
        let must_wait = |tables: &Tables| {
            let Some(rules) = tables.stop_rules_of(self.service()) else { return false };
            tables.services.values().filter(|service| rules.depends_on.contains(&service.name)).any(is_starting)
        };
        let tables = self.shared.directory.tables();
        while must_wait(&tables.borrow()) {
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn drain_delay(tables: &Tables, service: &str) -> Duration {
    let delay = tables.stop_rules_of(service).and_then(|rules| rules.drain_delay);
    delay.and_then(|delay| Duration::try_from(delay).ok()).unwrap_or_default().min(MAX_DRAIN_DELAY)
}
