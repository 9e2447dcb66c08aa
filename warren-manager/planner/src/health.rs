//! What the leader has observed of a node.

use std::time::Duration;

use warren_spec::Controllers;

/// A node's health, as observed by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It is too early to consider the node down: it was not heard from since this manager became the leader, or most
    /// nodes were silent together and are coming back.
    Unknown,
    /// The node's agent is reachable.
    Ready,
    /// Reachable, but the node went down too often recently and receives no new containers.
    Unsteady,
    /// Reachable, but a condition of the node prevents containers from being started.
    NotReady,
    /// The node was silent for too long.
    Down,
}

impl Health {
    /// Returns the name that metric labels and tables use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Ready => "ready",
            Self::Unsteady => "unsteady",
            Self::NotReady => "not_ready",
            Self::Down => "down",
        }
    }

    /// Whether the node's agent is reachable.
    #[must_use]
    pub fn is_reachable(self) -> bool {
        matches!(self, Self::Ready | Self::Unsteady | Self::NotReady)
    }
}

/// A node's health, how long it has been down, and which limits it cannot enforce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The node's health.
    pub health: Health,
    /// How long the node has been down; zero if it is not.
    pub down_for: Duration,
    /// The cgroup controllers that the node lacks.
    pub absent_controllers: Controllers,
    /// Whether its agent is reachable, and about to stop all containers.
    pub is_shutting_down: bool,
}

impl From<Health> for Standing {
    fn from(health: Health) -> Self {
        Self { health, down_for: Duration::ZERO, absent_controllers: Controllers::default(), is_shutting_down: false }
    }
}
