//! Roles, the isolation of stacks, and untrusted clients, registries and containers.

pub(crate) mod attacks;
mod disclosure;
pub(crate) mod isolation;
mod roles;
mod strangers;
mod wire;
