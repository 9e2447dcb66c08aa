//! Export by OTLP, over gRPC or HTTP. Traces and logs are in [`crate::signals`].
//!
//! Each export of metrics contains everything that `/metrics` shows. There is no queue: counts are cumulative, so the
//! next export replaces one that failed.

pub(crate) mod client;
mod delta;
mod request;
pub(crate) mod settings;

use std::{future::Future, sync::Arc, time::Duration};

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use tokio::sync::Mutex;

use self::{
    client::{Client, ExportError},
    delta::Deltas,
    settings::{MetricSettings, Settings, Temporality},
};
use crate::{Meters, table::Emitter};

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
}

/// Timeout of the last export when the process ends.
const LAST_TIMEOUT: Duration = Duration::from_secs(1);

/// Exports metrics until `shutdown` completes, and once more then. A collector that is unavailable is retried at every
/// interval.
///
/// # Errors
///
/// When a setting is invalid.
pub fn exporter(
    options: &Options,
    meters: Meters,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<impl Future<Output = ()> + Send + 'static, InvalidEndpoint> {
    let metrics = MetricSettings::of(|variable| std::env::var(variable).ok())?;
    let client = Client::new(Signal::Metrics, &options.settings)?;
    let interval = metrics.interval.unwrap_or(options.interval);
    let is_delta = metrics.temporality == Temporality::Delta;
    let deltas = is_delta.then(|| Arc::new(Mutex::new(Deltas::new(meters.has(Emitter::Manager)))));
    let conventions = options.semantic_conventions;
    Ok(async move {
        let mut exporter = MetricsExporter { client, meters, conventions, metrics, deltas, had_rejections: false };
        let mut tick = tokio::time::interval(interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut shutdown = std::pin::pin!(shutdown);
        let mut works = true;
        loop {
            let exported = tokio::select! {
                exported = async {
                    tick.tick().await;
                    exporter.export().await
                } => exported,
                () = &mut shutdown => {
                    // Includes the data of an interrupted export.
                    if tokio::time::timeout(LAST_TIMEOUT, exporter.export()).await.is_err() {
                        tracing::warn!("the collector did not take the last metrics in time");
                    }
                    return;
                }
            };
            // Logs only the first failure and the recovery.
            match (&exported, works) {
                (Err(error), true) => tracing::warn!(%error, "metrics cannot be exported by OTLP"),
                (Ok(()), false) => tracing::info!("metrics are exported by OTLP again"),
                _ => {}
            }
            works = exported.is_ok();
        }
    })
}

struct MetricsExporter {
    client: Client,
    meters: Meters,
    conventions: bool,
    metrics: MetricSettings,
    /// Set only for delta temporality.
    deltas: Option<Arc<Mutex<Deltas>>>,
    /// Whether the collector rejected data points of the previous export. Only the first time is logged.
    had_rejections: bool,
}

impl MetricsExporter {
    async fn export(&mut self) -> Result<(), ExportError> {
        let (meters, conventions, metrics) = (self.meters.clone(), self.conventions, self.metrics);
        // Collecting takes locks and reads BPF maps, which would block the runtime.
        let parts =
            tokio::task::spawn_blocking(move || request::parts(request::request(&meters, conventions, metrics)));
        let parts = parts.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        if let Some(deltas) = &self.deltas {
            deltas.lock().await.begin(&parts);
        }
        let (mut exported, mut has_rejections) = (Ok(()), false);
        for part in parts {
            let answer = match &self.deltas {
                Some(deltas) => {
                    let mut deltas = deltas.lock().await;
                    let answer = self.client.export(deltas.of(&part)).await;
                    if answer.is_ok() {
                        deltas.acknowledge(&part);
                    }
                    answer
                }
                None => self.client.export(part).await,
            };
            let refused = answer.as_ref().ok().and_then(|answer: &ExportMetricsServiceResponse| {
                answer.partial_success.as_ref().filter(|refused| refused.rejected_data_points > 0)
            });
            if let Some(refused) = refused.filter(|_| !self.had_rejections && !has_rejections) {
                let (points, why) = (refused.rejected_data_points, &refused.error_message);
                tracing::warn!(points, why, "the collector refused some of the metrics");
            }
            has_rejections |= refused.is_some();
            exported = exported.and(answer.map(drop));
        }
        self.had_rejections = has_rejections;
        self.meters.count_export(exported.is_ok() && !has_rejections);
        exported
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    #[tokio::test]
    async fn a_silent_collector_does_not_delay_shutdown() {
        // It accepts connections and never answers.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", silent.local_addr().expect("an address"));
        let settings =
            Settings::of(Signal::Metrics, Some(&endpoint), None, |_| None).expect("valid").expect("exported");
        let options = Options { settings, interval: Duration::from_millis(10), semantic_conventions: false };
        let identity = Identity { service: "warren-agent", instance: "1".to_owned() };
        let meters = Meters::new(&identity, &[Emitter::Agent]);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let exporter = exporter(&options, meters, async move { drop(stopped.await) }).expect("valid");
        let running = tokio::spawn(exporter);
        let (_held, _) = silent.accept().await.expect("it connects");
        drop(stop);
        // The usual timeout is ten seconds.
        let ended = tokio::time::timeout(Duration::from_secs(8), running).await;
        assert!(ended.is_ok(), "it waits for the collector");
    }
}
