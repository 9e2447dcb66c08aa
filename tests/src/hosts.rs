use std::{io, process::Command};

use crate::{
    process::{Process, find, until},
    world::{World, run},
};

/// Simulated machines, each a network namespace, either connected to one network or cut off from it. Removed when
/// dropped.
#[derive(Debug)]
pub struct Hosts {
    names: Vec<String>,
}

pub(crate) fn ip(arguments: &str) {
    let _ = run("ip", &arguments.split(' ').collect::<Vec<_>>()).succeeded();
}

/// Bridge of the connected machines, and bridge of those that are cut off.
pub(crate) const NETWORK: &str = "together";
const ELSEWHERE: &str = "elsewhere";

impl Hosts {
    /// Address at which the machines of a site reach the test.
    pub const ROUTER: &str = "198.51.100.254";

    /// Creates `count` machines that reach each other.
    #[must_use]
    pub fn new(world: &World, count: usize) -> Self {
        for bridge in [NETWORK, ELSEWHERE] {
            ip(&format!("link add {bridge} type bridge"));
            ip(&format!("link set {bridge} up"));
        }
        let mut hosts = Self { names: Vec::new() };
        for at in 0..count {
            hosts.names.push(format!("{}-{at}", world.cgroup_parent().trim_start_matches('/')));
            hosts.add_machine(at);
            ip(&format!("-n {} addr add {}/24 dev wire", hosts.name(at), Self::address(at)));
        }
        hosts
    }

    /// Creates a machine's namespace and its link, which always has the same hardware address.
    fn add_machine(&self, at: usize) {
        let name = self.name(at);
        ip(&format!("netns add {name}"));
        ip(&format!("link add wire{at} type veth peer name wire address 02:00:00:00:00:{at:02x} netns {name}"));
        ip(&format!("link set wire{at} master {NETWORK} up"));
        ip(&format!("-n {name} link set wire up"));
        ip(&format!("-n {name} link set lo up"));
    }

    /// Connects the test's own network namespace to the machines, as [`Self::ROUTER`].
    pub fn add_router(&self) {
        // Without a hardware address of its own, a bridge changes it as links come and go.
        ip(&format!("link set {NETWORK} address 02:00:00:00:00:fe"));
        ip(&format!("addr add {}/24 dev {NETWORK}", Self::ROUTER));
    }

    /// Replaces a machine's address and default route, as a DHCP client does.
    pub fn configure(&self, at: usize, address: &str) {
        let name = self.name(at);
        ip(&format!("-n {name} -4 addr flush dev wire"));
        ip(&format!("-n {name} addr add {address}/24 dev wire"));
        ip(&format!("-n {name} route replace default via {}", Self::ROUTER));
    }

    /// Replaces a machine's namespace with a connected one without addresses, rules and connections, as after a boot.
    pub(crate) fn reset(&self, at: usize) {
        ip(&format!("link del wire{at}"));
        ip(&format!("netns del {}", self.name(at)));
        self.add_machine(at);
    }

    /// IP address of a machine.
    #[must_use]
    pub fn address(at: usize) -> String {
        format!("198.51.100.{}", at + 1)
    }

    /// Name of a machine's network namespace.
    #[must_use]
    pub fn name(&self, at: usize) -> &str {
        &self.names[at]
    }

    /// Cuts a machine off from the connected machines. Machines that are cut off still reach each other.
    pub fn cut_off(&self, at: usize) {
        ip(&format!("link set wire{at} master {ELSEWHERE}"));
    }

    /// Pulls a machine's cable: its link has no carrier, and it reaches nothing.
    pub fn unplug(&self, at: usize) {
        ip(&format!("link set wire{at} down"));
    }

    /// Limits both directions of a machine's link to a rate like `2mbit`, with a queue of 400 ms; `None` lifts the limit.
    pub fn limit(&self, at: usize, rate: Option<&str>) {
        let qdisc = rate.map_or_else(|| "pfifo".to_owned(), |rate| format!("tbf rate {rate} burst 8kb latency 400ms"));
        for link in [format!("qdisc replace dev wire{at}"), format!("-n {} qdisc replace dev wire", self.name(at))] {
            let _ = run("tc", &format!("{link} root {qdisc}").split(' ').collect::<Vec<_>>()).succeeded();
        }
    }

    /// Delays a machine's packets in each direction, and drops some. It is connected while the returned processes run.
    #[must_use]
    pub fn delay(&self, world: &World, at: usize, delay_ms: u32, loss_percent: u32) -> Vec<Process> {
        ip(&format!("link add detour{at} up type bridge"));
        let [near, far] = ["near", "far"].map(|end| format!("{end}{at}"));
        for (tap, bridge) in [(&near, format!("detour{at}")), (&far, NETWORK.to_owned())] {
            ip(&format!("tuntap add {tap} mode tap"));
            ip(&format!("link set {tap} master {bridge} up"));
        }
        let filter = || {
            let mut command = Command::new(find("wirefilter"));
            command.args(["--delay", &delay_ms.to_string(), "--loss", &loss_percent.to_string()]);
            command
        };
        let plug = |tap: &str| {
            let mut command = Command::new(find("vde_plug"));
            command.arg(format!("tap://{tap}"));
            command
        };
        // A ring, in which each process writes to the next one.
        let ring = [plug(&near), filter(), plug(&far), filter()];
        let (inputs, mut outputs): (Vec<_>, Vec<_>) = ring.iter().map(|_| io::pipe().expect("a pipe")).unzip();
        outputs.rotate_left(1);
        let processes = ring.into_iter().zip(inputs.into_iter().zip(outputs)).map(|(mut command, (input, output))| {
            Process::start_with_sockets("wire", &mut command, [input.into(), output.into()], world.directory.path())
        });
        let processes = processes.collect();
        for tap in [near, far] {
            until("the wire is plugged in", || {
                run("ip", &["link", "show", &tap]).stdout.contains("LOWER_UP").then_some(())
            });
        }
        ip(&format!("link set wire{at} master detour{at}"));
        processes
    }

    /// Reconnects all machines.
    pub fn heal(&self) {
        for at in 0..self.names.len() {
            ip(&format!("link set wire{at} master {NETWORK} up"));
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = run("ip", &["netns", "del", name]);
        }
    }
}
