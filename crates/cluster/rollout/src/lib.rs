//! The rules about a service's containers on which managers, agents and clients must agree. Pure: no clock, no I/O.

mod assess;
pub mod container;
#[cfg(test)]
mod fixtures;
mod judge;
mod progress;
pub mod restart;
pub mod time;

pub use assess::{End, end};
pub use judge::{Judgement, STABLE, failure_action, judge, judge_run};
