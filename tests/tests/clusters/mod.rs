//! Managers and nodes: membership, failover, restarts and faults.

mod addresses;
mod alone;
mod behind_nat;
pub(crate) mod conditions;
mod faults;
mod maintenance;
mod managers;
mod nodes;
mod placement;
mod reboot;
mod recovery;
mod restarts;
mod shutdown;
mod slow_links;
mod soak;
