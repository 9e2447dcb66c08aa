//! Runs restic 0.14 or later, and explains its failures.
//!
//! Credentials are never among its arguments, or in errors. Dropping a future ends its restic, and so does the death of
//! this process.

mod access;
mod backup;
mod error;
mod process;
mod repository;

pub use access::{public_url, remove_abandoned_credentials};
pub use backup::{BackupOptions, PendingBackup, Summary};
pub use error::Error;
pub use process::{ThreadSetup, is_installed};
pub use repository::{Repository, Snapshot};
