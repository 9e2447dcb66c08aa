//! The loop that applies the planner's decisions, and the liveness of nodes on which they rest.

pub(crate) mod controller;
pub mod liveness;

pub(crate) use warren_manager_planner::{autoscaler, dependencies, drain, jobs, schedule, verdict};
pub use warren_manager_planner::{reconciler, scheduler};
