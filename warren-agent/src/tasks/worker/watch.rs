//! Watches a container's process: its exit, health and readiness.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use warren_proto::v1;
use warren_rollout::time::unix;
use warren_spec::Stack;

use super::{Event, RETRY, Shared, Worker, end_trace, now, timestamp};
use crate::{
    health::{self, CheckedContainer, Health},
    readiness::{self, Expectation, Start},
    runtime::TaskState,
    tasks::board::metric_name,
};

/// Exit code of a container whose exit was missed.
pub(crate) const LOST: i32 = 255;

fn expectation(shared: &Shared, assignment: &v1::Assignment) -> Expectation {
    Expectation::of(&shared.directory.tables().borrow(), &assignment.service_id)
}

impl Worker {
    /// Waits for the container's exit and reports it, also across a restart of containerd.
    pub(super) fn watch_exit(&self) {
        let (shared, id, sender) = (Arc::clone(&self.shared), self.id.clone(), self.sender.clone());
        tokio::spawn(async move {
            let code = loop {
                match shared.containerd.wait_task(&id).await {
                    Ok((code, at)) => {
                        if let Some(at) = at {
                            shared.board.amend(&id, |status| status.finished_at = Some(timestamp(at)));
                        }
                        break code;
                    }
                    // containerd has lost the task, for example because the task ended while containerd was restarting.
                    // The probes may have seen the exit.
                    Err(error) if error.is_not_found() => break shared.board.exit_code(&id).unwrap_or(LOST),
                    Err(error) => {
                        tracing::debug!(container = id, %error, "waiting for a container's exit was interrupted");
                        tokio::time::sleep(RETRY).await;
                    }
                }
                if sender.is_closed() {
                    return;
                }
            };
            // If the worker has finished, it has already handled the container's end.
            let _ = sender.send(Event::Exited(code));
        });
    }

    /// Polls the state of a container until containerd reports it. One that was created but not started is stopped: its
    /// previous agent ended in between, and nothing else would ever start it. `known_pid` is 0 if its process is
    /// unknown, too.
    pub(super) fn watch_state(&self, known_pid: u32) {
        let (shared, id, sender) = (Arc::clone(&self.shared), self.id.clone(), self.sender.clone());
        tokio::spawn(async move {
            while !sender.is_closed() {
                match shared.containerd.task(&id).await {
                    Ok(Some((TaskState::Created, _))) => {
                        let _ = sender
                            .send(Event::Unhealthy("the agent stopped before the container was started".to_owned()));
                        return;
                    }
                    Ok(Some((TaskState::Unknown, _))) | Err(_) => tokio::time::sleep(RETRY).await,
                    Ok(Some((_, pid))) if known_pid == 0 => {
                        let _ = sender.send(Event::Found(pid));
                        return;
                    }
                    Ok(_) => return,
                }
            }
        });
    }

    /// Completes the container's health check with that of its image. The result is cached with the assignment, because
    /// the image's name may refer to another image by the time that the agent restarts.
    pub(super) fn resolve_check(&mut self, of_image: &v1::HealthCheck) {
        if let Some(spec) = self.assignment.as_mut().and_then(|assignment| assignment.spec.as_mut()) {
            spec.health_check = spec.health_check.take().and_then(|check| health::resolve(check, of_image));
        }
    }

    /// Runs the container's health check until it ends, if its service has one.
    pub(super) fn watch_health(&self, pid: u32) {
        let spec = self.assignment.as_ref().and_then(|assignment| assignment.spec.as_ref());
        let Some(check) = spec.and_then(|spec| spec.health_check.clone()) else { return };
        let status = self.shared.board.get(&self.id).unwrap_or_default();
        let keep_unhealthy = check.keep_unhealthy;
        // Keep the health from before the agent's restart until a check finds otherwise.
        let health = match status.health() {
            v1::Health::Healthy => Health::Healthy,
            v1::Health::Unhealthy if keep_unhealthy => Health::Unhealthy,
            _ => Health::Starting,
        };
        if health == Health::Starting {
            self.note_in_memory(|status| status.health = v1::Health::Starting.into());
        }
        let Some(assignment) = self.assignment.clone() else { return };
        let subject = CheckedContainer {
            containerd: self.shared.containerd.clone(),
            id: self.id.clone(),
            stack: Stack::split(&assignment.service_name).0,
            pid,
            addresses: status.addresses,
            check,
            health,
        };
        let (shared, sender) = (Arc::clone(&self.shared), self.sender.clone());
        let (is_timed, began) = (self.is_started_by_this_agent(), Instant::now());
        let changed = move |health: Health, why: String| {
            // Also on disk, for a restarted agent.
            shared.note(&assignment, |status| {
                let runtime = status.runtime.get_or_insert_default();
                if is_timed && health == Health::Healthy && runtime.healthy_nanos == 0 {
                    runtime.healthy_nanos = began.elapsed().as_nanos() as u64;
                }
                let health = match health {
                    Health::Starting => v1::Health::Starting,
                    Health::Healthy => v1::Health::Healthy,
                    Health::Unhealthy => v1::Health::Unhealthy,
                };
                status.health = health.into();
                status.health_message.clone_from(&why);
            });
            shared.board.hint(&assignment.container_id);
            let has_failed = health == Health::Unhealthy && !keep_unhealthy;
            if has_failed {
                // If the worker has finished, there is nothing to stop.
                let _ = sender.send(Event::Unhealthy(format!("unhealthy: {why}")));
            }
            !has_failed
        };
        let (board, id) = (self.shared.board.clone(), self.id.clone());
        let startup = move || board.get(&id).unwrap_or_default().startup.unwrap_or_default();
        let (checks, ended) = (self.shared.checks.clone(), self.ended.clone());
        tokio::spawn(async move { ended.run_until_cancelled(checks.watch(subject, startup, changed)).await });
    }

    /// Whether this agent has started the container. If it was found running, durations since its start are unknown.
    fn is_started_by_this_agent(&self) -> bool {
        *self.took.lock() != v1::Timing::default()
    }

    /// Returns the conditions for the container to be ready.
    pub(super) fn readiness(&self) -> readiness::Criteria {
        let assignment = self.assignment.as_ref();
        let spec = assignment.and_then(|assignment| assignment.spec.clone()).unwrap_or_default();
        readiness::Criteria::new(&spec, assignment.map_or(&[], |assignment| &assignment.tcp_ports))
    }

    /// Returns the container's start, as far as it has got by `status`.
    fn start_from(&self, status: v1::Startup) -> Start {
        let spec = self.assignment.as_ref().and_then(|assignment| assignment.spec.clone()).unwrap_or_default();
        Start::new(&spec, &self.readiness(), status)
    }

    /// Notes whether a container whose process has just begun to run is starting or ready.
    pub(super) fn note_first_readiness(&self) {
        let expected =
            self.assignment.as_ref().map(|assignment| expectation(&self.shared, assignment)).unwrap_or_default();
        let health = self.shared.board.get(&self.id).unwrap_or_default().health();
        let mut start = self.start_from(v1::Startup { is_starting: true, ..Default::default() });
        start.advance(&expected, &BTreeSet::new(), health, Duration::ZERO);

        let is_ready = self.readiness().is_immediate() && start.admit(&expected);
        if is_ready {
            end_trace(&self.starting);
        }
        self.note_in_memory(|status| {
            status.readiness = Some(v1::Readiness { ipv4: is_ready, ipv6: is_ready, ..Default::default() });
            status.startup = Some(start.status().clone());
        });
    }

    /// Watches the container's readiness until it ends. A container that does not listen in time has failed.
    pub(super) fn watch_ready(&self, pid: u32) {
        let wanted = self.readiness();
        let Some(assignment) = self.assignment.clone() else { return };
        let v1::ContainerStatus { addresses, readiness: known, startup, started_at, .. } =
            self.shared.board.get(&self.id).unwrap_or_default();
        let network = assignment.spec.as_ref().map(|spec| spec.network()).unwrap_or_default();
        let has_udp = {
            let tables = self.shared.directory.tables();
            let tables = tables.borrow();
            let mut ports = tables.services.get(&assignment.service_id).into_iter().flat_map(|service| &service.ports);
            ports.any(|port| port.protocol() == v1::Protocol::Udp)
        };
        let is_timed = self.is_started_by_this_agent() && !wanted.ports().is_empty();
        let mut reported = known.clone().zip(startup.clone());
        let was_ready = known.is_some_and(|known| known.ipv4 || known.ipv6);
        // The previous agent may have ended before it has noted the start.
        let startup = startup.unwrap_or(v1::Startup { is_starting: !was_ready, ..Default::default() });
        let was_adopted = !self.is_started_by_this_agent() && started_at.is_some();
        let age = if was_adopted { unix(Some(now())).saturating_sub(unix(started_at)) } else { Duration::ZERO };
        let subject = readiness::WatchedContainer {
            process: pid,
            is_host: network == v1::NetworkMode::Host,
            addresses: addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            wanted: if has_udp { wanted.with_udp() } else { wanted },
            start: self.start_from(startup),
            age,
            was_ready,
            is_probed: self.shared.is_probed,
        };
        let (shared, sender, ended) = (Arc::clone(&self.shared), self.sender.clone(), self.ended.clone());
        let starting = Arc::clone(&self.starting);
        let began = Instant::now();
        tokio::spawn(async move {
            let id = &assignment.container_id;
            let health = || shared.board.get(id).unwrap_or_default().health();
            let report = |readiness: v1::Readiness, startup: &v1::Startup| {
                let current = Some((readiness.clone(), startup.clone()));
                if reported == current {
                    return;
                }
                reported = current;
                shared.note(&assignment, |status| {
                    let runtime = status.runtime.get_or_insert_default();
                    let is_ready = readiness.ipv4 || readiness.ipv6;
                    if is_ready {
                        end_trace(&starting);
                    }
                    if is_timed && is_ready && runtime.ready_nanos == 0 {
                        runtime.ready_nanos = began.elapsed().as_nanos() as u64;
                        shared.timings.ready(&metric_name(&assignment), began.elapsed());
                    }
                    status.readiness = Some(readiness);
                    status.startup = Some(startup.clone());
                });
            };
            let watch = subject.watch(shared.board.hints(id), health, || expectation(&shared, &assignment), report);
            if let Some(why) = ended.run_until_cancelled(watch).await {
                // If the worker has finished, there is nothing to stop.
                let _ = sender.send(Event::Unhealthy(why));
            }
        });
    }
}
