//! A node beside the real Docker, ufw and firewalld, and beside rules that the agent cannot change.

use std::{env, fs, os::unix::fs::PermissionsExt as _, process::Command};

use warren_tests::{Cli as _, Docker, ExternalHost, Output, Process, World, tool, until};

const WEB: &str = "echo hello > /tmp/index.html; trap exit TERM; httpd -f -p 80 -h /tmp & wait";

/// A node with the programs of both firewalls, and another host.
struct Machine {
    _outside_server: Process,
    outside: ExternalHost,
    world: World,
}

impl Machine {
    fn new(name: &str) -> Self {
        let world = World::with_containerd(name);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/networking/firewall.sh");
        let places = format!("{} {}", tool("firewalls").display(), world.path("firewall").display());
        fs::create_dir(world.path("bin")).expect("writable");
        for program in ["ufw", "firewalld", "firewall-cmd", "dbus-daemon"] {
            let path = world.path("bin").join(program);
            fs::write(&path, format!("#!/bin/sh\nexec unshare --mount sh {script} {places} {program} \"$@\"\n"))
                .expect("writable");
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("writable");
        }

        let outside = ExternalHost::new(&world);
        fs::write(world.path("bin/index.html"), "outside").expect("writable");
        let mut server = outside.command("busybox");
        server.args(["httpd", "-f", "-h"]).arg(world.path("bin"));
        Self { _outside_server: Process::start("outside", &mut server, world.directory.path()), outside, world }
    }

    fn with_path(&self, mut command: Command) -> Command {
        command
            .env("PATH", format!("{}:{}:/usr/sbin", self.world.path("bin").display(), env::var("PATH").expect("set")));
        command
    }

    fn shell(&self, script: &str) -> Output {
        World::run(self.with_path(Command::new("sh")).args(["-ec", script]))
    }

    fn daemon(&self, line: &str) -> Process {
        let mut command = self.with_path(Command::new("sh"));
        Process::start("firewall", command.args(["-c", &format!("exec {line}")]), self.world.directory.path())
    }

    fn start_agent(&mut self, options: &[&str]) {
        self.world.agent.take().map(Process::terminate);
        let mut command = self.with_path(self.world.agent_command());
        command.args(["--advertise-addr", ExternalHost::HERE]).args(options);
        self.world.agent = Some(Process::start("agent", &mut command, self.world.directory.path()));
        self.world.wait_ready();
    }

    /// Starts Warren, with a published port and an ingress.
    fn deploy(&mut self) {
        self.world.start_manager();
        self.start_agent(&["--no-kernel-answers"]);
        self.world.create("web", 1, &["--stack", "shop", "--publish", "8080:80"], WEB);
        let _ = self.world.warren_line("ingress create web --stack shop --service web --port 80").succeeded();
    }

    fn wait_for_containers_traffic(&self) {
        let script = format!("timeout 2 wget -qO- http://web/; timeout 2 wget -qO- http://{}/", ExternalHost::THERE);
        until("a container reaches a service and another host", || {
            let fetched = self.world.warren(&["container", "exec", "shop/web-1", "--", "sh", "-c", &script]);
            (fetched.stdout == "hello\noutside").then_some(())
        });
    }

    fn serves(&self, port: u16) -> bool {
        self.outside.fetch(&format!("{}:{port}", ExternalHost::HERE)) == "hello"
    }

    fn wait_until_all_is_well(&self) {
        self.wait_for_containers_traffic();
        until("clients are served", || (self.serves(80) && self.serves(8080)).then_some(()));
        until("it is healthy", || (self.world.warren_line("cluster health").code == 0).then_some(()));
    }

    /// Waits until `cluster health` fails with these words, and returns what it then puts in backticks.
    fn advice_after(&self, words: &str) -> String {
        until(words, || {
            let health = Some(self.world.warren_line("cluster health")).filter(|health| health.code == 1)?;
            Some(health.stdout.split_once(words)?.1.split('`').nth(1).unwrap_or_default().to_owned())
        })
    }

    fn reset(&mut self) {
        self.world.agent.take().map(Process::terminate);
        let mut reset = self.with_path(World::binary("warren-agent"));
        let _ = World::run(reset.arg("reset").args(self.world.agent_command().get_args().skip(1))).succeeded();
    }
}

#[test]
fn ufw_lets_containers_pass_and_decides_on_ports() {
    let mut machine = Machine::new("ufw");
    let before =
        machine.shell("ufw --force enable > /dev/null; iptables -S FORWARD; iptables -S ufw-after-forward").succeeded();
    machine.deploy();
    machine.wait_for_containers_traffic();
    let command = machine.advice_after("clients cannot reach 80/tcp, 8080/tcp through ufw");
    assert!(!machine.serves(8080), "the port was opened against ufw");
    let _ = machine.shell(&command).succeeded();
    machine.wait_until_all_is_well();

    let script = format!("httpd -p 8098 -h /etc; {}", WEB.replace("-p 80", "-p 8099"));
    machine.world.create("host", 1, &["--stack", "shop", "--network", "host", "--publish", "target=8099"], &script);
    let fetch =
        |url| machine.world.warren_line(&format!("container exec shop/web-1 -- timeout 2 wget -qO- {url}")).stdout;
    until("a container reaches a service in the host network", || {
        (fetch("http://host:8099/") == "hello\n").then_some(())
    });
    assert!(!machine.serves(8099) && fetch("http://host:8098/group").is_empty(), "more was opened");

    let _ = machine.shell("ufw default deny outgoing; ufw reload").succeeded();
    machine.wait_until_all_is_well();
    let _ = machine.shell(&format!("ufw insert 1 deny from {} to any port 8080", ExternalHost::THERE)).succeeded();
    until("the client is denied", || (!machine.serves(8080)).then_some(()));

    machine.reset();
    assert_eq!(machine.shell("iptables -S FORWARD; iptables -S ufw-after-forward").succeeded(), before);
    assert!(!machine.shell("nft list ruleset").succeeded().contains("WARREN"));
}

#[test]
fn dockers_policy_stops_nothing_unless_the_rules_are_turned_off() {
    let mut machine = Machine::new("beside-docker");
    // Docker sets its policy only if it has to turn forwarding on.
    fs::write("/proc/sys/net/ipv4/ip_forward", "0").expect("writable");
    let _docker = Docker::start(&machine.world, &["--cgroup-parent", &machine.world.cgroup_parent()]);
    assert!(machine.shell("iptables -S FORWARD").succeeded().contains("-P FORWARD DROP"));
    machine.deploy();
    machine.wait_until_all_is_well();

    // The other host stands in for a container on Docker's bridge, with a port that is not published.
    let fetch = || {
        let script = "timeout 2 wget -qO- http://172.17.0.9/";
        machine.world.warren(&["container", "exec", "shop/web-1", "--", "sh", "-c", script]).stdout
    };
    let _ = machine.shell("ip link add inner up master docker0 type veth peer name outer").succeeded();
    let _ = machine.shell(&format!("ip link set outer netns {}", machine.outside.name())).succeeded();
    let mut join = machine.outside.command("sh");
    let _ = World::run(join.args(["-ec", "ip address add 172.17.0.9/16 dev outer; ip link set outer up"])).succeeded();
    until("the node reaches it", || {
        (machine.shell("busybox wget -qO- http://172.17.0.9/").stdout == "outside").then_some(())
    });
    assert_eq!(fetch(), "");
    let _ = machine.shell("iptables -I DOCKER -d 172.17.0.9 -p tcp --dport 80 -j ACCEPT").succeeded();
    until("it is reached once Docker allows that", || (fetch() == "outside").then_some(()));

    // The proof's own packets come in on another link.
    let _ = machine.shell("iptables -A INPUT -i wire -j DROP").succeeded();
    let cure = machine.advice_after("clients cannot reach 80/tcp, 8080/tcp through chain INPUT of table ip filter");
    let _ = machine.shell(cure.trim_end_matches(" && netfilter-persistent save")).succeeded();
    machine.wait_until_all_is_well();

    machine.start_agent(&["--no-firewall-rules"]);
    machine.advice_after("containers cannot reach each other through chain FORWARD of table ip filter");
    assert!(!machine.serves(8080));
}

#[test]
fn firewalld_lets_containers_pass_after_each_reload() {
    let mut machine = Machine::new("firewalld");
    let _bus = machine.daemon("dbus-daemon --session --nofork --address=unix:path=/run/dbus/system_bus_socket");
    until("D-Bus listens", || machine.world.path("firewall/run/dbus/system_bus_socket").exists().then_some(()));
    let _firewalld = machine.daemon("firewalld --nofork --nopid --log-target console");
    until("firewalld runs", || (machine.shell("firewall-cmd --state").code == 0).then_some(()));
    machine.deploy();
    machine.wait_for_containers_traffic();

    let command = machine.advice_after("clients cannot reach 80/tcp through firewalld");
    let _ = machine.shell(&command).succeeded();
    machine.wait_until_all_is_well();
    machine.reset();
    assert_eq!(machine.shell("firewall-cmd --zone=trusted --list-interfaces").succeeded().trim(), "");
}

#[test]
fn chains_of_nftables_are_named_with_the_rules_that_they_lack() {
    let mut machine = Machine::new("nftables");
    let chain = |hook| {
        format!(
            "chain {hook} {{ type filter hook {hook} priority 0; policy drop; iif lo accept; ct state established accept; }};"
        )
    };
    let _ = machine.shell(&format!("nft 'table inet mine {{ {} {} }}'", chain("input"), chain("forward"))).succeeded();
    machine.deploy();
    for (what, chain) in [
        ("each other", "forward"),
        ("the DNS resolver", "input"),
        ("80/tcp and 1 more", "input"),
        ("8080/tcp", "forward"),
    ] {
        let rules = machine.advice_after(&format!("cannot reach {what} through chain {chain} of table inet mine"));
        let _ = machine.shell(&format!("nft 'table inet mine {{ chain {chain} {{ {rules}; }}; }}'")).succeeded();
    }
    machine.wait_until_all_is_well();
}
