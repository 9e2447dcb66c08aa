//! Exports what containers have written. It has no queue: the lines wait in their files.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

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

/// Number of requests among which a batch is divided at most, after failures.
const MAX_PARTS: usize = 16;

/// A line, with the time at which it was written.
type TimedLine = (SystemTime, LogLine);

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
        Box::pin(async move {
            let all: usize = batch.iter().map(|container| container.lines.len()).sum();
            let mut backoff = backoff_up_to(MAX_DELAY);
            let (mut sent, mut refused, mut per_request) = (0, 0, all);
            while sent < all {
                let part = sent..all.min(sent + per_request);
                match self.send(batch, part.clone()).await {
                    Ok(rejected) => {
                        refused += rejected;
                        sent = part.end;
                    }
                    Err(requested) => {
                        // On a slow link, a request of this size may never get through in time.
                        per_request = (per_request / 2).max(all.div_ceil(MAX_PARTS));
                        tokio::time::sleep(next_delay(&mut backoff, requested, rand::random())).await;
                    }
                }
            }
            refused
        })
    }

    /// Sends a part of a batch's lines once. Returns how many the collector has refused for good, or as an error how
    /// long it asks to wait.
    async fn send(&self, batch: &[ContainerLines], part: Range<usize>) -> Result<u64, Duration> {
        let count = part.len() as u64;
        let resource_logs = slices(batch, part).map(|(container, lines)| self.encode(container, lines)).collect();
        let error = match self.client.export(ExportLogsServiceRequest { resource_logs }).await {
            Ok(ExportLogsServiceResponse { partial_success }) => {
                let partial = partial_success.unwrap_or_default();
                LOGS.count(Ok(()));
                LOGS.log_partial_success(Some((partial.rejected_log_records, partial.error_message)));
                return Ok(u64::try_from(partial.rejected_log_records).unwrap_or(0).min(count));
            }
            Err(error) => error,
        };
        LOGS.count(Err(&error));
        match error.retry {
            Retry::After(requested) => Err(requested),
            // OTLP would drop them, but they can wait in their files for a new token.
            Retry::Never if error.is_misconfigured => Err(Duration::ZERO),
            Retry::Never => Ok(count),
        }
    }

    fn encode(&self, container: &ContainerLines, lines: &[TimedLine]) -> ResourceLogs {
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
        let records = lines.iter().map(|(written, line)| LogRecord {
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

/// Returns what each container has of these positions among all lines of a batch.
fn slices(batch: &[ContainerLines], part: Range<usize>) -> impl Iterator<Item = (&ContainerLines, &[TimedLine])> {
    let mut first = 0;
    batch.iter().filter_map(move |container| {
        let own = |position: usize| position.saturating_sub(first).min(container.lines.len());
        let lines = &container.lines[own(part.start)..own(part.end)];
        first += container.lines.len();
        (!lines.is_empty()).then_some((container, lines))
    })
}

/// A collector refuses a whole request for one string that is not UTF-8.
fn text(bytes: &[u8]) -> AnyValue {
    AnyValue { value: Some(Value::StringValue(String::from_utf8_lossy(bytes).into_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_batch_may_span_containers() {
        let container = |id: &str, lines: usize| ContainerLines {
            id: id.to_owned(),
            service: String::new(),
            slot: 0,
            image: String::new(),
            lines: vec![(SystemTime::UNIX_EPOCH, LogLine::default()); lines],
        };
        let batch = [container("a", 3), container("b", 2), container("c", 4)];
        let counts =
            |part| Vec::from_iter(slices(&batch, part).map(|(container, lines)| (&*container.id, lines.len())));
        assert_eq!(counts(0..9), [("a", 3), ("b", 2), ("c", 4)]);
        assert_eq!(counts(2..6), [("a", 1), ("b", 2), ("c", 1)]);
        assert_eq!(counts(3..5), [("b", 2)]);
    }
}
