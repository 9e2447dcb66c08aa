//! The cluster of docs/get-started.md on simulated machines, and what can happen to them.

use std::{
    fs::File,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    thread,
};

use rustix::{
    mount::{UnmountFlags, unmount},
    process::{Pid, Signal, kill_process},
};
use serde_json::Value;

use crate::{
    cli::Cli as _,
    cluster::{Manager, tokens, wait_all_vote},
    hosts::Hosts,
    process::{Process, until},
    world::{ALLOWED, Output, World, run},
};

/// A long-running process of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Daemon {
    /// `warren-manager`.
    Manager,
    /// `warren-agent`.
    Agent,
    /// `warren-ingress`.
    Ingress,
    /// `containerd`.
    Containerd,
}

/// Machines with a network, a hostname, a containerd and an agent of their own; the first ones also run a manager. No
/// program is given an address or a name. The test is on their network, as [`Hosts::ROUTER`].
#[derive(Debug)]
pub struct Site {
    /// The managers, by machine.
    pub managers: Vec<Manager>,
    /// Files, containerd and agent of each machine. Its ports are reached with [`Self::inside`].
    pub machines: Vec<World>,
    /// The network between the machines.
    pub hosts: Hosts,
    /// The test's own files. Its `warren` uses the first manager.
    pub world: World,
    /// Additional arguments of managers, from their next start.
    pub manager_arguments: Vec<String>,
    /// Additional arguments of agents, from their next start.
    pub agent_arguments: Vec<String>,
    addresses: Vec<String>,
    /// Number of addresses that were handed out.
    leases: usize,
}

impl Site {
    /// Three machines, each with a manager and a ready agent.
    #[must_use]
    pub fn of_three(name: &str) -> Self {
        Self::new(name, 3, 0).and_cluster()
    }

    /// Machines on which only containerd runs, with the demo image.
    #[must_use]
    pub fn new(name: &str, managers: usize, workers: usize) -> Self {
        let (world, count) = (World::empty(name), managers + workers);
        let mut site = Self {
            managers: Vec::new(),
            machines: Vec::new(),
            hosts: Hosts::new(&world, count),
            world,
            manager_arguments: Vec::new(),
            agent_arguments: Vec::new(),
            addresses: vec![String::new(); count],
            leases: 0,
        };
        site.hosts.add_router();
        for at in 0..count {
            let [_, uts] = site.namespaces(at);
            File::create(&uts).expect("writable");
            let _ = run("unshare", &[&format!("--uts={}", uts.display()), "true"]).succeeded();
            site.rename(at, &Self::hostname(at));
            site.add_machine(name, at < managers);
        }
        site.world.use_manager(site.managers[0].socket());
        site
    }

    /// Destroys all machines, and puts empty ones with the same hostnames and other addresses in their place.
    pub fn replace_machines(&mut self, name: &str) {
        (0..self.machines.len()).for_each(|at| self.power_off(at));
        let managers = self.managers.drain(..).count();
        let machines = self.machines.drain(..).count();
        (0..machines).for_each(|at| self.add_machine(name, at < managers));
        self.world.use_manager(self.managers[0].socket());
    }

    fn add_machine(&mut self, name: &str, has_manager: bool) {
        let at = self.machines.len();
        let [network, uts] = self.namespaces(at);
        let (network, uts) = (format!("--net={}", network.display()), format!("--uts={}", uts.display()));
        // A new world moves its thread to an empty network, so containerd is started by another one.
        let mut machine = self.inside(at, || World::empty(name));
        (machine.api_port, machine.manager_port, machine.agent_port) = (7443, 9464, 9465);
        if has_manager {
            self.managers.push(Manager::beside_agent(&machine, format!("manager-{at}"), vec![network, uts]));
        }
        self.machines.push(self.inside(at, || machine.and_containerd()));
        self.renumber(at);
    }

    /// Starts managers and agents, forms the cluster with the guide's commands, and waits until all nodes are ready.
    #[must_use]
    pub fn and_cluster(self) -> Self {
        self.and_cluster_with(&[])
    }

    /// Like [`Self::and_cluster`], with options for `cluster init`.
    #[must_use]
    pub fn and_cluster_with(mut self, options: &[&str]) -> Self {
        (0..self.managers.len()).for_each(|at| self.start(at, Daemon::Manager));
        (0..self.machines.len()).for_each(|at| self.start(at, Daemon::Agent));
        for manager in &self.managers {
            until("the manager waits for a cluster", || warren_manager::socket_of(&manager.directory.join("manager")));
        }
        let init = [&["init", "--wait", "--timeout", "300"], options].concat();
        let (for_managers, for_workers) = tokens(&self.cluster(0, &init).succeeded());
        for at in 1..self.machines.len() {
            let token = if at < self.managers.len() { &for_managers } else { &for_workers };
            let join = ["join", "--token", token, &self.managers[0].address(), "--wait", "--timeout", "300"];
            let _ = self.cluster(at, &join).succeeded();
        }
        wait_all_vote(&self.managers);
        for (at, machine) in self.machines.iter().enumerate() {
            self.inside(at, || machine.wait_ready());
        }
        self.wait_for_nodes(0, "READY", self.machines.len());
        self
    }

    /// The hostname that a machine has at first.
    #[must_use]
    pub fn hostname(at: usize) -> String {
        format!("node-{at}")
    }

    /// Current IP address of a machine.
    #[must_use]
    pub fn address(&self, at: usize) -> &str {
        &self.addresses[at]
    }

    /// Runs `warren cluster init`, `join`, `restore` or `recover` on a machine.
    #[must_use]
    pub fn cluster(&self, at: usize, arguments: &[&str]) -> Output {
        let mut command = World::binary("warren");
        command.arg("cluster").args(arguments).arg("--data-dir").arg(self.machines[at].directory.path());
        self.inside(at, || World::run(&mut command))
    }

    /// Waits until the manager of the machine `asked` lists `count` nodes with a status: `READY` or `DOWN`.
    pub fn wait_for_nodes(&self, asked: usize, status: &str, count: usize) {
        let status = format!("NODE_STATUS_{status}");
        until(&format!("{count} nodes have {status}"), || {
            let listed = self.managers[asked].warren(&["node", "ls", "--format", "json"]).stdout;
            let nodes: Vec<Value> = serde_json::from_str(&listed).ok()?;
            (nodes.iter().filter(|node| node["status"] == status.as_str()).count() == count).then_some(())
        });
    }

    /// Runs `work` on a machine: its sockets, threads and processes have that machine's network and hostname.
    pub fn inside<T: Send>(&self, at: usize, work: impl FnOnce() -> T + Send) -> T {
        within(&self.namespaces(at), work)
    }

    /// Kills one process with SIGKILL.
    pub fn kill(&mut self, at: usize, daemon: Daemon) {
        let machine = &mut self.machines[at];
        match daemon {
            Daemon::Manager => self.managers[at].kill(),
            Daemon::Agent => machine.agent.take().expect("it runs").kill(),
            Daemon::Containerd => machine.kill_containerd(),
            Daemon::Ingress => {
                for pid in machine.ingress_processes().into_iter().filter_map(|pid| Pid::from_raw(pid as i32)) {
                    let _ = kill_process(pid, Signal::KILL);
                }
            }
        }
    }

    /// Starts one process, as systemd would. An ingress is left to its agent.
    pub fn start(&mut self, at: usize, daemon: Daemon) {
        let namespaces = self.namespaces(at);
        let machine = &mut self.machines[at];
        match daemon {
            Daemon::Manager => {
                let more: Vec<_> = self.manager_arguments.iter().map(String::as_str).collect();
                self.managers[at].set_arguments(&[&ALLOWED[..], &more[..]].concat());
                self.managers[at].start();
            }
            Daemon::Agent => {
                let (name, mut command) = (format!("agent-{at}"), machine.plain_agent_command());
                command.args(&self.agent_arguments);
                let agent = within(&namespaces, || Process::start(&name, &mut command, machine.directory.path()));
                machine.agent = Some(agent);
            }
            Daemon::Containerd => within(&namespaces, || machine.start_containerd()),
            Daemon::Ingress => {}
        }
    }

    /// Stops a machine's agent, and then its containers with `warren-agent shutdown`.
    pub fn shut_down(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        assert!(machine.agent.take().expect("it runs").terminate().success());
        let run = machine.plain_agent_command();
        let mut command = World::binary("warren-agent");
        command.arg("shutdown").args(run.get_args().skip(1)).args(&self.agent_arguments);
        let _ = self.inside(at, || World::run(&mut command)).succeeded();
    }

    /// Cuts a machine's power: it falls silent without closing a connection, and only its disk remains.
    pub fn power_off(&mut self, at: usize) {
        self.hosts.unplug(at);
        self.end_processes(at);
        self.hosts.reset(at);
    }

    /// Boots a machine, and does not wait until it is ready.
    pub fn power_on(&mut self, at: usize) {
        self.boot(at, &[Daemon::Containerd, Daemon::Agent]);
        if at < self.managers.len() {
            self.start(at, Daemon::Manager);
        }
    }

    /// Boots a machine on which only these processes start.
    pub fn boot(&mut self, at: usize, daemons: &[Daemon]) {
        self.hosts.configure(at, &self.addresses[at]);
        daemons.iter().for_each(|daemon| self.start(at, *daemon));
    }

    /// Gives a machine the next free IP address instead of its current one.
    pub fn renumber(&mut self, at: usize) {
        const POOL: usize = 250;
        let mut pool = (self.leases..).map(|lease| Hosts::address(lease % POOL));
        let address = pool.find(|address| !self.addresses.contains(address)).expect("a free address");
        self.leases += 1;
        self.set_address(at, &address);
    }

    /// Gives a machine this address of 198.51.100.0/24 instead of its current one.
    pub fn set_address(&mut self, at: usize, address: &str) {
        self.hosts.configure(at, address);
        if let Some(manager) = self.managers.get_mut(at) {
            manager.set_host(address);
        }
        self.addresses[at] = address.to_owned();
    }

    /// Gives a machine another hostname, which its running processes see too.
    pub fn rename(&self, at: usize, hostname: &str) {
        self.inside(at, || rustix::system::sethostname(hostname.as_bytes())).expect("a valid hostname");
    }

    /// Paths of a machine's network and UTS namespaces.
    fn namespaces(&self, at: usize) -> [PathBuf; 2] {
        [Path::new("/run/netns").join(self.hosts.name(at)), self.world.path(&format!("uts-{at}"))]
    }

    fn end_processes(&mut self, at: usize) {
        let [_, uts] = self.namespaces(at);
        self.machines[at].lose_power(&uts);
        if let Some(manager) = self.managers.get_mut(at) {
            manager.process = None;
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        (0..self.machines.len()).for_each(|at| self.end_processes(at));
        for [_, uts] in (0..self.addresses.len()).map(|at| self.namespaces(at)) {
            let _ = unmount(&uts, UnmountFlags::DETACH);
        }
    }
}

/// Runs `work` on a thread that has entered these namespaces.
fn within<T: Send>(namespaces: &[PathBuf], work: impl FnOnce() -> T + Send) -> T {
    let entered = || {
        for path in namespaces {
            let namespace = File::open(path).expect("a namespace");
            rustix::thread::move_into_link_name_space(namespace.as_fd(), None).expect("root can enter it");
        }
        work()
    };
    thread::scope(|scope| scope.spawn(entered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
