//! Several managers of one cluster, each in its own process.

use std::{collections::BTreeSet, path::PathBuf, process::Command};

use serde_json::Value;

use crate::{
    cli::Cli,
    ports::free_port,
    process::{Process, until},
    world::{Output, World, copy_environment, of_previous_release},
};

/// One manager of a cluster.
#[derive(Debug)]
pub struct Manager {
    name: String,
    /// Directory that holds its data and its socket.
    pub directory: PathBuf,
    address: String,
    /// Options of `nsenter` that enter its machine.
    namespaces: Vec<String>,
    /// Whether it listens on the default addresses, and finds out itself which one to advertise.
    has_default_addresses: bool,
    metrics_port: u16,
    more: Vec<String>,
    /// Whether it is initialized and started with the programs of the previous release; see [`of_previous_release`].
    pub is_previous: bool,
    /// The running process, if any.
    pub process: Option<Process>,
}

impl Manager {
    /// Creates a manager without data in the test's own network namespace.
    #[must_use]
    pub fn new(world: &World, name: &str) -> Self {
        Self::at(world, name, "127.0.0.1", None)
    }

    /// Creates a manager without data in the network namespace `network`.
    #[must_use]
    pub fn at(world: &World, name: &str, address: &str, network: Option<&str>) -> Self {
        let directory = world.path(name);
        std::fs::create_dir_all(&directory).expect("writable");
        Self {
            name: name.to_owned(),
            directory,
            address: format!("{address}:{}", free_port()),
            namespaces: network.iter().map(|network| format!("--net=/run/netns/{network}")).collect(),
            has_default_addresses: false,
            metrics_port: free_port(),
            more: Vec::new(),
            is_previous: false,
            process: None,
        }
    }

    /// Creates a manager without data that has a machine to itself, and shares the directory of `world` with its agent.
    pub(crate) fn beside_agent(world: &World, name: String, namespaces: Vec<String>) -> Self {
        Self {
            name,
            directory: world.directory.path().to_owned(),
            address: String::new(),
            namespaces,
            has_default_addresses: true,
            metrics_port: world.manager_port,
            more: Vec::new(),
            is_previous: false,
            process: None,
        }
    }

    /// Records the IP address of the machine of a manager with default addresses.
    pub(crate) fn set_host(&mut self, host: &str) {
        self.address = format!("{host}:7443");
    }

    /// Adds command-line arguments for its start.
    #[must_use]
    pub fn with(mut self, arguments: &[&str]) -> Self {
        self.more.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }

    /// Replaces the arguments added by [`Self::with`]; takes effect at the next start.
    pub fn set_arguments(&mut self, arguments: &[&str]) {
        self.more = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    }

    /// Address of its API, as HOST:PORT.
    #[must_use]
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// Port of its metrics endpoint.
    #[must_use]
    pub fn metrics_port(&self) -> u16 {
        self.metrics_port
    }

    /// Path of its Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("w.sock")
    }

    /// Builds the command for a program on its machine.
    fn program(&self, name: &str) -> Command {
        let command = World::binary(name);
        in_namespaces(&self.namespaces, if self.is_previous { of_previous_release(command) } else { command })
    }

    /// Builds the command that starts it.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = self.program("warren-manager");
        command
            .arg("--data-dir")
            .arg(self.directory.join("manager"))
            .arg("--socket")
            .arg(self.socket())
            .args(["--snapshot-after", "100"]);
        if !self.has_default_addresses {
            command.args([
                "--listen-addr",
                &self.address,
                "--metrics-addr",
                &format!("127.0.0.1:{}", self.metrics_port),
            ]);
        }
        command.args(&self.more);
        command
    }

    /// Starts the process.
    pub fn start(&mut self) {
        self.process = Some(Process::start(&self.name, &mut self.command(), &self.directory));
    }

    /// Kills the process with SIGKILL, as a crash would.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Stops the process with SIGTERM.
    pub fn stop(&mut self) {
        let _ = self.process.take().expect("it runs").terminate();
    }

    /// Reads the names of the services in its own data directory. The manager must not be running.
    ///
    /// # Panics
    ///
    /// When the data cannot be read.
    #[must_use]
    pub fn services_on_disk(&self) -> BTreeSet<String> {
        let found =
            warren_manager::data::backup::read_stopped_manager(&self.directory.join("manager")).expect("readable");
        found.state().services().map(|service| service.spec.name.to_string()).collect()
    }

    /// Its log output so far.
    #[must_use]
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Runs `warren cluster init`, `join`, `restore` or `recover` on its directory.
    #[must_use]
    pub fn cluster(&self, arguments: &[&str]) -> Output {
        let mut command = self.program("warren");
        World::run(command.arg("cluster").args(arguments).arg("--data-dir").arg(&self.directory))
    }

    /// Cluster information as this manager reports it; `None` if it does not answer.
    #[must_use]
    pub fn info(&self) -> Option<Value> {
        let shown = self.warren(&["cluster", "info", "--format", "json"]);
        if shown.code == 0 { serde_json::from_str(&shown.stdout).ok() } else { None }
    }

    /// Number of voters as this manager reports it.
    #[must_use]
    pub fn voters(&self) -> usize {
        let managers = self.info().and_then(|info| info["managers"].as_array().cloned()).unwrap_or_default();
        managers.iter().filter(|manager| manager["voter"] == true).count()
    }

    /// Its Raft node id.
    #[must_use]
    pub fn id(&self) -> String {
        self.info().expect("it answers")["managerId"].as_str().expect("an id").to_owned()
    }

    /// Waits until it has applied all that the leader among `managers` has in its log at the time of the call. Writes may
    /// continue meanwhile. Its own log proves nothing: a follower that is cut off has applied all of that too.
    pub fn catch_up_with(&self, managers: &[Self]) {
        let last_index = |manager: &Self| -> Option<u64> {
            let info = manager.info().filter(|info| info["leaderId"] == info["managerId"])?;
            info["lastLogIndex"].as_str()?.parse().ok()
        };
        let running = || managers.iter().filter(|manager| manager.process.is_some());
        let wanted = until("the leader answers", || running().find_map(last_index));
        until("it has caught up with the leader", || (self.applied()? >= wanted).then_some(()));
    }

    /// Index of the last log entry it has applied; `None` if it does not answer or there is no leader.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        let info = self.info().filter(|info| info["leaderId"] != "0")?;
        info["appliedIndex"].as_str()?.parse().ok()
    }

    /// Ids and process ids of a service's running containers. Retries while a leader is being elected.
    #[must_use]
    pub fn running(&self, service: &str) -> Vec<(String, u64)> {
        let shown = until("a manager answers", || {
            let shown = self.warren(&["service", "ps", "--all", service, "--format", "json"]);
            (shown.code != 4).then_some(shown)
        });
        let containers: Value = serde_json::from_str(&shown.succeeded()).expect("JSON");
        let is_running = |container: &&Value| container["status"]["state"] == "CONTAINER_STATE_RUNNING";
        let containers = containers.as_array().cloned().unwrap_or_default();
        let about =
            |c: &Value| (c["id"].as_str().unwrap_or_default().to_owned(), c["status"]["pid"].as_u64().unwrap_or(0));
        let mut found: Vec<_> = containers.iter().filter(is_running).map(about).collect();
        found.sort();
        found
    }
}

impl Cli for Manager {
    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.args(["--manager", &format!("unix://{}", self.socket().display())]);
        command
    }
}

/// Wraps a command so that it runs in the namespaces that these options of `nsenter` select.
fn in_namespaces(namespaces: &[String], command: Command) -> Command {
    if namespaces.is_empty() {
        return command;
    }
    let mut inside = Command::new("nsenter");
    inside.args(namespaces).arg(command.get_program());
    copy_environment(&command, &mut inside);
    inside
}

/// Extracts the join tokens from the output of `warren cluster init`: for managers, and for workers.
#[must_use]
pub fn tokens(printed: &str) -> (String, String) {
    let mut found = printed.split_whitespace().filter(|word| word.starts_with("WRN-1-")).map(str::to_owned);
    (found.next().expect("a manager's token"), found.next().expect("a worker's token"))
}

/// Converts the login command that `warren operator create` printed to arguments: `login --token TOKEN ADDRESS`.
#[must_use]
pub fn login_arguments(printed: &str) -> [&str; 4] {
    let (variable, address) = printed.trim_end().split_once(" warren login ").expect("a login command");
    ["login", "--token", variable.strip_prefix("WARREN_LOGIN_TOKEN=").expect("a token"), address]
}

/// Initializes a cluster on the first manager, joins the others to it, and returns the worker token.
#[must_use]
pub fn found(managers: &mut [Manager]) -> String {
    let (manager_token, worker_token) = tokens(&managers[0].cluster(&["init"]).succeeded());
    managers[0].start();
    until("the first leads", || managers[0].info().filter(|info| info["leaderId"] == "1"));
    let first = managers[0].address();
    for manager in &mut managers[1..] {
        let _ = manager.cluster(&["join", "--token", &manager_token, &first]).succeeded();
        manager.start();
    }
    wait_all_vote(managers);
    worker_token
}

/// Waits until every manager reports that all of them are voters.
pub fn wait_all_vote(managers: &[Manager]) {
    for manager in managers {
        until("all vote", || (manager.voters() == managers.len()).then_some(()));
    }
}

/// Waits until manager `one` has caught up with the leader; see [`Manager::catch_up_with`].
pub fn wait_caught_up(managers: &[Manager], one: usize) {
    managers[one].catch_up_with(managers);
}

/// Waits until all running managers agree on a leader, and returns its index.
#[must_use]
pub fn leader(managers: &[Manager]) -> usize {
    until("one leads", || {
        let running = managers.iter().enumerate().filter(|(_, manager)| manager.process.is_some());
        let seen: Vec<_> = running.map(|(at, manager)| (at, manager.info())).collect();
        let (at, _) =
            seen.iter().find(|(_, info)| info.as_ref().is_some_and(|info| info["leaderId"] == info["managerId"]))?;
        let id = managers[*at].info()?["managerId"].clone();
        seen.iter().all(|(_, info)| info.as_ref().is_some_and(|info| info["leaderId"] == id)).then_some(*at)
    })
}
