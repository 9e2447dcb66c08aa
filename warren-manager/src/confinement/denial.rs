//! What an operator is told when its role or its stacks do not permit a request.

use std::fmt::Display;

use warren_spec::Stack;

use crate::state::Grant;

/// Why the caller is not permitted to do something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Denial(String);

impl Denial {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }

    pub(super) fn needs_admin(action: impl Display) -> Self {
        Self(format!("only an admin may {action}"))
    }

    pub(super) fn node_access(field: &str) -> Self {
        Self::needs_admin("give containers access to their node").at(field)
    }

    /// Names the field or object that it is about.
    pub(crate) fn at(self, place: impl Display) -> Self {
        Self(format!("{place}: {self}"))
    }
}

/// Checks that a grant covers a stack. The answer does not depend on whether the stack exists.
pub(crate) fn check_stack(grant: &Grant, stack: &Stack) -> Result<(), Denial> {
    if grant.covers(stack) {
        return Ok(());
    }
    let own: Vec<_> = grant.stacks.iter().map(|own| own.as_str()).collect();
    Err(Denial(format!("you have no access to stack {stack}, only to {}", own.join(", "))))
}
