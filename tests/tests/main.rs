//! All end-to-end tests, as one program, because separate programs would each link Warren's libraries again.
//!
//! Each folder is an area of `cargo xtask test --area`.

mod backups;
mod cli;
mod clusters;
mod compose;
mod containers;
mod filters;
mod images;
mod ingress;
mod install;
mod monitoring;
mod networking;
mod probes;
mod scaling;
mod security;
mod stacks;
mod updates;
