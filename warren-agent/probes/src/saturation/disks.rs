//! How full the file systems are that a container has mounted for writing.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use warren_agent_host::mounts::{self, Mount};

/// Others may be on a server that does not answer.
const LOCAL: [&str; 9] = ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "vfat", "tmpfs"];
/// Where runtimes mount what they provide.
const OF_RUNTIMES: [&str; 6] = ["/proc", "/sys", "/dev", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"];
/// Number of a container's mounts that are read.
const MAX_MOUNTS: usize = 16;

/// The agent's own mount points, by device. `observe` lacks the capability to look into a container's root.
pub(super) struct Disks(HashMap<String, PathBuf>);

impl Disks {
    pub(super) fn of_this_process() -> Self {
        let table = mounts::read("/proc/self").unwrap_or_default();
        // The first mount of a device wins: later ones may be a container's, which must not be kept busy.
        Self(local(&table).rev().map(|mount| (mount.device.to_owned(), mount.target.into())).collect())
    }

    /// Returns the used share of each file system of a process, by its first mount point there.
    pub(super) fn used_by(&self, process: &Path) -> Vec<(String, f64)> {
        let table = mounts::read(process).unwrap_or_default();
        let mut by_device = HashMap::new();
        for mount in local(&table).filter(holds_data).take(MAX_MOUNTS) {
            by_device.entry(mount.device).or_insert(mount.target);
        }
        let shares = by_device.into_iter().filter_map(|(device, target)| {
            let inside = process.join("root").join(target.trim_start_matches('/'));
            Some((target, used_share(self.0.get(device).unwrap_or(&inside))?))
        });
        shares.collect()
    }
}

fn local(table: &str) -> impl DoubleEndedIterator<Item = Mount<'_>> {
    mounts::parse(table).filter(|mount| LOCAL.contains(&mount.file_system))
}

fn holds_data(mount: &Mount<'_>) -> bool {
    let is_of_runtime = OF_RUNTIMES.iter().any(|prefix| Path::new(&mount.target).starts_with(prefix));
    mount.is_writable && (!is_of_runtime || mount.target == "/dev/shm")
}

/// Returns the higher of the shares of blocks and of inodes. As in `df`, the blocks that only root may use are left out.
fn used_share(path: &Path) -> Option<f64> {
    let statistics = rustix::fs::statvfs(path).ok()?;
    let share = |total: u64, free: u64, available: u64| {
        let used = total.saturating_sub(free) as f64;
        used / (used + available as f64).max(1.0)
    };
    let blocks = share(statistics.f_blocks, statistics.f_bfree, statistics.f_bavail);
    Some(blocks.max(share(statistics.f_files, statistics.f_ffree, statistics.f_ffree)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writable_local_mounts_of_the_application_are_read() {
        let table = [
            r"1 0 8:1 /a /my\040data rw,relatime master:1 - ext4 /dev/sda1 rw",
            "2 0 8:1 /b /code ro - ext4 /dev/sda1 rw",
            "3 0 8:1 /c /etc/hosts rw - ext4 /dev/sda1 rw",
            "4 0 0:5 / /media rw - nfs4 server:/ rw",
            "5 0 0:6 / /dev/shm rw - tmpfs shm rw",
        ]
        .join("\n");
        let read = local(&table).filter(holds_data);
        assert_eq!(Vec::from_iter(read.map(|mount| mount.target)), ["/my data", "/dev/shm"]);
    }
}
