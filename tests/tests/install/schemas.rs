//! Managers read what earlier releases have stored, and are upgraded one at a time.

use std::{fs, process::Stdio};

use rustix::process::Signal;
use serde_json::Value;
use warren_manager::state::SCHEMA;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, World,
    cluster::{self, Manager, leader},
    run, until,
};

use crate::backups::state_recovery::{assert_all_in_default, create_without_waiting, names};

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

/// The fixture has a Compose project that ran, with a volume and a written mount. Its first revision, a backup and a
/// notifier are in the snapshot, and a second of each in the log. `printed` has the release's output of some commands.
#[test]
fn backups_notifiers_and_projects_of_schema_18_are_readable() {
    assert_prints_what_the_release_did(18, &[]);
}

/// The fixture has the same, a backup of the written mount, a service that sleeps, an incident and saved history. The last
/// two expire, so they are only read. The status of the notifier's deliveries is not stored, and is cut from its output.
#[test]
fn sleeping_services_and_backups_of_mounts_of_schema_19_are_readable() {
    assert_prints_what_the_release_did(19, &["service inspect blog"]);
}

/// The fixture has the same but for the incident, and adds deployments on probation, uptime checks, a followed branch,
/// followed tags, identity providers and sessions. Probations and sessions expire, so they are only read.
#[test]
fn probations_followed_sources_and_sign_on_of_schema_20_are_readable() {
    let commands = [
        "service inspect blog",
        "service inspect api",
        "service inspect front",
        "ingress ls",
        "stack inspect site",
        "stack history site",
        "sso inspect",
        // These two follow their tags, and are in the stack `default`.
        "service inspect 66gctsiljc4rxl9qayxoy2jun",
        "service inspect agh70u837qfzazkkcuv01v39c",
    ];
    assert_prints_what_the_release_did(20, &commands);
}

fn assert_prints_what_the_release_did(released_schema: u32, further_commands: &[&str]) {
    let world = World::empty("released");
    let mut manager = Manager::new(&world, "m1");
    let directory = manager.directory.clone();
    let fixture = format!("{FIXTURES}/manager-schema-{released_schema}.tar.gz");
    let _ = run("tar", &["-xzf", &fixture, "-C", &directory.display().to_string()]).succeeded();
    let released = |file: &str| fs::read_to_string(directory.join(file)).expect("readable");
    let json = |text: String| serde_json::from_str::<Value>(&text).expect("JSON");

    // The second start also reads what this version has written.
    for service in ["first", "second"] {
        manager.start();
        until("the schema is current", || (schema(&manager) == Some(SCHEMA.into())).then_some(()));
        assert_eq!(manager.warren_line("--stack shop export").succeeded(), released("shop.yaml"));
        for command in
            ["backup ls", "notifier ls", "secret ls", "stack history shop", "volume ls"].iter().chain(further_commands)
        {
            let before = json(released(&format!("printed/{}.json", command.replace(' ', "-"))));
            let mut now =
                json(manager.warren_line(&format!("--stack shop {command} --show-values --format json")).succeeded());
            if let ("backup ls", Value::Array(backups), Value::Array(stored)) = (*command, &mut now, &before) {
                // The stored schedule has come due since, so the manager has begun a backup after those.
                backups.truncate(stored.len());
            }
            assert!(extends(&now, &before), "{command} prints {now:#}\ninstead of {before:#}");
        }
        create_without_waiting(&manager, service, 0, &[]);
        manager.kill();
    }
}

/// Whether two values are equal but for fields that `later` adds.
fn extends(later: &Value, earlier: &Value) -> bool {
    match (later, earlier) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| extends(&later[name], value)),
        (Value::Array(later), Value::Array(earlier)) => {
            later.len() == earlier.len() && later.iter().zip(earlier).all(|(later, earlier)| extends(later, earlier))
        }
        _ => later == earlier,
    }
}

fn schema(manager: &Manager) -> Option<u64> {
    manager.info()?["schema"].as_u64()
}

/// With `--max-schema`, managers support only the schemas of an earlier version.
#[test]
fn a_cluster_is_upgraded_one_manager_at_a_time() {
    let mut world = World::with_containerd("rolling");
    let old = ["--max-schema", "20"];
    let mut managers: Vec<_> = ["m1", "m2", "m3"].iter().map(|name| Manager::new(&world, name).with(&old)).collect();
    let worker_token = cluster::found(&mut managers);
    world.join(&worker_token, &managers[0].address());
    world.start_agent(&[]);
    managers[0].create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = managers[0].running("web");
    assert!(managers.iter().all(|manager| schema(manager) == Some(20)));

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
    assert!(managers.iter().all(|manager| schema(manager) == Some(20)));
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
    assert_eq!(schema(&managers[new]), Some(20));
    managers[last].set_arguments(&[]);
    managers[last].start();
    for manager in &managers {
        until("the schema is raised", || (schema(manager) == Some(SCHEMA.into())).then_some(()));
        until("all is there", || (names(manager) == ["ahead", "four", "one", "three", "two", "web"]).then_some(()));
    }
    assert_eq!(managers[0].running("web"), before, "its containers have run on");
    let events = managers[0].warren(&["events", "--type", "cluster.schema_raised"]).succeeded();
    assert_eq!(events.lines().filter(|line| line.contains("cluster.schema_raised")).count(), 1, "{events}");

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
    until("it is told why", || late.log().contains("supports schemas up to 20").then_some(()));
    assert_eq!(managers[other].info().expect("it answers")["managers"].as_array().map(Vec::len), Some(3));
    late.stop();
    let refused = World::run(managers[back].command().stdin(Stdio::null()).env("RUST_BACKTRACE", "0"));
    assert_eq!(refused.code, 8, "{}{}", refused.stdout, refused.stderr);
    let why = format!(
        "is unusable: the log holds a transaction of schema {SCHEMA}, this manager reads 3 to 20: another version wrote it"
    );
    assert!(refused.stderr.contains(&why), "{}", refused.stderr);
    let events = managers[other].warren(&["events", "--type", "manager"]).succeeded();
    assert!(["1 (", "2 (", "3 ("].iter().all(|number| events.contains(number)), "{events}");
    managers[back].set_arguments(&[]);
    managers[back].start();
    cluster::wait_caught_up(&managers, back);
}
