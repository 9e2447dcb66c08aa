//! The eBPF programs that time containers, tested with runc alone, without containerd and Warren's runtime layer.

use std::{
    fs,
    os::fd::{AsFd as _, AsRawFd as _},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use aya::{
    maps::{Array, HashMap, Map, MapData, PerCpuArray, PerCpuValues},
    programs::CgroupSkb,
};
use serde_json::{Value, json};
use warren_agent_ebpf::abi::{
    container::{RecordKey, Unnamed, UnnamedKey, duration},
    group,
};
use warren_agent_host::paths::HostPaths;
use warren_histogram::Histogram;
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Output, Process, World, find, until};

/// Log filter with a line for each event of a container.
const WITH_EVENTS: &str = "info,warren_agent_probes=debug";

/// Bit of SIGTERM in the signal masks of `/proc/PID/status`.
const TERM_BIT: u64 = 1 << 14;

/// An OCI bundle with busybox as its root file system, and a state directory for runc.
struct Runc<'a> {
    world: &'a World,
    bundle: PathBuf,
    program: PathBuf,
}

impl<'a> Runc<'a> {
    fn new(world: &'a World) -> Self {
        let bundle = world.path("bundle");
        let bin = bundle.join("rootfs/bin");
        fs::create_dir_all(&bin).expect("writable");
        fs::copy(find("busybox"), bin.join("busybox")).expect("writable");
        for applet in ["sh", "sleep", "tail"] {
            std::os::unix::fs::symlink("busybox", bin.join(applet)).expect("writable");
        }
        for directory in ["proc", "sys", "dev"] {
            fs::create_dir_all(bundle.join("rootfs").join(directory)).expect("writable");
        }
        Self { world, bundle, program: find("runc") }
    }

    fn configure(&self, id: &str, args: &[&str]) {
        self.configure_with(id, args, |_| ());
    }

    fn configure_with(&self, id: &str, args: &[&str], change: impl FnOnce(&mut Value)) {
        let _ = fs::remove_file(self.bundle.join("config.json"));
        let spec = Command::new(find("runc")).arg("spec").current_dir(&self.bundle).status();
        assert!(spec.is_ok_and(|status| status.success()));
        let path = self.bundle.join("config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&path).expect("readable")).expect("JSON");
        config["process"]["terminal"] = json!(false);
        config["process"]["args"] = json!(args);
        config["linux"]["cgroupsPath"] = json!(format!("{}/{id}", self.world.cgroup_parent()));
        change(&mut config);
        fs::write(path, config.to_string()).expect("writable");
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.arg("--root").arg(self.world.path("runc")).args(arguments).current_dir(&self.bundle);
        // Output goes to a file: a container that keeps running would keep a pipe open.
        command.stdin(std::process::Stdio::null());
        let log = self.world.path("runc.log");
        let status = command
            .stdout(fs::File::create(&log).expect("writable"))
            .stderr(fs::File::options().append(true).open(&log).expect("writable"))
            .status()
            .expect("runc runs");
        Output {
            code: status.code().unwrap_or(-1),
            stdout: String::new(),
            stderr: fs::read_to_string(log).unwrap_or_default(),
        }
    }

    fn pid(&self, id: &str) -> u32 {
        // `run` returns both the standard output and the standard error of runc in `stderr`.
        let state: Value = serde_json::from_str(&self.run(&["state", id]).stderr).expect("JSON");
        state["pid"].as_u64().expect("a pid") as u32
    }

    /// Waits until a container's first process handles SIGTERM; a signal that arrives before the shell has set its trap
    /// is lost.
    fn wait_for_handler(&self, id: &str) {
        let status = format!("/proc/{}/status", self.pid(id));
        until("SIGTERM is handled", || {
            let status = fs::read_to_string(&status).expect("it runs");
            let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
            (u64::from_str_radix(mask.trim(), 16).ok()? & TERM_BIT != 0).then_some(())
        });
    }
}

impl Drop for Runc<'_> {
    fn drop(&mut self) {
        for entry in fs::read_dir(self.world.path("runc")).into_iter().flatten().flatten() {
            let _ = self.run(&["delete", "--force", &entry.file_name().to_string_lossy()]);
        }
    }
}

const ARGUMENTS: [&str; 3] = ["/bin/sh", "-c", EXIT_ON_SIGTERM];

fn counts(world: &World) -> [f64; 3] {
    counts_in(&world.agent_metrics())
}

fn counts_in(metrics: &warren_tests::Metrics) -> [f64; 3] {
    ["create", "start", "stop"]
        .map(|operation| metrics.sum(&format!("warren_container_{operation}_duration_seconds_count"), &[]))
}

/// The sums of the durations of create, start and stop, in milliseconds.
fn sums(world: &World) -> [f64; 3] {
    let metrics = world.agent_metrics();
    ["create", "start", "stop"]
        .map(|operation| metrics.sum(&format!("warren_container_{operation}_duration_seconds_sum"), &[]) * 1000.0)
}

fn until_counts(world: &World, expected: [f64; 3]) {
    let metrics = world.agent_metrics();
    let lost = metrics.sum("warren_probe_events_lost_total", &["probe=\"lifecycle\""]);
    let what = format!("{expected:?} are counted; now {:?}, and {lost} events are lost", counts_in(&metrics));
    until(&what, || (counts(world) == expected).then_some(()));
}

#[test]
fn runc_operations_are_timed() {
    is_timed("runc");
}

#[test]
#[ignore = "crun refuses to run where cgroup v1 has controllers: `cargo xtask kernels` runs this"]
fn crun_operations_are_timed() {
    is_timed("crun");
}

fn is_timed(program: &str) {
    let mut world = World::empty(program);
    world.start_observer(&["--log", WITH_EVENTS]);
    let mut runc = Runc::new(&world);
    runc.program = find(program);
    // Other containers on the host are counted too, so the test compares differences.
    let [create, start, stop] = counts(&world);

    runc.configure("apart", &ARGUMENTS);
    assert_eq!(runc.run(&["create", "apart"]).code, 0);
    until_counts(&world, [create + 1.0, start, stop]);
    assert_eq!(runc.run(&["start", "apart"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop]);
    runc.wait_for_handler("apart");
    assert_eq!(runc.run(&["kill", "apart", "TERM"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop + 1.0]);

    if program == "crun" {
        // `crun run` is not tested: the probes do not recognise its start, because the container's command is started
        // by a process other than the one that executed `crun run`. Engines do not use it: they call `create` and
        // `start` separately.
        return;
    }
    // `runc run` creates and starts the container in one process: this counts as a start, not as a create.
    runc.configure("at-once", &ARGUMENTS);
    assert_eq!(runc.run(&["run", "--detach", "at-once"]).code, 0);
    until_counts(&world, [create + 1.0, start + 2.0, stop + 1.0]);
    runc.wait_for_handler("at-once");
    assert_eq!(runc.run(&["kill", "at-once", "TERM"]).code, 0);
    until_counts(&world, [create + 1.0, start + 2.0, stop + 2.0]);

    let failures = |reason: &str| world.agent_metrics().sum("warren_container_start_failures_total", &[reason]);
    let before = failures("reason=\"create\"");
    runc.configure("lost", &["/no/such/program"]);
    assert_ne!(runc.run(&["run", "--detach", "lost"]).code, 0);
    until("the failure is counted", || (failures("reason=\"create\"") == before + 1.0).then_some(()));

    // The container never executed its command, but the log names it.
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.lines().any(|line| line.contains("container=\"lost\"") && line.contains("Created")), "{log}");
}

#[test]
fn kernel_durations_match_those_of_runtime_calls() {
    let mut world = World::empty("bounds");
    world.start_observer(&["--log", WITH_EVENTS]);
    let runc = Runc::new(&world);
    let mut expected = counts(&world);
    // For each operation, how much longer it took by the wall clock than by the kernel's measurement.
    let mut excess = [Vec::new(), Vec::new(), Vec::new()];
    for i in 0..10 {
        let id = format!("bounds-{i}");
        runc.configure(&id, &ARGUMENTS);
        for operation in 0..3 {
            if operation == 2 {
                runc.wait_for_handler(&id);
            }
            let before = sums(&world)[operation];
            let began = Instant::now();
            match operation {
                0 => assert_eq!(runc.run(&["create", &id]).code, 0),
                1 => assert_eq!(runc.run(&["start", &id]).code, 0),
                _ => {
                    assert_eq!(runc.run(&["kill", &id, "TERM"]).code, 0);
                    let events = v2_mount().join(world.cgroup_parent().trim_start_matches('/')).join(&id);
                    let events = events.join("cgroup.events");
                    until("its cgroup is empty", || {
                        fs::read_to_string(&events).expect("readable").contains("populated 0").then_some(())
                    });
                }
            }
            let wall = began.elapsed().as_secs_f64() * 1000.0;
            expected[operation] += 1.0;
            until_counts(&world, expected);
            excess[operation].push(wall - (sums(&world)[operation] - before));
        }
    }
    // Excess seen in earlier runs, for create, start and stop: 1.8 ms (1.5 to 1.9), 2.0 ms (0.3 to 4.1) and 9.0 ms (6.3
    // to 14.8); the last is the time that `runc kill` takes before it sends the signal. `until` checks every 20 ms,
    // which adds to the stop.
    for (values, (name, range)) in
        excess.iter_mut().zip([("create", 0.0..10.0), ("start", -5.0..10.0), ("stop", 0.0..60.0)])
    {
        values.sort_by(f64::total_cmp);
        let (least, median, most) = (values[0], values[values.len() / 2], values[values.len() - 1]);
        println!("{name}: the wall clock has {least:.2}, {median:.2}, {most:.2} ms more than the kernel");
        assert!(range.contains(&median), "{name}: {values:?}");
    }
}

#[test]
fn time_until_a_container_listens_is_measured() {
    let world = World::with_warren("listens");
    world.create("web", 1, &["--publish", "target=80"], "sleep 1; exec httpd -f -p 80");
    let ready = |value: &str| {
        let name = format!("warren_container_ready_duration_seconds_{value}");
        world.agent_metrics().sum(&name, &["source=\"kernel\""])
    };
    until("it is timed", || (ready("count") == 1.0).then_some(()));
    assert!(ready("sum") >= 1.0, "{}", ready("sum"));
}

#[test]
fn oom_kills_by_container_or_pod_limits_are_counted() {
    let mut world = World::empty("oom");
    world.start_observer(&[]);
    let runc = Runc::new(&world);
    let killed = || world.agent_metrics().sum("warren_container_exits_total", &["reason=\"oom\""]);
    let before = killed();
    // `tail` keeps the last line in memory, and this line never ends.
    runc.configure_with("greedy", &["/bin/tail", "/dev/zero"], |config| {
        config["linux"]["resources"]["memory"] = json!({"limit": 16 << 20});
    });
    // An empty argument is not the end of the command line.
    assert_eq!(runc.run(&["--log", "", "create", "greedy"]).code, 0);
    assert_eq!(runc.run(&["start", "greedy"]).code, 0);
    until("it is counted", || (killed() == before + 1.0).then_some(()));

    // The limit may also be set on a parent cgroup, such as a pod's.
    runc.configure("in-a-pod", &["/bin/tail", "/dev/zero"]);
    assert_eq!(runc.run(&["create", "in-a-pod"]).code, 0);
    let parent = world.cgroup_parent();
    let parent = parent.trim_start_matches('/');
    let v1 = Path::new("/sys/fs/cgroup/memory").join(parent).join("memory.limit_in_bytes");
    let limit = if v1.exists() { v1 } else { v2_mount().join(parent).join("memory.max") };
    fs::write(limit, (16 << 20).to_string()).expect("the pod's limit can be set");
    assert_eq!(runc.run(&["start", "in-a-pod"]).code, 0);
    until("it is counted", || (killed() == before + 2.0).then_some(()));
}

/// gVisor hides its containers' processes from the host: a start that was not observed is not a failure.
#[test]
fn unobservable_sandbox_starts_are_not_failures() {
    let mut world = World::empty("sandbox");
    world.start_observer(&["--log", WITH_EVENTS]);
    let mut runc = Runc::new(&world);
    let named = world.path("runsc");
    fs::copy(find("runc"), &named).expect("runc can be copied");
    runc.program = named;
    let [create, start, stop] = counts(&world);
    let failed = || world.agent_metrics().sum("warren_container_start_failures_total", &[]);
    let before = failed();
    runc.configure("boxed", &ARGUMENTS);
    assert_eq!(runc.run(&["create", "boxed"]).code, 0);
    until_counts(&world, [create + 1.0, start, stop]);
    assert_eq!(runc.run(&["delete", "--force", "boxed"]).code, 0);
    let log = || world.agent.as_ref().expect("it runs").log();
    until("its removal is seen", || {
        log().lines().any(|line| line.contains("container=\"boxed\"") && line.contains("Removed")).then_some(())
    });
    assert_eq!((counts(&world), failed()), ([create + 1.0, start, stop], before));
}

#[test]
fn a_container_that_was_never_started_is_a_failed_start() {
    let mut world = World::empty("never");
    world.start_observer(&[]);
    let runc = Runc::new(&world);
    let failed = || world.agent_metrics().sum("warren_container_start_failures_total", &["reason=\"start\""]);
    let before = failed();
    runc.configure("never", &ARGUMENTS);
    assert_eq!(runc.run(&["create", "never"]).code, 0);
    assert_eq!(runc.run(&["delete", "--force", "never"]).code, 0);
    until("it is counted", || (failed() == before + 1.0).then_some(()));
}

fn v2_mount() -> PathBuf {
    let mounts = fs::read_to_string("/proc/self/mounts").expect("readable");
    let mut fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    PathBuf::from(fields.find(|line| line[2] == "cgroup2").expect("a cgroup2 mount")[1])
}

fn move_to(cgroup: &Path, pid: u32) {
    fs::write(cgroup.join("cgroup.procs"), pid.to_string()).expect("the process can be moved");
}

#[test]
fn nested_cgroups_are_attributed_to_their_container() {
    let mut world = World::empty("nested");
    world.start_observer(&[]);
    let runc = Runc::new(&world);
    let [create, start, stop] = counts(&world);
    runc.configure("outer", &["/bin/sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.05; done"]);
    assert_eq!(runc.run(&["create", "outer"]).code, 0);
    assert_eq!(runc.run(&["start", "outer"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop]);
    // As systemd does in a container: moves all processes to a child cgroup.
    let inner = v2_mount().join(world.cgroup_parent().trim_start_matches('/')).join("outer/inner");
    fs::create_dir(&inner).expect("writable");
    move_to(&inner, runc.pid("outer"));
    // Programs executed there do not count as another start, and the stop is still attributed to this container.
    let children = format!("/proc/{0}/task/{0}/children", runc.pid("outer"));
    let mut seen = std::collections::BTreeSet::new();
    until("it has executed some", || {
        let now = fs::read_to_string(&children).expect("it runs");
        seen.extend(now.split_whitespace().map(str::to_owned));
        (seen.len() > 3).then_some(())
    });
    runc.wait_for_handler("outer");
    assert_eq!(runc.run(&["kill", "outer", "TERM"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop + 1.0]);
    until("the inner group is empty", || fs::remove_dir(&inner).ok());
}

#[test]
fn stops_of_containers_older_than_the_probes_are_timed() {
    let mut world = World::with_containerd("seeded");
    world.start_manager();
    world.start_agent(&["--no-probes"]);
    until("the node is ready", || world.warren(&["node", "ls"]).stdout.contains(" ready ").then_some(()));
    world.create("web", 2, &[], EXIT_ON_SIGTERM);
    let before = world.tasks();
    world.agent.take().expect("it runs").kill();

    world.start_agent(&[]);
    world.wait_ready();
    assert_eq!(world.tasks(), before);
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    let metrics = until("their stops are counted", || {
        let metrics = world.agent_metrics();
        let stops = metrics.sum("warren_container_stop_duration_seconds_count", &["source=\"kernel\""]);
        (stops == 2.0).then_some(metrics)
    });
    assert_eq!(metrics.sum("warren_container_create_duration_seconds_count", &[]), 0.0, "nothing is invented");
    assert_eq!(metrics.sum("warren_container_exits_total", &["reason=\"completed\""]), 2.0);
}

#[test]
fn stops_are_timed_from_the_configured_signal() {
    let world = World::with_warren("signal");
    world.create("web", 1, &["--stop-signal", "USR1"], "trap 'exit 0' USR1; while :; do sleep 0.05; done");
    // Only the configured stop signal begins a stop; here SIGTERM does not.
    let (id, _) = world.tasks().pop().expect("a task");
    assert_eq!(world.ctr(&["tasks", "kill", "--signal", "SIGTERM", &id]).code, 0);
    // If the wrong signal began the stop, it would last at least this long.
    let gap = Duration::from_secs(2);
    std::thread::sleep(gap);
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    let metrics = until("the stop is counted", || {
        let metrics = world.agent_metrics();
        (metrics.sum("warren_container_stop_duration_seconds_count", &[]) == 1.0).then_some(metrics)
    });
    let took = metrics.sum("warren_container_stop_duration_seconds_sum", &[]);
    assert!(took < gap.as_secs_f64(), "{took} s: the clock began with the wrong signal");
    assert_eq!(metrics.sum("warren_container_stop_escalations_total", &[]), 0.0);
}

/// Returns the directory that contains the pins, of which there must be exactly one.
pub(crate) fn layout(world: &World) -> PathBuf {
    let layouts: Vec<_> =
        fs::read_dir(world.pins()).expect("pins").map(|entry| entry.expect("readable").path()).collect();
    let [layout] = layouts.try_into().unwrap_or_else(|layouts| panic!("not one layout: {layouts:?}"));
    layout
}

/// Converts an agent's pins to those of another version, with its own directory and a different number of counters.
fn convert_pins(world: &World, name: u64, counters: impl Fn(u32) -> u32) -> PathBuf {
    let other = world.pins().join(format!("{name:016x}"));
    fs::rename(layout(world), &other).expect("bpffs renames");
    let pin = other.join("COUNTERS");
    let open = MapData::from_pin(&pin).and_then(Map::from_map_data).expect("a map");
    let open: PerCpuArray<_, u64> = open.try_into().expect("counters");
    let mut made = PerCpuArray::<_, u64>::create(counters(open.len()), 0).expect("made");
    for index in 0..open.len().min(made.len()) {
        made.set(index, open.get(&index, 0).expect("readable"), 0).expect("writable");
    }
    fs::remove_file(&pin).expect("it is there");
    made.pin(&pin).expect("bpffs takes it");
    other
}

fn meta(layout: &Path) -> Array<MapData, [u64; 4]> {
    MapData::from_pin(layout.join("META")).and_then(Map::from_map_data).expect("a map").try_into().expect("a note")
}

#[test]
fn counts_of_other_agent_versions_are_added_once() {
    let mut world = World::empty("layouts");
    world.start_observer(&[]);
    let pass = |world: &World, name: &str| {
        let _ = fs::remove_dir_all(world.path("bundle"));
        let runc = Runc::new(world);
        runc.configure(name, &ARGUMENTS);
        assert_eq!(runc.run(&["run", "--detach", name]).code, 0);
        runc.wait_for_handler(name);
        let stop = counts(world)[2];
        assert_eq!(runc.run(&["kill", name, "TERM"]).code, 0);
        until("its stop is timed", || (counts(world)[2] == stop + 1.0).then_some(()));
    };
    let exits = |world: &World| world.agent_metrics().sum("warren_container_exits_total", &[]);
    let timed = |world: &World| (counts(world), sums(world), exits(world));
    let [_, start, stop] = counts(&world);
    pass(&world, "first");
    until("it is timed", || (counts(&world)[1..] == [start + 1.0, stop + 1.0]).then_some(()));
    let before = timed(&world);
    let own = layout(&world);
    let [epoch, programs, generation, _] = meta(&own).get(&0, 0).expect("readable");
    assert_eq!(generation, 1);
    let stop_agent = |world: &mut World| assert!(world.agent.take().expect("it runs").terminate().success());

    // An earlier version with one counter less.
    stop_agent(&mut world);
    let _ = convert_pins(&world, 1, |counters| counters - 1);
    // Simulates an agent that was killed while it created its pins.
    let unfinished =
        own.with_file_name(format!("{}-new", own.file_name().and_then(|name| name.to_str()).expect("a name")));
    fs::create_dir(&unfinished).expect("bpffs takes it");
    let mut junk = Array::<_, [u64; 4]>::create(1, 0).expect("made");
    junk.set(0, [9, 9, 9, 1], 0).expect("writable");
    junk.pin(unfinished.join("META")).expect("bpffs takes it");
    world.start_observer(&[]);
    assert_eq!(timed(&world), before);
    assert_eq!(layout(&world), own);
    let [kept, _, generation, _] = meta(&own).get(&0, 0).expect("readable");
    assert_eq!((kept, generation), (epoch, 2));
    pass(&world, "second");
    until("it is timed", || (counts(&world)[1..] == [start + 2.0, stop + 2.0]).then_some(()));
    let before = timed(&world);

    // Simulates an agent that was killed after it had copied all counts and before it removed the other version's pins.
    stop_agent(&mut world);
    let left = world.pins().join(format!("{:016x}", 2));
    fs::create_dir(&left).expect("bpffs takes it");
    for pin in fs::read_dir(&own).expect("pins").map(|entry| entry.expect("readable").path()) {
        let name = pin.file_name().expect("a name");
        let is_map = name.to_str().is_some_and(|name| !name.starts_with("link_") && !name.starts_with("program_"));
        if is_map && name != "META" {
            MapData::from_pin(&pin).expect("a map").pin(left.join(name)).expect("bpffs takes it");
        }
    }
    let mut note = Array::<_, [u64; 2]>::create(1, 0).expect("made");
    note.set(0, [epoch, programs], 0).expect("writable");
    note.pin(left.join("META")).expect("bpffs takes it");
    world.start_observer(&[]);
    assert_eq!((timed(&world), layout(&world)), (before, own.clone()));

    // Downgrade from a later version with one more counter, while older pins of this version still exist.
    stop_agent(&mut world);
    let later = convert_pins(&world, 3, |counters| counters + 1);
    let mut of_later = meta(&later);
    let mut noted = of_later.get(&0, 0).expect("readable");
    noted[2] += 1;
    of_later.set(0, noted, 0).expect("writable");
    fs::create_dir(&own).expect("bpffs takes it");
    let mut junk = Array::<_, [u64; 4]>::create(1, 0).expect("made");
    junk.set(0, [9, 9, 1, 1], 0).expect("writable");
    junk.pin(own.join("META")).expect("bpffs takes it");
    world.start_observer(&[]);
    assert_eq!((timed(&world), layout(&world)), (before, own));
    pass(&world, "third");
    until("it is timed", || (counts(&world)[1..] == [start + 3.0, stop + 3.0]).then_some(()));

    // Another version with an incompatible counter format: the eBPF
    // programs work, and the log reports that the counts restart at zero.
    stop_agent(&mut world);
    let other = convert_pins(&world, 4, |counters| counters);
    let mut of_other = meta(&other);
    let mut noted = of_other.get(&0, 0).expect("readable");
    noted[3] += 1;
    of_other.set(0, noted, 0).expect("writable");
    world.start_observer(&[]);
    assert_eq!(exits(&world), 0.0);
    let log = world.agent.as_ref().expect("it runs").log();
    assert!(log.contains("they restart at zero"), "{log}");
    assert_ne!(meta(&layout(&world)).get(&0, 0).expect("readable")[0], epoch, "they would replace those known");
    pass(&world, "fourth");
    until("it is timed", || (exits(&world) == 1.0).then_some(()));
}

#[test]
fn a_container_is_timed_once_across_builds_and_layouts() {
    let world = World::empty("handover");
    let start_observer = |mut command: Command| {
        let observer = Process::start("observer", &mut command, world.directory.path());
        world.wait_ready();
        observer
    };
    let observer = start_observer(world.observer_command());
    let [create, start, stop] = counts(&world);
    let runc = Runc::new(&world);
    // It has no handler for SIGTERM.
    runc.configure("handed", &["/bin/sleep", "1000"]);
    assert_eq!(runc.run(&["create", "handed"]).code, 0);
    assert!(observer.terminate().success());

    let observer = start_observer(crate::probes::reload::of_another_build(&world, &world.observer_command()));
    assert_eq!(runc.run(&["start", "handed"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop]);
    assert_eq!(runc.run(&["kill", "handed", "TERM"]).code, 0);
    assert!(observer.terminate().success());

    let _ = convert_pins(&world, 1, |counters| counters);
    let _observer = start_observer(world.observer_command());
    assert_eq!(runc.run(&["kill", "handed", "KILL"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop + 1.0]);
    let escalations = world.agent_metrics().sum("warren_container_stop_escalations_total", &[]);
    assert_eq!(escalations, 1.0, "the stop began before the upgrade");
}

/// Measurements of a container whose workload is not yet known wait in the map `UNNAMED`. The agent adds them to the
/// workload in several steps, and may be killed in between.
#[test]
fn measurements_are_counted_once_when_the_agent_dies() {
    let mut world = World::empty("unnamed");
    world.start_observer(&[]);
    let [create, start, stop] = counts(&world);
    assert!(world.agent.take().expect("it runs").terminate().success());
    {
        let runc = Runc::new(&world);
        runc.configure("held", &ARGUMENTS);
        assert_eq!(runc.run(&["create", "held"]).code, 0);
        assert_eq!(runc.run(&["start", "held"]).code, 0);
        runc.wait_for_handler("held");
        assert_eq!(runc.run(&["kill", "held", "TERM"]).code, 0);
    }

    // Simulates an agent that was killed after it had written the group's new value and before it removed the record.
    let open = |name: &str| MapData::from_pin(layout(&world).join(name)).and_then(Map::from_map_data).expect("a map");
    let mut records: HashMap<_, UnnamedKey, Unnamed> = open("UNNAMED").try_into().expect("records");
    let mut durations: HashMap<_, RecordKey, Histogram> = open("CONTAINER_DURATIONS").try_into().expect("durations");
    let is_start =
        |(key, record): &(UnnamedKey, Unnamed)| key.kind == duration::START && record.id.starts_with(b"held");
    let (key, mut record) = records.iter().flatten().find(is_start).expect("the start waits for the agent");
    record.to = RecordKey { group: group::UNASSIGNED, kind: duration::START as u16, by_agent: 1 };
    (record.count, record.sum_ns) = (1, record.duration_ns);
    records.insert(key, record, 0).expect("writable");
    let mut written = Histogram::EMPTY;
    written.observe(record.duration_ns);
    durations.insert(record.to, written, 0).expect("writable");

    world.start_observer(&[]);
    until_counts(&world, [create + 1.0, start + 1.0, stop + 1.0]);
    assert!(records.iter().flatten().next().is_none(), "nothing waits");
}

/// Version 1 of the counts' format counted containers per node, not per workload: the migration adds these totals to
/// the workload `unknown`. The earliest agents of that version stored no generation number with their pinned maps.
#[test]
fn counts_of_the_first_version_are_kept() {
    let mut world = World::empty("first-counts");
    world.start_observer(&[]);
    assert!(world.agent.take().expect("it runs").terminate().success());
    let first = convert_pins(&world, 1, |counters| counters + 8);
    let pin = |name: &str| first.join(name);
    let open = |name: &str| MapData::from_pin(pin(name)).and_then(Map::from_map_data).expect("a map");
    for map in ["CONTAINER_DURATIONS", "CONTAINER_COUNTS", "UNNAMED", "GROUP_NAMES"] {
        fs::remove_file(pin(map)).expect("it is there");
    }
    // In version 1, counter 6 counted completed exits, and counter 10 the DNS queries that were sent.
    let mut counters: PerCpuArray<_, u64> = open("COUNTERS").try_into().expect("counters");
    for (index, count) in [(6, 1), (10, 5)] {
        let cpus = counters.get(&index, 0).expect("readable").len();
        let counts = PerCpuValues::try_from(vec![count; cpus]).expect("one for each CPU");
        counters.set(index, counts, 0).expect("writable");
    }
    let cpus = counters.get(&6, 0).expect("readable").len() as f64;
    let mut durations = Array::<_, [u64; 241]>::create(4, 0).expect("made");
    let mut stops = [0; 241];
    (stops[0], stops[200]) = (7_000_000_000, 3);
    durations.set(2, stops, 0).expect("writable");
    durations.pin(pin("DURATIONS")).expect("bpffs takes it");
    let mut names = HashMap::<_, u32, [u8; 64]>::create(4096, 0).expect("made");
    names.insert(3, [b'x'; 64], 0).expect("writable");
    names.pin(pin("GROUP_NAMES")).expect("bpffs takes it");
    let [epoch, programs, ..] = meta(&first).get(&0, 0).expect("readable");
    let mut note = Array::<_, [u64; 2]>::create(1, 0).expect("made");
    note.set(0, [epoch, programs], 0).expect("writable");
    fs::remove_file(pin("META")).expect("it is there");
    note.pin(pin("META")).expect("bpffs takes it");

    world.start_observer(&[]);
    let metrics = world.agent_metrics();
    let unknown = "workload=\"unknown\"";
    assert_eq!(metrics.sum("warren_container_exits_total", &[unknown, "reason=\"completed\""]), cpus);
    assert_eq!(metrics.sum("warren_container_exits_total", &[]), cpus);
    assert_eq!(metrics.sum("warren_dns_sent_total", &[]), 5.0 * cpus);
    assert_eq!(metrics.sum("warren_container_stop_duration_seconds_count", &[unknown]), 3.0);
    assert_eq!(metrics.sum("warren_container_stop_duration_seconds_sum", &[unknown]), 7.0);
    assert!(metrics.text.contains(&"x".repeat(64)), "{}", metrics.text);
    assert_eq!(meta(&layout(&world)).get(&0, 0).expect("readable")[0], epoch);
}

#[test]
fn a_pin_directory_outside_bpffs_is_rejected() {
    let world = World::empty("no-bpffs");
    let mut observer = World::binary("warren-agent");
    let place = world.path("pins");
    observer.args(["observe", "--metrics-addr", "127.0.0.1:0"]).arg("--bpf-pin-dir").arg(&place);
    let refused = World::run(&mut observer).failed(1);
    assert!(refused.contains("is not on a BPF filesystem"), "{refused}");
    let mounts = fs::read_to_string("/proc/self/mounts").expect("readable");
    assert!(!place.exists() && !mounts.contains(&*world.directory.path().to_string_lossy()), "{mounts}");
}

/// Returns a command that runs a shell script in new namespaces. The script gets the observer's command as arguments.
pub(crate) fn unshared(namespaces: &[&str], script: &str, observer: &Command) -> Command {
    let mut command = Command::new("unshare");
    command.args(namespaces).args(["sh", "-c", script, "sh"]).arg(observer.get_program()).args(observer.get_args());
    command.envs(observer.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

/// In a Kubernetes pod without `hostPID`, the agent runs in a PID namespace of its own.
#[test]
fn the_hosts_proc_filesystem_is_enough_without_its_pid_namespace() {
    let world = World::empty("host-proc");
    let runc = Runc::new(&world);
    let id = "5eed".repeat(16);
    runc.configure(&id, &ARGUMENTS);
    assert_eq!(runc.run(&["run", "--detach", &id]).code, 0);
    runc.wait_for_handler(&id);

    let [proc, cgroups] = ["host/proc", "host/cgroup"].map(|path| world.path(path));
    for directory in [&proc, &cgroups] {
        fs::create_dir_all(directory).expect("writable");
    }
    let script = format!(
        "mount --rbind /proc {} && mount --rbind /sys/fs/cgroup {} && mount -t proc proc /proc && \
         mount -t tmpfs tmpfs /sys/fs/cgroup && exec \"$@\"",
        proc.display(),
        cgroups.display()
    );
    let mut observer = world.observer_command();
    observer.arg("--proc-root").arg(&proc).arg("--cgroup-root").arg(&cgroups);
    let mut command = unshared(&["--mount", "--pid", "--fork", "--kill-child"], &script, &observer);
    let _observer = Process::start("observer", &mut command, world.directory.path());
    world.wait_ready();
    // The stop of a container that ran before the agent is only timed if its first process is known.
    let [create, start, stop] = counts(&world);
    assert_eq!(runc.run(&["kill", &id, "TERM"]).code, 0);
    until_counts(&world, [create, start, stop + 1.0]);
}

#[test]
fn a_wrong_proc_root_is_rejected() {
    let world = World::empty("proc-root");
    let mut observer = world.observer_command();
    let refused = World::run(observer.arg("--proc-root").arg(world.directory.path())).failed(2);
    assert!(refused.contains("--proc-root"), "{refused}");
}

#[test]
fn each_reason_for_missing_probes_has_a_name() {
    const BPFFS: &str = "mount -t bpf bpf /sys/fs/bpf";
    const READ_ONLY: &str = "mount -t bpf bpf /sys/fs/bpf && mount -o remount,bind,ro /sys/fs/bpf";
    let world = World::empty("reasons");
    let exclusive = attach_exclusive_program(&world);
    // Only the agent sees these mounts. CAP_SYS_ADMIN is dropped too, because it grants what the other capabilities do.
    for (prepare, dropped, reason) in [
        (BPFFS, "-bpf,-sys_admin", "no_cap_bpf"),
        (BPFFS, "-perfmon,-sys_admin", "no_cap_perfmon"),
        (BPFFS, "-net_admin,-sys_admin", "no_cap_net_admin"),
        ("mount -t tmpfs tmpfs /sys/fs/bpf", "-sys_admin", "no_bpffs"),
        (READ_ONLY, "-sys_admin", "bpffs_read_only"),
        ("mount -t tmpfs tmpfs /sys/kernel/btf", "-sys_boot", "no_btf"),
        ("mount -t bpf bpf /sys/fs/bpf && umount -l /sys/fs/cgroup", "-sys_admin", "no_cgroup2"),
        (BPFFS, "-sys_admin", "exclusive_program"),
    ] {
        // The shell of busybox prefers its own `setpriv`, which lacks this option.
        let script = format!("{prepare} && exec {} --bounding-set={dropped} \"$@\"", find("setpriv").display());
        let mut observer = world.observer_command();
        observer.args(["--dns-cgroup", &exclusive, "--exit-delay-s", "600"]);
        let process = Process::start(reason, &mut unshared(&["--mount"], &script, &observer), world.directory.path());
        let (status, ready) = until(reason, || world.get(world.agent_port, "/ready"));
        assert!(status == 503 && ready.contains(&format!("{reason}: ")), "{reason}: {ready}");
        assert_eq!(world.agent_metrics().sum("warren_probes_absent", &[&format!("reason=\"{reason}\"")]), 1.0);
        assert!(process.log().contains(&format!("reason=\"{reason}\"")), "{}", process.log());
        assert_eq!(process.terminate().code(), Some(1));
    }
    // Without `--exit-delay-s`, the agent exits at once.
    let script = "mount -t tmpfs tmpfs /sys/kernel/btf && exec \"$@\"";
    let refused = World::run(&mut unshared(&["--mount"], script, &world.observer_command())).failed(1);
    assert!(refused.starts_with("error: no_btf: "), "{refused}");
}

/// Creates the world's cgroup with an eBPF program for outgoing packets, attached so that no other such program can be
/// attached. Returns the cgroup's path. The program is removed with it.
fn attach_exclusive_program(world: &World) -> String {
    const BPF_PROG_ATTACH: libc::c_long = 8;
    const BPF_CGROUP_INET_EGRESS: i32 = 1;
    let path = world.cgroup_parent();
    let directory = HostPaths::default().cgroup2().expect("cgroup v2").join(path.trim_start_matches('/'));
    fs::create_dir(&directory).expect("a cgroup");
    let cgroup = fs::File::open(directory).expect("readable");
    let mut programs = aya::Ebpf::load(warren_agent_probes::OBJECT).expect("the object loads");
    let program: &mut CgroupSkb = programs.program_mut("empty").expect("there").try_into().expect("its kind");
    program.load().expect("the verifier accepts it");
    // The last field has no flag BPF_F_ALLOW_MULTI. aya would create a link, which always allows other programs.
    let attributes = [cgroup.as_raw_fd(), program.fd().expect("loaded").as_fd().as_raw_fd(), BPF_CGROUP_INET_EGRESS, 0];
    // SAFETY: the kernel only reads these bytes, which are the first fields of `bpf_attr` for this command.
    let attached =
        unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_ATTACH, attributes.as_ptr(), size_of_val(&attributes)) };
    assert_eq!(attached, 0, "{}", std::io::Error::last_os_error());
    path
}

#[test]
fn the_agent_drops_capabilities_after_loading_probes() {
    let mut world = World::empty("capabilities");
    world.start_observer(&[]);
    let process = world.agent.as_ref().expect("it runs").id();
    let threads: Vec<_> = fs::read_dir(format!("/proc/{process}/task")).expect("it runs").flatten().collect();
    assert!(threads.len() > 1);
    for thread in threads {
        let status = fs::read_to_string(thread.path().join("status")).expect("readable");
        let field =
            |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).expect("there").trim().to_owned();
        // DAC_OVERRIDE, DAC_READ_SEARCH, NET_BIND_SERVICE and BPF at most.
        let kept = 1 << 1 | 1 << 2 | 1 << 10 | 1_u64 << 39;
        for set in ["CapPrm:", "CapEff:", "CapInh:"] {
            let held = u64::from_str_radix(&field(set), 16).expect("a mask");
            assert_eq!(held & !kept, 0, "{set} {held:x}");
        }
        assert_eq!(field("NoNewPrivs:"), "1");
    }
}

#[test]
fn one_agent_at_a_time_uses_the_pins() {
    let mut world = World::with_containerd("pins");
    world.start_observer(&[]);
    let mut second = World::binary("warren-agent");
    second.args(["observe", "--metrics-addr", "127.0.0.1:0"]).arg("--bpf-pin-dir").arg(world.pins());
    let refused = World::run(&mut second).failed(1);
    assert!(refused.contains("another agent uses the pins"), "{refused}");
}

#[test]
fn programs_only_named_like_a_runtime_are_ignored() {
    let mut world = World::empty("forged");
    world.start_observer(&[]);
    let runc = Runc::new(&world);
    let failures = || world.agent_metrics().sum("warren_container_start_failures_total", &[]);
    let ([create, start, stop], failed) = (counts(&world), failures());
    // Root in an ordinary container runs copies of busybox that are named like runtimes, one of them in a user
    // namespace where it has all capabilities.
    let script = "cp /bin/busybox /tmp/runc; ln -s runc /tmp/youki; cd /tmp; ./runc false create x; ./youki create y; \
        ./runc sh -c true start z; busybox unshare -r sh -c './runc false create u; :' || exit 9; echo; trap 'exit 0' TERM; while :; do sleep 0.05; done";
    runc.configure_with("host", &["/bin/sh", "-c", script], |config| {
        config["mounts"].as_array_mut().expect("mounts").push(json!({
            "destination": "/tmp", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "nodev"],
        }));
        // Docker and Kubernetes grant it by default. Mapping root into a user namespace needs it.
        for set in ["bounding", "effective", "permitted"] {
            config["process"]["capabilities"][set].as_array_mut().expect("names").push("CAP_SETFCAP".into());
        }
    });
    assert_eq!(runc.run(&["create", "host"]).code, 0);
    assert_eq!(runc.run(&["start", "host"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop]);
    // The shell sets its trap only after all of these programs have run.
    runc.wait_for_handler("host");
    assert_eq!(runc.run(&["kill", "host", "TERM"]).code, 0);
    until_counts(&world, [create + 1.0, start + 1.0, stop + 1.0]);
    assert_eq!(failures() - failed, 0.0);
}
