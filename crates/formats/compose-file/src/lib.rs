//! Reads a Compose project as Docker Compose does, into a tree in which each value has its file and line.
//!
//! The tree has the shape that `docker compose config` prints. It is made in these steps:
//!
//! 1. `discover` finds the project's files and variables.
//! 2. Each document is parsed (`yaml`), interpolated (`template`), and brought into the long syntax (`short`).
//! 3. `assemble` follows `include` and `extends`, merges the documents, and resolves `paths`.
//! 4. Values get their types and defaults (`convert`), and `normalize` adds what keys imply for each other.
//! 5. The services of the active profiles are checked (`consistency`), and their `env_files` are read.
//!
//! One table, `schema`, says for each key how it is written, merged and converted. The crate only reads local files,
//! and knows nothing of what Warren can run. Where the specification and Compose 5 differ, it follows Compose.

mod assemble;
mod consistency;
mod convert;
mod discover;
mod dotenv;
mod env_files;
mod error;
mod load;
mod node;
mod normalize;
mod paths;
mod project;
mod reader;
mod render;
mod scalar;
mod schema;
mod shape;
mod short;
mod template;
#[cfg(test)]
mod tests;
mod units;
mod words;
mod yaml;

pub use discover::Options;
pub use error::{Error, Location, Warning};
pub use load::{load, load_text};
pub use node::{Node, Value};
pub use project::Project;
pub use schema::keys;
pub use words::split_command;
