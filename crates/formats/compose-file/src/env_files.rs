//! Where variables come from: `.env` for interpolation; `env_file` and names without values for containers.

use std::path::{Path, PathBuf};

use crate::{
    dotenv::{self, Assignments},
    error::{Error, Location, Within as _},
    node::{Node, Variables},
    reader::Reader,
};

/// Returns the `.env` of a directory, if it has one. A directory of that name is a Python environment.
pub(crate) fn default_in(directory: &Path) -> Vec<PathBuf> {
    let path = directory.join(".env");
    if path.exists() && !path.is_dir() { vec![path] } else { Vec::new() }
}

/// Adds the variables of files. A later file overrides an earlier one, but none overrides `variables`.
pub(crate) fn add_variables(
    files: &[PathBuf],
    named_at: Option<&Location>,
    variables: &mut Variables,
    reader: &mut Reader,
) -> Result<(), Error> {
    let mut assignments = Assignments::new();
    for file in files {
        let source = reader.read(file, named_at)?;
        dotenv::parse(&source, &|name| variables.get(name).map(String::as_str), &mut assignments, reader)?;
    }
    for (name, value) in assignments {
        variables.entry(name).or_insert(value.require_str()?.to_owned());
    }
    Ok(())
}

/// Gives the names without values in the mapping at `key` those of the variables.
pub(crate) fn pass_through(
    node: &mut Node,
    key: &str,
    variables: &Variables,
    reader: &mut Reader,
) -> Result<(), Error> {
    for (name, entry) in node.entries_of_mut(key) {
        if let Some(value) = variables.get(name).filter(|_| entry.is_null()) {
            entry.value = reader.copy_text(value, &entry.location)?.into();
        }
    }
    Ok(())
}

/// Reads the `env_file` and `label_file` of the service at `key` into `environment` and `labels`, whose own entries
/// stay. As in Compose, `env_file` is then removed, but `label_file` is not.
pub(crate) fn inline(key: &str, service: &mut Node, reader: &mut Reader) -> Result<(), Error> {
    let env_files = service.remove("env_file");
    let (mut environment, mut labels) = (Assignments::new(), Assignments::new());

    let own = service.get("environment");
    for file in env_files.iter().flat_map(Node::items) {
        let lookup = |name: &str| file.scope.as_ref()?.get(name).map(String::as_str).or_else(|| own?.str_of(name));
        let path = Path::new(file.str_of("path").unwrap_or_default());
        if !file.flag("required") && matches!(path.try_exists(), Ok(false)) {
            continue;
        }
        let source = reader.read(path, Some(&file.location)).within("env_file").within(key)?;
        match file.get("format") {
            None => dotenv::parse(&source, &lookup, &mut environment, reader)?,
            Some(raw) if raw.as_str() == Some("raw") => dotenv::parse_raw(&source, &lookup, &mut environment, reader)?,
            Some(other) => return Err(other.expected("`raw`")).within("env_file.format").within(key),
        }
    }
    for file in service.items_of("label_file") {
        let source = reader.read(Path::new(file.require_str()?), Some(&file.location));
        dotenv::parse(&source.within("label_file").within(key)?, &|_| None, &mut labels, reader)?;
    }

    environment.into_iter().for_each(|(name, value)| service.add_entry("environment", &name, value));
    labels.into_iter().for_each(|(name, value)| service.add_entry("labels", &name, value));
    Ok(())
}
