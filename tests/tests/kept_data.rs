//! What a node has stored outlives the cluster's memory of it.

use std::fs;

use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, World,
    cluster::{self, Manager},
    image_name, until,
};

/// One manager, and a node that has joined it with a token.
struct SmallCluster {
    manager: Manager,
    world: World,
}

impl SmallCluster {
    fn new(name: &str) -> Self {
        let mut world = World::with_containerd(name);
        let mut managers = [Manager::new(&world, "m1")];
        let token = cluster::found(&mut managers);
        let [manager] = managers;
        world.use_manager(manager.socket());
        world.join(&token, &manager.address());
        world.start_agent(&[]);
        until("it connects", || manager.warren_line("node ls").stdout.contains("node-1").then_some(()));
        Self { manager, world }
    }

    fn run(&self, line: &str) -> String {
        self.manager.warren_line(line).succeeded()
    }

    fn back_up(&self) {
        self.run(&format!("cluster backup {}", self.world.path("backup").display()));
    }

    fn restore(&mut self) {
        self.manager.kill();
        fs::remove_dir_all(self.manager.directory.join("manager")).expect("it is there");
        let file = self.world.path("backup").display().to_string();
        let _ = self.manager.cluster(&["restore", &file, "--advertise-addr", &self.manager.address()]).succeeded();
        self.manager.start();
        until("it leads", || self.manager.info().filter(|info| info["leaderId"] == info["managerId"]));
    }

    fn join_again(&self) {
        self.world.join(self.run("cluster token create --role worker").trim(), &self.manager.address());
    }

    /// Creates a service that counts its starts in the volume of the same name.
    fn create_counter(&self, name: &str) {
        let script = format!("echo >> /data/starts; {EXIT_ON_SIGTERM}");
        let _ = self.manager.try_create(name, &["--mount", &format!("{name}:/data")], &script).succeeded();
    }

    fn until_started(&self, name: &str, times: usize) {
        let starts = self.world.volume_directory(name).join("starts");
        until(&format!("start {times} of {name}"), || (fs::read(&starts).ok()?.len() == times).then_some(()));
    }

    fn until_why(&self, service: &str, words: &str) {
        until(words, || self.manager.warren(&["why", service]).stdout.contains(words).then_some(()));
    }
}

#[test]
fn after_a_restore_no_service_starts_without_the_data_that_a_node_has() {
    let mut cluster = SmallCluster::new("restored-volumes");
    let names = ["unused", "unknown"];
    cluster.run("volume create unused");
    cluster.back_up();
    cluster.run("volume create unknown");
    for name in names {
        cluster.create_counter(name);
        cluster.until_started(name, 1);
    }

    cluster.world.agent.take().expect("it runs").kill();
    cluster.restore();
    cluster.run("volume create unknown");
    for name in names {
        cluster.create_counter(name);
        cluster.until_why(name, "has not connected since the cluster was restored");
    }
    cluster.world.start_agent(&[]);
    for name in names {
        let command = format!("volume adopt {name}");
        cluster.until_why(name, &command);
        assert!(cluster.manager.warren_line("volume ls").stderr.contains(&command));
        cluster.run(&command);
        cluster.until_started(name, 2);
    }
    assert_eq!(cluster.manager.warren_line("volume ls").stderr, "");
}

#[test]
fn a_machine_that_joins_again_gets_its_volumes_back() {
    let mut cluster = SmallCluster::new("rejoined-volumes");
    cluster.run("volume create db");
    cluster.create_counter("db");
    cluster.until_started("db", 1);

    cluster.world.agent.take().expect("it runs").kill();
    let removed = cluster.manager.warren_line("node rm node-1 --force");
    assert!(removed.stderr.contains("the data of volume db stays on that machine"), "{removed:?}");
    cluster.until_why("db", "the node of volume db was removed");

    fs::remove_dir_all(cluster.world.path("agent/identity")).expect("it is there");
    cluster.join_again();
    cluster.world.start_agent(&[]);
    cluster.until_why("db", "warren volume adopt db");
    cluster.run("volume adopt db");
    cluster.until_started("db", 2);
}

#[test]
fn a_restore_repeats_no_job_and_starts_no_second_writer() {
    let mut cluster = SmallCluster::new("restored-writers");
    cluster.run("volume create db");
    cluster.create_counter("db");
    cluster.until_started("db", 1);
    let data = cluster.world.volume_directory("db");
    let migration = "echo ran >> /data/runs; until [ -e /data/migrated ]; do sleep 0.2; done";
    let job = ["job", "run", "--name", "migrate", "--detach", "--mount", "db:/data", image_name()];
    let _ = cluster.manager.warren(&[&job[..], &["--", "sh", "-c", migration]].concat()).succeeded();
    until("it runs", || data.join("runs").exists().then_some(()));
    cluster.back_up();

    fs::write(data.join("migrated"), "").expect("writable");
    cluster.run("service rm db --wait");
    let slow = "trap 'until [ -e /data/may-end ]; do sleep 0.2; done; exit' TERM; sleep 86400 & wait";
    cluster.manager.create("pg", 1, &["--mount", "db:/data", "--stop-timeout", "5m"], slow);
    until("the node has forgotten the others", || {
        let cached = fs::read_dir(cluster.world.path("agent/containers")).expect("readable").flatten();
        (cached.filter(|file| file.path().extension().is_some_and(|is| is == "json")).count() == 1).then_some(())
    });

    cluster.restore();
    until("the run has ended", || cluster.run("job inspect migrate").contains("its result is lost").then_some(()));
    until("the node holds it back", || {
        assert_eq!(fs::read(data.join("starts")).expect("readable").len(), 1, "both run");
        cluster.world.agent.as_ref()?.log().contains("waits for an earlier container to end").then_some(())
    });
    fs::write(data.join("may-end"), "").expect("writable");
    cluster.until_started("db", 2);
    assert_eq!(fs::read_to_string(data.join("runs")).expect("readable"), "ran\n");
}
