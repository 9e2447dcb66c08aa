//! What a node has stored outlives the cluster's memory of it.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use warren_manager::{Vault, data::backup::read_stopped_manager};
use warren_pki::{Authority, Credentials, Request};
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Process, World,
    cluster::{self, Manager},
    image_name, run, until,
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

    /// Leaves the node with the certificate that it would have after 120 days without power.
    fn expire_certificate(&mut self) {
        const DAY: Duration = Duration::from_secs(86_400);
        self.manager.kill();
        let data = self.manager.directory.join("manager");
        let record = read_stopped_manager(&data).expect("readable").state().cluster().cloned().expect("a cluster");
        let sealed = record.authority.as_ref().expect("a CA");
        let key = Vault::open(&data).and_then(|vault| vault.open_authority(&record.id, &sealed.key)).expect("its key");
        let authority = Authority::from_pem(&sealed.certificate, &key).expect("a CA");

        let directory = self.world.path("agent/identity");
        let identity = Credentials::load(&directory).expect("readable").expect("it has joined").identity();
        let request = Request::new().expect("a request");
        let old = authority.sign(request.pem(), &identity, SystemTime::now() - 120 * DAY, 90 * DAY).expect("signed");
        Credentials::create(&directory, &request.key_pem(), &old, &sealed.certificate).expect("writable");
        self.manager.start();
        until("it answers", || self.manager.applied());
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
fn a_restored_container_does_not_start_on_a_volume_that_was_replaced_since() {
    let mut cluster = SmallCluster::new("replaced-volume");
    let deploy = || {
        cluster.run("volume create db");
        cluster.create_counter("db");
        cluster.until_started("db", 1);
    };
    deploy();
    cluster.back_up();
    let first = cluster.world.volume_directory("db");
    cluster.run("service rm db --wait");
    cluster.run("volume rm db");
    until("its data is deleted", || (!first.exists()).then_some(()));
    deploy();

    cluster.restore();
    cluster.until_why("db", "warren volume adopt db");
    until("no container holds it", || (cluster.manager.warren_line("volume adopt db").code == 0).then_some(()));
    cluster.until_started("db", 2);
    assert!(!first.exists());
}

#[test]
fn a_deleted_volume_that_a_restore_brings_back_is_not_deleted_again() {
    let mut cluster = SmallCluster::new("undeleted-volume");
    let delete = |cluster: &SmallCluster, name: &str| {
        let data = cluster.world.volume_directory(name);
        cluster.run(&format!("service rm {name} --wait"));
        cluster.run(&format!("volume rm {name}"));
        until("its data is deleted", || (!data.exists()).then_some(()));
    };
    for name in ["db", "other"] {
        cluster.run(&format!("volume create {name}"));
        cluster.create_counter(name);
        cluster.until_started(name, 1);
    }
    cluster.back_up();
    delete(&cluster, "db");

    cluster.restore();
    cluster.until_started("db", 1);
    cluster.run("service scale db 0 --wait");
    // This makes the node go through all that it takes for deleted.
    delete(&cluster, "other");
    cluster.run("service scale db 1");
    cluster.until_started("db", 2);
}

#[test]
fn after_a_restore_nodes_report_what_was_written_to_project_files() {
    let mut cluster = SmallCluster::new("restored-copies");
    cluster.back_up();
    let file = cluster.world.path("compose.yaml");
    let service = format!("image: {}, command: sh -c 'date >> /log; exec httpd -f', init: true", image_name());
    fs::write(&file, format!("name: shop\nservices: {{web: {{{service}, volumes: [./log:/log]}}}}")).expect("writable");
    fs::write(cluster.world.path("log"), "").expect("writable");
    let up = format!("compose -f {} up", file.display());
    let is_named = |cluster: &SmallCluster| {
        cluster.manager.warren_line("why shop/web").stderr.contains("its copy of ./log on node-1").then_some(())
    };
    cluster.run(&up);
    until("the write is known", || is_named(&cluster));

    cluster.restore();
    // No container can report it.
    cluster.run("node cordon node-1");
    cluster.run(&up);
    until("the write is known again", || is_named(&cluster));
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

#[test]
fn a_token_renews_an_expired_node_unless_it_was_removed() {
    let mut cluster = SmallCluster::new("expired-node");
    cluster.run("volume create db");
    cluster.create_counter("db");
    cluster.until_started("db", 1);

    cluster.world.agent.take().expect("it runs").kill();
    cluster.expire_certificate();
    cluster.world.start_agent(&[]);
    until("it says what to do", || {
        cluster.world.agent.as_ref()?.log().contains("the certificate expired").then_some(())
    });
    cluster.join_again();
    cluster.run("service restart db");
    cluster.until_started("db", 2);

    cluster.world.agent.take().expect("it runs").kill();
    cluster.expire_certificate();
    cluster.run("node rm node-1 --force");
    let token = cluster.run("cluster token create --role worker");
    let directory = cluster.world.directory.path().display();
    let join = format!("cluster join --token {} {} --data-dir {directory}", token.trim(), cluster.manager.address());
    let refused = cluster.manager.warren_line(&join);
    assert!(refused.code != 0 && refused.stderr.contains("or was removed from it"), "{refused:?}");
}

#[test]
fn a_data_directory_is_moved_only_without_containers() {
    let mut world = World::with_warren("moved-data");
    let _ = world.warren_line("volume create data").succeeded();
    world.create("db", 1, &["--mount", "data:/data"], &format!("echo start >>/data/log; {EXIT_ON_SIGTERM}"));
    let _ = world.agent.take().expect("it runs").terminate();
    let [old, new] = ["agent", "moved"].map(|name| world.path(name).display().to_string());
    let shell = |script: &str| run("sh", &["-ec", script, &old, &new]).succeeded();
    let is_refused = |arguments: &[&str]| {
        let mut agent = Process::start("refused", world.agent_command().args(arguments), world.directory.path());
        until("it exits", || (!agent.is_running()).then_some(()));
        assert!(agent.log().contains(&format!("db still runs with {}", arguments[0])), "{}", agent.log());
    };

    shell("cp -a $0 $1");
    is_refused(&["--data-dir", &new]);
    shell("mv $0 $0.old; mv $1 $0");
    is_refused(&["--data-dir", &old]);
    shell("rm -r $0; mv $0.old $0");
    is_refused(&["--containerd-namespace", "other"]);

    let mut reset = World::binary("warren-agent");
    let _ = World::run(reset.arg("reset").args(world.agent_command().get_args().skip(1))).succeeded();
    shell("cp -a $0 $1");
    world.start_agent(&["--data-dir", &new]);
    until("it goes on in the new one", || (shell("cat $1/volumes/data/*/log") == "start\nstart\n").then_some(()));
}
