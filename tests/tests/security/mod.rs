//! Roles, the isolation of stacks, and untrusted clients, registries and containers.

mod attacks;
pub(crate) mod isolation;
mod roles;
