//! Three managers, each with its log on disk, and simulated agents. Everything runs in this process, where the managers
//! have threads of their own, whose CPU time is counted.

use std::{
    collections::HashMap,
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Server};
use tower::util::MapRequestLayer;
use warren_manager::{
    Policy, Vault,
    api::digests::NoRegistries,
    clock::System,
    control::liveness,
    core::{Core, Founding, Seams, Settings},
    state::{ContainerState, SCHEMA},
};
use warren_pki::Dialer;
use warren_proto::v1::{self, service_spec, services_client::ServicesClient};
use warren_raft::{Files, Node, Profile, Transport, TransportError};
use warren_telemetry::{Identity, Meters, table::Emitter};
use warren_tests::until;

use super::{CONTAINERS, NODES};
use crate::{
    measuring::{core_percent, stat},
    report::{Table, count, per_second},
    simulated::{IDLE, MAX_WAIT, agent::Agent, named_runtime, settle},
};

const SERVICES: usize = 1000;
/// Name of the managers' threads.
const MANAGERS: &str = "managers";

/// Transport that connects the managers within this process, without a network.
#[derive(Clone, Default)]
struct Here(Arc<Mutex<HashMap<String, Node>>>);

impl Transport for Here {
    fn call<'a>(
        &'a self,
        _recipient: Option<u64>,
        address: &'a str,
        message: Vec<u8>,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        let node = self.0.lock().get(address).cloned();
        Box::pin(async move {
            let node = node.ok_or_else(|| TransportError("it is not there".to_owned()))?;
            let answer = tokio::time::timeout(time_limit, node.handle(&message)).await;
            let answer = answer.map_err(|_| TransportError("no answer".to_owned()))?;
            answer.map_err(|error| TransportError(error.to_string()))
        })
    }
}

async fn manager(directory: &Path, id: u64, here: &Here) -> Core {
    let settings = Settings {
        id,
        address: format!("m{id}"),
        snapshot_after: 5000,
        snapshot_after_bytes: 64 << 20,
        profile: Profile::Wan,
        newest_schema: SCHEMA,
        liveness: liveness::HeartbeatOptions::default(),
        policy: Policy::default(),
        registries: Arc::new(NoRegistries),
        vault: Vault::ephemeral().expect("randomness"),
        founding: (id == 1).then(Founding::default),
    };
    let seams = Seams {
        blobs: None,
        environment: Arc::new(System),
        storage: Arc::new(Files::new(directory.join(format!("m{id}")))),
        transport: Arc::new(here.clone()),
    };
    let meters = Meters::new(&Identity { service: "bench", instance: id.to_string() }, &[Emitter::Manager]);
    let core = Core::start(settings, seams, &meters, CancellationToken::new()).await.expect("it starts");
    here.0.lock().insert(format!("m{id}"), core.raft().clone());
    core
}

/// Returns the CPU time of the managers' threads so far, in microseconds.
fn managers_time() -> f64 {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let used = threads.filter_map(|thread| stat(&thread.path()).filter(|(name, _)| name.starts_with(MANAGERS)));
    used.map(|(_, time)| time.as_secs_f64() * 1e6).sum()
}

async fn wait(what: &str, mut check: impl FnMut() -> bool) {
    let end = Instant::now() + MAX_WAIT;
    while !check() {
        assert!(Instant::now() < end, "never within {MAX_WAIT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub(super) fn measure() -> Table {
    let own = std::env::current_exe().expect("a path");
    let directory = tempfile::tempdir_in(own.parent().expect("a directory")).expect("a directory");
    let (managers, agents) = (named_runtime(MANAGERS), named_runtime("agents"));
    let here = Here::default();
    let cores = managers.block_on(async {
        let mut cores = Vec::new();
        for id in 1..=3 {
            cores.push(manager(directory.path(), id, &here).await);
        }
        for id in 2..=3 {
            cores[0].raft().add_voter(id, &format!("m{id}")).await.expect("a voter");
        }
        cores
    });
    let leader = &cores[0];
    assert!(leader.raft().status().is_leader, "the first leads");
    let socket = directory.path().join("api.sock");
    let routes = leader.routes();
    managers.spawn({
        let socket = socket.clone();
        async move {
            let listener = UnixListener::bind(socket)?;
            let mut server = Server::builder().layer(MapRequestLayer::new(warren_manager::as_root));
            let served = server.add_routes(routes).serve_with_incoming(UnixListenerStream::new(listener));
            served.await.map_err(io::Error::other)
        }
    });
    until("the API is served", || socket.exists().then_some(()));
    let messages = Arc::new(AtomicUsize::new(0));
    let channels: Vec<_> = agents
        .block_on(async { (0..50).map(|_| Dialer::socket(&socket).expect("a path").lazy()).collect::<Vec<Channel>>() });
    for number in 0..NODES {
        let channel = channels[number % channels.len()].clone();
        let mut agent = Agent::new(number, Arc::clone(&messages));
        agents.spawn(async move { agent.run_session(channel).await });
    }
    agents.block_on(wait("all nodes are there", || leader.state().nodes().count() >= NODES));

    let began = Instant::now();
    let created = agents.block_on(async {
        let mut services = ServicesClient::new(channels[0].clone());
        for number in 0..SERVICES {
            let spec = v1::ServiceSpec {
                name: format!("s{number}"),
                mode: Some(service_spec::Mode::Replicated(v1::Replicated {
                    replicas: i64::from(CONTAINERS) / SERVICES as i64,
                })),
                container: Some(v1::ContainerSpec { image: "demo".to_owned(), ..Default::default() }),
                ..Default::default()
            };
            let request = v1::CreateServiceRequest { spec: Some(spec), ..Default::default() };
            services.create_service(request).await.expect("created");
        }
        began.elapsed()
    });
    let all = |state: ContainerState| {
        let view = leader.state();
        view.containers().filter(|container| container.status.state >= state).count() == CONTAINERS as usize
    };
    let assigned = agents.block_on(async {
        wait("all are assigned", || all(ContainerState::Assigned)).await;
        began.elapsed()
    });
    let run = agents.block_on(async {
        wait("all run", || all(ContainerState::Running)).await;
        began.elapsed()
    });

    let title = format!("{} containers of {SERVICES} services, with three managers", count(CONTAINERS.into()));
    let mut table = Table::new("scale", &title, &["result"]);
    table.row("until the services are created, one call after the other", [seconds(created)]);
    table.row("until all containers are assigned, from the first call", [seconds(assigned)]);
    table.row("containers assigned and replicated", [per_second(f64::from(CONTAINERS) / assigned.as_secs_f64())]);
    table.row("until all are reported as running", [seconds(run)]);
    measure_idle(leader, &messages, &mut table);

    drop((agents, cores));
    managers.shutdown_background();
    table
}

fn measure_idle(leader: &Core, messages: &AtomicUsize, table: &mut Table) {
    let index = || leader.raft().status().last_log_index;
    let settled = settle(|| (index(), messages.load(Ordering::Relaxed)));
    let before = index();
    let [used] = core_percent(IDLE, || [managers_time()]);

    table.row("from then until the cluster is idle", [seconds(settled)]);
    table.row("idle: CPU of all three managers", [format!("{used:.1} % of a core")]);
    table.row(&format!("idle: Raft log entries in {} s", IDLE.as_secs()), [(index() - before).to_string()]);
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
