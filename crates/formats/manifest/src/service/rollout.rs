//! How, after what and where containers are rolled out.

use std::{collections::BTreeMap, fmt, num::NonZeroU32};

use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        self,
        value::{MapAccessDeserializer, SeqAccessDeserializer},
    },
};
use warren_proto::v1;

use crate::{
    invalid::Invalid,
    parse,
    shape::{Irregular, Shape, keywords, shape},
    values::{Duration, FromWords, OrWords},
};

shape! {
    pub(super) struct UpdateConfig for v1::UpdateConfig, Irregular {
        /// Default: `rolling`.
        strategy: Option<Strategy> => strategy,
        /// Default: `start-first`, or `stop-first` with a writable volume or directory of the node.
        order: Option<UpdateOrder> => order,
        /// How long each new container must be ready before its old one is stopped. Default: 5s, for the first only.
        monitor | "healthCheckGracePeriod": Option<Duration> => monitor,
        /// Containers above the desired number, like `2` or `25%`. Default: `parallelism`, or 1.
        max_surge: Option<String> => max_surge,
        /// Replicas that may lack a ready container, like `2` or `25%`. Default: 0, or 1 without a surge.
        max_unavailable: Option<String> => max_unavailable,
        /// Replicas that are updated at a time. Default: as many as `maxSurge` and `maxUnavailable` allow.
        parallelism: Option<NonZeroU32> => parallelism,
        /// Pause between the update of a replica and that of the next.
        delay: Option<Duration> => delay,
        /// Time without progress after which a deployment has failed, and the time that a container gets to start. Default: 10m.
        progress_deadline: Option<Duration> => progress_deadline,
        /// Default: `continue` for rolling updates, otherwise `rollback`.
        on_failure | "failureAction": Option<FailureAction> => on_failure,
        /// Instead of `onFailure`: `rollback` if true, `pause` if false.
        auto_rollback_enabled: Option<bool>,
        /// By how many percentage points new containers must fail more often than old ones to be worse. Default: 5.
        failure_threshold_percent: Option<NonZeroU32> => failure_threshold_percent,
        /// With `onFailure: rollback`, for how long a deployment that has had too few requests is still judged. Default: 10m.
        probation: Option<Duration> => probation,
        /// Percentages of the traffic that canaries get. Default: `[10, 50]`.
        canary_steps: Option<Vec<u32>> => canary_steps,
        /// How long each step lasts with automatic promotion. Default: 1m.
        canary_stability_window: Option<Duration> => canary_stability_window,
        /// How long old containers are kept after the switch. Default: 1m.
        blue_green_grace_period: Option<Duration> => blue_green_grace_period,
        /// With `manual`, canary and blue-green deployments wait for `warren service promote`. Default: `auto`.
        promotion: Option<Promotion> => promotion,
    }
}

shape! {
    pub(super) struct Placement for v1::Placement {
        /// Labels over whose values containers are spread evenly, like `node.labels.zone`.
        spread: Option<Vec<String>> => spread,
        /// Maximum number of containers on a node. Default: no limit.
        max_per_node: Option<NonZeroU32> => max_per_node,
    }
}

shape! {
    pub(super) struct Dependency for v1::Dependency {
        /// A service or job of the same stack.
        name: String => name,
        /// Default: `ready` for a service, `completed` for a job.
        condition: Option<DependencyCondition> => condition,
        /// Whether the wait also ends when it fails.
        optional: Option<bool> => optional,
    }
}

keywords! { enum UpdateOrder for v1::UpdateOrder { StartFirst = "start-first", StopFirst = "stop-first" } }
keywords! { enum Promotion for v1::Promotion { Auto = "auto", Manual = "manual" } }
keywords! {
    enum Strategy for v1::DeploymentStrategy { Rolling = "rolling", Canary = "canary", BlueGreen = "blue-green" }
}
keywords! { enum FailureAction for v1::FailureAction { Continue = "continue", Pause = "pause", Rollback = "rollback" } }
keywords! {
    pub(super) enum DependencyCondition for v1::DependencyCondition {
        Started = "started",
        Ready = "ready",
        Completed = "completed",
    }
}

impl Irregular for UpdateConfig {
    fn read_rest(&self, config: &mut v1::UpdateConfig) -> Result<(), Invalid> {
        match (self.auto_rollback_enabled, &self.on_failure) {
            (Some(true), None) => config.set_on_failure(v1::FailureAction::Rollback),
            (Some(false), None) => config.set_on_failure(v1::FailureAction::Pause),
            (Some(is_enabled), Some(action)) if is_enabled != (*action == FailureAction::Rollback) => {
                return Err(Invalid::new(".autoRollbackEnabled", "contradicts onFailure"));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Short form: the syntax of `--depends-on`.
impl FromWords for Dependency {
    type Parsed = v1::Dependency;
    const EXPECTED: &str = "NAME[:CONDITION], or a map with name and condition";
    const TAKES_ANY_SCALAR: bool = false;

    fn from_words(words: &str) -> Result<v1::Dependency, String> {
        parse::dependency(words)
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Dependencies {
    List(Vec<OrWords<Dependency>>),
    Map(BTreeMap<String, Option<DependencyCondition>>),
}

impl Shape for Dependencies {
    type Proto = Vec<v1::Dependency>;

    fn read(&self) -> Result<Self::Proto, Invalid> {
        let entry = |(name, condition): (&String, &Option<DependencyCondition>)| {
            let condition = condition.as_ref().map_or(Ok(0), Shape::read)?;
            Ok(v1::Dependency { name: name.clone(), condition, optional: false })
        };
        match self {
            Self::List(list) => list.read(),
            Self::Map(map) => map.iter().map(entry).collect(),
        }
    }

    fn write(proto: Self::Proto) -> Option<Self> {
        Shape::write(proto).map(Self::List)
    }
}

// Not derived: the error of an untagged enum would not say what is wrong.
impl<'de> Deserialize<'de> for Dependencies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ListOrMap;

        impl<'de> de::Visitor<'de> for ListOrMap {
            type Value = Dependencies;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of names, or a map of names to started, ready or completed")
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Dependencies, A::Error> {
                Deserialize::deserialize(SeqAccessDeserializer::new(list)).map(Dependencies::List)
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Dependencies, A::Error> {
                Deserialize::deserialize(MapAccessDeserializer::new(map)).map(Dependencies::Map)
            }
        }

        deserializer.deserialize_any(ListOrMap)
    }
}
