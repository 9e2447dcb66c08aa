//! Node conditions that are reported to the managers, and the checks of `/ready`.

use std::time::Duration;

use tokio_util::{sync::CancellationToken, task::TaskTracker};
use warren_spec::Controller;
use warren_telemetry::Checks;
use warren_watchdog::vital;

use super::{Options, components::Components, probing::Probing};
use crate::{
    cgroup,
    conditions::{Conditions, Finding, SETUP_GRACE, check_disks, watch_containerd, watch_disks},
    probes::Reason,
    session::SessionStatus,
};

/// The results of the checks that run in the background.
pub(super) struct NodeChecks {
    containerd: Finding,
    disk: Finding,
}

impl NodeChecks {
    /// Starts to watch containerd and the disks.
    pub(super) async fn start(
        options: &Options,
        components: &Components,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Self {
        let checks = Self { containerd: Finding::default(), disk: Finding::default() };
        tasks.spawn(vital(watch_containerd(
            checks.containerd.clone(),
            components.containerd.clone(),
            shutdown.clone(),
        )));
        let mut directories = vec![options.data_dir.clone()];
        directories.extend(components.containerd.directories().await);
        // Before the node first reports its conditions to a manager.
        check_disks(&checks.disk, &directories).await;
        tasks.spawn(vital(watch_disks(checks.disk.clone(), directories, shutdown.clone())));
        checks
    }

    /// Defines the conditions that the node reports to the managers.
    pub(super) fn conditions(&self, options: &Options, components: &Components) -> Conditions {
        let Components { probing, network, resolver, ingress, .. } = components;
        let mut conditions = Conditions::default();
        let finding = self.containerd.clone();
        conditions.add("containerd_unavailable", true, Duration::ZERO, move || finding.check());
        let finding = self.disk.clone();
        conditions.add("disk_full", true, Duration::ZERO, move || finding.check());
        let departure = components.departure.clone();
        conditions.add("shutting_down", true, Duration::ZERO, move || departure.check());
        let ports = network.clone();
        conditions.add("port_conflict", false, Duration::ZERO, move || ports.check_ports());
        let ports = network.clone();
        conditions.add("port_closed", false, Duration::ZERO, move || ports.check_open_ports());
        let ports = network.clone();
        conditions.add("port_restricted", false, Duration::ZERO, move || ports.check_public_ports());
        let waking = network.clone();
        conditions.add("wake_unavailable", false, Duration::ZERO, move || waking.check_waking());
        let firewall = network.clone();
        conditions.add("firewall_blocks", false, Duration::ZERO, move || firewall.check_firewall());
        let network = network.clone();
        conditions.add("network_failed", true, SETUP_GRACE, move || network.check());
        let resolver = resolver.clone();
        conditions.add("dns_failed", false, SETUP_GRACE, move || resolver.check());
        let hostname = options.hostname.clone();
        conditions.add("hostname_kept", false, Duration::ZERO, move || hostname.check());
        let ingress = ingress.clone();
        conditions.add("ingress_failed", false, SETUP_GRACE, move || ingress.check());
        if let Probing::Absent(absence) = probing
            && absence.reason != Reason::Disabled
        {
            let why = absence.to_string();
            conditions.add("probes_absent", false, Duration::ZERO, move || Err(why.clone()));
        }
        if let Some(maps) = probing.maps()
            && !maps.failures().is_empty()
        {
            let why = maps.failures().join("; ");
            conditions.add("probe_failed", false, Duration::ZERO, move || Err(why.clone()));
        }
        let absent_controllers = options.node.absent_controllers;
        for controller in Controller::ALL.into_iter().filter(|controller| absent_controllers.contains(*controller)) {
            conditions.add(controller.condition(), false, Duration::ZERO, move || Err(cgroup::absence(controller)));
        }
        conditions
    }

    /// Defines the checks of `/ready`.
    pub(super) fn ready(&self, components: &Components, link: &SessionStatus) -> Checks {
        let Components { probing, network, resolver, .. } = components;
        let mut checks = Checks::default();
        let probes = match probing {
            Probing::Kernel(..) => Ok(()),
            // Probes that were disabled on purpose do not make the agent unready.
            Probing::Absent(absence) if absence.reason == Reason::Disabled => Ok(()),
            Probing::Absent(absence) => Err(absence.to_string()),
        };
        checks.add("probes", move || probes.clone());
        let finding = self.containerd.clone();
        checks.add("containerd", move || finding.check());
        let finding = self.disk.clone();
        checks.add("disk", move || finding.check());
        let network = network.clone();
        checks.add("network", move || network.check());
        let resolver = resolver.clone();
        checks.add("dns", move || resolver.check());
        let link = link.clone();
        checks.add("manager", move || link.check());
        let departure = components.departure.clone();
        checks.add("shutdown", move || departure.check());
        checks
    }
}
