//! Finds and reads the `resolv.conf` of a container.
//!
//! Engines mount it from a file of the host. That file is read, because `/proc/PID/root` takes a capability that
//! `observe` does not have.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};
use warren_agent_host::mounts;

use super::SearchList;

const PATH: &str = "/etc/resolv.conf";
/// Number of bytes that are read. A container can write to its file.
const MAX_LEN: u64 = 8192;

impl SearchList {
    /// Returns the list of this process, which containers of other engines usually inherit.
    pub fn of_host() -> Self {
        Self::parse(&fs::read_to_string(PATH).unwrap_or_default())
    }

    /// Reads the list in a file; `None` if that is not a readable, regular file.
    pub(super) fn read(path: &Path) -> Option<Self> {
        fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut text = Vec::new();
        File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?).take(MAX_LEN).read_to_end(&mut text).ok()?;
        Some(Self::parse(&String::from_utf8_lossy(&text)))
    }
}

/// Returns where the agent sees the `resolv.conf` of the process with this directory in `/proc`.
pub(super) fn find(process: &Path) -> Option<PathBuf> {
    source(&mounts::read(process).ok()?, &mounts::read("/proc/self").ok()?)
}

fn source(theirs: &str, ours: &str) -> Option<PathBuf> {
    let file = mounts::parse(theirs).rfind(|mount| mount.target == PATH)?;
    let mut of_device = mounts::parse(ours).filter(|mount| mount.device == file.device);
    of_device.find_map(|mount| {
        Some(Path::new(&mount.target).iter().chain(Path::new(&file.root).strip_prefix(mount.root).ok()?).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_found_through_a_mount_of_its_device() {
        let theirs = "7 1 0:50 / / rw\n8 7 8:2 /@var/lib/docker/c/resolv.conf /etc/resolv.conf rw";
        let ours = "1 0 8:1 / / rw\n2 1 8:2 /@home /home rw\n3 1 8:2 /@var /var rw";
        assert_eq!(source(theirs, ours), Some(PathBuf::from("/var/lib/docker/c/resolv.conf")));
        assert_eq!(source(theirs, "1 0 0:60 / / rw"), None, "the agent is in a container");
        assert_eq!(source("7 1 0:50 / / rw", ours), None, "the file is the image's");
    }

    #[test]
    fn only_regular_files_are_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&file, b"\xff\nsearch lan").expect("writable");
        std::os::unix::fs::symlink(&file, &link).expect("writable");
        assert_eq!(SearchList::read(&file), Some(SearchList::of(["lan"])));
        assert_eq!((SearchList::read(&link), SearchList::read(directory.path())), (None, None));
    }
}
