//! Volumes on this node. A driver provides a volume as a path that can be mounted into containers. File systems are
//! unmounted when no container uses them any more. Directories are removed when the manager reports that the volume was
//! deleted.

mod bind_sources;
mod inventory;
mod sizes;
mod staging;
mod transfer;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::CString,
    fs, io,
    net::{IpAddr, ToSocketAddrs as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use parking_lot::{Mutex, MutexGuard};
use rustix::mount::{MountFlags, mount};
use warren_proto::v1;
use warren_spec::{Policy, Stack};
use warren_telemetry::{Meters, Operations};

use crate::{
    disk,
    runtime::{self, VolumePath, unfinished},
};
pub(crate) use bind_sources::{create_bind_source, create_directories, permitted, resolved};
pub(crate) use staging::{PREFIX as STAGING_PREFIX, Staging, delete_abandoned};
pub(crate) use transfer::{TransferPipe, VolumeReservation, inspect, serve};

/// Why a volume cannot be provided.
#[derive(Debug, thiserror::Error)]
#[error("volume {name:?}: {why}")]
pub struct Error {
    name: String,
    why: String,
}

/// Provides volumes as paths on the node.
trait Driver: Send + Sync {
    /// Makes the volume available if it is not, and returns its path. The directory may still have to be created; see
    /// [`VolumePath::is_new`].
    fn mount(&self, volume: &v1::Volume) -> io::Result<VolumePath>;
    /// Unmounts a volume that no container uses any more. Returns whether it was mounted.
    fn unmount(&self, id: &str) -> io::Result<bool>;
    /// Removes what is left of a deleted volume.
    fn remove(&self, id: &str) -> io::Result<()>;
}

/// Driver for volumes that the agent keeps as directories.
struct Directories {
    directory: PathBuf,
}

impl Driver for Directories {
    fn mount(&self, volume: &v1::Volume) -> io::Result<VolumePath> {
        let path = self.directory.join(&volume.id);
        fs::create_dir_all(&self.directory)?;
        let is_new = !path.try_exists()?;
        if is_new && let Some(node) = staging::moved_to(&path) {
            let stack: Stack = volume.stack.parse().unwrap_or_default();
            let command = format!("warren volume move {} {node}", stack.qualify(&volume.name));
            return Err(io::Error::other(format!("its data was moved to node {node}: run `{command}`")));
        }
        Ok(VolumePath { path, is_new })
    }

    fn unmount(&self, _: &str) -> io::Result<bool> {
        Ok(false)
    }

    fn remove(&self, id: &str) -> io::Result<()> {
        let path = self.directory.join(id);
        disk::removed(fs::remove_file(staging::tombstone(&path)))?;
        [unfinished(&path), path].into_iter().try_for_each(|path| disk::removed(fs::remove_dir_all(path)))
    }
}

/// Driver for existing directories of the node.
struct Binds {
    policy: Policy,
}

impl Driver for Binds {
    fn mount(&self, volume: &v1::Volume) -> io::Result<VolumePath> {
        let device = volume.driver_options.get("device").map(PathBuf::from).unwrap_or_default();
        let path = runtime::host_path(&device, &self.policy).map_err(io::Error::other)?;
        Ok(VolumePath { path, is_new: false })
    }

    fn unmount(&self, _: &str) -> io::Result<bool> {
        Ok(false)
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

/// Directory of [`Mounts`], below the volumes' directory.
const MOUNTS: &str = "mounts";

/// Driver for file systems that the kernel mounts, such as tmpfs and NFS.
struct Mounts {
    directory: PathBuf,
}

/// Mount options that are flags of mount(2); all others are passed to the file system.
const FLAGS: [(&str, MountFlags); 7] = [
    ("ro", MountFlags::RDONLY),
    ("nodev", MountFlags::NODEV),
    ("nosuid", MountFlags::NOSUID),
    ("noexec", MountFlags::NOEXEC),
    ("noatime", MountFlags::NOATIME),
    ("nodiratime", MountFlags::NODIRATIME),
    ("relatime", MountFlags::RELATIME),
];

/// Splits the volume option `o` into flags and file system options.
fn parse(options: &str) -> (MountFlags, Vec<String>) {
    let mut flags = MountFlags::empty();
    let mut data = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty() && *option != "rw") {
        match FLAGS.iter().find(|(name, _)| *name == option) {
            Some((_, flag)) => flags |= *flag,
            None => data.push(option.to_owned()),
        }
    }
    (flags, data)
}

/// Resolves hostnames in `addr` options: the kernel's NFS client accepts only IP addresses, and mount.nfs(8), which
/// would resolve them, is not used.
fn resolve(data: &mut [String]) -> io::Result<()> {
    for option in data {
        if let Some(host) = option.strip_prefix("addr=")
            && host.parse::<IpAddr>().is_err()
        {
            let found = (host, 2049).to_socket_addrs()?.next();
            let found = found.ok_or_else(|| io::Error::other(format!("{host} has no address")))?;
            *option = format!("addr={}", found.ip());
        }
    }
    Ok(())
}

impl Mounts {
    fn path(&self, id: &str) -> PathBuf {
        self.directory.join(id)
    }
}

impl Driver for Mounts {
    fn mount(&self, volume: &v1::Volume) -> io::Result<VolumePath> {
        let path = self.path(&volume.id);
        fs::create_dir_all(&path)?;
        if is_mount_point(&path)? {
            return Ok(VolumePath { path, is_new: false });
        }
        let option = |name: &str| volume.driver_options.get(name).map(String::as_str).unwrap_or_default();
        let (flags, mut data) = parse(option("o"));
        let kind = option("type");
        if kind.starts_with("nfs") {
            resolve(&mut data)?;
        }
        let device = if option("device").is_empty() { kind } else { option("device") };
        let data = CString::new(data.join(","))?;
        // Device files and set-user-ID bits in these files must have no effect on this node: others may have written
        // them.
        let flags = flags | MountFlags::NODEV | MountFlags::NOSUID;
        mount(device, &path, kind, flags, data.as_c_str())?;
        Ok(VolumePath { path, is_new: false })
    }

    fn unmount(&self, id: &str) -> io::Result<bool> {
        let path = self.path(id);
        let was_mounted = disk::unmounted(&path)?;
        disk::removed(fs::remove_dir(path))?;
        Ok(was_mounted)
    }

    fn remove(&self, id: &str) -> io::Result<()> {
        self.unmount(id).map(drop)
    }
}

/// Whether something is mounted on a directory: it is then on another device than its parent.
pub(crate) fn is_mount_point(directory: &Path) -> io::Result<bool> {
    Ok(fs::metadata(directory)?.dev() != fs::metadata(directory.join(".."))?.dev())
}

/// Unmounts all volumes below `directory`, so that deleting it does not delete files of file servers.
///
/// # Errors
///
/// When one cannot be unmounted.
pub(crate) fn unmount_all(directory: &Path) -> io::Result<()> {
    let mounts = Mounts { directory: directory.join(MOUNTS) };
    let mut here = fs::read_dir(&mounts.directory).into_iter().flatten().flatten();
    here.try_for_each(|entry| mounts.unmount(&entry.file_name().to_string_lossy()).map(drop))
}

#[derive(Debug, Default)]
struct VolumeRecords {
    /// Containers that use each volume, by the volume's id.
    users: BTreeMap<String, BTreeSet<String>>,
    /// Volumes that are being transferred, by id.
    reserved: BTreeMap<String, Reserved>,
}

#[derive(Debug)]
struct Reserved {
    excludes_containers: bool,
    /// Whether the volume is to be removed when the transfer ends.
    is_deleted: bool,
}

impl VolumeRecords {
    fn add_user(&mut self, container: &str, volumes: &[v1::Volume]) {
        for volume in volumes {
            self.users.entry(volume.id.clone()).or_default().insert(container.to_owned());
        }
    }
}

/// The node's volumes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Volumes {
    directory: PathBuf,
    known: Arc<Mutex<VolumeRecords>>,
    /// A lock per volume, held while it is mounted, unmounted or removed. A file server that hangs blocks only its own
    /// volumes.
    turns: Arc<Mutex<BTreeMap<String, Arc<Mutex<()>>>>>,
    size_cache: Arc<sizes::SizeCache>,
    pub(crate) policy: Policy,
    metrics: Operations,
}

impl Volumes {
    /// Keeps volumes below `directory`. `policy` determines which of the node's own directories may be volumes.
    #[must_use]
    pub fn new(directory: PathBuf, policy: Policy, meters: &Meters) -> Self {
        let total = meters.counter("warren_volume_operations_total");
        let duration = meters.exponential_histogram("warren_volume_operation_duration_seconds");
        let operations = ["mount", "unmount", "remove", "backup", "restore", "move_out", "move_in", "discard"];
        let metrics = Operations::new(total, duration, "operation", &operations);
        let volumes = Self {
            directory,
            known: Arc::default(),
            turns: Arc::default(),
            size_cache: Arc::default(),
            policy,
            metrics,
        };
        staging::delete_abandoned(&volumes.directories().directory);
        volumes
    }

    fn known(&self) -> MutexGuard<'_, VolumeRecords> {
        self.known.lock()
    }

    /// Runs `work` with the volume's lock held.
    fn locked<T>(&self, id: &str, work: impl FnOnce() -> T) -> T {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        let turn = Arc::clone(turns.entry(id.to_owned()).or_default());
        drop(turns);
        let _held = turn.lock();
        work()
    }

    fn driver(&self, volume: &v1::Volume) -> Box<dyn Driver> {
        match volume.driver_options.get("type").map(String::as_str).unwrap_or_default() {
            "" => Box::new(self.directories()),
            "bind" => Box::new(Binds { policy: self.policy.clone() }),
            _ => Box::new(self.mounts()),
        }
    }

    fn directories(&self) -> Directories {
        Directories { directory: self.directory.join("data") }
    }

    fn mounts(&self) -> Mounts {
        Mounts { directory: self.directory.join(MOUNTS) }
    }

    fn counted<T>(&self, operation: &'static str, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let began = Instant::now();
        let result = run();
        self.metrics.record(operation, result.is_ok(), began.elapsed());
        result
    }

    /// Records that a container uses these volumes.
    pub(crate) fn keep(&self, container: &str, volumes: &[v1::Volume]) {
        self.known().add_user(container, volumes);
        // An agent of an earlier version may have mounted them.
        self.store_names(volumes);
    }

    /// Records that a container uses these volumes, unless another one still uses an exclusive one of them, or one is
    /// being restored or moved: then returns that volume's name.
    pub(crate) fn claim<'a>(&self, container: &str, volumes: &'a [v1::Volume]) -> Option<&'a str> {
        let mut known = self.known();
        let is_held = |volume: &&v1::Volume| {
            let users = known.users.get(&volume.id);
            (volume.exclusive && users.is_some_and(|users| users.iter().any(|user| user != container)))
                || known.reserved.get(&volume.id).is_some_and(|reserved| reserved.excludes_containers)
        };
        if let Some(held) = volumes.iter().find(is_held) {
            return Some(&held.name);
        }
        known.add_user(container, volumes);
        None
    }

    /// Makes a container's volumes available, after [`Self::claim`], and returns their paths by name. Blocks while a file
    /// server does not respond.
    pub(crate) fn mount(&self, volumes: &[v1::Volume]) -> Result<BTreeMap<String, VolumePath>, Error> {
        self.store_names(volumes);
        let mut paths = BTreeMap::new();
        for volume in volumes {
            let mounted = self.locked(&volume.id, || self.counted("mount", || self.driver(volume).mount(volume)));
            let path = mounted.map_err(|error| Error { name: volume.name.clone(), why: error.to_string() })?;
            paths.insert(volume.name.clone(), path);
        }
        Ok(paths)
    }

    /// Releases the volumes of a container that is gone, and unmounts those that no other container uses. Blocks while
    /// a file server does not respond.
    pub(crate) fn release(&self, container: &str) {
        let unused: Vec<String> = {
            let mut known = self.known();
            let mut unused = Vec::new();
            known.users.retain(|volume, users| {
                if users.remove(container) && users.is_empty() {
                    unused.push(volume.clone());
                }
                !users.is_empty()
            });
            unused
        };
        for volume in &unused {
            let unmounted = self.locked(volume, || {
                // Another container may use it by now. Unmounting a plain directory does nothing, and is not counted as
                // an operation.
                if self.known().users.contains_key(volume) {
                    return Ok(false);
                }
                let began = Instant::now();
                let unmounted = self.mounts().unmount(volume);
                if !matches!(unmounted, Ok(false)) {
                    self.metrics.record("unmount", unmounted.is_ok(), began.elapsed());
                }
                unmounted
            });
            if let Err(error) = unmounted {
                tracing::warn!(volume, %error, "a volume could not be unmounted");
            }
        }
    }

    /// Removes the data of these deleted volumes, except for those that containers or transfers still use.
    pub(crate) fn remove(&self, ids: &BTreeSet<String>) {
        for id in ids {
            let path = self.directories().directory.join(id);
            let removed = self.locked(id, || {
                if let Some(reserved) = self.known().reserved.get_mut(id) {
                    reserved.is_deleted = true;
                    return Ok(());
                }
                let here = path.exists() || unfinished(&path).exists() || staging::moved_to(&path).is_some();
                if !here || self.known().users.contains_key(id) {
                    return Ok(());
                }
                tracing::info!(volume = id, "removing a volume that was deleted");
                self.counted("remove", || {
                    self.mounts().remove(id)?;
                    self.directories().remove(id)?;
                    self.forget_name(id)
                })
            });
            if let Err(error) = removed {
                tracing::warn!(volume = id, %error, "a volume could not be removed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_options_are_split_into_flags_and_data() {
        let (flags, data) = parse("addr=192.0.2.1,ro,rw,nosuid,vers=4.2");
        assert_eq!(flags, MountFlags::RDONLY | MountFlags::NOSUID);
        assert_eq!(data, ["addr=192.0.2.1", "vers=4.2"]);
    }

    #[test]
    fn a_volumes_directory_is_deleted_with_the_volume() {
        let directory = tempfile::tempdir().expect("a directory");
        let meters = Meters::new(&warren_telemetry::Identity { service: "test", instance: String::new() }, &[]);
        let volumes = Volumes::new(directory.path().to_owned(), Policy::everything(), &meters);
        let volume = v1::Volume { id: "v1".to_owned(), name: "data".to_owned(), ..Default::default() };
        let VolumePath { path, is_new } =
            volumes.mount(std::slice::from_ref(&volume)).expect("mounted")["data"].clone();
        assert!(is_new, "whoever has the image makes it");
        fs::create_dir(&path).expect("made");
        assert!(!volumes.mount(std::slice::from_ref(&volume)).expect("mounted")["data"].is_new);
        fs::write(path.join("file"), "kept").expect("writable");
        let exclusive = [v1::Volume { exclusive: true, ..volume.clone() }];
        assert_eq!((volumes.claim("c1", &exclusive), volumes.claim("c2", &exclusive)), (None, Some("data")));
        assert_eq!(volumes.claim("c2", std::slice::from_ref(&volume)), None, "several containers may use it");
        volumes.release("c2");
        let deleted = BTreeSet::from(["v1".to_owned()]);
        volumes.remove(&deleted);
        assert!(path.exists(), "a container uses it");
        volumes.release("c1");
        volumes.remove(&BTreeSet::from(["another".to_owned()]));
        assert!(path.join("file").exists(), "nobody has said that it was deleted");
        volumes.remove(&deleted);
        assert!(!path.exists());
    }
}
