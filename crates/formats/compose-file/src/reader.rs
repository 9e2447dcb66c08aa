//! What all steps of reading one project share: access to files, the warnings, and the limit of its size.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    error::{Error, Location, Warning},
    node::Node,
};

/// Maximum depth of mappings and lists, of defaults of variables, of `include`, and of `extends`.
pub(crate) const MAX_DEPTH: usize = 64;

/// Maximum of the estimated bytes that are read and copied for a project. Aliases, variables, `include`, `extends` and
/// port ranges multiply each other, so they share one limit. A range of all ports takes about half of it.
const MAX_BYTES: usize = 256 << 20;
/// What a file counts besides its text. It limits the number of files.
const FILE_BYTES: usize = 32 << 10;
/// What a value counts besides its text.
pub(crate) const NODE_BYTES: usize = 128;
/// What a mapping counts besides its entries: the smallest allocation of a B-tree.
pub(crate) const MAP_BYTES: usize = 1024;

/// The text of a file.
pub(crate) struct Source {
    /// Its name in messages.
    pub(crate) name: Arc<Path>,
    pub(crate) text: String,
}

/// The state of reading one project.
pub(crate) struct Reader {
    pub(crate) warnings: Vec<Warning>,
    warned: BTreeSet<String>,
    working_directory: PathBuf,
    bytes: usize,
}

// === impl Source ===

impl Source {
    pub(crate) fn line(&self, line: usize) -> Location {
        Location { file: Arc::clone(&self.name), line }
    }
}

// === impl Reader ===

impl Reader {
    pub(crate) fn new(working_directory: &Path) -> Self {
        let working_directory = working_directory.to_owned();
        Self { warnings: Vec::new(), warned: BTreeSet::new(), working_directory, bytes: 0 }
    }

    /// Shortens an absolute path for messages.
    pub(crate) fn name<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.working_directory).ok().filter(|name| name.file_name().is_some()).unwrap_or(path)
    }

    /// Reads a file. If that fails, the error points to where the file was named.
    pub(crate) fn read(&mut self, path: &Path, named_at: Option<&Location>) -> Result<Source, Error> {
        let name = self.name(path);
        let text = warren_input::read_text(path)
            .map_err(|error| Error::new(named_at, format!("cannot read {}: {error}", name.display())))?;
        let source = Source { name: name.into(), text };
        self.charge(FILE_BYTES + source.text.len(), named_at.unwrap_or(&source.line(1)))?;
        Ok(source)
    }

    /// Adds a warning, unless there is one with this message.
    pub(crate) fn warn(&mut self, location: Option<&Location>, message: String) {
        if self.warned.insert(message.clone()) {
            self.warnings.push(Warning { location: location.cloned(), message });
        }
    }

    /// Counts bytes towards the limit.
    pub(crate) fn charge(&mut self, bytes: usize, location: &Location) -> Result<(), Error> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MAX_BYTES {
            return Err(location.error(format!(
                "the project grows beyond {} MiB through aliases, variables, port ranges, `include` or `extends`",
                MAX_BYTES >> 20
            )));
        }
        Ok(())
    }

    /// Copies a tree, within the limit.
    pub(crate) fn copy(&mut self, node: &Node, location: &Location) -> Result<Node, Error> {
        self.charge(weight(node), location)?;
        Ok(node.clone())
    }

    /// Copies text, within the limit.
    pub(crate) fn copy_text(&mut self, text: &str, location: &Location) -> Result<String, Error> {
        self.charge(text.len(), location)?;
        Ok(text.to_owned())
    }
}

/// Estimates the bytes that a tree takes.
pub(crate) fn weight(node: &Node) -> usize {
    let content = match node.as_map() {
        Some(map) => MAP_BYTES + map.iter().map(|(key, node)| key.len() + weight(node)).sum::<usize>(),
        None => node.as_str().map_or_else(|| node.items().iter().map(weight).sum(), str::len),
    };
    NODE_BYTES + content
}
