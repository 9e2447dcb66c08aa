//! The options that describe a spec, for `service create`, `service update` and `job run`. Each changes only its own
//! field, and only if it is given. The manager validates the result.

mod autoscale;
mod container;
mod merge;
mod removals;
mod service;
mod updates;

pub(crate) use container::ContainerOptions;
pub(crate) use merge::port_key;
pub(crate) use removals::Removals;
pub(crate) use service::ServiceOptions;
