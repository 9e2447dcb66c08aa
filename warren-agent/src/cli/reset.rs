//! `warren-agent reset`: removes what an agent has set up on its machine.

use std::{fs, io, path::Path, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::join_all;
use warren_registry::Registries;

use super::AgentArguments;
use crate::{
    agent::{self, Options},
    cgroup, disk, ingress, membership, network, node,
    probes::{self, Maps},
    runtime::{self, Containerd, FoundContainer, Images, SIGKILL, kill_shim},
    tasks::StopOptions,
    volumes,
};

/// How long containers may take to end after SIGKILL, and the runtime to delete them.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Removes containers, ingress, network, eBPF programs, secrets and cgroups, and with `delete_data` also images, logs
/// and volumes. Continues after a failure, so that as little as possible is left.
pub(super) async fn run(arguments: &AgentArguments, delete_data: bool) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), agent::Error::NotRoot);
    let options = arguments.options();
    let directory = &options.data_dir;
    let id = membership::known_id(directory);
    // Another program's directory must not be deleted.
    let is_empty = fs::read_dir(directory).map_or(true, |mut entries| entries.next().is_none());
    ensure!(id.is_some() || is_empty, "{} is not the data directory of an agent", directory.display());
    let _lock = match &id {
        Some(_) => Some(node::lock(directory).await.context("stop the agent first")?),
        None => None,
    };
    let outcomes = [
        ("containers", containers(&options, id.is_some(), delete_data).await),
        ("ingress", ingress::remove(&options.ingress.directory).await.map_err(Into::into)),
        ("mounts of volumes", volumes::unmount_all(&directory.join("volumes")).map_err(Into::into)),
        ("network", network::remove(&options.network, id.as_deref()).await.map_err(Into::into)),
        ("eBPF programs", Maps::remove(&arguments.node.probes.bpf_pin_dir).map_err(Into::into)),
        ("secrets", secrets(&options.secrets_dir).map_err(Into::into)),
        ("cgroups", cgroups(&options).map_err(Into::into)),
    ];
    let mut is_clean = true;
    for (part, outcome) in outcomes {
        is_clean &= report(part, outcome);
    }
    if delete_data {
        // A container that still runs may use a volume.
        ensure!(
            is_clean,
            "{} was not deleted, because a step above failed: run the command again, or restart the machine first",
            directory.display()
        );
        is_clean = report("data", data(directory));
    }
    ensure!(is_clean, "not everything was removed (see above): run the command again, or restart the machine first");
    Ok(())
}

fn report(part: &str, outcome: anyhow::Result<()>) -> bool {
    match &outcome {
        Ok(()) => println!("removed {part}"),
        Err(error) => eprintln!("error: {part}: {}", probes::describe(error.as_ref())),
    }
    outcome.is_ok()
}

/// Stops and removes all containers of the agent's namespace in containerd, and with `images` its images.
async fn containers(options: &Options, has_run: bool, images: bool) -> anyhow::Result<()> {
    if !has_run && !options.containerd_socket.exists() {
        return Ok(());
    }
    let containerd = runtime::connect(&options.containerd_socket, &options.containerd_namespace).await?;
    let found = containerd.containers().await?;
    let removed = join_all(found.iter().map(|found| removed(&containerd, found))).await;
    removed.into_iter().collect::<anyhow::Result<()>>()?;
    containerd.remove_roots(|_| false).await?;
    if images {
        let images = Images::new(containerd, Registries::new(options.registries.clone())?);
        for (name, _) in images.all().await? {
            images.remove(&name).await?;
        }
    }
    Ok(())
}

async fn removed(containerd: &Containerd, container: &FoundContainer) -> anyhow::Result<()> {
    let id = &container.id;
    if container.task.is_some() {
        let stop = StopOptions::from_labels(&container.labels);
        for (signal, time_limit) in [(stop.signal, stop.timeout), (SIGKILL, MAX_WAIT)] {
            containerd.kill_task(id, signal, signal == SIGKILL).await?;
            if tokio::time::timeout(time_limit, containerd.wait_task(id)).await.is_ok() {
                break;
            }
        }
        // Not cancelled by the first timeout: containerd would leave the deletion unfinished.
        let mut deletion = std::pin::pin!(containerd.delete_task(id));
        match tokio::time::timeout(MAX_WAIT, &mut deletion).await {
            Ok(deleted) => deleted?,
            Err(_) => {
                kill_shim(id);
                let deleted = tokio::time::timeout(MAX_WAIT, deletion).await;
                deleted.map_err(|_| anyhow!("the container runtime does not delete {id}"))??;
            }
        }
    }
    Ok(containerd.remove_container(id).await?)
}

fn secrets(directory: &Path) -> io::Result<()> {
    disk::unmounted(directory)?;
    disk::removed(fs::remove_dir(directory))
}

fn cgroups(options: &Options) -> io::Result<()> {
    cgroup::remove(&options.node.cgroup_parent)?;
    cgroup::remove(&options.logs.cgroup)
}

/// Deletes the data directory. Fails if a file system is mounted in it.
fn data(directory: &Path) -> anyhow::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    // It may be a link to another disk, or the mount point of one.
    let real = directory.canonicalize()?;
    if let Some(mount) = disk::mounted_in(&real)? {
        bail!("something is mounted on {}: unmount it first", mount.display());
    }
    for entry in fs::read_dir(&real)? {
        let entry = entry?;
        let removed =
            if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) };
        removed.with_context(|| format!("deleting {}", entry.path().display()))?;
    }
    // Fails for a link and for a mount point, which are empty now.
    let _ = fs::remove_dir(directory);
    Ok(())
}
