mod crash;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use rustix::{
    mount::{MountFlags, mount},
    process::{Pid, Signal, kill_process},
};
use tempfile::TempDir;

use crate::{
    metrics::Metrics,
    ports::free_port,
    process::{Process, find, tool, until, without_settings},
};

/// Result of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// Exit code.
    pub code: i32,
    /// Output on stdout.
    pub stdout: String,
    /// Output on stderr, without the progress of waits, which depends on the speed of the machine.
    pub stderr: String,
}

impl Output {
    /// The beginning of the lines with which `--wait` reports its progress without a terminal.
    pub const PROGRESS: &str = "still waiting after ";

    fn of(command: &mut Command) -> Self {
        Self::from(&command.output().expect("the command can be run"))
    }

    pub(crate) fn from(output: &std::process::Output) -> Self {
        let stderr = String::from_utf8_lossy(&output.stderr);
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: stderr.split_inclusive('\n').filter(|line| !line.starts_with(Self::PROGRESS)).collect(),
        }
    }

    /// Returns stdout; panics unless the command succeeded.
    #[must_use]
    pub fn succeeded(self) -> String {
        assert_eq!(self.code, 0, "{}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Returns stderr, which must be one line after the last output of any failed containers; panics unless the command
    /// failed with exit code `code`.
    #[must_use]
    pub fn failed(self, code: i32) -> String {
        assert_eq!(self.code, code, "{}{}", self.stdout, self.stderr);
        let said = self.stderr.trim_end();
        let rest = said.lines().skip_while(|line| line.starts_with("last output of ") || line.starts_with("  "));
        let rest: Vec<_> = rest.collect();
        assert!(rest.len() == 1 && rest[0].starts_with("error: "), "not one clear sentence: {said}");
        said.to_owned()
    }
}

/// The versions of containerd that `cargo xtask setup --tests` unpacks.
pub const CONTAINERD_VERSIONS: [&str; 3] = ["1.6", "1.7", "2"];

/// Name of the demo image.
#[must_use]
pub fn image_name() -> &'static str {
    warren_demo_image::NAME
}

/// Moves this thread, and the processes it starts afterwards, into a new network namespace: addresses, firewall rules
/// and ports belong to the test alone and disappear with it.
fn own_network() {
    // SAFETY: only the network namespace changes, and all that this thread does with the network afterwards belongs to
    // the test.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }.expect("a network of its own");
    let _ = run("ip", &["link", "set", "lo", "up"]).succeeded();
}

/// Runs a program and waits until it exits.
#[must_use]
pub fn run(program: &str, arguments: &[&str]) -> Output {
    Output::of(Command::new(find(program)).args(arguments))
}

/// Returns a command with the arguments and environment of another one, for the same program of the previous release.
/// Without `WARREN_PREVIOUS`, the directory of that release's programs, it stays the same.
#[must_use]
pub fn of_previous_release(command: Command) -> Command {
    let Some(directory) = std::env::var_os("WARREN_PREVIOUS") else { return command };
    let name = Path::new(command.get_program()).file_name().expect("a program");
    let mut previous = Command::new(Path::new(&directory).join(name));
    copy_environment(&command, &mut previous);
    let mut arguments: Vec<_> = command.get_args().collect();
    if is_first_release() {
        // It allows containers everything, and has no options for that.
        let policy = arguments.windows(ALLOWED.len()).position(|some| some == ALLOWED);
        arguments.drain(policy.map_or(0..0, |at| at..at + ALLOWED.len()));
    }
    previous.args(arguments);
    previous
}

/// Whether the previous release is the first one, which has no ingress.
#[must_use]
pub fn is_first_release() -> bool {
    std::env::var_os("WARREN_PREVIOUS").is_some_and(|directory| !Path::new(&directory).join("warren-ingress").exists())
}

/// Sets and removes the variables that `from` does.
pub(crate) fn copy_environment<'a>(from: &Command, to: &'a mut Command) -> &'a mut Command {
    for (variable, value) in from.get_envs() {
        match value {
            Some(value) => to.env(variable, value),
            None => to.env_remove(variable),
        };
    }
    to
}

/// Timeout of [`World::run`]. Some programs need a minute of a processor that is shared with other tests.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// Isolated environment of one test: a network namespace, a directory, containerd, a manager and an agent.
#[derive(Debug)]
pub struct World {
    name: String,
    /// Directory that holds all files of this world.
    pub directory: TempDir,
    containerd: Option<Process>,
    /// Directory of containerd's programs, if they are not the machine's.
    containerd_programs: Option<PathBuf>,
    /// Whether its CLI, manager and agent are those of the previous release; see [`of_previous_release`].
    pub is_previous: bool,
    /// The manager, if it is running.
    pub manager: Option<Process>,
    /// The agent, if it is running.
    pub agent: Option<Process>,
    /// Port of the manager's metrics endpoint.
    pub manager_port: u16,
    /// Port of the agent's metrics endpoint.
    pub agent_port: u16,
    /// Port of the manager's API.
    pub api_port: u16,
    /// Port that the agent observes as DNS.
    pub dns_port: u16,
    /// See [`Self::use_manager`].
    manager_socket: Option<PathBuf>,
}

/// Access to the node that most tests grant to containers: everything except privileged mode.
pub(crate) const ALLOWED: [&str; 7] =
    ["--allow-host-network", "--allow-host-path", "/", "--allow-capability", "ALL", "--allow-device", "/dev"];

impl World {
    /// A world without any running process.
    #[must_use]
    pub fn empty(name: &str) -> Self {
        // The path must be short: that of a Unix socket is limited to 107 bytes.
        Self::within(tempfile::Builder::new().prefix("wt-").tempdir_in("/tmp").expect("a directory"), name)
    }

    /// A world whose files are on the block device `disk`, including those that survived an earlier power failure.
    #[must_use]
    pub fn on_disk(name: &str, disk: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("wt-disk").rand_bytes(0).tempdir_in("/tmp");
        let directory = directory.expect("a directory");
        mount(disk, directory.path(), "ext4", MountFlags::empty(), None).expect("a disk with a file system");
        Self::within(directory, name)
    }

    fn within(directory: TempDir, name: &str) -> Self {
        assert!(rustix::process::geteuid().is_root(), "these tests run as root");
        own_network();
        let id = directory.path().file_name().expect("a name").to_string_lossy().to_lowercase();
        Self {
            name: format!("{name}-{id}").replace('.', "-"),
            directory,
            containerd: None,
            containerd_programs: None,
            is_previous: false,
            manager: None,
            agent: None,
            manager_port: free_port(),
            agent_port: free_port(),
            api_port: free_port(),
            dns_port: free_port(),
            manager_socket: None,
        }
    }

    /// A world with containerd and the demo image.
    #[must_use]
    pub fn with_containerd(name: &str) -> Self {
        Self::empty(name).and_containerd()
    }

    /// Starts containerd and imports the demo image.
    #[must_use]
    pub fn and_containerd(mut self) -> Self {
        self.start_containerd();
        let archive = self.path("demo.tar");
        warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
        let imported = self.warren_image_import(&archive).succeeded();
        assert_eq!(imported.trim(), image_name());
        self
    }

    /// A world with containerd, a manager and an agent that is ready.
    #[must_use]
    pub fn with_warren(name: &str) -> Self {
        Self::empty(name).and_warren()
    }

    /// Starts containerd, a manager and an agent, and waits until the agent is ready.
    #[must_use]
    pub fn and_warren(self) -> Self {
        let mut world = self.and_containerd();
        world.start_manager();
        world.start_agent(&[]);
        world.wait_ready();
        world
    }

    /// Path of a file in this world's directory.
    #[must_use]
    pub fn path(&self, relative: &str) -> PathBuf {
        self.directory.path().join(relative)
    }

    /// Directory where the BPF programs are pinned.
    #[must_use]
    pub fn pins(&self) -> PathBuf {
        Path::new("/sys/fs/bpf").join(&self.name)
    }

    /// Parent cgroup of the containers.
    #[must_use]
    pub fn cgroup_parent(&self) -> String {
        format!("/{}", self.name)
    }

    /// Path of containerd's socket.
    #[must_use]
    pub fn containerd_socket(&self) -> PathBuf {
        self.path("c.sock")
    }

    /// Address of the API that [`Cli::warren`](crate::Cli::warren) uses: the Unix socket of this world's manager, or of the one given to
    /// [`Self::use_manager`].
    #[must_use]
    pub fn manager_address(&self) -> String {
        let own = || self.path("w.sock");
        format!("unix://{}", self.manager_socket.clone().unwrap_or_else(own).display())
    }

    pub(crate) fn of_its_release(&self, command: Command) -> Command {
        if self.is_previous { of_previous_release(command) } else { command }
    }

    /// Makes [`Cli::warren`](crate::Cli::warren) use another manager, with this Unix socket.
    pub fn use_manager(&mut self, socket: PathBuf) {
        self.manager_socket = Some(socket);
    }

    /// Joins this world's node to a cluster. Its agent is not started.
    pub fn join(&self, token: &str, manager: &str) {
        let mut join = Self::binary("warren");
        join.args(["cluster", "join", "--token", token, manager]).arg("--data-dir").arg(self.directory.path());
        let _ = Self::run(&mut join).succeeded();
    }

    /// Starts an empty containerd of one of the [`CONTAINERD_VERSIONS`].
    pub fn start_containerd_of(&mut self, version: &str) {
        self.containerd_programs = Some(tool(&format!("containerd-{version}/usr/bin")));
        self.start_containerd();
        let shown = self.ctr(&["version"]).succeeded();
        assert_eq!(shown.matches(&format!("Version:  {version}.")).count(), 2, "client and server: {shown}");
    }

    /// Builds the command for `containerd` or `ctr`.
    fn containerd_program(&self, name: &str) -> Command {
        let Some(directory) = &self.containerd_programs else { return Command::new(find(name)) };
        let mut command = Command::new(directory.join(name));
        // containerd looks for its shim there.
        command.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").unwrap_or_default()));
        command
    }

    /// Starts containerd.
    pub fn start_containerd(&mut self) {
        self.start_containerd_as("disabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n");
    }

    /// Starts containerd with its CRI plugin, as for Kubernetes. The demo image is also used for pods' pause
    /// containers.
    pub fn start_containerd_with_cri(&mut self) {
        let image = image_name();
        self.start_containerd_as(&format!(
            "[plugins.\"io.containerd.grpc.v1.cri\"]\n  sandbox_image = \"{image}\"\n  restrict_oom_score_adj = true\n"
        ));
    }

    fn start_containerd_as(&mut self, plugins: &str) {
        let config = self.path("containerd.toml");
        let directory = self.directory.path().display();
        let text = format!(
            "version = 2\nroot = \"{directory}/root\"\nstate = \"{directory}/state\"\n{plugins}\
             [plugins.\"io.containerd.nri.v1.nri\"]\n  disable = true\n\
             [debug]\n  level = \"error\"\n[grpc]\n  address = \"{}\"\n",
            self.containerd_socket().display()
        );
        fs::write(&config, text).expect("writable");
        let mut command = self.containerd_program("containerd");
        command.arg("-c").arg(&config);
        self.containerd = Some(Process::start("containerd", &mut command, self.directory.path()));
        until("containerd answers", || (self.ctr(&["version"]).code == 0).then_some(()));
    }

    /// Stops containerd; containers keep running.
    pub fn stop_containerd(&mut self) {
        if let Some(containerd) = self.containerd.take() {
            containerd.terminate();
        }
    }

    /// Builds a command for a program of this workspace.
    #[must_use]
    pub fn binary(name: &str) -> Command {
        // Test binaries are in `deps`, one level below the programs; the benchmark is next to them.
        let own = std::env::current_exe().expect("a path");
        let candidates = own.ancestors().skip(1).take(2).map(|directory| directory.join(name));
        let binary = candidates.into_iter().find(|candidate| candidate.is_file());
        without_settings(binary.unwrap_or_else(|| panic!("{name} is missing: run `cargo build --workspace`")))
    }

    /// Builds the manager's command.
    #[must_use]
    pub fn manager_command(&self) -> Command {
        let mut command = Self::binary("warren-manager");
        command
            .arg("--data-dir")
            .arg(self.path("manager"))
            .arg("--socket")
            .arg(self.path("w.sock"))
            .args(["--listen-addr", &format!("127.0.0.1:{}", self.api_port)])
            .args(["--metrics-addr", &format!("127.0.0.1:{}", self.manager_port)])
            .args(["--snapshot-after", "100"])
            .args(ALLOWED)
            .arg("--bootstrap");
        self.of_its_release(command)
    }

    /// Starts the manager and waits until it is ready.
    pub fn start_manager(&mut self) {
        let command = self.manager_command();
        self.start_manager_as(command);
    }

    /// Starts a manager with this command and waits until it is ready.
    pub fn start_manager_as(&mut self, mut command: Command) {
        self.manager = Some(Process::start("manager", &mut command, self.directory.path()));
        until("the manager is ready", || self.is_ready(self.manager_port).then_some(()));
    }

    /// Builds the agent's command.
    #[must_use]
    pub fn agent_command(&self) -> Command {
        let mut command = self.plain_agent_command();
        command
            .args(["--hostname", "node-1"])
            .args(["--metrics-addr", &format!("127.0.0.1:{}", self.agent_port)])
            .args(["--telemetry-interval-s", "1"])
            .args(["--dns-ports", &self.dns_port.to_string(), "--dns-timeout-s", "2"]);
        self.of_its_release(command)
    }

    /// Builds the command of an agent with this world's paths, and the default name, addresses and intervals.
    pub(crate) fn plain_agent_command(&self) -> Command {
        let mut command = Self::binary("warren-agent");
        command
            .arg("run")
            .arg("--data-dir")
            .arg(self.path("agent"))
            .arg("--socket")
            .arg(self.path("w.sock"))
            .arg("--containerd-socket")
            .arg(self.containerd_socket())
            .args(["--cgroup-parent", &self.cgroup_parent()])
            .arg("--run-dir")
            .arg(self.path("netns"))
            .arg("--secrets-dir")
            .arg(self.path("secrets"))
            .args(ALLOWED)
            .arg("--bpf-pin-dir")
            .arg(self.pins());
        command
    }

    /// Starts the agent with additional arguments.
    pub fn start_agent(&mut self, arguments: &[&str]) {
        let mut command = self.agent_command();
        command.args(arguments);
        self.agent = Some(Process::start("agent", &mut command, self.directory.path()));
    }

    /// Starts the agent of another node in the network namespace `network`. It has its own containerd namespace, with
    /// the demo image, on the same containerd.
    #[must_use]
    pub fn start_other_agent(&self, name: &str, network: &str, arguments: &[&str]) -> Process {
        let archive = self.path("demo.tar");
        let mut import = Self::binary("warren");
        import.args(["image", "import"]).arg(archive).arg("--containerd-socket").arg(self.containerd_socket());
        let _ = Output::of(import.args(["--containerd-namespace", name])).succeeded();
        let agent = Self::binary("warren-agent");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{network}")).arg(agent.get_program());
        copy_environment(&agent, &mut command)
            .args(["run", "--hostname", name, "--no-probes", "--containerd-namespace", name])
            .arg("--socket")
            .arg(self.path("w.sock"))
            .arg("--data-dir")
            .arg(self.path(name))
            .arg("--run-dir")
            .arg(self.path(&format!("netns-{name}")))
            .arg("--secrets-dir")
            .arg(self.path(&format!("secrets-{name}")))
            .arg("--containerd-socket")
            .arg(self.containerd_socket())
            .args(["--cgroup-parent", &format!("{}/{name}", self.cgroup_parent())])
            .args(["--metrics-addr", "127.0.0.1:9465", "--telemetry-interval-s", "1"])
            .args(ALLOWED)
            .args(arguments);
        Process::start(name, &mut command, self.directory.path())
    }

    /// Builds the command of an agent that observes the whole host.
    #[must_use]
    pub fn observer_command(&self) -> Command {
        let mut command = Self::binary("warren-agent");
        command
            .args(["observe", "--hostname", "node-1"])
            .args(["--metrics-addr", &format!("127.0.0.1:{}", self.agent_port)])
            .arg("--containerd-socket")
            .arg(self.containerd_socket())
            .args(["--dns-ports", &self.dns_port.to_string(), "--dns-timeout-s", "2"])
            .arg("--bpf-pin-dir")
            .arg(self.pins());
        command
    }

    /// Starts an agent that observes the whole host, with additional arguments.
    pub fn start_observer(&mut self, arguments: &[&str]) {
        let mut command = self.observer_command();
        command.args(arguments);
        self.start_observer_as(command);
    }

    /// Starts an observer with this command and waits until it is ready.
    pub fn start_observer_as(&mut self, mut command: Command) {
        self.agent = Some(Process::start("observer", &mut command, self.directory.path()));
        until("the observer is ready", || self.is_ready(self.agent_port).then_some(()));
    }

    /// Waits until the agent is ready.
    pub fn wait_ready(&self) {
        until("the agent is ready", || self.is_ready(self.agent_port).then_some(()));
    }

    fn is_ready(&self, port: u16) -> bool {
        self.get(port, "/ready").is_some_and(|(status, _)| status == 200)
    }

    /// Sends an HTTP request to a port of this machine; returns status and body.
    #[must_use]
    pub fn get(&self, port: u16, path: &str) -> Option<(u16, String)> {
        self.get_as(port, path, "*/*")
    }

    /// Sends an HTTP request for a content type to a port of this machine; returns status and body.
    #[must_use]
    pub fn get_as(&self, port: u16, path: &str, accept: &str) -> Option<(u16, String)> {
        let agent = ureq::Agent::new_with_config(
            ureq::Agent::config_builder()
                .http_status_as_error(false)
                .timeout_global(Some(Duration::from_secs(30)))
                .build(),
        );
        let request = agent.get(format!("http://127.0.0.1:{port}{path}")).header("accept", accept);
        let mut response = request.call().ok()?;
        let status = response.status().as_u16();
        response.body_mut().read_to_string().ok().map(|body| (status, body))
    }

    /// Waits until the manager has accepted `count` more telemetry reports; the agent sends one every two seconds.
    /// Used by tests that check that nothing else happens: it proves that both processes are running meanwhile.
    pub fn wait_for_reports(&self, count: u32) {
        let accepted = || self.manager_metrics().sum("warren_telemetry_snapshots_total", &["result=\"accepted\""]);
        let wanted = accepted() + f64::from(count);
        until("the agent reports", || (accepted() >= wanted).then_some(()));
    }

    /// Current metrics of the manager.
    #[must_use]
    pub fn manager_metrics(&self) -> Metrics {
        self.metrics(self.manager_port)
    }

    /// Current metrics of the agent.
    #[must_use]
    pub fn agent_metrics(&self) -> Metrics {
        self.metrics(self.agent_port)
    }

    /// Current metrics served on a port of this machine.
    #[must_use]
    pub fn metrics(&self, port: u16) -> Metrics {
        let (status, body) = self.get(port, "/metrics").expect("metrics");
        assert_eq!(status, 200);
        Metrics::parse(&body)
    }

    /// Builds the `xtask up` command for this world; it starts its own containerd, manager and agent.
    #[must_use]
    pub fn up_command(&self) -> Command {
        let mut command = self.up_command_that_builds();
        command.arg("--no-build");
        command
    }

    /// Like [`Self::up_command`], but it first sets up the machine and builds the programs.
    #[must_use]
    pub fn up_command_that_builds(&self) -> Command {
        let mut command = Self::binary("xtask");
        command
            .args(["up", "--name", self.cgroup_parent().trim_start_matches('/')])
            .args(["--api-port", &self.api_port.to_string()])
            .args(["--metrics-port", &self.manager_port.to_string()])
            .args(["--agent-metrics-port", &self.agent_port.to_string()])
            .arg("--directory")
            .arg(self.path("up"))
            // Nothing listens on this socket, so `up` starts its own containerd.
            .arg("--containerd-socket")
            .arg(self.path("none.sock"))
            .arg("--socket")
            .arg(self.path("w.sock"));
        command
    }

    /// Runs `warren image import`.
    #[must_use]
    pub fn warren_image_import(&self, archive: &Path) -> Output {
        let mut command = Self::binary("warren");
        command.args(["image", "import"]).arg(archive).arg("--containerd-socket").arg(self.containerd_socket());
        Output::of(&mut command)
    }

    /// Runs a command that is expected to exit by itself, and kills it after ten minutes.
    #[must_use]
    pub fn run(command: &mut Command) -> Output {
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.expect("the command can be run");
        let pid = Pid::from_child(&child);
        let (done, ended) = std::sync::mpsc::channel::<()>();
        let watchdog = std::thread::spawn(move || {
            if let Err(std::sync::mpsc::RecvTimeoutError::Timeout) = ended.recv_timeout(RUN_TIMEOUT) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        // Reads both pipes while waiting: a process blocks when it writes to a full one.
        let output = child.wait_with_output().expect("a child");
        drop(done);
        watchdog.join().expect("the watchdog does not panic");
        Output::from(&output)
    }

    /// Runs `ctr` in the agent's containerd namespace.
    #[must_use]
    pub fn ctr(&self, arguments: &[&str]) -> Output {
        self.ctr_of("warren", arguments)
    }

    /// Runs `ctr` in another containerd namespace.
    #[must_use]
    pub fn ctr_of(&self, namespace: &str, arguments: &[&str]) -> Output {
        Output::of(self.ctr_command(namespace).args(arguments))
    }

    pub(crate) fn ctr_command(&self, namespace: &str) -> Command {
        let mut command = self.containerd_program("ctr");
        command.arg("--address").arg(self.containerd_socket()).args(["--namespace", namespace]);
        command
    }

    /// Ids and process ids of all running tasks.
    #[must_use]
    pub fn tasks(&self) -> Vec<(String, u32)> {
        let listed = self.ctr(&["tasks", "ls"]).succeeded();
        let mut tasks: Vec<_> = listed
            .lines()
            .skip(1)
            .filter_map(|line| {
                let fields: Vec<_> = line.split_whitespace().collect();
                (fields.get(2) == Some(&"RUNNING")).then(|| (fields[0].to_owned(), fields[1].parse().unwrap_or(0)))
            })
            .collect();
        tasks.sort();
        tasks
    }

    /// Lists what containers left behind on the machine: containerd records, snapshots other than those of images,
    /// cgroups.
    #[must_use]
    pub fn leftovers(&self) -> Vec<String> {
        let mut left: Vec<String> =
            self.ctr(&["containers", "ls", "-q"]).succeeded().lines().map(|id| format!("container {id}")).collect();
        let snapshots = self.ctr(&["snapshots", "ls"]).succeeded();
        left.extend(snapshots.lines().filter(|line| line.contains("Active")).map(|line| format!("snapshot {line}")));
        left.extend(self.cgroups().into_iter().flat_map(|parent| {
            let children = fs::read_dir(parent).into_iter().flatten().flatten();
            // A `-logs` cgroup holds another agent's log writers, not a container.
            let is_left = |path: &PathBuf| path.is_dir() && !path.to_string_lossy().ends_with("-logs");
            let left = children.map(|entry| entry.path()).filter(is_left);
            left.map(|path| format!("cgroup {}", path.display()))
        }));
        left
    }

    /// Removes all containers of a containerd namespace, whatever state they are in.
    fn remove_containers(&self, namespace: &str) {
        for id in self.ctr_of(namespace, &["containers", "ls", "-q"]).stdout.lines() {
            let _ = self.ctr_of(namespace, &["tasks", "kill", "--signal", "SIGKILL", "--all", id]);
            // Deleting a container before its task leaks the shim, and deleting the task takes time on a slow
            // machine. The task list cannot be used to check this: it omits tasks whose shim responds slowly.
            for _ in 0..200 {
                let deleted = self.ctr_of(namespace, &["tasks", "delete", "--force", id]);
                if deleted.code == 0 || deleted.stderr.contains("not found") {
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            let _ = self.ctr_of(namespace, &["containers", "delete", id]);
        }
    }

    /// Process ids of the running ingress processes.
    #[must_use]
    pub fn ingress_processes(&self) -> Vec<u32> {
        let directory = self.directory.path().display().to_string();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let is_it = |pid: &u32| {
            // Empty for a zombie process.
            let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.contains("warren-ingress") && line.contains(&directory)
        };
        processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_it).collect()
    }

    /// Process ids of this containerd's running shims.
    #[must_use]
    pub fn shims(&self) -> Vec<i32> {
        let socket = self.containerd_socket().display().to_string();
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        let is_shim = |pid: &i32| {
            // Empty for a zombie process.
            let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut arguments = command.split(|byte| *byte == 0);
            arguments.next().is_some_and(|program| program.ends_with(b"containerd-shim-runc-v2"))
                && arguments.any(|argument| argument == socket.as_bytes())
        };
        processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_shim).collect()
    }

    /// Directories of the parent cgroup and of its `-logs` sibling, in each cgroup hierarchy.
    #[must_use]
    pub fn cgroups(&self) -> Vec<PathBuf> {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let hierarchies = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ');
            let (target, kind) = (fields.nth(1)?, fields.next()?);
            let both = [self.name.clone(), format!("{}-logs", self.name)].map(|name| Path::new(target).join(name));
            matches!(kind, "cgroup" | "cgroup2").then_some(both)
        });
        hierarchies.flatten().filter(|path| path.is_dir()).collect()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // SIGTERM, not SIGKILL, so that the agent lets containerd finish deleting tasks; otherwise their shims leak.
        if let Some(agent) = self.agent.take().filter(|_| !std::thread::panicking()) {
            let _ = agent.terminate();
        }
        self.manager = None;
        if self.containerd.is_some() {
            let listed = self.ctr(&["namespaces", "ls", "-q"]).stdout;
            for namespace in listed.lines() {
                self.remove_containers(namespace);
            }
            if !std::thread::panicking() {
                until("containerd's shims end with their tasks", || self.shims().is_empty().then_some(()));
            }
            self.stop_containerd();
            for shim in self.shims() {
                let _ = Pid::from_raw(shim).map(|pid| kill_process(pid, Signal::KILL));
            }
        }
        let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
        // A userspace WireGuard process exits when its socket is removed.
        for node in
            entries(self.directory.path()).filter_map(|entry| fs::read_to_string(entry.path().join("node-id")).ok())
        {
            let _ = fs::remove_file(format!("/var/run/wireguard/wg-{:.12}.sock", node.trim()));
        }
        // Network namespaces that a killed agent left mounted.
        let kept =
            entries(self.directory.path()).filter(|entry| entry.file_name().to_string_lossy().starts_with("netns"));
        for kept in kept.flat_map(|directory| entries(&directory.path())) {
            let _ = rustix::mount::unmount(kept.path(), rustix::mount::UnmountFlags::DETACH);
        }
        for secrets in entries(self.directory.path()).filter(|e| e.file_name().to_string_lossy().starts_with("secrets"))
        {
            let _ = rustix::mount::unmount(secrets.path(), rustix::mount::UnmountFlags::DETACH);
        }
        // Removes the pinned BPF programs and the cgroups.
        let _ = fs::remove_dir_all(self.pins());
        let remove_cgroups = || {
            for parent in self.cgroups() {
                for child in fs::read_dir(&parent).into_iter().flatten().flatten() {
                    let _ = fs::remove_dir(child.path());
                }
                let _ = fs::remove_dir(parent);
            }
            self.cgroups().is_empty().then_some(())
        };
        // Their last processes may still be ending.
        if remove_cgroups().is_none() && !std::thread::panicking() {
            until("the cgroups are gone", remove_cgroups);
        }
    }
}
