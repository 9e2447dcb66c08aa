//! Export by OTLP, over gRPC or HTTP. Traces and logs are in [`crate::signals`].
//!
//! Each export of metrics contains everything that `/metrics` shows. There is no queue: counts are cumulative, so the
//! next export replaces one that failed.

pub(crate) mod client;
mod delta;
mod graph;
mod lines;
mod request;
mod resources;
pub(crate) mod retry;
mod sdk;
pub(crate) mod settings;
mod target;
#[cfg(test)]
mod tests;
mod variables;

use std::{future::Future, time::Duration};

use futures::future::BoxFuture;
use opentelemetry_proto::tonic::collector::metrics::v1::{ExportMetricsServiceRequest, ExportMetricsServiceResponse};

use self::{
    client::{Client, ExportError},
    delta::Deltas,
    request::{Delivered, Layout},
    retry::{MAX_DELAY, Retry, backoff_up_to, next_delay},
    settings::{Settings, Temporality},
};
use crate::{Meters, recipient::Recipient, table::Emitter};

pub use lines::{ContainerLines, LineExporter};
pub use settings::{InvalidEndpoint, Signal};

/// Options of the metrics export.
#[derive(Clone, Debug)]
pub struct Options {
    /// The collector.
    pub settings: Settings,
    /// Time between exports, unless `OTEL_METRIC_EXPORT_INTERVAL` sets another.
    pub interval: Duration,
    /// Whether to add the metrics of OpenTelemetry's semantic conventions.
    pub semantic_conventions: bool,
    /// Whether each workload is a resource, and its calls are edges of the service graph.
    pub resources: bool,
    /// Whether to add what a scrape would.
    pub like_scrape: bool,
}

/// Timeout of the last export when the process ends.
const LAST_TIMEOUT: Duration = Duration::from_secs(1);

/// Exports metrics until `shutdown` completes, and once more then. A collector that is unavailable is retried with
/// backoff, each time with the current values.
///
/// # Errors
///
/// When a setting is invalid.
pub fn exporter(
    options: &Options,
    meters: Meters,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<impl Future<Output = ()> + Send + 'static, InvalidEndpoint> {
    boxed_exporter(options, meters, Box::pin(shutdown))
}

/// Boxed so that it is compiled here, and not for each caller.
fn boxed_exporter(
    options: &Options,
    meters: Meters,
    mut shutdown: BoxFuture<'static, ()>,
) -> Result<BoxFuture<'static, ()>, InvalidEndpoint> {
    let metrics = options.settings.metrics;
    let client = Client::new(Signal::Metrics, &options.settings)?;
    let interval = metrics.interval.unwrap_or(options.interval);
    let is_delta = metrics.temporality == Temporality::Delta;
    let deltas = is_delta.then(|| Deltas::new(meters.has(Emitter::Manager)));
    let layout = Layout {
        conventions: options.semantic_conventions,
        resources: options.resources,
        like_scrape: options.like_scrape,
        settings: metrics,
    };
    Ok(Box::pin(async move {
        let mut exporter = MetricsExporter { client, meters, layout, delivered: Delivered::default(), deltas };
        let mut tick = tokio::time::interval(interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let initial_backoff = backoff_up_to(interval.max(MAX_DELAY));
        let mut backoff = initial_backoff;
        loop {
            let exported = tokio::select! {
                exported = async {
                    tick.tick().await;
                    exporter.export().await
                } => exported,
                () = &mut shutdown => {
                    // Includes the data of an interrupted export. No count can wait for a next one.
                    exporter.delivered.recipient = Recipient::default();
                    if tokio::time::timeout(LAST_TIMEOUT, exporter.export()).await.is_err() {
                        tracing::warn!("the collector did not take the last metrics in time");
                    }
                    return;
                }
            };
            match exported.map_err(|error| error.retry) {
                Err(Retry::After(requested)) => tick.reset_after(next_delay(&mut backoff, requested, rand::random())),
                Ok(()) | Err(Retry::Never) => backoff = initial_backoff,
            }
        }
    }))
}

struct MetricsExporter {
    client: Client,
    meters: Meters,
    layout: Layout,
    delivered: Delivered,
    /// Set only for delta temporality.
    deltas: Option<Deltas>,
}

impl MetricsExporter {
    async fn export(&mut self) -> Result<(), ExportError> {
        let meters = self.meters.clone();
        let layout = self.layout;
        let mut delivered = self.delivered.clone();
        // Collecting takes locks and reads BPF maps, which would block the runtime.
        let collected = tokio::task::spawn_blocking(move || {
            (request::parts(request::request(&meters, layout, &mut delivered)), delivered)
        });
        let (parts, delivered) = collected.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        if let Some(deltas) = &mut self.deltas {
            deltas.begin(&parts);
        }
        let (mut exported, mut partial) = (Ok(()), None);
        for part in parts {
            match self.send(part).await {
                Ok(answer) => {
                    partial = partial.max(answer.partial_success.map(|it| (it.rejected_data_points, it.error_message)));
                }
                Err(error) if error.retry == Retry::Never => exported = Err(error),
                // The other parts wait for the retry too.
                Err(error) => {
                    exported = Err(error);
                    break;
                }
            }
        }
        if exported.as_ref().err().is_none_or(|error| error.retry == Retry::Never) {
            self.delivered = delivered;
        }
        let exports = self.meters.exports();
        match (&exported, &partial) {
            (Err(error), _) => exports.count(Err(error)),
            (Ok(()), Some((1.., _))) => exports.count_failure(),
            (Ok(()), _) => exports.count(Ok(())),
        }
        exports.log_partial_success(partial);
        exported
    }

    /// Sends a request with cumulative values, or their deltas.
    async fn send(&mut self, part: ExportMetricsServiceRequest) -> Result<ExportMetricsServiceResponse, ExportError> {
        let Some(deltas) = &mut self.deltas else { return self.client.export(part).await };
        let answer = self.client.export(deltas.of(&part)).await;
        // What the collector has refused for good must not be part of the next deltas.
        if answer.as_ref().err().is_none_or(|error| error.retry == Retry::Never) {
            deltas.acknowledge(&part);
        }
        answer
    }
}
