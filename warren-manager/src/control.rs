//! The leader's loops. Each is a thin shell around a pure planner, and the liveness of nodes is what they rest on.
//!
//! | loop | runs |
//! |---|---|
//! | `controller` | the reconciler and the scheduler |
//! | `draining` | the wait until a container has no more clients |
//! | `scaling` | the autoscaler |
//! | `tags` | the checks of followed tags |
//! | `sessions` | the removal of expired sessions |
//! | `samples` | the verdicts on deployments |
//! | `monitor` | the list of problems, and the planner of incidents |
//! | `notifications` | the planner of notifications, once for each notifier |

pub(crate) mod controller;
pub(crate) mod draining;
pub mod liveness;
pub(crate) mod monitor;
pub(crate) mod notifications;
pub(crate) mod samples;
pub(crate) mod scaling;
pub(crate) mod sessions;
pub(crate) mod tags;

pub(crate) use warren_manager_planner::{autoscaler, dependencies, drain, jobs, schedule, verdict};
pub use warren_manager_planner::{reconciler, scheduler};
