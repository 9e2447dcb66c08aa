//! Containers and their tasks.

use std::{
    collections::{BTreeSet, HashMap},
    path::Path,
    time::SystemTime,
};

use containerd_client::{
    services::v1::{self as api, snapshots as snap},
    tonic::Code,
    types::{
        Mount,
        v1::{Process, Status},
    },
};
use futures::{StreamExt as _, TryStreamExt as _};
use prost_types::Any;
use rustix::process::{Pid, Signal, kill_process};
use warren_proto::v1;

use super::{
    ContainerOptions, Containerd, Error, LocalImage, OciRuntime, RootFs, Streams,
    client::{MAX_MESSAGE, SNAPSHOTTER, every_namespace},
    kept_roots, spec,
};

const RUNTIME: &str = "io.containerd.runc.v2";
/// containerd's name for an OCI runtime spec as JSON.
const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";

/// Maximum number of tasks that are queried concurrently.
const MAX_CONCURRENT_QUERIES: usize = 32;

/// Kills the shim that containerd runs for a container. It is found by the container's id, which is unique.
pub fn kill_shim(id: &str) {
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let command = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
        let is_shim = words.first().is_some_and(|program| program.ends_with(b"/containerd-shim-runc-v2"));
        if is_shim && words.windows(2).any(|pair| pair == [&b"-id"[..], id.as_bytes()]) {
            // This only fails if it has exited already.
            let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::KILL));
        }
    }
}

/// State of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// Created, not started.
    Created,
    /// Running, or paused.
    Running,
    /// Its first process has exited.
    Stopped {
        /// Its exit code; 128 + signal if a signal killed it.
        exit_code: i32,
        /// Time of its exit, if containerd reports it.
        at: Option<SystemTime>,
    },
    /// containerd cannot determine it at the moment.
    Unknown,
}

/// A container found on containerd.
#[derive(Clone, Debug)]
pub struct FoundContainer {
    /// Its id.
    pub id: String,
    /// Its labels.
    pub labels: HashMap<String, String>,
    /// Its task, with the process id in the host's namespace; `None` if there is none.
    pub task: Option<(TaskState, u32)>,
}

/// Returns the containers of all engines on this containerd; empty if it does not respond.
pub async fn all_containers(socket: &Path) -> Vec<FoundContainer> {
    let mut found = Vec::new();
    for here in every_namespace(socket).await {
        found.extend(here.containers().await.unwrap_or_default());
    }
    found
}

fn state(process: &Process) -> TaskState {
    match process.status() {
        Status::Created => TaskState::Created,
        Status::Running | Status::Paused | Status::Pausing => TaskState::Running,
        Status::Stopped => TaskState::Stopped {
            exit_code: process.exit_status as i32,
            // An unknown time is Go's zero time, which is before the epoch.
            at: process.exited_at.filter(|at| at.seconds > 0).and_then(|at| at.try_into().ok()),
        },
        Status::Unknown => TaskState::Unknown,
    }
}

impl Containerd {
    /// Creates a container's files, in the snapshot with this key. The next step is [`Self::create_container`].
    ///
    /// # Errors
    ///
    /// When the image cannot be unpacked, or has no such user, or containerd refuses.
    pub async fn prepare_container(
        &self,
        image: &LocalImage,
        key: &str,
        spec: &v1::ContainerSpec,
    ) -> Result<RootFs, Error> {
        RootFs::new(self, image, key, spec).await
    }

    /// Creates a container's record. The next step is `create_task`. After a failure that is not transient, the
    /// record and the container's files are removed.
    ///
    /// # Errors
    ///
    /// When the spec cannot be built, or containerd refuses.
    pub async fn create_container(
        &self,
        image: &LocalImage,
        rootfs: &RootFs,
        options: &ContainerOptions,
        labels: HashMap<String, String>,
    ) -> Result<(), Error> {
        let created = rootfs.leased().create_leased(image, rootfs, options, labels).await;
        if created.as_ref().is_err_and(|error| !error.is_transient()) {
            self.remove_container(&options.id).await?;
        }
        created
    }

    /// Creates a container's own snapshot on top of its image's, and returns its mounts.
    pub(super) async fn prepare_snapshot(&self, key: &str, parent: String) -> Result<Vec<Mount>, Error> {
        let prepare = self.request(snap::PrepareSnapshotRequest {
            snapshotter: SNAPSHOTTER.to_owned(),
            key: key.to_owned(),
            parent,
            labels: kept_roots::labels(key),
        });
        match self.client().snapshots().prepare(prepare).await {
            Ok(prepared) => Ok(prepared.into_inner().mounts),
            // Left by an interrupted attempt, or by the container that this one restarts.
            Err(status) if status.code() == Code::AlreadyExists => self.mounts(key).await,
            Err(status) => Err(Error::call("preparing a container's snapshot")(status)),
        }
    }

    async fn create_leased(
        &self,
        image: &LocalImage,
        rootfs: &RootFs,
        options: &ContainerOptions,
        labels: HashMap<String, String>,
    ) -> Result<(), Error> {
        let id = &options.id;
        let spec = spec::build(&image.config, options, &rootfs.identity)?;
        let spec = serde_json::to_vec(&spec).map_err(|error| Error::BadSpec(error.to_string()))?;
        let container = api::Container {
            id: id.clone(),
            labels,
            image: image.name.clone(),
            runtime: Some(api::container::Runtime {
                name: RUNTIME.to_owned(),
                options: self.oci_runtime.as_ref().map(OciRuntime::shim_options),
            }),
            spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: spec }),
            snapshotter: SNAPSHOTTER.to_owned(),
            snapshot_key: rootfs.key.clone(),
            ..Default::default()
        };
        let create = self.request(api::CreateContainerRequest { container: Some(container.clone()) });
        match self.client().containers().create(create).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::AlreadyExists => self.update_record(container).await,
            Err(status) => Err(Error::call("creating a container")(status)),
        }
    }

    /// Brings the record up to date that an interrupted attempt or a shutdown has left. The numbers of devices, for
    /// example, may have changed with a reboot.
    async fn update_record(&self, container: api::Container) -> Result<(), Error> {
        let mut update = api::UpdateContainerRequest { container: Some(container), update_mask: None };
        update.update_mask.get_or_insert_default().paths = ["spec", "labels", "image"].map(str::to_owned).into();
        let updated = self.client().containers().update(self.request(update)).await;
        updated.map(drop).map_err(Error::call("updating a container"))
    }

    /// Returns the mounts of a container's files.
    pub(super) async fn mounts(&self, key: &str) -> Result<Vec<Mount>, Error> {
        let request = self.request(snap::MountsRequest { snapshotter: SNAPSHOTTER.to_owned(), key: key.to_owned() });
        let answer = self.client().snapshots().mounts(request).await;
        Ok(answer.map_err(Error::call("mounting a snapshot"))?.into_inner().mounts)
    }

    /// Creates a container's task, for which the runtime executes `create`, and returns its process id.
    ///
    /// # Errors
    ///
    /// If the runtime fails, for example because the image has no such program.
    pub async fn create_task(&self, id: &str, snapshot: &str, streams: &Streams, terminal: bool) -> Result<u32, Error> {
        let [stdin, stdout, stderr] = streams.paths();
        let create = self.unlimited_request(api::CreateTaskRequest {
            container_id: id.to_owned(),
            rootfs: self.mounts(snapshot).await?,
            stdin,
            stdout,
            stderr,
            terminal,
            ..Default::default()
        });
        let answer = self.client().tasks().create(create).await.map_err(Error::call("creating a task"))?;
        Ok(answer.into_inner().pid)
    }

    /// Starts a created task.
    ///
    /// # Errors
    ///
    /// When the runtime fails.
    pub async fn start_task(&self, id: &str) -> Result<(), Error> {
        let request = self.unlimited_request(api::StartRequest { container_id: id.to_owned(), ..Default::default() });
        self.client().tasks().start(request).await.map_err(Error::call("starting a task"))?;
        Ok(())
    }

    /// Sends a signal to a container's first process, or to `all` of them. Succeeds if it has exited.
    ///
    /// # Errors
    ///
    /// When containerd refuses.
    pub async fn kill_task(&self, id: &str, signal: u32, all: bool) -> Result<(), Error> {
        let request = self.request(api::KillRequest { container_id: id.to_owned(), signal, all, ..Default::default() });
        match self.client().tasks().kill(request).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(Error::call("signalling a task")(status)),
        }
    }

    /// Waits for a task's exit and returns its code and time.
    ///
    /// # Errors
    ///
    /// If there is no such task, or containerd stops responding.
    pub async fn wait_task(&self, id: &str) -> Result<(i32, Option<SystemTime>), Error> {
        let request = self.unlimited_request(api::WaitRequest { container_id: id.to_owned(), ..Default::default() });
        let answer = self.client().tasks().wait(request).await.map_err(Error::call("waiting for a task"))?.into_inner();
        let at = answer.exited_at.filter(|at| at.seconds > 0).and_then(|at| at.try_into().ok());
        Ok((answer.exit_status as i32, at))
    }

    /// Returns the state and process id of a container's task, or `None` if it has none.
    ///
    /// # Errors
    ///
    /// If containerd does not respond.
    pub async fn task(&self, id: &str) -> Result<Option<(TaskState, u32)>, Error> {
        let request = self.request(api::GetRequest { container_id: id.to_owned(), ..Default::default() });
        match self.client().tasks().get(request).await {
            Ok(answer) => Ok(answer.into_inner().process.map(|process| (state(&process), process.pid))),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(Error::call("looking at a task")(status)),
        }
    }

    /// Deletes a task that has exited. Succeeds if it does not exist.
    ///
    /// # Errors
    ///
    /// When it still runs.
    pub async fn delete_task(&self, id: &str) -> Result<(), Error> {
        let request = self.unlimited_request(api::DeleteTaskRequest { container_id: id.to_owned() });
        match self.client().tasks().delete(request).await {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(Error::call("deleting a task")(status)),
        }
    }

    /// Removes a container's record and its snapshot, unless that is kept for restarts. Succeeds if they do not exist.
    ///
    /// # Errors
    ///
    /// When its task has not been deleted.
    pub async fn remove_container(&self, id: &str) -> Result<(), Error> {
        let request = self.request(api::DeleteContainerRequest { id: id.to_owned() });
        match self.client().containers().delete(request).await {
            Ok(_) => {}
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(Error::call("removing a container")(status)),
        }
        self.remove_snapshot(id).await
    }

    /// Returns the names of the images from which containers were created.
    pub(super) async fn images_in_use(&self) -> Result<BTreeSet<String>, Error> {
        let request = self.request(api::ListContainersRequest::default());
        let mut client = self.client().containers().max_decoding_message_size(MAX_MESSAGE);
        let listed = client.list(request).await.map_err(Error::call("listing containers"))?.into_inner();
        Ok(listed.containers.into_iter().map(|container| container.image).collect())
    }

    /// Returns all containers of the namespace with their tasks.
    ///
    /// # Errors
    ///
    /// If containerd does not respond.
    pub async fn containers(&self) -> Result<Vec<FoundContainer>, Error> {
        let request = self.request(api::ListContainersRequest::default());
        let mut client = self.client().containers().max_decoding_message_size(MAX_MESSAGE);
        let listed = client.list(request).await.map_err(Error::call("listing containers"))?.into_inner();
        // Queried one by one, because a list omits tasks whose shim responds slowly.
        let asked = futures::stream::iter(listed.containers).map(async |container| {
            let task = match self.task(&container.id).await {
                // One task of unknown state must not prevent listing the others.
                Err(error) if !matches!(error, Error::Unavailable { .. }) => {
                    tracing::warn!(container = container.id, %error, "containerd does not know the state of a container");
                    Some((TaskState::Unknown, 0))
                }
                task => task?,
            };
            Ok(FoundContainer { id: container.id, labels: container.labels, task })
        });
        asked.buffer_unordered(MAX_CONCURRENT_QUERIES).try_collect().await
    }
}
