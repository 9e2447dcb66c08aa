//! What a node observes of a container.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use warren_proto::v1;

use crate::{
    DRAINING, NODE_FAILURES, OLDEST_WRITTEN_SCHEMA, SCHEMA_17, SCHEMA_18, SCHEMA_19, SCHEMA_21, clock::Timestamp,
};

/// The lifecycle state of a container. It only moves forward, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ContainerState {
    /// Created.
    New,
    /// Not assigned to a node yet; the message says why.
    Pending,
    /// Assigned to a node.
    Assigned,
    /// Accepted by the node's agent.
    Accepted,
    /// Its image and snapshot are being prepared.
    Preparing,
    /// The container runtime creates and starts it.
    Starting,
    /// Running.
    Running,
    /// Exited with code 0.
    Complete,
    /// Stopped on request.
    Shutdown,
    /// Exited with another code.
    Failed,
    /// Could not be run at all.
    Rejected,
}

impl ContainerState {
    /// All states, in order.
    pub const ALL: [Self; 11] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
    ];

    /// Whether it has ended.
    #[must_use]
    pub fn is_terminal(self) -> bool {
        self >= Self::Complete
    }

    /// Whether it ended with a failure.
    #[must_use]
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::Rejected)
    }

    /// Returns the state's name for metric labels and tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
        }
    }
}

/// Durations of a container's operations, in nanoseconds; 0 is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Creating the container.
    pub create_ns: u64,
    /// Starting it.
    pub start_ns: u64,
    /// Stopping it.
    pub stop_ns: u64,
    /// From its start until it listened on all declared TCP ports.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ready_ns: u64,
    /// Before it is created: finding or pulling the image.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pull_ns: u64,
    /// Unpacking the image.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unpack_ns: u64,
    /// Preparing the network.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub network_ns: u64,
    /// Preparing the volumes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub volumes_ns: u64,
    /// From its start until its health check first succeeded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub healthy_ns: u64,
}

impl Timing {
    /// Returns only the fields that schemas before [`DRAINING`] have.
    fn without_new_fields(self) -> Self {
        let Self { create_ns, start_ns, stop_ns, .. } = self;
        Self { create_ns, start_ns, stop_ns, ..Self::default() }
    }
}

pub(super) fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Whether a container is ready to receive requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// Ready at its IPv4 address.
    pub ipv4: bool,
    /// Ready at its IPv6 address.
    pub ipv6: bool,
    /// Why it is not ready.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// When it became ready or stopped being ready, by the leader's clock.
    #[serde(default)]
    pub since: Timestamp,
}

/// The observed status of a container. The manager writes it until the container is assigned, then the node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The lifecycle state.
    pub state: ContainerState,
    /// Reason for the state, as text.
    pub message: String,
    /// When it entered the state.
    pub changed_at: Timestamp,
    /// Exit code of its process; 128 + signal number if a signal ended it.
    pub exit_code: Option<i32>,
    /// When its process started.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// Process id in the node's initial PID namespace; 0 is unknown.
    pub pid: u32,
    /// Durations measured in the kernel.
    pub kernel: Timing,
    /// Durations of the calls to the container runtime.
    pub runtime: Timing,
    /// Whether the OOM killer ended it.
    pub oom_killed: bool,
    /// Whether its first process had no handler for the stop signal.
    pub signal_ignored: bool,
    /// Its addresses in the cluster's network.
    pub addresses: Vec<IpAddr>,
    /// Result of its health check.
    pub health: v1::Health,
    /// Why it is not healthy.
    pub health_message: String,
    /// Whether it is ready to receive requests; `None` if its agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Readiness>,
    /// How often its node restarted it without a manager.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restarts: u32,
    /// Consecutive failures before the latest of these restarts, as its node has counted them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures: Option<u32>,
    /// Digest of the image that its node created it from; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub image_digest: String,
    /// Its copies of project files that have been written to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written_copies: Vec<v1::WrittenCopy>,
    /// Whether its image is being downloaded or unpacked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub downloading: bool,
    /// How far it has got with its start; `None` if its agent has not reported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub startup: Option<v1::Startup>,
}

impl Status {
    /// Returns a status with only these fields set.
    #[must_use]
    pub fn new(state: ContainerState, message: impl Into<String>, at: Timestamp) -> Self {
        Self {
            state,
            message: message.into(),
            changed_at: at,
            exit_code: None,
            started_at: None,
            finished_at: None,
            pid: 0,
            kernel: Timing::default(),
            runtime: Timing::default(),
            oom_killed: false,
            signal_ignored: false,
            addresses: Vec::new(),
            health: v1::Health::Unspecified,
            health_message: String::new(),
            readiness: None,
            restarts: 0,
            failures: None,
            image_digest: String::new(),
            written_copies: Vec::new(),
            downloading: false,
            startup: None,
        }
    }

    /// Removes the fields that a state of this schema does not have.
    pub fn limit_to(&mut self, schema: u32) {
        if schema < SCHEMA_21 {
            self.startup = None;
        }
        if schema < SCHEMA_19 {
            self.downloading = false;
        }
        if schema < SCHEMA_18 {
            self.written_copies.clear();
        }
        if schema < SCHEMA_17 {
            self.image_digest.clear();
        }
        if schema < NODE_FAILURES {
            self.failures = None;
        }
        if schema < DRAINING {
            (self.readiness, self.restarts) = (None, 0);
            (self.kernel, self.runtime) = (self.kernel.without_new_fields(), self.runtime.without_new_fields());
        }
    }

    /// Returns the first schema that has all fields that are set.
    pub(crate) fn since(&self) -> u32 {
        // Lists every field and enum value, so that a new one does not compile until its schema has been decided, here
        // and in `limit_to`.
        const _: fn(Readiness) = |Readiness { ipv4: _, ipv6: _, message: _, since: _ }| {};
        const _: fn(Timing) = |timing| {
            let Timing {
                create_ns: _,
                start_ns: _,
                stop_ns: _,
                ready_ns: _,
                pull_ns: _,
                unpack_ns: _,
                network_ns: _,
                volumes_ns: _,
                healthy_ns: _,
            } = timing;
        };
        const _: fn(ContainerState) = |state| match state {
            ContainerState::New
            | ContainerState::Pending
            | ContainerState::Assigned
            | ContainerState::Accepted
            | ContainerState::Preparing
            | ContainerState::Starting
            | ContainerState::Running
            | ContainerState::Complete
            | ContainerState::Shutdown
            | ContainerState::Failed
            | ContainerState::Rejected => {}
        };
        let Self {
            state: _,
            message: _,
            changed_at: _,
            exit_code: _,
            started_at: _,
            finished_at: _,
            pid: _,
            kernel: _,
            runtime: _,
            oom_killed: _,
            signal_ignored: _,
            addresses: _,
            health: v1::Health::Unspecified | v1::Health::Starting | v1::Health::Healthy | v1::Health::Unhealthy,
            health_message: _,
            readiness: _,
            restarts: _,
            failures,
            image_digest,
            written_copies,
            downloading,
            startup,
        } = self;
        if startup.is_some() {
            return SCHEMA_21;
        }
        if *downloading {
            return SCHEMA_19;
        }
        if !written_copies.is_empty() {
            return SCHEMA_18;
        }
        if !image_digest.is_empty() {
            return SCHEMA_17;
        }
        if failures.is_some() {
            return NODE_FAILURES;
        }
        let mut limited = self.clone();
        limited.limit_to(OLDEST_WRITTEN_SCHEMA);
        if limited == *self { OLDEST_WRITTEN_SCHEMA } else { DRAINING }
    }

    /// Whether it is running and ready to receive requests. Its agent decides about readiness; if the agent does not
    /// report it, the health check does.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.state == ContainerState::Running
            && match &self.readiness {
                Some(readiness) => readiness.ipv4 || readiness.ipv6,
                None => matches!(self.health, v1::Health::Unspecified | v1::Health::Healthy),
            }
    }

    /// Whether it serves, and not only because it has settled without listening.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.serves() && self.readiness.as_ref().is_none_or(|readiness| readiness.message.is_empty())
    }

    /// Sets when readiness last changed: as in the previous status `before` if readiness is the same, else `now`.
    pub fn date_readiness(&mut self, before: &Self, now: Timestamp) {
        let serves = self.serves();
        if let Some(readiness) = &mut self.readiness {
            let known = before.readiness.as_ref().filter(|_| before.serves() == serves);
            readiness.since = known.map_or(now, |known| known.since);
        }
    }

    /// Returns when a container that is ready became ready.
    #[must_use]
    pub fn serves_since(&self) -> Timestamp {
        self.readiness.as_ref().map_or(self.changed_at, |readiness| readiness.since)
    }

    /// Returns why a running container is not ready, if known.
    #[must_use]
    pub fn why_not_ready(&self) -> Option<&str> {
        let of_readiness = self.readiness.as_ref().map_or("", |readiness| &readiness.message);
        let why = if of_readiness.is_empty() { &self.health_message } else { of_readiness };
        (self.state == ContainerState::Running && !self.serves() && !why.is_empty()).then_some(why)
    }

    /// Whether it is ready to receive requests at this address.
    #[must_use]
    pub fn serves_at(&self, address: IpAddr) -> bool {
        self.readiness.as_ref().is_none_or(|ready| if address.is_ipv4() { ready.ipv4 } else { ready.ipv6 })
    }
}
