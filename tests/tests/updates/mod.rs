//! Updates, their strategies and verdicts, and rollbacks.

mod deployments;
mod draining;
mod one_replica;
mod rollbacks;
mod service_update;
mod slow_starts;
mod strategies;
mod verdicts;
