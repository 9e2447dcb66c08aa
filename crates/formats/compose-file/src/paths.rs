//! Makes the paths of a project absolute, without looking at the file system.

use std::path::{Path, PathBuf};

use crate::{
    error::Error,
    node::{Node, Value},
    reader::Reader,
};

/// What the paths of one file are relative to.
#[derive(Clone, Copy)]
pub(crate) struct Base<'a> {
    pub(crate) directory: &'a Path,
    /// What `~` stands for. Without it, `~` is an ordinary name.
    pub(crate) home: Option<&'a str>,
}

impl Base<'_> {
    /// Resolves the paths of an expanded project. Those that came from other directories are resolved already.
    pub(crate) fn resolve_project(self, root: &mut Node, reader: &mut Reader) -> Result<(), Error> {
        root.find_mut("services.*.build").into_iter().for_each(|build| build.set_default("context", "."));
        root.find_mut("services.*").into_iter().try_for_each(|service| self.resolve_service(service, reader))?;
        self.resolve_all(root, "secrets.*.file", reader)?;
        self.resolve_all(root, "configs.*.file", reader)?;
        for volume in root.find_mut("volumes.*") {
            let options = volume.at(&["driver_opts", "o"]).and_then(Node::as_str);
            if volume.str_of("driver") == Some("local") && options == Some("bind") {
                self.resolve_all(volume, "driver_opts.device", reader)?;
            }
        }
        Ok(())
    }

    pub(crate) fn resolve_service(self, service: &mut Node, reader: &mut Reader) -> Result<(), Error> {
        for pattern in ["env_file.*.path", "label_file.*", "develop.watch.*.path"] {
            for path in service.find_mut(pattern).into_iter().filter(|path| path.as_str() != Some("")) {
                self.resolve(path, reader)?;
            }
        }
        for pattern in ["build.context", "build.additional_contexts.*"] {
            for context in service.find_mut(pattern) {
                if context.as_str().is_some_and(|text| !text.is_empty() && !is_remote(text)) {
                    self.resolve(context, reader)?;
                }
            }
        }
        for mount in service.find_mut("volumes.*") {
            if mount.str_of("type") == Some("bind") {
                self.resolve_all(mount, "source", reader)?;
            }
        }
        for key in service.find_mut("build.ssh.*") {
            if let Some((id, path)) = key.as_str().and_then(|text| text.split_once('=')) {
                key.value = reader.copy_text(&format!("{id}={}", self.absolute(path)), &key.location)?.into();
            }
        }
        Ok(())
    }

    fn resolve_all(self, node: &mut Node, pattern: &str, reader: &mut Reader) -> Result<(), Error> {
        node.find_mut(pattern).into_iter().try_for_each(|path| self.resolve(path, reader))
    }

    fn resolve(self, node: &mut Node, reader: &mut Reader) -> Result<(), Error> {
        if let Value::String(text) = &node.value
            && !is_windows_absolute(text)
        {
            let absolute = reader.copy_text(&self.absolute(text), &node.location)?;
            node.value = Value::Path { absolute, written_relative: !text.starts_with(['/', '~']) };
        }
        Ok(())
    }

    fn absolute(self, text: &str) -> String {
        let path = match (text.strip_prefix('~'), self.home) {
            (Some(rest), Some(home)) => join(self.directory, format!("{home}/{rest}")),
            _ if text.starts_with('/') => text.into(),
            _ => join(self.directory, text),
        };
        path.to_string_lossy().into_owned()
    }
}

/// Joins paths, and removes `.` and `..` as text.
pub(crate) fn join(directory: &Path, path: impl AsRef<Path>) -> PathBuf {
    warren_spec::normalize(&directory.join(path))
}

/// Returns the shortest way to write a path.
pub(crate) fn clean(text: &str) -> String {
    join(Path::new(""), text).to_str().filter(|path| !path.is_empty()).unwrap_or(".").to_owned()
}

/// Returns the directory that contains a file.
pub(crate) fn parent(file: &Path) -> PathBuf {
    file.parent().unwrap_or(file).to_owned()
}

/// Returns whether a reference is to a URL, a Git repository or a service.
pub(crate) fn is_remote(text: &str) -> bool {
    text.contains("://") || ["github.com/", "git@", "service:"].iter().any(|prefix| text.starts_with(prefix))
}

/// Returns the length of a leading Windows drive such as `C:`, or 0.
pub(crate) fn drive_length(text: &str) -> usize {
    if matches!(text.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic()) { 2 } else { 0 }
}

fn is_windows_absolute(text: &str) -> bool {
    let drive = drive_length(text);
    text.starts_with(r"\\") || (drive > 0 && text[drive..].starts_with(['/', '\\']))
}
