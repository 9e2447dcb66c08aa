//! Decides which containers there should be and on which nodes. The decisions are pure functions; a control loop
//! applies them.
//!
//! [`reconciler`] has `updater` move a service's deployment (ADR 39) and `slots` replace its containers, or [`jobs`]
//! plan a job's runs (ADR 42). [`verdict`] compares revisions (ADR 40). [`scheduler`] places containers, with one
//! writer of a volume after another (ADR 48), and rebalances them (ADR 31). [`autoscaler`] decides how many replicas
//! there are, and when a service sleeps (ADR 71). [`tags`] decides when a service follows its tag (ADR 78).

pub mod autoscaler;
mod condition;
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
pub mod status;
pub mod tags;
mod updater;
pub mod verdict;
mod view;

#[cfg(test)]
mod tests;

pub use condition::{CONDITIONS, Condition, RESTIC_MISSING, SHUTTING_DOWN};
pub use health::{Health, Standing};
pub use updater::Insight;
