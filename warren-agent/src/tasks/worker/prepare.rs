//! From an assignment to a process: image, volumes, network, containerd's record, task.

mod mounts;

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use tokio::task::block_in_place;
use warren_proto::v1;
use warren_registry::Credentials;
use warren_rollout::container::DOWNLOADING;
use warren_spec::{ImageName, InvalidImageName, Stack};

use super::{Ending, PULL_PROGRESS_INTERVAL, Phase, RETRY, RuntimePhase, Worker, label, now};
use crate::{
    consoles::ConsoleClient,
    files::create_mount_points,
    lease,
    network::EtcMount,
    runtime::{
        self, ContainerOptions, Execution, ImageHome, ImageRequest, LocalImage, NetworkNamespace, Streams, VolumePath,
    },
};

/// Converts an error of pulling or unpacking an image to the end of its container.
fn ending(error: runtime::Error) -> Ending {
    match error {
        runtime::Error::Cancelled => Ending::Cancelled,
        error if error.is_transient() => Ending::Failed(error.to_string()),
        error => Ending::Rejected(error.to_string()),
    }
}

/// Retries a call while containerd is unavailable. Other errors end the container.
pub(super) async fn retry<T, F>(call: impl Fn() -> F) -> Result<T, Ending>
where
    F: Future<Output = Result<T, runtime::Error>>,
{
    /// How long containerd may be unavailable before the container fails.
    const MAX_WAIT: Duration = Duration::from_secs(60);
    let began = Instant::now();
    loop {
        match call().await {
            Ok(value) => return Ok(value),
            Err(error) if error.is_transient() && began.elapsed() < MAX_WAIT => tokio::time::sleep(RETRY).await,
            Err(error) if error.is_transient() => return Err(Ending::Failed(error.to_string())),
            Err(error) => return Err(Ending::Rejected(error.to_string())),
        }
    }
}

impl Worker {
    pub(super) fn stack(&self) -> Stack {
        Stack::split(self.service()).0
    }

    fn snapshot_key(&self) -> String {
        runtime::snapshot_key(&self.id, self.assignment.as_ref().map_or("", |assignment| &assignment.root_id))
    }

    /// Whether the node starts the same container again: after a shutdown, or while no manager answers.
    fn starts_again(&self) -> bool {
        self.resumes || self.shared.board.get(&self.id).is_some_and(|status| status.restarts > 0)
    }

    pub(super) async fn prepare(&mut self) -> Result<(), Ending> {
        let Some(assignment) = self.assignment.clone() else { return Err(Ending::Cancelled) };
        let mut spec = assignment.spec.clone().unwrap_or_default();
        let is_restart = !assignment.root_id.is_empty() && assignment.root_id != self.id;
        if is_restart && spec.network() != v1::NetworkMode::Host {
            spec.hostname = runtime::hostname(&assignment.root_id, &spec);
        }
        let snapshot = self.snapshot_key();
        let removing = self.removing.clone();
        // Pulling and unpacking do not change the container yet, and are cancelled when it is removed.
        let image = removing.run_until_cancelled(self.image(&spec)).await.unwrap_or(Err(Ending::Cancelled))?;
        self.note_in_memory(|status| status.image_digest = image.target().to_owned());
        self.unpack(&image).await?;
        removing.run_until_cancelled(self.fetch_files(&spec)).await.unwrap_or(Err(Ending::Cancelled))?;
        self.await_predecessor_before_mounts().await?;
        removing.run_until_cancelled(self.wait_for_writers()).await.ok_or(Ending::Cancelled)?;
        self.create_bind_sources(&spec)?;
        self.resolve_check(&image.health_check);
        if spec.stop_signal.is_empty()
            && let Some(signal) = image.config.stop_signal().as_deref().and_then(warren_spec::signal)
        {
            self.stop.signal = signal;
        }
        let mut labels: HashMap<_, _> = spec.labels.clone().into_iter().collect();
        labels.extend(self.stop.labels());
        labels.insert(label::SERVICE.to_owned(), assignment.service_name.clone());
        let volumes = self.volumes(&assignment).await?;
        self.inherit_copies(&assignment, &volumes)?;
        let files = async {
            // An attempt that was interrupted may have left a task, which would be in the way.
            retry(|| self.shared.containerd.delete_task(&self.id)).await?;
            self.kill_stray_shim().await;
            let rootfs = retry(|| self.shared.containerd.prepare_container(&image, &snapshot, &spec)).await?;
            let failed = |error: runtime::Error| Ending::Failed(error.to_string());
            rootfs.fill(&spec, &volumes).await.map_err(failed)?;
            let configs = self.shared.secrets.copies(&self.stack(), &spec, |mount| rootfs.owner(mount));
            let configs = configs.map_err(|error| Ending::Failed(error.to_string()))?;
            rootfs.copy_in(configs, is_restart || self.starts_again()).await.map_err(failed)?;
            let secrets = self.shared.secrets.write(&self.id, &self.stack(), &spec, |mount| rootfs.owner(mount));
            let secrets = secrets.map_err(|error| Ending::Failed(error.to_string()))?;
            let env = self.shared.secrets.write_env(&self.id, &self.stack(), &spec, rootfs.user());
            let env = env.map_err(|error| Ending::Failed(error.to_string()))?;
            self.remember_secrets();
            Ok((rootfs, secrets, env))
        };
        let (files, connected) = tokio::join!(files, self.connect(&spec));
        let ((rootfs, secrets, env), (network, mut files)) = (files?, connected?);
        if spec.docker_defaults {
            let marker = block_in_place(|| self.shared.network.files().docker_marker(&self.id));
            files.push(marker.map_err(|error| Ending::Failed(format!("writing /.dockerenv: {error}")))?);
        }
        let options = ContainerOptions {
            id: self.id.clone(),
            network,
            files,
            secrets,
            helper: self.shared.node.env_helper.clone(),
            env,
            volumes,
            copies: self.copy_files(&assignment, &spec, rootfs.user()).await?,
            apparmor_profile: self.shared.node.apparmor.profile(&spec).await,
            spec,
            resources: assignment.resources.unwrap_or_default(),
            cgroup_parent: self.shared.node.cgroup_parent.clone(),
            init: self.shared.node.init.clone(),
            policy: self.shared.node.policy.clone(),
            pids_limit: self.shared.node.pids_limit,
            absent_controllers: self.shared.node.absent_controllers,
        };
        if !options.copies.is_empty() {
            block_in_place(|| create_mount_points(&options)).map_err(ending)?;
        }
        retry(|| self.shared.containerd.create_container(&image, &rootfs, &options, labels.clone())).await?;
        let readiness = self.readiness();
        self.shared.registrar.register(&self.id, &self.metric_name(), self.stop.signal, readiness.ports());
        Ok(())
    }

    /// Returns the credentials for the image's registry, from the secret that the service names.
    pub(super) fn credentials(&self, spec: &v1::ContainerSpec, image: &ImageName) -> Result<Credentials, Ending> {
        if spec.registry_secret.is_empty() {
            return Ok(Credentials::Anonymous);
        }
        let value = self.shared.secrets.value(v1::SecretKind::Secret, &self.stack().qualify(&spec.registry_secret));
        let value = value.map_err(|error| Ending::Failed(error.to_string()))?;
        Credentials::parse(&value, image).map_err(|error| Ending::Rejected(error.to_string()))
    }

    /// Returns the image, which is pulled if necessary. Reports the progress of the pull.
    pub(super) async fn image(&self, spec: &v1::ContainerSpec) -> Result<LocalImage, Ending> {
        let began = Instant::now();
        let name: ImageName =
            spec.image.parse().map_err(|error: InvalidImageName| Ending::Rejected(error.to_string()))?;
        let home = if spec.image_pushed {
            ImageHome::Managers(self.shared.blobs.clone())
        } else {
            ImageHome::Registry(self.credentials(spec, &name)?)
        };
        let wanted = ImageRequest {
            home,
            name,
            digest: Some(spec.image_digest.clone()).filter(|digest| !digest.is_empty()),
            policy: spec.pull_policy(),
            is_restart: self.starts_again(),
        };
        let mut last_report = Instant::now();
        let watch = |come: u64, all: u64| {
            let megabytes = |bytes: u64| bytes as f64 / 1e6;
            let message = match all {
                0 => "pulling the image".to_owned(),
                all => format!("{DOWNLOADING}{:.1} of {:.1} MB", megabytes(come), megabytes(all)),
            };
            // Limited, because each report is an entry of the managers' Raft log.
            if all == 0 || last_report.elapsed() >= PULL_PROGRESS_INTERVAL {
                last_report = Instant::now();
                self.note(|status| {
                    status.message = message;
                    status.downloading = all > 0;
                });
            }
        };
        let image = self.shared.images.ensure(&wanted, watch).await.map_err(|error| {
            let is_pull = matches!(error, runtime::Error::Shared(_)) && !spec.image_pushed;
            match ending(error) {
                // Imported images have `localhost` as their registry. So report that the image was not imported, rather
                // than that the pull failed.
                Ending::Failed(why) | Ending::Rejected(why) if is_pull && wanted.name.registry() == "localhost" => {
                    Ending::Failed(format!(
                        "there is no image {} on this node: `warren image import` adds one ({why})",
                        spec.image
                    ))
                }
                other => other,
            }
        })?;
        self.took(RuntimePhase::Pull, began.elapsed());
        Ok(image)
    }

    /// Unpacks the image's layers into snapshots.
    pub(super) async fn unpack(&self, image: &LocalImage) -> Result<(), Ending> {
        let began = Instant::now();
        self.shared.images.unpack(image, &self.removing).await.map_err(ending)?;
        self.took(RuntimePhase::Unpack, began.elapsed());
        Ok(())
    }

    /// Makes the container's volumes available.
    pub(super) async fn volumes(&self, assignment: &v1::Assignment) -> Result<BTreeMap<String, VolumePath>, Ending> {
        let began = Instant::now();
        let (volumes, id, wanted) = (self.shared.volumes.clone(), &self.id, assignment.volumes.clone());
        if wanted.is_empty() {
            return Ok(BTreeMap::new());
        }
        // After a time without managers, the previous container may still be stopping.
        if let Some(volume) = volumes.claim(id, &wanted) {
            let message = format!("waiting until another container has released volume {volume}");
            self.explain(message);
            let released = async {
                while volumes.claim(id, &wanted).is_some() {
                    tokio::time::sleep(RETRY).await;
                }
            };
            self.removing.run_until_cancelled(released).await.ok_or(Ending::Cancelled)?;
        }
        // A file server may be slow to respond, which must not block the runtime's threads.
        let mounted = tokio::task::spawn_blocking(move || volumes.mount(&wanted)).await;
        let mounted = mounted.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        let paths = mounted.map_err(|error| Ending::Failed(error.to_string()))?;
        self.took(RuntimePhase::Volumes, began.elapsed());
        Ok(paths)
    }

    /// Connects the container to the network that its service wants, and writes its network configuration files.
    pub(super) async fn connect(&self, spec: &v1::ContainerSpec) -> Result<(NetworkNamespace, Vec<EtcMount>), Ending> {
        let began = Instant::now();
        let files = self.shared.network.files();
        let hostname = runtime::hostname(&self.id, spec);
        let unwritten = |error| Ending::Failed(format!("network: writing its files: {error}"));
        let mut with_own_hosts = spec.clone();
        let (namespace, addresses) = match spec.network() {
            v1::NetworkMode::Host => {
                let files = block_in_place(|| files.of_the_node(&self.id, &self.stack(), spec)).map_err(unwritten)?;
                return Ok((NetworkNamespace::Node, files));
            }
            v1::NetworkMode::None if !spec.network_of.is_empty() => return self.join_network(spec).await,
            v1::NetworkMode::None => (NetworkNamespace::Empty, Vec::new()),
            v1::NetworkMode::Cluster | v1::NetworkMode::Unspecified => {
                let failed = |error| Ending::Failed(format!("network: {error}"));
                let ipv4_only = spec.ipv4_only && !self.assignment.as_ref().is_some_and(v1::Assignment::ipv6_for_ports);
                let attachment =
                    self.shared.network.attach_with(&self.id, self.service(), ipv4_only).await.map_err(failed)?;
                let own_hosts = self.shared.network.prepare_names(self.service(), &attachment, spec).await;
                with_own_hosts.extra_hosts.extend(own_hosts.map_err(failed)?);
                (NetworkNamespace::Path(attachment.namespace), attachment.addresses)
            }
        };
        let named = Vec::from_iter(addresses.iter().copied().filter(|address| address.is_ipv4() || !spec.ipv4_only));
        let written = block_in_place(|| files.write(&self.id, &self.stack(), &hostname, &named, &with_own_hosts));
        let files = written.map_err(unwritten)?;
        self.note_in_memory(|status| status.addresses = addresses.iter().map(ToString::to_string).collect());
        self.took(RuntimePhase::Network, began.elapsed());
        Ok((namespace, files))
    }

    /// Records the container's present secrets, so that they are hidden where its output is quoted.
    pub(super) fn remember_secrets(&self) {
        let Some(spec) = self.assignment.as_ref().and_then(|assignment| assignment.spec.as_ref()) else { return };
        if let Err(error) = self.shared.masks.remember(&self.id, self.shared.secrets.confidential(&self.stack(), spec))
        {
            tracing::warn!(container = self.id, %error, "quoted output of a container may show its secrets");
        }
    }

    /// Updates the container's files after values have changed, and signals it if its service wants that.
    pub(super) async fn renew(&self, changed: &[(v1::SecretKind, String)]) {
        let spec = self.assignment.as_ref().and_then(|assignment| assignment.spec.as_ref());
        let Some(spec) = spec.filter(|_| self.lifecycle.phase() == Phase::Running) else { return };
        self.remember_secrets();
        let (signal, errors) = self.shared.secrets.renew(&self.id, &self.stack(), spec, changed);
        for error in errors {
            tracing::warn!(container = self.id, %error, "the secrets of a container could not be updated");
        }
        if let Some(signal) = signal {
            self.signal(signal, false).await;
        }
    }

    /// Waits for the client of a container that has a console.
    async fn console_client(&self) -> Result<Option<ConsoleClient>, Ending> {
        let spec = self.assignment.as_ref().and_then(|assignment| assignment.spec.as_ref());
        if spec.is_none_or(|spec| spec.console() == v1::Console::Unspecified) {
            return Ok(None);
        }
        // The writer of its log would enforce the lease while the agent is down.
        if self.assignment.as_ref().and_then(lease::of).is_some() {
            return Err(Ending::Rejected("a container with a lease cannot have a console: run it detached".to_owned()));
        }
        let client = self.removing.run_until_cancelled(self.shared.consoles.accept(&self.id)).await;
        let client = client.ok_or(Ending::Cancelled)?;
        client.map(Some).ok_or_else(|| Ending::Rejected("no client has attached to it".to_owned()))
    }

    fn log_streams(&self) -> Result<Streams, Ending> {
        let output = block_in_place(|| self.shared.logs.uri(&self.id, &self.assignment.clone().unwrap_or_default()));
        output.map(Streams::output_to).map_err(|error| Ending::Failed(format!("its log cannot be written: {error}")))
    }

    pub(super) async fn start(&self) -> Result<(), Ending> {
        let failed = |error: runtime::Error| Ending::Failed(error.to_string());
        let client = self.console_client().await?;
        let began = Instant::now();
        let (streams, terminal) = match &client {
            Some(client) => (client.streams.clone(), client.terminal),
            None => (self.log_streams()?, None),
        };
        // A container with a lease is only started while the lease is valid: the assignment may be old, or pulling the
        // image may have taken long.
        if let Some(lease) = self.assignment.as_ref().and_then(lease::of) {
            let asked = Instant::now();
            while self.shared.leases.is_expired(lease) {
                if asked.elapsed() > lease::FIRST_RENEWAL {
                    return Err(Ending::Failed(lease::EXPIRED.to_owned()));
                }
                tokio::time::sleep(RETRY).await;
            }
        }
        let limit = self.shared.node.runtime_timeout;
        let late = async |what: &str| Ending::Failed(self.end_shim(what).await);
        let snapshot = self.snapshot_key();
        let creation = self.shared.containerd.create_task(&self.id, &snapshot, &streams, terminal.is_some());
        let created = tokio::time::timeout(limit, creation).await;
        let pid = match created {
            Ok(created) => created.map_err(failed),
            Err(_) => Err(late("create").await),
        };
        let pid = pid.inspect_err(|_| self.shared.timings.failed(&self.metric_name(), "create"))?;
        let created = began.elapsed();
        // Recorded before the start, which may fail.
        self.note_in_memory(|status| status.pid = pid);
        self.took(RuntimePhase::Create, created);
        if let Some(size) = terminal {
            Execution::first(self.shared.containerd.clone(), &self.id).resize(&size).await.map_err(failed)?;
        }
        self.await_predecessor_before_start().await?;
        let began = Instant::now();
        let started = tokio::time::timeout(limit, self.shared.containerd.start_task(&self.id)).await;
        let started = match started {
            Ok(started) => started.map_err(failed),
            Err(_) => {
                // Its program may have run. Without `started_at`, managers would try it on another node, despite the
                // restart condition `Never`.
                self.note(|status| {
                    status.started_at.get_or_insert_with(now);
                });
                Err(late("start").await)
            }
        };
        started.inspect_err(|_| self.shared.timings.failed(&self.metric_name(), "start"))?;
        let started = began.elapsed();
        self.took(RuntimePhase::Start, started);
        if let Some(client) = client {
            // The call is gone only if the agent is stopping.
            let _ = client.started.send(());
        }
        Ok(())
    }
}
