//! Secrets and configs of this node's containers, in memory and as files on a tmpfs that only root can access. Values
//! are never logged, and are written to disk only encrypted.
//!
//! Values for environment variables are in a file too. The container starts with a helper program that reads this file
//! and then executes the container's command with the variables. They are therefore not in the container's spec, which
//! containerd keeps on disk.

mod sealed;

use std::{
    collections::BTreeMap,
    fmt, fs,
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use rustix::mount::{MountFlags, mount};
use warren_proto::v1::{self, OnUpdate, SecretKind, SecretValue};
use warren_spec::Stack;

use crate::{runtime, volumes::is_mount_point};
use sealed::Sealed;

/// Default directories of secrets and configs in a container.
const SECRETS: &str = "/run/secrets";
const CONFIGS: &str = "/run/configs";

/// Why a container cannot get a secret or config. Never contains a value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No manager has sent it to this node.
    #[error("{kind} {name:?} has not been delivered to this node")]
    Missing {
        /// Secret or config.
        kind: &'static str,
        /// Its name.
        name: String,
    },
    /// Its owner does not exist in the image.
    #[error("{kind} {name:?}: {why}")]
    Owner {
        /// Secret or config.
        kind: &'static str,
        /// Its name.
        name: String,
        /// What is wrong with the owner.
        why: String,
    },
    /// Its value cannot be an environment variable.
    #[error("{kind} {name:?} cannot be an environment variable: {why}")]
    NoVariable {
        /// Secret or config.
        kind: &'static str,
        /// Its name.
        name: String,
        /// The reason.
        why: &'static str,
    },
    /// A file operation failed.
    #[error("{action}: {source}")]
    Io {
        /// What was tried.
        action: String,
        /// Why it failed.
        source: io::Error,
    },
}

fn io(action: String) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { action, source }
}

/// The helper program that sets environment variables and executes a command; see `helper/env.rs`.
static HELPER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/env"));
/// Name of the file with a container's environment variables.
const ENV: &str = "env";

/// Writes the helper program to `path`, from where containers get it. Running containers keep the file that they
/// started with.
pub(crate) fn install_helper(path: &Path) -> io::Result<()> {
    if fs::read(path).is_ok_and(|there| there == HELPER) {
        return Ok(());
    }
    let new = path.with_extension("new");
    fs::write(&new, HELPER)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    fs::rename(&new, path)
}

fn kind_name(kind: SecretKind) -> &'static str {
    if kind == SecretKind::Config { "config" } else { "secret" }
}

fn mode(kind: SecretKind, mount: &v1::SecretMount) -> u32 {
    let usual = if kind == SecretKind::Config { 0o444 } else { 0o400 };
    if mount.mode == 0 { usual } else { mount.mode }
}

fn no_owner(kind: SecretKind, mount: &v1::SecretMount, error: &runtime::Error) -> Error {
    Error::Owner { kind: kind_name(kind), name: mount.source.clone(), why: error.to_string() }
}

/// The node's secrets and configs. Cheap to clone; its `Debug` output has no values.
#[derive(Clone)]
pub struct Secrets {
    directory: PathBuf,
    values: Arc<Mutex<BTreeMap<(bool, String), SecretValue>>>,
    /// Encrypted copy on disk, for a reboot while no manager is reachable; `None` if disabled.
    sealed: Option<Arc<Sealed>>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// Returns the key of a value: whether it is a config, and its qualified name.
fn key_of(value: &SecretValue) -> (bool, String) {
    (value.kind() == SecretKind::Config, value.name.clone())
}

/// Opens the encrypted copy on disk and reads its values.
fn cached(data_dir: &Path) -> (Option<Arc<Sealed>>, Vec<SecretValue>) {
    let opened = Sealed::open(data_dir).map(|sealed| (sealed.load(), Arc::new(sealed)));
    match opened {
        Ok((Ok(known), sealed)) => (Some(sealed), known),
        Ok((Err(error), sealed)) => {
            tracing::warn!(%error, "could not read cached secrets; managers send them again");
            (Some(sealed), Vec::new())
        }
        Err(error) => {
            tracing::warn!(%error, "secrets are not cached");
            (None, Vec::new())
        }
    }
}

/// A directory or file on the node, and its path in the container.
pub(crate) type SecretBind = (PathBuf, String);

/// Where a container's file is on the node, and what is mounted for it: the file itself, or the directory that it is
/// in.
struct SecretFile {
    file: PathBuf,
    mounted: SecretBind,
}

impl Secrets {
    /// Keeps files in `directory`, where a tmpfs is mounted unless it is one already. Removes those of containers for
    /// which `keep` returns false. With `is_cached`, the values are also kept encrypted in `data_dir`.
    ///
    /// # Errors
    ///
    /// When the tmpfs cannot be mounted.
    pub fn start(
        directory: &Path,
        (data_dir, is_cached): (&Path, bool),
        keep: impl Fn(&str) -> bool,
    ) -> Result<Self, Error> {
        let action = || format!("making {} a tmpfs", directory.display());
        fs::create_dir_all(directory).map_err(io(action()))?;
        // Another file system that is mounted there may be on disk. The number is TMPFS_MAGIC of linux/magic.h.
        let is_in_memory = rustix::fs::statfs(directory).is_ok_and(|found| found.f_type == 0x0102_1994);
        if !is_in_memory || !is_mount_point(directory).map_err(io(action()))? {
            let flags = MountFlags::NODEV | MountFlags::NOEXEC | MountFlags::NOSUID;
            // Never swapped out, if the kernel supports that (since 6.4).
            let mounted = [c"mode=0700,noswap", c"mode=0700"]
                .into_iter()
                .map(|options| mount("warren-secrets", directory, "tmpfs", flags, options))
                .find(|mounted| !matches!(mounted, Err(rustix::io::Errno::INVAL)));
            mounted.unwrap_or(Err(rustix::io::Errno::INVAL)).map_err(|error| io(action())(error.into()))?;
        }
        let (sealed, known) = if is_cached {
            cached(data_dir)
        } else {
            Sealed::remove(data_dir);
            (None, Vec::new())
        };
        let values = known.into_iter().map(|value| (key_of(&value), value)).collect();
        let secrets = Self { directory: directory.to_owned(), values: Arc::new(Mutex::new(values)), sealed };
        for entry in fs::read_dir(directory).map_err(io(action()))?.flatten() {
            if entry.file_name().to_str().is_some_and(|name| !keep(name)) {
                secrets.remove(&entry.file_name().to_string_lossy());
            }
        }
        Ok(secrets)
    }

    fn values(&self) -> MutexGuard<'_, BTreeMap<(bool, String), SecretValue>> {
        self.values.lock()
    }

    /// Applies an update from a manager. A `complete` one replaces all values. Returns the secrets and configs that are
    /// new or have changed.
    pub(crate) fn update(
        &self,
        complete: bool,
        changed: Vec<SecretValue>,
        removed: &[String],
    ) -> Vec<(SecretKind, String)> {
        let mut values = self.values();
        let before = values.len();
        let listed = |id: &String| changed.iter().any(|value| value.id == *id);
        values.retain(|_, value| !removed.contains(&value.id) && (!complete || listed(&value.id)));
        let mut updated = Vec::new();
        let has_removed = values.len() != before;
        for value in changed {
            let (kind, key) = (value.kind(), key_of(&value));
            let (id, sequence, name) = (value.id.clone(), value.sequence, value.name.clone());
            let before = values.insert(key, value);
            if before.is_none_or(|before| (before.id, before.sequence) != (id, sequence)) {
                updated.push((kind, name));
            }
        }
        drop(values);
        let is_missing = || complete && self.sealed.as_ref().is_some_and(|sealed| sealed.is_cleared());
        if has_removed || !updated.is_empty() || is_missing() {
            self.store();
        }
        updated
    }

    /// Removes the encrypted copy on disk.
    pub(crate) fn forget_sealed(&self) {
        if let Some(sealed) = &self.sealed {
            sealed.clear();
        }
    }

    /// Updates the encrypted copy on disk, in the background.
    fn store(&self) {
        let Some(sealed) = self.sealed.clone() else { return };
        let secrets = self.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = sealed.store(|| secrets.values().values().cloned().collect()) {
                tracing::warn!(%error, "could not cache secrets: without managers, containers that need them cannot start after a reboot");
            }
        });
    }

    /// Returns a value by its qualified name.
    pub(crate) fn value(&self, kind: SecretKind, name: &str) -> Result<Vec<u8>, Error> {
        let key = (kind == SecretKind::Config, name.to_owned());
        let missing = || Error::Missing { kind: kind_name(kind), name: name.to_owned() };
        self.values().get(&key).map(|value| value.data.clone()).ok_or_else(missing)
    }

    /// Returns what a container must not reveal: its secrets, and the credentials in its environment.
    pub(crate) fn confidential(&self, stack: &Stack, spec: &v1::ContainerSpec) -> Vec<Vec<u8>> {
        let secrets = spec.secrets.iter().map(|mount| self.value(SecretKind::Secret, &stack.qualify(&mount.source)));
        secrets.flatten().chain(warren_masking::secrets_in_env(&spec.env)).collect()
    }

    /// Whether the node has the values of all secrets and configs that a container mounts.
    pub(crate) fn has_all(&self, stack: &Stack, spec: &v1::ContainerSpec) -> bool {
        Self::all(spec).all(|(kind, _, mount)| self.value(kind, &stack.qualify(&mount.source)).is_ok())
    }

    /// Returns where a container's file is on the node, and what is mounted for it.
    fn place(&self, container: &str, kind: SecretKind, i: usize, mounted: &v1::SecretMount) -> SecretFile {
        let (name, usual) = if kind == SecretKind::Config { ("configs", CONFIGS) } else { ("secrets", SECRETS) };
        let own = self.directory.join(container);
        let target = if mounted.target.is_empty() { &mounted.source } else { &mounted.target };
        if target.starts_with('/') {
            let file = own.join(format!("{name}-{i}"));
            SecretFile { mounted: (file.clone(), target.clone()), file }
        } else {
            // The directory is mounted, so that a file in it can be replaced atomically.
            SecretFile { file: own.join(name).join(target), mounted: (own.join(name), usual.to_owned()) }
        }
    }

    fn all(spec: &v1::ContainerSpec) -> impl Iterator<Item = (SecretKind, usize, &v1::SecretMount)> {
        let secrets = spec.secrets.iter().enumerate().map(|(i, mount)| (SecretKind::Secret, i, mount));
        secrets.chain(spec.configs.iter().enumerate().map(|(i, mount)| (SecretKind::Config, i, mount)))
    }

    /// Returns the secrets and configs that are mounted as files.
    fn mounts(spec: &v1::ContainerSpec) -> impl Iterator<Item = (SecretKind, usize, &v1::SecretMount)> {
        Self::all(spec).filter(|(_, _, mount)| mount.env.is_empty() && !mount.copy)
    }

    /// Returns the configs that are written into a container's own files.
    pub(crate) fn copies(
        &self,
        stack: &Stack,
        spec: &v1::ContainerSpec,
        owner: impl Fn(&v1::SecretMount) -> Result<(u32, u32), runtime::Error>,
    ) -> Result<Vec<runtime::CopiedFile>, Error> {
        let kind = SecretKind::Config;
        let file = |mount: &v1::SecretMount| {
            Ok(runtime::CopiedFile {
                target: PathBuf::from(&mount.target),
                content: self.value(kind, &stack.qualify(&mount.source))?,
                mode: mode(kind, mount),
                owner: owner(mount).map_err(|error| no_owner(kind, mount, &error))?,
            })
        };
        spec.configs.iter().filter(|mount| mount.copy).map(file).collect()
    }

    /// Writes the file with a container's environment variables and returns its path; `None` if there are no variables.
    pub(crate) fn write_env(
        &self,
        container: &str,
        stack: &Stack,
        spec: &v1::ContainerSpec,
        (uid, gid): (u32, u32),
    ) -> Result<Option<PathBuf>, Error> {
        let mut entries = Vec::new();
        for (kind, _, mount) in Self::all(spec).filter(|(_, _, mount)| !mount.env.is_empty()) {
            let value = self.value(kind, &stack.qualify(&mount.source))?;
            let problem = match &value {
                value if value.contains(&0) => Some("it has a NUL byte"),
                value if mount.env.len() + 1 + value.len() > warren_spec::MAX_STRING => {
                    Some("it is longer than 128 KiB, which is the most that the kernel takes")
                }
                _ => None,
            };
            if let Some(why) = problem {
                return Err(Error::NoVariable { kind: kind_name(kind), name: mount.source.clone(), why });
            }
            entries.extend([mount.env.as_bytes(), b"=", &value, b"\0"].concat());
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let file = self.directory.join(container).join(ENV);
        let write = || {
            fs::create_dir_all(self.directory.join(container))?;
            let mut opened = fs::File::options().write(true).create(true).truncate(true).mode(0o400).open(&file)?;
            chown(&file, Some(uid), Some(gid))?;
            opened.write_all(&entries)
        };
        write().map_err(io("writing the file of secret environment variables".to_owned()))?;
        Ok(Some(file))
    }

    /// Writes a container's files and returns what to mount into it. `owner` returns the user and group of each file.
    pub(crate) fn write(
        &self,
        container: &str,
        stack: &Stack,
        spec: &v1::ContainerSpec,
        owner: impl Fn(&v1::SecretMount) -> Result<(u32, u32), runtime::Error>,
    ) -> Result<Vec<SecretBind>, Error> {
        let mut mounted: Vec<SecretBind> = Vec::new();
        for (kind, i, mount) in Self::mounts(spec) {
            let place = self.place(container, kind, i, mount);
            let owner = owner(mount).map_err(|error| no_owner(kind, mount, &error))?;
            self.write_file(&place.file, stack, kind, mount, owner)?;
            if !mounted.contains(&place.mounted) {
                mounted.push(place.mounted);
            }
        }
        Ok(mounted)
    }

    fn write_file(
        &self,
        file: &Path,
        stack: &Stack,
        kind: SecretKind,
        mounted: &v1::SecretMount,
        (uid, gid): (u32, u32),
    ) -> Result<(), Error> {
        let value = self.value(kind, &stack.qualify(&mounted.source))?;
        let action = || format!("writing {} {:?}", kind_name(kind), mounted.source);
        let write = || {
            if let Some(directory) = file.parent() {
                fs::create_dir_all(directory)?;
            }
            // A new file is complete and has its owner before it is renamed. One that is mounted by itself must be
            // overwritten in place, because the mount refers to its inode.
            let in_place = file.exists() && mounted.target.starts_with('/');
            let new = if in_place { file.to_owned() } else { file.with_file_name(".new") };
            let opened = fs::File::options().write(true).create(true).truncate(false).mode(0o600).open(&new)?;
            // Write before truncating: a reader must never find a file empty that is overwritten in place.
            opened.write_all_at(&value, 0)?;
            opened.set_len(value.len() as u64)?;
            chown(&new, Some(uid), Some(gid))?;
            fs::set_permissions(&new, fs::Permissions::from_mode(mode(kind, mounted)))?;
            if in_place { Ok(()) } else { fs::rename(&new, file) }
        };
        write().map_err(io(action()))
    }

    /// Updates the files of a running container whose values have changed, if its service wants that. Returns the
    /// signal to send to the container, if any, and the errors.
    pub(crate) fn renew(
        &self,
        container: &str,
        stack: &Stack,
        spec: &v1::ContainerSpec,
        changed: &[(SecretKind, String)],
    ) -> (Option<u32>, Vec<Error>) {
        const SIGHUP: u32 = 1;
        let (mut signal, mut errors) = (None, Vec::new());
        for (kind, i, mount) in Self::mounts(spec) {
            let source = stack.qualify(&mount.source);
            let has_changed = changed.iter().any(|(of, name)| *of == kind && *name == source);
            if has_changed && mount.on_update() == OnUpdate::Signal {
                let file = self.place(container, kind, i, mount).file;
                // After the agent's restart all values count as changed, even if the container has them already.
                if fs::read(&file).is_ok_and(|known| self.value(kind, &source).is_ok_and(|value| known == value)) {
                    continue;
                }
                // Keep the owner from when the container was created.
                let owner = fs::metadata(&file).map(|found| (found.uid(), found.gid()));
                let owner = owner.map_err(io(format!("looking at {} {:?}", kind_name(kind), mount.source)));
                match owner.and_then(|owner| self.write_file(&file, stack, kind, mount, owner)) {
                    Ok(()) => signal = Some(warren_spec::signal(&mount.signal).unwrap_or(SIGHUP)),
                    Err(error) => errors.push(error),
                }
            }
        }
        (signal, errors)
    }

    /// Removes a container's files, if it has any.
    pub(crate) fn remove(&self, container: &str) {
        let _ = fs::remove_dir_all(self.directory.join(container));
    }
}
