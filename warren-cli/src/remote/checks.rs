//! Decides whether a machine can become a node, and says all that is wrong at once. No I/O.

#[cfg(test)]
mod tests;

use ipnet::Ipv4Net;
use warren_proto::v1;
use warren_spec::{Overlay, defaults};

use super::survey::Survey;
use crate::output::size::bytes;

/// The oldest kernel on which the probes are tested.
const MIN_KERNEL: (u32, u32) = (5, 10);
/// With a larger difference, in seconds, a node has the condition `clock_skewed`.
const MAX_CLOCK_OFFSET: u64 = 10;
/// Room for the package, containerd and a first image.
const MIN_FREE_SPACE: u64 = 1 << 30;
/// The manager's settings for the networks of a new cluster, with their defaults.
const NETWORKS: [(&str, Ipv4Net); 2] =
    [("container-network", defaults::CONTAINER_NETWORK), ("service-network", defaults::SERVICE_NETWORK)];

/// What a machine is to become.
pub(crate) struct Expectations<'a> {
    /// Whether it gets a manager besides its agent.
    pub(crate) is_manager: bool,
    /// The cluster to join, with its nodes; `None` for the first machine.
    pub(crate) cluster: Option<(&'a v1::GetClusterInfoResponse, &'a [v1::Node])>,
}

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Each keeps Warren from being installed.
    pub(super) faults: Vec<String>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn check(machine: &Survey, expected: &Expectations<'_>) -> Findings {
    let mut findings = Findings::default();
    findings.check_system(machine);
    findings.check_data_directories(machine);
    findings.check_clock(machine);
    findings.check_ports(machine, expected);
    findings.check_networks(machine, expected.cluster.map(|(info, _)| info));
    if let Some((info, nodes)) = expected.cluster {
        findings.check_peers(machine, info, nodes);
        findings.check_former_manager(machine, info);
    }
    findings
}

impl Findings {
    fn check_system(&mut self, machine: &Survey) {
        let Survey { system, kernel, architecture, .. } = machine;
        if system != "Linux" {
            return self.faults.push(format!("it runs {system}, and nodes need Linux"));
        }
        let mut numbers = kernel.split(|it: char| !it.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
        if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < MIN_KERNEL {
            self.faults.push(format!("its kernel {kernel} is older than {}.{}", MIN_KERNEL.0, MIN_KERNEL.1));
        }
        if !["x86_64", "aarch64"].contains(&architecture.as_str()) {
            self.faults.push(format!("its architecture is {architecture}, and nodes need x86_64 or aarch64"));
        }
        if !machine.has_systemd {
            self.faults.push("it does not run systemd: install and start Warren there by hand".to_owned());
        }
        if !machine.has_cgroup2 {
            self.faults.push("cgroup v2 is not mounted: boot with systemd.unified_cgroup_hierarchy=1".to_owned());
        }
        if let Some(free) = machine.free_space.filter(|free| *free < MIN_FREE_SPACE && !machine.is_installed) {
            self.faults.push(format!("/var/lib has only {} free, and needs {}", bytes(free), bytes(MIN_FREE_SPACE)));
        }
        if !machine.has_btf {
            self.warnings.push("its kernel has no BTF: containers will run, but without kernel timings".to_owned());
        }
    }

    /// Only the default directories are surveyed. A member of any cluster may be in another.
    fn check_data_directories(&mut self, Survey { manager, agent, has_cluster, .. }: &Survey) {
        let is_set = [manager, agent].iter().any(|daemon| daemon.settings.get("data-dir").is_some());
        if is_set || (*has_cluster && manager.identity.is_none()) {
            self.faults.push("Warren has a data directory of its own there: set the machine up by hand".to_owned());
        }
    }

    fn check_clock(&mut self, machine: &Survey) {
        let seconds = machine.clock_offset.unsigned_abs();
        if seconds > MAX_CLOCK_OFFSET {
            let direction = if machine.clock_offset > 0 { "ahead of" } else { "behind" };
            self.faults.push(format!(
                "its clock is {seconds} s {direction} this computer's: synchronise both, as with `timedatectl set-ntp true`"
            ));
        }
    }

    /// The ports of a daemon that runs already are its own.
    fn check_ports(&mut self, machine: &Survey, expected: &Expectations<'_>) {
        let Survey { manager, agent, tcp_ports, udp_ports, .. } = machine;
        let mut needed = Vec::new();
        if expected.is_manager && !manager.is_running {
            needed.push((machine.api_port(), "tcp", "the manager's API"));
            needed.push((manager.port("metrics-addr", defaults::MANAGER_METRICS_PORT), "tcp", "the manager's metrics"));
        }
        // The overlay and the ingress outlive an agent.
        if !agent.is_running && agent.identity.is_none() {
            needed.push((agent.port("metrics-addr", defaults::AGENT_METRICS_PORT), "tcp", "the agent's metrics"));
            // The first machine has no overlay link yet.
            if let Some((info, _)) = expected.cluster {
                let port = info.overlay().chosen().unwrap_or(Overlay::Vxlan).port();
                needed.push((port, "udp", "the overlay"));
            }
            for port in [80, 443].into_iter().filter(|port| tcp_ports.contains(port)) {
                self.warnings.push(format!("port {port}/tcp is in use, so ingresses will not answer on this machine"));
            }
        }
        for (port, protocol, purpose) in needed {
            if (if protocol == "tcp" { tcp_ports } else { udp_ports }).contains(&port) {
                self.faults.push(format!("port {port}/{protocol} is in use, and is needed for {purpose}"));
            }
        }
    }

    /// Checks what the agent checks before it loads its rules: that no network of the machine is within the cluster's.
    fn check_networks(&mut self, machine: &Survey, cluster: Option<&v1::GetClusterInfoResponse>) {
        // A member has routes to containers.
        if machine.agent.identity.is_some() {
            return;
        }
        let networks: Vec<(String, String)> = match cluster {
            Some(info) => {
                let advice = "move the machine, or that link, to another network";
                info.networks.iter().map(|network| (network.clone(), advice.to_owned())).collect()
            }
            None => Vec::from_iter(NETWORKS.map(|(setting, default)| {
                let advice = format!("set another `{}` in its /etc/warren/manager.toml", setting.replace('-', "_"));
                (machine.manager.settings.get(setting).map_or_else(|| default.to_string(), str::to_owned), advice)
            })),
        };
        for (network, advice) in networks {
            let Ok(network) = network.parse::<Ipv4Net>() else { continue };
            if let Some((own, link)) = machine.routes.iter().find(|(own, _)| network.contains(own)) {
                self.faults.push(format!("its network {own} on {link} lies in the cluster's {network}: {advice}"));
            }
        }
    }

    /// Its agent, and all commands on its machine, would go on asking a manager that the others refuse.
    fn check_former_manager(&mut self, machine: &Survey, info: &v1::GetClusterInfoResponse) {
        let is_member =
            |id: &str| info.managers.iter().chain(&info.awaited).any(|manager| manager.id.to_string() == id);
        if machine.manager.identity.as_ref().is_some_and(|own| !is_member(&own.id)) {
            let steps = "`systemctl disable --now warren-manager warren-agent`, move /var/lib/warren/manager away, and run \
                         `warren-agent reset`";
            self.faults.push(format!("its manager was removed from the cluster: run {steps}"));
        }
    }

    fn check_peers(&mut self, machine: &Survey, info: &v1::GetClusterInfoResponse, nodes: &[v1::Node]) {
        if machine.reached_managers.is_empty() {
            let addresses: Vec<_> = info.managers.iter().map(|manager| manager.address.as_str()).collect();
            self.faults.push(format!("it reaches no manager: open {} to it", addresses.join(" and ")));
        }

        let own_id = machine.agent.identity.as_ref().map(|identity| &identity.id);
        let others = nodes.iter().filter(|node| Some(&node.id) != own_id && node.status() != v1::NodeStatus::Pending);
        let others: Vec<_> = others.filter_map(|node| node.description.as_ref()).collect();
        let hostname = machine.agent.settings.get("hostname").unwrap_or(&machine.hostname);
        if own_id.is_none() && others.iter().any(|other| other.hostname.eq_ignore_ascii_case(hostname)) {
            self.faults.push(format!(
                "the cluster has a node {hostname} already: run `hostnamectl set-hostname NAME` on this machine, or \
                 `warren node rm {hostname}` if this machine replaces it"
            ));
        }
    }
}
