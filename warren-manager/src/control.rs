//! Decides which containers there should be and on which nodes. The decisions are pure functions; a control loop
//! applies them.

pub(crate) mod controller;
pub(crate) mod dependencies;
pub(crate) mod drain;
mod fencing;
pub(crate) mod jobs;
pub mod liveness;
mod plan;
pub mod reconciler;
pub(crate) mod schedule;
pub mod scheduler;
mod slots;
mod updater;
pub(crate) mod verdict;
mod view;
