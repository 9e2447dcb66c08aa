//! How commits and followed branches are put into words, by managers and clients alike.

use std::fmt;

use crate::v1::{Commit, ProjectBranch, StackSource};

impl Commit {
    /// Returns the beginning of its id, as Git shows it.
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..7).unwrap_or(&self.id)
    }
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commit {} (\"{}\" by {})", self.short_id(), self.subject, self.author)
    }
}

impl fmt::Display for ProjectBranch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.directory.is_empty() {
            write!(f, "{} in ", self.directory)?;
        }
        write!(f, "branch {} of {}", self.name, self.repository)
    }
}

impl StackSource {
    /// Says why the stack does not run its commit, as the rest of a sentence that begins with the commit.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        match (self.error.as_str(), self.rollback.as_str()) {
            ("", "") => None,
            ("", rollback) => Some(format!("was undone: {rollback}")),
            (error, _) if self.will_retry => Some(format!("cannot be deployed yet: {error}")),
            (error, _) => Some(format!("cannot be deployed: {error}")),
        }
    }
}
