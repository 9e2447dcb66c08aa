//! The mount table of a process: see proc_pid_mountinfo(5).

use std::{fs, io, path::Path};

/// A line of a mount table: the directory or file `root` of a device is visible at `target`.
#[derive(Debug)]
pub struct Mount<'a> {
    /// Major and minor number.
    pub device: &'a str,
    /// A path on the device.
    pub root: String,
    /// A path below the process's root.
    pub target: String,
    /// Whether the mount allows writes.
    pub is_writable: bool,
    /// The type of its file system.
    pub file_system: &'a str,
    /// The options of that, separated by commas.
    pub(crate) options: &'a str,
}

/// Reads the table of the process with this directory in `/proc`.
pub fn read(process: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(process.as_ref().join("mountinfo"))?).into_owned())
}

/// Returns the mounts of a table, in its order.
pub fn parse(table: &str) -> impl DoubleEndedIterator<Item = Mount<'_>> {
    table.lines().filter_map(|line| {
        let (of_mount, of_file_system) = line.split_once(" - ").unwrap_or((line, ""));
        let mut of_mount = of_mount.split(' ');
        let mut of_file_system = of_file_system.split(' ');
        Some(Mount {
            device: of_mount.nth(2)?,
            root: unescape(of_mount.next()?),
            target: unescape(of_mount.next()?),
            is_writable: of_mount.next()?.starts_with("rw"),
            file_system: of_file_system.next()?,
            options: of_file_system.nth(1).unwrap_or_default(),
        })
    })
}

fn unescape(path: &str) -> String {
    if !path.contains('\\') {
        return path.to_owned();
    }
    path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\")
}
