//! Turns the last minutes of measurements into sentences about what is wrong with a service.
//!
//! Each agent keeps a [`Window`] of the increases of its series. On request, a [`Summary`] adds up the windows of one
//! or many nodes, and judges each service by fixed rules. [`Signals`] know what is usual, and a [`Diagnosis`] says what
//! has changed, and why. This crate does no I/O and reads no clock.

pub mod cause;
mod diagnosis;
pub mod logs;
mod rules;
mod signals;
mod summary;
mod tally;
pub mod text;
mod tolerance;
mod window;

pub use diagnosis::{Diagnosis, Evidence, complaints};
pub use signals::{Seconds, ServiceSignals, Signals, UsualValues};
pub use summary::Summary;
pub use window::{FULL, INTERVAL, LENGTH, Reading, Window};

#[cfg(test)]
mod tests;
