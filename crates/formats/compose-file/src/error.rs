//! Errors and warnings, and the places that they point to.

use std::{fmt, path::Path, sync::Arc};

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The file, relative to the working directory if it is below it.
    pub file: Arc<Path>,
    /// The line, from 1.
    pub line: usize,
}

/// Why a project cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Where the cause is; `None` if it is in the options.
    pub location: Option<Location>,
    /// The path of the key, such as `services.web.ports[0]`; empty if the error is not about a key.
    pub key: String,
    /// What is wrong.
    pub message: String,
}

/// Something that is valid, but probably not meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// Where it first occurs.
    pub location: Option<Location>,
    /// What happens.
    pub message: String,
}

/// Builds the path of an error's key while the error returns through the tree.
pub(crate) trait Within: Sized {
    /// Puts `key` before the path.
    fn within(self, key: &str) -> Self;

    /// Puts the index of a list's item before the path.
    fn within_item(self, index: usize) -> Self {
        self.within(&format!("[{index}]"))
    }
}

/// Returns `; did you mean ...?` if one of the `known` words is close to `word`, else nothing.
pub(crate) fn suggestion<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    if let Some(name) = word.chars().find_map(warren_input::invisible) {
        return format!("; it contains {name}");
    }
    let word: String = word.to_lowercase().chars().take(64).collect();
    let closest = known.into_iter().map(|known| (strsim::osa_distance(&word, known), known)).min();
    let close = closest.filter(|(distance, _)| *distance <= word.len().div_ceil(4));
    close.map(|(_, known)| format!("; did you mean `{known}`?")).unwrap_or_default()
}

// === impl Location ===

impl Location {
    pub(crate) fn error(&self, message: impl Into<String>) -> Error {
        Error::new(Some(self), message)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.display(), self.line)
    }
}

// === impl Error ===

impl Error {
    pub(crate) fn new(location: Option<&Location>, message: impl Into<String>) -> Self {
        Self { location: location.cloned(), key: String::new(), message: message.into() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(location) = &self.location {
            write!(f, "{location}: ")?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl<T> Within for Result<T, Error> {
    fn within(self, key: &str) -> Self {
        self.map_err(|error| {
            let dot = if error.key.is_empty() || error.key.starts_with('[') { "" } else { "." };
            Error { key: format!("{key}{dot}{}", error.key), ..error }
        })
    }
}

// === impl Warning ===

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => write!(f, "{location}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}
