//! The manager's command line.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Args, ValueEnum};
use http::Uri;
use ipnet::Ipv4Net;
use warren_raft::Profile;
use warren_spec::defaults::{API_PORT, MANAGER_METRICS_PORT};

use warren_registry::cli::RegistryArguments;
use warren_telemetry::cli::TelemetryArguments;

use crate::{
    acme,
    blobs::BlobOptions,
    control::liveness,
    core::Networks,
    messages::validate::Policy,
    process::{self, Options},
    state::{OLDEST_RUNNING_SCHEMA, SCHEMA},
};

/// Name of a manager's file in the configuration directory.
pub const FILE: &str = "manager.toml";

/// Raft timing profile.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ProfileArgument {
    /// One site, server disks: election timeout from 1 s.
    Lan,
    /// Several sites: election timeout from 3 s.
    Wan,
    /// Slow disks, like SD cards: election timeout from 7.5 s.
    Edge,
}

impl From<ProfileArgument> for Profile {
    fn from(argument: ProfileArgument) -> Self {
        match argument {
            ProfileArgument::Lan => Self::Lan,
            ProfileArgument::Wan => Self::Wan,
            ProfileArgument::Edge => Self::Edge,
        }
    }
}

fn http_url(text: &str) -> Result<String, String> {
    let is_url = ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) && text.parse::<Uri>().is_ok();
    if is_url { Ok(text.to_owned()) } else { Err("it is not a URL like https://dns.example.com/acme".to_owned()) }
}

/// Command-line arguments of a manager. `warren up` names these differently or shares them with its agent; other options
/// belong in [`ControlArguments`].
#[derive(Args, Clone, Debug)]
pub struct ManagerArguments {
    /// Directory of the manager's identity, Raft log and snapshots.
    #[arg(long, env = "WARREN_MANAGER_DATA_DIR", default_value = "/var/lib/warren/manager")]
    pub data_dir: PathBuf,
    /// Address at which other managers and agents reach this one, as HOST:PORT [default: this machine's address]
    #[arg(long, env = "WARREN_MANAGER_ADVERTISE_ADDR")]
    pub advertise_addr: Option<String>,
    /// Hostname of the manager in a cluster that `--bootstrap` creates; `warren cluster init` and `join` have an option
    /// of their own [default: the machine's]
    #[arg(long, env = "WARREN_HOSTNAME")]
    pub hostname: Option<String>,
    /// Initialize a new cluster if the data directory is empty. Without this option, a manager with an empty data
    /// directory waits for `warren cluster init` or `warren cluster join`.
    #[arg(long, env = "WARREN_BOOTSTRAP")]
    pub bootstrap: bool,
    /// Unix socket of the API, for root.
    #[arg(long, env = "WARREN_SOCKET", default_value = "/run/warren/warren.sock")]
    pub socket: PathBuf,
    /// Options that `warren up` has too.
    #[command(flatten)]
    pub control: ControlArguments,
    /// What containers may access on their nodes. Agents have the same options.
    #[command(flatten)]
    pub policy: warren_spec::Policy,
    #[command(flatten)]
    /// Registries, to resolve the tag of a service's image to a digest when the service is created.
    pub registries: RegistryArguments,
    /// Logging and telemetry.
    #[command(flatten)]
    pub telemetry: TelemetryArguments,
}

/// Options for the control plane: API, Raft, certificates of ingresses, and the networks of a new cluster.
#[derive(Args, Clone, Debug)]
pub struct ControlArguments {
    /// Address for API, agents and Raft, with mutual TLS.
    #[arg(long, env = "WARREN_LISTEN_ADDR", default_value = format!("0.0.0.0:{API_PORT}"))]
    pub listen_addr: SocketAddr,
    /// Address of the manager's HTTP endpoint for /metrics, /health, /ready and /live.
    #[arg(long, env = "WARREN_METRICS_ADDR", default_value = format!("0.0.0.0:{MANAGER_METRICS_PORT}"))]
    pub metrics_addr: SocketAddr,
    /// Maximum number of Raft log entries between snapshots.
    #[arg(long, env = "WARREN_SNAPSHOT_AFTER", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(10..))]
    pub snapshot_after: u64,
    /// Approximate size in MiB of the Raft log between snapshots.
    #[arg(long, env = "WARREN_SNAPSHOT_AFTER_MIB", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=65536))]
    pub snapshot_after_mib: u64,
    /// Unlock key of an autolocked manager (`warren cluster autolock`). Without it the manager waits for `warren
    /// cluster unlock`.
    #[arg(long, env = "WARREN_UNLOCK_KEY", hide_env_values = true)]
    pub unlock_key: Option<String>,
    /// Raft timing: election timeout for managers on one LAN, across a WAN, or on slow edge disks. Must be the same on
    /// all managers.
    #[arg(long, env = "WARREN_PROFILE", value_enum, default_value = "lan")]
    pub profile: ProfileArgument,
    /// Newest schema of the cluster's state that this manager accepts. The cluster switches to a newer schema only when
    /// all managers accept it: to be able to downgrade after an upgrade, set this option on one manager to the earlier
    /// version's schema.
    #[arg(long, env = "WARREN_MAX_SCHEMA", default_value_t = SCHEMA, value_parser = max_schema)]
    pub max_schema: u32,
    /// Directory URL of the ACME server that issues certificates for ingresses.
    #[arg(long, env = "WARREN_ACME_DIRECTORY", value_name = "URL", default_value = acme::LETS_ENCRYPT)]
    pub acme_directory: String,
    /// Use the staging server of Let's Encrypt instead of --acme-directory. Its rate limits are higher, but browsers do
    /// not trust its certificates.
    #[arg(long, env = "WARREN_ACME_STAGING")]
    pub acme_staging: bool,
    /// File with the ACME server's CA certificate, in PEM [default: the CAs that this machine trusts]
    #[arg(long, env = "WARREN_ACME_CA", value_name = "FILE")]
    pub acme_ca: Option<PathBuf>,
    /// Key identifier of your account at the certificate authority, if the ACME server requires external account
    /// binding.
    #[arg(long, env = "WARREN_ACME_EAB_KEY_ID", value_name = "ID", requires = "acme_eab_key_file")]
    pub acme_eab_key_id: Option<String>,
    /// File with the HMAC key of --acme-eab-key-id, in base64url.
    #[arg(long, env = "WARREN_ACME_EAB_KEY_FILE", value_name = "FILE", requires = "acme_eab_key_id")]
    pub acme_eab_key_file: Option<PathBuf>,
    /// Certificate profile to request from the ACME server, like Let's Encrypt's `shortlived` [default: the server's]
    #[arg(long, env = "WARREN_ACME_PROFILE", value_name = "NAME")]
    pub acme_profile: Option<String>,
    /// Challenge with which the ACME server validates hosts; use `tls-alpn-01` if port 80 is closed.
    #[arg(
        long,
        env = "WARREN_ACME_CHALLENGE",
        value_enum,
        default_value = "http-01",
        requires_if("dns-01", "acme_dns_hook")
    )]
    pub acme_challenge: acme::Challenge,
    /// URL of a service that creates DNS records for the ACME server, with the protocol of lego's `httpreq`; needed for
    /// certificates of hosts like `*.example.com`.
    #[arg(long, env = "WARREN_ACME_DNS_HOOK", value_name = "URL", value_parser = http_url)]
    pub acme_dns_hook: Option<String>,
    /// File with USER:PASSWORD for --acme-dns-hook.
    #[arg(long, env = "WARREN_ACME_DNS_HOOK_CREDENTIALS", value_name = "FILE", requires = "acme_dns_hook")]
    pub acme_dns_hook_credentials: Option<PathBuf>,
    /// DNS server, as IP:PORT, that must return the records before the ACME server is asked to check them [default: the
    /// machine's]
    #[arg(long, env = "WARREN_ACME_DNS_RESOLVER", value_name = "ADDRESS", requires = "acme_dns_hook")]
    pub acme_dns_resolver: Option<SocketAddr>,
    /// Network of containers for a new cluster; each node gets a /24 [default: 10.128.0.0/10]
    #[arg(long, env = "WARREN_CONTAINER_NETWORK")]
    pub container_network: Option<Ipv4Net>,
    /// Network of services' virtual addresses for a new cluster [default: 10.127.0.0/16]
    #[arg(long, env = "WARREN_SERVICE_NETWORK")]
    pub service_network: Option<Ipv4Net>,
    /// Do not assign IPv6 addresses in a new cluster.
    #[arg(long, env = "WARREN_NO_IPV6")]
    pub no_ipv6: bool,
}

impl ControlArguments {
    fn acme(&self) -> acme::Options {
        let external_account = self.acme_eab_key_id.clone().zip(self.acme_eab_key_file.clone());
        acme::Options {
            directory: if self.acme_staging { acme::STAGING } else { &self.acme_directory }.to_owned(),
            root: self.acme_ca.clone(),
            external_account: external_account.map(|(key_id, key_file)| acme::ExternalAccount { key_id, key_file }),
            profile: self.acme_profile.clone(),
            challenge: self.acme_challenge,
            dns_hook: self.acme_dns_hook.clone().map(|url| acme::DnsHook {
                url,
                credentials: self.acme_dns_hook_credentials.clone(),
                resolver: self.acme_dns_resolver,
            }),
        }
    }
}

impl ManagerArguments {
    /// Converts the arguments to the manager's options.
    #[must_use]
    pub fn options(&self) -> Options {
        let control = &self.control;
        Options {
            data_dir: self.data_dir.clone(),
            listen_addr: control.listen_addr,
            advertise_addr: self.advertise_addr.clone(),
            hostname: self.hostname.clone().unwrap_or_else(process::hostname),
            bootstrap: self.bootstrap,
            socket: self.socket.clone(),
            metrics_addr: control.metrics_addr,
            unlock_key: control.unlock_key.clone(),
            snapshot_after: control.snapshot_after,
            snapshot_after_bytes: control.snapshot_after_mib << 20,
            profile: control.profile.into(),
            liveness: liveness::HeartbeatOptions::default(),
            newest_schema: control.max_schema,
            policy: Policy {
                containers: self.policy.clone(),
                own_ports: [control.listen_addr.port(), control.metrics_addr.port()],
                wildcard_certificates: control.acme_dns_hook.is_some(),
            },
            registries: self.registries.options(),
            acme: control.acme(),
            blobs: BlobOptions::default(),
            overlay: warren_spec::Overlay::default(),
            networks: Networks {
                containers: control.container_network,
                services: control.service_network,
                no_v6: control.no_ipv6,
            },
            telemetry: self.telemetry.options(),
        }
    }
}

fn max_schema(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(schema @ OLDEST_RUNNING_SCHEMA..=SCHEMA) => Ok(schema),
        _ => Err(format!("this version runs with the schemas {OLDEST_RUNNING_SCHEMA} to {SCHEMA}: remove the setting")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        manager: ManagerArguments,
    }

    #[test]
    fn a_flag_selects_the_staging_server() {
        let directory = |flags: &[&str]| Flags::parse_from(flags).manager.control.acme().directory;
        assert_eq!(directory(&["warren-manager"]), acme::LETS_ENCRYPT);
        assert_eq!(directory(&["warren-manager", "--acme-staging"]), acme::STAGING);
    }
}
