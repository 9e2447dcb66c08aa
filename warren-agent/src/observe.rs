//! Runs the probes alone, on a host under any orchestrator: they time every container and every DNS query.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use warren_telemetry::{
    Checks, Dated, Descriptions, Meters, ProcessSource, Source, build::BuildInfo, endpoint, otlp, table::Emitter,
};
use warren_watchdog::vital;

use crate::{
    agent,
    attribution::{Attribution, ContainerCgroup, kubernetes},
    findings::Recorder,
    probes::{
        self, Absence, Events, Groups, Labelled, LifecycleEventKind, Maps, ProbeSource, ProbesAbsent, Reason,
        log_lifecycle, read_events, report_dns, start_sweep,
    },
    runtime, tasks,
};

pub use crate::attribution::Sockets;

/// Settings of `warren-agent observe`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Address of the HTTP endpoint for `/metrics` and the health checks.
    pub metrics_addr: SocketAddr,
    /// Value of the `node` label in metrics.
    pub hostname: String,
    /// Probe settings.
    pub probes: probes::Options,
    /// Sockets of container engines, which name the containers.
    pub sockets: Sockets,
    /// How peers in a Kubernetes cluster are named.
    pub kubernetes_peers: KubernetesPeers,
    /// Settings of the metrics endpoint and of OTLP export.
    pub telemetry: warren_telemetry::Options,
}

/// What names the peers in a Kubernetes cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum KubernetesPeers {
    /// The addresses of this node's pods.
    #[default]
    Local,
    /// Also the DNS names of Services.
    Dns,
    /// Also a watch of all pods and Services.
    Api,
}

/// Loads the probes, which begin to count, unless they are loaded already. Returns the reason if they cannot be loaded.
///
/// # Errors
///
/// When the process is not root's, or the options are invalid.
pub async fn load(probes: probes::Options) -> anyhow::Result<Option<Absence>> {
    if !rustix::process::geteuid().is_root() {
        return Err(agent::Error::NotRoot.into());
    }
    agent::check_ports(&probes)?;
    if probes.host.pids_of("self").is_empty() {
        return Err(agent::Error::ProcRoot(probes.host.proc_root).into());
    }
    Ok(tokio::task::spawn_blocking(move || Maps::open(&probes).err().map(|error| Absence::of(&error))).await?)
}

/// Reports why the probes are not loaded, in `/ready` and the metrics, for `duration` or until `shutdown` is cancelled.
/// `absence` is the message of an [`Absence`]. Only a new process can try again, because this one has given up its
/// capabilities.
///
/// # Errors
///
/// Always: `absence`, or that the address cannot be bound.
pub async fn report_absence(
    options: Options,
    absence: String,
    duration: Duration,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let reason = absence.split(':').next().unwrap_or_default().to_owned();
    // Exit without serving if another agent uses the pins: it may be about to exit, and until then it holds the same
    // port.
    if !duration.is_zero() && reason != Reason::PinsInUse.name() {
        tracing::error!(reason, why = absence, exit_in_s = duration.as_secs(), "the eBPF probes cannot be loaded");
        let listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
        let (mut ready, why) = (Checks::default(), absence.clone());
        ready.add("probes", move || Err(why.clone()));
        let end = shutdown.clone();
        let _timer = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(duration).await;
            end.cancel();
        }));
        serve(
            &options,
            listener,
            vec![Arc::new(ProbesAbsent(reason))],
            Descriptions::default(),
            ready,
            TaskTracker::new(),
            shutdown,
        )
        .await?;
    }
    Err(anyhow::Error::msg(absence))
}

/// Serves what the loaded probes count, until `shutdown` is cancelled. They stay in the kernel afterwards and keep
/// counting.
///
/// # Errors
///
/// When the probes are not loaded or the address cannot be bound.
pub async fn run(options: Options, shutdown: CancellationToken) -> anyhow::Result<()> {
    warren_connections::raise_open_files();
    let listener = endpoint::bind(options.metrics_addr, &options.telemetry.access).await?;
    let host = &options.probes.host;
    if host.has_only_own_cgroup() {
        tracing::warn!(
            "only the agent's own cgroup is visible, so most measurements of other containers are missing: start the \
             agent's container with `--cgroupns host`"
        );
    }
    options.sockets.check();
    let maps = Arc::new(Maps::loaded(&options.probes)?);
    let search = probes::SearchList::of_host();
    let mut groups = Groups::load(&maps, &options.probes);
    if options.kubernetes_peers != KubernetesPeers::Local {
        groups.name_services(search.cluster_domain());
    }
    let groups = Arc::new(Mutex::new(groups));

    let source = ProbeSource::new(Arc::clone(&maps), Arc::clone(&groups));
    let source = Dated::new(source, maps.origin(), &Arc::new(Mutex::new(maps.start_times())));
    let tracker = TaskTracker::new();
    let (names, cluster) = watch::channel(kubernetes::ClusterNames::default());
    if options.kubernetes_peers == KubernetesPeers::Api {
        tracker.spawn(vital(shutdown.clone().run_until_cancelled_owned(kubernetes::follow(names))));
    } else {
        drop(names);
    }
    let events = read_events(&maps, &tracker)?;
    // containerd also lists containers whose cgroups do not have an engine's usual names.
    match tokio::time::timeout(LIST_TIMEOUT, runtime::all_containers(&options.sockets.containerd)).await {
        Ok(found) => tasks::seed(host, &maps, &groups, &found),
        Err(_) => tracing::warn!("containerd does not respond: stops of its running containers may not be timed"),
    }
    let (started, to_name) = mpsc::channel(STARTS_AHEAD);
    let measured = (Arc::clone(&maps), Arc::clone(&groups));
    let attribution = Attribution::new(host.clone(), measured, &options.sockets);
    attribution.begin().await;
    // Start the sweep only after containers are named: otherwise it would count what was recorded while no agent ran as
    // `unknown`.
    start_sweep(&maps, &groups, search, &tracker, &shutdown).await;
    let sources = vec![probes::Saturation::start(&maps, &groups, &tracker, &shutdown), Arc::new(source)];
    let descriptions = attribution.descriptions.clone();
    let aliases = attribution.aliases.clone();
    let replicas = aliases.clone().replicas(Arc::clone(&maps));
    tracker.spawn(vital(attribution.run(to_name, cluster.clone(), shutdown.clone())));
    let reader = tracker.spawn(vital(report(events, (maps, groups), started, shutdown.clone()))).abort_handle();

    let mut ready = Checks::default();
    ready.add("probes", move || {
        if reader.is_finished() { Err("the kernel's events are no longer read".to_owned()) } else { Ok(()) }
    });
    let node = options.hostname.clone();
    let listener =
        Recorder::start(sources.clone(), || true, replicas, &tracker, &shutdown).await.serve(listener, move |report| {
            let mut containers = aliases.containers();
            for workload in &mut report.services {
                workload.containers = containers.remove(&workload.name).unwrap_or_default();
            }
            cluster.borrow().locate(report, &node);
        });
    tracing::info!(address = %listener.local_addr()?, "observing");
    serve(&options, listener, sources, descriptions, ready, tracker, shutdown).await
}

/// Serves and pushes the metrics of `sources` until `shutdown` is cancelled, then waits for the tasks of `tracker`.
async fn serve(
    options: &Options,
    listener: endpoint::Listener,
    sources: Vec<Arc<dyn Source>>,
    descriptions: Descriptions,
    ready: Checks,
    tracker: TaskTracker,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let meters = Meters::new(&agent::own_identity(&options.hostname), &[Emitter::Agent, Emitter::Usage, Emitter::Both])
        .selecting(&options.telemetry.selection, Some(descriptions));
    meters.add_source(Arc::new(ProcessSource));
    meters.add_source(Arc::new(BuildInfo));
    let hostname = Arc::new(ArcSwap::from_pointee(options.hostname.clone()));
    for source in sources {
        meters.add_source(Arc::new(Labelled { hostname: Arc::clone(&hostname), source }));
    }
    if let Some(otlp) = &options.telemetry.otlp {
        tracker.spawn(otlp::exporter(otlp, meters.clone(), shutdown.clone().cancelled_owned())?);
    }
    let native_histograms = options.telemetry.native_histograms;
    let endpoint = endpoint::Endpoint { meters, native_histograms, health: Checks::default(), ready };
    endpoint.serve(listener, shutdown.clone().cancelled_owned()).await;
    shutdown.cancel();
    tracker.close();
    tracker.wait().await;
    Ok(())
}

/// Capacity of the queue of started containers, which are named immediately. Further ones are named by the next retry.
const STARTS_AHEAD: usize = 1024;
/// Timeout for listing containerd's containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Logs single events, and sends `started` each container that starts.
async fn report(
    Events { mut lifecycle, mut dns }: Events,
    (maps, groups): (Arc<Maps>, Arc<Mutex<Groups>>),
    started: mpsc::Sender<ContainerCgroup>,
    shutdown: CancellationToken,
) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(event) = lifecycle.recv() => {
                probes::settle_usage(&event, &maps, &groups);
                log_lifecycle(&event, &maps, &groups);
                // Both kinds: a successful `runc run` emits no `Created` event.
                if matches!(event.kind, LifecycleEventKind::Created | LifecycleEventKind::Started) {
                    let _ = started.try_send((event.id, event.cgroup));
                }
            }
            Some(event) = dns.recv() => report_dns(&event, &groups),
            else => return,
        }
    }
}
