//! `cluster init --ssh` and `node add`, on machines that have only systemd, OpenSSH's server and sudo.

use std::{
    fs,
    net::SocketAddr,
    process::Command,
    rc::Rc,
    time::{Duration, Instant},
};

use serde_json::Value;
use warren_tests::{
    Cli, GitServer, Hosts, Process, Requests, SshClient, Target, Terminal, Webhook, World, find, image_name, run, until,
};

use super::{Machine, SYSTEMD_NAMESPACES, TARGET};
use crate::compose::error;

/// `ada` needs no password for sudo; `bob` does, and has a shell that greets him.
const SERVER: &str = r#"
    rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
    useradd --system sshd || :; mkdir -p /run/sshd /etc/sudoers.d; ssh-keygen -A
    for user in ada bob; do useradd --create-home --shell /bin/bash $user; echo "$user:it's secret" | chpasswd; done
    printf 'ada ALL=NOPASSWD: ALL\nbob ALL=ALL\n' >/etc/sudoers.d/test; chmod 440 /etc/sudoers /etc/sudoers.d/test
    echo 'printf Welcome' >/home/bob/.bashrc
    echo "127.0.0.1 localhost $(hostname)" >/etc/hosts
    systemd-run --unit sshd /usr/sbin/sshd -D -f /dev/null -o AuthorizedKeysFile=/etc/ssh/keys"#;

const COMPOSE: &str = r#"
services:
  web:
    image: $IMAGE
    command: sh /start.sh
    init: true
    scale: 3
    ports: ["8080:8000"]
    volumes: ["./start.sh:/start.sh:ro"]
"#;

/// A computer with `ssh` and `warren`, and the machines that it reaches.
struct Laptop {
    ssh: SshClient,
    machines: Vec<Machine>,
    _hosts: Hosts,
    world: Rc<World>,
}

impl Laptop {
    fn with_machines(name: &str, count: usize) -> Self {
        let world = Rc::new(World::empty(name));
        let hosts = Hosts::new(&world, count);
        hosts.add_router();
        let ssh = SshClient::new(&world);

        let boot = |at: usize| {
            hosts.configure(at, &Hosts::address(at));
            let (name, script) = (format!("node-{}", at + 1), include_str!("../platforms_systemd.sh"));
            Machine::start(&world, &name, Some(hosts.name(at)), SYSTEMD_NAMESPACES, script)
        };
        let machines: Vec<_> = (0..count).map(boot).collect();
        for machine in &machines {
            machine.retry("systemctl is-active multi-user.target");
            machine.run(&format!("echo '{}' >/etc/ssh/keys; {SERVER}", ssh.public_key()));
            machine.retry("ss --listening --tcp --numeric | grep :22");
        }
        Self { ssh, machines, _hosts: hosts, world }
    }

    fn command(&self, line: &str) -> Command {
        let mut warren = self.warren_command();
        warren.args(line.split(' '));
        warren
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.warren_line(&format!("{line} --format json")).succeeded()).expect("JSON")
    }
}

impl Cli for Laptop {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        self.ssh.warren()
    }
}

fn start_script(page: &str) -> String {
    format!("mkdir /tmp/www; echo {page} >/tmp/www/index.html; exec httpd -f -p 8000 -h /tmp/www")
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn three_commands_make_a_cluster_that_deploys_each_push() {
    let laptop = Laptop::with_machines("ssh", 3);
    let (world, dist) = (&laptop.world, format!("{TARGET}/dist"));
    let mut httpd = Command::new(find("busybox"));
    let _downloads = Process::start("httpd", httpd.args(["httpd", "-f", "-h", &dist]), world.directory.path());

    let began = Instant::now();
    let created = laptop.warren_line(&format!("cluster init --ssh root@198.51.100.1 --package {dist}")).succeeded();
    assert!(created.starts_with("the cluster is ready on node-1"), "{created}");
    let _ = laptop.warren_line(&format!("image push {}", world.path("demo.tar").display())).succeeded();
    laptop.create("first", 1, &["--init", "--publish", "8081:8000"], &start_script("first"));
    until("it serves", || (run("curl", &["-s", "198.51.100.1:8081"]).stdout == "first\n").then_some(()));
    eprintln!("from a bare machine to its first request: {:?}", began.elapsed());

    let added = laptop.warren_line("node add ada@198.51.100.2:22 --role manager --package http://127.0.0.1/");
    assert!(added.succeeded().starts_with("manager node-2 is ready"));
    let package = super::package();
    let mut terminal =
        Terminal::start(&mut laptop.command(&format!("node add bob@198.51.100.3 --package {package}")), 24, 200);
    terminal.until("password for sudo on bob@198.51.100.3: ");
    terminal.type_in("it's secret\r");
    assert!(!terminal.until("worker node-3 is ready").contains("secret"));
    assert!(terminal.ended().success());
    assert_eq!(laptop.json("cluster info")["managers"].as_array().map(Vec::len), Some(2));
    assert_eq!(laptop.json("operator whoami")["name"], "ada");
    // sudo logs each command line.
    let logs = laptop.machines.iter().map(|machine| machine.run("journalctl"));
    let commands: String = logs.chain([laptop.ssh.arguments()]).collect();
    assert!(commands.contains("COMMAND=") && !commands.contains("WRN-") && !commands.contains("it's secret"));

    let webhook = Webhook::start(Hosts::ROUTER);
    let _ = laptop.warren_line(&format!("notifier create team --url {}/team", webhook.url)).succeeded();
    let git = GitServer::start(world, Hosts::ROUTER);
    git.push("Open the shop", &[("compose.yaml", COMPOSE), ("start.sh", &start_script("1"))]);
    let login = laptop.warren_line("operator create shop --role deployer --stack shop").succeeded();
    laptop.machines[2].run(&format!(
        "useradd --create-home shop; su - shop -c '{login}'
         cd /home/shop; echo {} >token; echo '{}' >ca.pem
         printf 'FOLLOW={} --token-file /home/shop/token --every 1s\nGIT_SSL_CAINFO=/home/shop/ca.pem\nIMAGE={}\n' >/etc/warren/follow/shop.env
         systemctl enable --now warren-follow@shop",
        git.token,
        fs::read_to_string(git.ca()).expect("a certificate"),
        git.https_url,
        image_name(),
    ));
    let wait_for_all = |page: &str| {
        until(&format!("the site says {page}"), || {
            (run("curl", &["-s", "198.51.100.2:8080"]).stdout.trim() == page).then_some(())
        });
        let _ = laptop.warren_line("service wait shop/web --timeout 180").succeeded();
    };
    wait_for_all("1");
    let site = Target::Address(SocketAddr::from(([198, 51, 100, 2], 8080)));
    let visitors = Requests::start(&site, false, 2, Duration::from_millis(20));

    git.push("Say 2", &[("start.sh", &start_script("2"))]);
    wait_for_all("2");
    let broken = git.push("Mistype the server", &[("start.sh", &start_script("3").replace("httpd", "htpd"))]);
    let told = |event: &str| {
        let mut messages = webhook.notifications("/team").into_iter().map(|(_, notification)| notification);
        messages.any(|it| it["event"] == event && it["message"].as_str().is_some_and(|text| text.contains(&broken)))
    };
    until("the team is told of the rollback", || told("problem.began").then_some(()));
    git.push("Spell it right", &[("start.sh", &start_script("4"))]);
    wait_for_all("4");
    until("the team is told of the fix", || told("problem.ended").then_some(()));

    let outcome = visitors.stop();
    assert!(outcome.failed.is_empty(), "{outcome:?}");
    assert_eq!(Vec::from_iter(outcome.answers.keys().map(|page| page.trim())), ["1", "2", "4"]);
    laptop.machines[2].run("dpkg --purge warren");
    assert_eq!(laptop.machines[2].run("pgrep --full 'compose [f]ollow' || :; find /etc/systemd -name 'warren*'"), "");
}

#[test]
#[ignore = "run by `cargo xtask platforms`"]
fn a_machine_is_checked_first_and_a_command_that_failed_can_be_repeated() {
    let laptop = Laptop::with_machines("ssh-faults", 2);
    let [first, second] = &laptop.machines[..] else { unreachable!() };
    let init = format!("cluster init --ssh ada@198.51.100.1 --package {TARGET}/dist");
    let add = format!("node add root@198.51.100.2 --package {TARGET}/dist");
    let drop_port = |machine: &Machine, port: &str| {
        let chain = format!("chain input {{ type filter hook input priority 0; iifname wire {port}; }}");
        machine.run(&format!("nft 'table inet closed {{ {chain}; }}'"));
    };

    // As cloud-init writes root's keys.
    let greeting = r#"command="echo Please login as the user ubuntu; exit 142""#;
    first.run(&format!("cp /etc/ssh/keys /keys; sed -i 's/^/{greeting} /' /etc/ssh/keys"));
    assert!(error(laptop.warren_line(&init), 1).contains("says: Please login as the user ubuntu"));
    first.run("cp /keys /etc/ssh/keys");

    first.run("systemd-run --unit other busybox httpd -f -p 7443; ip route add 10.128.0.0/20 dev wire");
    first.retry("ss --listening --tcp --numeric | grep :7443");
    let damaged = laptop.world.path("damaged");
    let copy = format!("cp -r {TARGET}/dist {0}; truncate --size -1 {0}/*.deb", damaged.display());
    let _ = run("sh", &["-ec", &copy]).succeeded();
    let refused = error(laptop.warren_line(&format!("{init} --package {}", damaged.display())), 1);
    for fault in ["port 7443/tcp is in use", "10.128.0.0/20 on wire lies in", "does not have the checksum"] {
        assert!(refused.contains(fault), "{refused}");
    }
    first.run("test ! -e /usr/bin/warren; systemctl stop other; ip route del 10.128.0.0/20");

    // Once while the package is installed, and once before the login.
    let interrupted = Process::start("init", &mut laptop.command(&init), laptop.world.directory.path());
    first.retry("pgrep 'apt-get|dpkg'");
    first.run("pkill --full '[s]shd: ada'");
    assert!(!interrupted.wait().success());
    drop_port(first, "tcp dport 7443 reject");
    assert!(error(laptop.warren_line(&init), 1).contains("open port 7443/tcp"));
    first.run("nft delete table inet closed");
    let _ = laptop.warren_line(&init).succeeded();
    let cluster = laptop.json("cluster info")["clusterId"].clone();
    let _ = laptop.warren_line(&init).succeeded();
    assert_eq!(laptop.json("cluster info")["clusterId"], cluster);
    assert_eq!(laptop.json("operator ls").as_array().map(Vec::len), Some(1));

    let stranger = format!("--identity {}", laptop.world.path("stranger").display());
    assert!(error(laptop.warren_line(&format!("{init} {stranger}")), 5).contains("belongs to cluster"));

    drop_port(second, "udp dport 51820 drop");
    let unreached = error(laptop.warren_line(&format!("{add} --timeout 20s")), 1);
    assert!(unreached.contains("51820/udp does not pass"), "{unreached}");
    second.run("nft delete table inet closed");
    assert!(laptop.warren_line(&add).succeeded().starts_with("worker node-2 is ready"));
    drop_port(second, "tcp dport 7443 drop");
    let unreached = error(laptop.warren_line(&format!("{add} --role manager --timeout 5s")), 1);
    assert!(unreached.contains("no leader"), "{unreached}");
    second.run("nft delete table inet closed");
    assert!(laptop.warren_line(&format!("{add} --role manager")).succeeded().starts_with("manager node-2 is ready"));
    assert_eq!(laptop.json("node ls").as_array().map(Vec::len), Some(2));

    let _ = laptop.warren_line("cluster rm 2").succeeded();
    assert!(error(laptop.warren_line(&format!("{add} --role manager")), 1).contains("its manager was removed"));
}
