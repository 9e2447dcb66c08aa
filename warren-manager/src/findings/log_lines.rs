//! Reads the logs of culprits, for the lines that have become frequent.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use warren_findings::logs;
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    FindingsCollector,
    causes::{Explanations, for_each_cause},
};
use crate::{
    clock::Timestamp,
    state::{Container, State, time_of},
};

/// The numbers of services whose logs are read, of containers of each, and of lines of each of those.
const MAX_SERVICES: usize = 8;
const MAX_CONTAINERS: usize = 4;
const TAIL: u32 = 2000;
/// The time before an onset that shows which lines are usual.
const BEFORE_MILLIS: i64 = 120_000;
/// How much later than its first log line an onset may be.
const DELAY: Duration = Duration::from_secs(4);
/// Lines that were read for one onset also serve for another this close.
const SAME_ONSET: Duration = Duration::from_secs(15);
/// Maximum bytes of a line.
const WIDTH: usize = 300;
const TIMEOUT: Duration = Duration::from_secs(3);

/// Frequent lines by stack and service, with the onset for which they were read.
#[derive(Debug, Default)]
pub(crate) struct LogLines(BTreeMap<(Stack, String), (Timestamp, Vec<v1::FrequentLogLine>)>);

impl LogLines {
    pub(crate) fn add_to(&self, explanations: &mut Explanations) {
        for_each_cause(explanations, |cause, own, witnesses| {
            let onset = time_of(cause.since);
            for service in witnesses {
                let (stack, name) = own.resolve(service);
                let read = self
                    .0
                    .get(&(stack, name.to_owned()))
                    .filter(|(at, _)| at.since(onset).max(onset.since(*at)) <= SAME_ONSET);
                let lines = read.into_iter().flat_map(|(_, lines)| lines);
                cause
                    .log_lines
                    .extend(lines.map(|line| v1::FrequentLogLine { service: service.clone(), ..line.clone() }));
            }
        });
    }
}

impl FindingsCollector {
    /// Reads the logs of the causes' witnesses, as far as they arrive in time.
    pub(crate) async fn log_lines(&self, state: &State, mut explanations: Explanations) -> LogLines {
        let mut wanted = BTreeMap::new();
        for_each_cause(&mut explanations, |cause, own, witnesses| {
            for (stack, name) in witnesses.iter().map(|name| own.resolve(name)) {
                wanted.entry((stack, name.to_owned())).or_insert_with(|| (time_of(cause.since), cause.replica.clone()));
            }
        });
        let read = wanted.into_iter().filter_map(|(key, (onset, replica))| {
            let started = state
                .containers_of(&state.service_named(&key.0, &key.1)?.id)
                .filter(|container| container.status.started_at.is_some());
            let mut containers = Vec::from_iter(started.map(|container| &**container));
            containers.sort_by_key(|container| {
                let is_named = replica.starts_with(&format!("{}-{} ", container.service_name, container.slot));
                (!is_named, container.status.state.is_terminal(), Reverse(container.created_at))
            });
            containers.truncate(MAX_CONTAINERS);
            Some(async move { (key, (onset, self.frequent(containers, onset).await)) })
        });
        let read = Vec::from_iter(read.take(MAX_SERVICES));
        LogLines(join_all(read).await.into_iter().collect())
    }

    async fn frequent(&self, containers: Vec<&Container>, onset: Timestamp) -> Vec<v1::FrequentLogLine> {
        let now = self.environment.now();
        let onset = if onset == Timestamp::default() { now.shifted(-(logs::RECENT.as_millis() as i64)) } else { onset };
        let logs =
            Vec::from_iter(containers.into_iter().map(|container| timeout(TIMEOUT, self.log(container, onset, now))));
        let log = Vec::from_iter(join_all(logs).await.into_iter().flatten().flatten().flatten());
        let lines = logs::frequent_since(&log, now.since(onset) + DELAY).into_iter();
        lines
            .map(|line| v1::FrequentLogLine {
                service: String::new(),
                count: line.count as u32,
                text: line.text.trim().to_owned(),
            })
            .collect()
    }

    /// Returns a container's last lines with their ages.
    async fn log(&self, container: &Container, onset: Timestamp, now: Timestamp) -> Option<Vec<(Duration, String)>> {
        let request = v1::LogRequest {
            id: format!("{:032x}", self.environment.random()),
            container_id: container.id.to_string(),
            tail: Some(TAIL),
            since: Some(onset.shifted(-BEFORE_MILLIS).to_proto()),
            ..Default::default()
        };
        let mut responses = self.relay.logs(container.node.as_ref()?, request).await.ok()?;
        let mut lines = Vec::new();
        while lines.len() < TAIL as usize
            && let Some(Ok(v1::StreamLogsResponse { line: Some(line), .. })) = responses.recv().await
        {
            let text = String::from_utf8_lossy(&line.text);
            lines.push((now.since(time_of(line.time)), text[..text.floor_char_boundary(WIDTH)].to_owned()));
        }
        if lines.len() < TAIL as usize {
            // An empty line shows for how long it was silent before.
            lines.push((now.since(onset.shifted(-BEFORE_MILLIS).max(container.created_at)), String::new()));
        }
        Some(lines)
    }
}
