//! The node's ingress: starts the process that forwards HTTP requests to services, and sends it its configuration. The
//! process outlives the agent, and the next agent finds it by its socket. It runs only while there are ingresses.

mod standby;

use std::{
    collections::HashSet,
    fs,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use futures::future::OptionFuture;
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    net::{TcpListener, TcpSocket, UnixStream},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;
use warren_ingress::control::{call, hand_over};
use warren_proto::v1::{self, IngressControl, IngressReport, SecretKind};
use warren_spec::Stack;
use warren_telemetry::{Measurement, Relay, Series, Source, build};

use self::standby::Standby;
use crate::{
    directory::{Consumer, Directory, Tables},
    disk,
    membership::Managers,
    secrets::Secrets,
};

/// Interval at which metrics are fetched, and changed certificates are noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the process may take to answer after its start, and the interval between attempts.
const START: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(20);
/// Whether the kernel hands connections that a process has not accepted yet to the one that replaces it (since Linux
/// 5.14). It would otherwise reset them, and those whose handshake is in progress.
const MIGRATE_CONNECTIONS: &str = "/proc/sys/net/ipv4/tcp_migrate_req";
/// How long a machine's shutdown waits for the requests of the ingress.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Length of the queue of connections that are not accepted yet.
const BACKLOG: u32 = 1024;

/// Format of the access log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum AccessLog {
    /// Requests are not logged.
    #[default]
    #[value(alias = "false")]
    Off,
    /// Text, like other messages; the default if FORMAT is omitted.
    #[value(alias = "true")]
    Text,
    /// One JSON object per line.
    Json,
}

impl From<AccessLog> for v1::AccessLog {
    fn from(format: AccessLog) -> Self {
        match format {
            AccessLog::Off => Self::Unspecified,
            AccessLog::Text => Self::Text,
            AccessLog::Json => Self::Json,
        }
    }
}

/// Settings of the ingress.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether this node serves ingresses.
    pub is_enabled: bool,
    /// Address for HTTP.
    pub http: SocketAddr,
    /// Address for HTTPS.
    pub https: SocketAddr,
    /// Directory of the process's socket.
    pub directory: PathBuf,
    /// The program.
    pub program: PathBuf,
    /// Networks of proxies whose `X-Forwarded-*` and `Forwarded` headers and PROXY protocol are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Format of the access log.
    pub access_log: AccessLog,
    /// Share of requests in the access log, between 0 and 1: 0.01 logs one in a hundred.
    pub access_log_share: f64,
    /// Share of requests that begin a trace, between 0 and 1, if they do not belong to one.
    pub trace_share: f64,
}

/// What the process reported last.
#[derive(Debug, Default)]
struct LastReport {
    series: Vec<Series>,
    containers: Vec<v1::IngressContainer>,
    /// Problems of the configuration.
    problems: Vec<String>,
    /// Why some or all requests are not forwarded.
    problem: Option<String>,
    /// Whether the process runs, but did not answer in time: it may still use the previous configuration.
    is_busy: bool,
}

/// The process that serves.
#[derive(Debug, Default)]
struct IngressProcess {
    /// Its configuration; `None` if it does not run, or has not answered.
    sent: Option<v1::IngressConfig>,
    standby: Option<Standby>,
}

/// The node's ingress. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Ingress {
    options: Options,
    node_id: String,
    directory: Directory,
    secrets: Secrets,
    managers: Managers,
    /// Exports the spans of requests. `None` if traces are not exported.
    relay: Option<Arc<Relay>>,
    known: Arc<Mutex<LastReport>>,
    /// Notified when a process that this agent has started ends.
    ended: Arc<Notify>,
}

fn listen(address: SocketAddr, owner: Option<u32>) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    std::os::unix::fs::fchown(&socket, owner, None)?;
    socket.set_reuseaddr(true)?;
    // So that the process of another version can take over while this one still serves.
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Opens a listening socket. Without IPv6, the unspecified IPv6 address stands for the IPv4 one. The kernel shares
/// its port only with sockets of the same `owner`, which is root by default.
fn socket(address: SocketAddr, owner: Option<u32>) -> Result<OwnedFd, String> {
    let opened = listen(address, owner).or_else(|error| match address {
        SocketAddr::V6(v6) if v6.ip().is_unspecified() && error.kind() != io::ErrorKind::AddrInUse => {
            listen((Ipv4Addr::UNSPECIFIED, v6.port()).into(), owner)
        }
        _ => Err(error),
    });
    let opened =
        opened.and_then(TcpListener::into_std).map_err(|error| format!("cannot listen on {address}: {error}"))?;
    Ok(opened.into())
}

/// Whether [`socket`] may give a socket the address `own` if it is asked for `wanted`.
fn is_bound_as(own: SocketAddr, wanted: SocketAddr) -> bool {
    own == wanted || wanted.ip().is_unspecified() && own == (Ipv4Addr::UNSPECIFIED, wanted.port()).into()
}

impl Ingress {
    pub(crate) fn new(
        options: Options,
        node_id: String,
        directory: Directory,
        secrets: Secrets,
        managers: Managers,
        relay: Option<Relay>,
    ) -> Self {
        let relay = relay.map(Arc::new);
        let ingress = Self {
            options,
            node_id,
            directory,
            secrets,
            managers,
            relay,
            known: Arc::default(),
            ended: Arc::default(),
        };
        ingress.set_listening(ingress.control().exists());
        ingress
    }

    fn known(&self) -> MutexGuard<'_, LastReport> {
        self.known.lock()
    }

    /// Checks that the ingress works.
    ///
    /// # Errors
    ///
    /// Why some or all requests are not forwarded.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.known().problem.clone().map_or(Ok(()), Err)
    }

    /// Returns the metrics of the ingress's backends: whether each container is up. Managers do not get them: each node
    /// has a series for every container.
    pub(crate) fn backends(&self) -> Backends {
        Backends(self.clone())
    }

    /// Whether the series have the counts of the process, if there is one. It may be older than the agent.
    pub(crate) fn has_reported(&self) -> bool {
        !self.known().series.is_empty() || !self.control().exists()
    }

    /// Returns the counts of requests to the containers of some services; none if the process does not answer.
    pub(crate) async fn samples(&self, services: &[String]) -> Vec<v1::ContainerSample> {
        let request = IngressControl { sample_services: services.to_vec(), ..Default::default() };
        call(&self.control(), &request).await.map(|report| report.samples).unwrap_or_default()
    }

    /// Path of the socket. A process of another version, or with other addresses, has another one, and is replaced.
    fn control(&self) -> PathBuf {
        let settings = (build::LONG_VERSION, self.options.http, self.options.https);
        self.options
            .directory
            .join(format!("{:016x}.sock", BuildHasherDefault::<DefaultHasher>::new().hash_one(settings)))
    }

    /// Keeps the process running and its configuration up to date until `shutdown`.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let mut tables = self.directory.tables();
        let mut process = IngressProcess::default();
        loop {
            let current = tables.borrow_and_update().clone();
            let was_running = process.sent.is_some();
            let outcome = self.reconcile(&mut process, &current).await;
            // A process closes its sockets a moment after it is told to.
            self.set_listening(was_running || process.sent.is_some());
            if let Err(problem) = &outcome
                && self.known().problem.as_ref() != Some(problem)
            {
                tracing::warn!(problem, "the ingress has problems");
            }
            self.known().problem = outcome.err();
            // Confirm the version even after a failure: no requests go through an ingress that does not run.
            if !self.known().is_busy {
                self.directory.confirm(Consumer::Ingress, current.version);
            }
            let woken = async {
                tokio::select! {
                    _ = tables.changed() => {}
                    () = self.ended.notified() => {}
                    Some(()) = OptionFuture::from(process.standby.as_ref().map(Standby::ended)) => {}
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            };
            if shutdown.run_until_cancelled(woken).await.is_none() {
                return;
            }
        }
    }

    /// Records whether the listeners on the ports for HTTP and HTTPS are the ingress's.
    fn set_listening(&self, is_listening: bool) {
        let ports = [self.options.http.port(), self.options.https.port()];
        self.directory.set_ingress_ports(if is_listening { &ports[..] } else { &[] });
    }

    /// Runs the process while there are ingresses to serve, and otherwise frees its ports.
    async fn reconcile(&self, process: &mut IngressProcess, tables: &Tables) -> Result<(), String> {
        if self.options.is_enabled && !tables.ingresses.is_empty() {
            return self.apply(process, tables).await;
        }
        // Until a manager has answered, the tables may be empty only because their copy on disk is lost.
        if !self.options.is_enabled || tables.version.session > 0 {
            self.drain_all_but(Path::new("")).await;
            *process = IngressProcess::default();
            *self.known() = LastReport::default();
        }
        Ok(())
    }

    /// Sends the configuration to the process if it has changed, and fetches the metrics. Starts the process if it does
    /// not run.
    async fn apply(
        &self,
        IngressProcess { sent, standby }: &mut IngressProcess,
        tables: &Tables,
    ) -> Result<(), String> {
        let wanted = self.config(tables);
        let changed = (sent.as_ref() != Some(&wanted)).then(|| wanted.clone());
        let relay = self.relay.as_ref().filter(|relay| relay.is_idle());
        let request = IngressControl { config: changed, take_spans: relay.is_some(), ..Default::default() };
        // The process reports problems only for a new configuration.
        let mut is_new = request.config.is_some();
        let called = call(&self.control(), &request).await;
        self.known().is_busy = called.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
        let report = match called {
            Ok(report) => report,
            // The process is busy: replacing it would end its connections.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                *sent = None;
                return Err(format!("{} does not answer", self.options.program.display()));
            }
            Err(_) => {
                if sent.take().is_some() {
                    tracing::warn!("the ingress has ended unexpectedly: it is started again");
                }
                self.known().containers.clear();
                is_new = true;
                let request = IngressControl { config: Some(wanted.clone()), ..Default::default() };
                self.start(&request, standby.take()).await?
            }
        };
        if sent.replace(wanted).is_none() {
            let copied = Standby::of(&self.control()).await;
            *standby = copied.inspect_err(|error| tracing::warn!(%error, "cannot copy the ingress's sockets")).ok();
        }
        if let Some(relay) = relay.filter(|_| !report.spans.is_empty()) {
            relay.export(&report.spans);
        }
        // Open the ports before the ingress processes of other versions are drained and close their sockets.
        let closed_ports = self.open_ports(&report.missing_ports, tables).await;
        // After every response, not only after the start: an agent may have exited before it drained them, and their
        // connections would keep a stale configuration.
        self.drain_all_but(&self.control()).await;
        let mut known = self.known();
        known.series = report.series.into_iter().filter_map(Series::from_proto).collect();
        known.containers = report.containers;
        if is_new {
            known.problems = report.problems;
        }
        let problems: Vec<_> =
            known.problems.iter().cloned().chain(closed_ports).chain(self.port_conflict(tables)).collect();
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
    }

    /// Opens ports of TCP ingresses, and hands them to the process. Returns why some stay closed.
    async fn open_ports(&self, ports: &[u32], tables: &Tables) -> Vec<String> {
        let Options { http, https, .. } = self.options;
        let open = async |port: u16| {
            // With `SO_REUSEPORT`, the kernel would spread the port's connections over the HTTP(S) socket and the new
            // one.
            if [http.port(), https.port()].contains(&port) {
                return Err(format!("port {port} serves HTTP or HTTPS: choose another one"));
            }
            let listener = socket(SocketAddr::new(http.ip(), port), Some(warren_ingress::USER))?.into();
            hand_over(&self.control(), listener).await.map_err(|error| format!("port {port}: {error}"))
        };
        let mut problems = Vec::new();
        for spec in tables.ingresses.values().filter_map(|ingress| ingress.spec.as_ref()) {
            let missing = spec.tcp.as_ref().map(|tcp| tcp.port).filter(|port| ports.contains(port));
            if let Some(port) = missing.and_then(|port| u16::try_from(port).ok()) {
                problems.extend(open(port).await.err().map(|why| format!("ingress {}: {why}", spec.name)));
            }
        }
        problems
    }

    /// Describes a service that publishes a port of the ingress: only one of them gets its connections.
    fn port_conflict(&self, tables: &Tables) -> Option<String> {
        let tcp = tables.ingresses.values().filter_map(|ingress| Some(ingress.spec.as_ref()?.tcp.as_ref()?.port));
        let own: Vec<_> = tcp.chain([self.options.http.port(), self.options.https.port()].map(u32::from)).collect();
        let published = tables.services.values().flat_map(|service| {
            service.ports.iter().filter(|port| port.protocol() != v1::Protocol::Udp).map(move |port| (service, port))
        });
        let (service, port) = published.into_iter().find(|(_, port)| own.contains(&port.host_port))?;
        Some(format!(
            "service {} publishes port {}, which the ingress uses: publish another port",
            service.name, port.host_port
        ))
    }

    fn config(&self, tables: &Tables) -> v1::IngressConfig {
        let mut ingresses: Vec<_> = tables.ingresses.values().cloned().collect();
        ingresses.sort_by_key(|ingress| {
            let created = ingress.created_at.as_ref().map(|at| (at.seconds, at.nanos));
            (created, ingress.spec.as_ref().map(|spec| spec.name.clone()))
        });
        let specs = || ingresses.iter().filter_map(|ingress| ingress.spec.as_ref());
        let paths = || specs().flat_map(|spec| &spec.rules).flat_map(|rule| &rule.paths);
        let backends = specs().flat_map(v1::IngressSpec::all_backends).map(|backend| backend.service_name.as_str());
        let mirrors = paths().filter_map(|path| Some(path.mirror.as_ref()?.service_name.as_str()));
        let auth = specs().filter_map(|spec| Some(spec.forward_auth.as_ref()?.service_name.as_str()));
        let names: HashSet<&str> = backends.chain(auth).chain(mirrors).collect();
        let services =
            tables.services.values().filter(|service| names.contains(service.name.as_str())).cloned().collect();
        let named = specs()
            .flat_map(|spec| {
                let tls = spec.tls.iter().flat_map(|tls| [&tls.secret_name, &tls.client_ca_secret]);
                tls.chain([&spec.basic_auth_secret])
            })
            .filter(|name| !name.is_empty());
        let secrets =
            named.filter_map(|name| Some((name.clone(), self.secrets.value(SecretKind::Secret, name).ok()?))).collect();
        let trusted_proxies = self.options.trusted_proxies.iter().map(ToString::to_string).collect();
        let managers = specs().any(|spec| spec.ui_host().is_some()).then(|| v1::ManagerAccess {
            managers: tables.managers.iter().map(ToString::to_string).collect(),
            authorities: self.managers.trust_bundle(),
        });
        let Options { http, https, access_log, access_log_share, trace_share, .. } = self.options;
        v1::IngressConfig {
            ingresses,
            services,
            secrets,
            trusted_proxies,
            access_log: v1::AccessLog::from(access_log).into(),
            access_log_share,
            trace_share: self.relay.as_ref().map(|_| trace_share),
            http_port: http.port().into(),
            https_port: https.port().into(),
            node_id: self.node_id.clone(),
            managers,
        }
    }

    /// Starts the process, with the sockets of the one that it follows, and sends it the first request.
    async fn start(&self, request: &IngressControl, before: Option<Standby>) -> Result<IngressReport, String> {
        let Options { http, https, directory, program, .. } = &self.options;
        let control = self.control();
        let mut kept = OptionFuture::from(before.map(Standby::into_listeners)).await.unwrap_or_default();
        let mut open =
            |address| match kept.iter().position(|it| it.local_addr().is_ok_and(|own| is_bound_as(own, address))) {
                Some(at) => Ok(OwnedFd::from(kept.swap_remove(at))),
                // Owned by root, like the sockets of earlier versions: `SO_REUSEPORT` requires the same owner.
                None => socket(address, None),
            };
        let sockets = (open(*http)?, open(*https)?);
        drop(kept);
        self.set_listening(true);
        let spawn = || {
            fs::create_dir_all(directory)?;
            // It may be left from a process that was killed.
            let _ = fs::remove_file(&control);
            let mut command = Command::new(program);
            // By this name, `warren` knows that it is started as the ingress.
            command.arg0(program.with_file_name(warren_ingress::program::NAME));
            command.arg("--control").arg(&control).stdin(Stdio::from(sockets.0)).stdout(Stdio::from(sockets.1));
            // Signals for the agent's group must not end it.
            command.current_dir("/").process_group(0).spawn()
        };
        let mut child = spawn().map_err(|error| format!("{} cannot be started: {error}", program.display()))?;
        let ended = Arc::clone(&self.ended);
        // Reaps the process, which normally outlives the agent.
        std::thread::spawn(move || {
            let _ = child.wait();
            ended.notify_one();
        });
        let answered = async {
            loop {
                if let Ok(report) = call(&control, request).await {
                    return report;
                }
                tokio::time::sleep(AGAIN).await;
            }
        };
        let answered = tokio::time::timeout(START, answered).await;
        answered.map_err(|_| format!("{} does not answer", program.display()))
    }

    /// Drains the processes of all versions, except the one with this socket.
    async fn drain_all_but(&self, kept: &Path) {
        for other in others(&self.options.directory, kept) {
            // An older kernel has no such setting.
            let _ = fs::write(MIGRATE_CONNECTIONS, "1");
            let spans = drain(&other, self.relay.is_some()).await;
            let _ = fs::remove_file(other);
            // Export these spans even if the relay is busy: the drained process is not asked for them again.
            if let Some(relay) = self.relay.as_ref().filter(|_| !spans.is_empty()) {
                relay.export(&spans);
            }
        }
    }
}

/// Drains the process with this socket. Returns the spans that it still has if `take_spans` is set, encoded as in its
/// reports.
async fn drain(socket: &Path, take_spans: bool) -> Vec<u8> {
    let request = IngressControl { drain: true, take_spans, ..Default::default() };
    // It may have been killed.
    call(socket, &request).await.map(|report| report.spans).unwrap_or_default()
}

/// Drains the ingress processes with sockets in this directory, and waits a while for their last requests.
pub(crate) async fn finish(directory: &Path) {
    for socket in others(directory, Path::new("")) {
        // An error means that the process has ended.
        if let Ok(process) = Standby::of(&socket).await {
            drain(&socket, false).await;
            let _ = tokio::time::timeout(LAST_REQUESTS_TIMEOUT, process.ended()).await;
        }
        let _ = fs::remove_file(socket);
    }
}

/// Ends the ingress processes with sockets in this directory, and removes it.
pub(crate) async fn remove(directory: &Path) -> io::Result<()> {
    for socket in others(directory, Path::new("")) {
        // An error means that the process has ended.
        if let Ok(stream) = UnixStream::connect(&socket).await
            && let Some(process) = stream.peer_cred()?.pid().and_then(Pid::from_raw)
        {
            kill_process(process, Signal::TERM)?;
        }
        disk::removed(fs::remove_file(socket))?;
    }
    disk::removed(fs::remove_dir(directory))
}

/// Sockets of other versions' processes.
fn others(directory: &Path, own: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path != own).collect()
}

impl Source for Ingress {
    fn is_complete(&self) -> bool {
        self.has_reported()
    }

    fn collect(&self) -> Vec<Series> {
        self.known().series.clone()
    }
}

/// Reports whether containers can get requests from the ingress.
#[derive(Debug)]
pub(crate) struct Backends(Ingress);

impl Source for Backends {
    fn collect(&self) -> Vec<Series> {
        let up = |container: &v1::IngressContainer| {
            let labels = [("service", container.service.as_str()), ("backend", Stack::split(&container.name).1)];
            Series::new("warren_ingress_backend_up", &labels, Measurement::Gauge(f64::from(container.up)))
        };
        self.0.known().containers.iter().map(up).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpStream,
    };
    use warren_ingress::{Control, Listeners};

    use super::*;

    #[tokio::test]
    async fn a_replaced_process_hands_over_its_spans() {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("old.sock");
        let listen = || std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let listeners = Listeners { http: listen(), https: listen() };
        let address = listeners.http.local_addr().expect("an address");
        let _process = tokio::spawn(warren_ingress::run(listeners, Control::bind(&socket).expect("a socket")));
        let config = v1::IngressConfig { trace_share: Some(1.0), ..Default::default() };
        let configure = IngressControl { config: Some(config), ..Default::default() };
        call(&socket, &configure).await.expect("it answers");

        let mut client = TcpStream::connect(address).await.expect("it listens");
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.expect("sent");
        client.read_to_end(&mut Vec::new()).await.expect("a response");
        assert!(!drain(&socket, true).await.is_empty());
    }
}
