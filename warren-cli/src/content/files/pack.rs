//! Packs a file or directory. The blob depends only on names, content and modes, so that a fresh checkout of a project
//! replaces no container.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read as _, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};
use tar::{Builder, EntryType, Header};
use warren_image::Member;
use warren_spec::files::{MAX_BYTES, MAX_ENTRIES, ROOT};

use super::{FilesError, Packed, ProjectPath, links};

/// Most warnings that are shown for one source.
const MAX_WARNINGS: usize = 5;

/// What is to be packed, in order. It is checked against the limits before any file is read.
#[derive(Default)]
struct PackList {
    entries: Vec<PackEntry>,
    bytes: u64,
    warnings: Vec<String>,
}

struct PackEntry {
    path: PathBuf,
    mode: u32,
    kind: PackKind,
}

enum PackKind {
    File { size: u64 },
    Directory,
    Link(PathBuf),
}

impl ProjectPath {
    /// Packs the file or directory, except for the paths in `covered`, which are relative to it and hidden by other
    /// mounts, and for the files of `secrets`, whose paths are absolute and have no links.
    pub(crate) fn pack(&self, covered: &[PathBuf], secrets: &[PathBuf]) -> Result<Packed, FilesError> {
        let covered: Vec<_> = covered.iter().map(|path| self.path.join(path)).collect();
        let mut list = PackList::default();
        self.list(&self.path, &covered, secrets, &mut list)?;
        let PackList { entries, mut warnings, .. } = list;
        if let Some(more @ 1..) = warnings.len().checked_sub(MAX_WARNINGS) {
            warnings.truncate(MAX_WARNINGS);
            warnings.push(format!("{} has {more} more of these", self.shown(&self.path)));
        }

        let failed = |error| FilesError::Packing(self.shown(&self.path), error);
        let file = tempfile::tempfile_in(warren_image::temporary_directory()).map_err(failed)?;
        let mut archive = Builder::new(BufWriter::new(&file));
        entries.iter().try_for_each(|entry| self.append(entry, &mut archive))?;
        archive.into_inner().and_then(|mut file| file.flush()).map_err(failed)?;
        let blob = Member::of_file(file).map_err(failed)?;
        let digest = warren_image::digest_of(blob.clone()).map_err(failed)?;
        Ok(Packed { digest, blob, warnings })
    }

    fn list(
        &self,
        path: &Path,
        covered: &[PathBuf],
        secrets: &[PathBuf],
        list: &mut PackList,
    ) -> Result<(), FilesError> {
        let found = fs::symlink_metadata(path).map_err(self.unreadable(path))?;
        let kind = if found.is_file() {
            list.bytes += found.len();
            PackKind::File { size: found.len() }
        } else if found.is_dir() {
            PackKind::Directory
        } else if found.is_symlink() {
            PackKind::Link(self.link_target(path, &mut list.warnings)?)
        } else if path == self.path {
            return Err(FilesError::Special(self.shown(path)));
        } else {
            list.warnings.push(format!("{} is left out: it is a socket, pipe or device", self.shown(path)));
            return Ok(());
        };
        // Links have modes of their own on macOS.
        let mode = if found.is_symlink() { 0o777 } else { found.mode() & 0o777 };
        list.entries.push(PackEntry { path: path.to_owned(), mode, kind });
        if list.bytes > MAX_BYTES {
            return Err(FilesError::TooLarge(self.shown(&self.path)));
        }
        if list.entries.len() > MAX_ENTRIES {
            return Err(FilesError::TooMany(self.shown(&self.path)));
        }
        if !found.is_dir() {
            return Ok(());
        }
        for child in children(path).map_err(self.unreadable(path))?.iter().filter(|it| !covered.contains(it)) {
            // It changes with every fetch, and may hold credentials.
            if child.ends_with(".git") {
                list.warnings.push(format!("{} is left out: mount it separately if it is needed", self.shown(child)));
            } else if secrets.contains(child) {
                // Blobs are stored unencrypted.
                list.warnings.push(format!(
                    "{} is left out: it is a secret, which services get by `secrets`",
                    self.shown(child)
                ));
            } else {
                self.list(child, covered, secrets, list)?;
            }
        }
        Ok(())
    }

    /// Returns what a link points to in the blob. As in a bind mount, it stays a link, which the container resolves.
    fn link_target(&self, link: &Path, warnings: &mut Vec<String>) -> Result<PathBuf, FilesError> {
        let written = fs::read_link(link).map_err(self.unreadable(link))?;
        let Some(target) =
            links::resolve(link).ok().filter(|it| it.starts_with(&self.path) || it.starts_with(&self.project))
        else {
            // Like a virtual environment's link to /usr/bin/python3. It is not followed, so nothing outside is sent.
            let link = self.shown(link);
            warnings.push(format!("{link} is a link to {}, which the container must have itself", written.display()));
            return Ok(written);
        };
        if !target.starts_with(&self.path) {
            let (link, target, source) = (self.shown(link), self.shown(&target), self.shown(&self.path));
            warnings.push(format!("{link} is a link to {target}, which is not sent with {source}"));
        }
        Ok(match link.parent() {
            // The project's place on this machine means nothing in a container.
            Some(directory) if written.is_absolute() => links::relative(directory, &target),
            _ => written,
        })
    }

    fn append(&self, entry: &PackEntry, archive: &mut Builder<impl Write>) -> Result<(), FilesError> {
        let PackEntry { path, mode, kind } = entry;
        let failed = |error| FilesError::Packing(self.shown(path), error);
        let name = warren_spec::normalize(&Path::new(ROOT).join(links::relative(&self.path, path)));
        match kind {
            PackKind::Directory => {
                archive.append_data(&mut header(EntryType::Directory, *mode, 0), name, io::empty()).map_err(failed)
            }
            PackKind::Link(target) => {
                archive.append_link(&mut header(EntryType::Symlink, *mode, 0), name, target).map_err(failed)
            }
            PackKind::File { size } => {
                let file = open(path).map_err(self.unreadable(path))?;
                let mut content = (&file).take(*size);
                archive
                    .append_data(&mut header(EntryType::Regular, *mode, *size), name, &mut content)
                    .map_err(failed)?;
                if content.limit() > 0 || file.metadata().map_err(self.unreadable(path))?.len() != *size {
                    return Err(FilesError::Changed(self.shown(path)));
                }
                Ok(())
            }
        }
    }
}

/// Lists a directory, sorted by name.
fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Opens a file, which may have been replaced with a link or a pipe since it was listed.
fn open(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
