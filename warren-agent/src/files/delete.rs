//! Deletes what a container has written. [`fs::remove_dir_all`] recurses without a limit, so that a container could
//! overflow the agent's stack with nested directories.

use std::{fs, io, path::Path};

use crate::disk;

/// Levels of directories that one pass enters. Their names fit into a path, however long they are.
const LEVELS: u32 = 10;

/// Deletes a file, or a directory that no process changes any more. A failure is only logged.
pub(super) fn delete(path: &Path) {
    let deleted = match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => delete_directory(path),
        deleted => disk::removed(deleted),
    };
    if let Err(error) = deleted {
        tracing::warn!(path = %path.display(), %error, "project files could not be deleted");
    }
}

fn delete_directory(top: &Path) -> io::Result<()> {
    while clear(top, LEVELS, top)? {}
    fs::remove_dir(top)
}

/// Deletes a directory's content, and moves what lies deeper than `levels` into `top`. Returns whether there was any.
fn clear(directory: &Path, levels: u32, top: &Path) -> io::Result<bool> {
    let mut has_moved = false;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            fs::remove_file(path)?;
        } else if levels == 0 {
            fs::rename(path, top.join(format!("{:016x}", rand::random::<u64>())))?;
            has_moved = true;
        } else {
            has_moved |= clear(&path, levels - 1, top)?;
            fs::remove_dir(path)?;
        }
    }
    Ok(has_moved)
}
