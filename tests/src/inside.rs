use std::{
    fs,
    io::Read as _,
    process::{Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};

use serde_json::Value;

use crate::{EXIT_ON_SIGTERM, Output, World, cli::Cli as _, until};

/// One running container of a service, inspected from its node.
#[derive(Debug)]
pub struct Inside {
    /// Container id.
    pub id: String,
    /// Process id of its first process, as seen from the node.
    pub pid: u32,
    /// Id of its node.
    pub node: String,
    /// IP addresses.
    pub addresses: Vec<String>,
}

impl Inside {
    /// Creates a service with these options and returns its only container.
    #[must_use]
    pub fn of(world: &World, name: &str, options: &[&str]) -> Self {
        world.create(name, 1, options, EXIT_ON_SIGTERM);
        Self::only(world, name)
    }

    /// Waits until the only container of a service runs, and returns it.
    #[must_use]
    pub fn only(world: &World, name: &str) -> Self {
        let container = world.container_when(name, "the container runs", |c| c["status"]["pid"].is_number());
        let inside = Self::from_json(&container);
        // It has a pid once it is created, but its environment, limits and AppArmor profile only after runc's exec.
        let is_runc = || fs::read(format!("/proc/{}/comm", inside.pid)).is_ok_and(|name| name.starts_with(b"runc:["));
        until("its program is executed", || (!is_runc()).then_some(()));
        inside
    }

    /// All running containers of a service.
    #[must_use]
    pub fn all(world: &World, name: &str) -> Vec<Self> {
        let containers = world.containers(name);
        let running = containers.iter().filter(|c| c["status"]["state"] == "CONTAINER_STATE_RUNNING");
        running.map(Self::from_json).collect()
    }

    fn from_json(container: &Value) -> Self {
        let id = container["id"].as_str().expect("an id").to_owned();
        let pid = container["status"]["pid"].as_u64().expect("a pid");
        let addresses = container["status"]["addresses"].as_array().cloned().unwrap_or_default();
        let addresses = addresses.iter().filter_map(|address| address.as_str().map(str::to_owned)).collect();
        let node = container["nodeId"].as_str().unwrap_or_default().to_owned();
        Self { id, node, pid: u32::try_from(pid).expect("a pid"), addresses }
    }

    /// Reads a file below `/proc/PID`.
    #[must_use]
    pub fn proc(&self, file: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{file}", self.pid)).unwrap_or_else(|error| panic!("{file}: {error}"));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Reads a field of `/proc/PID/status`.
    #[must_use]
    pub fn status(&self, field: &str) -> String {
        let status = self.proc("status");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("no {field}")).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Runs a program of the node in the container's UTS, IPC and network namespaces.
    #[must_use]
    pub fn enter(&self, command: &[&str]) -> String {
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--target", &self.pid.to_string(), "--uts", "--ipc", "--net"]).args(command);
        let output = nsenter.output().expect("nsenter");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs a shell command in the container; returns its exit code and output.
    #[must_use]
    pub fn shell(&self, world: &World, script: &str) -> (i32, String) {
        static EXECS: AtomicU32 = AtomicU32::new(0);
        let exec = format!("probe-{}", EXECS.fetch_add(1, Ordering::Relaxed));
        // `ctr` opens its pipes in the background, and drops the output of a process that exits before that is done.
        // So the script starts only when a byte has come through each pipe, and the input has ended.
        let handshake = "echo; echo >&2; read -r _; exec sh -c \"$0\"";
        let mut command = world.ctr_command("warren");
        command.args(["tasks", "exec", "--exec-id", &exec, &self.id, "sh", "-c", handshake, script]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ctr = command.spawn().expect("ctr");
        let has_started = ctr.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).is_ok();
        if has_started {
            // Fails if the container is killed meanwhile, which the exit code tells.
            let _ = ctr.stderr.as_mut().expect("a pipe").read_exact(&mut [0]);
        }
        let output = Output::from(&ctr.wait_with_output().expect("its output"));
        (output.code, output.stdout + &output.stderr)
    }

    /// Returns the line of `mountinfo` for a mount point.
    #[must_use]
    pub fn mount(&self, target: &str) -> String {
        let mounts = self.proc("mountinfo");
        let found = mounts.lines().find(|line| line.split(' ').nth(4) == Some(target));
        found.unwrap_or_else(|| panic!("nothing is mounted on {target}:\n{mounts}")).to_owned()
    }

    /// Reads a file of the container's cgroup; `v1` and `v2` are its names in cgroup v1 and v2.
    #[must_use]
    pub fn cgroup(&self, world: &World, controller: &str, v1: &str, v2: &str) -> String {
        let path = format!("{}/{}", world.cgroup_parent(), self.id);
        let candidates = [format!("/sys/fs/cgroup/{controller}{path}/{v1}"), format!("/sys/fs/cgroup{path}/{v2}")];
        let read = candidates.iter().find_map(|candidate| fs::read_to_string(candidate).ok());
        read.unwrap_or_else(|| panic!("none of {candidates:?}")).trim().to_owned()
    }
}
