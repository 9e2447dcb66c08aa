//! Reads the logs of culprits, for the lines that have become frequent.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use warren_findings::logs::{LogSample, Mask};
use warren_proto::v1;
use warren_spec::Stack;

use super::{
    FindingsCollector,
    causes::{Explanations, for_each_cause},
};
use crate::{
    clock::Timestamp,
    history::replica_name,
    state::{Container, State, time_of},
};

/// The number of services whose logs are read.
const MAX_SERVICES: usize = 8;
/// Lines that were read for one onset also serve for another this close.
const SAME_ONSET: Duration = Duration::from_secs(15);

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
            containers.sort_by_cached_key(|container| {
                let node = container.node.as_ref().and_then(|node| state.node(node));
                let is_named = node.is_some_and(|node| replica_name(container, node).to_string() == replica);
                (!is_named, container.status.state.is_terminal(), Reverse(container.created_at))
            });
            containers.truncate(LogSample::CONTAINERS);
            Some(async move { (key, (onset, self.frequent(containers, onset).await)) })
        });
        let read = Vec::from_iter(read.take(MAX_SERVICES));
        LogLines(join_all(read).await.into_iter().collect())
    }

    async fn frequent(&self, containers: Vec<&Container>, onset: Timestamp) -> Vec<v1::FrequentLogLine> {
        let onset = (onset != Timestamp::default()).then(|| onset.to_proto());
        let mut sample = LogSample::new(onset, self.environment.now().to_system());
        let logs = containers.iter().map(|container| timeout(LogSample::TIMEOUT, self.log(container, &sample)));
        let logs = Vec::from_iter(logs);
        for (log, container) in join_all(logs).await.into_iter().zip(containers) {
            if let Ok(Some(lines)) = log {
                sample.add(&lines, Some(container.created_at.to_proto()));
            }
        }
        sample.frequent("")
    }

    async fn log(&self, container: &Container, sample: &LogSample) -> Option<Vec<v1::LogLine>> {
        let request = v1::LogRequest {
            id: format!("{:032x}", self.environment.random()),
            container_id: container.id.to_string(),
            tail: Some(LogSample::TAIL),
            since: Some(sample.begin()),
            masked: true,
            ..Default::default()
        };
        let mut responses = self.relay.logs(container.node.as_ref()?, request).await.ok()?;
        let mut lines = Vec::new();
        while lines.len() < LogSample::TAIL as usize
            && let Some(Ok(v1::StreamLogsResponse { line: Some(line), .. })) = responses.recv().await
        {
            // The agent of an earlier release has masked nothing.
            lines.push(LogSample::excerpt(line, &Mask::default()));
        }
        Some(lines)
    }
}
