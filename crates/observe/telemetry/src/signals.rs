//! Exports traces and logs by OTLP. For metrics see [`crate::otlp`].
//!
//! Spans and records are exported in batches from bounded queues. A failed export is retried for at least half a minute,
//! while new items are queued. All attempts are counted in `warren_otlp_exports_total`.

mod manager;

use std::{
    collections::HashMap,
    future::Future,
    time::{Duration, SystemTime},
};

use http::HeaderMap;
use opentelemetry::{
    Context, KeyValue, global,
    propagation::{Extractor, TextMapPropagator as _},
    trace::{Span as _, Status, Tracer as _, TracerProvider as _},
};
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_proto::{
    tonic::{
        collector::{
            logs::v1::{ExportLogsServiceRequest, ExportLogsServiceResponse},
            trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
        },
        logs::v1::{ResourceLogs, ScopeLogs},
        trace::v1::ResourceSpans,
    },
    transform::{
        common::tonic::ResourceAttributesWithSchema, logs::tonic::group_logs_by_resource_and_scope,
        trace::tonic::group_spans_by_resource_and_scope,
    },
};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    logs::{BatchLogProcessor, LogBatch, LogExporter, SdkLoggerProvider},
    propagation::TraceContextPropagator,
    trace::{BatchSpanProcessor, SdkTracerProvider, SpanData, SpanExporter},
};
use tokio_util::sync::CancellationToken;
use tracing::{Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::{EnvFilter, Layer, filter::Targets, registry::LookupSpan};

use crate::{
    exemplar::Exemplar,
    exports::{Exports, LOGS, TRACES},
    identity::Identity,
    otlp::{
        InvalidEndpoint, Signal,
        client::Client,
        retry::{MAX_DELAY, Retry, backoff_up_to, next_delay},
        settings::Settings,
    },
    stacks,
};

pub use manager::{TARGET, name_manager};

/// Exporters of traces and logs, if configured.
#[derive(Clone, Debug, Default)]
pub struct Signals {
    tracer: Option<SdkTracerProvider>,
    logger: Option<SdkLoggerProvider>,
    stopping: CancellationToken,
}

/// Number of retries after which a batch is dropped.
const RETRIES: u32 = 5;
/// Timeout for exporting the last batches when the process ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1500);

impl Signals {
    /// Starts to export the signals that have settings. Must be called within tokio.
    ///
    /// # Errors
    ///
    /// When a certificate or a file with headers cannot be used.
    pub(crate) fn start(
        identity: &Identity,
        traces: Option<&Settings>,
        logs: Option<&Settings>,
    ) -> Result<Self, InvalidEndpoint> {
        let mut signals = Self::default();
        if let Some(settings) = traces {
            let exporter = Exporter::new(Client::new(Signal::Traces, settings)?, &TRACES, &signals.stopping);
            let provider = SdkTracerProvider::builder().with_resource(identity.resource());
            let batches = BatchSpanProcessor::builder(exporter).with_batch_config(settings.sdk.span_batches());
            let tracer = provider.with_sampler(settings.sdk.sampler()).with_span_processor(batches.build()).build();
            // For `record`.
            global::set_tracer_provider(tracer.clone());
            if settings.sdk.continues_traces {
                // For `continue_trace`.
                global::set_text_map_propagator(TraceContextPropagator::new());
            }
            signals.tracer = Some(tracer);
        }
        if let Some(settings) = logs {
            let exporter = Exporter::new(Client::new(Signal::Logs, settings)?, &LOGS, &signals.stopping);
            let provider = SdkLoggerProvider::builder().with_resource(identity.resource());
            let batches = BatchLogProcessor::builder(exporter).with_batch_config(settings.sdk.log_batches());
            signals.logger = Some(provider.with_log_processor(batches.build()).build());
        }
        Ok(signals)
    }

    /// Exports Warren's own spans, but not those of the exporter's transport: each export would create new ones.
    pub(crate) fn traces<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> Option<impl Layer<S> + use<S>> {
        let tracer = self.tracer.as_ref()?.tracer("warren");
        let layer = tracing_opentelemetry::layer()
            .with_tracer(tracer)
            .with_location(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_level(false)
            .with_target(true);
        Some(layer.with_filter(Targets::new().with_target("warren", tracing::Level::INFO)))
    }

    /// Exports the log events that match `filter`.
    pub(crate) fn logs<S: Subscriber + for<'a> LookupSpan<'a>>(
        &self,
        filter: EnvFilter,
    ) -> Option<impl Layer<S> + use<S>> {
        Some(OpenTelemetryTracingBridge::new(self.logger.as_ref()?).with_filter(filter))
    }

    /// Exports the remaining traces and logs; takes a second and a half at most.
    pub async fn shutdown(self) {
        self.stopping.cancel();
        // On threads that the process does not join: an export to a collector that does not respond may take longer.
        let (ended, both) = tokio::sync::oneshot::channel::<()>();
        let ended = std::sync::Arc::new(ended);
        let holds = std::sync::Arc::clone(&ended);
        std::thread::spawn(move || {
            let _holds = holds;
            self.tracer.map(|provider| provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT))
        });
        std::thread::spawn(move || {
            let _holds = ended;
            self.logger.map(|provider| provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT))
        });
        // A failure of the last export is counted and logged like any other.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, both).await;
    }
}

/// Exports the batches of one signal, and counts them.
#[derive(Debug)]
pub(crate) struct Exporter {
    client: Client,
    signal: &'static Exports,
    resource: ResourceAttributesWithSchema,
    /// The SDK exports from threads of its own, the client needs tokio.
    runtime: tokio::runtime::Handle,
    /// Cancelled when the process ends: exports are then no longer retried.
    stopping: CancellationToken,
}

impl Exporter {
    pub(crate) fn new(client: Client, signal: &'static Exports, stopping: &CancellationToken) -> Self {
        let (runtime, stopping) = (tokio::runtime::Handle::current(), stopping.clone());
        Self { client, signal, resource: ResourceAttributesWithSchema::default(), runtime, stopping }
    }

    /// Sends a request. `refused` returns how many items the collector refused, and why.
    fn send<Request, Answer>(
        &self,
        request: Request,
        refused: impl Fn(Answer) -> Option<(i64, String)> + Send + 'static,
    ) -> impl Future<Output = OTelSdkResult> + Send
    where
        Request: prost::Message + Clone + 'static,
        Answer: prost::Message + Default + 'static,
    {
        let (client, signal, stopping) = (self.client.clone(), self.signal, self.stopping.clone());
        let sent = self.runtime.spawn(async move {
            let (mut retries, mut backoff) = (0..RETRIES, backoff_up_to(MAX_DELAY));
            loop {
                let error = match client.export(request.clone()).await {
                    Ok(answer) => {
                        signal.count(Ok(()));
                        signal.log_partial_success(refused(answer));
                        return Ok(());
                    }
                    Err(error) => error,
                };
                signal.count(Err(&error));
                let goes_on = match error.retry {
                    Retry::After(requested) if retries.next().is_some() => {
                        let pause = tokio::time::sleep(next_delay(&mut backoff, requested, rand::random()));
                        stopping.run_until_cancelled(pause).await.is_some()
                    }
                    _ => false,
                };
                if !goes_on {
                    return Err(OTelSdkError::InternalFailure(error.to_string()));
                }
            }
        });
        // Fails only if the runtime was shut down.
        async move { sent.await.unwrap_or(Err(OTelSdkError::AlreadyShutdown)) }
    }

    /// Exports a batch of spans that is already in OTLP's format.
    pub(crate) fn send_spans(
        &self,
        mut resource_spans: Vec<ResourceSpans>,
    ) -> impl Future<Output = OTelSdkResult> + Send {
        let scopes = resource_spans.iter_mut().flat_map(|resource| &mut resource.scope_spans);
        scopes.flat_map(|scope| &mut scope.spans).for_each(stacks::split_attributes);
        self.send(ExportTraceServiceRequest { resource_spans }, |answer: ExportTraceServiceResponse| {
            answer.partial_success.map(|refused| (refused.rejected_spans, refused.error_message))
        })
    }
}

impl SpanExporter for Exporter {
    fn export(&self, batch: Vec<SpanData>) -> impl Future<Output = OTelSdkResult> + Send {
        let manager = manager::attributes();
        let mut of_manager = Vec::new();
        let mut others = Vec::new();
        for mut span in batch {
            let target = span.attributes.extract_if(.., |attribute| attribute.key.as_str() == TARGET).last();
            match target {
                Some(target) if manager::owns(&target.value.as_str()) => of_manager.push(span),
                _ => others.push(span),
            }
        }
        let parts = [(of_manager, manager.as_ref().unwrap_or(&self.resource)), (others, &self.resource)];
        let parts = parts.into_iter().filter(|(spans, _)| !spans.is_empty());
        self.send_spans(
            parts.flat_map(|(spans, resource)| group_spans_by_resource_and_scope(spans, resource)).collect(),
        )
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}

impl LogExporter for Exporter {
    fn export(&self, batch: LogBatch<'_>) -> impl Future<Output = OTelSdkResult> + Send {
        let mut resource_logs = group_logs_by_resource_and_scope(&batch, &self.resource);
        if let resource @ Some(_) = manager::resource() {
            // A record's scope is its module.
            let is_of_manager =
                |logs: &mut ScopeLogs| logs.scope.as_ref().is_some_and(|scope| manager::owns(&scope.name));
            let scope_logs =
                resource_logs.iter_mut().flat_map(|logs| logs.scope_logs.extract_if(.., is_of_manager)).collect();
            resource_logs.push(ResourceLogs { resource, scope_logs, ..Default::default() });
            resource_logs.retain(|logs| !logs.scope_logs.is_empty());
        }
        self.send(ExportLogsServiceRequest { resource_logs }, |answer: ExportLogsServiceResponse| {
            answer.partial_success.map(|refused| (refused.rejected_log_records, refused.error_message))
        })
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Makes `span` a child of the caller's, if the headers name one (W3C Trace Context) and `OTEL_PROPAGATORS` allows it.
pub fn continue_trace(span: &Span, headers: &HeaderMap) {
    if headers.contains_key("traceparent") {
        let parent = global::get_text_map_propagator(|propagator| {
            propagator.extract_with_context(&Context::new(), &Headers(headers))
        });
        // Fails if traces are not exported.
        let _ = span.set_parent(parent);
    }
}

/// Returns the W3C `traceparent` of a span, for operations in other processes; empty if the span is not exported.
#[must_use]
pub fn traceparent(span: &Span) -> String {
    let mut carrier = HashMap::new();
    TraceContextPropagator::new().inject_context(&span.context(), &mut carrier);
    carrier.remove("traceparent").unwrap_or_default()
}

fn context_of(traceparent: &str) -> Context {
    let carrier = HashMap::from([("traceparent".to_owned(), traceparent.to_owned())]);
    TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier)
}

/// Makes `span` a child of the one with this `traceparent`, if it is not empty.
pub fn set_parent(span: &Span, traceparent: &str) {
    if !traceparent.is_empty() {
        // Fails where nothing is traced.
        let _ = span.set_parent(context_of(traceparent));
    }
}

/// The attribute that says how an operation has failed. With it, [`record`] gives a span the status of an error.
pub const ERROR_TYPE: &str = "error.type";

/// Gives a span the status of an error. `kind` is one of a few words.
pub fn fail(span: &Span, kind: &'static str) {
    span.set_attribute(ERROR_TYPE, kind);
    span.set_status(Status::error(""));
}

/// Exports an operation that has ended as a span below `traceparent`, and returns an exemplar for the operation's
/// duration. Does nothing if `traceparent` is empty or not sampled, or if this process exports no traces.
pub fn record(
    traceparent: &str,
    name: &'static str,
    times: [SystemTime; 2],
    attributes: &[(&'static str, &str)],
) -> Option<Exemplar> {
    if traceparent.is_empty() { None } else { record_in(&context_of(traceparent), name, times, attributes) }
}

/// Like [`record`], for an operation that is a trace of its own.
pub fn record_root(
    name: &'static str,
    times: [SystemTime; 2],
    attributes: &[(&'static str, &str)],
) -> Option<Exemplar> {
    record_in(&Context::new(), name, times, attributes)
}

fn record_in(
    parent: &Context,
    name: &'static str,
    [began, ended]: [SystemTime; 2],
    attributes: &[(&'static str, &str)],
) -> Option<Exemplar> {
    let has_failed = attributes.iter().any(|(name, _)| *name == ERROR_TYPE);
    let attributes = attributes.iter().map(|(name, value)| KeyValue::new(*name, (*value).to_owned()));
    let tracer = global::tracer("warren");
    let builder = tracer.span_builder(name).with_start_time(began).with_attributes(attributes);
    let mut span = builder.start_with_context(&tracer, parent);
    let exemplar = span.is_recording().then(|| Exemplar {
        value: ended.duration_since(began).unwrap_or_default().as_secs_f64(),
        at: ended,
        trace_id: span.span_context().trace_id(),
        span_id: span.span_context().span_id(),
    });
    if has_failed {
        span.set_status(Status::error(""));
    }
    span.end_with_timestamp(ended);
    exemplar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn otel_variables_override_resource_attributes() {
        let identity = Identity { service: "warren-agent", instance: "i".to_owned() };
        let with = |set: &'static [(&'static str, &'static str)]| {
            identity.attributes_with(|name| set.iter().find(|(known, _)| *known == name).map(|(_, v)| (*v).to_owned()))
        };
        assert_eq!(with(&[])["service.name"], "warren-agent");
        let more = with(&[("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=prod%2Ceu, service.name=a")]);
        assert_eq!((&*more["deployment.environment"], &*more["service.name"]), ("prod,eu", "a"));
        let named = with(&[("OTEL_RESOURCE_ATTRIBUTES", "service.name=a"), ("OTEL_SERVICE_NAME", "b")]);
        assert_eq!((&*named["service.name"], &*named["service.instance.id"]), ("b", "i"));
    }
}
