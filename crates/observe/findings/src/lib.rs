//! Says what is failing or slow, and why. This crate does no I/O and reads no clock.
//!
//! It has the first four words of docs/guides/diagnosis.md:
//!
//! | word | is | made by |
//! |---|---|---|
//! | signal | a measured series, with its usual value | [`Signals`], from the increases of counters |
//! | fault | a signal that is failing or slow now, with onset and severity | the function `judge`, by [`warren_measurements::limits`] |
//! | cause | the chain from a fault to its culprit | a [`Diagnosis`], from faults |
//! | finding | a fact about a resource, like an OOM kill or a full disk | a [`Summary`] of the nodes' [`Window`]s |
//!
//! The leader feeds its signals from the telemetry of all nodes, and an agent feeds its own from its window. Either puts
//! signals and findings together as [`Evidence`], which is all that a diagnosis reads. Evidence can be saved as JSON, so
//! each fault that was planted on real programs is a test: `evidence/answers.txt` has what Warren says of them.

pub mod cause;
mod clock;
mod diagnosis;
mod evidence;
mod fault;
mod judge;
pub mod logs;
mod routes;
mod rules;
mod signals;
mod summary;
mod tally;
pub mod text;
mod window;

pub use clock::Seconds;
pub use diagnosis::{Diagnosis, complaints};
pub use evidence::{Evidence, LastRequests};
pub use rules::LOCALHOST;
pub use signals::{ServiceSignals, Signals, UsualValues};
pub use summary::Summary;
pub use window::{FULL, INTERVAL, LENGTH, Reading, Window};

#[cfg(test)]
mod tests;
