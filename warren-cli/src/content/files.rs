//! Files and directories of a project that containers mount: classifies them, and packs each into a blob.
//!
//! A project may come from anybody. So no link in it can make the client send a file from elsewhere on this machine.

mod links;
mod pack;
#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use warren_image::Member;
use warren_spec::files::{MAX_BYTES, MAX_ENTRIES};

/// Files that only keep a directory in version control, or that a file manager leaves behind.
const PLACEHOLDERS: [&str; 8] =
    [".gitkeep", ".gitignore", ".keep", ".keepme", ".hgkeep", ".empty", ".placeholder", ".DS_Store"];

const TOO_MUCH: &str = "mount only what the container needs, or put it into the image or a volume";

/// Why a file or directory cannot be sent to the cluster. Paths are relative to the project.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FilesError {
    #[error("{path} leads out of the project, to {}: replace the link with a copy, or remove it", target.display())]
    Escapes { path: String, target: PathBuf },
    #[error("{0} is a socket, pipe or device, which cannot be sent to nodes: mount the node's by its absolute path")]
    Special(String),
    #[error("{0} is larger than {max} MiB: {TOO_MUCH}", max = MAX_BYTES >> 20)]
    TooLarge(String),
    #[error("{0} has more than {MAX_ENTRIES} files, directories and links: {TOO_MUCH}")]
    TooMany(String),
    #[error("{0} changed while it was read: stop the program that writes it, and try again")]
    Changed(String),
    #[error("no permission to read {0}: make it readable or, if it is a container's data, use a named volume")]
    Denied(String),
    #[error("cannot read {0}")]
    Unreadable(String, #[source] io::Error),
    #[error("cannot pack {0} into a temporary file (set TMPDIR to use another directory)")]
    Packing(String, #[source] io::Error),
}

/// What a project has at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceKind {
    File,
    /// A directory with content.
    Directory,
    /// A directory with nothing but placeholders, sockets and other such directories.
    Empty,
    Absent,
}

/// The blob of a file or directory.
#[derive(Debug)]
pub(crate) struct Packed {
    pub(crate) digest: String,
    /// In a file without a name, which cannot outlive the process: it may hold a `.env`.
    pub(crate) blob: Member,
    /// What containers will not find in it.
    pub(crate) warnings: Vec<String>,
}

/// A path that a project names, with its links resolved.
#[derive(Debug)]
pub(crate) struct ProjectPath {
    path: PathBuf,
    /// The project's directory, with its links resolved.
    project: PathBuf,
}

impl ProjectPath {
    /// Resolves a path, which is absolute or relative to the directory `project`, and need not exist. It may name
    /// something outside the project, like `../shared`, but no link may take it there.
    pub(crate) fn resolve(project: &Path, path: &Path) -> Result<Self, FilesError> {
        let no_project = |error| unreadable(project.display().to_string(), error);
        let project = warren_spec::normalize(&std::path::absolute(project).map_err(no_project)?);
        let named = warren_spec::normalize(&project.join(path));
        let failed = |error| unreadable(shown(&project, &named), error);
        // Links on the way to the project are the user's own.
        let common = links::common_ancestor(&project, &named);
        let literal = links::resolve(&common).map_err(failed)?.join(links::relative(&common, &named));
        let resolved = Self {
            path: links::resolve(&literal).map_err(failed)?,
            project: links::resolve(&project).map_err(no_project)?,
        };
        if resolved.path != literal && !resolved.path.starts_with(&resolved.project) {
            return Err(FilesError::Escapes { path: shown(&project, &named), target: resolved.path });
        }
        Ok(resolved)
    }

    /// Returns the absolute path, which has no links.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns what is there. Reads a directory only up to its first content.
    pub(crate) fn classify(&self) -> Result<SourceKind, FilesError> {
        match fs::symlink_metadata(&self.path) {
            Ok(found) if found.is_file() => Ok(SourceKind::File),
            Ok(found) if !found.is_dir() => Err(FilesError::Special(self.shown(&self.path))),
            Ok(_) if self.has_content(&self.path)? => Ok(SourceKind::Directory),
            Ok(_) => Ok(SourceKind::Empty),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SourceKind::Absent),
            Err(error) => Err(self.unreadable(&self.path)(error)),
        }
    }

    fn has_content(&self, directory: &Path) -> Result<bool, FilesError> {
        let failed = self.unreadable(directory);
        // Files come first: a subdirectory that cannot be read may never have to be.
        let mut below = Vec::new();
        for entry in fs::read_dir(directory).map_err(&failed)? {
            let entry = entry.map_err(&failed)?;
            let kind = entry.file_type().map_err(&failed)?;
            if kind.is_dir() {
                below.push(entry.path());
            } else if kind.is_symlink() || (kind.is_file() && PLACEHOLDERS.iter().all(|it| entry.file_name() != *it)) {
                return Ok(true);
            }
        }
        below.iter().map(|path| self.has_content(path)).find(|has| !matches!(has, Ok(false))).unwrap_or(Ok(false))
    }

    fn shown(&self, path: &Path) -> String {
        shown(&self.project, path)
    }

    fn unreadable(&self, path: &Path) -> impl Fn(io::Error) -> FilesError {
        move |error| unreadable(self.shown(path), error)
    }
}

/// Returns a path as a Compose file would name it.
fn shown(project: &Path, path: &Path) -> String {
    let relative = links::relative(project, path);
    let prefix = if relative.starts_with("..") || relative.starts_with(".") { "" } else { "./" };
    format!("{prefix}{}", relative.display())
}

fn unreadable(path: String, error: io::Error) -> FilesError {
    match error.kind() {
        io::ErrorKind::PermissionDenied => FilesError::Denied(path),
        _ => FilesError::Unreadable(path, error),
    }
}
