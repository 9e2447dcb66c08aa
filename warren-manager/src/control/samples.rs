//! Collects the nodes' samples for the verdicts, while this manager leads and deployments are judged.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use warren_findings::complaints;
use warren_proto::v1;

use super::verdict::Verdicts;
use crate::{
    agents::Relay,
    clock::Environment,
    history::History,
    ids::NodeId,
    messages::convert,
    state::{Deployment, State},
    store::Store,
};

/// Time between a node's samples, and so the length of a period.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// In large clusters, the interval is this much per node: the leader gets 200 messages or connections a second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(5);
/// Number of intervals without a message after which a node is asked again.
const MAX_SILENT_INTERVALS: u32 = 10;
/// A service is a caller if it has sent a request within this time.
const CALLERS_WINDOW: Duration = Duration::from_secs(300);
/// The time whose requests stand in for those of old containers that have had too few.
const BASELINE_WINDOW: Duration = Duration::from_secs(86_400);

/// Asks all nodes, because the ingress of each may send requests to any container.
#[derive(Clone, Debug)]
pub(crate) struct SampleCollector {
    pub(crate) store: Store,
    pub(crate) relay: Relay,
    pub(crate) history: History,
    pub(crate) verdicts: Verdicts,
    pub(crate) environment: Arc<dyn Environment>,
}

impl SampleCollector {
    /// Runs until the manager stops.
    pub(crate) async fn run(self, mut leads: watch::Receiver<bool>) -> Result<(), watch::error::RecvError> {
        let mut states = self.store.watch();
        let services = watch::Sender::new(Vec::new());
        let mut streams = BTreeMap::new();
        let mut period_ends = Instant::now();
        loop {
            let (state, is_leader) = (states.borrow_and_update().clone(), *leads.borrow_and_update());
            let judged: Vec<_> =
                state.undecided_deployments().filter(|deployment| is_leader && deployment.is_measured()).collect();
            // Only a further deployment is worth new calls. Samples for those that have ended are ignored until then.
            if self.verdicts.follow(&state, &judged, self.store.now()) {
                services.send_replace(self.with_callers(&state, &judged));
            }
            if judged.is_empty() {
                streams.clear();
            } else if streams.is_empty() || Instant::now() >= period_ends {
                // Periods end half-way between the samples of a small cluster, so that each gets one of every node.
                period_ends = Instant::now() + interval(&state) / if streams.is_empty() { 2 } else { 1 };
                self.verdicts.end_period(&state);
                self.pass_complaints(&state);
                streams.retain(|node, _| state.node(node).is_some());
                for (turn, node) in (0..).zip(state.nodes()) {
                    streams.entry(node.id.clone()).or_insert_with(|| {
                        let following = self.clone().follow(node.id.clone(), turn, services.subscribe());
                        AbortOnDropHandle::new(tokio::spawn(following))
                    });
                }
            }
            tokio::select! {
                biased;
                changed = leads.changed() => changed?,
                changed = states.changed(), if is_leader => changed?,
                () = sleep_until(period_ends), if !streams.is_empty() => {}
            }
        }
    }

    /// Tells the verdicts who calls the services of these deployments and how those have done. Returns the names of both.
    fn with_callers(&self, state: &State, deployments: &[&Arc<Deployment>]) -> Vec<String> {
        for service in deployments.iter().filter_map(|deployment| state.service(&deployment.service)) {
            let callers = self.history.read(CALLERS_WINDOW, |excerpt| excerpt.callers(service));
            self.verdicts.set_callers(&service.id, callers);
            let requests = self.history.read(BASELINE_WINDOW, |excerpt| excerpt.requests(service));
            self.verdicts.set_history(&service.id, requests);
        }
        Vec::from_iter(self.verdicts.observed_services(state))
    }

    /// Tells the verdicts the faults of the judged services and of their callers.
    fn pass_complaints(&self, state: &State) {
        let observed = self.verdicts.observed_services(state);
        let mut found: Vec<_> = self
            .history
            .evidence(|evidence| observed.iter().flat_map(|service| complaints(&evidence, service)).collect());
        // Of a service's own conditions, only this one explains errors that come at once.
        let with_full_disk = self.history.with_full_disk();
        for complaint in found.iter_mut().filter(|complaint| with_full_disk.contains(&complaint.service)) {
            complaint.culprit.get_or_insert_with(|| complaint.service.clone());
        }
        self.verdicts.set_complaints(state, &found, self.store.now());
    }

    /// Keeps a call of a node open, for the latest list of services.
    async fn follow(self, node: NodeId, turn: u32, mut services: watch::Receiver<Vec<String>>) {
        loop {
            sleep(INTERVAL_PER_NODE * turn).await;
            let interval = interval(&self.store.view());
            if self.receive(&node, interval, &mut services).await.is_none() {
                sleep(interval).await;
            }
        }
    }

    /// Records the samples of one call, until the list of services changes. Returns `None` if the call fails.
    async fn receive(
        &self,
        node: &NodeId,
        interval: Duration,
        services: &mut watch::Receiver<Vec<String>>,
    ) -> Option<()> {
        let request = v1::AgentStatsRequest {
            id: format!("{:032x}", self.environment.random()),
            interval: Some(convert::wire_duration(interval)),
            sample_services: services.borrow_and_update().clone(),
            ..Default::default()
        };
        let mut messages = self.relay.stats(node, request).await.ok()?;
        let renewable_at = Instant::now() + interval;
        loop {
            let message = timeout(interval * MAX_SILENT_INTERVALS, messages.recv()).await.ok()??.ok()?;
            self.verdicts.record(&self.store.view(), node, message.samples, self.store.now());
            if Instant::now() >= renewable_at && services.has_changed().ok()? {
                return Some(());
            }
        }
    }
}

fn interval(state: &State) -> Duration {
    MIN_INTERVAL.max(INTERVAL_PER_NODE * state.nodes().count() as u32)
}
