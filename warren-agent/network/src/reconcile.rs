//! Reconciles the node's network with the manager's tables, and restores what other programs change.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use data_encoding::HEXLOWER;
use ipnet::IpNet;
use rtnetlink::packet_route::address::AddressScope;
use tokio::{sync::Notify, task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;
use warren_watchdog::vital;

use super::{
    Error, Isolated, Network, Options, RESOLVER, Reach,
    attach::{container_mac, link_name},
    conntrack, drift, firewall, host,
    isolation::{self, LastListed, LocalServices},
    listeners::Listeners,
    netlink, overdue,
    overlay::WantedOverlay,
    ping,
    pool::Pool,
    resets,
    ruleset::{self, BlockedEndpoints, holding},
    shortcut,
    table::Rules,
    waking,
};
use crate::directory::{Addressing, Consumer, Tables};

/// Minimum time between two updates of the nftables rules. Changes of the tables in the meantime become one update.
/// Neither a container that waits to start nor one that must get no more connections is held up by it.
const QUIET: Duration = Duration::from_millis(50);
/// Interval between checks of the kernel's state if it notifies of no change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between checks of the kernel's state.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between comparisons of UDP flows while no endpoint changes.
const COMPARE_FLOWS: Duration = Duration::from_secs(60);
/// Delay before a failed reconcile is retried.
const RETRY: Duration = Duration::from_secs(2);

/// State that was applied, to be compared with the observed state.
#[derive(Debug, Default)]
struct AppliedState {
    /// The subnets and networks that the node was prepared for.
    addressing: Option<Addressing>,
    /// What the overlay was set up for.
    overlay: Option<WantedOverlay>,
    rules: Option<LoadedRules>,
    /// Whether the kernel is known to accept the rules that hold the clients of sleeping services.
    can_hold: bool,
    /// The rules for connections that are reset, as they were rendered.
    resets: Option<String>,
    listeners: Listeners,
    last_listed: LastListed,
    flows: Option<conntrack::Expected>,
    /// When the kernel's UDP flows were last compared.
    flows_compared: Option<Instant>,
    /// Whether it was logged that the kernel's UDP flows cannot be read.
    flows_unknown: bool,
    /// The targets whose TCP connections were deleted.
    unreachable: conntrack::Unreachable,
}

/// nftables rules that were loaded.
#[derive(Debug)]
struct LoadedRules {
    rendered: Rules,
    /// As the kernel lists them; `None` if that is not known yet.
    listed: Option<String>,
    /// The kernel's generation of all nftables rules when they were listed. Every change by any program increments it.
    generation: Option<u32>,
}

/// Returns a digest of the rendered rules and the kernel's list of them. The next agent process compares it to detect
/// changes.
fn digest(rules: &Rules, shown: &str) -> String {
    use sha2::{Digest as _, Sha256};

    let hash = Sha256::new().chain_update(rules.to_string()).chain_update([0]).chain_update(shown).finalize();
    HEXLOWER.encode(&hash)
}

/// Waits until the task has ended. Without a task, waits forever.
async fn finished(task: &mut Option<JoinHandle<()>>) {
    match task {
        // A panic is reported by the runtime.
        Some(task) => _ = task.await,
        None => std::future::pending().await,
    }
}

impl Network {
    /// Reconciles nftables rules, addresses, routes and the cached tables until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut tables = self.0.directory.tables();
        let drifted = Arc::new(Notify::new());
        tokio::spawn(drift::watch(Arc::clone(&drifted), shutdown.clone()));
        tokio::spawn(vital(shutdown.clone().run_until_cancelled_owned(ping::watch(self.clone()))));
        tokio::spawn(vital(shutdown.clone().run_until_cancelled_owned(firewall::watch(self.clone()))));
        tokio::spawn(vital(shutdown.clone().run_until_cancelled_owned(waking::watch(self.clone()))));
        tokio::spawn(vital(shutdown.clone().run_until_cancelled_owned(overdue::watch(self.0.directory.clone()))));
        let shortcut = tokio::spawn(vital(shortcut::watch(self.clone(), shutdown.clone())));
        let mut applied = AppliedState::default();
        let mut stored = None;
        let mut storing: Option<JoinHandle<()>> = None;
        // Whether to check the kernel's state too. Not needed if only the tables have changed.
        let mut check_kernel = true;
        loop {
            if check_kernel && self.detect_disabled_ipv6() {
                tracing::warn!(
                    "IPv6 was disabled on this node: its containers have only IPv4 until the agent is restarted"
                );
            }
            // In this order, the tables are no older than the assignment of any of these containers.
            let local = self.changing().services.clone();
            let current = tables.borrow_and_update().clone();
            self.follow_subnets();
            let mut pause = RESYNC_INTERVAL;
            if let Some(addressing) = current.addressing.clone() {
                self.changing().repaired = None;
                let mut problems = self.reconcile(&mut applied, &addressing, &current, local, check_kernel).await;
                if problems.is_empty() {
                    self.0.directory.confirm(Consumer::Rules, current.version);
                }
                // A disk that hangs must not block reconciling. There is only one write at a time, so that the latest
                // tables remain.
                if stored.as_ref() != Some(&current) && storing.as_ref().is_none_or(JoinHandle::is_finished) {
                    let (directory, kept) = (self.0.directory.clone(), current.clone());
                    storing = Some(tokio::task::spawn_blocking(move || directory.store(&kept)));
                    stored = Some(current.clone());
                }
                // Listed only after the version is confirmed, because the leader waits for that to stop drained
                // containers.
                problems.extend(self.list_loaded_rules(&mut applied).await.err());
                let problem = problems.first().map(ToString::to_string);
                if let Some(problem) = &problem {
                    tracing::warn!(problem, others = problems.len() - 1, "network reconcile failed; retrying");
                    pause = RETRY;
                }
                self.changing().problem = problem;
                if self.changing().repaired.is_some() {
                    pause = pause.min(MIN_CHECK_INTERVAL);
                }
            }
            let is_behind = current.addressing.is_some() && stored.as_ref() != Some(&current);
            let woken = async {
                // `began` is the end of the last reconcile.
                let (began, mut noticed) = (Instant::now(), false);
                let (mut until, mut batch_end) = (began + pause, None);
                loop {
                    tokio::select! {
                        _ = tables.changed() => {
                            if tables.borrow().withdraws_endpoint_of(&current) {
                                return noticed;
                            }
                            batch_end = Some(began + QUIET);
                        }
                        () = tokio::time::sleep_until(batch_end.unwrap_or(until)), if batch_end.is_some() => return noticed,
                        () = self.0.attaching.notified() => return noticed,
                        () = finished(&mut storing), if is_behind && batch_end.is_none() => return false,
                        () = drifted.notified(), if !noticed => {
                            noticed = true;
                            until = until.min(began + MIN_CHECK_INTERVAL);
                        }
                        () = tokio::time::sleep_until(until) => return true,
                    }
                }
            };
            match shutdown.run_until_cancelled(woken).await {
                Some(is_due) => check_kernel = is_due,
                None => break,
            }
        }
        // It has work to do at the end.
        let _ = shortcut.await;
    }

    /// Stops using IPv6 if it was switched off on this node. Returns whether it was.
    fn detect_disabled_ipv6(&self) -> bool {
        if !self.has_v6() || host::has_ipv6() {
            return false;
        }
        self.0.v6.store(false, Ordering::Relaxed);
        self.0.directory.remove_ipv6_addresses();
        self.changing().owners.values_mut().for_each(|addresses| addresses.retain(IpAddr::is_ipv4));
        true
    }

    /// Applies the desired state. Returns all errors; one step's failure does not prevent the others.
    async fn reconcile(
        &self,
        applied: &mut AppliedState,
        addressing: &Addressing,
        tables: &Tables,
        local: LocalServices,
        check_kernel: bool,
    ) -> Vec<Error> {
        // Always checked before the first rules are loaded: if the networks overlap, the rules would cut the machine
        // off.
        if (check_kernel || applied.addressing.as_ref() != Some(addressing))
            && let Err(error) = self.check_overlap(addressing).await
        {
            return vec![error];
        }
        let mut problems = Vec::new();
        let overlay = self.wanted_overlay(tables);
        if applied.overlay.replace(overlay) != Some(overlay) {
            applied.addressing = None;
        }
        if check_kernel && applied.addressing.as_ref() == Some(addressing) && !self.has_overlay().await {
            self.drifted("overlay", "the link to other nodes");
            applied.addressing = None;
        }
        if applied.addressing.as_ref() == Some(addressing) {
            if check_kernel {
                problems.extend(self.repair(addressing).await.err());
            }
        } else {
            match self.prepare_node(addressing, overlay).await {
                Ok(()) => applied.addressing = Some(addressing.clone()),
                Err(error) => problems.push(error),
            }
        }
        problems.extend(self.set_peers(overlay, tables, check_kernel).await.err());
        if check_kernel {
            set_resets(applied).await;
        }
        let tables = &*applied.last_listed.complete(tables, &local);
        let (is_enforced, internal) = (isolation::is_needed(tables, &local), isolation::internal(tables, &local));
        let isolated = Isolated { is_enforced, services: local, internal };
        match self.set_rules(applied, addressing, tables, &isolated, check_kernel).await {
            // Only after the rules are loaded: they drop packets from links to loopback addresses.
            Ok(()) => {
                self.0.isolated.send_replace(isolated);
                problems.extend(self.enable_loopback_routing().err());
                delete_unreachable(applied, tables, &self.0.untracked).await;
                self.remove_stale_flows(applied, addressing, tables).await;
            }
            Err(error) => problems.push(error),
        }
        problems
    }

    /// Checks that no network of this machine is a part of the cluster's networks.
    async fn check_overlap(&self, addressing: &Addressing) -> Result<(), Error> {
        let overlay = self.changing().overlay.as_ref().map(|overlay| overlay.link().to_owned());
        let links = self.0.netlink.links().await?;
        // `overlay` is still `None` if an earlier agent process created the link.
        let is_own = |name: &str| {
            name == "lo"
                || host::is_containers(name)
                || name.starts_with("warren-")
                || name.starts_with("wg-")
                || overlay.as_deref() == Some(name)
        };
        for (network, index) in self.0.netlink.routes().await? {
            let link = links.iter().find(|(link, ..)| *link == index).map(|(_, name, _)| name.as_str()).unwrap_or("?");
            let cluster = addressing.cluster.iter().find(|cluster| cluster.contains(&network));
            if let Some(cluster) = cluster.filter(|_| !is_own(link)) {
                return Err(Error::Overlap { cluster: *cluster, own: network, link: link.to_owned() });
            }
        }
        Ok(())
    }

    /// Returns the address at which other nodes reach this one.
    pub(super) fn address(&self, tables: &Tables) -> Option<IpAddr> {
        tables.own_address().or(self.0.first_address)
    }

    /// Sets up what the node needs: forwarding, its addresses in the cluster, and the overlay's link.
    async fn prepare_node(&self, addressing: &Addressing, overlay: WantedOverlay) -> Result<(), Error> {
        let netlink = &self.0.netlink;
        let own = self.changing().pool.as_ref().map(Pool::node).unwrap_or_default();
        let loopback = self.set_own_addresses(addressing, &own).await?;
        // Addresses in earlier subnets may belong to another node by now.
        let kept: Vec<IpAddr> = own.iter().copied().chain([RESOLVER.into()]).collect();
        netlink.keep_addresses(loopback, &kept).await?;
        self.set_overlay(overlay, &addressing.node_id, own).await
    }

    /// Enables forwarding, and adds the node's own addresses and routes. Returns the index of the loopback link.
    async fn set_own_addresses(&self, addressing: &Addressing, own: &[IpAddr]) -> Result<u32, Error> {
        let netlink = &self.0.netlink;
        self.unrouted().enable_forwarding(self.has_v6())?;
        let loopback = netlink.set_up("lo").await?;
        // Only for this machine: an address with link scope is never the source of outgoing packets.
        netlink.add_address(loopback, RESOLVER.into(), AddressScope::Link).await?;
        for address in own {
            netlink.add_address(loopback, *address, AddressScope::Universe).await?;
        }
        // The nftables rules translate virtual addresses, but the node's own packets only get to the rules if there is
        // a route.
        for network in ruleset::virtual_networks(addressing) {
            let source = own.iter().copied().find(|own| own.is_ipv4() == network.addr().is_ipv4());
            netlink.add_route(*network, loopback, None, source).await?;
        }
        Ok(loopback)
    }

    /// Compares the observed with the desired state, and restores what is missing.
    async fn repair(&self, addressing: &Addressing) -> Result<(), Error> {
        let netlink = &self.0.netlink;
        let (own, owners) = {
            let changing = self.changing();
            let connected = changing.owners.iter().filter(|(container, _)| changing.connected.contains(*container));
            let connected: Vec<_> = connected.map(|(id, addresses)| (id.clone(), addresses.clone())).collect();
            (changing.pool.as_ref().map(Pool::node).unwrap_or_default(), connected)
        };
        let (addresses, routes) = (netlink.addresses().await?, netlink.routes().await?);
        let neighbours = netlink.neighbours().await?;
        let links: HashMap<String, u32> =
            netlink.links().await?.into_iter().map(|(index, name, _)| (name, index)).collect();
        let loopback = links.get("lo").copied().unwrap_or_default();
        let has_addresses = own.iter().chain([&RESOLVER.into()]).all(|address| addresses.contains(address));
        let has_routes = ruleset::virtual_networks(addressing).all(|network| routes.contains(&(*network, loopback)));
        let forwards = host::forwards(self.has_v6());
        if !has_addresses || !has_routes || !forwards {
            let what = if forwards { "the node's own addresses or routes" } else { "IP forwarding" };
            self.drifted("addresses", what);
            self.set_own_addresses(addressing, &own).await?;
        }
        for (container, addresses) in &owners {
            let Some(link) = links.get(&link_name(container)) else {
                // Only containers with their own network have a link.
                if !addresses.is_empty() && host::exists(&self.namespace(container)) && self.is_connected(container) {
                    self.drifted("links", &format!("the link of container {container}"));
                    self.wire(&link_name(container), &self.namespace(container), addresses).await?;
                }
                continue;
            };
            for address in addresses {
                let destination = IpNet::new_assert(*address, netlink::full_prefix(*address));
                let is_known = neighbours.contains(&(*link, *address, container_mac(addresses).to_vec()));
                if !(routes.contains(&(destination, *link)) && is_known) && self.is_connected(container) {
                    self.drifted("routes", &format!("the route to {address}"));
                    netlink.set_up(&link_name(container)).await?;
                    netlink.add_neighbour(*link, *address, container_mac(addresses)).await?;
                    netlink.add_route(destination, *link, None, None).await?;
                }
            }
        }
        let overlay = self.changing().overlay.as_ref().map(|overlay| {
            let is_whole = overlay.is_whole(&routes, &neighbours);
            (overlay.link().to_owned(), is_whole)
        });
        if let Some((name, is_whole)) = overlay {
            let is_up = netlink.link(&name).await?.is_some_and(|link| link.is_up);
            if !is_up || !is_whole {
                self.drifted("overlay", "the routes to other nodes");
                netlink.set_up(&name).await?;
                if let Some(overlay) = &mut self.changing().overlay {
                    overlay.forget();
                }
            }
        }
        Ok(())
    }

    fn is_connected(&self, container: &str) -> bool {
        self.changing().connected.contains(container)
    }

    /// Records that another program changed a part of the network, one of [`super::PARTS`].
    fn drifted(&self, part: &'static str, what: &str) {
        tracing::warn!(what, "network state was changed by another program; restoring");
        let mut changing = self.changing();
        let problem = Some(format!("another program changed {what}"));
        (changing.problem, changing.repaired) = (problem.clone(), problem);
        *changing.repairs.entry(part).or_default() += 1;
    }

    /// Returns the endpoints to which containers cannot connect.
    fn closed(&self, tables: &Tables) -> BlockedEndpoints {
        let Options { reach, metrics_port, managers_metrics_port, .. } = &self.0.options;
        let mut own = host::addresses();
        own.extend(self.address(tables));
        let managers = tables.managers.iter();
        let api = managers.clone().filter(|at| own.contains(&at.ip())).map(SocketAddr::port);
        let served = api.clone().chain([*managers_metrics_port, *metrics_port]).collect();
        let metrics = [*managers_metrics_port, *metrics_port].into();
        let mut closed = BlockedEndpoints { served, metrics, ..BlockedEndpoints::default() };
        closed.blocks_metadata = !reach.contains(&Reach::Metadata);
        if !reach.contains(&Reach::Managers) {
            closed.elsewhere.extend(managers.clone());
            closed.here.extend(api);
        }
        if !reach.contains(&Reach::Metrics) {
            let nodes = tables.nodes.values().filter_map(|node| node.address.parse::<IpAddr>().ok());
            let agents = nodes.map(|node| SocketAddr::new(node, *metrics_port));
            closed.elsewhere.extend(managers.map(|at| SocketAddr::new(at.ip(), *managers_metrics_port)).chain(agents));
            closed.here.extend([*managers_metrics_port, *metrics_port]);
        }
        closed
    }

    /// Loads the nftables rules, unless the kernel has them already.
    async fn set_rules(
        &self,
        applied: &mut AppliedState,
        addressing: &Addressing,
        tables: &Tables,
        isolated: &Isolated,
        check_kernel: bool,
    ) -> Result<(), Error> {
        let own = self.changing().pool.as_ref().map(Pool::node).unwrap_or_default();
        let link = self.changing().overlay.as_ref().map(|overlay| overlay.link().to_owned());
        let listeners = Listeners::here();
        let stable = listeners.stable(&applied.listeners);
        if check_kernel {
            applied.listeners = listeners;
            self.changing().listeners = stable.to_proto(&self.0.directory.ingress_ports());
        }
        let closed = self.closed(tables);
        let (mut rules, conflicts) = ruleset::render(addressing, &own, tables, link.as_deref(), &stable, &closed);
        self.unrouted().add_rules(&mut rules, link.as_deref());
        if isolated.is_enforced {
            isolation::add(&mut rules, addressing, tables, &isolated.services, link.as_deref());
        }
        // One rule that the kernel lacks would fail the whole table.
        if !applied.can_hold && tables.services.values().any(|it| it.is_awaited() && it.is_woken_by_clients()) {
            applied.can_hold = host::check_rules(&holding::holding_rules("trial")).await.is_ok();
        }
        if !applied.can_hold {
            holding::refuse_instead(&mut rules);
        }
        if conflicts != self.changing().conflicts {
            for conflict in &conflicts {
                tracing::warn!(%conflict, "a port is not published");
            }
            self.changing().conflicts = conflicts;
        }
        let is_same = applied.rules.as_ref().is_some_and(|loaded| loaded.rendered == rules);
        if is_same && !check_kernel {
            return Ok(());
        }
        let generation = host::rules_generation();
        let is_current = |loaded: &&LoadedRules| generation.is_some() && loaded.generation == generation;
        let listed = match applied.rules.as_ref().filter(is_current) {
            Some(loaded) => loaded.listed.clone(),
            None => host::list_rules().await?,
        };
        let untouched = applied.rules.as_mut().filter(|loaded| loaded.listed.is_some() && loaded.listed == listed);
        let diff = match untouched {
            Some(loaded) if is_same => {
                loaded.generation = generation;
                return Ok(());
            }
            Some(loaded) => loaded.rendered.diff(&rules),
            None => None,
        };
        let kept = self.0.options.data_dir.join("rules");
        if applied.rules.is_none()
            && let Some(shown) = &listed
            && tokio::fs::read_to_string(&kept).await.is_ok_and(|known| known == digest(&rules, shown))
        {
            // An earlier agent process loaded them, and they have not been changed since.
            applied.rules = Some(LoadedRules { rendered: rules, listed, generation: None });
            return Ok(());
        }
        if is_same {
            self.drifted("rules", "the nftables rules");
            // The program that changed them may have deleted all tables.
            applied.resets = None;
        }
        let done = match diff {
            Some(diff) => {
                host::load_rules(&diff).await.inspect_err(|error| tracing::debug!(%error, "loading all rules")).is_ok()
            }
            None => false,
        };
        if !done {
            host::load_rules(&rules.to_string()).await?;
            // Flows that began without rules are not translated.
            applied.flows = None;
        }
        applied.rules = Some(LoadedRules { rendered: rules, listed: None, generation: None });
        Ok(())
    }

    /// Lists the nftables rules that were just loaded, to notice later changes by other programs.
    async fn list_loaded_rules(&self, applied: &mut AppliedState) -> Result<(), Error> {
        let Some(loaded) = applied.rules.as_mut().filter(|loaded| loaded.listed.is_none()) else { return Ok(()) };
        let generation = host::rules_generation();
        let listed = host::list_rules().await?;
        // If another program has deleted them already, the next check must list them again to find that.
        let generation = generation.filter(|_| listed.is_some());
        let listed = listed.unwrap_or_default();
        let noted = digest(&loaded.rendered, &listed);
        // Not awaited, because the disk may hang. If this fails, the next agent process loads the rules again.
        tokio::spawn(tokio::fs::write(self.0.options.data_dir.join("rules"), noted));
        (loaded.listed, loaded.generation) = (Some(listed), generation);
        Ok(())
    }

    /// Enables published ports on 127.0.0.1 for containers on this and other nodes.
    fn enable_loopback_routing(&self) -> Result<(), Error> {
        let (overlay, containers) = {
            let changing = self.changing();
            let overlay = changing.overlay.as_ref().map(|overlay| overlay.link().to_owned());
            (overlay, changing.owners.keys().map(|container| link_name(container)).collect::<Vec<_>>())
        };
        for link in overlay.into_iter().chain(containers) {
            host::enable_route_localnet(&link)?;
        }
        Ok(())
    }

    /// Deletes stale UDP flows, so that senders that never pause reach current endpoints.
    async fn remove_stale_flows(&self, applied: &mut AppliedState, addressing: &Addressing, tables: &Tables) {
        let expected = conntrack::Expected::new(addressing, tables);
        let is_recent = applied.flows_compared.is_some_and(|at| at.elapsed() < COMPARE_FLOWS);
        // Listing the flows takes milliseconds, because the kernel walks its whole hash table.
        if is_recent && applied.flows.as_ref().is_some_and(|earlier| expected.extends(earlier)) {
            applied.flows = Some(expected);
            return;
        }
        applied.flows_compared = Some(Instant::now());
        let Ok(own) = self.0.netlink.addresses().await else { return };
        let wanted = expected.clone();
        let forgotten = tokio::task::spawn_blocking(move || conntrack::delete_stale_flows(&wanted, &own)).await;
        match forgotten.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
            Ok(flows) => {
                if flows > 0 {
                    tracing::debug!(flows, "deleted UDP flows to containers that have ended");
                }
                applied.flows_unknown = false;
                applied.flows = Some(expected);
            }
            Err(error) if !applied.flows_unknown => {
                tracing::warn!(
                    %error,
                    "cannot delete stale UDP conntrack entries: clients that send continuously may still be routed \
                     to containers that have ended; check that the kernel module nf_conntrack_netlink is loaded"
                );
                applied.flows_unknown = true;
            }
            Err(_) => {}
        }
    }
}

/// Deletes the conntrack entries of TCP connections to silent nodes. The rules must avoid these nodes already.
async fn delete_unreachable(applied: &mut AppliedState, tables: &Tables, untracked: &Notify) {
    let unreachable = conntrack::Unreachable::new(tables);
    let earlier = std::mem::replace(&mut applied.unreachable, unreachable.clone());
    if !unreachable.exceeds(&earlier) {
        return;
    }
    let deleted = tokio::task::spawn_blocking(move || unreachable.delete_connections()).await;
    untracked.notify_one();
    match deleted.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())) {
        Ok(connections) => tracing::debug!(connections, "deleted conntrack entries of silent peers"),
        Err(error) => tracing::warn!(%error, "cannot delete conntrack entries of silent peers"),
    }
}

/// Loads the rules that expire the conntrack entries of reset connections at once. Without them, a new connection from
/// the same client port may fail for 10 s.
async fn set_resets(applied: &mut AppliedState) {
    let rules = resets::render();
    if applied.resets.as_ref() == Some(&rules) {
        return;
    }
    match host::load_rules(&rules).await {
        Ok(()) => {}
        Err(error @ Error::Rules(_)) => tracing::info!(
            %error,
            "for 10 s after a container has reset a connection, a new one from the same client port may fail; \
             check that the kernel has CONFIG_NF_CONNTRACK_TIMEOUT"
        ),
        // `nft` could not run. The other rules fail too, which is logged; both are retried.
        Err(_) => return,
    }
    applied.resets = Some(rules);
}
