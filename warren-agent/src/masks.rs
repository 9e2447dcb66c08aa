//! Knows which secrets each container's output may contain, for as long as its log is kept (ADR 74).
//!
//! A log outlives its container, and a secret may have been changed or removed by the time that a line is quoted. So the
//! values are kept in two stages:
//!
//! 1. While a container runs, all values that it was ever given are in a file on the secrets' tmpfs.
//! 2. When it has ended, its log is searched for them. Those that it contains are listed beside it, where they were on
//!    disk already. The others are forgotten.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use warren_masking::Mask;

use crate::logs::Logs;

/// Ends the name of a container's file on the tmpfs.
const GIVEN: &str = ".given";
/// Name of the file beside a log.
const LOGGED: &str = "masked";
/// Most spellings that are listed for one log. A program that cuts a key at random places has many.
const MAX_LOGGED: usize = 1000;
/// Interval between searches for containers that have ended.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);

/// The values to hide in the output of this node's containers. Cheap to clone. Its methods block.
#[derive(Clone, Debug)]
pub struct Masks {
    /// The secrets' tmpfs.
    directory: PathBuf,
    logs: Logs,
}

impl Masks {
    pub(crate) fn new(directory: PathBuf, logs: Logs) -> Self {
        Self { directory, logs }
    }

    /// Whether a file on the secrets' tmpfs is one of this module's.
    pub(crate) fn owns(name: &str) -> bool {
        name.ends_with(GIVEN)
    }

    fn given(&self, container: &str) -> PathBuf {
        self.directory.join(format!("{container}{GIVEN}"))
    }

    fn logged(&self, container: &str) -> PathBuf {
        self.logs.directory(container).join(LOGGED)
    }

    /// Adds to the values that a container was given.
    pub(crate) fn remember(&self, container: &str, values: impl IntoIterator<Item = Vec<u8>>) -> io::Result<()> {
        add(&self.given(container), values)
    }

    /// Returns the mask for what a running container prints.
    pub(crate) fn of_running(&self, container: &str) -> Mask {
        Mask::new(read(&self.given(container)))
    }

    /// Returns the mask for a container's log. It has the values of the service's other containers too: a power failure
    /// leaves a log without a list, but its successor has the same secrets.
    pub(crate) fn of_log(&self, container: &str) -> Mask {
        let mut values = BTreeSet::new();
        for container in self.logs.siblings(container) {
            // In this order: `settle` writes the second file before it removes the first.
            values.extend(read(&self.given(&container)));
            values.extend(read(&self.logged(&container)));
        }
        Mask::new(values)
    }

    /// Settles the containers that have ended, forever. `lives` returns whether a container has not.
    pub(crate) async fn collect(self, lives: impl Fn(&str) -> bool) {
        loop {
            tokio::time::sleep(SETTLE_INTERVAL).await;
            let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
            let containers =
                entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(GIVEN)?.to_owned()));
            for container in Vec::from_iter(containers.filter(|container| !lives(container))) {
                let masks = self.clone();
                // The logs' file system may hang, or be full.
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || masks.settle(&container)).await {
                    tracing::debug!(%error, "cannot list the secrets in a log; retrying");
                }
            }
        }
    }

    /// Lists the values that an ended container has logged, and forgets the others.
    fn settle(&self, container: &str) -> io::Result<()> {
        if self.logs.is_written(container) {
            return Ok(());
        }
        let mask = self.of_running(container);
        let mut logged = BTreeSet::new();
        self.logs.for_each_line(container, |line| {
            if logged.len() < MAX_LOGGED {
                logged.extend(mask.values_in(line).into_iter().map(|found| line[found].to_vec()));
            }
        })?;
        add(&self.logged(container), logged)?;
        fs::remove_file(self.given(container))
    }
}

/// Reads a file with one value on each line, in base64. A file that does not exist has none.
fn read(path: &Path) -> BTreeSet<Vec<u8>> {
    fs::read_to_string(path).unwrap_or_default().lines().filter_map(|line| STANDARD.decode(line).ok()).collect()
}

/// Appends the values that such a file lacks. Creates it only if there are any.
fn add(path: &Path, values: impl IntoIterator<Item = Vec<u8>>) -> io::Result<()> {
    let known = read(path);
    // Each begins with a line break, in case a full disk has cut the last one short.
    let new = values.into_iter().filter(|value| !known.contains(value));
    let lines = String::from_iter(new.map(|value| format!("\n{}", STANDARD.encode(value))));
    if lines.is_empty() {
        return Ok(());
    }
    fs::File::options().append(true).create(true).mode(0o600).open(path)?.write_all(lines.as_bytes())
}
