//! The agent's command line.

mod endpoint;
mod engine_logs;
mod privileges;
mod reset;
mod shutdown;
mod top;
mod why;

use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU32,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::Context as _;
use clap::{Args, Parser, Subcommand};
use ipnet::IpNet;
use tokio_util::sync::CancellationToken;
use warren_registry::cli::RegistryArguments;
use warren_spec::defaults::{AGENT_METRICS_PORT, MANAGER_METRICS_PORT};
use warren_telemetry::{build, cli::TelemetryArguments, otlp::InvalidEndpoint};

use crate::{
    agent, backups, cgroup, dns,
    host::HostPaths,
    ingress, logs, network,
    node::{self, Hostname},
    observe, probes,
    runtime::AppArmor,
    tasks::NodeSettings,
};

/// Name of the agent's configuration file.
pub const FILE: &str = "agent.toml";

/// Parses a network, or a single address.
fn network_or_address(text: &str) -> Result<IpNet, String> {
    warren_ingress::network(text).ok_or_else(|| "it is neither an IP address nor a network like 10.0.0.0/8".to_owned())
}

/// Warren's node agent: runs containers and measures them and their DNS queries in the kernel.
#[derive(Debug, Parser)]
#[command(name = "warren-agent", args_override_self = true, version = build::LONG_VERSION)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the containers that the managers assign to this node.
    Run(Box<AgentArguments>),
    /// Measure all containers and DNS queries of this host, under any orchestrator, and serve /metrics. Needs no
    /// manager.
    Observe(Box<ObserveArguments>),
    /// Say which of this host's workloads fail or are slow, since when and why. Asks the running agent.
    Why(why::WhyArguments),
    /// Show the requests, DNS queries, and create, start and stop times of this host's workloads in the last five minutes.
    /// Asks the running agent.
    Top(top::TopArguments),
    /// Take this node out of service and stop its containers in order, before the machine shuts down. They start again
    /// with the agent. Takes the options of `run`. Stop the agent first. Not needed under systemd.
    #[command(mut_args(|argument| argument.hide(true)))]
    Shutdown(Box<AgentArguments>),
    /// Remove what the agent has set up on this machine: containers, network, eBPF programs, secrets and cgroups.
    /// Containers that still run are stopped. Stop the agent first.
    #[command(mut_args(|argument| {
        let is_used = USED_BY_RESET.contains(&argument.get_id().as_str());
        argument.hide(!is_used)
    }))]
    Reset(Box<ResetArguments>),
}

/// Options that `reset` uses. It accepts all options of `run`, so that the same settings can be given.
const USED_BY_RESET: [&str; 8] = [
    "delete_data",
    "data_dir",
    "containerd_socket",
    "containerd_namespace",
    "cgroup_parent",
    "run_dir",
    "secrets_dir",
    "bpf_pin_dir",
];

/// Options of the eBPF probes.
#[derive(Args, Clone, Debug)]
pub struct ProbeArguments {
    /// BPF filesystem directory where probes are pinned, so that they outlive the agent.
    #[arg(long, env = "WARREN_BPF_PIN_DIR", default_value = "/sys/fs/bpf/warren")]
    pub bpf_pin_dir: PathBuf,
    /// Log and trace DNS queries slower than this many milliseconds. Unless it is 0 (off), all failed queries are
    /// logged too.
    #[arg(long, env = "WARREN_DNS_SLOW_MS", default_value_t = 0)]
    pub dns_slow_ms: u64,
    /// Ports treated as DNS, comma-separated; at most four.
    #[arg(long, env = "WARREN_DNS_PORTS", default_value = "53", value_delimiter = ',', num_args = 1..=4)]
    pub dns_ports: Vec<u16>,
    /// Timeout in seconds after which a DNS query counts as unanswered.
    #[arg(long, env = "WARREN_DNS_TIMEOUT_S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub dns_timeout_s: u64,
    /// Maximum number of services or workloads that have their own metrics, up to 1000. Further ones are counted
    /// together, as `other`.
    #[arg(long, env = "WARREN_MAX_WORKLOADS", default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=probes::MAX_WORKLOADS as u64))]
    pub max_workloads: u64,
    /// Do not export the names that workloads look up.
    #[arg(long, env = "WARREN_NO_DNS_NAMES")]
    pub no_dns_names: bool,
    /// Do not count TCP connections by workload and peer, nor the requests on them.
    #[arg(long, env = "WARREN_NO_TCP_CONNECTIONS")]
    pub no_tcp_connections: bool,
    /// Do not count and time the requests on TCP connections.
    #[arg(long, env = "WARREN_NO_REQUESTS")]
    pub no_requests: bool,
    /// Do not measure how long workloads wait for a CPU, and behind which others.
    #[arg(long, env = "WARREN_NO_RUNQUEUE_DELAY")]
    pub no_runqueue_delay: bool,
}

/// Parses the path of a socket, also as `unix:///path` like in `DOCKER_HOST`.
fn socket_path(text: &str) -> Result<PathBuf, &'static str> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.contains("://") { Err("only Unix sockets are supported") } else { Ok(path.into()) }
}

impl ProbeArguments {
    /// Converts the arguments to probe options; see [`probes::Options`] for `dns_cgroup` and `registered_only`.
    #[must_use]
    pub fn options(&self, dns_cgroup: PathBuf, registered_only: bool) -> probes::Options {
        probes::Options {
            pin_dir: self.bpf_pin_dir.clone(),
            dns_cgroup,
            host: HostPaths::default(),
            registered_only,
            dns_timeout: Duration::from_secs(self.dns_timeout_s),
            dns_slow: Duration::from_millis(self.dns_slow_ms),
            dns_ports: self.dns_ports.clone(),
            max_workloads: self.max_workloads as usize,
            signals: probes::Signals {
                dns_names: !self.no_dns_names,
                tcp_connections: !self.no_tcp_connections,
                requests: !self.no_requests,
                runqueue_delay: !self.no_runqueue_delay,
                // Only a node of a cluster has service names, and links of its own.
                kernel_answers: false,
                shortcut: false,
            },
        }
    }
}

/// Options of `warren-agent run`.
#[derive(Args, Clone, Debug)]
pub struct AgentArguments {
    /// Directory of the node's identity and state.
    #[arg(long, env = "WARREN_AGENT_DATA_DIR", default_value = "/var/lib/warren/agent")]
    pub data_dir: PathBuf,
    /// Socket of the manager on the same machine, through which the agent joins the cluster by itself.
    #[arg(long, env = "WARREN_SOCKET", default_value = "/run/warren/warren.sock")]
    pub socket: PathBuf,
    /// Hostname of the node [default: the machine's]
    #[arg(long, env = "WARREN_HOSTNAME")]
    pub hostname: Option<String>,
    /// Address of the HTTP endpoint for /metrics, /health, /ready and /live.
    #[arg(long, env = "WARREN_AGENT_METRICS_ADDR", default_value = format!("0.0.0.0:{AGENT_METRICS_PORT}"))]
    pub metrics_addr: SocketAddr,
    #[command(flatten)]
    /// Options for the node.
    pub node: NodeArguments,
    /// Options for logs and telemetry.
    #[command(flatten)]
    pub telemetry: TelemetryArguments,
}

/// Options for the node: runtime, network, DNS, ingress, images, logs and secrets.
#[derive(Args, Clone, Debug)]
pub struct NodeArguments {
    /// Node label, as NAME=VALUE; may be repeated or comma-separated. In constraints it is node.labels.agent/NAME.
    #[arg(long = "label", env = "WARREN_LABELS", value_delimiter = ',', value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// containerd socket.
    #[arg(long, env = "WARREN_CONTAINERD_SOCKET", default_value = "/run/containerd/containerd.sock")]
    pub containerd_socket: PathBuf,
    /// containerd namespace. The agent owns it and removes containers that are not assigned to this node.
    #[arg(long, env = "WARREN_CONTAINERD_NAMESPACE", default_value = "warren")]
    pub containerd_namespace: String,
    /// OCI runtime of new containers instead of runc, like `crun`: a program's name or path.
    #[arg(long, env = "WARREN_OCI_RUNTIME", value_name = "PROGRAM")]
    pub oci_runtime: Option<crate::runtime::OciRuntime>,
    /// Parent cgroup of containers.
    #[arg(long, env = "WARREN_CGROUP_PARENT", default_value = "/warren")]
    pub cgroup_parent: PathBuf,
    /// Options for the privileges that containers may use. Managers have the same options.
    #[command(flatten)]
    pub policy: warren_spec::Policy,
    /// Default limit of processes and threads of a container; 0 is no limit.
    #[arg(long, env = "WARREN_LIMIT_PIDS", default_value_t = 4096, value_parser = clap::value_parser!(i64).range(0..))]
    pub limit_pids: i64,
    /// AppArmor profile of containers that are not privileged: the built-in one, which applies if the host has
    /// AppArmor, one that you have loaded, or `unconfined`.
    #[arg(long, env = "WARREN_APPARMOR_PROFILE", value_name = "NAME", default_value = AppArmor::DEFAULT)]
    pub apparmor_profile: String,
    /// Init program for containers with --init: a statically linked program, run as `PROGRAM -- COMMAND` [default: tini
    /// or catatonit at their usual install paths]
    #[arg(long, env = "WARREN_INIT_PATH")]
    pub init_path: Option<PathBuf>,
    /// Address at which other nodes reach this one [default: the source address of the default route]
    #[arg(long, env = "WARREN_ADVERTISE_ADDR")]
    pub advertise_addr: Option<IpAddr>,
    /// Overlay of a cluster that `warren up` creates, and of one from before 0.4.0 until `warren cluster update` sets it.
    #[arg(long, env = "WARREN_OVERLAY", value_enum)]
    pub overlay: Option<warren_spec::Overlay>,
    /// Endpoints that containers may connect to, comma-separated: managers (the managers' API), metrics (of managers
    /// and agents), metadata (the cloud's metadata service), or the word `nothing`.
    #[arg(
        long,
        env = "WARREN_CONTAINERS_REACH",
        value_enum,
        value_delimiter = ',',
        default_value = "metrics",
        hide_possible_values = true
    )]
    pub containers_reach: Vec<network::Reach>,
    /// Port on which the managers serve metrics. Set it if they use another: otherwise they mistake this node's containers for the node.
    #[arg(long, env = "WARREN_MANAGERS_METRICS_PORT", default_value_t = MANAGER_METRICS_PORT)]
    pub managers_metrics_port: u16,
    /// Do not add rules for containers' traffic to iptables, ufw and firewalld, and remove those that were added.
    #[arg(long, env = "WARREN_NO_FIREWALL_RULES")]
    pub no_firewall_rules: bool,
    /// DNS domain of services.
    #[arg(long, env = "WARREN_DNS_DOMAIN", default_value = "warren")]
    pub dns_domain: String,
    /// Upstream DNS servers for other names, as ADDRESS:PORT [default: those of --resolv-conf]
    #[arg(long, env = "WARREN_DNS_UPSTREAMS", value_delimiter = ',')]
    pub dns_upstreams: Vec<SocketAddr>,
    /// File that lists the upstream DNS servers; changes are followed.
    #[arg(long, env = "WARREN_RESOLV_CONF", default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// DNS queries per second that a container may send; the burst is twice that.
    #[arg(long, env = "WARREN_DNS_RATE", default_value = "1000")]
    pub dns_rate: NonZeroU32,
    /// Do not answer queries for service names in the kernel. They then resolve only while the agent runs.
    #[arg(long, env = "WARREN_NO_KERNEL_ANSWERS")]
    pub no_kernel_answers: bool,
    /// Pass every packet of containers through the machine's rules. Otherwise they see one packet a second of a busy TCP
    /// connection.
    #[arg(long, env = "WARREN_NO_SHORTCUT")]
    pub no_shortcut: bool,
    /// Do not serve ingresses on this node, and label it agent/ingress=off. Other nodes still forward requests to this
    /// node's containers.
    #[arg(long, env = "WARREN_NO_INGRESS")]
    pub no_ingress: bool,
    /// Address on which the ingress serves HTTP, if there are any ingresses. TCP ingresses use the same IP address. The
    /// default is all IPv4 and IPv6 addresses.
    #[arg(long, env = "WARREN_INGRESS_HTTP_ADDR", default_value = "[::]:80")]
    pub ingress_http_addr: SocketAddr,
    /// Address on which the ingress serves HTTPS.
    #[arg(long, env = "WARREN_INGRESS_HTTPS_ADDR", default_value = "[::]:443")]
    pub ingress_https_addr: SocketAddr,
    /// Networks of proxies in front of the ingress, like 10.0.0.0/8. Their PROXY protocol and their `X-Forwarded-For`,
    /// `X-Forwarded-Proto` and `Forwarded` headers are trusted.
    #[arg(long, env = "WARREN_INGRESS_TRUSTED_PROXIES", value_name = "NETWORK", value_delimiter = ',', value_parser = network_or_address)]
    pub ingress_trusted_proxies: Vec<IpNet>,
    /// Log requests to the ingress, in the agent's log.
    #[arg(
        long,
        env = "WARREN_INGRESS_ACCESS_LOG",
        value_name = "FORMAT",
        value_enum,
        num_args = 0..=1,
        default_missing_value = "text",
        default_value_t
    )]
    pub ingress_access_log: ingress::AccessLog,
    /// Share of requests in the access log, between 0 and 1: 0.01 logs one in a hundred.
    #[arg(long, env = "WARREN_INGRESS_ACCESS_LOG_SHARE", value_name = "SHARE", default_value_t = 1.0, value_parser = share)]
    pub ingress_access_log_share: f64,
    /// Share of requests to the ingress that begin a trace, between 0 and 1. Requests that belong to a sampled trace
    /// always have a span. Needs an OTLP collector.
    #[arg(long, env = "WARREN_INGRESS_TRACE_SHARE", value_name = "SHARE", default_value_t = 0.0, value_parser = share)]
    pub ingress_trace_share: f64,
    /// Hours after which an unused pulled image is removed, or sooner if disk space is short; 0 keeps images forever.
    #[arg(long, env = "WARREN_KEEP_IMAGES_H", default_value_t = 168.0, value_parser = hours)]
    pub keep_images_h: f64,
    /// Maximum size of an image in GB; applies separately to its compressed and its unpacked size.
    #[arg(long, env = "WARREN_MAX_IMAGE_GB", default_value_t = 32.0, value_parser = positive)]
    pub max_image_gb: f64,
    #[command(flatten)]
    /// Options for registries.
    pub registries: RegistryArguments,
    /// Directory for containers' network namespaces; must be on a file system that is cleared at reboot, like /run.
    #[arg(long, env = "WARREN_RUN_DIR", default_value = "/run/warren/network")]
    pub run_dir: PathBuf,
    /// Size in MB at which a container's log file is rotated.
    #[arg(long, env = "WARREN_LOG_MAX_MB", default_value_t = 10.0, value_parser = positive)]
    pub log_max_mb: f64,
    /// Number of log files kept per container.
    #[arg(long, env = "WARREN_LOG_FILES", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub log_files: u32,
    /// Hours for which logs of an ended container are kept.
    #[arg(long, env = "WARREN_KEEP_LOGS_H", default_value_t = 24.0, value_parser = hours)]
    pub keep_logs_h: f64,
    /// Total size in MB of logs of ended containers; beyond it, and when the disk is full, the oldest are removed.
    #[arg(long, env = "WARREN_ENDED_LOGS_MAX_MB", default_value_t = 1000.0, value_parser = positive)]
    pub ended_logs_max_mb: f64,
    /// Push the logs of containers to the OTLP collector.
    #[arg(long, env = "WARREN_OTLP_CONTAINER_LOGS")]
    pub otlp_container_logs: bool,
    /// Timeout in seconds of the container runtime, to create, start or delete a container.
    #[arg(long, env = "WARREN_RUNTIME_TIMEOUT_S", default_value_t = 120.0, value_parser = positive)]
    pub runtime_timeout_s: f64,
    /// Directory of containers' secrets; a tmpfs is mounted there.
    #[arg(long, env = "WARREN_SECRETS_DIR", default_value = "/run/warren/secrets")]
    pub secrets_dir: PathBuf,
    /// Do not keep an encrypted copy of secrets on disk. Containers that use secrets then start after a reboot only
    /// when a manager is available.
    #[arg(long, env = "WARREN_NO_SECRET_CACHE")]
    pub no_secret_cache: bool,
    /// Do not load the eBPF probes; measure container timings around runtime calls instead.
    #[arg(long, env = "WARREN_NO_PROBES")]
    pub no_probes: bool,
    /// Seconds between the agent's reports of its metrics to the leader; at least the heartbeat interval (2 s, longer
    /// with more than a thousand nodes), and 4 or 8 s while the leader cannot keep up.
    #[arg(long, env = "WARREN_TELEMETRY_INTERVAL_S", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub telemetry_interval_s: u64,
    #[command(flatten)]
    /// The probes.
    pub probes: ProbeArguments,
}

/// Parses a number of hours. Fractions are allowed, so that tests can use short times.
fn hours(text: &str) -> Result<f64, String> {
    let hours: f64 = text.parse().map_err(|_| "not a number of hours".to_owned())?;
    if (0.0..1e6).contains(&hours) { Ok(hours) } else { Err("not between 0 and a million hours".to_owned()) }
}

/// Parses a number between 0 and 1.
fn share(text: &str) -> Result<f64, String> {
    let share: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.0..=1.0).contains(&share) { Ok(share) } else { Err("not between 0 and 1".to_owned()) }
}

/// Parses a number between 0.001 and a million.
fn positive(text: &str) -> Result<f64, String> {
    let number: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.001..1e6).contains(&number) { Ok(number) } else { Err("not between 0.001 and a million".to_owned()) }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("a label is name=value")?;
    if name.is_empty() {
        return Err("a label has a name".to_owned());
    }
    Ok((name.to_owned(), value.to_owned()))
}

impl AgentArguments {
    /// Converts the arguments to agent options.
    #[must_use]
    pub fn options(&self) -> agent::Options {
        let node = &self.node;
        // Only containers' DNS queries are timed: the host's own would bear the overhead for nothing.
        let mut probes = node.probes.options(node.cgroup_parent.clone(), true);
        probes.signals.kernel_answers = !node.no_kernel_answers;
        probes.signals.shortcut = !node.no_shortcut;
        let (name, value) = warren_spec::NO_INGRESS_LABEL;
        let no_ingress = node.no_ingress.then(|| (name.to_owned(), value.to_owned()));
        agent::Options {
            data_dir: self.data_dir.clone(),
            socket: self.socket.clone(),
            hostname: match &self.hostname {
                Some(name) => Hostname::fixed(name.clone()),
                None => Hostname::of_node(&self.data_dir),
            },
            labels: node.labels.iter().cloned().chain(no_ingress).collect(),
            metrics_addr: self.metrics_addr,
            containerd_socket: node.containerd_socket.clone(),
            containerd_namespace: node.containerd_namespace.clone(),
            oci_runtime: node.oci_runtime.clone(),
            node: NodeSettings {
                cgroup_parent: node.cgroup_parent.clone(),
                init: node.init_path.clone().or_else(node::init),
                env_helper: self.data_dir.join("env"),
                runtime_timeout: Duration::from_secs_f64(node.runtime_timeout_s),
                policy: node.policy.clone(),
                pids_limit: node.limit_pids,
                absent_controllers: cgroup::absent_controllers(),
                apparmor: AppArmor::new(&node.apparmor_profile),
            },
            network: network::Options {
                run_dir: node.run_dir.clone(),
                data_dir: self.data_dir.join("network"),
                address: node.advertise_addr,
                overlay: node.overlay,
                domain: node.dns_domain.clone(),
                reach: node.containers_reach.clone(),
                metrics_port: self.metrics_addr.port(),
                managers_metrics_port: node.managers_metrics_port,
                firewall_rules: !node.no_firewall_rules,
            },
            dns: dns::Options {
                domain: node.dns_domain.clone(),
                upstreams: node.dns_upstreams.clone(),
                resolv_conf: node.resolv_conf.clone(),
                rate: node.dns_rate,
            },
            logs: logs::Options {
                directory: self.data_dir.join("logs"),
                max_bytes: (node.log_max_mb * 1e6) as u64,
                files: node.log_files,
                keep: Duration::from_secs_f64(node.keep_logs_h * 3600.0),
                max_ended_bytes: (node.ended_logs_max_mb * 1e6) as u64,
                cgroup: with_suffix(&node.cgroup_parent, "-logs"),
                is_exported: node.otlp_container_logs,
            },
            ingress: ingress::Options {
                is_enabled: !node.no_ingress,
                http: node.ingress_http_addr,
                https: node.ingress_https_addr,
                directory: with_suffix(&node.run_dir, "-ingress"),
                trusted_proxies: node.ingress_trusted_proxies.clone(),
                access_log: node.ingress_access_log,
                access_log_share: node.ingress_access_log_share,
                trace_share: node.ingress_trace_share,
                // Installed beside the agent's own program.
                program: std::env::current_exe().unwrap_or_default().with_file_name(warren_ingress::program::NAME),
            },
            secrets_dir: node.secrets_dir.clone(),
            cache_secrets: !node.no_secret_cache,
            registries: node.registries.options(),
            max_image: (node.max_image_gb * 1e9) as u64,
            keep_images: Duration::from_secs_f64(node.keep_images_h * 3600.0),
            probes: (!node.no_probes).then_some(probes),
            telemetry_interval: Duration::from_secs(node.telemetry_interval_s),
            telemetry: self.telemetry.options(),
        }
    }
}

#[derive(Args, Debug)]
struct ResetArguments {
    /// Also delete images, logs, local volumes with their data, and the node's identity.
    #[arg(long)]
    delete_data: bool,
    #[command(flatten)]
    agent: AgentArguments,
}

#[derive(Args, Debug)]
struct ObserveArguments {
    /// Address of the HTTP endpoint for /metrics, /health, /ready and /live. The default is all IPv4 and IPv6 addresses.
    #[arg(long, env = "WARREN_AGENT_METRICS_ADDR", default_value = format!("[::]:{AGENT_METRICS_PORT}"))]
    metrics_addr: SocketAddr,
    /// Value of the node label in metrics [default: the machine's hostname]
    #[arg(long, env = "WARREN_HOSTNAME")]
    hostname: Option<String>,
    /// Cgroup whose DNS queries are measured, as a path below the cgroup2 mount; / is the whole host.
    #[arg(long, env = "WARREN_DNS_CGROUP", default_value = "/")]
    dns_cgroup: PathBuf,
    /// Mount point of the host's proc filesystem, for an agent in a container that has it elsewhere, like /host/proc.
    #[arg(long, env = "WARREN_PROC_ROOT", default_value = "/proc")]
    proc_root: PathBuf,
    /// Directory where the host's cgroup filesystems are mounted, like /host/sys/fs/cgroup [default: as in the mount
    /// table]
    #[arg(long, env = "WARREN_CGROUP_ROOT")]
    cgroup_root: Option<PathBuf>,
    /// containerd socket. The agent looks up containers' names at this socket and at those of CRI-O, Docker and Podman;
    /// missing sockets are skipped.
    #[arg(long, env = "WARREN_CONTAINERD_SOCKET", default_value = observe::Sockets::CONTAINERD, value_parser = socket_path)]
    containerd_socket: PathBuf,
    /// CRI-O socket.
    #[arg(long, env = "WARREN_CRIO_SOCKET", default_value = observe::Sockets::CRIO, value_parser = socket_path)]
    crio_socket: PathBuf,
    /// Docker socket.
    #[arg(long, env = "WARREN_DOCKER_SOCKET", default_value = observe::Sockets::DOCKER, value_parser = socket_path)]
    docker_socket: PathBuf,
    /// Podman socket. If it does not exist, names are read from Podman's storage.
    #[arg(long, env = "WARREN_PODMAN_SOCKET", default_value = observe::Sockets::PODMAN, value_parser = socket_path)]
    podman_socket: PathBuf,
    /// What names peers on Kubernetes: local (the pods of this node), dns (also the names of Services) or api (also a
    /// watch of all pods and Services, with the pod's service account or KUBECONFIG).
    #[arg(long, env = "WARREN_KUBERNETES_PEERS", value_enum, default_value_t, hide_possible_values = true)]
    kubernetes_peers: observe::KubernetesPeers,
    /// Detach the probes and discard their counts on exit.
    #[arg(long, env = "WARREN_DETACH")]
    detach: bool,
    /// If the probes cannot be loaded, report the reason in /ready and /metrics for this many seconds, then exit with
    /// code 1.
    #[arg(long, env = "WARREN_EXIT_DELAY_S", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=86_400))]
    exit_delay_s: u64,
    /// Load the probes and exit. Prints the reason if the kernel does not accept them.
    #[arg(long, hide = true)]
    load_only: bool,
    #[command(flatten)]
    probes: ProbeArguments,
    #[command(flatten)]
    telemetry: TelemetryArguments,
}

/// Runs one of the agent's helper processes if the first argument names one: the writer of a container's log, or the
/// userspace WireGuard device. Returns `None` otherwise.
#[must_use]
pub fn run_helper() -> Option<ExitCode> {
    let mut arguments = std::env::args().skip(1);
    let run: fn(&str) -> ExitCode = match arguments.next()?.as_str() {
        logs::COMMAND => logs::write,
        backups::GUARD_COMMAND => backups::guard,
        network::wireguard::COMMAND => network::wireguard::device,
        _ => return None,
    };
    Some(run(&arguments.next().unwrap_or_default()))
}

/// How long an exiting process waits for its blocking threads.
pub const THREAD_SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// Runs a command and prints an error as one line on stderr. Exit codes are those of [`agent::Error::exit_code`].
#[must_use]
pub fn main(arguments: Arguments) -> ExitCode {
    crate::allocator::use_one_arena();
    let absence = match &arguments.command {
        Command::Observe(observe) if !observe.load_only => match privileges::load_and_drop() {
            Ok(absence) => absence,
            Err(code) => return code,
        },
        _ => None,
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error.into()),
    };
    let outcome = runtime.block_on(run(arguments.command, absence));
    // Lets pending writes finish, but a thread that is blocked on an unresponsive file server does not prevent the
    // exit.
    runtime.shutdown_timeout(THREAD_SHUTDOWN_TIMEOUT);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

fn fail(error: &anyhow::Error) -> ExitCode {
    eprintln!("error: {}", probes::describe(error.as_ref()));
    if let Some(error) = error.downcast_ref::<warren_telemetry::endpoint::BindError>() {
        return error.exit_code().into();
    }
    if error.is::<InvalidEndpoint>() {
        return agent::USAGE.into();
    }
    error.downcast_ref::<agent::Error>().map_or(ExitCode::FAILURE, |error| error.exit_code().into())
}

/// `absence` is why the probes of `observe` are not loaded.
async fn run(command: Command, absence: Option<String>) -> anyhow::Result<()> {
    let shutdown = cancelled_by_signals()?;
    warren_watchdog::start();
    match command {
        Command::Run(arguments) => {
            let signals = arguments.telemetry.start(&agent::identity(&arguments.data_dir))?;
            let outcome = agent::run(arguments.options(), shutdown, || ()).await;
            signals.shutdown().await;
            outcome?;
        }
        Command::Why(arguments) => shutdown.run_until_cancelled(why::run(arguments)).await.context("interrupted")??,
        Command::Top(arguments) => shutdown.run_until_cancelled(top::run(arguments)).await.unwrap_or(Ok(()))?,
        Command::Shutdown(arguments) => {
            shutdown.run_until_cancelled(shutdown::run(&arguments)).await.context("interrupted")??;
        }
        Command::Reset(arguments) => {
            let reset = reset::run(&arguments.agent, arguments.delete_data);
            shutdown.run_until_cancelled(reset).await.context("interrupted")??;
        }
        Command::Observe(arguments) => {
            let sockets = observe::Sockets {
                containerd: arguments.containerd_socket,
                crio: arguments.crio_socket,
                docker: arguments.docker_socket,
                podman: arguments.podman_socket,
            };
            let hostname = match arguments.hostname.clone() {
                Some(name) => name,
                None if arguments.load_only => node::hostname(),
                None => sockets.machine_name(node::hostname()).await,
            };
            let signals = arguments.telemetry.start(&agent::own_identity(&hostname))?;
            let detach = arguments.detach.then(|| arguments.probes.bpf_pin_dir.clone());
            let options = observe::Options {
                metrics_addr: arguments.metrics_addr,
                hostname,
                probes: probes::Options {
                    host: HostPaths { proc_root: arguments.proc_root, cgroup_root: arguments.cgroup_root },
                    ..arguments.probes.options(arguments.dns_cgroup, false)
                },
                sockets,
                kubernetes_peers: arguments.kubernetes_peers,
                telemetry: arguments.telemetry.options(),
            };
            let outcome = match absence {
                _ if arguments.load_only => {
                    observe::load(options.probes).await.map(|absence| absence.iter().for_each(|it| println!("{it}")))
                }
                Some(why) => {
                    observe::report_absence(options, why, Duration::from_secs(arguments.exit_delay_s), shutdown).await
                }
                None => observe::run(options, shutdown).await,
            };
            signals.shutdown().await;
            outcome?;
            if let Some(pin_dir) = detach.filter(|_| !arguments.load_only) {
                probes::Maps::remove(&pin_dir)?;
            }
        }
    }
    Ok(())
}

/// Returns a token that is cancelled on SIGTERM and SIGINT.
///
/// # Errors
///
/// When the signal handlers cannot be installed.
pub fn cancelled_by_signals() -> std::io::Result<CancellationToken> {
    use tokio::signal::unix::{SignalKind, signal};

    let token = CancellationToken::new();
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let cancel = token.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        cancel.cancel();
    });
    Ok(token)
}
