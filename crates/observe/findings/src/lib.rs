//! Turns the last minutes of measurements into sentences about what is wrong with a service.
//!
//! Each agent keeps a [`Window`] of the increases of its series. On request, a [`Summary`] adds up the windows of one
//! or many nodes, and judges each service by fixed rules. This crate does no I/O and reads no clock.

mod chain;
pub mod logs;
mod rules;
mod summary;
mod tally;
pub mod text;
mod tolerance;
mod window;

pub use summary::Summary;
pub use window::{INTERVAL, LENGTH, Reading, Window};

#[cfg(test)]
mod tests;
