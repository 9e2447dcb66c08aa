//! Finds the manifest files that `apply` and `delete` are given, and reads their documents.

use std::{
    collections::HashSet,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use warren_manifest::{Identity, Invalid, Source, documents};
use warren_spec::{MAX_OBJECTS, Stack};

use crate::{content::input, error::Error, output};

/// Maximum size in bytes of all manifests of one command.
const MAX_BYTES: usize = 64 << 20;

#[derive(Args, Debug)]
pub(crate) struct FileArguments {
    /// Manifest file, directory of .yaml, .yml and .json files, or - for stdin; may be repeated.
    #[arg(long, short, required = true, value_name = "FILE|DIR|-")]
    file: Vec<PathBuf>,
    /// Include the subdirectories of directories.
    #[arg(long, short = 'R')]
    recursive: bool,
}

/// What manifests are read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Apply,
    /// To apply them and remove the rest, so that none may be overlooked.
    Prune,
    Delete,
}

/// What a directory contains.
enum Entry {
    Manifest,
    Directory,
    /// With the reason for a warning.
    Skipped(&'static str),
    /// Nobody expects `.git` or an editor's swap file to be applied.
    Ignored,
}

impl FileArguments {
    /// Reads the documents of files and directories, in order, and warns of what it skips. There is at least one.
    pub(crate) fn read(&self, purpose: Purpose) -> Result<Vec<Source>, Error> {
        let (mut directories, mut files) = (Vec::new(), Vec::new());
        for path in &self.file {
            if !input::is_stdin(path) && path.is_dir() {
                list(path, self.recursive, &mut files)?;
                directories.push(path.clone());
            } else {
                files.push(path.clone());
            }
        }
        if purpose == Purpose::Prune
            && let Some(file) = overlooked(directories, &files)?
        {
            let file = file.display();
            return Err(Error::Usage(format!(
                "cannot prune: {file} was skipped, and its objects would be removed; use -R, or name the files with -f"
            )));
        }
        read(&files, purpose)
    }
}

fn read(files: &[PathBuf], purpose: Purpose) -> Result<Vec<Source>, Error> {
    let verb = if purpose == Purpose::Delete { "delete" } else { "apply" };
    let too_many = |what| Error::Usage(format!("the manifests have more than {what}: {verb} them in parts"));
    let (mut sources, mut bytes_left) = (Vec::new(), MAX_BYTES);
    for file in files {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::FileTooLarge => too_many(format!("{MAX_BYTES} bytes ({} MiB)", MAX_BYTES >> 20)),
            _ => Error::File { path: file.clone(), source },
        };
        let bytes = input::read(file, bytes_left).map_err(failed)?;
        bytes_left -= bytes.len();
        let text = warren_input::decode(&bytes).map_err(|error| failed(error.into()))?;
        if is_compose_file(&text) {
            let (file, command) = (file.display(), if purpose == Purpose::Delete { "down" } else { "up" });
            return Err(Error::Usage(format!("{file} is a Compose file: use `warren compose {command} -f {file}`")));
        }
        // As a failed template leaves it.
        if purpose == Purpose::Prune && documents(&text).next().is_none() && files.len() > 1 {
            return Err(Error::Usage(format!(
                "cannot prune: {} is empty; remove it if that is intended",
                file.display()
            )));
        }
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
        return Err(Error::Usage(format!("nothing to {verb}: the files given with -f contain no YAML document")));
    }
    Ok(sources)
}

/// Returns whether a text has the top-level keys of a Compose file, and is no manifest.
fn is_compose_file(text: &str) -> bool {
    let has = |key| text.lines().any(|line| line.starts_with(key));
    (has("services:") || has("include:")) && !has("apiVersion:") && !has("kind:") && !has("{")
}

/// Adds the manifests of a directory to `files`, sorted by name.
fn list(directory: &Path, recursive: bool, files: &mut Vec<PathBuf>) -> Result<(), Error> {
    for path in entries(directory)? {
        match classify(&path) {
            Entry::Manifest => files.push(path),
            Entry::Directory if path.is_symlink() => {
                skip(&path, "it is a symbolic link to a directory; add it with -f")
            }
            Entry::Directory if recursive => list(&path, recursive, files)?,
            Entry::Directory => skip(&path, "it is a directory; use -R to include it"),
            Entry::Skipped(why) => skip(&path, why),
            Entry::Ignored => {}
        }
    }
    Ok(())
}

/// Returns a manifest anywhere below `directories` that is not among `files`.
fn overlooked(mut directories: Vec<PathBuf>, files: &[PathBuf]) -> Result<Option<PathBuf>, Error> {
    let real = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
    let mut seen: HashSet<_> = files.iter().map(real).collect();
    while let Some(directory) = directories.pop() {
        for path in entries(&directory)? {
            match classify(&path) {
                Entry::Manifest if !seen.contains(&real(&path)) => return Ok(Some(path)),
                Entry::Directory if seen.insert(real(&path)) => directories.push(path),
                // A dangling link may stand for a directory of manifests.
                Entry::Skipped(_) if path.extension().is_none() => {
                    fs::metadata(&path).map_err(|source| Error::File { path: path.clone(), source })?;
                }
                _ => {}
            }
        }
    }
    Ok(None)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries: io::Result<Vec<_>> =
        fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut entries = entries.map_err(|source| Error::File { path: directory.to_owned(), source })?;
    entries.sort();
    Ok(entries)
}

fn classify(path: &Path) -> Entry {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_manifest = [".yaml", ".yml", ".json"].iter().any(|extension| name.ends_with(extension));
    if name.starts_with('.') {
        if is_manifest { Entry::Skipped("it is hidden") } else { Entry::Ignored }
    } else if path.is_dir() {
        Entry::Directory
    } else if !is_manifest {
        Entry::Skipped("its name does not end in .yaml, .yml or .json")
    } else if matches!(&*name, "kustomization.yaml" | "kustomization.yml") {
        Entry::Skipped("it is for Kustomize; to use it, pipe `kustomize build` into `warren apply -f -`")
    } else {
        Entry::Manifest
    }
}

fn skip(path: &Path, why: &str) {
    output::warn(&format!("skipped {}: {why}", path.display()));
}

/// Returns the one stack of all documents. A document that names none is in the `given` stack, or else in `default`.
pub(crate) fn common_stack<'a>(
    documents: impl Iterator<Item = (&'a Source, &'a Identity)>,
    given: Option<&Stack>,
) -> Result<Stack, Error> {
    let mut first = None;
    for (source, Identity { name, stack, .. }) in documents {
        let own = stack.as_ref().or(given).cloned().unwrap_or_default();
        let (common, other) = first.get_or_insert_with(|| (own.clone(), name));
        let why = match given {
            Some(given) if *given != own => format!("is {own}, but --stack or WARREN_STACK selects {given}"),
            _ if *common != own => format!("is {own}, but {other} is in {common}; one command changes one stack"),
            _ => continue,
        };
        return Err(Error::Usage(Invalid::new("metadata.stack", why).shown(source, &name.to_string())));
    }
    Ok(first.map(|(stack, _)| stack).or_else(|| given.cloned()).unwrap_or_default())
}

/// Combines the errors of all documents into one. `omitted` further errors are only counted.
pub(crate) fn refusal(mut errors: Vec<String>, omitted: usize) -> Error {
    let count = errors.len() + omitted;
    errors.extend((omitted > 0).then(|| format!("and {omitted} more")));
    let errors = errors.join("\n  ");
    Error::Usage(if count == 1 { errors } else { format!("{count} errors; nothing was changed:\n  {errors}") })
}
