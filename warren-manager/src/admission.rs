//! Checks objects against the cluster, and turns them into changes. A call for one object and a stack's plan share
//! these rules. Nothing here commits.

pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod checks;
pub mod digests;
mod hosts;
pub(crate) mod images;
pub(crate) mod ingresses;
pub(crate) mod ports;
pub(crate) mod second_writers;
pub(crate) mod secrets;
pub(crate) mod spread;
pub(crate) mod volumes;
pub(crate) mod written_files;

use std::sync::Arc;

use crate::{
    blobs::BlobStore, clock::Environment, control::liveness::Liveness, messages::validate::Policy, store::Store,
    trust::vault::Vault,
};

/// What objects are checked against. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    pub(crate) store: Store,
    /// Knows which ports the nodes use.
    pub(crate) liveness: Liveness,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) policy: Policy,
    pub(crate) registries: Arc<dyn digests::DigestResolver>,
    pub(crate) vault: Vault,
    /// `None` in a simulation.
    pub(crate) blobs: Option<BlobStore>,
}
