//! What an operator may do: a role, and the stacks that it applies to.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

/// The role of an operator. Each includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OperatorRole {
    /// Reads all but the values that may be secret.
    Viewer,
    /// Reads and changes the objects of stacks.
    Deployer,
    /// Does everything.
    Admin,
}

/// The permissions of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Decides which methods the operator may call.
    pub role: OperatorRole,
    /// The stacks that the role applies to. Empty for an admin, and for a viewer of all stacks.
    pub stacks: BTreeSet<Stack>,
}

// === impl OperatorRole ===

impl OperatorRole {
    /// Converts from protobuf; `None` if it is unspecified.
    pub fn from_proto(role: v1::OperatorRole) -> Option<Self> {
        [Self::Viewer, Self::Deployer, Self::Admin].into_iter().find(|own| own.to_proto() == role)
    }

    /// Converts to protobuf.
    pub fn to_proto(self) -> v1::OperatorRole {
        match self {
            Self::Viewer => v1::OperatorRole::Viewer,
            Self::Deployer => v1::OperatorRole::Deployer,
            Self::Admin => v1::OperatorRole::Admin,
        }
    }
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        })
    }
}

// === impl Grant ===

impl Grant {
    /// All permissions.
    pub const ADMIN: Self = Self { role: OperatorRole::Admin, stacks: BTreeSet::new() };

    /// Whether it allows everything.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.role == OperatorRole::Admin
    }

    /// Whether the role applies to all stacks. A deployer's never does.
    #[must_use]
    pub fn covers_all(&self) -> bool {
        self.stacks.is_empty() && self.role != OperatorRole::Deployer
    }

    /// Whether the role applies to a stack.
    #[must_use]
    pub fn covers(&self, stack: &Stack) -> bool {
        self.covers_all() || self.stacks.contains(stack)
    }

    /// Returns the names of its stacks.
    pub fn stack_names(&self) -> Vec<String> {
        self.stacks.iter().map(Stack::to_string).collect()
    }
}

/// Like `viewer`, or `deployer of blog, shop`.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = if self.stacks.is_empty() { "" } else { " of " };
        write!(f, "{}{of}{}", self.role, self.stack_names().join(", "))
    }
}
