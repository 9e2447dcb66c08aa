//! The rules about a service's containers on which managers, agents and clients must agree. Pure: no clock, no I/O.

pub mod restart;
