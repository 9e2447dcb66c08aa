//! Assembles the agent's components and runs them.

mod checks;
mod probing;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_registry::Registries;
use warren_telemetry::{
    Checks, Identity, Meters, ProcessSource, Relay, Source,
    build::BuildInfo,
    endpoint::{self, Endpoint},
    otlp,
    table::Emitter,
};

use crate::{
    blobs::Blobs,
    conditions::{Finding, check_disks, watch_containerd, watch_disks},
    directory::Directory,
    dns::{self, Resolver},
    exec::Execs,
    files::ProjectFiles,
    findings::Recorder,
    health,
    ingress::{self, Ingress},
    lease::Leases,
    logs::{self, Logs},
    membership::{self, Managers},
    network::{self, KeptContainer, Network},
    node::{self, Hostname},
    probes::{self, Labelled, MAX_DNS_PORTS, ProbeSource, start_sweep},
    runtime::{self, Containerd, Images},
    secrets::{self, Secrets},
    session::{self, SessionStatus},
    stats,
    tasks::{self, Board, Cache, NodeSettings, Supervisor, Timings},
    volumes::Volumes,
};
use checks::{conditions, ready};
use probing::{Probing, follow_kernel};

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

/// Exit code for an invalid setting.
pub(crate) const USAGE: u8 = 2;

/// Why an agent could not start.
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
}

impl Error {
    /// Returns the process's exit code: 2 for an invalid setting, 4 when containerd is unavailable, 6 without root
    /// privileges, 7 for an address in use, 8 for a data directory that cannot be used, 1 for anything else.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Otlp(_) | Self::DnsPorts(_) | Self::Domain(_) | Self::ProcRoot(_) => USAGE,
            Self::NotRoot => 6,
            Self::Runtime(error) if error.is_transient() => 4,
            Self::Runtime(_) | Self::Network(_) | Self::Secrets(_) => 1,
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
/// afterwards.
///
/// # Errors
///
/// When it cannot start. Later failures are logged and shown by `/ready`.
pub async fn run(options: Options, shutdown: CancellationToken, started: impl FnOnce()) -> Result<(), Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::NotRoot);
    }
    options.probes.as_ref().map_or(Ok(()), check_ports)?;
    warren_connections::raise_open_files();
    warren_telemetry::keep_memory_private();
    node::limit_processes(&options.node.cgroup_parent);
    let listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
    let data_dir_error = |source| Error::DataDir { path: options.data_dir.clone(), source };
    let node_id = membership::node_id(&options.data_dir).map_err(data_dir_error)?;
    let _lock = node::lock(&options.data_dir).await.map_err(data_dir_error)?;
    crate::secrets::install_helper(&options.node.env_helper).map_err(data_dir_error)?;
    let cache = Cache::open(&options.data_dir.join("containers")).map_err(data_dir_error)?;
    let containerd = runtime::connect(&options.containerd_socket, &options.containerd_namespace).await?;
    let containerd = containerd.with_max_image(options.max_image).with_oci_runtime(options.oci_runtime.clone());
    let connected = connected(&cache, &containerd).await?;
    let directory = Directory::open(&options.network.data_dir);
    let network = Network::start(options.network.clone(), directory.clone(), &connected).await?;
    let secrets = Secrets::start(&options.secrets_dir, (&options.data_dir, options.cache_secrets), |id| {
        connected.contains_key(id)
    })?;
    let managers = Managers::new(options.data_dir.clone(), node_id.clone(), options.socket.clone());
    let blobs = Blobs::new(managers.clone());
    let files = ProjectFiles::open(&options.data_dir.join("files"), blobs.clone(), |id| connected.contains_key(id));
    let resolver = Resolver::new(options.dns.clone())?;
    let registries = Registries::new(options.registries.clone()).map_err(runtime::Error::from)?;
    let images = Images::new(containerd.clone(), registries).with_eviction(!options.keep_images.is_zero());
    let meters = Meters::new(&own_identity(&node_id), &[Emitter::Agent, Emitter::Node, Emitter::Usage, Emitter::Both]);
    let checks = health::Checks::new(&meters);
    let logs = Logs::new(options.logs.clone(), &meters);
    let volumes = Volumes::new(options.data_dir.join("volumes"), options.node.policy.clone(), &meters);
    let probing = Probing::start(options.probes.clone()).await;
    let resolver = resolver.with_kernel(probing.maps(), &directory);
    network.set_answers(resolver.kernel()).await;

    let timings = Arc::new(Timings::new(matches!(probing, Probing::Absent(_))));
    let mut sources: Vec<Arc<dyn Source>> = vec![Arc::clone(&timings) as Arc<dyn Source>];
    let tasks = TaskTracker::new();
    let board = Board::default();
    let probes = match &probing {
        Probing::Kernel(maps, groups) => {
            sources.push(Arc::new(ProbeSource::new(Arc::clone(maps), Arc::clone(groups))));
            let search = probes::SearchList::of([options.dns.domain.as_str()]);
            start_sweep(maps, groups, search, &tasks, &shutdown).await;
            tasks.spawn(probes::peers::follow_directory(Arc::clone(maps), directory.tables(), shutdown.clone()));
            Some((Arc::clone(maps), Arc::clone(groups)))
        }
        Probing::Absent(absence) => {
            sources.push(Arc::new(probes::ProbesAbsent(absence.reason.name().to_owned())));
            None
        }
    };
    // Beside `run_dir`, not in it: anything there that is not a container's namespace is removed.
    let mut renewals = options.network.run_dir.clone().into_os_string();
    renewals.push("-leases");
    let leases = Leases::open(renewals.into());
    let traced = Identity { service: "warren-ingress", ..own_identity(&node_id) };
    let relay = options.telemetry.traces.as_ref().map(|settings| Relay::new(&traced, settings)).transpose()?;
    let ingress = Ingress::new(options.ingress.clone(), node_id.clone(), directory.clone(), secrets.clone(), relay);
    sources.push(Arc::new(ingress.clone()));
    let sampler = stats::Sampler { ingress: ingress.clone(), probes: probes.clone() };
    let supervisor = Supervisor::start(
        tasks::Options {
            containerd: containerd.clone(),
            cache,
            timings,
            node: options.node.clone(),
            directory: directory.clone(),
            network: network.clone(),
            images: images.clone(),
            blobs,
            files: files.clone(),
            checks: checks.clone(),
            secrets,
            logs: logs.clone(),
            volumes: volumes.clone(),
            leases: leases.clone(),
            probes,
        },
        board.clone(),
    )
    .await?;

    if let Probing::Kernel(maps, groups) = &probing {
        // Only after the containers are known: events that the rings have buffered can then be attributed to them.
        follow_kernel(maps, groups, &board, &tasks, &shutdown);
    }

    network.observe(&meters);
    resolver.observe(&meters);
    meters.add_source(Arc::new(ProcessSource));
    meters.add_source(Arc::new(BuildInfo));
    // Only on the agent's endpoint. Managers do not get these series: there are several per container, for every node.
    let used: Arc<dyn Source> = Arc::new(stats::Used::new(board.clone()));
    let backends: Arc<dyn Source> = Arc::new(ingress.backends());
    for source in sources.iter().chain([&used, &backends]) {
        meters.add_source(Arc::new(Labelled { hostname: options.hostname.shared(), source: Arc::clone(source) }));
    }
    if let Some(otlp) = &options.telemetry.otlp {
        tasks.spawn(otlp::exporter(otlp, meters.clone(), shutdown.clone().cancelled_owned())?);
    }
    tasks.spawn(network.clone().run(shutdown.clone()));
    tasks.spawn(ingress.clone().run(shutdown.clone()));
    tasks.spawn(images.collect(options.keep_images, shutdown.clone()));
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(files.collect()));
    tasks.spawn(resolver.clone().run(directory.clone(), network.clone(), shutdown.clone()));
    let link = SessionStatus::new();
    let (daemon, disk) = (Finding::default(), Finding::default());
    tasks.spawn(watch_containerd(daemon.clone(), containerd.clone(), shutdown.clone()));
    let mut directories = vec![options.data_dir.clone()];
    directories.extend(containerd.directories().await);
    // Before the node first reports its conditions to a manager.
    check_disks(&disk, &directories).await;
    tasks.spawn(watch_disks(disk.clone(), directories, shutdown.clone()));
    let (recorded, reporting) = (sources.iter().chain([&used]).cloned().collect(), ingress.clone());
    let recorder = Recorder::start(recorded, move || reporting.has_reported(), &tasks, &shutdown).await;
    let listener = recorder.serve(listener);
    let endpoint = Endpoint {
        meters,
        native_histograms: options.telemetry.native_histograms,
        health: Checks::default(),
        ready: ready(&probing, (&daemon, &disk), &link, &network, &resolver),
    };
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(managers.clone().renew()));
    let session = session::Options {
        managers,
        node_id,
        registration: session::Registration {
            hostname: options.hostname.clone(),
            address: options.network.address,
            detected: warren_pki::OwnAddress::default(),
            description: node::describe(options.labels.clone(), probing.report(), network.public_key()),
        },
        telemetry_interval: options.telemetry_interval,
        sources,
        recorder,
        sampler,
        volumes: volumes.clone(),
        epoch: probing.epoch(),
        conditions: conditions(
            &probing,
            (&daemon, &disk),
            &network,
            &resolver,
            &ingress,
            &options.hostname,
            options.node.absent_controllers,
        ),
        directory,
        network,
        logs: logs.clone(),
        leases,
        execs: Execs::start(containerd.clone(), options.data_dir.join("exec")).map_err(data_dir_error)?,
    };
    let actions = supervisor.actions();
    let lives = board.clone();
    tasks.spawn(logs.collect(move |id| lives.get(id).is_some(), shutdown.clone()));
    tasks.spawn(session::run(session, supervisor, board, link, shutdown.clone()));
    tracing::info!(metrics = %options.metrics_addr, hostname = options.hostname.get(), "the agent has started");
    started();
    endpoint.serve(listener, shutdown.clone().cancelled_owned()).await;
    tasks.close();
    tasks.wait().await;
    if !actions.end(ACTIONS_TIMEOUT).await {
        tracing::warn!(
            "stopping while containerd still works on a container; the agent continues with it when it runs again"
        );
    }
    Ok(())
}

/// Returns the existing containers with their services and addresses.
async fn connected(cache: &Cache, containerd: &Containerd) -> Result<HashMap<String, KeptContainer>, runtime::Error> {
    let found = containerd.containers().await?.into_iter().map(|mut found| {
        let service = found.labels.remove(runtime::SERVICE_LABEL).unwrap_or_default();
        (found.id, KeptContainer { service, addresses: Vec::new() })
    });
    let mut connected: HashMap<_, _> = found.collect();
    for cached in cache.load() {
        let addresses = cached.status.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        let service = cached.assignment.service_name;
        connected.insert(cached.assignment.container_id, KeptContainer { service, addresses });
    }
    Ok(connected)
}

/// How long a stopping agent waits for containerd to finish pending calls.
const ACTIONS_TIMEOUT: Duration = Duration::from_secs(10);
