//! Decides which containers there should be and on which nodes. The decisions are pure functions; a control loop
//! applies them.

pub(crate) mod controller;
pub(crate) mod drain;
pub mod liveness;
pub mod reconciler;
pub mod scheduler;
