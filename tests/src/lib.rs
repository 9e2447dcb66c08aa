//! Harness of the end-to-end tests. Every test uses its own containerd, directories, ports, cgroup and BPF pins, and
//! removes them at the end, even if it fails.

mod cli;
pub mod cluster;
mod disk;
mod dns;
mod docker;
mod front;
mod git;
mod hostile;
mod hosts;
mod ingress;
mod inside;
mod layout;
mod load;
mod metrics;
mod nat;
mod outside;
mod ports;
mod process;
mod registry;
mod requests;
mod scenario;
mod service;
mod site;
mod ssh;
mod terminal;
mod tokens;
mod typical;
mod watch;
mod webhook;
mod workload;
mod world;

pub use cli::Cli;
pub use disk::Disk;
pub use dns::{
    Answer, DnsServer, Transport, ask, dns_query_script, framed_query, query, repeated_dns_query_script,
    send_unanswered_queries,
};
pub use docker::Docker;
pub use front::{BlobFault, Front};
pub use git::GitServer;
pub use hostile::{HostileRegistry, HostileResponse, zeros};
pub use hosts::Hosts;
pub use ingress::Ingress;
pub use inside::Inside;
pub use layout::ImageLayout;
pub use load::Load;
pub use metrics::{Metrics, Prometheus};
pub use nat::Nat;
pub use outside::{ExternalHost, start_second_agent, start_two_nodes, wait_both_ready};
pub use ports::free_port;
pub use process::{Process, find, find_program, is_emulated, tool, until, until_within, without_settings};
pub use registry::{Registry, RegistryOptions};
pub use requests::{Outcome, Requests, Target};
pub use scenario::run_scenario;
pub use service::{Connections, Server, ServiceClients};
pub use site::{Daemon, Site};
pub use ssh::SshClient;
pub use terminal::Terminal;
pub use tokens::TokenServer;
pub use watch::Watch;
pub use webhook::{Delivery, Webhook};
/// Shell script that runs until it receives SIGTERM, then exits with code 0. It takes no processor time meanwhile.
pub const EXIT_ON_SIGTERM: &str = "trap 'exit 0' TERM; while :; do sleep 86400 & wait; done";

pub use workload::Workload;
pub use world::{CONTAINERD_VERSIONS, Output, World, image_name, is_first_release, of_previous_release, run};
