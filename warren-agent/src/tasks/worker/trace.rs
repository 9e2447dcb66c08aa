//! The spans of a container.

use parking_lot::Mutex;
use tracing::Span;
use warren_proto::v1;
use warren_telemetry::signals;

use super::{Action, Ending, Worker};

impl Worker {
    /// Begins the span of the container's start, as a part of the trace of the API call that caused it.
    pub(super) fn begin_trace(&self) {
        let Some(assignment) = &self.assignment else { return };
        let (id, service) = (&self.id, self.service());
        let span =
            tracing::info_span!("start", otel.name = "start container", container.id = id, warren.service = service);
        signals::set_parent(&span, &assignment.traceparent);
        self.shared.board.set_trace(&self.id, signals::traceparent(&span));
        *self.starting.lock() = Some(span);
    }

    /// Returns the trace span of an action.
    pub(super) fn span(&self, action: &Action) -> Span {
        let name = match action {
            Action::Report => return Span::none(),
            Action::Prepare => "container prepare",
            Action::Start => "container start",
            Action::Drain => "container drain",
            Action::Stop => "container stop",
            Action::Kill => "container kill",
            Action::Clean => "container clean",
        };
        let starting = self.starting.lock();
        let parent = starting.as_ref().and_then(Span::id);
        let (id, service) = (&self.id, self.service());
        tracing::info_span!(parent: parent, "container", otel.name = name, container.id = id, warren.service = service)
    }

    /// Logs an ending that is a failure, and makes it that of the container's start if this has not ended.
    pub(super) fn trace_ending(&self, ending: &Ending) {
        let Some(kind) = error_type(ending) else { return };
        let starting = self.starting.lock().clone().unwrap_or_else(Span::none);
        signals::fail(&starting, kind);
        let why = match ending {
            // The reason has the output of the health check, which may be secret.
            _ if self.lifecycle.unhealthy().is_some() => "it was stopped as unhealthy".to_owned(),
            Ending::Rejected(why) | Ending::Failed(why) => v1::ExecFailed::without_arguments(why.clone()),
            Ending::Exited(code) | Ending::Stopped(code) => format!("exited with code {code}"),
            Ending::Cancelled | Ending::Suspended => return,
        };
        starting
            .in_scope(|| tracing::error!(container = self.id, service = self.service(), why, "a container has failed"));
    }
}

/// Marks the current span if its step has failed.
pub(super) fn end_step(ending: &Ending) {
    if let Some(kind) = error_type(ending) {
        signals::fail(&Span::current(), kind);
    }
}

/// Ends the span of a container's start.
pub(super) fn end_trace(starting: &Mutex<Option<Span>>) {
    drop(starting.lock().take());
}

fn error_type(ending: &Ending) -> Option<&'static str> {
    match ending {
        Ending::Exited(0) | Ending::Stopped(_) | Ending::Cancelled | Ending::Suspended => None,
        Ending::Exited(_) => Some("exited"),
        Ending::Rejected(_) => Some("rejected"),
        Ending::Failed(_) => Some("failed"),
    }
}
