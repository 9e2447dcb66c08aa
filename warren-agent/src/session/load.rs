//! Tells the leader's autoscaler how busy containers are, and which sleeping services have clients.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
    time::sleep,
};
use warren_proto::v1::{self, agent_message::Message};

use crate::{
    directory::Tables,
    network::Network,
    probes::Maps,
    stats,
    tasks::{Board, RunningContainer},
};

/// Time between two readings, and the most that it grows to when they are slow.
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// A container's counters. Without the probe, its requests are unknown.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    cpu_nanos: u64,
    requests: Option<u64>,
    /// When it last had a request or an open connection, or was first read.
    used_at: Instant,
}

/// The last readings, by container id.
type Readings = BTreeMap<String, Reading>;

/// Sends the load of the containers with `autoscale`, while the cluster has such services. Ends with the session.
pub(super) async fn report(
    to: mpsc::Sender<v1::AgentMessage>,
    board: Board,
    maps: Option<Arc<Maps>>,
    mut tables: watch::Receiver<Tables>,
) -> Option<()> {
    let mut earlier = Readings::new();
    loop {
        let may_sleep = autoscaled(&*tables.wait_for(|tables| !autoscaled(tables).is_empty()).await.ok()?);
        let mut running = board.running();
        running.retain(|container| may_sleep.contains_key(&container.service));
        let began = Instant::now();
        let (maps, known) = (maps.clone(), earlier.clone());
        let readings = spawn_blocking(move || read(&running, &may_sleep, maps.as_deref(), &known)).await.ok()?;
        // Open connections are found in a list of all sockets, which must not keep a core busy.
        let pause = (10 * began.elapsed()).clamp(INTERVAL, MAX_INTERVAL);

        let loads = readings.iter().filter_map(|(id, reading)| Some(reading.since(earlier.get(id)?, id)));
        let containers = Vec::from_iter(loads);
        if !containers.is_empty() {
            super::send(&to, Message::Load(v1::LoadReport { containers })).await.ok()?;
        }
        earlier = readings;
        sleep(pause).await;
    }
}

/// Asks for the services that clients wait for. Ends with the session.
pub(super) async fn wake(to: mpsc::Sender<v1::AgentMessage>, network: Network) -> Option<()> {
    loop {
        super::send(&to, Message::Wake(network.wanted_services().await)).await.ok()?;
    }
}

/// Returns the qualified names of the services with `autoscale`, each with whether it may sleep.
fn autoscaled(tables: &Tables) -> HashMap<String, bool> {
    let services = tables.services.values().filter(|service| service.scaling_duty.is_some());
    services.map(|service| (service.name.clone(), service.may_sleep())).collect()
}

fn read(
    running: &[RunningContainer],
    may_sleep: &HashMap<String, bool>,
    maps: Option<&Maps>,
    earlier: &Readings,
) -> Readings {
    if running.is_empty() {
        return Readings::new();
    }
    let at = Instant::now();
    // The connections first: one that ends in between has had its requests counted.
    let sleepers = running.iter().filter(|container| may_sleep[&container.service]);
    let sleepers = HashSet::from_iter(sleepers.map(|container| container.id.as_str()));
    let connected = maps.map(|maps| maps.with_clients(&sleepers)).unwrap_or_default();
    let requests = maps.map(Maps::request_counts).unwrap_or_default();

    let readings = stats::cpu_and_memory(running).containers.into_iter().map(|usage| {
        let id = usage.container_id;
        let requests = requests.get(&id).copied();
        let unused = earlier.get(&id).filter(|last| last.requests == requests && !connected.contains(&id));
        (
            id,
            Reading { at, cpu_nanos: usage.cpu_usage_nanos, requests, used_at: unused.map_or(at, |last| last.used_at) },
        )
    });
    readings.collect()
}

impl Reading {
    fn since(&self, earlier: &Self, id: &str) -> v1::ContainerLoad {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let requests = self.requests.zip(earlier.requests).map(|(now, before)| now.saturating_sub(before));
        v1::ContainerLoad {
            container_id: id.to_owned(),
            cpu_millis: self.cpu_nanos.saturating_sub(earlier.cpu_nanos) as f64 / 1e6 / seconds,
            requests_per_second: requests.map(|requests| requests as f64 / seconds),
            idle_for: requests.map(|_| (self.at - self.used_at).into()),
        }
    }
}
