//! Gives the spans and logs of a manager its resource, in a process that has that of an agent.

use opentelemetry_proto::{tonic::resource::v1::Resource, transform::common::tonic::ResourceAttributesWithSchema};
use parking_lot::RwLock;

use crate::identity::Identity;

/// The attribute of spans with the module that has recorded them. It is not exported.
pub const TARGET: &str = "target";

// Static: a process has only one tracing subscriber.
static MANAGER: RwLock<Option<Identity>> = RwLock::new(None);

/// Sets the identity of this process's manager, which has none before it is part of a cluster.
pub fn name_manager(identity: Identity) {
    *MANAGER.write() = Some(identity);
}

/// Returns the manager's resource, if it has been named.
pub(super) fn attributes() -> Option<ResourceAttributesWithSchema> {
    MANAGER.read().as_ref().map(|identity| (&identity.resource()).into())
}

pub(super) fn resource() -> Option<Resource> {
    attributes().map(|known| Resource { attributes: known.attributes.0, ..Default::default() })
}

/// Whether a module is one of the manager.
pub(super) fn owns(target: &str) -> bool {
    ["warren_manager", "warren_raft", "openraft"].iter().any(|name| target.starts_with(name))
}
