//! A node that reaches no manager keeps running what it was last assigned, also after a reboot.

use std::{
    fs,
    net::SocketAddr,
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Process, Requests, Server, Target, World, find, free_port, image_name, run, until,
    until_within,
};

/// Longer than the node waits for managers before it restarts containers by itself.
const MAX_WAIT: Duration = Duration::from_secs(120);

fn is_answered(port: u16, with: &str) -> bool {
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], port)));
    let requests = Requests::start(&target, false, 1, Duration::from_millis(50));
    let ends = Instant::now() + Duration::from_secs(1);
    while requests.answered() + requests.failures() == 0 && Instant::now() < ends {
        std::thread::sleep(Duration::from_millis(5));
    }
    requests.last_answer() == with
}

/// Starts a server whose responses contain this version and the value of a secret, `sesame`.
fn serve_secret(world: &World, version: u32) -> Server {
    let key = world.path("key");
    fs::write(&key, "sesame").expect("writable");
    let _ = world.warren(&["secret", "create", "key", &key.display().to_string()]).succeeded();
    let more = "  secrets: [{source: key, env: SECRET}]\n";
    let server = Server { delay_ms: 100, version, more, ..Server::new(1) };
    let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
    server
}

/// Removes what a reboot removes: processes, mounts in memory, network links, firewall rules and BPF programs.
fn simulate_reboot(world: &mut World) {
    world.agent.take().expect("it runs").kill();
    for (_, pid) in world.tasks() {
        let _ = run("kill", &["-9", &pid.to_string()]);
    }
    until("no process is left", || world.tasks().is_empty().then_some(()));
    world.stop_containerd();
    let links = run("ip", &["-o", "link"]).succeeded();
    let names = links.lines().filter_map(|line| line.split(": ").nth(1)?.split('@').next());
    for link in names.filter(|name| name.starts_with("wrn")) {
        let _ = run("ip", &["link", "del", link]);
    }
    let _ = run("nft", &["flush", "ruleset"]);
    for kept in fs::read_dir(world.path("netns")).into_iter().flatten().flatten() {
        let _ = run("umount", &["-l", &kept.path().display().to_string()]);
        let _ = fs::remove_file(kept.path());
    }
    let _ = run("umount", &["-l", &world.path("secrets").display().to_string()]);
    let _ = fs::remove_dir_all(world.pins());
}

/// A software TPM. Its state is kept in a directory; keys loaded into it are lost when it exits, as on a reboot.
struct Tpm {
    _process: Process,
    port: u16,
}

impl Tpm {
    fn start(world: &World) -> Self {
        let directory = world.path("tpm");
        fs::create_dir_all(&directory).expect("writable");
        let (port, control) = (free_port(), free_port());
        let mut command = Command::new(find("swtpm"));
        command.args(["socket", "--tpm2", "--flags", "not-need-init,startup-clear"]);
        command.arg("--tpmstate").arg(format!("dir={}", directory.display()));
        command.args(["--server", &format!("type=tcp,port={port}"), "--ctrl", &format!("type=tcp,port={control}")]);
        let process = Process::start("tpm", &mut command, world.directory.path());
        until("the TPM listens", || {
            run("ss", &["-Hltn", &format!("sport = :{port}")]).stdout.contains("LISTEN").then_some(())
        });
        Self { _process: process, port }
    }

    /// Starts an agent that uses this TPM.
    fn start_agent(&self, world: &mut World) {
        let mut agent = world.agent_command();
        agent.env("SYSTEMD_TPM2_DEVICE", format!("swtpm:host=127.0.0.1,port={}", self.port));
        world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    }
}

#[test]
fn cached_secrets_can_be_bound_to_the_tpm() {
    let mut world = World::empty("tpm").and_containerd();
    world.start_manager();
    // Starts without a TPM, so the key is stored in a plain file, as by an earlier agent version without TPM support.
    world.start_agent(&[]);
    world.wait_ready();
    let server = serve_secret(&world, 1);
    assert!(has(&world, "secrets.key") && !has(&world, "secrets.key.tpm"));
    world.manager.take().expect("it runs").kill();
    for round in 0..2 {
        simulate_reboot(&mut world);
        let tpm = Tpm::start(&world);
        world.start_containerd();
        tpm.start_agent(&mut world);
        until_within(MAX_WAIT, "it runs after the restart", || {
            is_answered(server.port, "version=1 sesame").then_some(())
        });
        assert!(!has(&world, "secrets.key") && has(&world, "secrets.key.tpm"), "round {round}");
    }
    // Without the TPM, the secrets are lost until a manager sends them again.
    simulate_reboot(&mut world);
    world.start_containerd();
    world.start_agent(&[]);
    until("it says so", || {
        let log = world.agent.as_ref().expect("it runs").log();
        log.contains("the TPM does not decrypt the key of cached secrets").then_some(())
    });
    world.start_manager();
    until_within(MAX_WAIT, "the manager sends them", || is_answered(server.port, "version=1 sesame").then_some(()));
}

#[test]
fn a_node_that_caches_no_secrets_waits_for_a_manager() {
    let mut world = World::empty("no-cache").and_containerd();
    world.start_manager();
    world.start_agent(&["--no-secret-cache"]);
    world.wait_ready();
    let server = serve_secret(&world, 1);
    assert!(!has(&world, "secrets.key") && !has(&world, "secrets.key.tpm"));
    world.manager.take().expect("it runs").kill();
    simulate_reboot(&mut world);
    world.start_containerd();
    world.start_agent(&["--no-secret-cache"]);
    until_within(MAX_WAIT, "the container fails for want of its secret", || {
        let log = world.agent.as_ref().expect("it runs").log();
        log.contains("has not been delivered to this node").then_some(())
    });
    assert!(!is_answered(server.port, "version=1 sesame"));
    world.start_manager();
    until_within(MAX_WAIT, "the manager sends it", || is_answered(server.port, "version=1 sesame").then_some(()));
}

/// Whether a file exists in the agent's data directory.
fn has(world: &World, name: &str) -> bool {
    world.path("agent").join(name).exists()
}

#[test]
fn a_rebooted_node_restarts_its_containers_without_managers() {
    let mut world = World::with_warren("alone");
    let port = serve_secret(&world, 0).port;
    // A container that is never restarted does not run again after the reboot.
    let job = ["service", "create", "job", "--image", image_name(), "--restart", "never", "--", "sleep", "1000"];
    let _ = world.warren(&job).succeeded();
    let before = world.container_when("api", "it runs", |it| it["status"]["pid"].is_number());
    until("both run", || (world.tasks().len() == 2).then_some(()));
    // A container that was being stopped does not run again either.
    world.create("former", 1, &["--stop-timeout", "5m"], "trap '' TERM; while :; do sleep 0.05; done");
    let _ = world.warren(&["service", "rm", "former"]).succeeded();
    let is_marked = || {
        let files = fs::read_dir(world.path("agent/containers")).expect("readable").flatten();
        files.into_iter().any(|file| file.path().extension().is_some_and(|extension| extension == "removed"))
    };
    until("the agent knows that it is to be stopped", || is_marked().then_some(()));
    world.manager.take().expect("it runs").kill();

    // A container that crashes is restarted.
    let pid = before["status"]["pid"].as_u64().expect("a pid").to_string();
    let _ = run("kill", &["-9", &pid]).succeeded();
    until("nobody answers", || (!is_answered(port, "version=0 sesame")).then_some(()));
    until_within(MAX_WAIT, "it is started again", || is_answered(port, "version=0 sesame").then_some(()));

    simulate_reboot(&mut world);
    assert!(!is_answered(port, "version=0 sesame"));
    world.start_containerd();
    world.start_agent(&[]);
    until_within(MAX_WAIT, "it runs after the restart", || is_answered(port, "version=0 sesame").then_some(()));
    let name = run("dig", &["+short", "@169.254.1.1", "api.warren"]).stdout;
    assert_eq!(name.lines().count(), 1, "its name is answered: {name}");
    let value = "sesame";
    let found = Command::new("grep").args(["-rl", value]).arg(world.path("agent")).output().expect("grep");
    assert!(found.stdout.is_empty(), "a secret is on the disk: {}", String::from_utf8_lossy(&found.stdout));

    // The manager recognises the container and leaves it running.
    let tasks = world.tasks();
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    world.start_manager();
    let after = world.container_when("api", "the manager hears of it", |it| it["status"]["restarts"] == 2);
    assert_eq!(after["id"], before["id"]);
    let text = |service: &str| world.warren(&["service", "ps", service]).succeeded();
    until("the job has failed", || text("job").contains("failed").then_some(()));
    assert!(text("api").contains("restarted 2 times"), "{}", text("api"));
    let state = |container: &Value| container["status"]["state"].as_str().unwrap_or_default().to_owned();
    assert_eq!(state(&after), "CONTAINER_STATE_RUNNING");
    until("the restarts are counted", || {
        let count = world.manager_metrics().sum("warren_container_restarts_total", &["service=\"api\""]);
        (count >= 2.0).then_some(())
    });
    assert_eq!(world.tasks(), tasks, "nothing that is right is restarted");
}

#[test]
fn a_node_without_managers_routes_to_ready_containers() {
    let mut world = World::with_warren("alone-ready");
    let more = "  restartPolicy: {condition: any, delay: 1m}\n";
    let both = Server { delay_ms: 100, more, ..Server::new(2) };
    let _ = world.apply(&both.manifest(), &["--wait"]).succeeded();
    // This container is not ready yet when the manager is killed.
    let late = Server { name: "late", delay_ms: 8000, ..Server::new(1) };
    let _ = world.apply(&late.manifest(), &[]).succeeded();
    let _ = world.container_when("late", "it runs", |it| it["status"]["state"] == "CONTAINER_STATE_RUNNING");
    let crashes = world.container_when("api", "it runs", |it| it["status"]["pid"].is_number());
    until("it is an endpoint", || {
        let tables = fs::read_to_string(world.path("agent/network/tables.json")).unwrap_or_default();
        (tables.contains("\"late\"") && tables.matches("\"containerId\"").count() == 3).then_some(())
    });
    world.manager.take().expect("it runs").kill();
    let _ = run("kill", &["-9", &crashes["status"]["pid"].to_string()]).succeeded();
    until("one is left", || (world.tasks().len() == 2).then_some(()));
    // If the nftables rules still sent requests to the killed container too, 20 in a row would not be answered.
    until("the rules lead to one", || (0..20).all(|_| is_answered(both.port, "version=1")).then_some(()));
    let target = Target::Address(SocketAddr::from(([127, 0, 0, 1], both.port)));
    let requests = Requests::start(&target, false, 2, Duration::from_millis(5));
    until("the other one answers", || (requests.answered() >= 200).then_some(()));
    let outcome = requests.stop();
    assert!(outcome.failed.is_empty(), "{outcome:?}");
    until_within(MAX_WAIT, "the late one gets requests", || is_answered(late.port, "version=1").then_some(()));
}

#[test]
fn pending_restarts_happen_without_managers() {
    let world = World::with_warren("alone-waits");
    let _ = world.warren(&["volume", "create", "data", "--exclusive"]).succeeded();
    let options = ["--mount", "type=volume,source=data,target=/data", "--restart-delay", "12s"];
    world.create("db", 1, &options, EXIT_ON_SIGTERM);
    let before = world.container_when("db", "it runs", |it| it["status"]["pid"].is_number());
    let _ = run("kill", &["-9", &before["status"]["pid"].to_string()]).succeeded();
    let _ = world.container_when("db", "the manager knows of its end", |it| it["status"]["exitCode"] == 137);
    // Suspends the manager, which the agent notices later than an exit.
    let manager = world.manager.as_ref().expect("it runs");
    manager.signal(Signal::STOP);
    until_within(Duration::from_secs(60), "it is restarted", || (world.tasks().len() == 1).then_some(()));
    manager.signal(Signal::CONT);
    // The manager replaces it once, and the new container waits for the volume.
    let after = world.container_when("db", "it is replaced", |it| {
        it["id"] != before["id"] && it["status"]["state"] == "CONTAINER_STATE_RUNNING"
    });
    assert_eq!(after["slot"], before["slot"]);
    assert_eq!(world.tasks().len(), 1, "{:?}", world.tasks());
}
