//! Prepares a container's files before it runs: its users, and the initial content of its new volumes.

mod copied_files;
mod refill;

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File, Metadata},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, fchown, lchown, symlink},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use containerd_client::types::Mount;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, ResolveFlags, Timespec, Timestamps, XattrFlags, lgetxattr,
    llistxattr, lsetxattr, mkdirat, mknodat, openat, openat2, renameat_with, utimensat,
};
use tokio::sync::OnceCell;
use warren_proto::v1;

use super::{
    Containerd, Error, LocalImage,
    keyed::KeyLock,
    layers::{self, inside},
    users,
};
pub use copied_files::CopiedFile;

/// A container's volume on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumePath {
    /// The directory.
    pub path: PathBuf,
    /// Whether the volume does not exist yet. It is created with the image's content at its mount point.
    pub is_new: bool,
}

/// The files of a container that is being created. A lease protects its snapshot from garbage collection until the
/// container's record does.
pub struct RootFs {
    leased: Containerd,
    /// Of its snapshot.
    pub(super) key: String,
    mounts: Vec<Mount>,
    /// Whether an earlier container has left the snapshot.
    is_reclaimed: bool,
    users: users::Users,
    /// The same users, for containers of this image that are created before this value is dropped.
    shared_users: Arc<KeyLock<OnceCell<users::Users>>>,
    pub(super) identity: users::Identity,
}

impl std::fmt::Debug for RootFs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootFs").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Drop for RootFs {
    fn drop(&mut self) {
        // Runs in the background.
        tokio::spawn(self.leased.clone().end_lease());
    }
}

impl RootFs {
    /// Creates the snapshot and resolves the container's user.
    pub(super) async fn new(
        containerd: &Containerd,
        image: &LocalImage,
        key: &str,
        spec: &v1::ContainerSpec,
    ) -> Result<Self, Error> {
        let leased = containerd.with_lease().await?;
        let mut made = Self {
            leased: leased.clone(),
            key: key.to_owned(),
            mounts: Vec::new(),
            is_reclaimed: false,
            users: users::Users::default(),
            shared_users: Arc::default(),
            identity: users::Identity::ROOT,
        };
        let parent = leased.unpack(image).await?;
        made.is_reclaimed = leased.reclaim_root(key, &parent).await?;
        // An earlier container may have added users.
        if !made.is_reclaimed {
            made.shared_users = leased.users().slot(&parent);
        }
        made.mounts = leased.prepare_snapshot(key, parent).await?;
        let of_image = image.config.user().as_deref().unwrap_or_default();
        let user = if spec.user.is_empty() { of_image } else { &spec.user };
        // Needed for root too: the runtime reads these files for every user.
        let read = || users::Users::mounted(made.mounts.clone());
        made.users = made.shared_users.shared.get_or_try_init(read).await?.clone();
        made.identity =
            if spec.docker_defaults { made.users.identity_in_docker(user)? } else { made.users.identity(user)? };
        made.users.add_groups(&mut made.identity, &spec.groups)?;
        Ok(made)
    }

    /// Returns the connection with the lease of the snapshot.
    pub(super) fn leased(&self) -> &Containerd {
        &self.leased
    }

    /// Returns the user and group ids of the container.
    #[must_use]
    pub fn user(&self) -> (u32, u32) {
        (self.identity.uid, self.identity.gid)
    }

    /// Returns the user and group ids that own the file of a secret or config: those of its mount, by default the
    /// container's.
    ///
    /// # Errors
    ///
    /// When the image has no such user or group.
    pub fn owner(&self, mount: &v1::SecretMount) -> Result<(u32, u32), Error> {
        let user = match mount.user.as_str() {
            "" if mount.uid != 0 => mount.uid.to_string(),
            named => named.to_owned(),
        };
        let owner = if user.is_empty() { self.identity.clone() } else { self.users.identity(&user)? };
        let gid = match mount.group.as_str() {
            "" if mount.gid != 0 => mount.gid,
            "" => owner.gid,
            group => self.users.identity(&format!("{}:{group}", owner.uid))?.gid,
        };
        Ok((owner.uid, gid))
    }

    /// Creates the container's new volumes. Each starts with the image's content at its first mount point, with the
    /// same owner and mode. If the image has nothing there, it is an empty directory that the container's user owns.
    /// With Docker's defaults, a volume that exists and is empty gets the image's content too.
    ///
    /// # Errors
    ///
    /// If a volume cannot be written. Its partial content is removed.
    pub async fn fill(&self, spec: &v1::ContainerSpec, volumes: &BTreeMap<String, VolumePath>) -> Result<(), Error> {
        // After a restart, the runtime's mount points would pass for directories of the image, and give volumes to root.
        let refills = spec.docker_defaults && !self.is_reclaimed;
        for (name, volume) in volumes.iter().filter(|(_, volume)| volume.is_new || refills) {
            // Other containers of the service may need the same volume.
            let slot = self.leased.filling().slot(&volume.path.to_string_lossy());
            let _turn = slot.turn.lock().await;
            let mounted = |mount: &&v1::Mount| mount.r#type() == v1::MountType::Volume && mount.source == *name;
            let target =
                spec.mounts.iter().filter(mounted).find(|mount| !mount.no_copy).map(|mount| mount.target.clone());
            let (mounts, path, owner) =
                (self.mounts.clone(), volume.path.clone(), (self.identity.uid, self.identity.gid));
            let is_new = volume.is_new;
            let work = move || match target {
                _ if is_new && !path.try_exists()? => fill(mounts, target.as_deref(), &path, owner),
                _ if !refills => Ok(()),
                Some(target) => refill::if_empty(mounts, target, &path),
                None => refill::hand_over(&path, owner),
            };
            tokio::task::spawn_blocking(work)
                .await
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
                .map_err(|error| Error::BadSpec(format!("volume {name:?} cannot be made: {error}")))?;
        }
        Ok(())
    }

    /// Writes files into the container's own. After a restart it has them already, and may have changed them.
    pub async fn copy_in(&self, files: Vec<CopiedFile>, is_restart: bool) -> Result<(), Error> {
        if files.is_empty() {
            return Ok(());
        }
        let mounts = self.mounts.clone();
        let replaces = !(is_restart && self.is_reclaimed);
        let write = move |root: &Path| files.iter().try_for_each(|file| file.write(root, replaces));
        let written = tokio::task::spawn_blocking(move || layers::edit(mounts, write)).await;
        written
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
            .map_err(|error| Error::BadSpec(format!("a config cannot be written: {error}")))
    }
}

/// Returns the temporary path at which a volume is created before it is renamed.
pub fn unfinished(volume: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".new-");
    name.push(volume.file_name().unwrap_or_default());
    volume.with_file_name(name)
}

/// Creates a volume atomically: it is renamed when it is complete, unless another container has created it first.
fn fill(mounts: Vec<Mount>, target: Option<&str>, volume: &Path, owner: (u32, u32)) -> io::Result<()> {
    let draft = unfinished(volume);
    let parent = volume.parent().unwrap_or(volume);
    fs::create_dir_all(parent)?;
    // Kept open, because the mounts may cover its path.
    let parent = File::open(parent)?;
    let name = |path: &Path| path.file_name().unwrap_or_default().to_owned();
    let (draft_name, final_name) = (name(&draft), name(volume));
    if let Err(error) = fs::remove_dir_all(&draft)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    mkdirat(&parent, &draft_name, Mode::from_raw_mode(0o755))?;
    let to = openat(&parent, &draft_name, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let path = target.unwrap_or("/").trim_start_matches('/').to_owned();
    let copied = inside(mounts, move |root| match directory_in(root, Path::new(&path))? {
        Some(from) => copy_directory(&held(&from), &held(&to), &mut HashMap::new()),
        None => lchown(held(&to), Some(owner.0), Some(owner.1)),
    });
    // Synced before it is renamed, so that a volume is complete even after a power failure.
    let synced = copied.and_then(|()| Ok(rustix::fs::syncfs(&parent)?));
    let made =
        synced.and_then(|()| match renameat_with(&parent, &draft_name, &parent, &final_name, RenameFlags::NOREPLACE) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::EXIST) => fs::remove_dir_all(&draft),
            Err(error) => Err(error.into()),
        });
    if made.is_err() {
        // The first error is returned.
        let _ = fs::remove_dir_all(&draft);
    }
    made
}

/// Opens a directory of a container's files, if there is one at this path. Links cannot lead out of `root`.
fn directory_in(root: &Path, path: &Path) -> io::Result<Option<OwnedFd>> {
    let root = open_directory(root)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    loop {
        match openat2(&root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS) {
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => return Ok(None),
            // Something was mounted or renamed on the node meanwhile.
            Err(rustix::io::Errno::AGAIN) => {}
            opened => return Ok(Some(opened?)),
        }
    }
}

fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    Ok(openat(CWD, path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Returns a path of an open directory that works even if its name is covered by a mount.
fn held(directory: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()))
}

/// Copies a directory's content and attributes. Neither directory may change in the meantime. Symbolic links are not
/// followed. `linked` contains files with several hard links, by device and inode.
fn copy_directory(from: &Path, to: &Path, linked: &mut HashMap<(u64, u64), PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let found = fs::symlink_metadata(&source)?;
        let kind = found.file_type();
        if kind.is_dir() {
            fs::create_dir(&target)?;
            copy_directory(&source, &target, linked)?;
            continue;
        }
        let key = (found.dev(), found.ino());
        if found.nlink() > 1
            && let Some(first) = linked.get(&key)
        {
            fs::hard_link(first, &target)?;
            continue;
        }
        if kind.is_symlink() {
            symlink(fs::read_link(&source)?, &target)?;
            lchown(&target, Some(found.uid()), Some(found.gid()))?;
        } else if kind.is_file() {
            let mut written = File::options().write(true).create_new(true).open(&target)?;
            io::copy(&mut File::open(&source)?, &mut written)?;
            fchown(&written, Some(found.uid()), Some(found.gid()))?;
            copy_attributes(&source, &target, &found)?;
        } else if !kind.is_fifo() {
            // A socket is useless without its server. A device would be created with the agent's privileges, for others
            // to open.
            continue;
        } else {
            mknodat(CWD, &target, FileType::Fifo, Mode::from_raw_mode(found.mode() & 0o7777), 0)?;
            lchown(&target, Some(found.uid()), Some(found.gid()))?;
            copy_attributes(&source, &target, &found)?;
        }
        if found.nlink() > 1 {
            let _ = linked.insert(key, target);
        }
    }
    let found = fs::symlink_metadata(from)?;
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    copy_attributes(from, to, &found)
}

/// Copies mode, extended attributes and times. The owner must be set first, because changing it clears some mode bits.
fn copy_attributes(from: &Path, to: &Path, found: &Metadata) -> io::Result<()> {
    fs::set_permissions(to, fs::Permissions::from_mode(found.mode() & 0o7777))?;
    let mut names = vec![0_u8; 64 << 10];
    let length = match llistxattr(from, &mut names[..]) {
        Ok(length) => length,
        Err(rustix::io::Errno::NOTSUP) => 0,
        Err(error) => return Err(error.into()),
    };
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        // These are the snapshotter's own, about its layers.
        if name.starts_with(b"trusted.overlay.") {
            continue;
        }
        let name = std::ffi::CString::new(name)?;
        let mut value = vec![0_u8; 64 << 10];
        let length = lgetxattr(from, &name, &mut value[..])?;
        match lsetxattr(to, &name, &value[..length], XattrFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let time = |seconds: i64, nanos: i64| Timespec { tv_sec: seconds, tv_nsec: nanos };
    let times = Timestamps {
        last_access: time(found.atime(), found.atime_nsec()),
        last_modification: time(found.mtime(), found.mtime_nsec()),
    };
    Ok(utimensat(CWD, to, &times, AtFlags::empty())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_copied_with_links_modes_and_times() {
        let place = tempfile::tempdir().expect("a directory");
        let (from, to) = (place.path().join("from"), place.path().join("to"));
        fs::create_dir_all(from.join("sub")).expect("made");
        fs::create_dir(&to).expect("made");
        fs::write(from.join("sub/file"), "content").expect("written");
        fs::hard_link(from.join("sub/file"), from.join("again")).expect("linked");
        symlink("/nowhere", from.join("link")).expect("linked");
        fs::set_permissions(from.join("sub"), fs::Permissions::from_mode(0o2750)).expect("changed");
        fs::set_permissions(&from, fs::Permissions::from_mode(0o711)).expect("changed");
        copy_directory(&from, &to, &mut HashMap::new()).expect("copied");
        let at = |path: &str| fs::symlink_metadata(to.join(path)).expect("there");
        assert_eq!(fs::read_to_string(to.join("sub/file")).ok().as_deref(), Some("content"));
        assert_eq!((at("").mode() & 0o7777, at("sub").mode() & 0o7777), (0o711, 0o2750));
        assert_eq!(at("again").ino(), at("sub/file").ino());
        assert_eq!(fs::read_link(to.join("link")).ok().as_deref(), Some(Path::new("/nowhere")));
        assert_eq!(at("sub/file").mtime(), fs::metadata(from.join("sub/file")).expect("there").mtime());
    }
}
