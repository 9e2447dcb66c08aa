//! The part of the samples that is in the agent's memory.

use std::collections::HashMap;

use warren_proto::v1;

use crate::LifecycleEvent;

/// What the agent knows about cgroups beside the maps. It begins empty after a restart.
#[derive(Debug, Default)]
pub(crate) struct CgroupRecords {
    /// DNS queries that are settled.
    pub(super) queries: HashMap<u64, v1::Attempts>,
    /// The last events of containers that have ended lately.
    pub(super) ended: HashMap<u64, LifecycleEvent>,
}
