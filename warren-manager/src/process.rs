//! The manager process: runs the core on the machine's clock and disk, and serves its sockets.

mod keeper;
mod membership;
mod recovery;
mod segment_files;

use std::{
    fs, future, io,
    net::SocketAddr,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{TryFutureExt as _, future::BoxFuture};
use tokio::{
    net::{TcpListener, UnixListener},
    sync::{oneshot, watch},
};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Server;
use warren_pki::{Asked, Credentials, Role, incoming};
use warren_proto::v1::{self, cluster_client::ClusterClient, history_copies_server::HistoryCopiesServer};
use warren_raft::{Files, Node, Profile};
use warren_registry::Registries;
use warren_telemetry::{
    Checks, ClusterAddresses, Identity, Meters, ProcessSource,
    endpoint::{self, Endpoint},
    otlp,
    table::Emitter,
};
use warren_watchdog::vital;

use crate::{
    access::{
        front::Front,
        signing::{self, Signed},
    },
    acme,
    admission::digests::RegistryResolver,
    blobs::{BlobOptions, BlobStorage},
    clock::{Environment as _, System},
    control::liveness,
    core::{self, Core, Networks, Seams},
    data::{backup, data_dir, formation},
    messages::validate::Policy,
    peers::Peers,
    state::{InvalidNetwork, State},
    trust::{
        lock,
        vault::{self, Vault},
    },
};
use keeper::{FINISH_TIMEOUT, HANDOVER_TIMEOUT, HistoryKeeper};
use membership::{Advertised, Membership};
use segment_files::SegmentFiles;

/// Configuration of a manager process.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the cluster's state.
    pub data_dir: PathBuf,
    /// Address of the API, agents' sessions and Raft, with mutual TLS.
    pub listen_addr: SocketAddr,
    /// Address at which others reach it, as HOST:PORT; default: detected.
    pub advertise_addr: Option<String>,
    /// The machine's name.
    pub hostname: String,
    /// Whether to create a cluster if the data directory belongs to no manager yet. Otherwise the manager waits for
    /// `warren cluster init` or `join`.
    pub bootstrap: bool,
    /// Unix socket of the API, for root on this machine.
    pub socket: PathBuf,
    /// Address of `/metrics` and the health checks.
    pub metrics_addr: SocketAddr,
    /// Unlock key for autolock. Without it, a locked manager waits for `warren cluster unlock`.
    pub unlock_key: Option<String>,
    /// Maximum number of log entries between snapshots.
    pub snapshot_after: u64,
    /// Approximate size of the log between snapshots, in bytes.
    pub snapshot_after_bytes: u64,
    /// Raft timeouts, chosen for the network latency between managers and the speed of their disks.
    pub profile: Profile,
    /// Timing of agents' heartbeats.
    pub liveness: liveness::HeartbeatOptions,
    /// Newest schema of the state to read and write.
    pub newest_schema: u32,
    /// Privileges that services may request.
    pub policy: Policy,
    /// How image registries are reached.
    pub registries: warren_registry::Options,
    /// How pushed images and files are kept.
    pub blobs: BlobOptions,
    /// The ACME server for the certificates of ingresses.
    pub acme: acme::Options,
    /// Overlay of a cluster that `bootstrap` creates.
    pub overlay: warren_spec::Overlay,
    /// Networks of a new cluster.
    pub networks: Networks,
    /// How metrics are served and exported.
    pub telemetry: warren_telemetry::Options,
}

/// Polling interval, for example until the data directory belongs to a manager.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent calls on a connection. A manager may briefly forward those of thousands of agents.
const STREAMS: u32 = 10_000;
/// Number of streams reset because of a client's protocol errors after which its connection is closed. Streams that the
/// client itself resets have a default limit.
const RESETS_BY_ERROR: usize = 1024;
/// How long open calls may take after shutdown has begun.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a manager could not start, or go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Raft has stopped, and a new process can go on.
    #[error("the manager must restart: {0}")]
    MustRestart(String),
    /// The advertised address is invalid.
    #[error("advertise_addr: {0:?} is not HOST:PORT")]
    Advertised(String),
    /// Its data directory has no certificate.
    #[error("the data directory {} has no certificate: move it away, and join again (`warren cluster join`)", .0.display())]
    NoIdentity(PathBuf),
    /// The data directory could not be set up.
    #[error(transparent)]
    Formation(#[from] formation::Error),
    /// A key or certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    /// The networks of the new cluster are invalid.
    #[error(transparent)]
    Network(#[from] InvalidNetwork),
    /// The configuration of registries is invalid.
    #[error(transparent)]
    Registries(#[from] warren_registry::Error),
    /// The key-encryption key (KEK) of secrets cannot be used.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    /// Raft could not start, or has no quorum.
    #[error(transparent)]
    Raft(#[from] warren_raft::Error),
    /// The new cluster could not be written to the state.
    #[error(transparent)]
    Store(#[from] crate::store::Error),
    /// The API's address or socket cannot be used.
    #[error("cannot serve the API on {address}: {why}")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        why: String,
    },
    /// The Raft log is missing.
    #[error(
        "the Raft log in {}/{} is missing: remove this manager from its cluster (`warren cluster rm {id}` at another \
         manager), move its data directory away, and join again", directory.display(), data_dir::RAFT
    )]
    NoLog {
        /// Id of this manager.
        id: u64,
        /// Its data directory.
        directory: PathBuf,
    },
    /// The address of the metrics cannot be used.
    #[error(transparent)]
    Metrics(#[from] endpoint::BindError),
    /// The address of the OpenTelemetry collector is invalid.
    #[error(transparent)]
    Otlp(#[from] otlp::InvalidEndpoint),
}

impl Error {
    /// Returns the process's exit code: 2 for invalid options, 7 for an address that cannot be used, 8 for a data
    /// directory that cannot be used, and otherwise 1.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Advertised(_) | Self::Network(_) | Self::Registries(_) | Self::Otlp(_) => 2,
            Self::NoIdentity(_) | Self::Formation(_) | Self::Pki(_) => 8,
            Self::NoLog { .. } | Self::DataDir(_) | Self::Vault(_) | Self::Raft(warren_raft::Error::Storage { .. }) => {
                8
            }
            Self::Listen { .. } => 7,
            Self::Metrics(error) => error.exit_code(),
            Self::MustRestart(_) | Self::Raft(_) | Self::Store(_) => 1,
        }
    }
}

impl From<core::Error> for Error {
    fn from(error: core::Error) -> Self {
        match error {
            core::Error::Network(error) => error.into(),
            core::Error::Raft(error) => error.into(),
            core::Error::Store(error) => error.into(),
        }
    }
}

fn listen_error(address: impl ToString) -> impl FnOnce(io::Error) -> Error {
    move |error| {
        let why = match error.kind() {
            io::ErrorKind::AddrInUse => "another process uses this address".to_owned(),
            _ => error.to_string(),
        };
        Error::Listen { address: address.to_string(), why }
    }
}

fn own_identity(id: u64) -> Identity {
    Identity { service: "warren-manager", instance: id.to_string() }
}

/// Returns the OpenTelemetry identity of the manager of a data directory.
#[must_use]
pub fn identity(data_dir: &Path) -> Identity {
    own_identity(data_dir::known_id(data_dir).unwrap_or_default())
}

/// Runs a manager until `asked_to_stop` is cancelled. Calls `started` once it serves.
///
/// # Errors
///
/// When it cannot start, or [must restart](Error::MustRestart). Other failures are logged and shown by `/ready`.
pub async fn run(options: Options, asked_to_stop: CancellationToken, started: impl FnOnce()) -> Result<(), Error> {
    let (serving, is_serving) = oneshot::channel();
    let (outcome, _) = tokio::join!(serve_boxed(options, asked_to_stop, serving), is_serving.map_ok(|()| started()));
    outcome
}

/// Boxed so that it is compiled here, and not again in each program that awaits it.
fn serve_boxed(
    options: Options,
    asked_to_stop: CancellationToken,
    serving: oneshot::Sender<()>,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(serve(options, asked_to_stop, serving))
}

async fn serve(options: Options, asked_to_stop: CancellationToken, serving: oneshot::Sender<()>) -> Result<(), Error> {
    warren_connections::raise_open_files();
    warren_telemetry::keep_memory_private();
    let advertised = Advertised::of(&options)?;
    let shutdown = CancellationToken::new();
    let Some(data_dir::Identity { id, has_log, .. }) = wait_for_identity(&options, &asked_to_stop).await? else {
        return Ok(());
    };
    let Some(vault) = asked_to_stop.run_until_cancelled(open_vault(&options)).await.transpose()? else { return Ok(()) };
    // Bind the addresses first, so that a second manager on this machine fails before it changes anything.
    let metrics_listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
    let tcp = TcpListener::bind(options.listen_addr).await.map_err(listen_error(options.listen_addr))?;
    let unix = bind_socket(&options.socket).await?;
    note_socket(&options);
    let socket_inode = inode(&options.socket);

    let credentials = Credentials::load(&options.data_dir.join(data_dir::IDENTITY))?;
    let credentials = credentials.ok_or_else(|| Error::NoIdentity(options.data_dir.clone()))?;
    data_dir::check_owner(&options.data_dir, id, &credentials)?;
    let (peers, own) = (Peers::new(credentials.clone()), credentials.clone());
    let last_hostname = formation::hostname(&options.data_dir)?;
    // Read again when needed, but a damaged file is reported at the start.
    formation::managers(&options.data_dir)?;
    let founding = formation::founding(&options.data_dir, options.networks)?;
    if let (Some(founding), Some(own)) = (&founding, warren_pki::own_address()) {
        founding.networks.check_machine(own)?;
    }
    let address = advertised.current(None);
    let settings = core::Settings {
        id,
        address: address.clone(),
        snapshot_after: options.snapshot_after,
        snapshot_after_bytes: options.snapshot_after_bytes,
        profile: options.profile,
        liveness: options.liveness,
        newest_schema: options.newest_schema,
        policy: options.policy,
        founding,
        registries: Arc::new(RegistryResolver::new(Registries::new(options.registries.clone())?)),
        vault: vault.clone(),
    };
    let seams = Seams {
        environment: Arc::new(System),
        storage: Arc::new(Files::new(options.data_dir.join(data_dir::RAFT))),
        transport: Arc::new(peers.clone()),
        blobs: Some(BlobStorage {
            directory: options.data_dir.join(data_dir::BLOBS),
            peers: Peers::new(credentials.clone()),
            options: options.blobs,
        }),
    };
    let meters = Meters::new(&own_identity(id), &[Emitter::Manager, Emitter::Agent, Emitter::Both])
        .selecting(&options.telemetry.selection, None);
    if options.telemetry.resources {
        warren_telemetry::signals::name_manager(own_identity(id));
    }
    meters.add_source(Arc::new(ProcessSource));
    let core = Core::start(settings, seams, &meters, shutdown.clone()).await?;
    core.issue_certificates(options.acme.clone(), shutdown.clone());
    core.notifications().resume(recovery::take_ledgers(&options.data_dir));
    core.watch_problems(&shutdown);
    formation::remove_founding(&options.data_dir)?;
    match (core.raft().status().members.is_empty(), has_log) {
        // Without its log, the manager has lost its last vote and entries that it acknowledged.
        (true, true) => return Err(Error::NoLog { id, directory: options.data_dir }),
        (false, false) => data_dir::record_has_log(&options.data_dir, id)?,
        _ => {}
    }

    let tasks = TaskTracker::new();
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(options.networks.warn_if_ignored(core.watch())));
    if let Some(otlp) = &options.telemetry.otlp {
        tasks.spawn(otlp::exporter(otlp, meters.clone(), shutdown.clone().cancelled_owned())?);
    }
    let mut ready = core.ready();
    let (removed, is_removed) = watch::channel(false);
    ready.add("membership", move || match *is_removed.borrow() {
        true => Err("this manager was removed from the cluster".to_owned()),
        false => Ok(()),
    });
    let certificate = own.clone();
    ready.add("certificate", move || certificate.check_valid());
    let probe = options.data_dir.join("writable");
    ready.add("storage", move || {
        let written = fs::write(&probe, b"").and_then(|()| fs::remove_file(&probe));
        written.map_err(|error| format!("the data directory cannot be written: {error}"))
    });
    let endpoint =
        Endpoint { meters, native_histograms: options.telemetry.native_histograms, health: core.health(), ready };
    let (states, raft) = (core.watch(), core.raft().clone());
    let metrics_listener = metrics_listener.in_cluster(move || cluster_addresses(&states.borrow(), &raft));
    tasks.spawn(endpoint.serve(metrics_listener, shutdown.clone().cancelled_owned()));
    let segments = SegmentFiles::new(options.data_dir.join(data_dir::HISTORY), own.identity().cluster);
    // With connections of its own, so that a segment delays no heartbeat.
    let keeper = HistoryKeeper::new(&core, segments, Peers::new(own.clone()));
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(keeper.clone().run())));
    let routes = core.routes().add_service(HistoryCopiesServer::new(keeper.clone()));
    let front = Front::new(core.raft().clone(), core.watch(), peers.clone());
    let server = || {
        let server = Server::builder().max_concurrent_streams(STREAMS);
        let server = server.http2_max_local_error_reset_streams(Some(RESETS_BY_ERROR));
        server.layer(core.measured()).layer(front.clone())
    };
    tasks.spawn(vital(log_failure(
        "the API on TCP",
        server()
            .add_routes(routes.clone())
            .serve_with_incoming_shutdown(incoming(tcp, credentials), shutdown.clone().cancelled_owned()),
    )));
    tasks.spawn(vital(log_failure(
        "the API on the socket",
        server()
            .add_routes(routes)
            .serve_with_incoming_shutdown(UnixListenerStream::new(unix), shutdown.clone().cancelled_owned()),
    )));
    if core.raft().status().members.is_empty() {
        let noting = record_log_created(core.raft().clone(), options.data_dir.clone());
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(noting)));
    }
    let membership = Membership {
        raft: core.raft().clone(),
        state: core.watch(),
        peers: peers.clone(),
        advertised,
        directory: options.data_dir.clone(),
    };
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(membership.clone().run(last_hostname, removed))));
    let (told, wanted) = watch::channel(None);
    let (keeping, believing) = (core.watch(), core.watch());
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(keep_key(
        core.raft().clone(),
        keeping,
        vault.clone(),
        options.data_dir.clone(),
    ))));
    let believing = follow_trust_bundle(believing, id, own.clone(), told, membership);
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(believing)));
    let renewing = renew(own, options.data_dir.join(data_dir::IDENTITY), wanted, core.watch(), vault);
    tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(renewing)));
    tracing::info!(api = %options.listen_addr, reached_at = address, metrics = %options.metrics_addr, "the manager has started");
    let _ = serving.send(());

    let failure = asked_to_stop.run_until_cancelled(recovery::restart_due(core.raft(), &options.data_dir)).await;
    if failure.is_some() && core.raft().is_alone() {
        recovery::leave_ledgers(&options.data_dir, &core.notifications().told());
    }
    if core.raft().status().is_leader && !core.raft().is_alone() {
        // The next leader needs the nodes' counters before their first reports.
        keeper.finish(HANDOVER_TIMEOUT).await;
    }
    // Before the API is shut down, so that calls can be forwarded to the new leader.
    core.transfer_leadership().await;
    shutdown.cancel();
    tasks.close();
    // Streams like agents' sessions do not end by themselves.
    let _ = tokio::join!(tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.wait()), keeper.finish(FINISH_TIMEOUT));
    core.stop().await;
    // Keep the socket if a successor has already replaced it. If removal fails, the next manager does it.
    if inode(&options.socket) == socket_inode {
        let _ = fs::remove_file(&options.socket);
        let _ = fs::remove_file(options.data_dir.join(SOCKET));
    }
    match failure {
        Some(cause) if !asked_to_stop.is_cancelled() => Err(Error::MustRestart(cause)),
        _ => Ok(()),
    }
}

async fn log_failure<E: std::fmt::Display>(what: &'static str, serve: impl Future<Output = Result<(), E>>) {
    if let Err(error) = serve.await {
        tracing::error!(%error, "{what} is no longer served");
    }
}

/// Binds the socket, accessible only to root. Replaces one that a stopped manager left.
async fn bind_socket(path: &Path) -> Result<UnixListener, Error> {
    let failed = || listen_error(path.display());
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(failed())?;
    }
    if tokio::net::UnixStream::connect(path).await.is_ok() {
        return Err(failed()(io::ErrorKind::AddrInUse.into()));
    }
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.file_type().is_socket() => fs::remove_file(path).map_err(failed())?,
        Ok(_) => return Err(failed()(io::Error::other("the path exists and is not a socket"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed()(error)),
    }
    let listener = UnixListener::bind(path).map_err(failed())?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed())?;
    Ok(listener)
}

/// Returns device and inode, which distinguish a file from another one with the same path.
fn inode(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt as _;

    fs::symlink_metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Waits until the data directory belongs to a manager, and returns which; `None` if shutdown begins before.
async fn wait_for_identity(
    options: &Options,
    shutdown: &CancellationToken,
) -> Result<Option<data_dir::Identity>, Error> {
    let mut waiting = None;
    loop {
        if let Some(identity) = data_dir::open(&options.data_dir)? {
            if let Some((served, task)) = waiting.take() {
                stop_serving(served, task).await;
            }
            return Ok(Some(identity));
        }
        if options.bootstrap {
            formation::init(&options.data_dir, &options.hostname, options.overlay)?;
            continue;
        }
        if waiting.is_none() {
            let directory = options.data_dir.parent().unwrap_or(&options.data_dir).display();
            tracing::info!("waiting for `warren cluster init` or `join` with `--data-dir {directory}` on this machine");
            let socket = bind_socket(&options.socket).await?;
            note_socket(options);
            let (end, metrics) = serve_waiting(options, NOT_IN_CLUSTER).await?;
            let told = end.clone();
            let task = tokio::spawn(async move {
                let refusing = lock::refuse(socket, NOT_IN_CLUSTER, told.cancelled_owned());
                let _ = tokio::join!(log_failure("the API on the socket", refusing), metrics);
            });
            waiting = Some((end, task));
        }
        if shutdown.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_none() {
            // If removal fails, the next manager does it.
            let _ = fs::remove_file(&options.socket);
            let _ = fs::remove_file(options.data_dir.join(SOCKET));
            return Ok(None);
        }
    }
}

/// Stores the socket's path in the data directory, for commands that are given only that directory.
fn note_socket(options: &Options) {
    let socket = std::path::absolute(&options.socket).unwrap_or_else(|_| options.socket.clone());
    let noted = fs::create_dir_all(&options.data_dir)
        .and_then(|()| fs::write(options.data_dir.join(SOCKET), socket.as_os_str().as_encoded_bytes()));
    if let Err(error) = noted {
        tracing::debug!(%error, "could not save the socket path in the data directory");
    }
}

/// Returns the socket's path of the manager of a data directory, as stored when it last started.
#[must_use]
pub fn socket_of(data_dir: &Path) -> Option<PathBuf> {
    fs::read_to_string(data_dir.join(SOCKET)).ok().map(PathBuf::from)
}

const SOCKET: &str = "socket";

/// Returns the addresses of all members, and the subnets of all nodes. A manager that has a name is known by its node.
fn cluster_addresses(state: &State, raft: &Node) -> ClusterAddresses {
    let managers = raft.status().members.into_iter().filter_map(|member| member.address.parse::<SocketAddr>().ok());
    let nodes = state.nodes().filter_map(|node| node.description.address);
    ClusterAddresses {
        members: managers.map(|address| address.ip()).chain(nodes).collect(),
        subnets: state.nodes().flat_map(|node| state.subnets_of(node)).collect(),
    }
}

/// Error of calls to a manager that is not in a cluster yet.
const NOT_IN_CLUSTER: &str =
    "this manager is in no cluster yet: run `warren cluster init` or `warren cluster join` on its machine";

type Serving = (CancellationToken, tokio::task::JoinHandle<()>);

/// Serves health checks that report this manager as not ready, with a reason.
async fn serve_waiting(options: &Options, why: &'static str) -> Result<Serving, Error> {
    let listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
    let mut ready = Checks::default();
    ready.add("cluster", move || Err(why.to_owned()));
    let endpoint = Endpoint {
        meters: Meters::new(&own_identity(0), &[]),
        native_histograms: options.telemetry.native_histograms,
        health: Checks::default(),
        ready,
    };
    let end = CancellationToken::new();
    let served = endpoint.serve(listener, end.clone().cancelled_owned());
    Ok((end, tokio::spawn(served)))
}

/// Ends the health checks of a waiting manager, to free the address for the running one.
async fn stop_serving(end: CancellationToken, mut task: tokio::task::JoinHandle<()>) {
    end.cancel();
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut task).await.is_err() {
        task.abort();
    }
}

/// Returns the machine's hostname.
#[must_use]
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Loads the key-encryption key (KEK) of secrets; if it is locked, waits for the unlock key.
async fn open_vault(options: &Options) -> Result<Vault, Error> {
    match (Vault::load(&options.data_dir), &options.unlock_key) {
        (Err(vault::Error::Locked { .. }), Some(key)) => Ok(Vault::unlock(&options.data_dir, &key.parse()?)?),
        (Err(vault::Error::Locked { .. }), None) => {
            tracing::info!("this manager is locked: waiting for `warren cluster unlock`");
            let socket = bind_socket(&options.socket).await?;
            let (end, task) = serve_waiting(options, "locked: run `warren cluster unlock`").await?;
            let unlocked = lock::wait(&options.data_dir, socket).await;
            stop_serving(end, task).await;
            unlocked.map_err(listen_error(options.socket.display()))
        }
        (opened, _) => Ok(opened?),
    }
}

/// Stores the KEK on this manager's disk encrypted or in plain text, depending on the cluster's autolock.
async fn keep_key(raft: Node, mut state: watch::Receiver<State>, vault: Vault, directory: PathBuf) {
    // Wait for the log's replay: a state from before autolock was turned on would put the KEK on disk in plain text.
    while raft.recovered().await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut kept = None;
    loop {
        let view = state.borrow_and_update().clone();
        if let Some(cluster) = view.cluster()
            && kept.as_ref() != Some(&cluster.lock)
        {
            let done = backup::unlock_key(&view, &vault).and_then(|unlock| vault.keep(&directory, unlock.as_ref()));
            match done {
                Ok(()) => kept = Some(cluster.lock.clone()),
                Err(error) => tracing::error!(%error, "could not update the key-encryption key on disk"),
            }
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until a manager that has just joined has a Raft log, and records that it exists.
async fn record_log_created(raft: Node, directory: PathBuf) {
    while raft.status().members.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Err(error) = data_dir::record_has_log(&directory, raft.status().id) {
        tracing::warn!(%error, "could not record that the Raft log exists");
    }
}

/// Passes the digest of the desired trust bundle to the certificate renewal and, during a CA rotation, confirms to the
/// cluster that this manager has that bundle.
async fn follow_trust_bundle(
    mut state: watch::Receiver<State>,
    id: u64,
    own: Credentials,
    told: watch::Sender<Option<String>>,
    membership: Membership,
) {
    loop {
        let view = state.borrow_and_update().clone();
        // A manager that has just joined replays the cluster's history, including CAs that are no longer trusted. Until
        // it reaches its own admission, the trust bundle that it joined with is newer.
        let has_heard = view.manager(id).is_some();
        let cluster = view.cluster().filter(|cluster| has_heard && cluster.authority.is_some());
        let wanted = cluster.map(|cluster| warren_pki::authorities_digest(&cluster.authorities()));
        told.send_if_modified(|known| {
            *known != wanted && {
                known.clone_from(&wanted);
                true
            }
        });
        let waits = cluster.is_some_and(|cluster| cluster.rotation.is_some());
        let waited_for = wanted.filter(|digest| {
            waits
                && own.digest() == *digest
                && view.unconfirmed_members(digest).any(|member| member == format!("manager {id}"))
        });
        if let Some(digest) = waited_for
            && let Ok(channel) = membership.own_channel()
            && let Err(error) = ClusterClient::new(channel)
                .confirm_authorities(v1::ConfirmAuthoritiesRequest { digest, node_id: String::new() })
                .await
        {
            tracing::warn!(error = error.message(), "could not confirm the new CA certificate to the leader; retrying");
        }
        if waits {
            // Renewal of the certificate does not change the state, so poll.
            let _ = tokio::time::timeout(POLL_INTERVAL, state.changed()).await;
        } else if state.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps this manager's certificate valid. The manager signs it itself with the CA key, because after months without
/// power, expired managers could not authenticate to each other to renew it.
async fn renew(
    own: Credentials,
    directory: PathBuf,
    wanted: watch::Receiver<Option<String>>,
    state: watch::Receiver<State>,
    vault: Vault,
) {
    let id = own.identity().id;
    let ask = |request: String| -> Asked {
        let signed = signing::sign(&state.borrow(), &vault, System.now(), &request, Role::Manager, &id);
        let signed = signed.map(|Signed { certificate, authorities }| (certificate, authorities));
        Box::pin(future::ready(signed.map_err(|error| error.to_string())))
    };
    warren_pki::keep_valid(own, &directory, wanted, ask).await;
}
