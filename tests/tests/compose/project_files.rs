//! What nodes fetch from the managers: mounted project files, and pushed images.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use serde_json::{Value, json};
use warren_tests::{
    Cli as _, Daemon, EXIT_ON_SIGTERM, Output, Process, Site, World, cluster::leader, find, image_name, run, until,
};

fn write(world: &World, path: &str, content: &str, mode: u32) {
    let path = world.path("shop").join(path);
    fs::create_dir_all(path.parent().expect("a parent")).expect("created");
    fs::write(&path, content).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode))).expect("written");
}

fn up(world: &World, project: &Value, option: &str) -> Output {
    write(world, "compose.yaml", &project.to_string(), 0o644);
    world.warren(&["compose", "-f", &world.path("shop/compose.yaml").display().to_string(), "up", option])
}

/// Returns the ids of a service's running containers, once there are `N`.
fn running<const N: usize>(world: &World, service: &str) -> [String; N] {
    until("the containers run", || {
        let all = world.containers(service).into_iter();
        let running = all.filter(|it| it["status"]["state"] == "CONTAINER_STATE_RUNNING");
        running.filter_map(|it| it["id"].as_str().map(str::to_owned)).collect::<Vec<_>>().try_into().ok()
    })
}

fn count(directory: &Path) -> usize {
    fs::read_dir(directory).expect("a directory").count()
}

/// Starts `warren up`, with a policy that allows only the host path `host`.
fn start_in_one_process(world: &World) -> Process {
    let mut command = World::binary("warren");
    command.args(["up", "--cgroup-parent", &world.cgroup_parent(), "--manager-advertise-addr", "127.0.0.1:7443"]);
    command.args(["--agent-metrics-addr", &format!("127.0.0.1:{}", world.agent_port)]);
    for (option, path) in [
        ("--data-dir", world.path("")),
        ("--socket", world.path("w.sock")),
        ("--containerd-socket", world.containerd_socket()),
        ("--run-dir", world.path("netns")),
        ("--secrets-dir", world.path("secrets")),
        ("--bpf-pin-dir", world.pins()),
        ("--allow-host-path", world.path("host")),
    ] {
        command.arg(option).arg(path);
    }
    Process::start("up", &mut command, world.directory.path())
}

#[test]
fn containers_get_copies_that_follow_updates_and_rollbacks() {
    let mut world = World::with_containerd("project-files");
    world.agent = Some(start_in_one_process(&world));
    world.wait_ready();
    write(&world, "app/run.sh", &format!("#!/bin/sh\nhttpd -p 80; {EXIT_ON_SIGTERM}"), 0o700);
    write(&world, "settings", "one", 0o600);
    write(&world, "www/page", "page", 0o644);
    write(&world, "key", "key", 0o600);
    let project = json!({
        "services": {
            "web": {
                "image": image_name(), "command": "/app/run.sh", "user": "1234", "scale": 2,
                "volumes": ["./app:/app:ro", "./settings:/app/etc/settings:ro", "./www:/www"],
                "secrets": [{"source": "key", "target": "/app/keys/key"}],
                "tmpfs": "/app/tmp",
            },
            "nested": {
                "image": image_name(), "command": "/app/run.sh",
                "volumes": [
                    "./app:/app:ro", "/app/node_modules", "./www:/www", "/www/uploads",
                    format!("{}:/app/logs", world.path("host/new/logs").display()),
                ],
            },
        },
        "secrets": {"key": {"file": "key"}},
    });
    let sh = |id: &str, script: &str| world.warren(&["container", "exec", id, "--", "sh", "-ec", script]);
    let read = || running(&world, "shop/web").map(|id| sh(&id, "cat /app/etc/settings /www/*").succeeded());

    let _ = up(&world, &project, "--wait").succeeded();
    let ([first, _], [nested]) = (running(&world, "shop/web"), running(&world, "shop/nested"));
    assert!(sh(&first, "touch /app/x").stderr.contains("Read-only file system"));
    let _ = sh(&first, "touch /app/tmp/x; printf ' my ' > /www/page; cp /app/keys/key /www/z").succeeded();
    assert_eq!(read(), ["one my key", "onepage"]);
    let _ = sh(&nested, "touch /app/node_modules/x /www/uploads/x /app/logs/x").succeeded();
    assert!(world.path("host/new/logs/x").exists());
    assert_eq!(count(&world.path("agent/files/blobs")), 3);
    for directory in ["agent/files/blobs", "agent/files/copies"] {
        assert_eq!(world.path(directory).metadata().expect("a directory").permissions().mode() & 0o077, 0);
    }

    write(&world, "settings", "two", 0o600);
    let _ = up(&world, &project, "--wait").succeeded();
    assert_eq!(read(), ["two my key", "twopage"]);
    assert_eq!(running(&world, "shop/nested"), [nested], "its files are unchanged");

    // The node has to notice the damage, and fetch the old files again.
    for blob in fs::read_dir(world.path("agent/files/blobs")).expect("a directory").flatten() {
        fs::write(blob.path(), "damaged").expect("written");
    }
    let _ = world.warren(&["stack", "rollback", "shop", "--wait"]).succeeded();
    assert_eq!(read(), ["one my key", "onepage"]);

    let _ = world.warren(&["service", "rm", "shop/web", "shop/nested", "--wait"]).succeeded();
    until("the copies are deleted", || (count(&world.path("agent/files/copies")) == 0).then_some(()));
    until("but for the written one", || (count(&world.path("agent/files/kept")) == 1).then_some(()));
}

#[test]
fn a_worker_fetches_despite_failing_managers_and_reboots_without_them() {
    const WORKER: usize = 3;
    let mut site = Site::new("pushed-blobs", 3, 1).and_cluster();
    let leading = leader(&site.managers);
    site.world.use_manager(site.managers[leading].socket());
    let filter = |site: &Site, rule: &str| {
        let chain = "add table inet t; add chain inet t out { type filter hook output priority 0; }";
        let rules = format!("{chain}; flush table inet t; add rule inet t out tcp dport 7443 {rule}");
        let _ = site.inside(WORKER, || run("nft", &[&rules]).succeeded());
    };

    // The padding makes an image that no node has, and a mounted file, of 12 MB each.
    let (padded, archive) = (site.world.path("shop/busybox"), site.world.path("padded.tar"));
    let pad = r#"install -D "$0" "$1" && head -c 10000000 /dev/urandom >> "$1""#;
    let _ = run("sh", &["-c", pad, &find("busybox").display().to_string(), &padded.display().to_string()]).succeeded();
    warren_demo_image::write(&padded, &archive).expect("an archive");
    let _ = site.world.warren(&["image", "push", &archive.display().to_string(), "--name", "localhost/p"]).succeeded();
    let starts = site.world.path("starts");
    let service = |name: &str, restart: &str| {
        json!({
            "image": "localhost/p", "pull_policy": "never", "restart": restart,
            "command": ["sh", "-ec", format!("cmp /copy /bin/busybox; touch /starts/{name}; sleep 1000")],
            "volumes": ["./busybox:/copy", format!("{}:/starts", starts.display())],
            "deploy": {"placement": {"constraints": [format!("node.hostname=={}", Site::hostname(WORKER))]}},
        })
    };
    let project = json!({"services": {"once": service("once", "no"), "always": service("always", "always")}});

    // The worker keeps its session, and can open no other connection.
    filter(&site, "tcp flags == syn reject with tcp reset");
    let _ = up(&site.world, &project, "--detach").succeeded();
    let agent = site.machines[WORKER].agent.as_ref().expect("it runs");
    until("the worker waits", || agent.log().contains("no manager sends a blob").then_some(()));

    // One manager is gone, and no connection to the others lasts for a whole blob.
    let lost = (leading + 1) % 3;
    site.kill(lost, Daemon::Manager);
    filter(&site, "ct bytes > 6000000 counter reject with tcp reset");
    until("both containers start", || (starts.join("once").exists() && starts.join("always").exists()).then_some(()));
    assert_eq!(["shop/once", "shop/always"].map(|service| site.world.containers(service).len()), [1, 1]);
    let rules = site.inside(WORKER, || run("nft", &["list table inet t"]).succeeded());
    assert!(!rules.contains("packets 0 "), "no transfer was cut: {rules}");

    (0..3).filter(|at| *at != lost).for_each(|at| site.kill(at, Daemon::Manager));
    site.power_off(WORKER);
    fs::remove_dir_all(&starts).expect("removed");
    site.power_on(WORKER);
    until("a container starts again, with a new copy", || starts.join("always").exists().then_some(()));
}
