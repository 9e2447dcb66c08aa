//! The users of the cluster during a round: HTTP clients, writers, and a monitor that runs `cluster health`.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    iter,
    net::{IpAddr, SocketAddr, TcpStream, UdpSocket},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, MutexGuard},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio_util::sync::{CancellationToken, DropGuard};
use warren_tests::{Cli, Site, World, query};

use super::plan::MACHINES;

pub(super) const HOST: &str = "web.test";
pub(super) const PUBLISHED_PORT: u16 = 8080;
/// Timeout of each step of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Intervals between the requests of each route and machine, the writes to each manager, and health checks.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
const WRITE_INTERVAL: Duration = Duration::from_millis(1500);
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Ingress,
    PublishedPort,
    Name,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Lookup(io::ErrorKind),
    Connect(io::ErrorKind),
    Exchange(io::ErrorKind),
    /// The first line of a response that names no build.
    Response(String),
}

#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub route: Route,
    pub machine: usize,
    pub began: Duration,
    /// The build that answered; `None` while the request is open.
    pub result: Option<Result<u32, Failure>>,
}

/// What the users saw, with times from the start of the round.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// In the order in which they began.
    pub requests: Vec<Attempt>,
    /// When `cluster health` was run, and whether it succeeded.
    pub health: Vec<(Duration, bool)>,
    /// Names of the secrets whose creation was acknowledged.
    pub written: Vec<String>,
}

pub(super) struct Users {
    shared: Arc<UserState>,
    threads: Vec<JoinHandle<()>>,
    running: DropGuard,
}

struct UserState {
    start: Instant,
    end: CancellationToken,
    addresses: Mutex<Vec<IpAddr>>,
    seen: Mutex<Observations>,
}

/// The manager at an address.
pub(super) struct ManagerAt<'a>(pub(super) &'a str);

impl Cli for ManagerAt<'_> {
    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.args(["--manager", self.0]);
        command
    }
}

fn addresses(site: &Site) -> Vec<IpAddr> {
    (0..MACHINES).map(|at| site.address(at).parse().expect("an address")).collect()
}

impl Users {
    /// Starts them. Each manager has a writer; the monitor asks that of the machine `witness`. The machine
    /// `agentless` is going to lose its agent.
    pub(super) fn start(site: &Site, witness: usize, agentless: Option<usize>) -> Self {
        let end = CancellationToken::new();
        let running = end.clone().drop_guard();
        let shared =
            UserState { start: Instant::now(), end, addresses: addresses(site).into(), seen: Mutex::default() };
        let mut users = Self { shared: Arc::new(shared), threads: Vec::new(), running };
        for machine in 0..MACHINES {
            for route in [Route::Ingress, Route::PublishedPort, Route::Name] {
                let network = Namespaces {
                    node: PathBuf::from("/run/netns").join(site.hosts.name(machine)),
                    containers: (agentless == Some(machine)).then(|| site.machines[machine].path("netns")),
                };
                if route == Route::Name && agentless == Some(machine) && network.containers().next().is_none() {
                    continue;
                }
                users.spawn(move |shared| shared.send_requests(route, machine, &network));
            }
        }
        for machine in &site.machines {
            let (manager, file) = (machine.manager_address(), machine.path("value").display().to_string());
            fs::write(&file, "sesame").expect("writable");
            users.spawn(move |shared| shared.write(&manager, &file));
        }
        let manager = site.machines[witness].manager_address();
        users.spawn(move |shared| shared.monitor(&manager));
        users
    }

    fn spawn(&mut self, user: impl FnOnce(&UserState) + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        self.threads.push(thread::spawn(move || user(&shared)));
    }

    /// Sends further requests to the machines' current addresses.
    pub(super) fn follow(&self, site: &Site) {
        *self.shared.addresses.lock().expect("no user panics") = addresses(site);
    }

    /// Time since their start.
    pub(super) fn now(&self) -> Duration {
        self.shared.start.elapsed()
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Observations> {
        self.shared.seen()
    }

    /// Stops them when their open requests have ended.
    pub(super) fn stop(self) -> Observations {
        drop(self.running);
        self.threads.into_iter().for_each(|thread| thread.join().expect("no user panics"));
        std::mem::take(&mut *self.shared.seen())
    }
}

impl UserState {
    fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock().expect("no user panics")
    }

    /// Yields until the users are stopped, with a pause in between.
    fn turns(&self, pause: Duration) -> impl Iterator<Item = ()> {
        iter::once(()).chain(iter::repeat_with(move || thread::sleep(pause))).take_while(|()| !self.end.is_cancelled())
    }

    fn monitor(&self, manager: &str) {
        for () in self.turns(HEALTH_INTERVAL) {
            let check = (self.start.elapsed(), ManagerAt(manager).warren(&["cluster", "health"]).code == 0);
            self.seen().health.push(check);
        }
    }

    fn write(&self, manager: &str, file: &str) {
        for () in self.turns(WRITE_INTERVAL) {
            let name = format!("written-{:016x}", rand::random::<u64>());
            if ManagerAt(manager).warren(&["secret", "create", &name, file]).code == 0 {
                self.seen().written.push(name);
            }
        }
    }

    /// Each request has its own thread: one that hangs must not hide what the next would see.
    fn send_requests(&self, route: Route, machine: usize, network: &Namespaces) {
        thread::scope(|scope| {
            for () in self.turns(REQUEST_INTERVAL) {
                scope.spawn(|| self.request(route, machine, network));
            }
        });
    }

    fn request(&self, route: Route, machine: usize, network: &Namespaces) {
        let index = {
            let mut seen = self.seen();
            seen.requests.push(Attempt { route, machine, began: self.start.elapsed(), result: None });
            seen.requests.len() - 1
        };
        let node = self.addresses.lock().expect("no user panics")[machine];
        let target = match route {
            Route::Ingress => Ok((node, 80)),
            Route::PublishedPort => Ok((node, PUBLISHED_PORT)),
            Route::Name => {
                network.look_up().map(|service| (service, 80)).map_err(|error| Failure::Lookup(error.kind()))
            }
        };
        let result = target.and_then(|target| get(target.into()));
        self.seen().requests[index].result = Some(result);
    }
}

/// The network namespaces in which a machine's clients look up the service.
struct Namespaces {
    node: PathBuf,
    /// The directory with those of containers, in a round that kills the agent: without it, only they are answered.
    containers: Option<PathBuf>,
}

impl Namespaces {
    fn containers(&self) -> impl Iterator<Item = PathBuf> {
        self.containers.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path())
    }

    /// Returns the service's address, and leaves this thread in the node's network.
    fn look_up(&self) -> io::Result<IpAddr> {
        let in_container = || self.containers().find_map(|container| look_up(&container).ok());
        let service = look_up(&self.node).or_else(|error| in_container().ok_or(error))?;
        enter(&self.node).map(|()| service)
    }
}

fn enter(network: &Path) -> io::Result<()> {
    Ok(rustix::thread::move_into_link_name_space(File::open(network)?.as_fd(), None)?)
}

/// Moves this thread to a network, and asks the resolver there for the service's address.
fn look_up(network: &Path) -> io::Result<IpAddr> {
    enter(network)?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect("169.254.1.1:53")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    // With its stack: the network may be that of the database, which is in another.
    socket.send(&query(1, "web.default.warren", 1))?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    match response[..length] {
        // The header counts one answer and no other record, so the message ends with the address.
        [_, _, _, _, _, _, 0, 1, 0, 0, 0, 0, .., a, b, c, d] => Ok([a, b, c, d].into()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Asks a server for its build.
fn get(address: SocketAddr) -> Result<u32, Failure> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).map_err(|error| Failure::Connect(error.kind()))?;
    let (request, mut response) =
        (format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n"), String::new());
    stream
        .set_read_timeout(Some(TIMEOUT))
        .and_then(|()| stream.write_all(request.as_bytes()))
        .and_then(|()| stream.read_to_string(&mut response))
        .map_err(|error| Failure::Exchange(error.kind()))?;
    let build = response.lines().find_map(|line| line.strip_prefix("build ")?.parse().ok());
    build.ok_or_else(|| Failure::Response(response.lines().next().unwrap_or_default().to_owned()))
}

impl Observations {
    pub(super) fn failures(&self) -> impl Iterator<Item = (&Attempt, &Failure)> {
        self.requests.iter().filter_map(|request| Some((request, request.result.as_ref()?.as_ref().err()?)))
    }

    pub(super) fn builds(&self) -> impl Iterator<Item = u32> {
        self.requests.iter().filter_map(|request| request.result.clone()?.ok())
    }
}
