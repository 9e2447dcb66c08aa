//! Prints findings, with their causes and the log lines that have become frequent.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use futures::future::join_all;
use tonic::Status;
use warren_findings::{logs, text};
use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, Format, say},
    views::stats,
};

/// Number of services whose logs are read.
const MAX_LOGS: usize = 6;
/// Number of lines that are read of each container, and of all of a service.
const TAIL: u32 = 2000;
const MAX_LINES: usize = 100_000;
const MAX_AGE: Duration = Duration::from_secs(900);
/// Maximum number of characters per line.
const WIDTH: usize = 300;
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn show(
    client: &ClientArguments,
    request: v1::GetFindingsRequest,
    format: Format,
) -> Result<(), Error> {
    let report = stats::findings(client, request).await?;
    let report = report.ok_or_else(|| Status::unimplemented("the manager has no findings: upgrade it"))?;
    if !output::print_structured(format, &report)? {
        print_causes(client, &report).await;
        print_findings(&report);
    }
    Ok(())
}

pub(super) async fn print_causes(client: &ClientArguments, report: &v1::GetFindingsResponse) {
    text::causes(report).iter().for_each(|line| say!("{}\n", output::printable(line)));
    let suspects = suspects(report);
    let read = join_all(suspects.iter().map(|(stack, name)| read_log(client, stack.qualify(name)))).await;
    for ((_, name), log) in suspects.iter().zip(read) {
        let lines = logs::frequent(&log);
        if !lines.is_empty() {
            say!("frequent in the log of {}, per minute:", output::printable(name));
            lines.iter().for_each(|line| say!("{:>6}  {}", line.count, output::printable(line.text.trim())));
            say!("");
        }
    }
}

pub(super) fn print_findings(report: &v1::GetFindingsResponse) {
    text::lines(report).iter().for_each(|line| say!("{}", output::printable(line)));
}

/// Returns the services at fault, each followed by its client, which may have logged the error that it got.
fn suspects(report: &v1::GetFindingsResponse) -> Vec<(Stack, &str)> {
    let suspects = report.services.iter().flat_map(|service| {
        let names = service.cause.iter().flat_map(|cause| cause.chain.iter().rev().take(2));
        // Hosts outside and services of other stacks have longer names.
        names
            .filter(|name| !name.contains(['.', '/']))
            .map(|name| (service.stack.parse::<Stack>().unwrap_or_default(), name.as_str()))
    });
    let mut seen = BTreeSet::new();
    suspects.filter(|suspect| seen.insert(suspect.clone())).take(MAX_LOGS).collect()
}

/// Returns the last lines of a service with their ages: as many as arrive in time, and none if the user may not read them.
async fn read_log(client: &ClientArguments, service: String) -> Vec<(Duration, String)> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let since = pbjson_types::Timestamp { seconds: now.saturating_sub(MAX_AGE).as_secs() as i64, nanos: 0 };
    let request = v1::StreamLogsRequest { service, since: Some(since), tail: Some(TAIL), ..Default::default() };
    let mut lines = Vec::new();
    let read = async {
        let mut responses = client.logs().await.ok()?.stream_logs(request).await.ok()?.into_inner();
        while lines.len() < MAX_LINES {
            let line = responses.message().await.ok()??.line?;
            let time = line.time.unwrap_or_default();
            let written = Duration::from_secs(time.seconds.unsigned_abs())
                + Duration::from_nanos(time.nanos.unsigned_abs().into());
            lines.push((
                now.saturating_sub(written),
                String::from_utf8_lossy(&line.text).trim_end().chars().take(WIDTH).collect(),
            ));
        }
        Some(())
    };
    // The cause is named even without them.
    let _ = tokio::time::timeout(LOG_TIMEOUT, read).await;
    lines
}
