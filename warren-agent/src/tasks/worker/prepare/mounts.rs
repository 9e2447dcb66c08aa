//! Provides what a container mounts, apart from volumes and secrets: project files, and new directories of the node.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Path, PathBuf},
    pin::pin,
};

use tokio::{task::block_in_place, time::timeout};
use warren_proto::v1;

use super::{Ending, PULL_PROGRESS_INTERVAL, Worker};
use crate::{
    files::{self, CopyKey, CopyRequest},
    runtime::VolumePath,
    volumes::create_bind_source,
};

fn about(mount: &v1::Mount, error: impl Display) -> String {
    format!("mount {}: {error}", mount.target)
}

impl Worker {
    /// Fetches the project files that the node lacks.
    pub(super) async fn fetch_files(&self, spec: &v1::ContainerSpec) -> Result<(), Ending> {
        for mount in files::mounts(spec) {
            let message = format!("fetching {} from the managers", mount.source);
            let fetched = self.report_if_slow(message, self.shared.files.fetch(&mount.digest)).await;
            fetched.map_err(|error| Ending::Failed(about(mount, error)))?;
        }
        Ok(())
    }

    /// Waits for the end of unassigned containers that write where this one will.
    pub(super) async fn wait_for_writers(&self) {
        let message = "waits for an earlier container to end, which writes to the same files".to_owned();
        self.report_if_slow(message, self.shared.writers.turn_of(&self.id)).await;
        self.report_if_slow("waits for a backup".to_owned(), self.shared.board.released(self.service())).await;
    }

    /// Only slow work is reported, because each report is an entry of the managers' Raft log.
    async fn report_if_slow<T>(&self, message: String, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(done) = timeout(PULL_PROGRESS_INTERVAL, &mut work).await {
            return done;
        }
        tracing::info!(container = self.id, "{message}");
        self.explain(message);
        work.await
    }

    /// Makes the container's copies of its project files, and returns them by their path in the container.
    pub(super) async fn copy_files(
        &self,
        assignment: &v1::Assignment,
        spec: &v1::ContainerSpec,
        owner: (u32, u32),
    ) -> Result<BTreeMap<String, PathBuf>, Ending> {
        let mut copies = BTreeMap::new();
        for mount in files::mounts(spec) {
            let copy = if mount.read_only {
                self.shared.files.copy(&self.id, &mount.digest, owner).await
            } else {
                // Each run of a job has another slot.
                let slot = if assignment.at_most_once() { 0 } else { assignment.slot };
                let request = CopyRequest {
                    container: self.id.clone(),
                    key: CopyKey { service: assignment.service_name.clone(), slot, source: mount.source.clone() },
                    target: mount.target.clone(),
                    inherited: assignment.inherited_copies.get(&mount.target).cloned(),
                    digest: mount.digest.clone(),
                    owner,
                    mount_points: files::mount_points_in(mount, spec),
                };
                self.shared.files.writable_copy(request).await
            };
            copies.insert(mount.target.clone(), copy.map_err(|error| Ending::Failed(about(mount, error)))?);
        }
        Ok(copies)
    }

    /// Gives the volumes that take the place of written copies their files.
    pub(super) fn inherit_copies(
        &self,
        assignment: &v1::Assignment,
        volumes: &BTreeMap<String, VolumePath>,
    ) -> Result<(), Ending> {
        let mounts = assignment.spec.iter().flat_map(|spec| &spec.mounts);
        for mount in mounts.filter(|mount| mount.r#type() == v1::MountType::Volume) {
            if let Some((id, volume)) = assignment.inherited_copies.get(&mount.target).zip(volumes.get(&mount.source)) {
                let filled = block_in_place(|| self.shared.files.kept.fill_volume(id, &volume.path));
                filled.map_err(|error| Ending::Failed(about(mount, error)))?;
            }
        }
        Ok(())
    }

    /// Creates the missing directories of bind mounts that ask for it.
    pub(super) fn create_bind_sources(&self, spec: &v1::ContainerSpec) -> Result<(), Ending> {
        for mount in spec.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Bind && mount.create_source) {
            let created = block_in_place(|| create_bind_source(Path::new(&mount.source), &self.shared.node.policy));
            created.map_err(|why| Ending::Rejected(about(mount, why)))?;
        }
        Ok(())
    }
}
