//! The cluster, its registry and its service, and how a round is played on them.

use std::{collections::BTreeSet, fs, thread, time::Duration};

use serde_json::{Value, json};
use warren_tests::{
    Cli as _, Daemon, Disk, Hosts, Registry, RegistryOptions, Site, Webhook, World, cluster::leader, until,
};

use super::{
    clients::{HOST, ManagerAt, PUBLISHED_PORT, Users},
    database::Database,
    invariants::{History, RECOVERY, Told},
    plan::{Action, MACHINES, Round},
};

/// Number of requests in a row that must succeed for all to be well: ten by each route and machine.
const PROOF: usize = 90;

/// Exit code of `warren` without a leader. Managers that get too little processor time lose theirs at any moment.
const UNAVAILABLE: i32 = 4;
const ATTEMPTS: usize = 5;

const DROP_BY_DEFAULT: &str = "iptables-nft-restore <<END
*filter
:INPUT DROP
:FORWARD DROP
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p tcp -m multiport --dports 80,1024:65535 -j ACCEPT
-A INPUT -p udp --dport 51820 -j ACCEPT
COMMIT
END";
const CLOSE_PORTS: &str = "nft 'table inet closed { chain ports { type filter hook prerouting priority raw; \
    iif != lo fib daddr type local tcp dport { 80, 8080 } drop; }; }'";

pub(super) struct Stage {
    database: Option<Database>,
    registry: Registry,
    webhook: Webhook,
    /// The managers' disks.
    disks: Vec<Disk>,
    site: Site,
    /// The build that the tag names.
    pushed: u32,
    /// The newest build that has served, or whose deployment was acknowledged.
    deployed: u32,
    written: BTreeSet<String>,
}

impl Stage {
    pub(super) fn new() -> Self {
        let mut site = Site::new("soak", MACHINES, 0);
        let options = RegistryOptions { address: Some(Hosts::ROUTER), ..Default::default() };
        let registry = Registry::start(&site.world, "registry", options);
        site.manager_arguments = vec!["--registry-plain".to_owned(), registry.host.clone()];
        site.agent_arguments = site.manager_arguments.clone();
        for (at, machine) in site.machines.iter().enumerate() {
            eprintln!("{} has its logs in {}", Site::hostname(at), machine.directory.path().display());
        }
        let mut stage = Self {
            database: None,
            registry,
            webhook: Webhook::start(Hosts::ROUTER),
            disks: site.machines.iter().map(|machine| Disk::new(&machine.path("manager"), 256)).collect(),
            site: site.and_cluster(),
            pushed: 0,
            deployed: 1,
            written: BTreeSet::new(),
        };
        stage.push();
        let manifest = stage.site.world.path("web.json");
        let spec = json!({
            "image": format!("{}/web:latest", stage.registry.host),
            "replicas": MACHINES,
            "ports": [{"containerPort": 80, "hostPort": PUBLISHED_PORT}],
            "updateConfig": {"monitor": "1s"},
        });
        let service =
            json!({"apiVersion": "warren.io/v1", "kind": "Service", "metadata": {"name": "web"}, "spec": spec});
        fs::write(&manifest, service.to_string()).expect("writable");
        stage.run(0, &format!("apply -f {} --wait", manifest.display())).expect("a service");
        stage.run(0, &format!("ingress create web --host {HOST} --service web --port 80")).expect("an ingress");
        stage.run(0, &format!("notifier create team --url {}/hook", stage.webhook.url)).expect("a notifier");
        stage.recover(&Users::start(&stage.site, 0, None)).expect("all is well at first");
        stage
    }

    /// Adds a database, which each round renames or rolls back.
    pub(super) fn with_database(mut self, seed: u64) -> Self {
        self.database = Some(Database::deploy(&self.site, &self.registry, seed));
        self
    }

    pub(super) fn play(&mut self, round: Round) -> History {
        let (build, witness) = (self.deployed, round.witness());
        let agentless = (round.action == Action::Kill(Daemon::Agent)).then_some(round.machine);
        let users = Users::start(&self.site, witness, agentless);
        eprintln!("    {} leads", Site::hostname(leader(&self.site.managers)));
        if round.deploys {
            self.push();
        }
        until("a write precedes the fault", || users.seen().written.first().map(drop));
        let mut results = vec![self.strike(round)];
        let struck = users.now();
        users.follow(&self.site);
        let manager = self.site.machines[witness].manager_address();
        let deployment =
            round.deploys.then(|| thread::spawn(move || ManagerAt(&manager).warren(&["service", "restart", "web"])));
        let change = self.database.as_mut().map(|database| {
            database.follow(&self.site);
            let (what, mut command) = database.next_change(&self.site, witness);
            thread::spawn(move || (what, World::run(&mut command)))
        });
        thread::sleep(round.duration);
        let slowdown_of_fault = slowdown();
        results.push(self.heal(round));
        let healed = users.now();
        match deployment.map(|command| command.join().expect("it does not panic")) {
            Some(output) if output.code == 0 => self.deployed = self.pushed,
            Some(output) if round.action == Action::Update && output.code != UNAVAILABLE => {
                results.push(Err(output.stderr))
            }
            // A fault may fail the command, with or without an effect.
            Some(output) => eprintln!("    {}", output.stderr.trim()),
            None => {}
        }
        if let Some((what, output)) = change.map(|command| command.join().expect("it does not panic")) {
            eprintln!("    {what} of the database: {}", if output.code == 0 { "ok" } else { output.stderr.trim() });
        }
        let recovered = self.recover(&users);
        let slowdown = slowdown().max(slowdown_of_fault);
        if recovered.is_ok() {
            results.push(self.spread());
            results.extend(self.database.as_ref().map(Database::check));
        }
        let told = self.told(&users);
        let seen = users.stop();
        self.deployed = seen.builds().fold(self.deployed, u32::max);
        self.written.extend(seen.written.iter().cloned());
        let lost = self.take_lost_writes(witness);
        let errors = results.into_iter().filter_map(Result::err).chain(lost.clone().err()).collect();
        History { seen, told, struck, healed, recovered, build, lost: lost.unwrap_or_default(), errors, slowdown }
    }

    /// Returns the problems that the webhook has known of during a round.
    fn told(&self, users: &Users) -> Vec<Told> {
        let mut told = Vec::<(Value, Told)>::new();
        for (arrived, news) in self.webhook.notifications("/hook") {
            let at = users.now().saturating_sub(arrived.elapsed());
            if news["event"] == "problem.began" {
                told.push((news["problem"].clone(), Told { at, message: news["message"].to_string() }));
            } else if at.is_zero() {
                told.retain(|(problem, _)| *problem != news["problem"]);
            }
        }
        told.into_iter().map(|(_, told)| told).collect()
    }

    fn shell(&self, machine: usize, script: &str) {
        let script = format!("PATH=$PATH:/usr/sbin; {script}");
        let _ = self.site.inside(machine, || warren_tests::run("sh", &["-ec", &script])).succeeded();
    }

    /// Makes the checks that follow the last round.
    pub(super) fn finish(&self) -> Result<(), String> {
        self.database.as_ref().map_or(Ok(()), |database| database.check_after_restart(&self.site))
    }

    /// Restarts all machines, so that further rounds are not blamed for one from which the cluster did not recover.
    pub(super) fn reboot(&mut self) {
        (0..MACHINES).for_each(|at| self.site.power_off(at));
        (0..MACHINES).for_each(|at| self.site.power_on(at));
        self.push();
        until("a build is deployed", || self.run(0, "service restart web").ok());
        self.deployed = self.pushed;
        self.recover(&Users::start(&self.site, 0, None))
            .and_then(|_| self.spread())
            .expect("all is well after a reboot");
    }

    fn strike(&mut self, Round { action, machine, .. }: Round) -> Result<(), String> {
        match action {
            Action::Kill(daemon) => self.site.kill(machine, daemon),
            Action::CutLink => self.site.hosts.cut_off(machine),
            Action::PowerOff => self.site.power_off(machine),
            Action::Renumber => self.site.renumber(machine),
            Action::StallRegistry => self.registry.pause(),
            Action::Update => {}
            Action::DropByDefault => self.shell(machine, DROP_BY_DEFAULT),
            Action::ClosePorts => self.shell(machine, CLOSE_PORTS),
            Action::SlowLink => self.site.hosts.limit(machine, Some("2mbit")),
            Action::FillDisk => self.disks[machine].fill(),
            Action::Scale(replicas) => self.run(machine, &format!("service scale web {replicas}"))?,
            Action::Drain => self.run(machine, &format!("node drain {} --wait", Site::hostname(machine)))?,
        }
        Ok(())
    }

    fn heal(&mut self, Round { action, machine, .. }: Round) -> Result<(), String> {
        match action {
            Action::Kill(daemon) => self.site.start(machine, daemon),
            Action::CutLink => self.site.hosts.heal(),
            Action::PowerOff => self.site.power_on(machine),
            Action::StallRegistry => self.registry.resume(),
            Action::Drain => self.run(machine, &format!("node uncordon {}", Site::hostname(machine)))?,
            Action::DropByDefault => self.shell(machine, "nft delete table ip filter"),
            Action::ClosePorts => self.shell(machine, "nft delete table inet closed"),
            Action::SlowLink => self.site.hosts.limit(machine, None),
            Action::FillDisk => self.disks[machine].free(),
            Action::Renumber | Action::Update | Action::Scale(_) => {}
        }
        Ok(())
    }

    /// Waits until all is well, and returns since when. Waits beyond the limit, to tell late from never.
    fn recover(&self, users: &Users) -> Result<Duration, String> {
        let (healed, mut is_explained) = (users.now(), false);
        loop {
            match self.check(users) {
                Err(why) if users.now() < healed + RECOVERY.mul_f64(slowdown() + 1.0) => {
                    if !is_explained && users.now() > healed + RECOVERY {
                        eprintln!("    not well yet: {why}");
                        is_explained = true;
                    }
                    thread::sleep(Duration::from_millis(500));
                }
                verdict => return verdict,
            }
        }
    }

    /// Checks that every manager calls the cluster healthy, and that from then on the newest build answers all requests.
    fn check(&self, users: &Users) -> Result<Duration, String> {
        (0..MACHINES).try_for_each(|at| self.run(at, "cluster health"))?;
        let first = users.seen().requests.len();
        let requests = until("requests end", || {
            let requests = users.seen().requests.get(first..first + PROOF)?.to_vec();
            requests.iter().all(|request| request.result.is_some()).then_some(requests)
        });
        let newest = users.seen().builds().fold(self.deployed, u32::max);
        match requests.iter().find(|request| request.result != Some(Ok(newest))) {
            Some(request) => Err(format!("the cluster is healthy, but build {newest} did not answer {request:?}")),
            None => Ok(requests[0].began),
        }
    }

    /// Spreads the service, so that the next machine that is lost does not have all of its containers.
    fn spread(&self) -> Result<(), String> {
        self.run(0, "service wait web --timeout 120")?;
        self.run(0, "service rebalance web --wait")
    }

    /// Returns the acknowledged writes that a manager does not list, each only once.
    fn take_lost_writes(&mut self, asked: usize) -> Result<Vec<String>, String> {
        let listed = self.output(asked, "secret ls")?;
        let names: BTreeSet<_> = listed.split_whitespace().collect();
        Ok(self.written.extract_if(.., |name| !names.contains(name.as_str())).collect())
    }

    /// Pushes the next build under the same tag.
    fn push(&mut self) {
        self.pushed += 1;
        let script =
            format!("echo build {} > /tmp/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /tmp & wait", self.pushed);
        let archive = self.site.machines[0].path("demo.tar");
        self.registry.push(&archive, "web", "latest", |image| image["config"]["Cmd"] = json!(["sh", "-c", script]));
    }

    fn run(&self, machine: usize, command: &str) -> Result<(), String> {
        self.output(machine, command).map(drop)
    }

    fn output(&self, machine: usize, command: &str) -> Result<String, String> {
        let attempt = || self.site.managers[machine].warren(&command.split(' ').collect::<Vec<_>>());
        let output = (1..ATTEMPTS).map(|_| attempt()).find(|output| output.code != UNAVAILABLE).unwrap_or_else(attempt);
        match output.code {
            0 => Ok(output.stdout),
            _ => Err(format!(
                "`warren {command}` failed on {}: {}{}",
                Site::hostname(machine),
                output.stdout,
                output.stderr
            )),
        }
    }
}

/// Estimates how many times longer work takes than with idle processors: the load of the last minute for each of them.
fn slowdown() -> f64 {
    let loads = fs::read_to_string("/proc/loadavg").expect("readable");
    let load: f64 = loads.split(' ').next().and_then(|load| load.parse().ok()).expect("a number");
    (load / thread::available_parallelism().map_or(1, usize::from) as f64).max(1.0)
}
