//! Assembles the agent's components and runs them.

mod checks;
mod components;
mod layout;
mod peers;
mod probing;
mod shutdown;
mod sources;

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{TryFutureExt as _, future::BoxFuture};
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_telemetry::{
    Checks, Identity,
    endpoint::{self, Endpoint},
    otlp,
};
use warren_watchdog::vital;

use crate::{
    dns, ingress, logs, membership, network,
    node::{self, Hostname},
    probes::{self, MAX_DNS_PORTS},
    runtime, secrets,
    session::{self, SessionStatus},
    tasks::{Cache, NodeSettings},
};
use checks::NodeChecks;
use components::Components;
use probing::{Probing, follow_kernel};
use sources::Sources;

/// Settings of an agent.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the node's identity and state.
    pub data_dir: PathBuf,
    /// Socket of the local manager, used if the node has not joined a cluster.
    pub socket: PathBuf,
    /// The node's name; unique in the cluster.
    pub hostname: Hostname,
    /// Node labels set by the operator.
    pub labels: BTreeMap<String, String>,
    /// Address of the HTTP endpoint for `/metrics` and the health checks.
    pub metrics_addr: SocketAddr,
    /// containerd socket.
    pub containerd_socket: PathBuf,
    /// containerd namespace. The agent owns it and removes containers that are not assigned to this node.
    pub containerd_namespace: String,
    /// Program that runs new containers; `None` is runc.
    pub oci_runtime: Option<runtime::OciRuntime>,
    /// Settings for the node's containers.
    pub node: NodeSettings,
    /// Network settings.
    pub network: network::Options,
    /// DNS resolver settings.
    pub dns: dns::Options,
    /// Settings of containers' logs.
    pub logs: logs::Options,
    /// Directory of containers' secrets. A tmpfs is mounted there unless it is one already.
    pub secrets_dir: PathBuf,
    /// Whether secrets are also kept encrypted on disk, so that containers can start after a reboot without a manager.
    pub cache_secrets: bool,
    /// Settings of the ingress.
    pub ingress: ingress::Options,
    /// Registry settings.
    pub registries: warren_registry::Options,
    /// How long an unused pulled image is kept; zero keeps images forever.
    pub keep_images: Duration,
    /// Maximum size of an image in bytes, for the compressed and the unpacked size each.
    pub max_image: u64,
    /// Probe settings; `None` disables the probes.
    pub probes: Option<probes::Options>,
    /// Interval between telemetry snapshots.
    pub telemetry_interval: Duration,
    /// Settings of the metrics endpoint and of OTLP export.
    pub telemetry: warren_telemetry::Options,
}

impl Options {
    fn data_dir_error(&self, source: io::Error) -> Error {
        Error::DataDir { path: self.data_dir.clone(), source }
    }
}

/// Exit code for an invalid setting.
pub(crate) const USAGE: u8 = 2;

/// Why an agent could not start, or not stop its containers.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process does not run as root.
    #[error("the agent must run as root: it runs containers and loads BPF programs")]
    NotRoot,
    /// More DNS ports than the kernel programs can compare.
    #[error("{0} DNS ports were given: there can be {MAX_DNS_PORTS} at most")]
    DnsPorts(usize),
    /// The path is not the host's proc filesystem: this process is not visible in it.
    #[error("invalid --proc-root: {} is not the host's proc filesystem", .0.display())]
    ProcRoot(PathBuf),
    /// Logs are to be exported, but to no collector.
    #[error("--otlp-container-logs needs a collector for logs: set --otlp-endpoint, and keep `logs` in --otlp-signals")]
    NoCollector,
    /// The container runtime failed or is unavailable.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The data directory cannot be used.
    #[error("the data directory {} cannot be used: {source}", path.display())]
    DataDir {
        /// Its path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The metrics endpoint cannot listen on its address.
    #[error(transparent)]
    Metrics(#[from] endpoint::BindError),
    /// The directory for secrets cannot be set up.
    #[error(transparent)]
    Secrets(#[from] secrets::Error),
    /// The DNS domain of services is invalid.
    #[error("invalid --dns-domain: {0}")]
    Domain(#[from] hickory_proto::ProtoError),
    /// The containers' network cannot be set up.
    #[error(transparent)]
    Network(#[from] network::Error),
    /// The OTLP collector's address is invalid.
    #[error(transparent)]
    Otlp(#[from] otlp::InvalidEndpoint),
    /// A shutdown has given up waiting for this many containers.
    #[error("the container runtime has not stopped and removed {0} of the containers in time: see the log above")]
    NotStopped(usize),
}

impl Error {
    /// Returns the process's exit code: 2 for an invalid setting, 4 when containerd is unavailable, 6 without root
    /// privileges, 7 for an address in use, 8 for a data directory that cannot be used, 1 for anything else.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Otlp(_) | Self::NoCollector | Self::DnsPorts(_) | Self::Domain(_) | Self::ProcRoot(_) => USAGE,
            Self::NotRoot => 6,
            Self::Runtime(error) if error.is_transient() => 4,
            Self::Runtime(_) | Self::Network(_) | Self::Secrets(_) | Self::NotStopped(_) => 1,
            Self::DataDir { .. } => 8,
            Self::Metrics(error) => error.exit_code(),
        }
    }
}

pub(crate) fn check_ports(probes: &probes::Options) -> Result<(), Error> {
    let ports = probes.dns_ports.len();
    if ports > MAX_DNS_PORTS { Err(Error::DnsPorts(ports)) } else { Ok(()) }
}

pub(crate) fn own_identity(instance: &str) -> Identity {
    Identity { service: "warren-agent", instance: instance.to_owned() }
}

/// Returns the OpenTelemetry identity of the agent with this data directory. Errors of the directory are ignored here;
/// [`run`] reports them.
#[must_use]
pub fn identity(data_dir: &Path) -> Identity {
    own_identity(&membership::node_id(data_dir).unwrap_or_default())
}

/// Runs an agent until `shutdown` is cancelled. Calls `started` once it serves. Containers and probes keep running
/// afterwards, unless systemd is shutting the machine down: then the agent first does what [`shut_down`] does.
///
/// # Errors
///
/// When it cannot start. Later failures are logged and shown by `/ready`.
pub async fn run(options: Options, shutdown: CancellationToken, started: impl FnOnce()) -> Result<(), Error> {
    let (serving, is_serving) = oneshot::channel();
    let exit = async move {
        shutdown.cancelled().await;
        if warren_watchdog::is_machine_stopping().await { Exit::StopContainers } else { Exit::KeepContainers }
    };
    let (outcome, _) = tokio::join!(serve_boxed(options, Box::pin(exit), serving), is_serving.map_ok(|()| started()));
    outcome
}

/// Runs an agent that takes the node out of service, stops its containers in order, and exits. The next agent starts
/// them again.
///
/// # Errors
///
/// When it cannot start, or a container does not end.
pub async fn shut_down(options: Options) -> Result<(), Error> {
    serve_boxed(options, Box::pin(async { Exit::StopContainers }), oneshot::channel().0).await
}

/// What becomes of the containers when the agent exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    KeepContainers,
    StopContainers,
}

/// Boxed so that it is compiled here, and not again in each program that awaits it.
fn serve_boxed(
    options: Options,
    exit: BoxFuture<'static, Exit>,
    serving: oneshot::Sender<()>,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(serve(options, exit, serving))
}

async fn serve(options: Options, exit: BoxFuture<'static, Exit>, serving: oneshot::Sender<()>) -> Result<(), Error> {
    prepare_process(&options)?;
    let listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
    let data_dir_error = |source| options.data_dir_error(source);
    let node_id = membership::node_id(&options.data_dir).map_err(data_dir_error)?;
    let _lock = node::lock(&options.data_dir).await.map_err(data_dir_error)?;
    secrets::install_helper(&options.node.env_helper).map_err(data_dir_error)?;
    let cache = Cache::open(&options.data_dir.join("containers")).map_err(data_dir_error)?;
    let components = Components::open(&options, node_id, &cache).await?;

    let tasks = TaskTracker::new();
    let shutdown = CancellationToken::new();
    let _on_error = shutdown.drop_guard_ref();
    let sources = Sources::start(&options, &components, &tasks, &shutdown).await;
    let supervisor = components.start_supervisor(&options, cache, Arc::clone(&sources.timings)).await?;
    if let Probing::Kernel(maps, groups) = &components.probing {
        // Only after the containers are known: events that the rings have buffered can then be attributed to them.
        follow_kernel(maps, groups, &components.board, &tasks, &shutdown);
    }
    sources.export(&options, &components, &tasks, &shutdown)?;
    components.spawn_loops(&options, &tasks, &shutdown);
    let checks = NodeChecks::start(&options, &components, &tasks, &shutdown).await;
    let recorder = sources.record(&components.ingress, &tasks, &shutdown).await;
    let tables = components.directory.tables();
    let listener = recorder.serve(listener, |_| ()).in_cluster(move || tables.borrow().cluster_addresses());

    let link = SessionStatus::new();
    let endpoint = Endpoint {
        meters: components.meters.clone(),
        native_histograms: options.telemetry.native_histograms,
        health: Checks::default(),
        ready: checks.ready(&components, &link),
    };
    let conditions = checks.conditions(&options, &components);
    let session = components.session_options(&options, sources.reported, recorder, conditions)?;
    let actions = supervisor.actions();
    let stop_order = supervisor.stop_order();
    tasks.spawn(vital(session::run(session, supervisor, components.board.clone(), link.clone(), shutdown.clone())));
    tracing::info!(metrics = %options.metrics_addr, hostname = options.hostname.get(), "the agent has started");
    let _ = serving.send(());

    let exit = async {
        let exit = exit.await;
        let stop = shutdown::run(&components.departure, &link, &components.directory, &stop_order);
        let outcome = match exit {
            Exit::StopContainers => warren_watchdog::without_stop_timeout(stop).await,
            Exit::KeepContainers => Ok(()),
        };
        shutdown.cancel();
        (exit, outcome)
    };
    let ((), (exit, outcome)) = tokio::join!(endpoint.serve(listener, shutdown.clone().cancelled_owned()), exit);
    tasks.close();
    tasks.wait().await;
    if exit == Exit::StopContainers {
        // Until now it has forwarded requests to other nodes.
        ingress::finish(&options.ingress.directory).await;
    }
    if !actions.end(ACTIONS_TIMEOUT).await {
        tracing::warn!(
            "stopping while containerd still works on a container; the agent continues with it when it runs again"
        );
    }
    outcome
}

/// Checks that an agent can run in this process, and sets the process's limits.
fn prepare_process(options: &Options) -> Result<(), Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::NotRoot);
    }
    options.probes.as_ref().map_or(Ok(()), check_ports)?;
    if options.logs.is_exported && options.telemetry.logs.is_none() {
        return Err(Error::NoCollector);
    }
    warren_connections::raise_open_files();
    warren_telemetry::keep_memory_private();
    node::limit_processes(&options.node.cgroup_parent);
    node::protect_memory(&options.node.cgroup_parent);
    Ok(())
}

/// How long a stopping agent waits for containerd to finish pending calls.
const ACTIONS_TIMEOUT: Duration = Duration::from_secs(10);
