//! Exports what containers have written. It has no queue: the lines wait in their files.

use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use opentelemetry_proto::tonic::{
    collector::logs::v1::{ExportLogsServiceRequest, ExportLogsServiceResponse},
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value},
    logs::v1::{LogRecord, ResourceLogs, ScopeLogs},
};
use warren_proto::v1::{LogLine, LogStream};

use super::{
    InvalidEndpoint, Signal,
    client::Client,
    request::nanos,
    resources::{self, Attributes},
    retry::{MAX_DELAY, Retry, backoff_up_to, next_delay},
    settings::Settings,
};
use crate::{
    exports::LOGS,
    meters::Meters,
    stacks::attribute,
    workloads::{WorkloadName, split_image},
};

/// Lines of one container.
#[derive(Debug)]
pub struct ContainerLines {
    /// Its ID.
    pub id: String,
    /// The qualified name of its service.
    pub service: String,
    /// Its slot; 0 in a global service.
    pub slot: u32,
    /// The reference to its image.
    pub image: String,
    /// Each with the time at which it was written.
    pub lines: Vec<(SystemTime, LogLine)>,
}

/// Sends lines to a collector.
#[derive(Debug)]
pub struct LineExporter {
    client: Client,
    node: Attributes,
}

impl LineExporter {
    /// Creates an exporter for the agent with these metrics. Must be called within tokio.
    ///
    /// # Errors
    ///
    /// When a certificate or a file with headers cannot be used.
    pub fn new(meters: &Meters, settings: &Settings) -> Result<Self, InvalidEndpoint> {
        Ok(Self { client: Client::new(Signal::Logs, settings)?, node: meters.resource().clone() })
    }

    /// Sends lines until the collector takes or refuses them. Returns how many it has refused.
    pub fn export<'a>(&'a self, batch: &'a [ContainerLines]) -> BoxFuture<'a, u64> {
        let all = batch.iter().map(|container| container.lines.len() as u64).sum();
        let mut backoff = backoff_up_to(MAX_DELAY);
        Box::pin(async move {
            loop {
                let resource_logs = batch.iter().map(|container| self.encode(container)).collect();
                let error = match self.client.export(ExportLogsServiceRequest { resource_logs }).await {
                    Ok(ExportLogsServiceResponse { partial_success }) => {
                        let partial = partial_success.unwrap_or_default();
                        LOGS.count(Ok(()));
                        LOGS.log_partial_success(Some((partial.rejected_log_records, partial.error_message)));
                        return u64::try_from(partial.rejected_log_records).unwrap_or(0).min(all);
                    }
                    Err(error) => error,
                };
                LOGS.count(Err(&error));
                let requested = match error.retry {
                    Retry::After(requested) => requested,
                    // OTLP would drop them, but they can wait in their files for a new token.
                    Retry::Never if error.is_misconfigured => Duration::ZERO,
                    Retry::Never => return all,
                };
                tokio::time::sleep(next_delay(&mut backoff, requested, rand::random())).await;
            }
        })
    }

    fn encode(&self, container: &ContainerLines) -> ResourceLogs {
        let workload = WorkloadName::parse(&container.service);
        let (image, tag) = split_image(&container.image);
        let mut attributes = resources::of_workload(&self.node, workload, None);
        attributes.insert("container.id".to_owned(), container.id.clone());
        attributes.insert("container.image.name".to_owned(), image.to_owned());
        if container.slot > 0 {
            attributes.insert("container.name".to_owned(), format!("{}-{}", workload.name, container.slot));
        }
        let mut resource = resources::encode(&attributes);
        if let Some(tag) = tag {
            let tags = AnyValue { value: Some(Value::ArrayValue(ArrayValue { values: vec![text(tag.as_bytes())] })) };
            resource.attributes.push(KeyValue {
                key: "container.image.tags".to_owned(),
                value: Some(tags),
                ..Default::default()
            });
        }

        let now = nanos(SystemTime::now());
        let records = container.lines.iter().map(|(written, line)| LogRecord {
            time_unix_nano: nanos(*written),
            observed_time_unix_nano: now,
            body: Some(text(&line.text)),
            attributes: vec![attribute(
                "log.iostream",
                if line.stream() == LogStream::Stderr { "stderr" } else { "stdout" },
            )],
            ..Default::default()
        });
        let scope = Some(InstrumentationScope { name: "warren".to_owned(), ..Default::default() });
        let scope_logs = vec![ScopeLogs { scope, log_records: records.collect(), ..Default::default() }];
        ResourceLogs { resource: Some(resource), scope_logs, ..Default::default() }
    }
}

/// A collector refuses a whole request for one string that is not UTF-8.
fn text(bytes: &[u8]) -> AnyValue {
    AnyValue { value: Some(Value::StringValue(String::from_utf8_lossy(bytes).into_owned())) }
}
