//! Captures the end of what a check's command prints.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, FileType, Mode, mknodat};
use tokio::{io::AsyncReadExt as _, net::unix::pipe};

use crate::{masks::Masks, runtime::Streams};

/// Bytes that are quoted. They become part of a status, which is an entry of the managers' Raft log.
const MAX_EXCERPT: usize = 200;
/// Bytes that are kept until then, so that a secret which reaches into the excerpt is still found.
const MAX_OUTPUT: usize = 16 << 10;

/// What it takes to quote the output of commands.
#[derive(Clone, Debug)]
pub(super) struct Outputs {
    /// Directory for the pipes.
    pub(super) pipes: PathBuf,
    pub(super) masks: Masks,
}

impl Outputs {
    /// Returns the end of what a command in a container has printed, on one line and without secrets.
    pub(super) fn excerpt(&self, container: &str, printed: &[u8]) -> String {
        let masked = self.masks.of_running(container).apply(printed);
        let end = &masked[masked.len().saturating_sub(MAX_EXCERPT)..];
        String::from_utf8_lossy(end).split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// A named pipe for one run of a command.
pub(super) struct CheckOutput {
    path: PathBuf,
    pipe: pipe::Receiver,
}

impl CheckOutput {
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let path = directory.join(format!("{:016x}", rand::random::<u64>()));
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        // Also open for writing, so that it does not read as closed before the command has started.
        let pipe = pipe::OpenOptions::new().read_write(true).open_receiver(&path)?;
        Ok(Self { path, pipe })
    }

    pub(super) fn streams(&self) -> Streams {
        Streams::output_to(&self.path)
    }

    /// Reads while `run` does its work. Returns its result, and the end of the output.
    pub(super) async fn during<T>(mut self, run: impl Future<Output = T>) -> (T, Vec<u8>) {
        let mut run = std::pin::pin!(run);
        // As large as the pipe, so that the last read empties it.
        let mut buffer = vec![0; 64 << 10];
        let mut tail = Vec::new();
        let mut keep = |bytes: &[u8]| {
            tail.extend_from_slice(bytes);
            tail.drain(..tail.len().saturating_sub(MAX_OUTPUT));
        };
        let result = loop {
            tokio::select! {
                result = &mut run => break result,
                Ok(length) = self.pipe.read(&mut buffer) => keep(&buffer[..length]),
            }
        };
        let length = rustix::io::read(&self.pipe, &mut buffer[..]).unwrap_or(0);
        keep(&buffer[..length]);
        (result, tail)
    }
}

impl Drop for CheckOutput {
    fn drop(&mut self) {
        // What is left is removed when the agent starts.
        let _ = fs::remove_file(&self.path);
    }
}
