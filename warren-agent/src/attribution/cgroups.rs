//! Finds containers in the cgroup v2 tree by the names that engines give to cgroups, with the systemd and with the
//! cgroupfs driver.

use std::{
    collections::HashMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::host::HostPaths;

/// Length of the ids of Docker, Podman, CRI-O and the CRI plugin of containerd, in hexadecimal digits.
const ID_LEN: usize = 64;
/// Depth of the search. Kubernetes with the systemd driver nests a container's cgroup four levels deep. Docker adds two
/// levels above these if the node itself is a container, as with the tool `kind`.
const MAX_DEPTH: usize = 8;

/// What engines prepend to the container's id, and the engine. Docker and Kubernetes with the cgroupfs driver prepend
/// nothing.
const PREFIXES: [(&str, &str); 7] = [
    ("cri-containerd-", "containerd"),
    ("docker-", "docker"),
    // With `--cgroups=split`, as in Podman's Quadlet units.
    ("libpod-payload-", "podman"),
    ("libpod-", "podman"),
    ("crio-", "cri-o"),
    ("nerdctl-", "nerdctl"),
    ("", ""),
];

/// A running container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) id: String,
    /// Id of the cgroup that its processes are in: crun creates one inside the container's own.
    pub(super) cgroup: u64,
    /// Its first process; 0 if it is unknown.
    pub(super) pid: u32,
    /// Directory of the cgroup.
    pub(super) directory: PathBuf,
}

/// Parses a cgroup's name into the container's id and the engine. The engine is empty if only the parent directory
/// shows it.
fn parse(name: &str) -> Option<(&str, &'static str)> {
    let name = name.strip_suffix(".scope").unwrap_or(name);
    PREFIXES.iter().find_map(|(prefix, engine)| {
        let id = name.strip_prefix(prefix)?;
        (id.len() == ID_LEN && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some((id, *engine))
    })
}

/// Lists the running containers.
pub(super) fn containers(host: &HostPaths) -> Vec<Found> {
    let Some(mount) = host.cgroup2() else { return Vec::new() };
    // In another PID namespace than the host's, the cgroups' files do not show the host's PIDs.
    let own_pids = host.pids_of("self").len();
    let first = if own_pids > 1 { first_processes(host) } else { HashMap::new() };
    let mut found = Vec::new();
    search(&mount, MAX_DEPTH, &mut |directory, name| {
        if let Some((id, _)) = parse(name)
            && let Some((directory, listed)) = first_process(host, directory)
        {
            let pid = if own_pids > 1 { first.get(id).copied().unwrap_or_default() } else { listed };
            found.extend(id_of(&directory).map(|cgroup| Found { id: id.to_owned(), cgroup, pid, directory }));
        }
        // Containers may be inside of others.
        false
    });
    found
}

/// Returns the id of a cgroup by its directory.
pub(super) fn id_of(directory: &Path) -> Option<u64> {
    fs::metadata(directory).map(|metadata| metadata.ino()).ok()
}

/// Calls `visit` with each directory and its name, and does not descend where it returns true.
fn search(directory: &Path, depth: usize, visit: &mut impl FnMut(&Path, &str) -> bool) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        let path = entry.path();
        if !visit(&path, &entry.file_name().to_string_lossy()) && depth > 1 {
            search(&path, depth - 1, visit);
        }
    }
}

/// Returns the cgroup with the first process of a container, and that process.
fn first_process(host: &HostPaths, directory: &Path) -> Option<(PathBuf, u32)> {
    // `container` is crun's; systemd in a container creates `init.scope`, Docker in Docker `init`.
    let candidates = ["", "container", "init.scope", "init"].map(|below| directory.join(below));
    candidates.into_iter().find_map(|cgroup| {
        let listed = fs::read_to_string(cgroup.join("cgroup.procs")).ok()?;
        let pids: Vec<u32> = listed.lines().filter_map(|line| line.parse().ok()).collect();
        let first = pids.iter().copied().find(|pid| is_init(host, *pid)).or_else(|| pids.first().copied());
        first.map(|pid| (cgroup, pid))
    })
}

/// Whether a process is the first of its PID namespace, and not of the host's.
fn is_init(host: &HostPaths, pid: u32) -> bool {
    let ids = host.pids_of(&pid.to_string());
    ids.len() > 1 && ids.last() == Some(&1)
}

/// Finds the first process of each container by the paths of the processes' cgroups.
fn first_processes(host: &HostPaths) -> HashMap<String, u32> {
    let mut first = HashMap::<String, (bool, u32)>::new();
    for pid in host.processes() {
        let cgroups = fs::read_to_string(host.process(pid).join("cgroup")).unwrap_or_default();
        let path = cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
        // A container may be inside of another.
        let Some((id, _)) = path.rsplit('/').find_map(parse) else { continue };
        let rank = (!is_init(host, pid), pid);
        first.entry(id.to_owned()).and_modify(|known| *known = rank.min(*known)).or_insert(rank);
    }
    first.into_iter().map(|(id, (_, pid))| (id, pid)).collect()
}

/// Derives a container's engine from its cgroup's path; `container` if unknown.
pub(super) fn runtime_of(host: &HostPaths, cgroup: u64) -> &'static str {
    let mut path = None;
    if let Some(mount) = host.cgroup2() {
        search(&mount, MAX_DEPTH, &mut |directory, _| {
            if path.is_none() && id_of(directory) == Some(cgroup) {
                path = Some(directory.to_owned());
            }
            path.is_some()
        });
    }
    path.map_or("container", |path| engine(&path))
}

/// Whether a cgroup is that of a step of a build, with Docker's systemd driver. It is named like that of a container, but
/// BuildKit's IDs have 25 characters.
fn is_build_step(name: &str) -> bool {
    let id = name.strip_prefix("docker-").and_then(|name| name.strip_suffix(".scope"));
    // Versions that run runc without `--systemd-cgroup` get systemd's notation as the name.
    id.or_else(|| name.split_once(":docker:").map(|(_, id)| id)).is_some_and(|id| id.len() == 25)
}

fn engine(path: &Path) -> &'static str {
    let names: Vec<_> = path.iter().filter_map(|name| name.to_str()).collect();
    let by_name = names.iter().rev().find_map(|name| parse(name)).map(|(_, engine)| engine);
    // The builder of Docker runs each step of an image in a container.
    if names.contains(&super::BUILDKIT) || names.last().is_some_and(|name| is_build_step(name)) {
        return super::BUILDKIT;
    }
    match by_name.filter(|engine| !engine.is_empty()) {
        Some(engine) => engine,
        None if names.contains(&"docker") => "docker",
        None if names.iter().any(|name| name.starts_with("kubepods")) => "kubernetes",
        None if names.iter().any(|name| name.starts_with("libpod")) => "podman",
        None => "container",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_processes_are_found_without_the_hosts_pid_namespace() {
        let root = tempfile::tempdir().expect("a directory");
        let [pod, inner, other] = ["0123", "4567", "89ab"].map(|digits| digits.repeat(16));
        let scope = format!("0::/../../cri-containerd-{pod}.scope");
        for (pid, ids, cgroup) in [
            (1, "1", "0::/../../../init.scope".to_owned()),
            (40, "40 9", scope.clone()),
            (50, "50 1", scope.clone()),
            (60, "60 20 1", format!("{scope}/docker/{inner}")),
            // In the host's PID namespace.
            (71, "71", format!("1:cpu:/\n0::/../docker-{other}.scope")),
            (70, "70", format!("0::/../docker-{other}.scope")),
        ] {
            let process = root.path().join(pid.to_string());
            fs::create_dir(&process).expect("writable");
            fs::write(process.join("status"), format!("NSpid:\t{}\n", ids.replace(' ', "\t"))).expect("writable");
            fs::write(process.join("cgroup"), cgroup + "\n").expect("writable");
        }
        let host = HostPaths { proc_root: root.path().to_owned(), cgroup_root: None };
        assert_eq!(first_processes(&host), HashMap::from([(pod, 50), (inner, 60), (other, 70)]));
    }

    #[test]
    fn container_and_engine_are_read_from_cgroup_paths() {
        let id = "0123456789abcdef".repeat(4);
        let pod = "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1f2e.slice";
        for (path, expected) in [
            (format!("{pod}/cri-containerd-{id}.scope"), "containerd"),
            (format!("{pod}/crio-{id}.scope"), "cri-o"),
            (format!("kubepods/burstable/pod1f2e/{id}"), "kubernetes"),
            (format!("system.slice/docker-{id}.scope"), "docker"),
            (format!("docker/{id}"), "docker"),
            (format!("docker/buildkit/{id}"), "buildkit"),
            (format!("machine.slice/libpod-{id}.scope/container"), "podman"),
            (format!("libpod_parent/libpod-{id}"), "podman"),
            (format!("warren/{id}"), "container"),
        ] {
            assert_eq!(engine(Path::new(&path)), expected, "{path}");
            assert!(Path::new(&path).iter().any(|name| parse(name.to_str().expect("text")).is_some()), "{path}");
        }
        for step in ["docker-o3wn4zcyvj5b1b2rbzn0wq3xk.scope", "system.slice:docker:o3wn4zcyvj5b1b2rbzn0wq3xk"] {
            assert_eq!(engine(&Path::new("system.slice").join(step)), "buildkit", "{step}");
        }
        for other in ["crio-conmon-0123.scope", "docker.service", "user.slice", &id[1..]] {
            assert_eq!(parse(other), None, "{other}");
        }
        assert_eq!(parse(&format!("libpod-conmon-{id}.scope")), None, "the monitor beside a container");
    }
}
