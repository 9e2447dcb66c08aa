//! Sends the leader counts by container, from which it judges deployments.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::mpsc, time::MissedTickBehavior};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use warren_proto::v1::{self, dispatcher_client::DispatcherClient};

use crate::{
    ingress::Ingress,
    network::Network,
    probes::{Groups, Maps},
};

/// Number of samples in one message. Each has at most about 4 KB.
const PART: usize = 500;

/// Reads what the node's ingress and probes have counted of single containers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Sampler {
    pub(crate) ingress: Ingress,
    pub(crate) network: Network,
    pub(crate) probes: Option<(Arc<Maps>, Arc<Mutex<Groups>>)>,
}

impl Sampler {
    /// Answers a request for samples at each interval, even if none has changed, until the manager ends the call.
    pub(crate) async fn upload(
        self,
        mut dispatcher: DispatcherClient<Channel>,
        request: v1::AgentStatsRequest,
        interval: Duration,
    ) {
        let (sender, receiver) = mpsc::channel(1);
        tokio::select! {
            _ = self.send(sender, request, interval) => {}
            _ = dispatcher.upload_stats(ReceiverStream::new(receiver)) => {}
        }
    }

    async fn send(
        &self,
        sender: mpsc::Sender<v1::UploadStatsRequest>,
        request: v1::AgentStatsRequest,
        interval: Duration,
    ) -> Option<()> {
        sender.send(v1::UploadStatsRequest { id: request.id, ..Default::default() }).await.ok()?;
        let message = |samples| v1::UploadStatsRequest { samples, ..Default::default() };
        let mut tick = tokio::time::interval(interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sent = BTreeMap::new();
        loop {
            tick.tick().await;
            let began = tokio::time::Instant::now();
            let current = self.read(&request.sample_services, request.is_for_drain).await;
            let took = began.elapsed();
            // The leader must tell a container that hangs from a node that no longer reports.
            let is_news = |sample: &&v1::ContainerSample| {
                has_open_requests(sample) || sent.get(&sample.container_id) != Some(*sample)
            };
            let mut changed: Vec<_> = current.values().filter(is_news).cloned().collect();
            while let Some(rest @ 1..) = changed.len().checked_sub(PART) {
                sender.send(message(changed.split_off(rest))).await.ok()?;
            }
            sender.send(message(changed)).await.ok()?;
            sent = current;
            // Each reading lists all sockets of the node, which must not keep a core busy.
            tokio::time::sleep(3 * took).await;
        }
    }

    /// Returns the samples of some services' containers, by container id.
    async fn read(&self, services: &[String], is_for_drain: bool) -> BTreeMap<String, v1::ContainerSample> {
        let (probes, names) = (self.probes.clone(), services.to_vec());
        let network = self.network.clone();
        let kernel = tokio::task::spawn_blocking(move || {
            let Some((maps, groups)) = probes else { return BTreeMap::new() };
            let find = |name: &String| groups.lock().find(name);
            let mut samples = maps.samples(&names.iter().filter_map(find).collect::<Vec<_>>());
            for (id, sample) in samples.iter_mut().filter(|_| is_for_drain) {
                if let Some(served) = sample.served.as_mut().filter(|served| served.open_connections == 0) {
                    // The probes see a distant client only after a round trip.
                    served.open_connections = network.handshakes(id) as u64;
                    served.only_listens = network.only_listens(id);
                }
            }
            samples
        });
        let mut samples = kernel.await.unwrap_or_default();
        for forwarded in self.ingress.samples(services).await {
            let v1::ContainerSample {
                container_id, requests, latency_buckets, open_requests, rejected_requests, ..
            } = forwarded;
            let kernel = samples.remove(&container_id).unwrap_or_default();
            let sample = v1::ContainerSample {
                container_id,
                requests,
                latency_buckets,
                open_requests,
                rejected_requests,
                ..kernel
            };
            samples.insert(sample.container_id.clone(), sample);
        }
        samples
    }
}

fn has_open_requests(sample: &v1::ContainerSample) -> bool {
    sample.open_requests > 0 || sample.served.as_ref().is_some_and(|served| served.open_requests > 0)
}
