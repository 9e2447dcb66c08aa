//! Loads the eBPF probes. The agent also runs without them.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_proto::v1;
use warren_watchdog::vital;

use crate::{
    probes::{self, Absence, Events, Groups, Maps, read_events, report_dns},
    tasks::{Board, handle_kernel_event},
};

/// The probes in use, or why there are none.
pub(super) enum Probing {
    Kernel(Arc<Maps>, Arc<Mutex<Groups>>),
    Absent(Absence),
}

impl Probing {
    pub(super) async fn start(options: Option<probes::Options>) -> Self {
        let Some(options) = options else { return Self::Absent(Absence::disabled()) };
        let opened = tokio::task::spawn_blocking(move || {
            let maps = Maps::open(&options).map_err(|error| Absence::of(&error))?;
            let groups = Groups::load(&maps, &options);
            Ok::<_, Absence>((maps, groups))
        })
        .await;
        match opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
            Ok((maps, groups)) => Self::Kernel(Arc::new(maps), Arc::new(Mutex::new(groups))),
            Err(absence) => {
                tracing::warn!(
                    reason = absence.reason.name(),
                    why = %absence,
                    "the eBPF probes cannot be loaded: container timings are measured around runtime calls instead"
                );
                Self::Absent(absence)
            }
        }
    }

    pub(super) fn maps(&self) -> Option<&Maps> {
        match self {
            Self::Kernel(maps, _) => Some(maps),
            Self::Absent(_) => None,
        }
    }

    pub(super) fn kernel(&self) -> Option<(Arc<Maps>, Arc<Mutex<Groups>>)> {
        match self {
            Self::Kernel(maps, groups) => Some((Arc::clone(maps), Arc::clone(groups))),
            Self::Absent(_) => None,
        }
    }

    pub(super) fn report(&self) -> v1::ProbeReport {
        match self {
            Self::Kernel(..) => v1::ProbeReport { lifecycle: true, dns: true, message: String::new() },
            Self::Absent(why) => v1::ProbeReport { lifecycle: false, dns: false, message: why.to_string() },
        }
    }

    pub(super) fn epoch(&self) -> String {
        match self {
            Self::Kernel(maps, _) => format!("{:016x}", maps.epoch()),
            Self::Absent(_) => format!("{:016x}", rand::random::<u64>()),
        }
    }
}

/// Handles single lifecycle and DNS events from the probes.
pub(super) fn follow_kernel(
    maps: &Arc<Maps>,
    groups: &Arc<Mutex<Groups>>,
    board: &Board,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) {
    let Events { mut lifecycle, mut dns } = match read_events(maps, tasks) {
        Ok(events) => events,
        Err(error) => {
            // Counts and histograms do not depend on these events.
            tracing::error!(
                error = probes::describe(&error),
                "events of the eBPF probes cannot be read; counts and histograms still work"
            );
            return;
        }
    };
    let (maps, groups, board, shutdown) = (Arc::clone(maps), Arc::clone(groups), board.clone(), shutdown.clone());
    tasks.spawn(vital(async move {
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(event) = lifecycle.recv() => {
                    tracing::debug!(container = event.id, phase = ?event.kind, took_ns = event.duration_ns, "kernel");
                    probes::settle_usage(&event, &maps, &groups);
                    maps.keep_sample(&event);
                    if let Some(exemplar) = handle_kernel_event(&board, &event) {
                        groups.lock().add_exemplar(&event, exemplar);
                    }
                }
                Some(event) = dns.recv() => report_dns(&event, &groups),
                else => return,
            }
        }
    }));
}
