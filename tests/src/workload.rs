//! Lets a test's own process act as a workload, so that it knows every byte that the probes see.

use std::{
    fs::{self, File},
    os::fd::AsFd as _,
    path::PathBuf,
    process, thread,
};

use rustix::thread::move_into_link_name_space;
use warren_agent_host::paths::HostPaths;

use crate::World;

/// A cgroup and a network namespace, in which the test can act as a workload.
#[derive(Debug)]
pub struct Workload {
    cgroup: PathBuf,
    network: File,
}

impl Workload {
    /// Returns that of a process, by its name in /proc.
    #[must_use]
    pub fn of(process: &str) -> Self {
        let membership = fs::read_to_string(format!("/proc/{process}/cgroup")).expect("a process");
        let cgroup = cgroup(membership.lines().find_map(|line| line.strip_prefix("0::")).expect("a v2 cgroup"));
        Self { cgroup, network: File::open(format!("/proc/{process}/ns/net")).expect("a process") }
    }

    /// Starts an observer of only the returned workload, which it calls `host`.
    pub fn observed(world: &mut World, arguments: &[&str]) -> Self {
        let parent = world.cgroup_parent();
        world.start_observer(&[&["--dns-cgroup", &parent], arguments].concat());
        Self { cgroup: cgroup(&parent), ..Self::of("thread-self") }
    }

    /// Runs `work` as this workload. The sockets that it opens and the programs that it starts stay the workload's.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let join = |it: &Self| fs::write(it.cgroup.join("cgroup.procs"), process::id().to_string()).expect("a cgroup");
        let own = Self::of("thread-self");
        join(self);
        let inside = || {
            move_into_link_name_space(self.network.as_fd(), None).expect("a namespace");
            work()
        };
        let result = thread::scope(|scope| scope.spawn(inside).join());
        join(&own);
        result.expect("no panic")
    }
}

fn cgroup(path: &str) -> PathBuf {
    HostPaths::default().cgroup2().expect("cgroup v2").join(path.trim_start_matches('/'))
}
