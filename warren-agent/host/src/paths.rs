//! Paths of the host's file systems, which an agent in a container may have at other places than `/proc` and
//! `/sys/fs/cgroup`.
//!
//! What the agent reads about itself is always in its own `/proc/self`.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Where the host's file systems are mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPaths {
    /// The host's proc filesystem.
    pub proc_root: PathBuf,
    /// Directory of the host's cgroup filesystems. Without it, the mount table is searched.
    pub cgroup_root: Option<PathBuf>,
}

impl Default for HostPaths {
    fn default() -> Self {
        Self { proc_root: PathBuf::from("/proc"), cgroup_root: None }
    }
}

impl HostPaths {
    /// Returns the mount point of the cgroup v2 hierarchy, which may exist beside v1 hierarchies.
    #[must_use]
    pub fn cgroup2(&self) -> Option<PathBuf> {
        let Some(root) = &self.cgroup_root else {
            return mounted_cgroup2(&fs::read_to_string("/proc/self/mounts").ok()?);
        };
        // Beside v1 hierarchies, its usual mount point is `unified`.
        [root.clone(), root.join("unified")].into_iter().find(|path| is_cgroup2(path))
    }

    /// Returns the directory where cgroup filesystems should be mounted, for messages.
    #[must_use]
    pub fn expected_cgroups(&self) -> &Path {
        self.cgroup_root.as_deref().unwrap_or(Path::new("/sys/fs/cgroup"))
    }

    /// Whether only this process's own cgroup is visible, and none of the host's others: in a container with a cgroup
    /// namespace of its own.
    #[must_use]
    pub fn has_only_own_cgroup(&self) -> bool {
        self.cgroup2().is_some_and(|mount| is_own_cgroup(&mount, std::process::id()))
    }

    /// Returns the `/proc` directory of a process.
    #[must_use]
    pub fn process(&self, pid: u32) -> PathBuf {
        self.proc_root.join(pid.to_string())
    }

    /// Returns the id of a process's cgroup in the v2 hierarchy, which is its directory's inode number.
    #[must_use]
    pub fn cgroup_of(&self, pid: u32) -> Option<u64> {
        let membership = fs::read_to_string(self.process(pid).join("cgroup")).ok()?;
        let path = membership.lines().find_map(|line| line.strip_prefix("0::/"))?;
        // In a cgroup namespace, the root is not the host's, and other cgroups may be outside.
        if path.is_empty() || path.starts_with("..") {
            return None;
        }
        fs::metadata(self.cgroup2()?.join(path)).ok().map(|metadata| metadata.ino())
    }

    /// Returns the ids of a process in the PID namespace of the host and in those below it, down to its own. `process`
    /// is a PID or `self`. Empty if there is no such process.
    #[must_use]
    pub fn pids_of(&self, process: &str) -> Vec<u32> {
        let status = fs::read_to_string(self.proc_root.join(process).join("status")).unwrap_or_default();
        let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
        ids.split_whitespace().filter_map(|id| id.parse().ok()).collect()
    }

    /// Lists the PIDs of the host.
    #[must_use]
    pub fn processes(&self) -> Vec<u32> {
        let entries = fs::read_dir(&self.proc_root).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }
}

fn mounted_cgroup2(mounts: &str) -> Option<PathBuf> {
    let mut fields = mounts.lines().map(|line| line.split(' '));
    fields.find_map(|mut line| {
        let (target, kind) = (line.nth(1)?, line.next()?);
        (kind == "cgroup2").then(|| PathBuf::from(target))
    })
}

/// Whether a directory is the cgroup of this process, and not the root of all cgroups.
fn is_own_cgroup(directory: &Path, pid: u32) -> bool {
    // The root has no such file.
    let is_root = !directory.join("cgroup.events").exists();
    let processes = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    !is_root && processes.lines().any(|line| line.parse::<u32>() == Ok(pid))
}

fn is_cgroup2(path: &Path) -> bool {
    const CGROUP2_SUPER_MAGIC: i64 = 0x6367_7270;
    rustix::fs::statfs(path).is_ok_and(|stat| stat.f_type == CGROUP2_SUPER_MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_read_below_the_given_root() {
        let root = tempfile::tempdir().expect("a directory");
        for (pid, status) in [("7", "Name:\tsh\nNSpid:\t7\n"), ("812", "NSpid:\t812\t1\n"), ("sys", "")] {
            fs::create_dir(root.path().join(pid)).expect("writable");
            fs::write(root.path().join(pid).join("status"), status).expect("writable");
        }
        let host = HostPaths { proc_root: root.path().to_owned(), cgroup_root: Some(root.path().to_owned()) };
        let mut processes = host.processes();
        processes.sort_unstable();
        assert_eq!(processes, [7, 812]);
        assert_eq!((host.pids_of("812"), host.pids_of("9")), (vec![812, 1], Vec::new()));
        assert_eq!(host.cgroup2(), None, "it is no cgroup filesystem");
    }

    #[test]
    fn a_cgroup_namespace_is_recognised() {
        let mount = tempfile::tempdir().expect("a directory");
        fs::write(mount.path().join("cgroup.procs"), "7\n812\n").expect("writable");
        assert!(!is_own_cgroup(mount.path(), 812), "the host's root");
        fs::write(mount.path().join("cgroup.events"), "populated 1\n").expect("writable");
        assert!(is_own_cgroup(mount.path(), 812));
        assert!(!is_own_cgroup(mount.path(), 81), "in a node that is a container");
    }

    #[test]
    fn the_cgroup2_mount_is_found_beside_v1_hierarchies() {
        let mounts = "proc /proc proc rw 0 0\ncgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n\
                      cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        assert_eq!(mounted_cgroup2(mounts), Some(PathBuf::from("/sys/fs/cgroup/unified")));
        assert_eq!(mounted_cgroup2("cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n"), None);
    }
}
