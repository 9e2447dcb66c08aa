//! Errors of the commands that run on a machine of the cluster.

use std::time::Duration;

use warren_agent::{agent, membership};
use warren_agent_runtime::{self as runtime};
use warren_manager::{
    VaultError,
    data::{backup, formation},
};

use super::Error;

/// Why this machine's manager, agent or containerd could not do something.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("{what} of this machine is configured, but not ready after {} s: {why}", timeout.as_secs())]
    NotSettled { what: &'static str, timeout: Duration, why: String },
    #[error("there is no image {0:?} on this node")]
    NoImage(String),
    // Errors of containerd and files do not include their causes in the message.
    #[error("{}", warren_telemetry::describe(.0))]
    Runtime(#[from] runtime::Error),
    #[error(transparent)]
    Formation(#[from] formation::Error),
    #[error(transparent)]
    Membership(#[from] membership::Error),
    #[error(transparent)]
    Backup(#[from] backup::Error),
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error(transparent)]
    Manager(#[from] warren_manager::Error),
    #[error(transparent)]
    Agent(#[from] agent::Error),
}

impl<E> From<E> for Error
where
    NodeError: From<E>,
{
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

impl NodeError {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Formation(formation::Error::Taken(_))
            | Self::Membership(
                membership::Error::Taken(_) | membership::Error::Joined(_) | membership::Error::Disowned { .. },
            ) => 5,
            Self::Formation(_) | Self::Membership(_) => 8,
            Self::Backup(backup::Error::Formation(formation::Error::Taken(_))) => 5,
            Self::Backup(backup::Error::Vault(VaultError::UnlockKey | VaultError::NoUnlockKey))
            | Self::Vault(VaultError::UnlockKey) => 6,
            Self::Backup(backup::Error::Restic(_) | backup::Error::Repository(_)) => 1,
            Self::Backup(_) | Self::Vault(_) => 8,
            Self::NoImage(_) => 3,
            Self::Runtime(error) if error.is_transient() => 4,
            Self::Runtime(runtime::Error::NoSuchImage(_)) => 3,
            Self::Runtime(_) | Self::NotSettled { .. } => 1,
            Self::Manager(error) => error.exit_code(),
            Self::Agent(error) => error.exit_code(),
        }
    }
}
