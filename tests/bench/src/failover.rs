//! Benchmark of the time from `kill -9` of the leader to the next acknowledged write: Warren
//! against Docker Swarm, each with three managers on the same simulated machines. The client is
//! the command-line tool, one process per attempt, at a surviving manager. For Warren, it also
//! measures the longest gap between acknowledgements to four clients that write continuously.

use std::{
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use warren_tests::{
    Cli as _, Hosts, Load, Output, Process, World,
    cluster::{self, Manager, leader},
    find, run, until, until_within,
};

use crate::{
    measuring::{median, ms},
    peers,
    report::{Report, Table, millis},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "failover",
    measure,
    programs: &["containerd", "dockerd"],
    keys: &["failover", "lost-machine"],
    headline: Some("from `kill -9` of the leader to the next write, median"),
};

const ROUNDS: usize = 21;
/// For what takes several times as long.
const FEW_ROUNDS: usize = 5;
const MAX_WAIT: Duration = Duration::from_secs(60);

/// What is lost of the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// Its machine refuses connections.
    Process,
    /// Nothing answers.
    Machine,
}

fn measure() -> Report {
    let [outages, watching] = peers::measure();
    let (writes, gaps): (Vec<f64>, Vec<f64>) = warren(Loss::Process, ROUNDS).into_iter().unzip();
    let after_silence = warren(Loss::Machine, FEW_ROUNDS).into_iter().map(|(write, _)| write).collect();

    let mut table = Table::new("failover", "", &["rounds", "median", "longest"]);
    // Returns the median in seconds.
    let mut add_row = |label: &str, mut samples: Vec<f64>| {
        let middle = median(&mut samples);
        let longest = samples.iter().copied().fold(0.0, f64::max);
        table.row(label, [samples.len().to_string(), millis(middle), millis(longest)]);
        middle / 1e3
    };
    let swarm = add_row("`docker service create`", docker());
    let own = add_row("`warren service create`, default election timeout (`warren-manager --profile lan`)", writes);
    add_row("longest gap between acknowledged writes, while four clients write to Warren continuously", gaps);
    let silent = add_row("`warren service create`, if the leader's machine is disconnected too", after_silence);
    Report::new([table, outages, watching]).with_headline(
        format!("{own:.2} s ({silent:.1} s if its machine is lost)"),
        format!("Docker Swarm: {swarm:.1} s"),
    )
}

/// Returns for each round, in milliseconds, how long the command-line tool waits for a write at a surviving manager,
/// and the longest gap between acknowledgements to the clients that write continuously.
fn warren(loss: Loss, rounds: usize) -> Vec<(f64, f64)> {
    let world = World::empty("bench-failover");
    let hosts = Hosts::new(&world, 3);
    let manager = |at: usize| Manager::at(&world, &format!("m{at}"), &Hosts::address(at), Some(hosts.name(at)));
    let mut managers: Vec<_> = (0..3).map(manager).collect();
    let _ = cluster::found(&mut managers);
    let round = |round: usize| {
        let led = leader(&managers);
        let others: Vec<PathBuf> =
            managers.iter().enumerate().filter(|(at, _)| *at != led).map(|(_, manager)| manager.socket()).collect();
        let load = Load::start(4, &others);
        until_within(MAX_WAIT, "writes are acknowledged", || (load.count() > 20).then_some(()));
        if loss == Loss::Machine {
            hosts.unplug(led);
        }
        managers[led].kill();
        let killed = Instant::now();
        let other = &managers[(led + 1) % 3];
        let answered = (0..1000).any(|attempt| {
            let name = format!("asked-{round}-{attempt}");
            other.warren(&["service", "create", &name, "--image", "written", "--pull", "never", "--replicas", "0"]).code
                == 0
        });
        let waited = killed.elapsed();
        assert!(answered, "no write is acknowledged any more");
        if loss == Loss::Machine {
            hosts.heal();
        }
        let before = load.count();
        until_within(MAX_WAIT, "writes go on", || (load.count() > before + 20).then_some(()));
        let (_, longest) = load.stop();
        managers[led].start();
        cluster::wait_caught_up(&managers, led);
        (ms(waited), ms(longest))
    };
    (0..rounds).map(round).collect()
}

struct Docker {
    at: usize,
    socket: String,
    daemon: Option<Process>,
}

impl Docker {
    fn start(&mut self, world: &World, hosts: &Hosts) {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", hosts.name(self.at))).arg(find("dockerd"));
        command.args(["--host", &self.socket, "--log-level", "error", "--iptables=false", "--bridge=none"]);
        for (flag, directory) in [("--data-root", "docker"), ("--exec-root", "docker-run"), ("--pidfile", "docker.pid")]
        {
            let own = world.path(&format!("{directory}-{}", self.at));
            if flag == "--pidfile" {
                let _ = std::fs::remove_file(&own);
            }
            command.arg(flag).arg(own);
        }
        command.arg("--containerd").arg(world.containerd_socket());
        self.daemon = Some(Process::start(&format!("dockerd-{}", self.at), &mut command, world.directory.path()));
        until_within(MAX_WAIT, "dockerd answers", || (self.run(&["version"]).code == 0).then_some(()));
    }

    fn run(&self, arguments: &[&str]) -> Output {
        run("timeout", &[&["30", "docker", "--host", self.socket.as_str()], arguments].concat())
    }
}

fn docker() -> Vec<f64> {
    let world = World::empty("bench-swarm");
    let hosts = Hosts::new(&world, 3);
    let world = world.and_containerd();
    let daemon = |at: usize| Docker {
        at,
        socket: format!("unix://{}", world.path(&format!("d{at}.sock")).display()),
        daemon: None,
    };
    let mut daemons: Vec<_> = (0..3).map(daemon).collect();
    for daemon in &mut daemons {
        daemon.start(&world, &hosts);
    }
    let first = Hosts::address(0);
    let _ = daemons[0].run(&["swarm", "init", "--advertise-addr", &first]).succeeded();
    let token = daemons[0].run(&["swarm", "join-token", "--quiet", "manager"]).succeeded();
    for daemon in &daemons[1..] {
        let (own, address) = (Hosts::address(daemon.at), format!("{first}:2377"));
        let join = ["swarm", "join", "--token", token.trim(), "--advertise-addr", &own, &address];
        let _ = daemon.run(&join).succeeded();
    }
    let led = |daemons: &[Docker]| {
        until_within(MAX_WAIT, "all three are reachable", || {
            let asked = daemons.iter().find(|daemon| daemon.daemon.is_some())?;
            let status = asked.run(&["node", "ls", "--format", "{{.ManagerStatus}}"]);
            let whole = status.stdout.matches("Reachable").count() == 2 && status.stdout.contains("Leader");
            whole.then_some(())
        });
        until("one leads", || {
            daemons.iter().position(|daemon| {
                let own = daemon.run(&["node", "inspect", "self", "--format", "{{.ManagerStatus.Leader}}"]);
                own.stdout.trim() == "true"
            })
        })
    };
    let mut number = 0;
    let mut samples = Vec::new();
    for _ in 0..FEW_ROUNDS {
        let at = led(&daemons);
        let other = (at + 1) % 3;
        daemons[at].daemon.take().expect("it runs").kill();
        let killed = Instant::now();
        // Without pauses, as for Warren.
        loop {
            assert!(killed.elapsed() < MAX_WAIT, "no write is acknowledged any more");
            number += 1;
            let name = format!("w{number}");
            let create =
                ["service", "create", "--detach", "--no-resolve-image", "--replicas", "0", "--name", &name, "none"];
            if daemons[other].run(&create).code == 0 {
                break;
            }
        }
        samples.push(ms(killed.elapsed()));
        daemons[at].start(&world, &hosts);
    }
    for daemon in &mut daemons {
        if let Some(process) = daemon.daemon.take() {
            process.kill();
        }
    }
    samples
}
