//! The long-lived parts of an agent, and how they are connected.

use std::{collections::HashMap, sync::Arc};

use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_registry::Registries;
use warren_telemetry::{Identity, Meters, Relay, Source, table::Emitter};
use warren_watchdog::vital;

use super::{Error, Options, own_identity, probing::Probing};
use crate::{
    backups::{self, Backups},
    blobs::{self, Blobs},
    conditions::Conditions,
    consoles::Consoles,
    directory::Directory,
    dns::Resolver,
    exec::Execs,
    files::ProjectFiles,
    findings::Recorder,
    health,
    ingress::Ingress,
    lease::Leases,
    logs::Logs,
    masks::Masks,
    membership::Managers,
    network::{KeptContainer, Network},
    node,
    runtime::{self, Containerd, Images},
    secrets::Secrets,
    session::{self, Departure},
    stats,
    tasks::{self, Board, Cache, Supervisor, Timings},
    volumes::Volumes,
};

/// Handles of the parts. Each is cheap to clone.
pub(super) struct Components {
    pub(super) board: Board,
    pub(super) containerd: Containerd,
    pub(super) departure: Departure,
    pub(super) directory: Directory,
    pub(super) ingress: Ingress,
    pub(super) meters: Meters,
    pub(super) network: Network,
    pub(super) probing: Probing,
    pub(super) resolver: Resolver,
    blobs: Blobs,
    files: ProjectFiles,
    consoles: Consoles,
    health_checks: health::Checks,
    images: Images,
    leases: Leases,
    pub(super) logs: Logs,
    managers: Managers,
    masks: Masks,
    node_id: String,
    secrets: Secrets,
    volumes: Volumes,
}

impl Components {
    /// Opens each part. What belongs to an existing container is kept: its network, secrets and files.
    pub(super) async fn open(options: &Options, node_id: String, cache: &Cache) -> Result<Self, Error> {
        backups::resume_abandoned(&options.data_dir.join(backups::DIRECTORY));
        warren_restic::remove_abandoned_credentials();
        let containerd = runtime::connect(&options.containerd_socket, &options.containerd_namespace).await?;
        let containerd = containerd.with_max_image(options.max_image).with_oci_runtime(options.oci_runtime.clone());
        super::layout::check(options, cache)?;
        let existing = existing_containers(cache, &containerd).await?;
        let exists = |id: &str| existing.contains_key(id);

        let directory = Directory::open(&options.network.data_dir);
        let network = Network::start(options.network.clone(), directory.clone(), &existing).await?;
        let is_kept = |name: &str| exists(name) || Masks::owns(name);
        let secrets = Secrets::start(&options.secrets_dir, (&options.data_dir, options.cache_secrets), is_kept)?;
        let managers = Managers::new(options.data_dir.clone(), node_id.clone(), options.socket.clone());
        let blobs = blobs::from_managers(managers.clone());
        let files = ProjectFiles::open(&options.data_dir.join("files"), blobs.clone(), exists);
        let resolver = Resolver::new(options.dns.clone())?;
        let registries = Registries::new(options.registries.clone()).map_err(runtime::Error::from)?;
        let images = Images::new(containerd.clone(), registries).with_eviction(!options.keep_images.is_zero());

        let identity = own_identity(&node_id);
        let meters = Meters::new(&identity, &[Emitter::Agent, Emitter::Node, Emitter::Usage, Emitter::Both])
            .selecting(&options.telemetry.selection, None);
        let logs = Logs::new(options.logs.clone(), &meters);
        let masks = Masks::new(options.secrets_dir.clone(), logs.clone());
        let health_checks = health::Checks::new(&meters, options.data_dir.join("checks"), masks.clone());
        let volumes = Volumes::new(options.data_dir.join("volumes"), options.node.policy.clone(), &meters);

        let probing = Probing::start(options.probes.clone()).await;
        let resolver = resolver.with_kernel(probing.maps(), &directory);
        network.set_answers(resolver.kernel()).await;
        network.set_shortcut(probing.maps()).await;

        // Beside `run_dir`, not in it: anything there that is not a container's namespace is removed.
        let mut renewals = options.network.run_dir.clone().into_os_string();
        renewals.push("-leases");
        let leases = Leases::open(renewals.into());
        let traced = Identity { service: "warren-ingress", ..identity };
        let relay = options.telemetry.traces.as_ref().map(|settings| Relay::new(&traced, settings)).transpose()?;
        let ingress = Ingress::new(
            options.ingress.clone(),
            node_id.clone(),
            directory.clone(),
            secrets.clone(),
            managers.clone(),
            relay,
        );
        Ok(Self {
            board: Board::default(),
            containerd,
            departure: Departure::default(),
            directory,
            ingress,
            meters,
            network,
            probing,
            resolver,
            blobs,
            consoles: Consoles::default(),
            files,
            health_checks,
            images,
            leases,
            logs,
            managers,
            masks,
            node_id,
            secrets,
            volumes,
        })
    }

    /// Takes over the existing containers.
    pub(super) async fn start_supervisor(
        &self,
        options: &Options,
        cache: Cache,
        timings: Arc<Timings>,
    ) -> Result<Supervisor, runtime::Error> {
        let options = tasks::Options {
            containerd: self.containerd.clone(),
            cache,
            timings,
            node: options.node.clone(),
            directory: self.directory.clone(),
            network: self.network.clone(),
            images: self.images.clone(),
            blobs: self.blobs.clone(),
            files: self.files.clone(),
            checks: self.health_checks.clone(),
            consoles: self.consoles.clone(),
            secrets: self.secrets.clone(),
            logs: self.logs.clone(),
            masks: self.masks.clone(),
            volumes: self.volumes.clone(),
            leases: self.leases.clone(),
            probes: self.probing.kernel(),
        };
        Supervisor::start(options, self.board.clone()).await
    }

    /// Starts the parts' background tasks. The supervisor must have started: they remove what no container uses.
    pub(super) fn spawn_loops(&self, options: &Options, tasks: &TaskTracker, shutdown: &CancellationToken) {
        tasks.spawn(vital(self.network.clone().run(shutdown.clone())));
        tasks.spawn(vital(self.ingress.clone().run(shutdown.clone())));
        tasks.spawn(vital(self.images.clone().collect(options.keep_images, shutdown.clone())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(self.files.clone().collect())));
        tasks.spawn(vital(self.resolver.clone().run(self.directory.clone(), self.network.clone(), shutdown.clone())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(self.managers.clone().renew())));
        let board = self.board.clone();
        let lives = move |id: &str| board.get(id).is_some();
        tasks.spawn(vital(self.logs.clone().collect(lives.clone(), shutdown.clone())));
        tasks.spawn(vital(shutdown.clone().run_until_cancelled_owned(self.masks.clone().collect(lives))));
    }

    /// Returns what the session with a manager needs.
    pub(super) fn session_options(
        &self,
        options: &Options,
        sources: Vec<Arc<dyn Source>>,
        recorder: Arc<Recorder>,
        conditions: Conditions,
    ) -> Result<session::Options, Error> {
        let execs = Execs::start(self.containerd.clone(), self.consoles.clone(), options.data_dir.join("exec"));
        let is_wireguard_set = options.network.overlay == Some(warren_spec::Overlay::WireGuard);
        let chosen_key = is_wireguard_set.then(|| self.network.public_key());
        Ok(session::Options {
            managers: self.managers.clone(),
            node_id: self.node_id.clone(),
            registration: session::Registration {
                hostname: options.hostname.clone(),
                address: options.network.address,
                detected: warren_pki::OwnAddress::default(),
                description: node::describe(options.labels.clone(), self.probing.report(), chosen_key),
                wireguard_public_key: self.network.public_key(),
            },
            telemetry_interval: options.telemetry_interval,
            sources,
            recorder,
            sampler: stats::Sampler {
                ingress: self.ingress.clone(),
                network: self.network.clone(),
                probes: self.probing.kernel(),
            },
            data_dir: options.data_dir.clone(),
            volumes: self.volumes.clone(),
            images: self.images.clone(),
            backups: Backups {
                directory: options.data_dir.join(backups::DIRECTORY),
                volumes: self.volumes.clone(),
                copies: self.files.kept.clone(),
                board: self.board.clone(),
                containerd: self.containerd.clone(),
                checks: self.health_checks.clone(),
            },
            copies: self.files.kept.clone(),
            epoch: self.probing.epoch(),
            conditions,
            directory: self.directory.clone(),
            network: self.network.clone(),
            logs: self.logs.clone(),
            masks: self.masks.clone(),
            leases: self.leases.clone(),
            departure: self.departure.clone(),
            execs: execs.map_err(|source| options.data_dir_error(source))?,
        })
    }
}

/// Returns the existing containers with their services and addresses.
async fn existing_containers(
    cache: &Cache,
    containerd: &Containerd,
) -> Result<HashMap<String, KeptContainer>, runtime::Error> {
    let found = containerd.containers().await?.into_iter().map(|mut found| {
        let service = found.labels.remove(runtime::SERVICE_LABEL).unwrap_or_default();
        (found.id, KeptContainer { service, addresses: Vec::new() })
    });
    let mut existing: HashMap<_, _> = found.collect();
    for cached in cache.load() {
        let addresses = cached.status.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        let service = cached.assignment.service_name;
        existing.insert(cached.assignment.container_id, KeptContainer { service, addresses });
    }
    Ok(existing)
}
