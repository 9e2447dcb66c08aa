//! How readily the kernel kills a container's processes when memory runs out: like any other's. They would inherit the
//! protection that containerd has under systemd, and outlast the agent and sshd.

use std::fs;

use warren_agent_host::cgroup::processes_with;

/// Returns the `oom_score_adj` of containers. A value below the agent's own needs a capability that a nested node may
/// lack.
pub(super) fn of_containers() -> i32 {
    read("self").unwrap_or(0).max(0)
}

/// Takes the inherited protection from an additional process, and from those that it has started already. Unlike runc,
/// crun applies the spec's value only to a container's first process.
pub(super) fn unprotect(process: u32) {
    let Some(inherited @ ..0) = read(&process.to_string()) else { return };
    let wanted = of_containers().to_string();
    // An error means that the process has ended.
    let write = |process: u32| drop(fs::write(format!("/proc/{process}/oom_score_adj"), &wanted));
    write(process);
    processes_with(process).into_iter().filter(|other| read(&other.to_string()) == Some(inherited)).for_each(write);
}

fn read(process: &str) -> Option<i32> {
    fs::read_to_string(format!("/proc/{process}/oom_score_adj")).ok()?.trim().parse().ok()
}
