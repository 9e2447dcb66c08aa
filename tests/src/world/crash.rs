//! What a crash of containerd, or of the whole machine, does to a world.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::{
    mount::{UnmountFlags, unmount},
    process::{Pid, Signal, kill_process},
};

use super::World;
use crate::process::until;

/// How the names of those files of a world begin that a real machine has in /run.
const VOLATILE: [&str; 5] = ["state", "netns", "secrets", "c.sock", "w.sock"];
/// Where runc has the state of the containers of all worlds.
const RUNC_ROOT: &str = "/run/containerd/runc/warren";

impl World {
    /// Kills containerd with SIGKILL; containers keep running.
    pub fn kill_containerd(&mut self) {
        self.containerd.take().expect("it runs").kill();
    }

    /// Kills the containers and all processes in the UTS namespace `machine`, and removes what would not survive a reboot.
    /// Unlike in a real power failure, data that was written but not synced survives.
    pub(crate) fn lose_power(&mut self, machine: &Path) {
        until("the machine's processes have ended", || {
            let processes = [processes_in(machine), self.container_processes()].concat();
            for pid in &processes {
                let _ = kill_process(*pid, Signal::KILL);
            }
            processes.is_empty().then_some(())
        });
        (self.agent, self.containerd) = (None, None);
        let mounts = fs::read_to_string("/proc/self/mounts").expect("readable");
        let volatile = mounts.lines().rev().filter(|line| !line.starts_with(crate::Disk::SOURCE));
        let targets = volatile.filter_map(|line| line.split(' ').nth(1));
        for target in targets.filter(|target| Path::new(target).starts_with(self.directory.path())) {
            let _ = unmount(target, UnmountFlags::DETACH);
        }
        for bundle in entries(self.path("state/io.containerd.runtime.v2.task/warren")) {
            let shim = fs::read_to_string(bundle.join("address")).unwrap_or_default();
            let _ = fs::remove_file(shim.trim_start_matches("unix://"));
            let _ = fs::remove_dir_all(Path::new(RUNC_ROOT).join(bundle.file_name().expect("a container's id")));
        }
        for path in entries(self.directory.path().to_owned()) {
            let name = path.file_name().expect("a name").to_string_lossy();
            if VOLATILE.iter().any(|start| name.starts_with(start)) {
                let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
            }
        }
        let _ = fs::remove_dir_all(self.pins());
        for cgroup in self.cgroups().into_iter().flat_map(entries) {
            let _ = fs::remove_dir(cgroup);
        }
    }

    fn container_processes(&self) -> Vec<Pid> {
        let cgroups = self.cgroups().into_iter().flat_map(entries);
        let listed: String =
            cgroups.filter_map(|cgroup| fs::read_to_string(cgroup.join("cgroup.procs")).ok()).collect();
        listed.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
    }
}

/// Lists the processes in the UTS namespace that is mounted at a path.
fn processes_in(namespace: &Path) -> Vec<Pid> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let wanted = identity(namespace).expect("a namespace");
    let inside = entries("/proc".into()).filter(|process| identity(&process.join("ns/uts")) == Some(wanted));
    inside.filter_map(|process| Pid::from_raw(process.file_name()?.to_str()?.parse().ok()?)).collect()
}

fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
