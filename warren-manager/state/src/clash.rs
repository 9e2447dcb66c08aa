//! What a stack is told when another one has its port or host.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_proto::v1;
use warren_spec::Stack;

/// A port or host that two stacks want.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clash {
    /// Path of the refused field.
    pub field: String,
    pub(super) claim: Claim,
    /// The stack that is refused.
    pub(super) stack: Stack,
    /// Kind and name of the object that has it, like `service "web"`.
    pub(super) owner: String,
    pub(super) owner_stack: Stack,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Claim {
    /// A port with its protocol, like `80/tcp`.
    Port(String),
    /// A host that the owner has too.
    Host(String),
    /// A host that the owner's wildcard covers, or a wildcard that covers the owner's host.
    Overlap(String),
}

impl Clash {
    /// Returns its cause for programs.
    #[must_use]
    pub fn cause(&self) -> v1::Cause {
        if matches!(self.claim, Claim::Port(_)) { v1::Cause::PortTaken } else { v1::Cause::Unspecified }
    }
}

impl fmt::Display for Clash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (taken, other) = match &self.claim {
            Claim::Port(port) => (format!("port {port} is published by"), "another port"),
            Claim::Host(host) if host.is_empty() => ("rules without a host belong to".to_owned(), "a host"),
            Claim::Host(host) => (format!("host {host:?} belongs to"), "another host"),
            Claim::Overlap(host) => (format!("host {host:?} overlaps with a host of"), "another host"),
        };
        write!(f, "{taken} {} of stack {}: choose {other} for stack {}", self.owner, self.owner_stack, self.stack)
    }
}
