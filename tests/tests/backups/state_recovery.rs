//! A cluster's state: backup and restore, recovery without a quorum, and damaged files.

use std::{fs, path::Path, process::Stdio, time::Duration};

use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, World,
    cluster::{self, Manager, leader, wait_all_vote},
    image_name, run, until, until_within,
};

pub(crate) fn create_without_waiting(manager: &Manager, name: &str, replicas: u32, options: &[&str]) {
    let replicas = replicas.to_string();
    let _ = manager.try_create(name, &[&["--replicas", &replicas], options].concat(), EXIT_ON_SIGTERM).succeeded();
}

pub(crate) fn names(manager: &Manager) -> Vec<String> {
    let listed = manager.warren(&["service", "ls", "--format", "json"]).succeeded();
    let listed: Vec<Value> = serde_json::from_str(&listed).expect("a list");
    listed.iter().map(|service| service["spec"]["name"].as_str().expect("a name").to_owned()).collect()
}

fn stacks(manager: &Manager) -> Vec<String> {
    let listed = manager.warren(&["stack", "ls", "--format", "json"]).succeeded();
    let listed: Vec<Value> = serde_json::from_str(&listed).expect("a list");
    listed.iter().map(|stack| stack["name"].as_str().expect("a name").to_owned()).collect()
}

/// Checks that all objects are in the stack `default`, and that applying their export changes none of them.
pub(crate) fn assert_all_in_default(manager: &Manager) {
    assert_eq!(stacks(manager), ["default"]);
    let exported = manager.warren(&["export"]).succeeded();
    assert_eq!(exported.matches("kind: Service").count(), names(manager).len());
    let applied = manager.apply(&exported, &[]).succeeded();
    assert_eq!(applied.matches("unchanged").count(), exported.matches("apiVersion:").count(), "{applied}");
}

/// Starts a cluster of one manager; also returns the worker token.
pub(crate) fn one(world: &World, name: &str) -> (Manager, String) {
    let mut managers = [Manager::new(world, name)];
    let worker_token = cluster::found(&mut managers);
    let [manager] = managers;
    (manager, worker_token)
}

#[test]
fn a_cluster_is_restored_from_its_backup() {
    let mut world = World::with_containerd("backup");
    let (mut manager, worker_token) = one(&world, "m1");
    world.join(&worker_token, &manager.address());
    world.start_agent(&[]);
    let secret = world.path("secret");
    fs::write(&secret, "what only containers read").expect("writable");
    let _ = manager.warren(&["secret", "create", "key", &secret.display().to_string()]).succeeded();
    manager.create("web", 2, &["--secret", "key"], EXIT_ON_SIGTERM);
    let before = manager.running("web");
    assert_eq!(before.len(), 2);
    let _ = manager.warren(&["operator", "create", "ada"]).succeeded();
    let file = world.path("backup");
    let made = manager.warren(&["cluster", "backup", &file.display().to_string()]).succeeded();
    assert!(made.contains("backed up: "), "{made}");
    use std::os::unix::fs::PermissionsExt as _;
    assert_eq!(fs::metadata(&file).expect("a file").permissions().mode() & 0o777, 0o600);
    // Changes after the backup are not in it.
    manager.create("late", 1, &[], EXIT_ON_SIGTERM);
    assert_eq!(world.tasks().len(), 3);
    let address = manager.address();
    manager.kill();
    fs::remove_dir_all(manager.directory.join("manager")).expect("there");

    // A backup with a changed or missing byte is rejected.
    let bytes = fs::read(&file).expect("readable");
    let wrong = world.path("wrong");
    for (content, why) in [
        (bytes[..bytes.len() - 1].to_vec(), "its checksum does not match"),
        ([&bytes[..100], b"x", &bytes[101..]].concat(), "its checksum does not match"),
        (b"nonsense".to_vec(), "it is cut off"),
    ] {
        fs::write(&wrong, content).expect("writable");
        let refused = manager.cluster(&["restore", &wrong.display().to_string()]).failed(8);
        assert!(refused.contains(why) && refused.contains(&wrong.display().to_string()), "{refused}");
    }
    let restored = manager.cluster(&["restore", &file.display().to_string(), "--advertise-addr", &address]).succeeded();
    assert!(restored.contains("its only manager is 102"), "{restored}");
    assert!(manager.cluster(&["restore", &file.display().to_string()]).failed(5).contains("already has a manager"));
    manager.start();
    until("it leads", || manager.info().filter(|info| info["leaderId"] == "102"));
    assert_eq!(names(&manager), ["web"]);
    let let_in = ["operator", "cluster token"].map(|what| {
        let listed: Vec<_> = what.split(' ').chain(["ls", "--format", "json"]).collect();
        manager.warren(&listed).succeeded()
    });
    assert_eq!(let_in, ["[]\n", "[]\n"], "who was invited may have been turned out since");
    let events = manager.warren(&["events", "--type", "cluster.restored"]).succeeded();
    assert!(events.contains("with manager 102") && events.contains("by root"), "{events}");
    // The node reconnects, keeps the containers that are in the backup, and removes others.
    until_within(Duration::from_secs(60), "the later one is gone", || (world.tasks().len() == 2).then_some(()));
    until("the others are known as before", || (manager.running("web") == before).then_some(()));
    // Secrets can be decrypted: an additional container gets its secret.
    let _ = manager.warren(&["service", "scale", "web", "3"]).succeeded();
    until("a third runs", || (manager.running("web").len() == 3).then_some(()));
    let read = manager.warren(&["container", "exec", "web-3", "--", "cat", "/run/secrets/key"]);
    assert_eq!(read.stdout, "what only containers read", "{}", read.stderr);
    // Other managers join under ids that were never used.
    let token = manager.warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut second = Manager::new(&world, "m2");
    let _ = second.cluster(&["join", "--token", token.trim(), &manager.address()]).succeeded();
    second.start();
    wait_all_vote(&[manager, second]);
}

#[test]
fn a_restored_service_keeps_its_published_port() {
    let mut world = World::with_containerd("backup-ports");
    let (mut manager, worker_token) = one(&world, "m1");
    world.join(&worker_token, &manager.address());
    world.start_agent(&[]);
    let publish = |manager: &Manager, name: &str| {
        let script = format!("echo {name} > /tmp/index.html; exec httpd -f -p 80 -h /tmp");
        let create = ["service", "create", name, "--image", image_name(), "--publish", "8080:80", "--wait"];
        manager.warren(&[&create[..], &["--", "sh", "-c", &script]].concat())
    };
    let answers = |name: &str| {
        let fetch = ["timeout", "2", "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/"];
        until(&format!("{name} answers"), || (run("busybox", &fetch).stdout.trim() == name).then_some(()));
    };
    let _ = publish(&manager, "first").succeeded();
    answers("first");
    let file = world.path("backup").display().to_string();
    let _ = manager.warren(&["cluster", "backup", &file]).succeeded();
    let _ = manager.warren(&["service", "rm", "first", "--wait"]).succeeded();
    let _ = publish(&manager, "second").succeeded();
    answers("second");
    let address = manager.address();
    manager.kill();
    fs::remove_dir_all(manager.directory.join("manager")).expect("there");
    let _ = manager.cluster(&["restore", &file, "--advertise-addr", &address]).succeeded();
    manager.start();
    // The node still runs the second service, which the restored cluster does not know.
    answers("first");
    let refused = publish(&manager, "second").failed(5);
    assert!(refused.contains("port 8080/tcp is published by service \"first\""), "{refused}");
    let health = manager.warren(&["cluster", "health"]);
    assert!(!health.stdout.contains("port"), "{}", health.stdout);
}

#[test]
fn a_restored_stack_keeps_its_objects_and_can_be_pruned_and_removed() {
    let mut world = World::with_containerd("backup-stacks");
    let (mut manager, worker_token) = one(&world, "m1");
    world.join(&worker_token, &manager.address());
    world.start_agent(&[]);
    let [value, backup] = ["value", "backup"].map(|name| world.path(name).display().to_string());
    let apply = |manager: &Manager, volume: &str| {
        let text = format!("apiVersion: warren.io/v1\nkind: Volume\nmetadata: {{name: {volume}}}\n");
        let _ = manager.apply(&text, &["--stack", "prod", "--prune", "--volumes"]).succeeded();
    };
    for stack in ["default", "prod"] {
        fs::write(&value, stack).expect("writable");
        let _ = manager.warren(&["secret", "create", "key", &value, "--stack", stack]).succeeded();
        let _ = manager.warren(&["volume", "create", "data", "--stack", stack]).succeeded();
        let uses = ["--secret", "key", "--mount", "data:/data", "--stop-timeout", "60s", "--stack", stack, "--wait"];
        // It ends only when the test lets it.
        let script = "trap 'touch /data/stopping' TERM; until [ -e /data/end ]; do sleep 0.1; done";
        let create = ["service", "create", "db", "--image", image_name()];
        let _ = manager.warren(&[&create[..], &uses, &["--", "sh", "-c", script]].concat()).succeeded();
    }
    apply(&manager, "earlier");
    let (before, address) = (world.tasks(), manager.address());
    let _ = manager.warren(&["cluster", "backup", &backup]).succeeded();
    manager.kill();
    fs::remove_dir_all(manager.directory.join("manager")).expect("there");
    let _ = manager.cluster(&["restore", &backup, "--advertise-addr", &address]).succeeded();
    manager.start();
    until("the node is back", || manager.warren(&["node", "ls"]).stdout.contains("ready").then_some(()));
    assert_eq!(stacks(&manager), ["default", "prod"]);
    assert_eq!(world.tasks(), before);
    apply(&manager, "later");
    let volumes = manager.warren(&["volume", "ls", "--stack", "prod"]).succeeded();
    assert_eq!(["earlier", "later", "data"].map(|name| volumes.contains(name)), [false, true, true], "{volumes}");

    // A container of a removed stack has its secret and its volume until it ends.
    let root = |stack: &str| format!("/proc/{}/root", manager.running(&format!("{stack}/db"))[0].1);
    let (default, prod) = (root("default"), root("prod"));
    let _ = manager.warren(&["stack", "rm", "prod", "--volumes"]).succeeded();
    let is_stopping = || files(&world.path("agent/volumes")).into_iter().find(|file| file.ends_with("stopping"));
    let stopping = until("it is asked to stop", is_stopping);
    let key = |root: &str| fs::read_to_string(format!("{root}/run/secrets/key")).expect("readable");
    assert_eq!([key(&default), key(&prod)], ["default", "prod"]);
    fs::write(format!("{prod}/data/end"), "").expect("the volume exists");
    until("its data is deleted", || (!stopping.exists()).then_some(()));
    assert_eq!(world.tasks().len(), 1);
}

#[test]
fn a_cluster_recovers_from_one_remaining_manager() {
    let mut world = World::with_containerd("recover");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    let worker_token = cluster::found(&mut managers);
    let led = leader(&managers);
    let (left, other) = ((led + 1) % 3, (led + 2) % 3);
    world.join(&worker_token, &managers[left].address());
    world.start_agent(&[]);
    managers[left].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[left].running("web");
    cluster::wait_caught_up(&managers, left);
    let running = managers[left].cluster(&["recover"]).failed(8);
    assert!(running.contains("stop it first"), "{running}");
    for at in [led, other] {
        managers[at].kill();
    }
    assert_eq!(managers[left].warren(&["service", "ls"]).code, 4, "there is no majority");
    managers[left].stop();

    let looked = managers[left].cluster(&["recover"]).succeeded();
    assert!(looked.contains("WARNING") && looked.contains("nothing was changed"), "{looked}");
    assert!(!managers[left].directory.join("manager/raft.recovered").exists());
    let done = managers[left].cluster(&["recover", "--force"]).succeeded();
    assert!(done.contains("is now the only manager of the cluster"), "{done}");
    let again = managers[left].cluster(&["recover", "--force"]).succeeded();
    assert!(again.contains("is already the only manager of the cluster"), "{again}");
    managers[left].start();
    until("it leads alone", || (managers[left].voters() == 1).then_some(()));
    cluster::wait_caught_up(&managers, left);
    assert_eq!(managers[left].running("web"), before);
    until_within(Duration::from_secs(60), "the node is back", || {
        let listed = managers[left].warren(&["node", "ls"]).stdout;
        listed.contains("ready").then_some(())
    });
    let _ = managers[left].warren(&["service", "scale", "web", "3"]).succeeded();
    until("a third runs", || (managers[left].running("web").len() == 3).then_some(()));
    assert!(before.iter().all(|container| managers[left].running("web").contains(container)));
    let events = managers[left].warren(&["events", "--type", "cluster.recovered"]).succeeded();
    assert!(events.contains(&format!("with manager {} alone", managers[left].id())), "{events}");
    // A manager that was given up is rejected.
    managers[other].start();
    until("it is refused", || {
        managers[other].log().contains("this manager was removed from the cluster").then_some(())
    });
    assert_eq!(managers[left].voters(), 1);
    // Tokens that the lost managers may have revoked are invalid, and a new manager gets an id that cannot have been
    // used.
    let listed = managers[left].warren(&["cluster", "token", "ls"]).succeeded();
    assert_eq!(listed.lines().count(), 1, "{listed}");
    let token = managers[left].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut fourth = Manager::new(&world, "m4");
    let _ = fourth.cluster(&["join", "--token", token.trim(), &managers[left].address()]).succeeded();
    fourth.start();
    until("two vote", || (fourth.voters() == 2).then_some(()));
    assert_eq!(fourth.id(), "104");
}

/// Lists all files below a directory.
fn files(directory: &Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(directory).expect("readable").flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn a_manager_names_its_damaged_file() {
    let world = World::empty("damaged");
    let (mut manager, _) = one(&world, "m1");
    manager.kill();
    let mut manager = manager.with(&["--snapshot-after", "20"]);
    manager.start();
    until("it leads again", || manager.info().filter(|info| info["leaderId"] == "1"));
    for number in 0..60 {
        create_without_waiting(&manager, &format!("svc-{number}"), 0, &[]);
    }
    let data = manager.directory.join("manager");
    until("there is a snapshot", || data.join("raft/snapshot/current.snapshot").exists().then_some(()));
    manager.stop();
    let kept = world.path("kept");
    let _ = run("cp", &["-a", &data.display().to_string(), &kept.display().to_string()]).succeeded();
    let mut tried = 0;
    for file in files(&kept) {
        let whole = fs::read(&file).expect("readable");
        let relative = file.strip_prefix(&kept).expect("below").to_owned();
        // A damaged segment of the history is only a gap.
        if whole.is_empty() || relative.starts_with("history") {
            continue;
        }
        // Changes a byte in the middle, and truncates the file. A log may be truncated: the missing end was never
        // acknowledged.
        let mut other = whole.clone();
        other[whole.len() / 2] ^= 0x55;
        let mut damages = vec![other];
        if !relative.starts_with("raft/log") {
            damages.push(whole[..whole.len() / 2].to_vec());
        }
        for damaged in damages {
            fs::remove_dir_all(&data).expect("there");
            let _ = run("cp", &["-a", &kept.display().to_string(), &data.display().to_string()]).succeeded();
            fs::write(data.join(&relative), &damaged).expect("writable");
            let mut command = manager.command();
            let output = World::run(command.stdin(Stdio::null()).env("RUST_BACKTRACE", "0"));
            let said = format!("{}{}", output.stdout, output.stderr);
            assert_eq!(output.code, 8, "{}: {said}", relative.display());
            let last = output.stderr.trim_end().lines().last().unwrap_or_default().to_owned();
            let part = match relative.components().nth(1).map(|part| part.as_os_str().to_string_lossy().into_owned()) {
                Some(_) if relative.starts_with("raft") => data.join("raft").display().to_string(),
                _ => data.join(&relative).display().to_string(),
            };
            assert!(last.contains(&part), "{} is not named: {said}", relative.display());
            tried += 1;
        }
    }
    assert!(tried >= 8, "only {tried}");
    // Files that are damaged but well-formed: a truncated certificate file, and another manager's id.
    for file in ["identity/identity.pem", "manager.json"] {
        fs::remove_dir_all(&data).expect("there");
        let _ = run("cp", &["-a", &kept.display().to_string(), &data.display().to_string()]).succeeded();
        let whole = fs::read_to_string(data.join(file)).expect("readable");
        let changed = match file {
            "manager.json" => whole.replace("\"id\": 1", "\"id\": 2"),
            _ => whole.trim_end().rsplit_once('\n').expect("lines").0.to_owned(),
        };
        assert_ne!(changed, whole);
        fs::write(data.join(file), changed).expect("writable");
        let output = World::run(manager.command().stdin(Stdio::null()).env("RUST_BACKTRACE", "0"));
        assert_eq!(output.code, 8, "{file}: {}{}", output.stdout, output.stderr);
        let last = output.stderr.trim_end().lines().last().unwrap_or_default();
        assert!(last.contains(&data.join(file).display().to_string()), "{file}: {last}");
    }
    // Missing files are an error; only a new manager creates them.
    for missing in ["raft", "secrets.key", "manager.json", "identity"] {
        fs::remove_dir_all(&data).expect("there");
        let _ = run("cp", &["-a", &kept.display().to_string(), &data.display().to_string()]).succeeded();
        let _ = run("rm", &["-r", &data.join(missing).display().to_string()]).succeeded();
        let output = World::run(manager.command().stdin(Stdio::null()).env("RUST_BACKTRACE", "0"));
        assert_eq!(output.code, 8, "{missing}: {}{}", output.stdout, output.stderr);
        let last = output.stderr.trim_end().lines().last().unwrap_or_default();
        assert!(last.contains(&data.display().to_string()), "{missing}: {last}");
    }
}
