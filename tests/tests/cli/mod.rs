//! The command line and manifests: input, output, errors and waiting.

mod apply;
mod bad_input;
mod commands;
mod files;
mod lost_responses;
mod output;
mod status;
mod waiting;
