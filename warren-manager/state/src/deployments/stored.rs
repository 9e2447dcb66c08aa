//! How snapshots store deployments: as a list, because keys in JSON must be strings.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize as _, Deserializer, Serializer};

use super::Deployment;
use crate::ids::ServiceId;

type ByRevision = OrdMap<(ServiceId, u64), Arc<Deployment>>;

pub(crate) fn serialize<S: Serializer>(deployments: &ByRevision, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(deployments.values())
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ByRevision, D::Error> {
    let list = Vec::<Arc<Deployment>>::deserialize(deserializer)?;
    Ok(list.into_iter().map(|deployment| ((deployment.service.clone(), deployment.to), deployment)).collect())
}
