//! Updates, their strategies and verdicts, and rollbacks.

mod deployments;
mod draining;
mod rollbacks;
mod service_update;
mod strategies;
mod verdicts;
