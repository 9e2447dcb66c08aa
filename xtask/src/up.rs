//! Runs Warren on this machine: containerd if none is running, a manager and an agent, and a demo.

/// Prints a line and ignores errors: if the reader of the output is gone, the cleanup must still run.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

mod demo;

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::{SocketAddr, TcpListener},
    os::unix::{net::UnixStream, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rustix::{
    net::sockopt::socket_peercred,
    process::{Pid, Signal, kill_process},
};
use serde_json::Value;

use crate::{
    build,
    network::Before,
    run::{find, target},
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Build and run the optimised binaries.
    #[arg(long)]
    release: bool,
    /// Directory for all files, deleted at the end [default: up in the target directory].
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Containerd's socket. If nothing answers there, a temporary containerd is started.
    #[arg(long, default_value = "/run/containerd/containerd.sock")]
    containerd_socket: PathBuf,
    /// Path of the manager's Unix socket.
    #[arg(long, default_value = "/run/warren/warren.sock")]
    socket: PathBuf,
    #[arg(long, default_value_t = 7443)]
    api_port: u16,
    #[arg(long, default_value_t = 9464)]
    metrics_port: u16,
    #[arg(long, default_value_t = 9465)]
    agent_metrics_port: u16,
    /// Address of the ingress for HTTP. If its port is taken, a free one is used.
    #[arg(long, default_value = "127.0.0.1:80")]
    ingress_addr: SocketAddr,
    /// Name of the cgroup, the BPF pin directory and the containerd namespace.
    #[arg(long, default_value = "warren")]
    name: String,
    /// Skip setup and build.
    #[arg(long)]
    no_build: bool,
}

impl Arguments {
    /// Rejects arguments that would affect resources of others.
    fn check(&self) -> Result<()> {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if self.name.is_empty() || !self.name.chars().all(plain) {
            bail!("--name: {:?} is not made of a-z, 0-9 and '-'", self.name);
        }
        if UnixStream::connect(&self.socket).is_ok() {
            bail!("a manager answers on {} already: stop it, or give another --socket", self.socket.display());
        }
        let directory = self.directory();
        let is_empty = fs::read_dir(&directory).map_or(true, |mut entries| entries.next().is_none());
        if !is_empty && !directory.join(MARKER).exists() {
            bail!("{} contains unrelated files, which cleanup would delete", directory.display());
        }
        Ok(())
    }

    fn directory(&self) -> PathBuf {
        self.directory.clone().unwrap_or_else(|| target().join("up"))
    }
}

/// File that marks a directory as created by this command, which may delete it.
const MARKER: &str = ".warren-up";
const MAX_WAIT: Duration = Duration::from_secs(60);

pub(crate) fn run(mut arguments: Arguments) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("this must run as root: it runs containers and loads BPF programs");
    }
    if !arguments.no_build {
        build::demo(arguments.release)?;
    }
    arguments.check()?;
    arguments.ingress_addr = available(arguments.ingress_addr)?;
    // Ctrl-C ends the wait below. The children have process groups of their own and do not receive it.
    let (interrupt, interrupted) = mpsc::channel();
    // Fails when the wait is over, because the receiver is dropped.
    let on_signal = move || interrupt.send(()).unwrap_or_default();
    ctrlc::set_handler(on_signal).context("signals cannot be handled")?;

    let warren = target().join(if arguments.release { "release" } else { "debug" }).join("warren");
    let directory = arguments.directory();
    let made_socket_directory = arguments.socket.parent().is_some_and(|directory| !directory.exists());
    let mut up = Up {
        arguments,
        warren,
        directory,
        containerd: None,
        manager_and_agent: None,
        ui: None,
        made_socket_directory,
        network: Before::record(),
    };
    let outcome = up.start().and_then(|()| demo::run(&mut up, &interrupted));
    say!("\n==> cleaning up");
    if let Err(error) = up.clean_up() {
        say!("    {error:#}");
        return outcome.and(Err(error));
    }
    outcome
}

/// Returns `wanted`, or another port of its IP address if it is taken.
fn available(wanted: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind(wanted).or_else(|_| TcpListener::bind((wanted.ip(), 0)));
    Ok(listener.with_context(|| format!("--ingress-addr: cannot listen on {}", wanted.ip()))?.local_addr()?)
}

struct Up {
    arguments: Arguments,
    warren: PathBuf,
    directory: PathBuf,
    containerd: Option<(Child, PathBuf)>,
    manager_and_agent: Option<Child>,
    ui: Option<Child>,
    /// Whether the socket's directory was created by this run.
    made_socket_directory: bool,
    network: Before,
}

impl Up {
    fn containerd_socket(&self) -> &Path {
        self.containerd.as_ref().map_or(&self.arguments.containerd_socket, |(_, socket)| socket)
    }

    fn start(&mut self) -> Result<()> {
        fs::create_dir_all(&self.directory)?;
        fs::write(self.directory.join(MARKER), "")?;
        let _ = fs::remove_dir_all(self.directory.join("data"));
        if UnixStream::connect(&self.arguments.containerd_socket).is_ok() {
            say!("==> using the containerd on {}", self.arguments.containerd_socket.display());
        } else {
            self.start_containerd()?;
        }
        say!("==> building the demo image from busybox");
        let archive = self.directory.join("demo.tar");
        warren_demo_image::write(&find("busybox").context("busybox is missing")?, &archive)?;

        say!("==> starting manager and agent");
        let name = &self.arguments.name;
        let mut command = Command::new(&self.warren);
        command
            .arg("up")
            .arg("--data-dir")
            .arg(self.directory.join("data"))
            .arg("--socket")
            .arg(&self.arguments.socket)
            .args(["--listen-addr", &format!("127.0.0.1:{}", self.arguments.api_port)])
            .args(["--metrics-addr", &format!("127.0.0.1:{}", self.arguments.metrics_port)])
            .args(["--agent-metrics-addr", &format!("127.0.0.1:{}", self.arguments.agent_metrics_port)])
            .args(["--ingress-http-addr", &self.arguments.ingress_addr.to_string()])
            .args(["--ingress-https-addr", &available((self.arguments.ingress_addr.ip(), 443).into())?.to_string()])
            .arg("--containerd-socket")
            .arg(self.containerd_socket())
            .args(["--containerd-namespace", name, "--cgroup-parent", &format!("/{name}")])
            .arg("--run-dir")
            .arg(self.directory.join("network"))
            .arg("--secrets-dir")
            .arg(self.directory.join("secrets"))
            .args(["--bpf-pin-dir", &format!("/sys/fs/bpf/{name}")]);
        self.manager_and_agent = Some(self.spawn("warren", &mut command)?);
        let ready = || self.warren(&["node", "ls"]).is_ok_and(|listed| listed.contains(" ready "));
        if !self.wait("the node to be ready", ready)? {
            bail!(
                "Warren did not start:\n{}",
                fs::read_to_string(self.directory.join("warren.log")).unwrap_or_default()
            );
        }
        let socket = self.containerd_socket().to_string_lossy().into_owned();
        let archive = archive.to_string_lossy().into_owned();
        self.warren(&["image", "import", &archive, "--containerd-socket", &socket, "--containerd-namespace", name])?;
        Ok(())
    }

    fn start_containerd(&mut self) -> Result<()> {
        say!("==> starting containerd, as none answers on {}", self.arguments.containerd_socket.display());
        let directory = self.directory.join("containerd");
        fs::create_dir_all(&directory)?;
        let socket = directory.join("containerd.sock");
        let (root, state) = (directory.join("root"), directory.join("state"));
        let text = format!(
            "version = 2\nroot = {root:?}\nstate = {state:?}\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n\
             [grpc]\n  address = {socket:?}\n"
        );
        let config = directory.join("config.toml");
        fs::write(&config, text)?;
        let mut command = Command::new(find("containerd").context("containerd is missing")?);
        command.arg("--config").arg(&config);
        let child = self.spawn("containerd", &mut command)?;
        self.containerd = Some((child, socket.clone()));
        if !self.wait("containerd to answer", || UnixStream::connect(&socket).is_ok())? {
            bail!("containerd did not start; see {}", self.directory.join("containerd.log").display());
        }
        Ok(())
    }

    /// Starts a child in a process group of its own, with its output in a log file.
    fn spawn(&self, name: &str, command: &mut Command) -> Result<Child> {
        let log = fs::File::create(self.directory.join(format!("{name}.log")))?;
        let child = command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        child.with_context(|| format!("{name} cannot be started"))
    }

    /// Starts `warren ui`, and returns its link.
    fn start_ui(&mut self) -> Result<String> {
        let log = self.directory.join("ui.log");
        let mut command = self.client(&["ui", "--no-browser"]);
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(fs::File::create(&log)?);
        let output = self.ui.insert(command.spawn()?).stdout.take();
        let link = output.and_then(|output| BufReader::new(output).lines().next()).transpose()?;
        link.with_context(|| format!("the web UI did not start:\n{}", fs::read_to_string(log).unwrap_or_default()))
    }

    fn client(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.warren);
        command.args(["--manager", &format!("unix://{}", self.arguments.socket.display())]).args(arguments);
        command
    }

    fn warren(&self, arguments: &[&str]) -> Result<String> {
        let output = self.client(arguments).output()?;
        if !output.status.success() {
            bail!("warren {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn wait(&self, what: &str, mut done: impl FnMut() -> bool) -> Result<bool> {
        say!("    waiting for {what}");
        let deadline = Instant::now() + MAX_WAIT;
        while Instant::now() < deadline {
            if done() {
                return Ok(true);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(false)
    }

    /// Whether this run's manager and agent are running. Another manager may answer on the socket.
    fn runs(&mut self) -> bool {
        self.manager_and_agent.as_mut().is_some_and(|child| child.try_wait().is_ok_and(|status| status.is_none()))
    }

    /// Removes containers left by an agent that crashed. The containerd namespace is used only by this run.
    fn remove_containers(&self) {
        let ctr = |arguments: &[&str]| {
            let mut command = Command::new("ctr");
            command.arg("--address").arg(self.containerd_socket()).args(["--namespace", &self.arguments.name]);
            command.args(arguments).stderr(Stdio::null()).output().map(|output| output.stdout).unwrap_or_default()
        };
        let listed = ctr(&["containers", "ls", "--quiet"]);
        for id in String::from_utf8_lossy(&listed).lines() {
            ctr(&["tasks", "kill", "--signal", "SIGKILL", "--all", id]);
            // The task may need a moment to exit.
            for _ in 0..50 {
                ctr(&["tasks", "delete", "--force", id]);
                if !String::from_utf8_lossy(&ctr(&["tasks", "ls", "--quiet"])).contains(id) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            ctr(&["containers", "delete", id]);
        }
    }

    /// Ends the processes of the ingress, which outlive their agent.
    fn end_ingress(&self) {
        for socket in fs::read_dir(self.directory.join("network-ingress")).into_iter().flatten().flatten() {
            if let Some(peer) = UnixStream::connect(socket.path()).ok().and_then(|it| socket_peercred(it).ok()) {
                // Fails if the process has exited.
                let _ = kill_process(peer.pid, Signal::KILL);
            }
        }
    }

    fn clean_up(&mut self) -> Result<()> {
        if let Some(child) = self.ui.take() {
            end(child);
        }
        let runs = self.runs();
        // Delete the services through the manager if it answers in time. Remaining containers are killed below.
        let listed = if runs { self.warren(&["service", "ls", "--format", "json"]) } else { Ok(String::new()) };
        let services: Vec<Value> =
            listed.ok().and_then(|listed| serde_json::from_str(&listed).ok()).unwrap_or_default();
        let names: Vec<&str> = services.iter().filter_map(|service| service["spec"]["name"].as_str()).collect();
        if !names.is_empty() {
            let mut remove = vec!["service", "rm", "--wait", "--timeout", STOP_TIMEOUT_S];
            remove.extend(names);
            if self.warren(&remove).is_err() {
                say!("    some containers take too long to stop: they are killed");
            }
        }
        if let Some(child) = self.manager_and_agent.take() {
            // Gives the agent time to clean up after its containers.
            std::thread::sleep(Duration::from_millis(500));
            end(child);
        }
        self.remove_containers();
        self.end_ingress();
        if let Some((child, _)) = self.containerd.take() {
            end(child);
        }
        self.network.restore(&self.directory.join("network"));
        // Fails if the agent has not mounted it yet.
        let _ = rustix::mount::unmount(self.directory.join("secrets"), rustix::mount::UnmountFlags::DETACH);
        let name = &self.arguments.name;
        remove(&Path::new("/sys/fs/bpf").join(name))?;
        for mount in cgroup_mounts() {
            // Fails if the cgroup contains other containers.
            let _ = fs::remove_dir(mount.join(name));
            let _ = fs::remove_dir(mount.join(format!("{name}-logs")));
        }
        remove(&self.directory)?;
        if let Some(directory) = self.arguments.socket.parent().filter(|_| self.made_socket_directory) {
            // Fails if the directory is used by something else.
            let _ = fs::remove_dir(directory);
        }
        say!("    nothing is left");
        Ok(())
    }
}

/// Time in seconds for containers to stop during cleanup: longer than the default grace period.
const STOP_TIMEOUT_S: &str = "15";

fn remove(directory: &Path) -> Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", directory.display()))
        }
        _ => Ok(()),
    }
}

fn cgroup_mounts() -> Vec<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let cgroup = |line: &str| {
        let mut fields = line.split(' ');
        let (target, kind) = (fields.nth(1)?, fields.next()?);
        matches!(kind, "cgroup" | "cgroup2").then(|| PathBuf::from(target))
    };
    mounts.lines().filter_map(cgroup).collect()
}

/// Stops a child with SIGTERM, and with SIGKILL after 10 seconds.
fn end(mut child: Child) {
    let signal = |signal| {
        if let Some(pid) = Pid::from_raw(child.id() as i32) {
            // Fails if the child has exited.
            let _ = kill_process(pid, signal);
        }
    };
    signal(Signal::TERM);
    let deadline = Instant::now() + Duration::from_secs(10);
    while Instant::now() < deadline {
        if child.try_wait().is_ok_and(|status| status.is_some()) {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let _ = child.kill();
    let _ = child.wait();
}
