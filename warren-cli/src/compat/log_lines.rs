//! Reads the frequent log lines of causes, for a leader that does not.

use std::{cmp::Reverse, time::SystemTime};

use futures::future::join_all;
use warren_findings::{cause, logs::LogSample};
use warren_proto::v1;

use crate::client::{ClientArguments, qualified};

/// The numbers of causes whose logs are read, and of lines of each service.
const MAX_CAUSES: usize = 6;
const MAX_LINES: usize = 100_000;

/// Such a leader's causes have no onset.
pub(crate) async fn add(client: &ClientArguments, report: &mut v1::GetFindingsResponse) {
    let causes = report.services.iter_mut().filter_map(|service| Some((&service.stack, service.cause.as_mut()?)));
    let mut causes = Vec::from_iter(causes.filter(|(_, cause)| cause.since.is_none() && cause.log_lines.is_empty()));
    causes.sort_by_key(|(_, cause)| Reverse(cause.chain.len()));
    let reading = causes.into_iter().take(MAX_CAUSES).map(async |(stack, cause)| {
        // Hosts outside and services of other stacks have longer names.
        let names = cause::witnesses(cause).filter(|name| !name.contains(['.', '/']));
        cause.log_lines = join_all(names.map(|name| frequent(client, stack, name))).await.concat();
    });
    join_all(reading).await;
}

async fn frequent(client: &ClientArguments, stack: &str, name: &str) -> Vec<v1::FrequentLogLine> {
    let mut sample = LogSample::new(None, SystemTime::now());
    let service = qualified(stack, name);
    let request = v1::StreamLogsRequest {
        service,
        since: Some(sample.begin()),
        tail: Some(LogSample::TAIL),
        ..Default::default()
    };
    let read = async {
        let mut responses = client.logs().await.ok()?.stream_logs(request).await.ok()?.into_inner();
        for _ in 0..MAX_LINES {
            sample.add(&[responses.message().await.ok()??.line?], None);
        }
        Some(())
    };
    // What has arrived will do.
    let _ = tokio::time::timeout(LogSample::TIMEOUT, read).await;
    sample.frequent(name)
}
