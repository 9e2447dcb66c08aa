//! Reads the frequent log lines of causes, for a leader that does not.

use std::{collections::BTreeMap, time::SystemTime};

use warren_findings::logs::{self, LogSample, Mask};
use warren_proto::v1;

use crate::client::{ClientArguments, qualified};

/// The number of a service's lines that are read.
const MAX_LINES: usize = 100_000;

/// Such a leader's causes have no kind.
pub(crate) async fn add(client: &ClientArguments, report: &mut v1::GetFindingsResponse) {
    logs::read_witnesses(report, async |stack, name, cause| {
        // Hosts outside and services of other stacks have longer names.
        let is_wanted = cause.kind() == v1::CauseKind::Unspecified && !name.contains(['.', '/']);
        if is_wanted { frequent(client, stack, name).await } else { Vec::new() }
    })
    .await;
}

async fn frequent(client: &ClientArguments, stack: &str, name: &str) -> Vec<v1::FrequentLogLine> {
    let mut sample = LogSample::new(None, SystemTime::now());
    let service = qualified(stack, name);
    // Older lines show for how long it was silent.
    let request = v1::StreamLogsRequest { service, tail: Some(LogSample::TAIL), ..Default::default() };
    let mut containers = BTreeMap::<_, Vec<_>>::new();
    let read = async {
        let mut responses = client.logs().await.ok()?.stream_logs(request).await.ok()?.into_inner();
        for _ in 0..MAX_LINES {
            let response = responses.message().await.ok()??;
            let line = LogSample::excerpt(response.line?, &Mask::default());
            containers.entry(response.container_id).or_default().push(line);
        }
        Some(())
    };
    // What has arrived will do.
    let _ = tokio::time::timeout(LogSample::TIMEOUT, read).await;
    containers.values().for_each(|lines| sample.add(lines, None));
    sample.frequent(name)
}
