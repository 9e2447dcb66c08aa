//! Maintenance of a cluster's state: backup and restore, recovery without a quorum, upgrades, damaged files, rotation
//! of the CA, and locked managers.

use std::{fs, path::Path, process::Stdio, time::Duration};

use rustix::process::Signal;
use serde_json::Value;
use warren_manager::state::SCHEMA;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, World,
    cluster::{self, Manager, leader, wait_all_vote},
    image_name, run, until, until_within,
};

fn create_without_waiting(manager: &Manager, name: &str, replicas: u32, options: &[&str]) {
    let replicas = replicas.to_string();
    let _ = manager.try_create(name, &[&["--replicas", &replicas], options].concat(), EXIT_ON_SIGTERM).succeeded();
}

fn names(manager: &Manager) -> Vec<String> {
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
fn one(world: &World, name: &str) -> (Manager, String) {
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

/// Data directories of earlier versions: a snapshot and the log after it, from managers that were killed.
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

#[test]
fn data_of_earlier_versions_is_readable() {
    let world = World::empty("upgrade");
    for schema in [3, 4, 5, 6, 7, 10, 14, 16, 17] {
        let mut manager = Manager::new(&world, &format!("m{schema}"));
        let directory = manager.directory.display().to_string();
        let left = format!("{FIXTURES}/manager-schema-{schema}.tar.gz");
        let _ = run("tar", &["-xzf", &left, "-C", &directory]).succeeded();
        let identity = || fs::read_to_string(manager.directory.join("manager/manager.json")).expect("readable");
        assert!(identity().contains(&format!("\"format\": {}", schema.min(5))), "{}", identity());
        manager.start();
        until("it leads", || manager.info().filter(|info| info["leaderId"] == "1"));
        let mut expected: Vec<_> =
            (1..=16).filter(|number| *number != 12).map(|number| format!("svc-{number}")).collect();
        expected.sort();
        assert_eq!(names(&manager), expected);
        let inspect = |name: &str| -> Value {
            let shown = manager.warren(&["service", "inspect", name, "--format", "json"]).succeeded();
            serde_json::from_str(&shown).expect("JSON")
        };
        assert_eq!(inspect("svc-3")["spec"]["replicated"]["replicas"], "5");
        assert!(manager.warren(&["secret", "ls"]).succeeded().contains("password"));
        assert!(manager.warren(&["volume", "ls"]).succeeded().contains("data"));
        let ingresses = manager.warren(&["ingress", "ls", "--format", "json"]).succeeded();
        assert_eq!(ingresses.contains("a.example"), schema >= 10);
        let newest = ["preferSameNode", "X-Api-Key", ": 5432", ": 6379"];
        assert_eq!(newest.map(|setting| ingresses.contains(setting)), [schema >= 16; 4], "{ingresses}");
        // One is in the snapshot, the other in the log, as with the two TCP ports.
        let certificates = manager.warren(&["certificate", "ls"]).succeeded();
        assert_eq!(["uploaded", "logged"].map(|name| certificates.contains(name)), [schema >= 14; 2], "{certificates}");
        let events = manager.warren(&["events", "--type", "service.deleted"]).succeeded();
        match schema {
            3 => assert!(events.is_empty(), "{events}"),
            _ => {
                assert!(events.contains("svc-12") && events.contains("by root"), "{events}");
                assert_eq!(inspect("svc-15")["spec"]["constraints"], serde_json::json!(["node.labels.zone==eu"]));
                assert_eq!(inspect("svc-15")["spec"]["lostAfter"], "90s");
            }
        }
        // Containers keep the spec that they were created with, whichever format it is stored in.
        let containers = |manager: &Manager, service: &str| -> Vec<Value> {
            let shown = manager.warren(&["service", "ps", service, "--format", "json"]).succeeded();
            serde_json::from_str(&shown).expect("JSON")
        };
        if schema > 4 {
            until("the schema is raised", || (self::schema(&manager) == Some(SCHEMA.into())).then_some(()));
            let images: Vec<_> = containers(&manager, "svc-3").iter().map(|one| one["spec"]["image"].clone()).collect();
            assert_eq!(images, vec![Value::from("demo:3"); 5]);
            until("they are of the newest revision", || {
                let mut all = containers(&manager, "svc-4");
                all.retain(|one| one["desiredState"] == "CONTAINER_STATE_RUNNING");
                let is_newest = |one: &Value| one["revision"] == "21" && one["spec"]["env"]["A"] == "20";
                (all.len() == 2 && all.iter().all(is_newest)).then_some(())
            });
        }
        if schema < 17 {
            assert_all_in_default(&manager);
        } else {
            assert_has_stacks_of_the_release(&manager);
        }
        // The manager writes the current format, and reads both after a restart.
        create_without_waiting(&manager, "new", 0, &["--constraint", "node.labels.a==b"]);
        let _ = manager.warren(&["operator", "create", "ada"]).succeeded();
        manager.kill();
        manager.start();
        until("it leads again", || manager.info().filter(|info| info["leaderId"] == "1"));
        if schema > 4 {
            assert_eq!(containers(&manager, "svc-3").len(), 5);
        }
        assert!(names(&manager).contains(&"new".to_owned()));
        assert!(manager.warren(&["operator", "ls"]).succeeded().contains("ada"));
        let identity = fs::read_to_string(manager.directory.join("manager/manager.json")).expect("readable");
        assert!(identity.contains("\"format\": 5"), "an older version must not use it any more: {identity}");
    }
}

/// Checks what the fixture of schema 17 adds. The stack `blog` is a Compose project, in the snapshot; the second revision
/// of `shop` is in the log. Beside the data directory is what the release has exported of each.
fn assert_has_stacks_of_the_release(manager: &Manager) {
    let shown = |line: &str| manager.warren_line(line).succeeded();
    for stack in ["blog", "shop"] {
        let released = fs::read_to_string(manager.directory.join(format!("{stack}.yaml"))).expect("readable");
        assert_eq!(shown(&format!("--stack {stack} export")), released);
    }
    let operators = shown("operator ls");
    for (name, grant) in [("ci", "deployer shop"), ("grace", "viewer (all)")] {
        let row = operators.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        assert_eq!(
            row.filter(|row| row.contains(&format!(" {name} ")) && row.contains(grant)).count(),
            1,
            "{operators}"
        );
    }
    let history = shown("stack history shop");
    for change in ["secret key created", "secret key updated", "~ spec.image: demo:1 -> demo:2"] {
        assert!(history.contains(change), "{history}");
    }
    until("the project's files are found", || {
        manager.warren_line("cluster health").stdout.contains("1 of 1 are available").then_some(())
    });
}

fn schema(manager: &Manager) -> Option<u64> {
    manager.info()?["schema"].as_u64()
}

/// With `--max-schema`, managers support only the schemas of an earlier version.
#[test]
fn a_cluster_is_upgraded_one_manager_at_a_time() {
    let mut world = World::with_containerd("rolling");
    let old = ["--max-schema", "5"];
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name).with(&old)).collect();
    let worker_token = cluster::found(&mut managers);
    world.join(&worker_token, &managers[0].address());
    world.start_agent(&[]);
    managers[0].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[0].running("web");
    assert!(managers.iter().all(|manager| schema(manager) == Some(5)));

    // The leader is upgraded first: it hands over, and returns as a follower of a leader with the earlier version.
    let new = leader(&managers);
    managers[new].stop();
    managers[new].set_arguments(&[]);
    managers[new].start();
    cluster::wait_caught_up(&managers, new);
    create_without_waiting(&managers[new], "one", 0, &[]);
    // The upgraded manager becomes the leader, and the others read what it writes.
    // It is elected because of the two that remain, only it has the last entry.
    let leading = leader(&managers);
    assert_ne!(leading, new);
    let behind = 3 - new - leading;
    let signal = |managers: &[Manager], signal| managers[behind].process.as_ref().expect("it runs").signal(signal);
    signal(&managers, Signal::STOP);
    create_without_waiting(&managers[leading], "ahead", 0, &[]);
    let written = managers[leading].applied().expect("it answers");
    until("the new one has it", || (managers[new].applied()? >= written).then_some(()));
    managers[leading].kill();
    signal(&managers, Signal::CONT);
    assert_eq!(leader(&managers), new);
    managers[leading].start();
    cluster::wait_caught_up(&managers, leading);
    create_without_waiting(&managers[(new + 1) % 3], "two", 0, &[]);
    assert!(managers.iter().all(|manager| schema(manager) == Some(5)));
    // The upgraded manager crashes: a manager of the earlier version continues with the log that it wrote.
    managers[new].kill();
    let leading = leader(&managers);
    create_without_waiting(&managers[leading], "three", 0, &[]);
    assert_eq!(names(&managers[leading]), ["ahead", "one", "three", "two", "web"]);
    managers[new].start();
    cluster::wait_caught_up(&managers, new);

    // The others are upgraded, the leader last. While a manager is down, its highest schema is unknown, so the schema
    // is not raised.
    let last = leader(&managers);
    assert_ne!(last, new);
    let second = 3 - new - last;
    managers[second].stop();
    managers[second].set_arguments(&[]);
    managers[second].start();
    cluster::wait_caught_up(&managers, second);
    managers[last].stop();
    create_without_waiting(&managers[second], "four", 0, &[]);
    until("it is missed", || {
        managers.iter().any(|manager| manager.log().contains("a manager does not answer")).then_some(())
    });
    assert_eq!(schema(&managers[new]), Some(5));
    managers[last].set_arguments(&[]);
    managers[last].start();
    for manager in &managers {
        until("the schema is raised", || (schema(manager) == Some(SCHEMA.into())).then_some(()));
        until("all is there", || (names(manager) == ["ahead", "four", "one", "three", "two", "web"]).then_some(()));
    }
    assert_eq!(managers[0].running("web"), before, "its containers have run on");
    let events = managers[0].warren(&["events", "--type", "cluster.schema_raised"]).succeeded();
    assert_eq!(events.lines().filter(|line| line.contains("cluster.schema_raised")).count(), 1, "{events}");

    // The node connected before the state could record that its agent supports stacks.
    managers[0].create("web", 1, &["--stack", "prod"], EXIT_ON_SIGTERM);

    // A downgrade is not possible.
    let back = (leader(&managers) + 1) % 3;
    managers[back].stop();
    managers[back].set_arguments(&old);
    // Nor can a manager join that does not support the schema.
    let other = (back + 1) % 3;
    let token = managers[other].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut late = Manager::new(&world, "m4").with(&old);
    let _ = late.cluster(&["join", "--token", token.trim(), &managers[other].address()]).succeeded();
    late.start();
    until("it is told why", || late.log().contains("supports schemas up to 5").then_some(()));
    assert_eq!(managers[other].info().expect("it answers")["managers"].as_array().map(Vec::len), Some(3));
    late.stop();
    let refused = World::run(managers[back].command().stdin(Stdio::null()).env("RUST_BACKTRACE", "0"));
    assert_eq!(refused.code, 8, "{}{}", refused.stdout, refused.stderr);
    let why = format!(
        "is unusable: the log holds a transaction of schema {SCHEMA}, this manager reads 3 to 5: another version wrote it"
    );
    assert!(refused.stderr.contains(&why), "{}", refused.stderr);
    let events = managers[other].warren(&["events", "--type", "manager"]).succeeded();
    assert!(["1 (", "2 (", "3 ("].iter().all(|number| events.contains(number)), "{events}");
    managers[back].set_arguments(&[]);
    managers[back].start();
    cluster::wait_caught_up(&managers, back);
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
        if whole.is_empty() {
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

#[test]
fn the_ca_is_rotated_without_interruption() {
    let mut world = World::with_containerd("authority");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    let worker_token = cluster::found(&mut managers);
    world.join(&worker_token, &managers[0].address());
    world.start_agent(&[]);
    managers[0].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[0].running("web");
    let identities = |managers: &[Manager]| {
        let own = managers.iter().map(|manager| manager.directory.join("manager/identity/identity.pem"));
        let all = own.chain([world.path("agent/identity/identity.pem")]);
        all.map(|path| fs::read_to_string(path).expect("an identity")).collect::<Vec<_>>()
    };
    // An identity file holds its own certificate, followed by those of the CAs.
    let authorities = |identity: &str| identity.matches("BEGIN CERTIFICATE").count() - 1;
    let old = identities(&managers);
    let operator = |name: &str, arguments: &[&str]| {
        World::run(World::binary("warren").arg("--identity").arg(world.path(name)).args(arguments))
    };
    for name in ["ada", "bob"] {
        let printed = managers[1].warren(&["operator", "create", name]).succeeded();
        let _ = operator(name, &cluster::login_arguments(&printed)).succeeded();
        let _ = operator(name, &["node", "ls"]).succeeded();
    }
    let _ = managers[1].warren(&["cluster", "ca", "rotate"]).succeeded();
    let again = managers[1].warren(&["cluster", "ca", "rotate"]).failed(1);
    assert!(again.contains("is already in progress"), "{again}");
    // The rotation waits for operators that have logged in until they use the cluster or are removed.
    let waits_for = || managers[0].info().map(|info| info["rotation"]["waitsFor"].clone());
    let both = serde_json::json!(["operator ada", "operator bob"]);
    let orders = [both.clone(), serde_json::json!(["operator bob", "operator ada"])];
    until("it waits for operators alone", || waits_for().filter(|waits| orders.contains(waits)));
    // Makes the operator's last refresh two minutes old.
    let _ = run("touch", &["-d", "2 minutes ago", &world.path("ada/managers.json").display().to_string()]).succeeded();
    until("it waits for one of them", || {
        let _ = operator("ada", &["node", "ls"]).succeeded();
        waits_for().filter(|waits| *waits == serde_json::json!(["operator bob"]))
    });
    let _ = managers[2].warren(&["operator", "rm", "bob"]).succeeded();
    until_within(Duration::from_secs(60), "every member has followed", || {
        let _ = operator("ada", &["node", "ls"]).succeeded();
        managers[0].info()?["rotation"].is_null().then_some(())
    });
    until_within(Duration::from_secs(60), "nobody believes the old one", || {
        let now = identities(&managers);
        let done = now.iter().zip(&old).all(|(new, old)| {
            let last = |identity: &str| identity.rsplit("-----BEGIN CERTIFICATE-----").next().map(str::to_owned);
            authorities(new) == 1 && last(new) != last(old)
        });
        done.then_some(())
    });
    // All members still reach each other, also over new connections.
    // New connections between managers can take so long that another one becomes the leader.
    until("it is scaled", || (managers[2].warren(&["service", "scale", "web", "3"]).code == 0).then_some(()));
    until("a third runs", || (managers[2].running("web").len() == 3).then_some(()));
    assert!(before.iter().all(|container| managers[2].running("web").contains(container)));
    for manager in &mut managers {
        manager.kill();
        manager.start();
    }
    until("they answer again", || (managers[0].running("web").len() == 3).then_some(()));
    until_within(Duration::from_secs(60), "the node is in session", || {
        managers[0].warren(&["node", "ls"]).stdout.contains("ready").then_some(())
    });
    let _ = operator("ada", &["node", "ls"]).succeeded();
    // Certificates and tokens of the old CA are rejected.
    assert!(operator("bob", &["node", "ls"]).failed(6).contains("if it is the right cluster, log in again"));
    let refused = Manager::new(&world, "m4").cluster(&["join", "--token", &worker_token, &managers[0].address()]);
    assert!(refused.stderr.contains("belongs to another cluster than the token"), "{}", refused.stderr);
    let token = managers[0].warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut fourth = Manager::new(&world, "m5");
    let _ = fourth.cluster(&["join", "--token", token.trim(), &managers[0].address()]).succeeded();
    fourth.start();
    until("four vote", || (fourth.voters() == 4).then_some(()));
}

#[test]
fn a_locked_manager_waits_for_its_unlock_key() {
    let world = World::empty("locked");
    let (mut manager, _) = one(&world, "m1");
    let key_file = manager.directory.join("manager/secrets.key");
    let open = fs::read_to_string(&key_file).expect("a key");
    let printed = manager.warren(&["cluster", "autolock", "on"]).succeeded();
    let key = printed.split_whitespace().find(|word| word.starts_with("WRNKEY-1-")).expect("a key").to_owned();
    until("its key is locked", || (fs::read_to_string(&key_file).expect("a key") != open).then_some(()));
    assert_eq!(manager.warren(&["cluster", "unlock-key"]).succeeded().trim(), key);
    manager.kill();

    manager.start();
    let refused = until("it waits", || {
        let asked = manager.warren(&["service", "ls"]);
        asked.stderr.contains("is locked").then_some(asked)
    });
    assert!(refused.failed(4).contains("`warren cluster unlock`"));
    let unlock = |key: &str| {
        let mut command = manager.warren_command();
        World::run(command.args(["cluster", "unlock"]).env("WARREN_UNLOCK_KEY", key))
    };
    assert!(unlock("WRNKEY-1-wrong").failed(6).contains("the unlock key is wrong"));
    let _ = unlock(&key).succeeded();
    until("it leads", || manager.info().filter(|info| info["leaderId"] == "1"));
    assert!(unlock(&key).failed(1).contains("not locked"));
    // After the unlock key is rotated, the old one is invalid.
    let rotated = manager.warren(&["cluster", "unlock-key", "--rotate"]).succeeded().trim().to_owned();
    assert_ne!(rotated, key);
    // A manager that joins a locked cluster locks its own key too.
    let token = manager.warren(&["cluster", "token", "create", "--role", "manager"]).succeeded();
    let mut second = Manager::new(&world, "m2");
    let _ = second.cluster(&["join", "--token", token.trim(), &manager.address()]).succeeded();
    second.start();
    let key_of_second = second.directory.join("manager/secrets.key");
    until("it is locked", || fs::read_to_string(&key_of_second).ok()?.contains("locked").then_some(()));
    // Nor can a backup be restored without the unlock key.
    let file = world.path("backup").display().to_string();
    let _ = manager.warren(&["cluster", "backup", &file]).succeeded();
    let elsewhere = Manager::new(&world, "elsewhere");
    assert!(elsewhere.cluster(&["restore", &file]).failed(6).contains("give the unlock key"));
    let _ = elsewhere.cluster(&["restore", &file, "--unlock-key", &rotated]).succeeded();

    manager.kill();
    let mut command = manager.command();
    command.env("WARREN_UNLOCK_KEY", &key);
    assert!(World::run(&mut command).failed(8).contains("the unlock key is wrong"));
    let mut manager = manager.with(&["--unlock-key", &rotated]);
    manager.start();
    until("both vote", || (manager.voters() == 2).then_some(()));
    let _ = manager.warren(&["cluster", "autolock", "off"]).succeeded();
    until("its key is open", || fs::read_to_string(&key_file).ok()?.contains("open").then_some(()));
    assert!(manager.warren(&["cluster", "unlock-key"]).failed(1).contains("autolock is off"));
}

#[test]
fn managers_can_be_demoted_and_promoted() {
    let world = World::empty("voters");
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name)).collect();
    let _ = cluster::found(&mut managers);
    let led = leader(&managers);
    let other = (led + 1) % 3;
    let id = managers[led].id();
    // A leader hands over before it is demoted.
    let _ = managers[other].warren(&["node", "demote", &id]).succeeded();
    until("two vote", || (managers[other].voters() == 2).then_some(()));
    assert_ne!(leader(&managers), led);
    create_without_waiting(&managers[led], "web", 0, &[]);
    cluster::wait_caught_up(&managers, led);
    // It remains a learner after a restart.
    managers[led].kill();
    managers[led].start();
    cluster::wait_caught_up(&managers, led);
    create_without_waiting(&managers[led], "more", 0, &[]);
    assert_eq!(managers[led].voters(), 2);
    let _ = managers[led].warren(&["node", "promote", &id]).succeeded();
    wait_all_vote(&managers);
    assert!(managers[other].warren(&["node", "demote", "9"]).failed(3).contains("there is no manager"));
    let several = managers[other].warren(&["node", "demote", &hostname()]).failed(2);
    assert!(several.contains("give the number of one"), "{several}");
    let events = managers[other].warren(&["events", "--type", "manager"]).succeeded();
    assert!(events.contains("manager.demoted") && events.contains("manager.promoted"), "{events}");
}

fn hostname() -> String {
    run("uname", &["-n"]).succeeded().trim().to_owned()
}
