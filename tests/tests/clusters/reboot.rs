//! A machine that loses power and starts again while no manager answers. `cargo xtask kernels` runs the two tests and
//! cuts the power between them.

use std::{fs, time::Duration};

use warren_tests::{Cli as _, World, run, until, until_within};

const DISK: &str = "/dev/vda";
/// An emulated machine is slow, and its agent waits for managers before it restarts containers by itself.
const MAX_WAIT: Duration = Duration::from_secs(400);

fn page() -> String {
    run("busybox", &["timeout", "5", "busybox", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/"]).stdout
}

#[test]
#[ignore = "a machine whose power is cut is needed: `cargo xtask kernels` has some"]
fn a_service_runs_until_the_power_is_cut() {
    let world = World::on_disk("power", DISK).and_warren();
    // containerd does not sync unpacked images to the disk, and this test is about what is written later.
    let _ = run("busybox", &["sync"]).succeeded();
    let key = world.path("key");
    fs::write(&key, "sesame").expect("writable");
    let _ = world.warren(&["secret", "create", "key", &key.display().to_string()]).succeeded();
    let _ = world.warren(&["volume", "create", "data"]).succeeded();
    let script = "echo started >> /data/starts; sync; cp /run/secrets/key /tmp/index.html; exec httpd -f -p 80 -h /tmp";
    let options = ["--publish", "8080:80", "--secret", "key", "--mount", "source=data,target=/data"];
    world.create("web", 1, &options, script);
    until("it answers", || (page() == "sesame").then_some(()));
    until("the node has stored that it is an endpoint", || {
        let tables = fs::read_to_string(world.path("agent/network/tables.json")).unwrap_or_default();
        tables.contains("\"containerId\"").then_some(())
    });
    // The file is visible a moment before the agent has synced its directory to the disk. Waits for that: a `sync` here
    // would hide a missing one in the agent.
    world.wait_for_reports(3);
    // Skips the cleanup, so that nothing is stopped and no data in memory is written.
    std::mem::forget(world);
}

#[test]
#[ignore = "as above"]
fn a_service_restarts_after_power_loss_without_managers() {
    let mut world = World::on_disk("power", DISK);
    // Deletes directories that are in memory on a real machine, but on the disk here.
    for gone in ["state", "netns", "netns-next", "netns-leases", "secrets"] {
        let _ = fs::remove_dir_all(world.path(gone)).or_else(|_| fs::remove_file(world.path(gone)));
    }
    world.start_containerd();
    world.start_agent(&[]);
    until_within(MAX_WAIT, "its port answers, with its secret", || (page() == "sesame").then_some(()));
    let name = run("busybox", &["nslookup", "web.warren", "169.254.1.1"]).stdout;
    assert!(name.contains("10.127."), "{name}");
    let volumes = fs::read_dir(world.path("agent/volumes/data")).expect("volumes").flatten();
    let starts: Vec<_> = volumes.filter_map(|entry| fs::read_to_string(entry.path().join("starts")).ok()).collect();
    assert_eq!(starts, ["started\nstarted\n"]);
    let tasks = world.tasks();
    world.start_manager();
    let _ = world.container_when("web", "the manager hears of it", |it| it["status"]["restarts"] == 1);
    assert_eq!(world.tasks(), tasks, "nothing that is right is restarted");
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
}
