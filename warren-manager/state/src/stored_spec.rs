//! How the log and snapshots store a service's spec: as its message's canonical JSON or, if it needs no schema after 16,
//! in the only layout that managers of those schemas read.
//!
//! That layout is frozen. A new field or value needs a later schema, so it never appears here.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use warren_proto::v1;

use super::{Constraint, Mode, Resources, SCHEMA_17, ServiceSpec, duration};

#[derive(Deserialize)]
#[serde(untagged, expecting = "a service's spec is in none of the known layouts")]
enum StoredSpec {
    Frozen(Box<FrozenSpec>),
    Message(Box<v1::ServiceSpec>),
}

#[derive(Serialize, Deserialize)]
struct FrozenSpec {
    name: String,
    labels: BTreeMap<String, String>,
    mode: Mode,
    container: Arc<v1::ContainerSpec>,
    resources: Resources,
    restart: FrozenRestart,
    ports: Vec<v1::Port>,
    endpoint_mode: v1::EndpointMode,
    #[serde(default)]
    constraints: Vec<Constraint>,
    #[serde(default)]
    lost_after: Duration,
    #[serde(skip_serializing_if = "Option::is_none")]
    drain_delay: Option<Duration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_order: Option<FrozenOrder>,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_monitor: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
struct FrozenRestart {
    condition: FrozenCondition,
    delay: Duration,
    max_attempts: u32,
}

/// Has the numbers of [`v1::RestartCondition`].
#[derive(Serialize, Deserialize)]
enum FrozenCondition {
    Any = 1,
    OnFailure = 2,
    Never = 3,
}

/// Has the numbers of [`v1::UpdateOrder`].
#[derive(Serialize, Deserialize)]
enum FrozenOrder {
    StartFirst = 1,
    StopFirst = 2,
}

impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.since().is_some_and(|(schema, _)| schema >= SCHEMA_17) {
            return self.to_proto().serialize(serializer);
        }
        let update = self.update_config.clone().unwrap_or_default();
        let frozen = FrozenSpec {
            name: self.name.clone(),
            labels: self.labels.clone(),
            mode: self.mode,
            container: Arc::clone(&self.container),
            resources: self.resources,
            restart: FrozenRestart {
                condition: match self.restart.condition() {
                    v1::RestartCondition::OnFailure => FrozenCondition::OnFailure,
                    v1::RestartCondition::Never => FrozenCondition::Never,
                    _ => FrozenCondition::Any,
                },
                delay: duration(&self.restart.delay.unwrap_or_default()),
                max_attempts: self.restart.max_attempts,
            },
            ports: self.ports.clone(),
            endpoint_mode: self.endpoint_mode(),
            constraints: self.constraints.clone(),
            lost_after: duration(&self.lost_after.unwrap_or_default()),
            drain_delay: self.drain_delay.as_ref().map(duration),
            update_order: match update.order() {
                v1::UpdateOrder::StartFirst => Some(FrozenOrder::StartFirst),
                v1::UpdateOrder::StopFirst => Some(FrozenOrder::StopFirst),
                _ => None,
            },
            update_monitor: update.monitor.as_ref().map(duration),
        };
        frozen.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let frozen = match StoredSpec::deserialize(deserializer)? {
            StoredSpec::Message(message) => return Self::try_from(*message).map_err(D::Error::custom),
            StoredSpec::Frozen(frozen) => *frozen,
        };
        let mut message = v1::ServiceSpec {
            name: frozen.name,
            labels: frozen.labels,
            mode: frozen.mode.into(),
            container: Some(Arc::unwrap_or_clone(frozen.container)),
            resources: Some(frozen.resources.into()),
            ports: frozen.ports,
            endpoint_mode: frozen.endpoint_mode.into(),
            lost_after: Some(frozen.lost_after.into()),
            drain_delay: frozen.drain_delay.map(Into::into),
            ..Default::default()
        };
        let restart = message.restart.get_or_insert_default();
        restart.condition = frozen.restart.condition as i32;
        restart.delay = Some(frozen.restart.delay.into());
        restart.max_attempts = frozen.restart.max_attempts;
        let update = message.update_config.get_or_insert_default();
        update.order = frozen.update_order.map_or(0, |order| order as i32);
        update.monitor = frozen.update_monitor.map(Into::into);
        let mut spec = Self::try_from(message).map_err(D::Error::custom)?;
        spec.constraints = frozen.constraints;
        Ok(spec)
    }
}
