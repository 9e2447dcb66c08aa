//! Runs the TypeScript programs in ui/tests, which drive a browser and `warren`, against a cluster.

use std::{
    fs,
    path::Path,
    process::ExitStatus,
    time::{Duration, SystemTime},
};

use serde_json::{Value, json};
use warren_demo_image::Libraries;

use crate::{
    hosts::Hosts,
    process::{Process, find, without_settings},
    site::Site,
    world::World,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../ui/tests");
const SHOP_HOSTS: [&str; 2] = ["shop.example.com", "api.shop.example.com"];
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(74 * 24 * 3600);

/// Starts a cluster of `nodes` machines with a manager each, and runs a script of ui/tests to its end. The script is on the
/// machines' network, which leads nowhere else, and is their upstream DNS server.
#[must_use]
pub fn run_scenario(nodes: usize, script: &str, arguments: &[String]) -> ExitStatus {
    let mut site = Site::new("ui", nodes, 0);
    // A long election timeout: on a busy machine, a needless election would discard the history.
    site.manager_arguments = ["--profile=wan", "--metrics-addr=0.0.0.0:9464"].map(str::to_owned).into();
    site.manager_arguments.push(format!("--metrics-allow={}", Hosts::ROUTER));
    site.agent_arguments = vec![format!("--dns-upstreams={}:53", Hosts::ROUTER)];
    let site = site.and_cluster();
    write_shop(&site.world);
    let script = Path::new(SCRIPTS).join(script);
    let mut node = without_settings(find("node"));
    node.current_dir(script.parent().expect("a directory"))
        .args(["--import=tsx", "--test-reporter=spec"])
        .arg(&script)
        .args(arguments);
    node.env("UI_CLUSTER", describe(&site).to_string()).status().expect("node can be run")
}

/// Writes the demo shop's image, certificate and key.
fn write_shop(world: &World) {
    let command = World::binary("warren-shop");
    let program = Path::new(command.get_program());
    let libraries = Libraries::of(program).expect("its libraries");
    warren_demo_image::write_program("localhost/shop:1", program, &libraries, &world.path("shop.tar"))
        .expect("writable");

    let key = rcgen::KeyPair::generate().expect("a key");
    let mut certificate = rcgen::CertificateParams::new(SHOP_HOSTS.map(str::to_owned)).expect("valid names");
    certificate.distinguished_name.push(rcgen::DnType::CommonName, SHOP_HOSTS[0]);
    certificate.not_before = SystemTime::now().into();
    certificate.not_after = certificate.not_before + CERTIFICATE_LIFETIME;
    fs::write(world.path("shop.crt"), certificate.self_signed(&key).expect("signed").pem()).expect("writable");
    fs::write(world.path("shop.key"), key.serialize_pem()).expect("writable");
}

/// Returns the `Cluster` of ui/tests/harness/cluster.ts.
fn describe(site: &Site) -> Value {
    let machines = site.managers.iter().zip(&site.machines).enumerate().map(|(at, (manager, machine))| {
        json!({
            "hostname": Site::hostname(at),
            "address": site.address(at),
            "socket": manager.socket(),
            "containerdSocket": machine.containerd_socket(),
            "managerPid": manager.process.as_ref().map(Process::id),
        })
    });
    json!({
        "program": World::binary("warren").get_program().to_string_lossy(),
        "directory": site.world.directory.path(),
        "router": Hosts::ROUTER,
        "machines": machines.collect::<Vec<_>>(),
    })
}
