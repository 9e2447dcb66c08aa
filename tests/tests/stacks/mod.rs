//! Several applications on one cluster.

pub(crate) mod application;
mod names;
mod plans;
mod signals;
