//! Other people's machines: each supported containerd, small boards, and `warren` as the only installed program.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount},
    thread::UnshareFlags,
};
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Inside, Process, Registry, RegistryOptions, World, find, image_name, until,
    without_settings,
};

use crate::{clusters::conditions::until_condition, ingress::serving::curl};

/// Prints a line, makes one DNS query, and serves HTTP.
const SERVER: &str = "trap 'exit 0' TERM; echo started | tee /tmp/index.html; nslookup -type=a web >/dev/null; \
                      httpd -p 8000 -h /tmp; while :; do sleep 1 & wait $!; done";

/// Starts a registry that has the demo image, and returns it with the image's name.
fn registry(world: &World) -> (Registry, String) {
    let registry = Registry::start(world, "registry", RegistryOptions::default());
    let archive = world.path("demo.tar");
    warren_demo_image::write(&find("busybox"), &archive).expect("an archive");
    let _ = registry.push(&archive, "demo", "v1", |_| {});
    let image = format!("{}/demo:v1", registry.host);
    (registry, image)
}

/// Runs [`SERVER`] as the service `web`, and waits until the kernel has timed it and its query.
fn run_timed(world: &World, image: &str) {
    let create = ["service", "create", "web", "--image", image, "--publish", "target=8000", "--wait"];
    let _ = world.warren(&[&create[..], &["--", "sh", "-c", SERVER]].concat()).succeeded();
    for phase in ["create", "start"] {
        until_counted(world, &format!("warren_container_{phase}_duration_seconds_count"), "source=\"kernel\"");
    }
    until_counted(world, "warren_dns_query_duration_seconds_count", "type=\"A\"");
}

fn until_counted(world: &World, metric: &str, label: &str) {
    until(metric, || (world.manager_metrics().sum(metric, &["service=\"web\"", label]) >= 1.0).then_some(()));
}

#[test]
fn a_container_and_its_dns_query_are_timed() {
    let mut world = World::with_containerd("timed");
    world.start_manager();
    world.start_agent(&["--dns-ports", "53"]);
    world.wait_ready();
    run_timed(&world, image_name());
}

#[test]
fn new_containers_use_the_chosen_oci_runtime_and_older_ones_keep_theirs() {
    let mut world = World::with_warren("runtime");
    world.create("older", 1, &[], EXIT_ON_SIGTERM);
    world.agent.take().expect("it runs").kill();
    for (program, cause) in [("crnu", "no such program is on PATH"), ("/etc/passwd", "not an executable file")] {
        let refusal = World::run(world.agent_command().args(["--oci-runtime", program]));
        assert!(refusal.code == 2 && refusal.stderr.contains(cause), "{}", refusal.stderr);
    }
    // crun refuses hybrid cgroups; `cargo xtask kernels` runs this test with it.
    let real = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { "crun" } else { "runc" };
    let (chosen, calls) = (world.path("chosen"), world.path("calls"));
    fs::write(&chosen, format!("#!/bin/sh\necho \"$@\" >>{}\nexec {real} \"$@\"\n", calls.display()))
        .expect("writable");
    fs::set_permissions(&chosen, fs::Permissions::from_mode(0o755)).expect("its own file");
    world.start_agent(&["--dns-ports", "53", "--oci-runtime", &chosen.to_string_lossy()]);
    world.wait_ready();
    run_timed(&world, image_name());

    for (service, is_new) in [("older", false), ("web", true)] {
        let id = Inside::only(&world, service).id;
        assert_eq!(world.warren(&["container", "exec", &id, "--", "sh", "-c", "exit 3"]).code, 3);
        let _ = world.warren(&["service", "rm", service, "--wait"]).succeeded();
        assert_eq!(fs::read_to_string(&calls).expect("it was called").contains(&id), is_new, "{service}");
    }
    until_counted(&world, "warren_container_stop_duration_seconds_count", "source=\"kernel\"");
    until("nothing is left", || world.leftovers().is_empty().then_some(()));
}

#[test]
fn an_agent_that_dies_while_tasks_are_created_leaves_no_shim() {
    // Freezes the shim, so that it misses containerd's request to end. The working directory is the task's bundle.
    const RUNTIME: &str = r#"#!/bin/sh
case "$*" in *" create "*) [ -e "$0.mended" ] || { kill -STOP $PPID; pwd >>"$0.calls"; exit 1; } esac
exec runc "$@"
"#;
    let mut world = World::with_containerd("stray-shim");
    let (runtime, calls) = (world.path("slow"), world.path("slow.calls"));
    fs::write(&runtime, RUNTIME).expect("writable");
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755)).expect("its own file");
    world.start_manager();
    world.start_agent(&["--oci-runtime", &runtime.to_string_lossy()]);
    world.wait_ready();

    for name in ["kept", "removed"] {
        let _ = world.try_create(name, &[], EXIT_ON_SIGTERM).succeeded();
    }
    let bundles = until("both hang", || fs::read_to_string(&calls).ok().filter(|it| it.lines().count() == 2));
    world.agent.take().expect("it runs").kill();
    until("containerd has given up", || bundles.lines().all(|bundle| !Path::new(bundle).exists()).then_some(()));
    let strays = world.shims();
    assert_eq!(strays.len(), 2);
    let first = world.containers("kept")[0]["id"].clone();

    fs::write(world.path("slow.mended"), "").expect("writable");
    let _ = world.warren(&["service", "rm", "removed"]).succeeded();
    world.start_agent(&[]);
    let _ = world.warren(&["service", "wait", "kept", "--timeout", "60"]).succeeded();
    assert_eq!(Inside::only(&world, "kept").id, first);
    until("the first shims are gone", || world.shims().iter().all(|shim| !strays.contains(shim)).then_some(()));
}

/// Takes a node with an empty containerd through the life of a pulled image and its container.
fn a_fresh_node_works(version: &str) {
    let mut world = World::empty("fresh");
    world.start_containerd_of(version);
    let (_registry, image) = registry(&world);
    let options = ["--dns-ports", "53", "--keep-images-h", "0.001"];
    world.start_manager();
    world.start_agent(&options);
    world.wait_ready();
    run_timed(&world, &image);
    let images = |world: &World| world.ctr(&["images", "ls"]).succeeded();
    assert!(images(&world).contains("warren.last-used="), "{}", images(&world));

    let tasks = world.tasks();
    world.agent.take().expect("it runs").kill();
    world.start_agent(&options);
    world.wait_ready();
    assert_eq!(world.tasks(), tasks);
    let executed = world.warren(&["container", "exec", "web-1", "--", "sh", "-c", "cat /tmp/index.html; exit 3"]);
    assert_eq!((executed.code, executed.stdout.as_str()), (3, "started\n"), "{}", executed.stderr);
    let logs = world.warren(&["service", "logs", "web"]).succeeded();
    assert!(logs.contains("started"), "{logs}");

    let _ = world.warren(&["service", "scale", "web", "0", "--wait"]).succeeded();
    until_counted(&world, "warren_container_stop_duration_seconds_count", "source=\"kernel\"");
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
    until("the unused image is removed", || (!images(&world).contains("demo")).then_some(()));
    until("nothing is left", || world.leftovers().is_empty().then_some(()));
}

#[test]
fn a_fresh_node_works_with_containerd_1_6() {
    a_fresh_node_works("1.6");
}

#[test]
fn a_fresh_node_works_with_containerd_1_7() {
    a_fresh_node_works("1.7");
}

#[test]
fn a_fresh_node_works_with_containerd_2() {
    a_fresh_node_works("2");
}

/// Checks that `warren up` of an installed program times a pulled container and its DNS query, and has an ingress.
pub(crate) fn up_times_a_pulled_container(warren: &Path, containerd: &str) {
    let mut world = World::empty("installed");
    world.start_containerd_of(containerd);
    let (_registry, image) = registry(&world);
    let mut up = without_settings(warren);
    up.args(["up", "--cgroup-parent", &world.cgroup_parent(), "--label", "zone=eu", "--acme-staging"])
        .args(["--metrics-addr", &format!("127.0.0.1:{}", world.manager_port)])
        .args(["--agent-metrics-addr", &format!("127.0.0.1:{}", world.agent_port)])
        .args(["--listen-addr", &format!("127.0.0.1:{}", world.api_port), "--data-dir"])
        .arg(world.directory.path());
    for (option, path) in [
        ("--socket", world.path("w.sock")),
        ("--containerd-socket", world.containerd_socket()),
        ("--run-dir", world.path("netns")),
        ("--secrets-dir", world.path("secrets")),
        ("--bpf-pin-dir", world.pins()),
    ] {
        up.arg(option).arg(path);
    }
    world.agent = Some(Process::start("up", &mut up, world.directory.path()));
    world.wait_ready();
    assert!(world.warren(&["node", "ls", "--format", "json"]).succeeded().contains("\"agent/zone\": \"eu\""));
    run_timed(&world, &image);
    let _ = world.warren(&["ingress", "create", "web", "--service", "web", "--port", "8000"]).succeeded();
    until("the ingress answers", || (curl(&["http://127.0.0.1/"]).stdout == "started\n").then_some(()));
}

#[test]
fn warren_up_needs_no_other_program() {
    let built = World::binary("warren");
    let built = Path::new(built.get_program());
    let alone = tempfile::tempdir_in(built.parent().expect("a directory")).expect("writable");
    fs::hard_link(built, alone.path().join("warren")).expect("a link");
    up_times_a_pulled_container(&alone.path().join("warren"), "2");
}

/// Moves this thread, and the processes it starts afterwards, into a mount namespace of their own.
fn own_mounts() {
    // SAFETY: only mounts and the working directory stop being shared, and no file descriptor is affected.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }.expect("a mount namespace");
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("private mounts");
}

/// As on Raspberry Pi OS: no memory controller, and no BTF.
#[test]
fn a_small_board_runs_what_it_can_and_says_what_it_lacks() {
    let world = World::empty("board");
    own_mounts();
    mount("tmpfs", "/sys/kernel/btf", "tmpfs", MountFlags::empty(), None).expect("BTF is hidden");
    let listed = "/sys/fs/cgroup/cgroup.controllers";
    let unified = fs::read_to_string(listed).ok();
    if let Some(controllers) = &unified {
        fs::write(world.path("controllers"), controllers.replace("memory", "")).expect("writable");
        mount_bind(world.path("controllers"), listed).expect("the controller is hidden");
    } else {
        unmount("/sys/fs/cgroup/memory", UnmountFlags::DETACH).expect("a v1 hierarchy");
    }
    let mut world = world.and_containerd();
    world.start_manager();
    world.start_agent(&[]);
    until("the node is known", || (world.warren(&["node", "inspect", "node-1"]).code == 0).then_some(()));
    let said = until_condition(&world, "node-1", "memory_controller_absent", true);
    assert!(said.contains("cgroup_enable=memory"), "{said}");
    let said = until_condition(&world, "node-1", "probes_absent", true);
    assert!(said.starts_with("no_btf: ") && said.contains("CONFIG_DEBUG_INFO_BTF"), "{said}");
    if unified.is_some() {
        // The agent has read the file, and runc refuses a mount on it. `cargo xtask kernels` also boots without the
        // controller.
        unmount(listed, UnmountFlags::DETACH).expect("mounted above");
    }

    world.create("web", 1, &["--reserve-memory", "64M", "--limit-cpu", "0.5"], EXIT_ON_SIGTERM);
    until_counted(&world, "warren_container_start_duration_seconds_count", "source=\"runtime\"");
    let _ =
        world.warren(&["service", "create", "limited", "--image", image_name(), "--limit-memory", "64M"]).succeeded();
    let pending = world.container_when("limited", "it is refused", |it| it["status"]["message"].is_string());
    let why = "no suitable node (1 node: 1 cannot enforce the limit without the cgroup controller memory)";
    assert!(
        pending["status"]["state"] == "CONTAINER_STATE_PENDING" && pending["status"]["message"] == why,
        "{pending}"
    );
}

/// runc 1.2 and later clear the flags of a mount whose options say `rw`.
#[test]
fn a_writable_mount_keeps_the_restrictions_of_its_source() {
    let world = World::with_warren("restricted");
    let _ = world.warren(&["volume", "create", "data", "--opt", "type=tmpfs", "--opt", "o=noexec,nosuid"]).succeeded();
    let mounts = Inside::of(&world, "web", &["--mount", "type=volume,source=data,target=/data"]).proc("mounts");
    let data = mounts.lines().find(|line| line.contains(" /data ")).expect("the volume");
    assert!(data.contains(" rw,nosuid,nodev,noexec"), "{data}");
    let _ = world.warren(&["service", "rm", "web", "--wait"]).succeeded();
}
