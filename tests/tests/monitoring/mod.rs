//! Metrics, OTLP, findings, problems, notifiers and the web UI.

mod causes;
mod collector;
mod counts;
mod coverage;
mod findings;
mod gateway;
mod mixin;
mod notifiers;
mod otlp;
mod pipelines;
mod problems;
mod stats;
mod ui;
