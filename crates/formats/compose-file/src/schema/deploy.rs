//! The keys below `deploy`.

use super::common::{BYTES, COUNT, DEVICE_REQUESTS, DURATION, FLOAT, INTEGER, LABELS, TEXT, TEXTS};
use crate::{
    node::Value,
    shape::{Shape, list, one_of, record},
};

pub(super) const DEPLOY: Shape = record(&[
    ("endpoint_mode", TEXT),
    ("labels", LABELS),
    ("mode", TEXT),
    ("placement", PLACEMENT.or(|| Value::EMPTY_MAP)),
    ("replicas", COUNT.kept()),
    ("resources", record(&[("limits", LIMITS), ("reservations", RESERVATIONS)]).or(|| Value::EMPTY_MAP)),
    ("restart_policy", RESTART_POLICY),
    ("rollback_config", UPDATE),
    ("update_config", UPDATE),
]);

const PLACEMENT: Shape = record(&[
    ("constraints", TEXTS),
    ("max_replicas_per_node", COUNT),
    ("preferences", list(&record(&[("spread", TEXT)]))),
]);

const LIMITS: Shape = record(&[("cpus", FLOAT), ("memory", BYTES), ("pids", INTEGER)]);

const RESERVATIONS: Shape = record(&[
    ("cpus", FLOAT),
    ("devices", DEVICE_REQUESTS),
    ("generic_resources", list(&record(&[("discrete_resource_spec", DISCRETE_RESOURCE)]))),
    ("memory", BYTES),
]);

const DISCRETE_RESOURCE: Shape =
    record(&[("kind", TEXT.kept().or(|| "".into())), ("value", INTEGER.kept().or(|| Value::Integer(0)))]);

const RESTART_POLICY: Shape = record(&[
    ("condition", TEXT),
    ("delay", DURATION.kept()),
    ("max_attempts", COUNT.kept()),
    ("window", DURATION.kept()),
]);

const UPDATE: Shape = record(&[
    ("delay", DURATION),
    ("failure_action", TEXT),
    ("max_failure_ratio", FLOAT),
    ("monitor", DURATION),
    ("order", one_of(&["start-first", "stop-first"])),
    ("parallelism", COUNT.kept()),
]);
