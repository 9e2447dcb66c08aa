//! What the signals of a service measure, and which counts an increase of a metric adds to them.
//!
//! Several metrics feed one signal: the requests that a service serves have a counter by result, a histogram of times,
//! and a counter of rejections.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use warren_measurements::{
    Increase,
    limits::LONG,
    topic::{FAILED, MAYBE_UNANSWERED, Topic, UNANSWERED, is_readable},
};
use warren_proto::v1::ActivitySignal as Signal;

use super::counts::Counts;

/// What a track counts. Unless a variant says otherwise, its subject is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Measure {
    /// Requests through the ingress.
    Ingress,
    /// Requests from any client.
    Served,
    /// Those of them that reach the container that is the subject.
    Replica,
    /// Requests to the subject.
    Calls,
    /// Attempts to connect to the subject.
    Connects,
    /// Failed look-ups of the subject.
    Name,
    /// The times of all DNS queries.
    Queries,
    /// Time on a CPU.
    Cpu,
    /// Waits at the CPU limit.
    Throttled,
    /// Waits for a CPU behind the subject.
    Preempted,
    /// Waits for the resource that is the subject.
    Pressure,
    /// Only the times at which it has had no ready container.
    Down,
    /// The calls that have failed for one reason. The subject is the peer, a space, and the reason.
    Reason,
    /// The requests through the ingress whose route is the subject.
    Route,
}

impl Measure {
    pub(super) fn of(signal: Signal) -> Option<Self> {
        Some(match signal {
            Signal::Requests | Signal::AbandonedRequests | Signal::RequestDurations | Signal::Streams => Self::Ingress,
            Signal::Served | Signal::ServedDurations | Signal::RejectedServed => Self::Served,
            Signal::Calls | Signal::CallDurations | Signal::RejectedCalls => Self::Calls,
            Signal::Connects | Signal::ConnectDurations => Self::Connects,
            Signal::RouteRequests | Signal::RouteDurations => Self::Route,
            Signal::CallErrors => Self::Reason,
            Signal::NameFailures => Self::Name,
            Signal::QueryDurations => Self::Queries,
            Signal::Running => Self::Cpu,
            Signal::Throttled => Self::Throttled,
            Signal::Preempted => Self::Preempted,
            Signal::Pressure => Self::Pressure,
            _ => return None,
        })
    }

    /// Returns the subject of the track to which a topic adds.
    pub(super) fn subject(self, topic: &Topic) -> Cow<'_, str> {
        match self {
            // The topic of served requests is their protocol, and all protocols make one signal.
            Self::Served | Self::Queries => "".into(),
            Self::Reason => format!("{} {}", topic.subject, topic.fault).into(),
            _ => topic.subject.as_str().into(),
        }
    }

    /// Whether it counts seconds in which threads could not run.
    pub(super) fn is_of_waiting(self) -> bool {
        matches!(self, Self::Throttled | Self::Preempted | Self::Pressure)
    }

    /// Returns how the operations of a topic have failed, if they have.
    pub(super) fn failure(self, topic: &Topic) -> Option<&str> {
        match topic.fault.as_str() {
            "" => None,
            // A server cannot tell whether a client has waited for an answer; the client's own trouble may.
            MAYBE_UNANSWERED if self != Self::Calls => None,
            failure => Some(failure),
        }
    }

    /// Returns what the increase of one series adds.
    pub(super) fn counts(self, signal: Signal, topic: &Topic, increase: &Increase) -> Counts {
        let amount = increase.amount as f32;
        let mut counts = Counts::default();
        if self == Self::Cpu || self.is_of_waiting() {
            counts.seconds = amount;
        } else if increase.durations.count() > 0 {
            counts.timed = amount;
            counts.seconds = increase.durations.sum() as f32;
            let long = increase.durations.above(LONG.into());
            counts.long = long.count() as f32;
            counts.long_seconds = long.sum() as f32;
            // Other operations have a counter of their own.
            if self == Self::Queries {
                counts.all = amount;
            }
        } else if matches!(signal, Signal::RejectedCalls | Signal::RejectedServed) {
            counts.rejected = amount;
        } else if signal != Signal::AbandonedRequests {
            // Abandoned requests are among the responses already, with the status 499.
            counts.all = amount;
        }

        if let Some(failure) = self.failure(topic) {
            counts.failed = amount;
            if matches!(failure, UNANSWERED | MAYBE_UNANSWERED | "timeout") {
                counts.unanswered = amount;
            }
        }
        if matches!(signal, Signal::Calls | Signal::Served) && has_unreadable_results(increase) {
            counts.unreadable = amount;
        }
        counts
    }
}

fn has_unreadable_results(increase: &Increase) -> bool {
    let Some(protocol) = increase.labels.get("protocol") else { return false };
    match increase.labels.get("result") {
        // Under TLS, that is an aborted handshake.
        Some(FAILED) => false,
        // Agents of earlier releases cannot read HTTP/2.
        Some("answered") if protocol == "http2" => true,
        _ => !is_readable(protocol),
    }
}
