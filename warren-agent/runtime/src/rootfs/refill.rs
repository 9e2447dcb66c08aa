//! Gives an image's files to a volume that exists and is empty, as Docker does.
//!
//! Other containers may have the volume mounted. So its directory cannot be replaced, and nothing in it is trusted:
//! the files arrive as an archive, whose extraction follows no link.

use std::{
    fs,
    io::{self, BufWriter, ErrorKind},
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt as _, lchown},
    },
    path::Path,
    thread,
};

use containerd_client::types::Mount;
use rustix::fs::{Mode, OFlags, openat, syncfs};
use warren_agent_host::{archive, disk};

use super::{copy_attributes, directory_in, held, inside, open_directory};

/// Begins the name of a directory that holds the files until all are on disk. The node's name follows, since several
/// nodes may fill a file server's volume at once. A volume with nothing else counts as empty.
const DRAFT: &str = ".warren-filling-";

/// Copies the image's directory `target`, with its owner and mode, into a volume that is empty.
pub(super) fn if_empty(mounts: Vec<Mount>, target: String, volume: &Path) -> io::Result<()> {
    let fill = || -> io::Result<()> {
        if !is_empty(volume)? {
            return Ok(());
        }
        // Kept open, because the mounts may cover its path.
        let volume = open_directory(volume)?;
        inside(mounts, move |root| match directory_in(root, Path::new(&target))? {
            Some(from) => copy(&held(&from), &volume),
            None => Ok(()),
        })
    };
    unless_forbidden(fill())
}

/// Gives a volume that is empty and root's to a container's user, as if that container had been the first.
pub(super) fn hand_over(volume: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let change = || -> io::Result<()> {
        if uid != 0 && volume.metadata()?.uid() == 0 && is_empty(volume)? {
            lchown(volume, Some(uid), Some(gid))?;
        }
        Ok(())
    };
    unless_forbidden(change())
}

/// A file server may not let the node's root write, and still serve the container.
fn unless_forbidden(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => {
            tracing::warn!(%error, "an empty volume is mounted as it is");
            Ok(())
        }
        outcome => outcome,
    }
}

fn is_empty(volume: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(volume)?
        .all(|entry| entry.is_ok_and(|entry| entry.file_name().to_string_lossy().starts_with(DRAFT))))
}

fn copy(from: &Path, volume: &OwnedFd) -> io::Result<()> {
    let to = held(volume);
    let draft = format!("{DRAFT}{}", rustix::system::uname().nodename().to_string_lossy());
    let discard_draft = || disk::removed(fs::remove_dir_all(to.join(&draft)));
    discard_draft()?;
    if !is_empty(from)? {
        copy_content(from, volume, &draft).and(discard_draft())?;
    }
    let found = fs::metadata(from)?;
    lchown(&to, Some(found.uid()), Some(found.gid()))?;
    copy_attributes(from, &to, &found)
}

fn copy_content(from: &Path, volume: &OwnedFd, draft: &str) -> io::Result<()> {
    fs::create_dir(held(volume).join(draft))?;
    let draft = openat(volume, draft, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    let (reader, writer) = io::pipe()?;
    thread::scope(|scope| {
        let packing = scope.spawn(move || archive::pack(from, BufWriter::new(writer)));
        let unpacked = archive::unpack(reader, &held(&draft));
        unpacked.and(packing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    syncfs(&draft)?;

    for entry in fs::read_dir(held(&draft))?.collect::<io::Result<Vec<_>>>()? {
        let target = held(volume).join(entry.file_name());
        // What a container has written meanwhile stays. NFS has no rename that would refuse to replace it.
        let is_taken = || fs::symlink_metadata(&target).is_ok();
        if !is_taken() {
            fs::rename(entry.path(), &target).or_else(|error| if is_taken() { Ok(()) } else { Err(error) })?;
        }
    }
    Ok(())
}
