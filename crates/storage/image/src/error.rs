//! Errors of archives and images.

use std::{io, path::PathBuf};

/// Why an image cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An image or archive is invalid or incomplete.
    #[error("{what} is not a usable image: {why}")]
    BadImage {
        /// Its name or path.
        what: String,
        /// Why it cannot be used.
        why: String,
    },
    /// The disk for temporary files is nearly full.
    #[error("there is no room for the image: {0}")]
    NoRoom(String),
    /// A file operation failed.
    #[error("{action} {}: {cause}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Why it failed.
        cause: io::Error,
    },
}

impl Error {
    /// Creates an [`Error::BadImage`].
    pub fn bad_image(what: impl Into<String>, why: impl ToString) -> Self {
        Self::BadImage { what: what.into(), why: why.to_string() }
    }
}
