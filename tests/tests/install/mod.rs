//! Trying, installing and upgrading Warren, and following its manual.

mod conversion;
mod hosts;
mod machines;
pub(crate) mod manual;
mod packages;
mod platforms;
mod readme;
mod schemas;
mod up;
mod upgrade;
