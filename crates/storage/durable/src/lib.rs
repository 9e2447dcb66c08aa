//! Atomic and durable replacement of files, and blocks of bytes with a checksum.

mod block;

pub use block::{Damage, pack, unpack};

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Replaces the file at `path` atomically and durably: after a power loss it has the old or the new content, never a
/// part. The new content is first written to a file with `.new` appended to the name, so only one writer at a time is
/// allowed. Only the owner can read the file.
///
/// # Errors
///
/// When the file or its directory cannot be written.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = beside(path);
    // A file that an interrupted write left behind may have had a more permissive mode.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_directory(path)
}

/// Like [`replace`], for a file that changes often. The previous version stays beside it, with `.new` appended to the
/// name, and is overwritten next time: for a disk, that is less work than to create one file and delete another.
///
/// The previous exchange must be on disk, or a power loss could leave a partly overwritten file. This function syncs
/// before it returns; a process that takes over the file from another one, which may have crashed, must sync the
/// directory first.
///
/// # Errors
///
/// When the file or its directory cannot be written.
pub fn exchange(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let spare = beside(path);
    let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&spare)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()?;
    // Fails if this is the first version, and on file systems that cannot exchange names.
    if renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE).is_err() {
        fs::rename(spare, path)?;
    }
    sync_directory(path)
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Writes a file's entry in its directory to disk.
fn sync_directory(path: &Path) -> io::Result<()> {
    match path.parent() {
        // A bare file name is in the working directory.
        Some(directory) if directory.as_os_str().is_empty() => File::open(".")?.sync_all(),
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

/// Creates a directory that only this user can access, or revokes the access of others to an existing one. Returns
/// whether others had access before.
///
/// # Errors
///
/// When the directory cannot be created or its mode cannot be changed.
pub fn private_directory(directory: &Path) -> io::Result<bool> {
    use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};

    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let mode = fs::metadata(directory)?.permissions().mode();
    let was_open = mode & 0o077 != 0;
    if was_open {
        fs::set_permissions(directory, fs::Permissions::from_mode(mode & 0o7700))?;
    }
    Ok(was_open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchanging_a_file_keeps_the_previous_version() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        for (content, previous) in [("one", None), ("three", Some("one")), ("2", Some("three")), ("four", Some("2"))] {
            exchange(&path, content.as_bytes()).expect("writes");
            assert_eq!(fs::read_to_string(&path).ok().as_deref(), Some(content));
            assert_eq!(fs::read_to_string(beside(&path)).ok().as_deref(), previous);
        }
    }

    #[test]
    fn replacing_a_file_leaves_its_neighbours_unchanged() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        fs::write(at("state.new"), "a neighbour").expect("writable");
        replace(&at("state.bak"), b"one").expect("writes");
        replace(&at("state.bak"), b"two").expect("writes");
        assert_eq!(fs::read(at("state.bak")).expect("readable"), b"two");
        assert_eq!(fs::read(at("state.new")).expect("readable"), b"a neighbour");
        assert_eq!(fs::read_dir(directory.path()).expect("readable").count(), 2);
        // With a bare file name. The working directory is shared by the process, but no other test here uses it.
        std::env::set_current_dir(directory.path()).expect("a directory");
        replace(Path::new("here"), b"three").expect("writes");
        assert_eq!(fs::read(at("here")).expect("readable"), b"three");
    }
}
