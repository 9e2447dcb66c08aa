//! Fetches objects from managers, one or all of a kind, follows and updates them, and formats their names.

pub(crate) mod certificate;
pub(crate) mod container;
pub(crate) mod deployment;
pub(crate) mod follower;
pub(crate) mod image;
pub(crate) mod ingress;
pub(crate) mod job;
pub(crate) mod manager;
pub(crate) mod node;
pub(crate) mod scaling;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod stack;
pub(crate) mod volume;

/// Returns a new random ID for a request that changes something. A retry with the same ID, after a lost response, is
/// applied only once.
pub(crate) fn request_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
