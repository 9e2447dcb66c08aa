//! An operator's role and stacks, on the command line and in output.

use std::time::Duration;

use clap::ValueEnum;
use warren_proto::v1;

use crate::output;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum GrantedRole {
    /// Read objects, logs and measurements, without values that may be secret.
    Viewer,
    /// Read and change the stacks named with --stack.
    Deployer,
    /// Do everything.
    Admin,
}

impl GrantedRole {
    pub(super) fn to_proto(self) -> v1::OperatorRole {
        match self {
            Self::Viewer => v1::OperatorRole::Viewer,
            Self::Deployer => v1::OperatorRole::Deployer,
            Self::Admin => v1::OperatorRole::Admin,
        }
    }
}

/// Formats an operator's role, stacks and expiry.
pub(super) fn describe(
    role: v1::OperatorRole,
    stacks: &[String],
    expires_at: Option<pbjson_types::Timestamp>,
) -> [String; 3] {
    let role = match role {
        v1::OperatorRole::Viewer => "viewer",
        v1::OperatorRole::Deployer => "deployer",
        // Managers without roles have only admins.
        v1::OperatorRole::Admin | v1::OperatorRole::Unspecified => "admin",
    };
    let expires = match output::left(expires_at.as_ref()) {
        None => "never".to_owned(),
        Some(Duration::ZERO) => output::ago(expires_at.as_ref()),
        Some(left) => format!("in {}", warren_spec::coarse(left)),
    };
    [role.to_owned(), if stacks.is_empty() { "(all)".to_owned() } else { stacks.join(",") }, expires]
}
