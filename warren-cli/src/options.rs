//! The options that several commands take: their parsing, their completion in shells, and their names in errors.

pub(crate) mod complete;
pub(crate) mod filter;
pub(crate) mod flags;
pub(crate) mod labels;
pub(crate) mod spec;
pub(crate) mod stack;
pub(crate) mod time;
