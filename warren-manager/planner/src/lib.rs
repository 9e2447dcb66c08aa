//! Decides which containers there should be and on which nodes. The decisions are pure functions; a control loop
//! applies them.

pub mod dependencies;
pub mod drain;
mod fencing;
mod health;
pub mod jobs;
mod plan;
pub mod reconciler;
pub mod schedule;
pub mod scheduler;
mod slots;
mod updater;
pub mod verdict;
mod view;

#[cfg(test)]
mod tests;

pub use health::{Health, Standing};
pub use updater::Insight;
