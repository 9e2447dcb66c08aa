//! The paths to nginx under Warren, and on machines without it.

use serde_json::{Value, json};
use tokio::runtime::Runtime;
use warren_spec::Overlay;
use warren_tests::{Cli as _, Docker, Inside, Process, Site, World, image_name, run, until_within};

use super::{
    bare,
    load::{Route, serve},
};
use crate::simulated::{MAX_WAIT, fleet, named_runtime};

const STACKS: usize = 100;
const SERVICES: usize = 1000;
/// Each has addresses for 253 containers.
const SIMULATED_NODES: usize = 5;

/// The fields are dropped in their order.
pub(super) struct Routes {
    /// In the order of [`super::PATHS`].
    pub(super) by_path: Vec<Route>,
    processes: Vec<Process>,
    _docker: Option<Docker>,
    simulated: Option<Runtime>,
    site: Site,
}

impl Routes {
    /// Containers reach the server at its virtual address, as they do by its name.
    pub(super) fn of_warren() -> Self {
        let site = Site::new("bench-datapath", 1, 1).and_cluster_with(&["--overlay=vxlan"]);
        let world = &site.world;
        let server = Inside::of(
            world,
            "server",
            &["--constraint=node.hostname==node-0", "--publish=8000:8000", "--readiness=running"],
        );
        let nginx = serve(server.pid, world.directory.path());
        world.create("client", 2, &["--max-per-node=1"], "exec sleep 86400");
        let mut clients = Inside::all(world, "client");
        clients.sort_by_key(|client| client.node != server.node);
        assert_ne!(clients[0].node, clients[1].node);

        let address = virtual_address(world, "server");
        let local = || Route::new(&clients[0].pid, &address);
        let published = Route::new(&"thread-self", site.address(0));
        let by_path = vec![local(), local(), published, Route::new(&clients[1].pid, &address), local()];
        Self { by_path, processes: vec![nginx], _docker: None, simulated: None, site }
    }

    /// Docker on one machine, with two networks like those of Compose, and a VXLAN link between two others.
    pub(super) fn of_alternatives() -> Self {
        let site = Site::new("bench-datapath-others", 1, 2);
        let docker = site.inside(0, || Docker::start(&site.machines[0], &[]));
        let [server, client] = docker_pair(&docker, "filtered", "172.30.0", "--publish=8000:8000");
        let [plain_server, plain_client] = docker_pair(&docker, "plain", "172.30.1", "");
        // Either setting passes a bridge's packets through netfilter.
        let only_first = "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables
                          ip link set filtered type bridge nf_call_iptables 1";
        let _ = site.inside(0, || run("sh", &["-ec", only_first])).succeeded();
        let [near, far] = [1, 2].map(|at| bare::behind(Overlay::Vxlan, &site, at, 3 - at));

        let servers = [server, plain_server, far.id()].into_iter().zip(&site.machines);
        let mut processes = Vec::from_iter(servers.map(|(pid, machine)| serve(pid, machine.directory.path())));
        let by_path = vec![
            Route::new(&plain_client, "172.30.1.2"),
            Route::new(&client, "172.30.0.2"),
            Route::new(&"thread-self", site.address(0)),
            Route::new(&near.id(), &bare::address(2)),
        ];
        processes.extend([near, far]);
        Self { by_path, processes, _docker: Some(docker), simulated: None, site }
    }

    /// Starts another server and client on Warren's first node, and takes the shortcut's filters off their links, as
    /// `--no-shortcut` would. A further agent would add its tracepoints to all paths.
    pub(super) fn without_shortcut(&mut self) -> Route {
        let site = &self.site;
        let options = ["--constraint=node.hostname==node-0", "--readiness=running"];
        let [server, client] = ["long-server", "long-client"].map(|name| Inside::of(&site.world, name, &options));
        for container in [&server, &client] {
            let script = format!(
                "link=$(ip route show {} | cut -d' ' -f3)
             for side in ingress egress; do tc filter delete dev $link $side priority 65000; done",
                container.addresses[0]
            );
            let _ = site.inside(0, || run("sh", &["-ec", &script])).succeeded();
        }
        self.processes.push(serve(server.pid, site.machines[1].directory.path()));
        Route::new(&client.pid, &virtual_address(&site.world, "long-server"))
    }

    /// Checks that the probes have done the work whose cost is measured.
    pub(super) fn assert_counted(&self) {
        let metrics = self.site.inside(0, || self.site.machines[0].agent_metrics());
        for metric in ["warren_tcp_connects_total", "warren_tcp_requests_total", "warren_container_requests_total"] {
            assert!(metrics.sum(metric, &[]) > 1000.0, "{metric} has hardly counted");
        }
    }

    /// Runs further services on simulated nodes, and waits until the real ones have rules for them.
    pub(super) fn add_services(&mut self) {
        let site = &self.site;
        let token = site.world.warren_line("cluster token create --role=worker").succeeded();
        let runtime = self.simulated.insert(named_runtime("agents"));
        fleet::join_with_addresses(
            runtime,
            &site.managers[0].address(),
            &token.trim().parse().expect("a token"),
            SIMULATED_NODES,
        );
        site.wait_for_nodes(0, "READY", 2 + SIMULATED_NODES);
        for at in 0..2 {
            let _ = site.world.warren(&["node", "cordon", &Site::hostname(at)]).succeeded();
        }
        let spec = json!({"image": image_name()});
        let manifest = String::from_iter((0..SERVICES / STACKS).map(|number| {
            format!("---\napiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: s{number}}}\nspec: {spec}\n")
        }));
        for stack in 0..STACKS {
            let _ = site.world.apply(&manifest, &["--stack", &format!("stack-{stack}")]).succeeded();
        }
        for at in 0..2 {
            until_within(MAX_WAIT, "the node has rules for all services", || {
                let listed = site.inside(at, || run("nft", &["list map inet warren virtual4"])).stdout;
                (listed.matches("goto").count() > SERVICES).then_some(())
            });
        }
    }
}

pub(super) fn virtual_address(world: &World, service: &str) -> String {
    let shown = world.warren_line(&format!("service inspect {service} --format json")).succeeded();
    let shown: Value = serde_json::from_str(&shown).expect("JSON");
    shown["virtualAddresses"][0].as_str().expect("an address").to_owned()
}

/// Creates a network whose bridge has its name, with a server at `prefix`.2 and a client. Returns their process ids.
fn docker_pair(docker: &Docker, network: &str, prefix: &str, server_options: &str) -> [u32; 2] {
    let call = |line: String| docker.run(&Vec::from_iter(line.split_whitespace())).succeeded();
    call(format!("network create --subnet={prefix}.0/24 --opt=com.docker.network.bridge.name={network} {network}"));
    [format!("--ip={prefix}.2 {server_options}"), format!("--ip={prefix}.3")].map(|options| {
        let id =
            call(format!("run --detach --stop-signal=KILL --network={network} {options} {} sleep 86400", image_name()));
        call(format!("inspect --format={{{{.State.Pid}}}} {id}")).trim().parse().expect("a pid")
    })
}
