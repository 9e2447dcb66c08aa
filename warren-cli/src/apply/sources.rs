//! Finds the manifest files that `apply` is given, and reads their documents.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use warren_manifest::{Source, documents};
use warren_spec::MAX_OBJECTS;

use crate::{error::Error, input, output};

/// Maximum size in bytes of all manifests of one command.
const MAX_BYTES: usize = 64 << 20;

/// Reads the documents of files and directories, in order, and warns of what it skips. There is at least one.
pub(super) fn read(paths: &[PathBuf], recursive: bool) -> Result<Vec<Source>, Error> {
    let mut files = Vec::new();
    for path in paths {
        if !input::is_stdin(path) && path.is_dir() {
            list(path, recursive, &mut files)?;
        } else {
            files.push(path.clone());
        }
    }
    let too_many = |what| Error::Usage(format!("the manifests have more than {what}: apply them in parts"));
    let (mut sources, mut bytes_left) = (Vec::new(), MAX_BYTES);
    for file in &files {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::FileTooLarge => too_many(format!("{MAX_BYTES} bytes ({} MiB)", MAX_BYTES >> 20)),
            _ => Error::File { path: file.clone(), source },
        };
        let bytes = input::read(file, bytes_left).map_err(failed)?;
        bytes_left -= bytes.len();
        let text = warren_input::decode(&bytes).map_err(|error| failed(error.into()))?;
        let before = sources.len();
        for (lines_before, text) in documents(&text) {
            if sources.len() == MAX_OBJECTS {
                return Err(too_many(format!("{MAX_OBJECTS} objects")));
            }
            sources.push(Source { file: file.clone(), lines_before, text });
        }
        if sources.len() == before && files.len() > 1 {
            skip(file, "it contains no YAML document");
        }
    }
    if sources.is_empty() {
        return Err(Error::Usage("nothing to apply: the files given with -f contain no YAML document".to_owned()));
    }
    Ok(sources)
}

/// Adds the manifests of a directory to `files`, sorted by name.
fn list(directory: &Path, recursive: bool, files: &mut Vec<PathBuf>) -> Result<(), Error> {
    let entries: io::Result<Vec<_>> =
        fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut entries: Vec<PathBuf> = entries.map_err(|source| Error::File { path: directory.to_owned(), source })?;
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_manifest = [".yaml", ".yml", ".json"].iter().any(|extension| name.ends_with(extension));
        if name.starts_with('.') {
            // Nobody expects `.git` or an editor's swap file to be applied.
            if is_manifest {
                skip(&path, "it is hidden");
            }
        } else if path.is_dir() {
            match (recursive, path.is_symlink()) {
                (_, true) => skip(&path, "it is a symbolic link to a directory; add it with -f"),
                (false, false) => skip(&path, "it is a directory; use -R to include it"),
                (true, false) => list(&path, recursive, files)?,
            }
        } else if !is_manifest {
            skip(&path, "its name does not end in .yaml, .yml or .json");
        } else if matches!(name.as_str(), "kustomization.yaml" | "kustomization.yml") {
            skip(&path, "it is for Kustomize; to use it, pipe `kustomize build` into `warren apply -f -`");
        } else {
            files.push(path);
        }
    }
    Ok(())
}

fn skip(path: &Path, why: &str) {
    output::warn(&format!("skipped {}: {why}", path.display()));
}
