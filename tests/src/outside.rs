use std::process::Command;

use crate::{
    cli::Cli as _,
    process::{Process, find, until},
    world::{World, run},
};

/// Simulated machine outside the node: a network namespace connected to the node by a veth pair.
#[derive(Debug)]
pub struct ExternalHost {
    name: String,
}

impl ExternalHost {
    /// Address of the node on the link.
    pub const HERE: &'static str = "192.0.2.1";
    /// Address of the outside machine on the link.
    pub const THERE: &'static str = "192.0.2.2";

    /// Creates the network namespace and the link; both are removed when this value is dropped.
    #[must_use]
    pub fn new(world: &World) -> Self {
        let name = world.cgroup_parent().trim_start_matches('/').to_owned();
        let ip = |arguments: &str| drop(run("ip", &arguments.split(' ').collect::<Vec<_>>()).succeeded());
        ip(&format!("netns add {name}"));
        ip(&format!("link add wire type veth peer name wire netns {name}"));
        ip(&format!("addr add {}/24 dev wire", Self::HERE));
        ip("link set wire up");
        ip(&format!("-n {name} addr add {}/24 dev wire", Self::THERE));
        ip(&format!("-n {name} link set wire up"));
        ip(&format!("-n {name} link set lo up"));
        Self { name }
    }

    /// Name of its network namespace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Builds a command that runs `program` in this machine's network namespace.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(find(program));
        command
    }

    /// Fetches `http://URL/` from this machine and returns the body; empty on failure.
    #[must_use]
    pub fn fetch(&self, url: &str) -> String {
        let mut command = self.command("busybox");
        let output =
            command.args(["timeout", "2", "busybox", "wget", "-q", "-O", "-", &format!("http://{url}/")]).output();
        String::from_utf8_lossy(&output.expect("busybox").stdout).trim().to_owned()
    }
}

impl Drop for ExternalHost {
    fn drop(&mut self) {
        let _ = run("ip", &["netns", "del", &self.name]);
    }
}

/// Starts a cluster of two nodes: one in the test's [`World`], one on an [`ExternalHost`]. Also returns the second
/// node's agent.
#[must_use]
pub fn start_two_nodes(name: &str, options: &[&str]) -> (World, ExternalHost, Process) {
    let world = World::empty(name);
    let other = ExternalHost::new(&world);
    let mut world = world.and_containerd();
    world.start_manager();
    world.start_agent(&[&["--advertise-addr", ExternalHost::HERE], options].concat());
    let second = start_second_agent(&world, &other, options);
    world.wait_ready();
    wait_both_ready(&world);
    (world, other, second)
}

/// Starts the second node's agent.
#[must_use]
pub fn start_second_agent(world: &World, other: &ExternalHost, options: &[&str]) -> Process {
    world.start_other_agent("node-2", other.name(), &[&["--advertise-addr", ExternalHost::THERE], options].concat())
}

/// Waits until both nodes are ready.
pub fn wait_both_ready(world: &World) {
    until("both nodes are ready", || {
        let nodes = world.warren(&["node", "ls"]).succeeded();
        (nodes.matches("ready").count() == 2).then_some(())
    });
}
