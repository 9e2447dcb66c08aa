//! Why restic has failed. Before version 0.17, every cause has the exit code 1, so its text decides.

use std::{
    collections::BTreeMap,
    io,
    time::{Duration, Instant},
};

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
    /// The storage answers, and rejects the credentials or keeps rejecting a write.
    #[error("the storage refuses restic; check its credentials and its free space: {0}")]
    Refused(String),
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
        } else if let Some(line) = find(WRONG_KEYS) {
            Self::Refused(line)
        } else if find(&["open config file", NO_BUCKET])
            .is_some_and(|line| has_any(&line, &["no such file", "does not exist"]))
        {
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

/// In the words of Linux, rest-server, MinIO, Backblaze B2, Ceph and StorageGRID.
const FULL: &[&str] = &[
    "no space left on device",
    "quota exceeded",
    "insufficient storage",
    "reached its minimum free",
    "storage cap exceeded",
    "quotaexceeded",
    "byte limit exceeded",
];
const WRONG_KEYS: &[&str] = &["access key id you provided", "signature we calculated"];
const NO_BUCKET: &str = "bucket does not exist";
/// Failures of the network, and of a server that is busy or restarting. They may pass.
const PASSING: &[&str] = &[
    " tcp",
    "timeout",
    "timed out",
    "deadline",
    "eof",
    "connection",
    "http2",
    "stream error",
    "context canceled",
    "unavailable",
    "gateway",
    "request rate",
    "slow down",
    "too many requests",
    "not initialized",
    "no tomes",
];
/// How long a storage may reject the same write. Many have no words of their own for being full.
const REJECTIONS: Duration = Duration::from_secs(15);

/// Follows the failures that restic retries, which it would do for 15 minutes.
#[derive(Debug, Default)]
pub(crate) struct RetryMessages {
    /// When each write was first rejected.
    rejected: BTreeMap<String, Instant>,
}

impl RetryMessages {
    /// Reads a line of stderr, and fails if further retries are in vain.
    pub(crate) fn check(&mut self, line: &str, now: Instant) -> Result<(), Error> {
        let Some((request, cause)) = line.split_once("retrying") else { return Ok(()) };
        if [FULL, WRONG_KEYS, &[NO_BUCKET, "read-only file system"]].iter().any(|signs| has_any(cause, signs)) {
            return Err(Error::of_output(&[line.to_owned()]));
        }
        if request.contains("Save(") && !has_any(cause, PASSING) {
            let first = *self.rejected.entry(request.to_owned()).or_insert(now);
            if now - first >= REJECTIONS {
                return Err(Error::Refused(plain(line).concat()));
            }
        }
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds restic is ended if a write keeps failing like this.
    fn patience(cause: &str) -> Option<u64> {
        let line = format!("Save(<data/011a19a1fa>) returned error, retrying after 1.3s: client.PutObject: {cause}");
        let began = Instant::now();
        let mut retries = RetryMessages::default();
        (0..100).find(|second| retries.check(&line, began + Duration::from_secs(*second)).is_err())
    }

    #[test]
    fn only_failures_that_may_pass_are_retried_for_long() {
        assert_eq!(patience("Storage backend has reached its minimum free drive threshold."), Some(0));
        assert_eq!(patience("Cannot upload files, storage cap exceeded."), Some(0));
        assert_eq!(patience("Access Denied."), Some(15));
        assert_eq!(patience("dial tcp 192.0.2.1:443: connect: network is unreachable"), None);
        assert_eq!(patience("Please reduce your request rate."), None);
    }
}
