//! Scheduled backups, restores, and the recovery of a cluster's state.

mod kept_data;
pub(crate) mod scheduled;
pub(crate) mod state_recovery;
