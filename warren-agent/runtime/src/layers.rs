//! Access to the files of a container that is not running.

use std::{io, path::Path, thread};

use containerd_client::types::Mount;
use rustix::{
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount},
    thread::{UnshareFlags, unshare_unsafe},
};

/// Mounts a container's files and calls `work` with the directory. The mounts are in the mount namespace of a dedicated
/// thread: other processes cannot see them, and they end with the thread.
pub(super) fn inside<T: Send + 'static>(
    mounts: Vec<Mount>,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    mounted(mounts, MountFlags::RDONLY, work)
}

/// Like [`inside`], for work that changes the files.
pub(super) fn edit(mounts: Vec<Mount>, work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) -> io::Result<()> {
    mounted(mounts, MountFlags::empty(), |root| {
        work(root)?;
        // The thread's namespace may outlive it for a moment, and the runtime is about to mount the same layers.
        Ok(unmount(root, UnmountFlags::DETACH)?)
    })
}

fn mounted<T: Send + 'static>(
    mounts: Vec<Mount>,
    access: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let worker = thread::Builder::new().name("container files".to_owned()).spawn(move || {
        // SAFETY: the thread is new and ends with this closure: nothing shares its file system state or depends on it.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        // Any directory that exists on every machine: it is covered only for this thread.
        let root = Path::new("/tmp");
        for layer in &mounts {
            mount_layer(layer, root, access)?;
        }
        work(root)
    })?;
    worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the longest directory that contains all of these paths.
fn common_directory(paths: &[&str]) -> String {
    let Some((first, rest)) = paths.split_first() else { return String::new() };
    let mut end = first.rfind('/').map_or(0, |at| at + 1);
    while !rest.iter().all(|path| path.starts_with(&first[..end])) {
        end = first[..end.saturating_sub(1)].rfind('/').map_or(0, |at| at + 1);
    }
    first[..end].to_owned()
}

/// Mounts files in this thread's own mount namespace. The kernel limits mount options to one page, and an image may
/// have many layers, so their paths are relative to a common directory.
fn mount_layer(layer: &Mount, target: &Path, access: MountFlags) -> io::Result<()> {
    let mut flags = access | MountFlags::NODEV | MountFlags::NOSUID;
    let mut data = Vec::new();
    for option in &layer.options {
        match option.as_str() {
            "bind" => flags |= MountFlags::BIND,
            "rbind" => flags |= MountFlags::BIND | MountFlags::REC,
            "ro" | "rw" => {}
            // After a volatile mount, the kernel would refuse the runtime's mount of the same directories.
            "volatile" | "fsync=volatile" => {}
            other => match other.strip_prefix("lowerdir=") {
                Some(layers) => {
                    let layers: Vec<_> = layers.split(':').collect();
                    let common = common_directory(&layers);
                    if !common.is_empty() {
                        rustix::process::chdir(common.as_str())?;
                    }
                    let short: Vec<_> = layers.iter().map(|layer| &layer[common.len()..]).collect();
                    data.push(format!("lowerdir={}", short.join(":")));
                }
                None => data.push(other.to_owned()),
            },
        }
    }
    let data = std::ffi::CString::new(data.join(","))?;
    mount(layer.source.as_str(), target, layer.r#type.as_str(), flags, data.as_c_str())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_directory_of_layers_is_found() {
        assert_eq!(common_directory(&["/a/b/1/fs", "/a/b/22/fs"]), "/a/b/");
        assert_eq!(common_directory(&["/a/b/1/fs"]), "/a/b/1/");
        assert_eq!(common_directory(&["/a/x", "/b/x"]), "/");
        assert_eq!(common_directory(&["relative", "/b/x"]), "");
        assert_eq!(common_directory(&[]), "");
    }
}
