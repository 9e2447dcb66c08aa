//! Asks the nodes of draining containers whether these still have connections and requests.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use warren_proto::v1;

use crate::{
    agents::Relay,
    ids::{NodeId, ServiceId},
    state::{Container, duration},
};

/// What is known about the clients of a container.
#[derive(Clone, Copy, Debug)]
pub(super) enum Occupancy {
    /// Its node cannot tell: it lacks the probe, or is of an earlier release.
    Unknown,
    /// Its node has not answered yet.
    Awaited,
    Reported {
        at: Instant,
        may_have_clients: bool,
        oldest_request: Option<Instant>,
    },
}

/// The calls in which nodes report: one for all containers of a service on a node.
#[derive(Debug, Default)]
pub(super) struct Occupancies {
    calls: BTreeMap<(NodeId, ServiceId), ReportingCall>,
    /// Number of calls so far, which makes their ids unique.
    opened: u64,
    reported: Arc<Notify>,
}

#[derive(Debug)]
struct ReportingCall {
    latest: watch::Receiver<LatestSamples>,
    task: AbortOnDropHandle<Option<()>>,
}

#[derive(Debug, Default)]
struct LatestSamples {
    received_at: Option<Instant>,
    by_container: BTreeMap<String, v1::ServedSample>,
}

impl Occupancies {
    /// Keeps calls open for exactly these containers, each with the interval of its reports. One that has failed is opened
    /// again. Reports begin with a drain's wait, whose usual lengths are multiples of their interval, so the deciding one
    /// comes without delay.
    pub(super) fn follow<'a>(&mut self, relay: &Relay, containers: impl Iterator<Item = (&'a Container, Duration)>) {
        let wanted = BTreeMap::from_iter(containers.filter_map(|watched| Some((key(watched.0)?, watched))));
        self.calls.retain(|key, call| wanted.contains_key(key) && !call.task.is_finished());
        for (key, (container, interval)) in wanted {
            self.calls.entry(key).or_insert_with_key(|(node, _)| {
                self.opened += 1;
                let request = v1::AgentStatsRequest {
                    id: format!("drain-{}", self.opened),
                    interval: Some(interval.into()),
                    sample_services: vec![container.qualified_service_name()],
                    is_for_drain: true,
                    ..Default::default()
                };
                let (sender, latest) = watch::channel(LatestSamples::default());
                let task =
                    tokio::spawn(receive(relay.clone(), node.clone(), request, sender, Arc::clone(&self.reported)));
                ReportingCall { latest, task: AbortOnDropHandle::new(task) }
            });
        }
    }

    /// Waits for the next report of any node.
    pub(super) async fn changed(&self) {
        self.reported.notified().await;
    }

    pub(super) fn of(&self, container: &Container) -> Occupancy {
        let Some(call) = key(container).and_then(|key| self.calls.get(&key)) else {
            return Occupancy::Unknown;
        };
        let latest = call.latest.borrow();
        let Some(at) = latest.received_at else { return Occupancy::Awaited };
        let Some(served) = latest.by_container.get(container.id.as_str()) else { return Occupancy::Unknown };
        let oldest_request = served.oldest_request_age.and_then(|age| at.checked_sub(duration(&age)));
        // Only a counted request proves that the probes see the container's clients.
        let is_seen = served.requests.is_some_and(|requests| requests.count > 0) || served.unreadable_responses > 0;
        let may_have_clients = served.open_connections > 0 || !(is_seen || served.only_listens);
        Occupancy::Reported { at, may_have_clients, oldest_request }
    }
}

fn key(container: &Container) -> Option<(NodeId, ServiceId)> {
    Some((container.node.clone()?, container.service.clone()))
}

/// Publishes a node's samples until the call fails. Each message has only those that have changed.
async fn receive(
    relay: Relay,
    node: NodeId,
    request: v1::AgentStatsRequest,
    latest: watch::Sender<LatestSamples>,
    reported: Arc<Notify>,
) -> Option<()> {
    let mut messages = relay.stats(&node, request).await.ok()?;
    loop {
        let samples = messages.recv().await?.ok()?.samples;
        latest.send_modify(|latest| {
            latest.received_at = Some(Instant::now());
            latest
                .by_container
                .extend(samples.into_iter().filter_map(|sample| Some((sample.container_id, sample.served?))));
        });
        reported.notify_one();
    }
}
