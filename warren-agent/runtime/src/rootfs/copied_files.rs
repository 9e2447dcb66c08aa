//! Configs that are written into a container's own files, so that it can edit and replace them.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::{
        fd::OwnedFd,
        unix::fs::{PermissionsExt as _, fchown},
    },
    path::{Path, PathBuf},
};

use warren_agent_host::disk;

use super::{directory_in, held};

/// A file for a container that does not run yet.
pub struct CopiedFile {
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Its bytes.
    pub content: Vec<u8>,
    /// Its permissions.
    pub mode: u32,
    /// User and group.
    pub owner: (u32, u32),
}

impl CopiedFile {
    /// Writes the file below `root`. What is there stays, unless it `replaces` that.
    pub(super) fn write(&self, root: &Path, replaces: bool) -> io::Result<()> {
        let write = || -> io::Result<()> {
            let (_parent, path) = place(root, &self.target)?;
            if replaces {
                disk::removed(fs::remove_file(&path))?;
            }
            // This follows no link.
            let mut file = match File::create_new(path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
                created => created?,
            };
            file.write_all(&self.content)?;
            fchown(&file, Some(self.owner.0), Some(self.owner.1))?;
            file.set_permissions(Permissions::from_mode(self.mode))
        };
        write().map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.target.display())))
    }
}

/// Creates the directories above a path of the container. Returns the last, and a path that is valid while it is open.
fn place(root: &Path, target: &Path) -> io::Result<(OwnedFd, PathBuf)> {
    let (above, name) = target.parent().zip(target.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    if directory_in(root, above)?.is_none() {
        let (_parent, path) = place(root, above)?;
        fs::create_dir(&path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    let parent = directory_in(root, above)?.ok_or(io::ErrorKind::NotADirectory)?;
    let path = held(&parent).join(name);
    Ok((parent, path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn links_of_the_image_do_not_lead_to_the_node() {
        let node = tempfile::tempdir().unwrap();
        let root = node.path().join("root");
        fs::create_dir(&root).unwrap();
        symlink("..", root.join("up")).unwrap();
        symlink(node.path().join("victim"), root.join("link")).unwrap();
        let own = root.metadata().unwrap();

        for (target, written) in [("/up/new/a", "new/a"), ("/link", "link")] {
            let file =
                CopiedFile { target: target.into(), content: "x".into(), mode: 0o444, owner: (own.uid(), own.gid()) };
            file.write(&root, true).unwrap();
            assert_eq!(fs::read(root.join(written)).unwrap(), b"x");
        }
        assert_eq!(fs::read_dir(node.path()).unwrap().count(), 1);
    }
}
