//! What a machine has before Warren is installed. survey.sh prints it, and this module reads that.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use ipnet::Ipv4Net;
use warren_config::Settings;
use warren_pki::Identity;

use super::{package::PackageFormat, ssh::SshSession};
use crate::error::Error;

#[derive(Debug)]
pub(crate) struct Survey {
    /// As from `uname`: `Linux`, `6.1.0-18-amd64`, `x86_64`.
    pub(super) system: String,
    pub(super) kernel: String,
    pub(super) architecture: String,
    pub(super) hostname: String,
    pub(super) package_format: Option<PackageFormat>,
    pub(super) is_installed: bool,
    pub(super) has_systemd: bool,
    pub(super) has_btf: bool,
    pub(super) has_cgroup2: bool,
    /// Below /var/lib, in bytes.
    pub(super) free_space: Option<u64>,
    /// By how many seconds its clock is at least ahead of this computer's, or behind if negative.
    pub(super) clock_offset: i64,
    pub(super) tcp_ports: BTreeSet<u16>,
    pub(super) udp_ports: BTreeSet<u16>,
    /// Each network with its link.
    pub(super) routes: Vec<(Ipv4Net, String)>,
    pub(crate) manager: SurveyedDaemon,
    pub(crate) agent: SurveyedDaemon,
    /// The addresses of the managers that it can connect to.
    pub(crate) reached_managers: Vec<String>,
    /// Whether `cluster init --ssh` has begun on it within the last day, and not logged anybody in yet.
    pub(crate) has_unfinished_init: bool,
    /// Whether a manager of some cluster answers at its socket.
    pub(super) has_cluster: bool,
}

/// The manager or the agent of a machine, installed or not.
#[derive(Debug)]
pub(crate) struct SurveyedDaemon {
    pub(super) is_running: bool,
    /// From its file in /etc/warren, which may be put there ahead of the package.
    pub(super) settings: Settings,
    /// Set if it is in a cluster.
    pub(crate) identity: Option<Identity>,
}

/// The output of survey.sh.
struct SurveyLines<'a>(&'a str);

impl Survey {
    pub(super) async fn take(session: &SshSession, managers: &[String]) -> Result<Self, Error> {
        let lines = managers.iter().filter_map(|address| {
            let (host, port) = address.rsplit_once(':')?;
            Some(format!("{} {port} {address}\n", host.trim_matches(['[', ']'])))
        });
        let began = unix_time();
        let printed = session.run(include_str!("survey.sh"), &[("managers", &lines.collect::<String>())]).await?;
        Self::parse(&printed, began, unix_time()).map_err(|why| session.error(why))
    }

    /// The script ran between the times `began` and `ended` of this computer.
    pub(super) fn parse(printed: &str, began: i64, ended: i64) -> Result<Self, String> {
        let lines = SurveyLines(printed);
        let has = |what: &str| lines.all("has").any(|found| found == what);
        let time: i64 = lines.first("time").parse().map_err(|_| "its shell has not run the checks".to_owned())?;
        let available = lines.all("disk").find_map(|line| line.split_whitespace().nth(3)?.parse::<u64>().ok());
        Ok(Self {
            system: lines.first("system"),
            kernel: lines.first("kernel"),
            architecture: lines.first("architecture"),
            hostname: lines.first("hostname"),
            package_format: [("apt-get", PackageFormat::Deb), ("dnf", PackageFormat::Rpm)]
                .into_iter()
                .find_map(|(program, format)| has(program).then_some(format)),
            is_installed: has("warren"),
            has_systemd: has("systemd"),
            has_btf: has("btf"),
            has_cgroup2: has("cgroup2"),
            free_space: available.map(|kibibytes| kibibytes.saturating_mul(1024)),
            clock_offset: time - time.clamp(began, ended.max(began)),
            tcp_ports: lines.all("tcp").filter_map(local_port).collect(),
            udp_ports: lines.all("udp").filter_map(local_port).collect(),
            routes: lines.all("route").filter_map(route).collect(),
            manager: lines.daemon("manager")?,
            agent: lines.daemon("agent")?,
            reached_managers: lines.all("reaches").map(str::to_owned).collect(),
            has_unfinished_init: has("unfinished-init"),
            has_cluster: has("cluster"),
        })
    }

    /// Returns the identities of its manager and of its agent, as far as they are in a cluster.
    pub(crate) fn memberships(&self) -> impl Iterator<Item = &Identity> {
        [&self.manager, &self.agent].into_iter().flat_map(|daemon| &daemon.identity)
    }

    /// Returns the port of its manager's API.
    pub(crate) fn api_port(&self) -> u16 {
        self.manager.port("listen-addr", warren_spec::defaults::API_PORT)
    }
}

impl SurveyedDaemon {
    /// Returns the port of a setting that is an address.
    pub(super) fn port(&self, setting: &str, default: u16) -> u16 {
        self.settings.get(setting).and_then(|address| address.rsplit(':').next()?.parse().ok()).unwrap_or(default)
    }
}

impl SurveyLines<'_> {
    fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let prefix = format!("warren:{name} ");
        self.0.lines().filter_map(move |line| line.strip_prefix(&prefix))
    }

    fn first(&self, name: &str) -> String {
        self.all(name).next().unwrap_or_default().to_owned()
    }

    fn daemon(&self, name: &str) -> Result<SurveyedDaemon, String> {
        let file = |kind: &str| self.all(&format!("{name}-{kind}")).collect::<Vec<_>>().join("\n");
        let path = format!("/etc/warren/{name}.toml");
        let settings = Settings::parse(file("settings").trim_start_matches('\u{feff}'), Path::new(&path));
        let identity =
            Some(file("certificate")).filter(|pem| !pem.is_empty()).map(|pem| Identity::of_certificate(&pem));
        Ok(SurveyedDaemon {
            is_running: self.all("running").any(|running| running == name),
            settings: settings.map_err(|error| error.to_string())?,
            identity: identity.transpose().map_err(|error| format!("its {name} has a damaged identity: {error}"))?,
        })
    }
}

/// Reads a line of /proc/net/tcp or udp, like `0: 00000000:1D13 00000000:0000 0A ...`.
fn local_port(line: &str) -> Option<u16> {
    u16::from_str_radix(line.split_whitespace().nth(1)?.rsplit_once(':')?.1, 16).ok()
}

/// Reads a line of /proc/net/route. Its addresses are hexadecimal, and little-endian on all machines that Warren runs on.
fn route(line: &str) -> Option<(Ipv4Net, String)> {
    let [link, destination, _, _, _, _, _, mask, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let address = |text| Some(Ipv4Addr::from(u32::from_str_radix(text, 16).ok()?.to_le_bytes()));
    Some((Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?, link.to_owned()))
}

fn unix_time() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed())
}
