//! What serves only a leader of an earlier version: substitutes for the calls that it lacks, and checks for the fields
//! that it would ignore.
//!
//! Where such a leader only causes another message, that is decided at the call, as in
//! [`crate::objects::stack::refused`].

pub(crate) mod docker_defaults;
pub(crate) mod fallback;
pub(crate) mod ingress_pause;
pub(crate) mod log_lines;
pub(crate) mod new_fields;
pub(crate) mod stepwise;
