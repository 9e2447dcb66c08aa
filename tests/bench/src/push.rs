//! Benchmark of `warren image push` to one manager, against `skopeo copy` to `docker-registry`. Both read the same OCI
//! layout, whose layers neither compresses again, and both use TLS.

use std::{fs, process::Command, time::Duration};

use warren_tests::{Cli as _, ImageLayout, Process, Registry, RegistryOptions, World, cluster::login_arguments, find};

use crate::{
    measuring::{SCRIPT, median, peak_mib, timed},
    report::{Report, Table, mib, millis, ratio},
    section::Section,
};

pub(crate) const SECTION: Section = Section {
    name: "push",
    measure,
    programs: &["containerd", "skopeo", "docker-registry"],
    keys: &["push"],
    headline: None,
};

const MB: u64 = 1_000_000;
const NAME: &str = "localhost/web";
const FIRST_PUSHES: usize = 3;
/// Pushes of a changed layer after each first one.
const CHANGES: usize = 5;

fn measure() -> Report {
    let times = durations();

    let title = "peak resident memory of a push and a container's start";
    let mut memory = Table::new("push", title, &["client", "manager", "agent"]);
    for size in [200, 800] {
        memory.row(&format!("one layer of {size} MB"), peaks(size * MB).map(mib));
    }
    Report::new([times, memory])
}

fn operator(world: &World) -> Command {
    let mut command = World::binary("warren");
    command.arg("--identity").arg(world.path("identity"));
    command
}

fn log_in(world: &World) {
    let invitation = world.warren(&["operator", "create", "bench"]).succeeded();
    let _ = World::run(operator(world).args(login_arguments(&invitation))).succeeded();
}

fn durations() -> Table {
    let mut world = World::empty("bench-push");
    world.start_manager();
    log_in(&world);
    let registry = Registry::start(&world, "registry", RegistryOptions { tls: true, ..RegistryOptions::default() });
    let push = |image: ImageLayout| {
        let path = image.save(NAME);
        let mut skopeo = Command::new(find("skopeo"));
        skopeo.args(["copy", "--quiet", "--preserve-digests", "--dest-tls-verify=false"]);
        skopeo.args([format!("oci:{path}"), format!("docker://{}/web", registry.host)]);
        (timed(&mut skopeo), timed(operator(&world).args(["image", "push", &path])))
    };
    let demo = ImageLayout::new(&world);
    push(demo.clone());
    let (mut first, mut changed) = (Vec::new(), Vec::new());
    for _ in 0..FIRST_PUSHES {
        let base = demo.with_file("system", 120 * MB).with_file("runtime", 50 * MB).with_file("libraries", 30 * MB);
        first.push(push(base.with_file("code", MB)));
        changed.extend((0..CHANGES).map(|_| push(base.with_file("code", MB))));
    }

    let mut table = Table::new("push", "an image of 200 MB", &["Warren", "skopeo", "ratio"]);
    for (what, samples) in [("first push", first), ("one changed layer of 1 MB", changed)] {
        let label = format!("{what}, median of {}", samples.len());
        let (mut skopeo, mut warren): (Vec<_>, Vec<_>) = samples.into_iter().unzip();
        let (skopeo, warren) = (median(&mut skopeo), median(&mut warren));
        table.row(&label, [millis(warren), millis(skopeo), ratio(warren, skopeo)]);
    }
    table
}

/// Returns the peak memory of client, manager and agent, each in a new process.
fn peaks(size: u64) -> [f64; 3] {
    let world = World::with_warren("bench-push");
    log_in(&world);
    let image = ImageLayout::new(&world).with_file("data", size);
    let path = image.save(NAME);
    let mut push = Process::start("push", operator(&world).args(["image", "push", &path]), world.directory.path());
    let mut client = None;
    while push.is_running() {
        client = peak_mib(&push).or(client);
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(push.wait().success());
    fs::remove_file(image.top_layer()).expect("writable");
    let _ =
        world.warren(&["service", "create", "web", "--image", NAME, "--wait", "--", "sh", "-c", SCRIPT]).succeeded();
    let [manager, agent] = [&world.manager, &world.agent].map(|process| peak_mib(process.as_ref()?));
    [client, manager, agent].map(|peak| peak.expect("it ran"))
}
