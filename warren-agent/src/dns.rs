//! The node's DNS resolver. It answers containers' queries for names of services, at an address that is the same on
//! every node. It uses the latest tables that the node has received, even while no manager is reachable.

use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU32,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use hickory_proto::{ProtoError, op::ResponseCode, rr::RecordType};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use warren_dns::{Clients, Forwarder, Limits, Observer, Origin, Sockets, Upstreams, Zone, serve};
use warren_histogram::Histogram;
use warren_spec::Stack;
use warren_telemetry::{Measurement, Meters, Observation, Series, Source};

use crate::{
    directory::{Consumer, Directory, Tables},
    network::{Network, RESOLVER},
    probes::{Answers, Maps, describe, exponential},
};

/// DNS's standard port: the probes would not see queries to another one.
const PORT: u16 = 53;
/// Interval between attempts to listen on the address, or to withdraw outdated names from the kernel.
const RETRY: Duration = Duration::from_secs(2);
/// Interval between checks for changed upstream servers.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Burst of queries that a container may send, in seconds of its rate.
const BURST: NonZeroU32 = NonZeroU32::new(2).unwrap();

/// Resolver settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// DNS domain of services.
    pub domain: String,
    /// Upstream DNS servers for all other names; those of `resolv_conf` if empty.
    pub upstreams: Vec<SocketAddr>,
    /// The machine's own resolv.conf(5).
    pub resolv_conf: PathBuf,
    /// Queries per second that one container may send.
    pub rate: NonZeroU32,
}

/// The node's resolver. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resolver {
    options: Options,
    zone: Arc<ArcSwap<Zone>>,
    kernel: Option<Arc<Answers>>,
    counts: Arc<ResolverCounts>,
    problem: Arc<Mutex<Option<String>>>,
}

impl Resolver {
    /// Creates a resolver without services.
    ///
    /// # Errors
    ///
    /// When the domain is not a valid domain name.
    pub fn new(options: Options) -> Result<Self, ProtoError> {
        let zone = Zone::new(&options.domain, &[])?;
        Ok(Self {
            options,
            zone: Arc::new(ArcSwap::from_pointee(zone)),
            kernel: None,
            counts: Arc::default(),
            problem: Arc::new(Mutex::new(Some("the DNS resolver has not started yet".to_owned()))),
        })
    }

    /// Has the kernel answer for the directory's names, too, if the probes include the programs for that.
    #[must_use]
    pub fn with_kernel(mut self, maps: Option<&Maps>, directory: &Directory) -> Self {
        match maps.map_or(Ok(None), |maps| Answers::open(maps, self.limits())) {
            Ok(kernel) => self.kernel = kernel.map(Arc::new),
            Err(error) => tracing::warn!(error = describe(&error), "the kernel cannot answer for service names"),
        }
        self.update_zone(&directory.tables().borrow());
        self.update_kernel();
        self
    }

    /// Returns the kernel's part of the resolver, for containers' links.
    #[must_use]
    pub fn kernel(&self) -> Option<Arc<Answers>> {
        self.kernel.clone()
    }

    /// Registers the resolver's metrics.
    pub fn observe(&self, meters: &Meters) {
        let observe = |metric, read: fn(&ResolverCounts, &Observation<'_>)| {
            let resolver = self.clone();
            meters.observe(metric, move |report| read(resolver.current_counts(), report));
        };
        observe("warren_dns_server_requests_total", ResolverCounts::report_requests);
        observe("warren_dns_server_upstream_failures_total", |counts, report| {
            for (reason, count) in REASONS.into_iter().zip(&counts.failures) {
                report.value(count.load(Ordering::Relaxed), &[("reason", reason)]);
            }
        });
        observe("warren_dns_server_kernel_answers_total", |counts, report| {
            report.value(counts.kernel_answers.load(Ordering::Relaxed), &[]);
        });
        if self.kernel.is_some() {
            observe("warren_dns_server_kernel_omitted_names", |counts, report| {
                report.value(counts.omitted_names.load(Ordering::Relaxed), &[]);
            });
        }
        meters.add_source(Arc::new(self.clone()));
    }

    /// Adds the kernel's latest answers to the counts, and returns them.
    fn current_counts(&self) -> &ResolverCounts {
        if let Some(kernel) = &self.kernel
            && let Err(error) = kernel.take_durations(|kind, answers| self.counts.add_kernel_answers(kind, answers))
        {
            tracing::warn!(error = describe(&error), "cannot read the counts of DNS answers from the kernel");
        }
        &self.counts
    }

    /// Checks whether the resolver answers queries.
    ///
    /// # Errors
    ///
    /// The reason why it does not.
    pub fn check(&self) -> Result<(), String> {
        self.problem.lock().clone().map_or(Ok(()), Err)
    }

    fn set_problem(&self, problem: Option<String>) {
        *self.problem.lock() = problem;
    }

    /// Answers queries until `shutdown` is cancelled. Follows changes of the directory and of the upstream servers.
    pub async fn run(self, directory: Directory, network: Network, shutdown: CancellationToken) {
        let follow = self.clone().follow(directory);
        let forwarder = Arc::new(Forwarder::new(&self.upstreams()));
        let upstreams = self.clone().follow_upstreams(Arc::clone(&forwarder));
        let clients = Arc::new(NodeClients { network, kernel: self.kernel() });
        let answer = self.answer(forwarder, clients, shutdown.clone());
        let all = async { tokio::join!(follow, upstreams, answer) };
        shutdown.run_until_cancelled(all).await;
    }

    async fn follow(self, directory: Directory) {
        let mut tables = directory.tables();
        loop {
            let version = {
                let tables = tables.borrow_and_update();
                self.update_zone(&tables);
                tables.version
            };
            let resolver = self.clone();
            // One system call for each name that has changed.
            if !tokio::task::spawn_blocking(move || resolver.update_kernel()).await.unwrap_or(false) {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            directory.confirm(Consumer::Names, version);
            if tables.changed().await.is_err() {
                return;
            }
        }
    }

    fn update_zone(&self, tables: &Tables) {
        let networks = tables.addressing.as_ref().map(|addressing| addressing.cluster.clone()).unwrap_or_default();
        let mut zone = Zone::clone(&self.zone.load());
        zone.update(&networks, tables.services.values());
        self.zone.store(Arc::new(zone));
    }

    /// Copies the zone to the kernel. Returns false if that may still answer from an earlier one.
    fn update_kernel(&self) -> bool {
        let Some(kernel) = &self.kernel else { return true };
        let updated = kernel.update(&self.zone.load());
        match &updated {
            Ok(omitted) => self.counts.omitted_names.store(*omitted as u64, Ordering::Relaxed),
            Err(error) => tracing::error!(error = describe(error), "the kernel has outdated service names; retrying"),
        }
        updated.is_ok()
    }

    fn limits(&self) -> Limits {
        Limits { rate: self.options.rate, burst: self.options.rate.saturating_mul(BURST) }
    }

    /// Returns the upstream servers of the settings, or else those of resolv.conf.
    fn upstreams(&self) -> Upstreams {
        if self.options.upstreams.is_empty() {
            Upstreams::from_resolv_conf(&self.options.resolv_conf, IpAddr::from(RESOLVER))
        } else {
            Upstreams(self.options.upstreams.clone())
        }
    }

    /// Follows changes of the machine's upstream servers, which DHCP, a VPN or an administrator may make.
    async fn follow_upstreams(self, forwarder: Arc<Forwarder>) {
        let mut known = self.upstreams();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let resolver = self.clone();
            // The file is small, but its disk may hang.
            let Ok(found) = tokio::task::spawn_blocking(move || resolver.upstreams()).await else { return };
            if found != known {
                let servers: Vec<_> = found.0.iter().map(ToString::to_string).collect();
                tracing::info!(servers = servers.join(" "), "upstream resolvers changed");
                forwarder.set_upstreams(&found);
                known = found;
            }
        }
    }

    async fn answer(&self, forwarder: Arc<Forwarder>, clients: Arc<dyn Clients>, shutdown: CancellationToken) {
        let address = SocketAddr::new(RESOLVER.into(), PORT);
        while !shutdown.is_cancelled() {
            let problem = match Sockets::bind(address) {
                Ok(sockets) => {
                    self.set_problem(None);
                    let observer = Arc::clone(&self.counts) as Arc<dyn Observer>;
                    let zone = Arc::clone(&self.zone);
                    let clients = Arc::clone(&clients);
                    serve(sockets, zone, Arc::clone(&forwarder), self.limits(), clients, observer, shutdown.clone())
                        .await;
                    if shutdown.is_cancelled() {
                        return;
                    }
                    "the DNS resolver stopped unexpectedly".to_owned()
                }
                Err(error) if error.is_in_use() => {
                    format!(
                        "{error}: another DNS server listens on all addresses; bind it to its own, as dnsmasq's bind-interfaces does"
                    )
                }
                Err(error) => error.to_string(),
            };
            tracing::warn!(problem, "the DNS resolver for service names cannot run; retrying");
            self.set_problem(Some(problem));
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// The node's containers, and its own processes, which are in the stack `default`.
struct NodeClients {
    network: Network,
    kernel: Option<Arc<Answers>>,
}

impl Clients for NodeClients {
    fn stack(&self, client: IpAddr) -> Stack {
        self.network.stack_at(client).unwrap_or_default()
    }

    fn allows(&self, client: IpAddr) -> Option<bool> {
        self.kernel.as_ref()?.allows(client)
    }

    fn is_internal(&self, client: IpAddr) -> bool {
        self.network.is_internal(client)
    }
}

/// Record types and response codes that have a label value of their own; all others are counted as "other".
const TYPES: [(RecordType, &str); 5] = [
    (RecordType::A, "A"),
    (RecordType::AAAA, "AAAA"),
    (RecordType::SRV, "SRV"),
    (RecordType::PTR, "PTR"),
    (RecordType::TXT, "TXT"),
];
const CODES: [(ResponseCode, &str); 5] = [
    (ResponseCode::NoError, "noerror"),
    (ResponseCode::NXDomain, "nxdomain"),
    (ResponseCode::ServFail, "servfail"),
    (ResponseCode::Refused, "refused"),
    (ResponseCode::FormErr, "formerr"),
];
const ORIGINS: [(Origin, &str); 3] =
    [(Origin::Local, "local"), (Origin::Forwarded, "forwarded"), (Origin::Cached, "cached")];
const REASONS: [&str; 4] = ["no_upstream", "timeout", "overloaded", "other"];
const OTHER: &str = "other";

/// The resolver's counters. Atomics, because there may be a hundred thousand queries per second.
#[derive(Debug, Default)]
struct ResolverCounts {
    requests: [[[AtomicU64; TYPES.len() + 1]; CODES.len() + 1]; ORIGINS.len()],
    durations: [Mutex<Option<Histogram>>; ORIGINS.len()],
    failures: [AtomicU64; REASONS.len()],
    /// Those of the requests that the kernel has answered.
    kernel_answers: AtomicU64,
    /// Names that the kernel does not have.
    omitted_names: AtomicU64,
}

impl ResolverCounts {
    fn add_kernel_answers(&self, kind: RecordType, answers: &Histogram) {
        let (origin, code) = (place(&ORIGINS, &Origin::Local), place(&CODES, &ResponseCode::NoError));
        self.requests[origin][code][place(&TYPES, &kind)].fetch_add(answers.count(), Ordering::Relaxed);
        self.kernel_answers.fetch_add(answers.count(), Ordering::Relaxed);
        let mut durations = self.durations[origin].lock();
        durations.get_or_insert(Histogram::EMPTY).merge(answers);
    }

    fn report_requests(&self, report: &Observation<'_>) {
        for ((_, origin), by_code) in ORIGINS.into_iter().zip(&self.requests) {
            for (code, by_type) in by_code.iter().enumerate() {
                for (kind, count) in by_type.iter().map(|count| count.load(Ordering::Relaxed)).enumerate() {
                    // The series for addresses begin at 0, so that their first increase is seen.
                    if count > 0 || TYPES.get(kind).is_some_and(|(kind, _)| kind.is_ip_addr()) {
                        let labels =
                            [("type", label(&TYPES, kind)), ("rcode", label(&CODES, code)), ("source", origin)];
                        report.value(count, &labels);
                    }
                }
            }
        }
    }
}

/// Returns the position of a value in a list, or the list's length if it is not in there.
fn place<T: PartialEq>(list: &[(T, &str)], value: &T) -> usize {
    list.iter().position(|(known, _)| known == value).unwrap_or(list.len())
}

fn label<T>(list: &[(T, &'static str)], place: usize) -> &'static str {
    list.get(place).map_or(OTHER, |(_, label)| label)
}

impl Observer for ResolverCounts {
    fn answered(&self, kind: RecordType, code: ResponseCode, source: Origin, took: Duration) {
        let origin = place(&ORIGINS, &source).min(ORIGINS.len() - 1);
        self.requests[origin][place(&CODES, &code)][place(&TYPES, &kind)].fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let mut durations = self.durations[origin].lock();
        durations.get_or_insert(Histogram::EMPTY).observe(nanos);
    }

    fn upstream_failed(&self, reason: &'static str) {
        let reason = REASONS.iter().position(|known| *known == reason).unwrap_or(REASONS.len() - 1);
        self.failures[reason].fetch_add(1, Ordering::Relaxed);
    }
}

impl Source for Resolver {
    fn collect(&self) -> Vec<Series> {
        let mut series = Vec::new();
        for ((_, origin), durations) in ORIGINS.iter().zip(&self.current_counts().durations) {
            if let Some(histogram) = durations.lock().as_ref() {
                series.push(Series::new(
                    "warren_dns_server_request_duration_seconds",
                    &[("source", origin)],
                    Measurement::from(exponential(histogram)),
                ));
            }
        }
        series
    }
}
