//! Clients on a machine whose first name servers are dead. The C library waits 5 s for each of them, at every lookup.

use std::{fs, net::UdpSocket, process::Command};

use warren_tests::{
    Cli as _, DnsServer, ExternalHost, Output, Registry, RegistryOptions, World, cluster, run, without_settings,
};

/// The name of this machine in DNS.
const HOST: &str = "there.example";

/// Two name servers that never answer, and one that does.
struct NameServers {
    _dead: [UdpSocket; 2],
    _alive: DnsServer,
}

impl NameServers {
    fn start(world: &World) -> Self {
        let _ = run("ip", &["address", "add", ExternalHost::THERE, "dev", "lo"]).succeeded();
        let servers = "nameserver 127.0.0.3\nnameserver 127.0.0.2\nnameserver 127.0.0.1\n";
        fs::write(world.path("resolv.conf"), servers).expect("writable");
        let dead = ["127.0.0.2:53", "127.0.0.3:53"].map(|address| UdpSocket::bind(address).expect("a free port"));
        Self { _dead: dead, _alive: DnsServer::start(53) }
    }
}

/// Runs a command with these name servers.
fn run_with_dead_servers(world: &World, command: &Command) -> Output {
    let mut unshare = without_settings("unshare");
    unshare.args(["--mount", "sh", "-ec", r#"mount --bind "$0" /etc/resolv.conf; exec "$@""#]);
    World::run(unshare.arg(world.path("resolv.conf")).arg(command.get_program()).args(command.get_args()))
}

#[test]
fn an_image_is_pulled() {
    let world = World::with_containerd("dead-dns-pull");
    let _servers = NameServers::start(&world);
    let options = RegistryOptions { address: Some(ExternalHost::THERE), ..Default::default() };
    let registry = Registry::start(&world, "registry", options);
    let _ = registry.push_with(&world.path("demo.tar"), "app", "1", &[], |_| {});

    let host = registry.host.replace(ExternalHost::THERE, HOST);
    let mut pull = World::binary("warren");
    pull.args(["image", "pull", &format!("{host}/app:1"), "--registry-plain", &host]);
    pull.arg("--containerd-socket").arg(world.containerd_socket());
    let _ = run_with_dead_servers(&world, &pull).succeeded();
}

#[test]
fn a_manager_is_reached_by_its_name() {
    let world = World::empty("dead-dns-login");
    let _servers = NameServers::start(&world);
    let mut managers = [cluster::Manager::at(&world, "m1", ExternalHost::THERE, None)];
    let _ = cluster::found(&mut managers);
    let printed = managers[0].warren(&["operator", "create", "ada"]).succeeded().replace(ExternalHost::THERE, HOST);

    let mut login = World::binary("warren");
    login.arg("--identity").arg(world.path("ada")).args(cluster::login_arguments(&printed));
    let _ = run_with_dead_servers(&world, &login).succeeded();
}
