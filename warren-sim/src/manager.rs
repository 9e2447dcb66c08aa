//! A simulated manager machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use warren_manager::{
    Policy, Vault,
    api::digests::NoRegistries,
    clock::{Environment, Timestamp},
    control::liveness::{self, Liveness},
    core::{Core, Founding, Seams, Settings},
    data::backup,
    state::{self, Change, State, Transaction},
};
use warren_proto::v1::{self, cluster_client::ClusterClient};
use warren_raft::offline;
use warren_telemetry::{Identity, Meters, table::Emitter};

use crate::{
    disk::Disk,
    network::{self, Wires},
    shared::{Running, Shared, manager_name},
};

/// Start time of simulations, a day in 2026, in milliseconds since the Unix epoch.
const EPOCH: u64 = 1_780_000_000_000;
/// Latency of a healthy disk.
pub(crate) const DISK: Duration = Duration::from_millis(5);
/// Interval at which reachable agents are published.
const HEAR_PERIOD: Duration = Duration::from_millis(20);
/// Interval at which the Raft membership is reconciled.
const MEMBERS_PERIOD: Duration = Duration::from_millis(500);
/// Timeout of a membership change.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The machine's clock, which may be wrong, and its source of randomness.
#[derive(Debug)]
struct Machine {
    dice: AtomicU64,
    /// Clock error in milliseconds.
    skew: Arc<AtomicI64>,
}

impl Environment for Machine {
    fn now(&self) -> Timestamp {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
        Timestamp((EPOCH + elapsed).saturating_add_signed(self.skew.load(Ordering::Relaxed)))
    }

    fn random(&self) -> u128 {
        let roll = || {
            let mut x = self.dice.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
            x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            u128::from(x ^ (x >> 31))
        };
        roll() << 64 | roll()
    }
}

/// The parts of a manager's machine that survive a crash.
#[derive(Clone)]
pub(crate) struct Hardware {
    pub(crate) id: u64,
    pub(crate) disk: Disk,
    /// The cluster's key, which all managers share.
    pub(crate) vault: Vault,
    pub(crate) skew: Arc<AtomicI64>,
    /// Number of starts.
    pub(crate) starts: Arc<AtomicU64>,
}

/// Adds the machines of `count` managers to a simulation, and returns them by id.
pub(crate) fn install(
    sim: &mut turmoil::Sim<'_>,
    count: u64,
    seed: u64,
    shared: &Shared,
) -> Result<BTreeMap<u64, Hardware>, String> {
    let vault = Vault::ephemeral().map_err(|error| error.to_string())?;
    let mut hardware = BTreeMap::new();
    for id in 1..=count {
        let own =
            Hardware { id, disk: Disk::new(DISK), vault: vault.clone(), skew: Arc::default(), starts: Arc::default() };
        let (host, shared) = (own.clone(), shared.clone());
        sim.host(manager_name(id), move || run(host.clone(), seed, shared.clone()));
        hardware.insert(id, own);
    }
    Ok(hardware)
}

/// Adds a machine on which a backup is restored, and makes its manager the only one.
pub(crate) fn restore(
    sim: &mut turmoil::Sim<'_>,
    backup: &[u8],
    vault: Vault,
    seed: u64,
    shared: &Shared,
) -> io::Result<Hardware> {
    let mut state = State::from_bytes(backup)?;
    let id = backup::revive(&mut state, "restored", Timestamp(EPOCH).after(sim.elapsed()));
    let (snapshot, vote) = offline::beginning(id, &manager_name(id), &state.to_bytes()?, 1, state.revision())?;
    let disk = Disk::restored(DISK, snapshot, vote);
    let own = Hardware { id, disk, vault, skew: Arc::default(), starts: Arc::default() };
    shared.set_members([id].into());
    // Ids above 255 share bits with the number of starts, so the seed must differ for object ids to be unique.
    let (host, shared) = (own.clone(), shared.clone());
    sim.host(manager_name(id), move || run(host.clone(), seed.wrapping_add(id), shared.clone()));
    Ok(own)
}

/// Runs a manager until its machine crashes.
async fn run(hardware: Hardware, seed: u64, shared: Shared) -> turmoil::Result {
    let Hardware { id, disk, vault, skew, starts } = hardware;
    let start = starts.fetch_add(1, Ordering::Relaxed);
    let identity = Identity { service: "warren-manager", instance: id.to_string() };
    let meters = Meters::new(&identity, &[Emitter::Manager]);
    let founds = id == 1 && disk.is_empty();
    let settings = Settings {
        id,
        address: manager_name(id),
        snapshot_after: 100,
        snapshot_after_bytes: 64 << 20,
        profile: warren_raft::Profile::Lan,
        liveness: liveness::HeartbeatOptions {
            heartbeat: Duration::from_millis(500),
            ..liveness::HeartbeatOptions::default()
        },
        newest_schema: shared.newest_schema(id),
        policy: Policy { containers: warren_spec::Policy::everything(), ..Policy::default() },
        registries: Arc::new(NoRegistries),
        vault,
        founding: founds.then(Founding::default),
    };
    // Seeded differently for each start, so that generated ids differ.
    let dice = AtomicU64::new(seed ^ (id << 48) ^ (start << 56));
    let seams = Seams {
        environment: Arc::new(Machine { dice, skew }),
        storage: Arc::new(disk),
        transport: Arc::new(Wires::of_seed(seed)),
        blobs: None,
    };
    let shutdown = CancellationToken::new();
    let core = match Core::start(settings, seams, &meters, shutdown.clone()).await {
        Ok(core) => core,
        Err(error) => {
            // Like a real process, it exits and is restarted later.
            shared.trace(format!("{} could not start: {error}", manager_name(id)));
            return Ok(());
        }
    };
    let core = Arc::new(core);
    shared.manager_runs(id, Running { raft: core.raft().clone(), state: core.watch() });
    tokio::spawn(members(Arc::clone(&core), shared.clone()));
    tokio::spawn(publish_reachable(id, core.watch(), core.liveness(), shared));
    let serve_raft = network::serve_raft(core.raft().clone());
    let incoming = network::incoming().await?;
    let as_root = tower::util::MapRequestLayer::new(warren_manager::as_root);
    let serve_api = Server::builder().layer(as_root).add_routes(core.routes()).serve_with_incoming(incoming);
    tokio::select! {
        ended = serve_raft => ended?,
        ended = serve_api => ended?,
    }
    Ok(())
}

/// Publishes which agents are reachable for this manager. The harness cannot compute this itself: the time since a
/// heartbeat is measured with the simulated machine's clock.
async fn publish_reachable(id: u64, state: watch::Receiver<State>, liveness: Liveness, shared: Shared) {
    loop {
        let nodes: Vec<_> = state.borrow().nodes().map(|node| node.id.clone()).collect();
        let heard = nodes.iter().filter(|node| liveness.health(node).is_reachable());
        shared.hears(id, heard.map(ToString::to_string).collect());
        tokio::time::sleep(HEAR_PERIOD).await;
    }
}

/// While this manager is the leader, reconciles the Raft members with the desired ones.
async fn members(core: Arc<Core>, shared: Shared) {
    loop {
        tokio::time::sleep(MEMBERS_PERIOD).await;
        let status = core.raft().status();
        if !status.is_leader {
            continue;
        }
        let wanted = shared.members();
        let state = core.state();
        let voters: BTreeSet<u64> = status.members.iter().filter(|m| m.voter).map(|m| m.id).collect();
        let known = status.members.iter().map(|member| member.id).chain(state.managers().map(|manager| manager.id));
        let known: BTreeSet<u64> = known.collect();
        // Like the API, admits no manager that cannot read the cluster's schema.
        let missing = wanted.difference(&voters).find(|id| shared.newest_schema(**id) >= state.schema());
        // One change at a time, additions before removals, as an operator would do it. Failed changes are retried.
        if let Some(id) = missing {
            let outcome = tokio::time::timeout(MAX_WAIT, join(&core, *id)).await;
            shared.trace(format!("{} joins: {}", manager_name(*id), matches!(outcome, Ok(Ok(())))));
        } else if let Some(id) = known.difference(&wanted).next() {
            let outcome = tokio::time::timeout(MAX_WAIT, leave(status.id, *id)).await;
            shared.trace(format!("{} leaves: {}", manager_name(*id), matches!(outcome, Ok(Ok(())))));
        }
    }
}

/// Admits a manager as if it had joined with a token, and makes it a voter.
async fn join(core: &Core, id: u64) -> Result<(), warren_raft::Error> {
    // Manager ids are assigned in order. Ids of managers that never started are removed later like any other.
    while core.state().manager(id).is_none() && core.state().next_manager() <= id {
        let next = core.state().next_manager();
        let manager =
            state::Manager { id: next, hostname: manager_name(next), created_at: Timestamp(EPOCH), voter: true };
        let transaction = Transaction { changes: vec![Change::AdmitManager(manager)], ..Transaction::default() };
        core.raft().propose(state::encode(&transaction, core.state().schema()).unwrap_or_default()).await?;
    }
    core.raft().add_voter(id, &manager_name(id)).await
}

/// Removes a manager through the leader's API.
async fn leave(leader: u64, id: u64) -> Result<(), String> {
    let channel = network::connect(&manager_name(leader)).await.map_err(|error| error.to_string())?;
    let asked = ClusterClient::new(channel).remove_manager(v1::RemoveManagerRequest { id, ..Default::default() }).await;
    asked.map(drop).map_err(|status| status.message().to_owned())
}
