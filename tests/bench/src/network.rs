//! Benchmark of connecting a container to the network: Warren against the CNI plugin `bridge`, in turns in the same
//! network namespace.

use std::{
    collections::HashMap,
    fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use tokio_util::sync::CancellationToken;
use warren_agent_network::{
    Network, Options,
    directory::{Addressing, Directory},
};
use warren_spec::Overlay;
use warren_tests::{World, run};

use crate::{
    measuring::{median, ms},
    report::{Report, Table, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "network",
    measure,
    programs: &["containerd", "iptables", "/usr/lib/cni/bridge"],
    keys: &["network"],
    headline: None,
};

const CONTAINERS: usize = 21;
/// Where Debian's package installs the plugins.
const PLUGINS: &str = "/usr/lib/cni";
/// Same network as `attach` sets up: an address per family, the node as gateway, masquerading of outgoing traffic.
const CONFIGURATION: &str = r#"{"cniVersion":"0.4.0","name":"bench","type":"bridge","bridge":"cni-bench","isGateway":true,
"ipMasq":true,"hairpinMode":true,"ipam":{"type":"host-local","dataDir":"DIRECTORY",
"ranges":[[{"subnet":"10.99.0.0/16"}],[{"subnet":"fd99::/64"}]],"routes":[{"dst":"0.0.0.0/0"},{"dst":"::/0"}]}}"#;

/// Runs the plugin as a container engine does.
fn plugin(command: &str, id: &str, configuration: &str) {
    let mut child = Command::new(Path::new(PLUGINS).join("bridge"))
        .env("CNI_COMMAND", command)
        .env("CNI_CONTAINERID", id)
        .env("CNI_NETNS", format!("/run/netns/{id}"))
        .env("CNI_IFNAME", "eth0")
        .env("CNI_PATH", PLUGINS)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the plugin");
    child.stdin.take().expect("a pipe").write_all(configuration.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("a child");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

fn measure() -> Report {
    let world = World::empty("bench-net");
    let configuration = CONFIGURATION.replace("DIRECTORY", &world.path("ipam").to_string_lossy());
    // Single-threaded: other threads are in the machine's own network namespace.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let options = Options {
        run_dir: world.path("netns"),
        data_dir: world.path("network"),
        address: None,
        overlay: Some(Overlay::Vxlan),
        domain: "warren".to_owned(),
        reach: Vec::new(),
        metrics_port: 9465,
        managers_metrics_port: 9464,
        firewall_rules: true,
    };
    let directory = Directory::open(&options.data_dir);
    let network = runtime.block_on(Network::start(options, directory.clone(), &HashMap::new())).expect("a network");
    let prefixes = |texts: [&str; 2]| texts.map(|text| text.parse().expect("a prefix")).to_vec();
    directory.set_addressing(Addressing {
        node_id: "bench".to_owned(),
        subnets: prefixes(["10.98.0.0/24", "fd98::/64"]),
        cluster: prefixes(["10.98.0.0/16", "fd98::/48"]),
    });
    let shutdown = CancellationToken::new();
    runtime.spawn(network.clone().run(shutdown.clone()));
    let (mut by_warren, mut by_plugin, mut with_namespace) = (Vec::new(), Vec::new(), Vec::new());
    let mut namespaces = Vec::new();
    runtime.block_on(async {
        while network.check().is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        for i in 0..CONTAINERS {
            // Interface names are derived from the beginning of the id.
            let id = format!("{i:02}{}", world.cgroup_parent().replace('/', "-"));
            let began = Instant::now();
            network.attach(&id, "bench").await.expect("it is connected");
            by_warren.push(ms(began.elapsed()));

            let began = Instant::now();
            let _ = run("ip", &["netns", "add", &id]).succeeded();
            let made = ms(began.elapsed());
            let began = Instant::now();
            plugin("ADD", &id, &configuration);
            by_plugin.push(ms(began.elapsed()));
            with_namespace.push(made + ms(began.elapsed()));
            namespaces.push(id);
        }
        for id in &namespaces {
            network.detach(id).await.expect("it is taken away");
        }
    });
    for id in &namespaces {
        plugin("DEL", id, &configuration);
        let _ = run("ip", &["netns", "delete", id]);
    }
    shutdown.cancel();
    let _ = fs::remove_dir_all(world.path("ipam"));
    let (warren, plugin) = (median(&mut by_warren), median(&mut by_plugin));

    let title = format!("connect one container, median of {CONTAINERS}");
    let mut table = Table::new("network", &title, &["time", "ratio to the plugin alone"]);
    table.row("CNI `bridge`, into an existing namespace", [millis(plugin)]);
    table.row("the same with `ip netns add`", [millis(median(&mut with_namespace))]);
    table.row("Warren, which creates the namespace too", [millis(warren), ratio(warren, plugin)]);
    Report::new([table])
}
