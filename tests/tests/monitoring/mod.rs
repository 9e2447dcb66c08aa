//! Metrics, OTLP, findings, problems, notifiers and the web UI.

pub(crate) mod alarms;
mod causes;
mod collector;
mod container_logs;
mod counts;
mod coverage;
mod dashboards;
mod few_series;
mod findings;
mod first_events;
mod gateway;
mod incidents;
mod kept_history;
mod masking;
pub(crate) mod mixin;
mod notifiers;
mod otlp;
mod pipelines;
mod problems;
mod routes;
mod stats;
mod ui;
