//! Stops containers, and removes what is left of them.

use std::{sync::Arc, time::Duration};

use super::{Ending, Event, RETRY, SIGKILL, Worker, prepare::retry};
use crate::runtime;

/// How long the client of an ended container may take to learn its exit code.
const CONSOLE_TIMEOUT: Duration = Duration::from_secs(10);

impl Worker {
    pub(super) async fn signal(&self, signal: u32, all: bool) {
        // If containerd is restarting, the signal is delivered when it is back.
        let signalled = retry(|| self.shared.containerd.kill_task(&self.id, signal, all));
        match tokio::time::timeout(self.shared.node.runtime_timeout, signalled).await {
            Ok(Ok(())) => {}
            Ok(Err(ending)) => {
                tracing::warn!(container = self.id, signal, ?ending, "a container could not be signalled")
            }
            Err(_) => tracing::warn!(container = self.id, signal, "the container runtime does not answer"),
        }
    }

    /// Kills the container's shim, which does not respond: containerd then removes the task itself. `what` is the
    /// operation that timed out. Returns a message for the container's status.
    pub(super) async fn end_shim(&self, what: &str) -> String {
        let seconds = self.shared.node.runtime_timeout.as_secs_f64();
        let message = format!(
            "the container runtime did not {what} the container within {seconds} s (the agent's --runtime-timeout-s)"
        );
        tracing::warn!(container = self.id, message, "the container's shim is killed");
        self.explain(message.clone());
        self.kill_shim().await;
        message
    }

    /// Kills a shim that is left although the container has no task. containerd forgets a shim if the creation of its
    /// task is cancelled, and the log writer of that shim would block the next one.
    pub(super) async fn kill_stray_shim(&self) {
        if self.may_have_stray_shim {
            self.kill_shim().await;
        }
    }

    async fn kill_shim(&self) {
        let id = self.id.clone();
        // A panic is logged.
        let _ = tokio::task::spawn_blocking(move || runtime::kill_shim(&id)).await;
    }

    pub(super) fn kill_later(&self, after: Duration) {
        let sender = self.sender.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            // If the worker has finished, there is nothing to kill.
            let _ = sender.send(Event::KillDue);
        });
    }

    /// Removes everything that is left of the container. Retries until it succeeds.
    pub(super) async fn clean(&self) {
        // A task that has not ended must be removed all the same.
        let _ = tokio::time::timeout(CONSOLE_TIMEOUT, self.shared.consoles.released(&self.id)).await;
        loop {
            // Never cancelled: containerd would leave the deletion unfinished.
            let mut deletion = std::pin::pin!(self.shared.containerd.delete_task(&self.id));
            let deleted = match tokio::time::timeout(self.shared.node.runtime_timeout, &mut deletion).await {
                Ok(deleted) => deleted,
                Err(_) => {
                    let _ = self.end_shim("delete").await;
                    deletion.await
                }
            };
            let cleaned = match deleted {
                Ok(()) => {
                    self.kill_stray_shim().await;
                    match self.lifecycle.ending() {
                        // Its record keeps its files and its image until it resumes.
                        Some(Ending::Suspended) => Ok(()),
                        _ => self.shared.containerd.remove_container(&self.id).await,
                    }
                }
                Err(error) => {
                    // A task that was created and never started must be killed first.
                    let _ = self.shared.containerd.kill_task(&self.id, SIGKILL, true).await;
                    Err(error)
                }
            };
            let cleaned = match cleaned {
                Ok(()) => self.shared.network.detach(&self.id).await.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            match cleaned {
                Ok(()) => {
                    tokio::task::block_in_place(|| self.shared.logs.ended(&self.id));
                    self.shared.secrets.remove(&self.id);
                    self.shared.files.remove_copies(&self.id).await;
                    let (volumes, id) = (self.shared.volumes.clone(), self.id.clone());
                    // A panic is logged, and affects only the volume.
                    let _ = tokio::task::spawn_blocking(move || volumes.release(&id)).await;
                    self.shared.writers.remove(&self.id);
                    if self.assignment.as_ref().is_some_and(|assignment| !assignment.root_id.is_empty()) {
                        Arc::clone(&self.shared).remove_unneeded_roots().await;
                    }
                    return;
                }
                Err(error) => tracing::debug!(container = self.id, %error, "a container is not removed yet"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
