//! Extracts the blob of a project's file or directory.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use rustix::time::{ClockId, clock_gettime};
use warren_spec::files::{MAX_BYTES, MAX_ENTRIES, ROOT};

use super::{
    FileWarnings, MAX_DEPTH, about,
    entry::{TarEntry, TarKind},
    invalid,
    reader::TarReader,
    unpack::{components, extract},
};

/// What the entries so far take.
#[derive(Default)]
struct Extracted {
    bytes: u64,
    entries: usize,
    last_path: Vec<OsString>,
}

/// Extracts a blob into `directory` for an owner, and returns the path of its file or directory. Of the attributes in
/// the archive, only permission bits are kept.
pub fn unpack_project_files(from: impl Read, directory: &Path, (uid, gid): (u32, u32)) -> io::Result<PathBuf> {
    let root = File::open(directory)?;
    let mut archive = TarReader::new(BufReader::with_capacity(64 << 10, from));
    let mut extracted = Extracted::default();
    // With a fixed time, web servers would answer "304 Not Modified" for a file that has changed.
    let now = clock_gettime(ClockId::Realtime);
    while let Some(TarEntry { path, kind, mode, .. }) = archive.next_entry(&mut FileWarnings::default())? {
        let mode = mode & 0o777;
        let entry = TarEntry { path, kind, mode, uid, gid, modified: now, accessed: now, xattrs: Vec::new() };
        let written = extracted.add(&entry).and_then(|()| extract(&root, &entry, &mut archive));
        written.map_err(|error| about(&entry.path, &error))?;
    }
    let content = directory.join(ROOT);
    // A mount would follow it, to any path of the node.
    if fs::symlink_metadata(&content)?.is_symlink() {
        return Err(invalid(&format!("{ROOT}: is a link")));
    }
    Ok(content)
}

impl Extracted {
    /// Counts an entry, unless it is not allowed.
    fn add(&mut self, entry: &TarEntry) -> io::Result<()> {
        let path: Vec<_> = components(&entry.path).take(MAX_DEPTH).map(OsString::from).collect();
        if path.first().is_none_or(|first| first != ROOT) {
            return Err(invalid(&format!("is outside {ROOT:?}")));
        }
        match entry.kind {
            TarKind::File { size, .. } => self.bytes = self.bytes.saturating_add(size),
            TarKind::Directory | TarKind::Symlink(_) => {}
            _ => return Err(invalid("is not a file, a directory or a symbolic link")),
        }
        // Directories without an entry of their own count too.
        let known = path.iter().zip(&self.last_path).take_while(|(own, last)| own == last).count();
        self.entries += (path.len() - known).max(1);
        self.last_path = path;
        if self.bytes > MAX_BYTES || self.entries > MAX_ENTRIES {
            return Err(invalid(&format!("exceeds the limit of {} MiB and {MAX_ENTRIES} entries", MAX_BYTES >> 20)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use tar::EntryType::{self, Directory, Fifo, Link, Regular, Symlink};

    use super::*;

    /// Unpacks headers without content. Links point to the directory that the blob is unpacked into.
    fn unpacked(entries: &[(&str, EntryType, u64)]) -> io::Result<fs::Metadata> {
        let directory = tempfile::tempdir()?;
        let mut archive = tar::Builder::new(Vec::new());
        for (path, kind, size) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_size(*size);
            header.set_mode(0o6750);
            header.set_uid(7);
            header.set_gid(7);
            archive.append_link(&mut header, path, directory.path())?;
        }
        let own = directory.path().metadata()?;
        unpack_project_files(&archive.into_inner()?[..], directory.path(), (own.uid(), own.gid()))?.metadata()
    }

    #[test]
    fn set_id_bits_owners_and_times_of_the_archive_are_ignored() {
        let file = unpacked(&[("content", Regular, 0)]).expect("unpacked");
        assert_eq!((file.mode() & 0o7777, file.uid()), (0o750, rustix::process::geteuid().as_raw()));
        assert!(file.mtime() > 0);
    }

    #[test]
    fn what_the_client_never_packs_is_refused() {
        for (entries, why) in [
            (&[("content", Symlink, 0)][..], "content: is a link"),
            (&[("content", Directory, 0), ("content", Symlink, 0)], "content: is a link"),
            (&[("content/a", Symlink, 0), ("content/a/b", Regular, 0)], "links are not followed"),
            (&[("other", Regular, 0)], "other: is outside"),
            (&[("content", Link, 0)], "is not a file"),
            (&[("content", Fifo, 0)], "is not a file"),
            (&[("content", Regular, MAX_BYTES + 1)], "exceeds the limit"),
        ] {
            let error = unpacked(entries).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
