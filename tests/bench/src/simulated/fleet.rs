//! Three managers as processes with their logs on one disk, and simulated agents with a certificate and a TLS connection
//! each.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::StreamExt as _;
use tokio::runtime::Runtime;
use tonic::{Code, transport::Channel};
use warren_pki::{Credentials, Dialer, Request, Token};
use warren_proto::v1::{self, cluster_client::ClusterClient};
use warren_tests::{
    Cli as _, World,
    cluster::{self, Manager},
    until_within,
};

use super::{
    MAX_WAIT,
    agent::{Agent, hostname},
    named_runtime, settle,
    traffic::{Application, Traffic},
};
use crate::measuring::{core_percent, processor_time};

/// Number of nodes that join over one connection without a client certificate. There are two such connections,
/// and a manager takes 16 of these calls from one address.
const JOINED_AT_ONCE: usize = 8;
/// The least time for such a batch. A manager reads 16 KiB per second of these calls from one address.
const BATCH_TIME: Duration = Duration::from_millis(600);

/// The fields are dropped in their order: agents, then managers, then their files.
pub(crate) struct Fleet {
    /// Runs the agents.
    pub(crate) runtime: Runtime,
    managers: [Manager; 3],
    token: Token,
    /// Number of messages that all agents have received.
    messages: Arc<AtomicUsize>,
    _world: World,
}

impl Fleet {
    /// Starts the managers.
    pub(crate) fn start(name: &str) -> Self {
        // The default interval of snapshots. A long election timeout, because the agents compete with the managers for
        // the processors, and an election would discard the history.
        let arguments = &["--snapshot-after", "5000", "--profile=wan"];
        let world = World::empty(name);
        let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name).with(arguments));
        let token = cluster::found(&mut managers).parse().expect("a token");
        Self { runtime: named_runtime("agents"), managers, token, messages: Arc::default(), _world: world }
    }

    /// Joins the nodes, starts their agents, and waits until all are ready. Without an application, they are idle.
    pub(crate) fn join(&self, nodes: usize, application: Option<&Application>) {
        let leader = self.leader().address();
        let addresses: Vec<_> = self.managers.iter().map(Manager::address).collect();
        let numbers: Vec<_> = (0..nodes).collect();
        let batches = numbers.chunks(JOINED_AT_ONCE).map(|batch| join_batch(&leader, &self.token, batch));
        self.runtime.block_on(async {
            let mut joined = futures::stream::iter(batches).buffer_unordered(2);
            while let Some(batch) = joined.next().await {
                for (number, (id, credentials)) in batch {
                    let mut agent = Agent::new(number, Arc::clone(&self.messages));
                    agent.id = id;
                    agent.traffic = application.cloned().map(Traffic::new);
                    tokio::spawn(stay(agent, addresses.clone(), credentials));
                }
            }
        });
        until_within(MAX_WAIT, "all nodes are ready", || (self.ready_nodes() == nodes).then_some(()));
    }

    pub(crate) fn leader(&self) -> &Manager {
        &self.managers[cluster::leader(&self.managers)]
    }

    pub(crate) fn ready_nodes(&self) -> usize {
        let listed = self.managers[0].warren(&["node", "ls", "--format", "json"]).stdout;
        let listed: serde_json::Value = serde_json::from_str(&listed).unwrap_or_default();
        listed.as_array().map_or(0, |nodes| nodes.iter().filter(|node| node["status"] == "NODE_STATUS_READY").count())
    }

    pub(crate) fn last_log_index(&self) -> u64 {
        self.managers[0].info().and_then(|info| info["lastLogIndex"].as_str()?.parse().ok()).unwrap_or(0)
    }

    /// Waits until nothing is written to the log or sent to agents.
    pub(crate) fn settle(&self) {
        settle(|| (self.last_log_index(), self.messages.load(Ordering::Relaxed)));
    }

    /// Measures the CPU usage of the leader, and of both followers together, in percent of one core.
    pub(crate) fn core_percent(&self, period: Duration) -> [f64; 2] {
        let leader = cluster::leader(&self.managers);
        let used = core_percent(period, || self.managers.each_ref().map(process_id).map(processor_time));
        assert_eq!(cluster::leader(&self.managers), leader, "the leader has changed during the measurement");
        [used[leader], used.iter().sum::<f64>() - used[leader]]
    }
}

/// Adds a few nodes to a real cluster. Their containers have addresses, so its other nodes get rules for them.
pub(crate) fn join_with_addresses(runtime: &Runtime, manager: &str, token: &Token, nodes: usize) {
    for (number, (id, credentials)) in runtime.block_on(join_batch(manager, token, &Vec::from_iter(0..nodes))) {
        let mut agent = Agent::new(number, Arc::default());
        agent.id = id;
        agent.addresses = Some(BTreeMap::new());
        runtime.spawn(stay(agent, vec![manager.to_owned()], credentials));
    }
}

pub(crate) fn process_id(manager: &Manager) -> u32 {
    manager.process.as_ref().expect("it runs").id()
}

/// Joins nodes over one connection; returns the number, id and certificate of each.
async fn join_batch(address: &str, token: &Token, numbers: &[usize]) -> Vec<(usize, (String, Credentials))> {
    let channel = Dialer::newcomer(address, token).expect("an address").connect().await.expect("connected");
    let joins = numbers.iter().map(|number| join(channel.clone(), token, *number));
    let (joined, ()) = tokio::join!(futures::future::join_all(joins), tokio::time::sleep(BATCH_TIME));
    numbers.iter().copied().zip(joined).collect()
}

/// Joins a node to the cluster; returns its id and certificate.
async fn join(channel: Channel, token: &Token, number: usize) -> (String, Credentials) {
    let request = Request::new().expect("a key");
    let asked = v1::JoinClusterRequest {
        secret: token.secret(),
        certificate_request: request.pem().to_owned(),
        hostname: hostname(number),
        ..Default::default()
    };
    let mut cluster = ClusterClient::new(channel);
    let joined = loop {
        match cluster.join_cluster(asked.clone()).await {
            Ok(joined) => break joined.into_inner(),
            // A new leader is being elected, or earlier calls are still counted.
            Err(status) if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Err(status) => panic!("not admitted: {status}"),
        }
    };
    let credentials = Credentials::new(&request.key_pem(), &joined.certificate, &joined.authorities);
    (joined.id, credentials.expect("a certificate"))
}

/// Keeps an agent in session with the current leader, trying one manager after the other.
async fn stay(mut agent: Agent, managers: Vec<String>, credentials: Credentials) {
    for address in managers.iter().cycle() {
        let channel = Dialer::new(address, &credentials).expect("an address").lazy();
        agent.run_session(channel).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
