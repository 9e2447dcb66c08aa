//! Finds the workload names of a host's containers, for their metrics in `warren-agent observe`.
//!
//! Each kind of engine has an [`Attributor`], which lists the names of its containers. Containers come from the kernel
//! probes and from the cgroup tree, so a lost event or a slow engine only delays a name. A container that has been
//! removed is found in the [`History`]. One that no engine knows is named after its runtime and the beginning of its id.

mod aliases;
mod cgroups;
mod containerd;
mod cri;
pub(crate) mod docker;
mod generated;
mod history;
pub(crate) mod kubernetes;
mod listing;
mod podman;
mod pods;
mod workload;

use std::{
    cell::LazyCell,
    collections::{HashMap, HashSet},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    time::Duration,
};

use futures::future::{self, BoxFuture, FutureExt as _, join_all};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::MissedTickBehavior,
};
use tokio_util::sync::CancellationToken;
use warren_agent_ebpf::abi::{
    container::DEFAULT_STOP_SIGNALS,
    group::{FIRST_ASSIGNED, UNASSIGNED},
    provisional::is_unnamed,
};
use warren_spec::short_id;
use warren_telemetry::Descriptions;

use crate::{
    host::HostPaths,
    probes::{self, Groups, Maps, peers::PublishedPorts},
};
use aliases::EngineAliases;
use history::History;
use workload::{Instance, Workload};

/// Timeout for listing an engine's containers.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the name of an engine's machine. Docker starts its containers before it answers.
const INFO_TIMEOUT: Duration = Duration::from_secs(30);
/// How long peers wait for their first names from the Kubernetes API, if it is watched.
const API_WAIT: Duration = Duration::from_secs(20);
/// Interval of retries while a container has no name. A retry reads all records that wait for a name, which would take
/// too long to do at every container start on a busy node.
const RETRY: Duration = Duration::from_secs(1);
/// Retries after which a container without a name gets the fallback: an engine may list a container only after it has
/// started. Not a time, which also passes while the agent gets no CPU. If no engine runs, there is nothing to wait for.
const MAX_RETRIES: u32 = 10;
/// The same while an engine does not respond.
const MAX_RETRIES_IF_LATE: u32 = 20;
/// Interval of scans of the cgroup tree, which find containers whose events were lost. The engines are then asked again
/// for containers with a fallback name.
const SCAN: Duration = Duration::from_secs(30);

/// Socket of containerd in k3s and RKE2.
const K3S: &str = "/run/k3s/containerd/containerd.sock";
/// Socket of containerd in k0s.
const K0S: &str = "/run/k0s/containerd.sock";
/// Socket of Kubernetes' adapter for Docker.
const CRI_DOCKERD: &str = "/run/cri-dockerd.sock";

/// A container's full id, and the id of its cgroup.
pub(crate) type ContainerCgroup = (String, u64);

/// Names of containers by their full id.
type Names = HashMap<String, Workload>;

/// Number of retries of each cgroup without a name. Not by container: the parent cgroups that its runtime has created
/// wait under the same id.
type Retried = HashMap<u64, u32>;

/// Why an engine's containers cannot be listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The engine's API.
    #[error("{0}")]
    Api(String),
    /// A file of the engine, or its socket.
    #[error("{}: {source}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

impl Error {
    fn api(error: impl std::error::Error) -> Self {
        Self::Api(probes::describe(&error))
    }
}

/// A source of names: one kind of container engine.
trait Attributor: Send + Sync {
    /// Name of the engine, for the log.
    fn engine(&self) -> &'static str;

    /// Returns the names of all containers of the engine, by id.
    fn names(&self) -> BoxFuture<'_, Result<Names, Error>>;

    /// Adds each new container to the history, for as long as the engine runs. Events wait in the connection while the
    /// agent gets no CPU.
    fn follow<'a>(&'a self, _: &'a History) -> BoxFuture<'a, Result<(), Error>> {
        future::pending().boxed()
    }

    /// Adds the latest containers to the history, from the engine's own log.
    fn recall<'a>(&'a self, _: &'a History) -> BoxFuture<'a, Result<(), Error>> {
        future::ok(()).boxed()
    }
}

/// Sockets of the engines, which need not exist.
#[derive(Clone, Debug)]
pub struct Sockets {
    /// containerd, which may serve the CRI as well.
    pub containerd: PathBuf,
    /// CRI-O.
    pub crio: PathBuf,
    /// Docker.
    pub docker: PathBuf,
    /// Podman. Without it, the names are read from Podman's files.
    pub podman: PathBuf,
}

impl Sockets {
    /// Default path of containerd's socket.
    pub const CONTAINERD: &str = "/run/containerd/containerd.sock";
    /// Default path of CRI-O's socket.
    pub const CRIO: &str = "/run/crio/crio.sock";
    /// Default path of Docker's socket.
    pub const DOCKER: &str = "/run/docker.sock";
    /// Default path of Podman's socket.
    pub const PODMAN: &str = "/run/podman/podman.sock";

    /// Returns the name of the machine. In a container, `own` may only be the beginning of its ID.
    pub(crate) async fn machine_name(&self, own: String) -> String {
        if own.len() == 12 && own.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            for socket in [&self.docker, &self.podman] {
                if let Ok(Ok(info)) =
                    tokio::time::timeout(INFO_TIMEOUT, docker::get::<serde_json::Value>(socket, "/info")).await
                    && let Some(name) = info["Name"].as_str()
                {
                    warren_telemetry::name_host(name);
                    return name.to_owned();
                }
            }
        }
        own
    }

    /// Warns of paths that users have set, and that are no sockets. It is no error: the engine may start later.
    pub(crate) fn check(&self) {
        let paths = [&self.containerd, &self.crio, &self.docker, &self.podman];
        for (path, default) in paths.into_iter().zip([Self::CONTAINERD, Self::CRIO, Self::DOCKER, Self::PODMAN]) {
            if path != Path::new(default) && !path.metadata().is_ok_and(|file| file.file_type().is_socket()) {
                tracing::warn!(path = %path.display(), "there is no socket at this path: its engine's containers get no names");
            }
        }
    }
}

/// Names containers as they start.
pub(crate) struct Attribution {
    host: HostPaths,
    maps: Arc<Maps>,
    groups: Arc<Mutex<Groups>>,
    /// The most specific first: Docker's containers are containerd's too.
    engines: Vec<Box<dyn Attributor>>,
    history: History,
    pub(crate) aliases: EngineAliases,
    pub(crate) descriptions: Descriptions,
    /// Notified when containers need names: an engine may have started.
    naming: Notify,
    /// For the warning about the first container with a fallback name.
    warned: Once,
}

impl Attribution {
    /// Prepares to name the containers in these maps.
    pub(crate) fn new(host: HostPaths, (maps, groups): (Arc<Maps>, Arc<Mutex<Groups>>), sockets: &Sockets) -> Self {
        let engines: Vec<Box<dyn Attributor>> = vec![
            Box::new(cri::Cri::new(sockets.containerd.clone())),
            Box::new(cri::Cri::new(sockets.crio.clone())),
            Box::new(cri::Cri::new(K3S.into())),
            Box::new(cri::Cri::new(K0S.into())),
            Box::new(cri::Cri::new(CRI_DOCKERD.into())),
            Box::new(docker::Docker::new(sockets.docker.clone())),
            Box::new(podman::Podman::new(sockets.podman.clone())),
            Box::new(containerd::ContainerdLabels::new(sockets.containerd.clone())),
        ];
        Self {
            host,
            maps,
            groups,
            engines,
            history: History::default(),
            aliases: EngineAliases::default(),
            descriptions: Descriptions::default(),
            naming: Notify::new(),
            warned: Once::new(),
        }
    }

    /// Adds the containers that run already, so that their stops are timed, and names all of them.
    pub(crate) async fn begin(&self) {
        self.load_descriptions();
        self.scan().await;
        let mut retried = Retried::new();
        tokio::join!(self.name_all(&mut retried, true), self.relist());
        self.save_descriptions();
    }

    /// Names containers until `shutdown`. `started` has those that have just been created or started.
    pub(crate) async fn run(
        self,
        started: mpsc::Receiver<ContainerCgroup>,
        mut cluster: watch::Receiver<kubernetes::ClusterNames>,
        shutdown: CancellationToken,
    ) {
        let (named, changes) = watch::channel(self.aliases.published_ports());
        let current = cluster.clone();
        let elsewhere = move || current.borrow().owners.clone();
        let cluster_changes = async {
            // Meanwhile the kernel has the names of the last agent, and no connection becomes `external`.
            let _ = tokio::time::timeout(API_WAIT, cluster.changed()).await;
            tokio::spawn(probes::peers::follow_pods(
                Arc::clone(&self.maps),
                Arc::clone(&self.groups),
                changes,
                elsewhere,
            ));
            while cluster.changed().await.is_ok() {
                named.send_modify(|_| ());
            }
        };
        let events = join_all(self.engines.iter().map(|engine| self.follow(&**engine)));
        shutdown.run_until_cancelled(future::join3(events, cluster_changes, self.keep_naming(started, &named))).await;
    }

    /// Follows an engine's events whenever it runs.
    async fn follow(&self, engine: &dyn Attributor) {
        loop {
            if let Err(error) = engine.follow(&self.history).await {
                tracing::debug!(engine = engine.engine(), %error, "events cannot be followed");
            }
            self.naming.notified().await;
        }
    }

    /// Names containers as they start, and tells `named` after each round.
    async fn keep_naming(&self, mut started: mpsc::Receiver<ContainerCgroup>, named: &watch::Sender<PublishedPorts>) {
        let every = |period| {
            let mut interval = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
            interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
            interval
        };
        let (mut retries, mut scans) = (every(RETRY), every(SCAN));
        let (mut retried, mut new, mut is_complete) = (HashMap::new(), Vec::new(), false);
        loop {
            tokio::select! {
                1.. = started.recv_many(&mut new, usize::MAX) => {
                    // Name them at once, because engines soon remove short-lived containers. Of the reported
                    // containers, keep only those that have ended: running ones are taken from the maps in the next
                    // step, and those that failed before they had a cgroup have been counted as `unknown`.
                    new.retain(|(_, cgroup)| *cgroup != 0 && self.maps.group(*cgroup).is_none());
                    new.extend(self.maps.in_group(is_unnamed));
                    self.name(std::mem::take(&mut new), &mut retried).await;
                    if std::mem::take(&mut is_complete) {
                        // The next tick of `retries` is overdue, and would ask the engines about the same containers
                        // again.
                        retries.reset();
                    }
                }
                _ = retries.tick(), if !is_complete => is_complete = self.name_all(&mut retried, false).await,
                () = self.history.changed.notified() => self.relist().await,
                _ = scans.tick() => {
                    self.scan().await;
                    is_complete = self.name_all(&mut retried, true).await;
                    // Containers outgrow their shared names, and Podman's events are not followed.
                    self.relist().await;
                    self.save_descriptions();
                }
            }
            named.send_replace(self.aliases.published_ports());
        }
    }

    /// Adds containers from the cgroup tree that are missing in the probes' maps.
    async fn scan(&self) {
        let (host, maps) = (self.host.clone(), Arc::clone(&self.maps));
        let scanned = tokio::task::spawn_blocking(move || {
            for found in cgroups::containers(&host) {
                if let Err(error) = maps.seed(&found.id, found.cgroup, found.pid, UNASSIGNED, DEFAULT_STOP_SIGNALS) {
                    tracing::warn!(
                        container = found.id,
                        error = probes::describe(&error),
                        "the stop of a container will not be timed"
                    );
                }
                // If the container has ended meanwhile, no event will remove it from the maps. The cgroup's id is
                // compared, because a new container may have reused the directory.
                if cgroups::id_of(&found.directory) != Some(found.cgroup) {
                    maps.forget(&found.id, found.cgroup);
                }
            }
        });
        scanned.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    }

    /// Lists the containers again, and moves those that were renamed to the workloads of their new names.
    async fn relist(&self) {
        let running = self.maps.in_group(|group| !is_unnamed(group));
        if running.is_empty() {
            return;
        }
        let listed = self.list_all().await;
        let renamed = Vec::from_iter(running.into_iter().filter_map(|(id, cgroup)| {
            let workload = listed.iter().find_map(|listed| listed.name(&id))?;
            let name = (workload.name == workload.instance.name || workload.shared_name.is_some())
                .then(|| workload.to_string())?;
            let group = self.groups.lock().find(&name);
            (group != self.maps.group(cgroup)).then_some((cgroup, Some(name)))
        }));
        if renamed.is_empty() {
            return;
        }
        let former = Vec::from_iter(renamed.iter().filter_map(|(cgroup, _)| self.maps.group(*cgroup)));
        self.assign(renamed);
        let groups = self.groups.lock();
        // Beyond `--max-workloads`, a container stays in `other`.
        let is_former =
            |group| groups.resolve(group).is_some_and(|group| group >= FIRST_ASSIGNED && former.contains(&group));
        if let Err(error) = self.maps.release_sockets(is_former) {
            tracing::warn!(error = probes::describe(&error), "open connections keep a container's former name");
        }
    }

    /// Names all unnamed containers as [`Self::name`] does, and with `again` also those with a fallback name.
    async fn name_all(&self, retried: &mut Retried, again: bool) -> bool {
        let mut unnamed = self.maps.in_group(is_unnamed);
        // Some may have ended already.
        unnamed.extend(self.maps.unnamed());
        let cgroups: HashSet<_> = unnamed.iter().map(|(_, cgroup)| cgroup).collect();
        retried.retain(|cgroup, _| cgroups.contains(cgroup));
        retried.values_mut().for_each(|retries| *retries += 1);
        if again {
            unnamed.extend(self.with_fallback());
        }
        self.name(unnamed, retried).await
    }

    /// Names containers. Returns false if any must be retried.
    async fn name(&self, mut unnamed: Vec<ContainerCgroup>, retried: &mut Retried) -> bool {
        unnamed.sort();
        unnamed.dedup();
        if unnamed.is_empty() {
            return true;
        }
        self.naming.notify_waiters();
        let listed = self.list_all().await;
        let max_retries = if listed.iter().all(|listed| matches!(listed, Listed::Absent)) {
            0
        } else if listed.iter().any(|listed| matches!(listed, Listed::Late)) {
            MAX_RETRIES_IF_LATE
        } else {
            MAX_RETRIES
        };
        let has_ended = |cgroup| self.maps.group(cgroup).is_none();
        let find = |id: &str, cgroup| {
            let listed = listed.iter().find_map(|listed| listed.name(id)).cloned();
            // Events tell less than lists, for example nothing about pods.
            listed.or_else(|| {
                let mut workload = self.history.get(id).filter(|_| has_ended(cgroup))?;
                self.choose_name(id, &mut workload);
                self.descriptions.insert(workload.to_string(), Arc::clone(&workload.description));
                Some(workload)
            })
        };
        if unnamed.iter().any(|(id, cgroup)| has_ended(*cgroup) && find(id, *cgroup).is_none()) {
            join_all(self.engines.iter().map(|engine| tokio::time::timeout(TIMEOUT, engine.recall(&self.history))))
                .await;
        }
        let (mut named, mut is_complete) = (Vec::new(), true);
        for (id, cgroup) in unnamed {
            let workload = find(&id, cgroup);
            let known = workload.as_ref().map(ToString::to_string);
            if let Some((workload, name)) = workload.zip(known.as_deref()) {
                let Instance { pod, pod_uid, image, .. } = &workload.instance;
                let [pod, pod_uid, image] =
                    [pod, pod_uid, image].map(|text| (!text.is_empty()).then_some(text.as_str()));
                tracing::info!(
                    container = id,
                    workload = name.trim_matches('/'),
                    pod,
                    pod_uid,
                    image,
                    "container attributed"
                );
            }
            // Lazy: `runtime_of` searches the cgroup tree, so it runs only if needed, and at most once per container.
            let runtime = LazyCell::new(|| cgroups::runtime_of(&self.host, cgroup));
            // Steps of an image build get their fallback name at once: no engine lists them, and most end before
            // the last retry.
            let group = self.maps.group(cgroup);
            let is_build = known.is_none() && group.is_some() && !retried.contains_key(&cgroup) && *runtime == BUILDKIT;
            let retries = *retried.entry(cgroup).or_default();
            let is_late = is_build || retries >= max_retries;
            if known.is_none() && !is_late {
                is_complete &= group.is_some_and(|group| !is_unnamed(group));
                continue;
            }
            if known.is_none() && group.is_some() && !is_build {
                self.warned.call_once(|| self.warn_of_fallback(&id, &listed));
            }
            // A container that has ended and that no engine lists stays `unknown`.
            let substitute = group.filter(|_| known.is_none()).map(|_| fallback(&runtime, &id));
            if let Some(name) = &substitute {
                self.descriptions.insert(name.clone(), Arc::default());
            }
            named.push((cgroup, known.or(substitute)));
        }
        if !named.is_empty() {
            self.assign(named);
        }
        is_complete
    }

    /// Assigns cgroups to the groups with these names, and adds what has been recorded of them so far.
    fn assign(&self, names: Vec<(u64, Option<String>)>) {
        let warn = |error: probes::Error| {
            tracing::warn!(error = probes::describe(&error), "the measurements of a container have no workload name");
        };
        let mut groups = self.groups.lock();
        let mut assign = |cgroup, name: Option<String>| {
            let group = name.map_or(Ok(UNASSIGNED), |name| groups.number(&self.maps, &name))?;
            self.save_description(&groups, group);
            self.maps.set_group(cgroup, group).map(|()| (cgroup, group))
        };
        let assigned = names.into_iter().filter_map(|(cgroup, name)| assign(cgroup, name).map_err(warn).ok()).collect();
        self.maps.attribute(&assigned).unwrap_or_else(warn);
    }

    /// Explains why a container gets a fallback name.
    fn warn_of_fallback(&self, id: &str, listed: &[Listed]) {
        let answered = self.engines.iter().zip(listed).filter(|(_, listed)| matches!(listed, Listed::Names(_)));
        let answered: Vec<_> = answered.map(|(engine, _)| engine.engine()).collect();
        tracing::warn!(
            container = id,
            engines_found = if answered.is_empty() { "none".to_owned() } else { answered.join(", ") },
            "no container engine lists this container, so its workload is named after its ID; if its engine was not \
             found, set --containerd-socket, --crio-socket, --docker-socket or --podman-socket (logged once)"
        );
    }

    /// Lists the containers with a fallback name, with their cgroups.
    fn with_fallback(&self) -> Vec<ContainerCgroup> {
        let known = self.maps.in_group(|group| !is_unnamed(group));
        let groups = self.groups.lock();
        let has_fallback = |(id, cgroup): &ContainerCgroup| {
            let group = self.maps.group(*cgroup).unwrap_or(UNASSIGNED);
            groups.name(group).ends_with(&format!("-{}/", short_id(id)))
        };
        known.into_iter().filter(has_fallback).collect()
    }
}

/// Result of listing an engine's containers.
enum Listed {
    Names(Names),
    /// The request failed: usually the engine does not run on this host.
    Absent,
    /// The engine did not respond within [`TIMEOUT`].
    Late,
}

impl Listed {
    fn name(&self, id: &str) -> Option<&Workload> {
        if let Self::Names(names) = self { names.get(id) } else { None }
    }
}

async fn list(engine: &dyn Attributor) -> Listed {
    match tokio::time::timeout(TIMEOUT, engine.names()).await {
        Ok(Ok(names)) => Listed::Names(names),
        // Not a warning: most hosts run only one of the engines, so the requests to the others fail.
        Ok(Err(error)) => {
            tracing::debug!(engine = engine.engine(), %error, "containers cannot be listed");
            Listed::Absent
        }
        Err(_) => {
            tracing::warn!(
                engine = engine.engine(),
                "the container engine does not respond: the metrics of its containers have no names"
            );
            Listed::Late
        }
    }
}

/// Value of the `container` label of a pod's sandbox, which is a container that pauses for ever.
const PAUSE: &str = "pause";
/// Name of Docker's builder. It is also the builder's containerd namespace, and the workload name of build steps.
const BUILDKIT: &str = "buildkit";

/// Names a container after its runtime, like `docker-0123456789ab`. The steps of image builds share a name.
fn fallback(runtime: &str, id: &str) -> String {
    let name = match runtime {
        BUILDKIT => BUILDKIT.to_owned(),
        runtime => format!("{runtime}-{}", short_id(id)),
    };
    Workload { name, ..Workload::default() }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_named_host_is_not_counted_as_the_host() {
        let group = |namespace: &str| {
            Workload { namespace: namespace.to_owned(), name: "host".to_owned(), ..Workload::default() }.to_string()
        };
        assert_eq!([group(""), group("shop")], ["/host-container/", "shop/host/"]);
    }
}
