//! Why restic has failed. Before version 0.17, every cause has the exit code 1, so its text decides.

use std::io;

/// Most characters of restic's output in an error.
const MAX_DETAIL: usize = 400;

/// Why restic has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no such program, or it is too old.
    #[error("restic 0.14 or later is not installed: install the package restic")]
    NotInstalled,
    /// The URL or the credentials cannot be right.
    #[error("{0}")]
    Invalid(String),
    /// The storage answers, and has no repository there.
    #[error("there is no repository at that location; a directory must be on a file system that all machines mount")]
    NoRepository,
    /// No key of the repository fits.
    #[error("wrong password for the repository")]
    WrongPassword,
    /// Another restic holds a lock, or has left one that is not stale yet.
    #[error(
        "the repository is locked by {0}: if that process has ended, wait 30 minutes or run `restic unlock --remove-all`"
    )]
    Locked(String),
    /// A write has failed for lack of room.
    #[error("the repository or a disk of this machine is full: {0}")]
    Full(String),
    /// The storage does not answer.
    #[error("the repository is unreachable: {0}")]
    Unreachable(String),
    /// Any other failure, in restic's words.
    #[error("restic: {0}")]
    Failed(String),
    /// It could not be started, or its output could not be read.
    #[error("cannot run restic: {0}")]
    Io(#[from] io::Error),
}

impl Error {
    /// Finds the cause in what restic has written to stderr.
    pub(crate) fn of_output(stderr: &[String]) -> Self {
        let lines: Vec<_> = stderr.iter().flat_map(|line| plain(line)).collect();
        let find = |signs: &[&str]| lines.iter().find(|line| has_any(line, signs)).cloned();

        if find(&["wrong password or no key found"]).is_some() {
            Self::WrongPassword
        } else if let Some(line) = find(&["already locked"]) {
            let holder = line.split(" by ").nth(1).unwrap_or("another process");
            Self::Locked(holder.to_owned())
        } else if let Some(line) = find(FULL) {
            Self::Full(line)
        } else if let Some(line) = find(&["dial tcp", "ssh: connect to host", "could not resolve hostname"]) {
            Self::Unreachable(line)
        } else if find(&["open config file"]).is_some_and(|line| has_any(&line, &["no such file", "does not exist"])) {
            Self::NoRepository
        } else {
            // The first line tends to have the cause, and the fatal one its consequence.
            let mut told = Vec::from_iter(lines.first().cloned().into_iter().chain(find(&["fatal: "])));
            told.dedup();
            Self::Failed(told.join("; ").replace("Fatal: ", ""))
        }
    }

    /// Whether any other work with the repository would fail too.
    #[must_use]
    pub fn is_of_repository(&self) -> bool {
        !matches!(self, Self::Failed(_) | Self::Io(_))
    }
}

const FULL: &[&str] = &["no space left on device", "quota exceeded", "insufficient storage"];

/// Whether a line of stderr reports a failure that restic would retry in vain for minutes.
pub(crate) fn is_hopeless(line: &str) -> bool {
    line.contains("retrying") && (has_any(line, FULL) || has_any(line, &["read-only file system"]))
}

fn has_any(line: &str, signs: &[&str]) -> bool {
    let line = line.to_lowercase();
    signs.iter().any(|sign| line.contains(sign))
}

/// Returns the lines of a message, which later versions wrap in JSON.
fn plain(line: &str) -> Vec<String> {
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let lines = json["message"].as_str().unwrap_or(line).lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| line.chars().filter(|c| !c.is_control()).take(MAX_DETAIL).collect()).collect()
}
