//! Volumes: lifetime, placement, drivers, and exclusive access.

use std::{
    ffi::CString,
    fs,
    os::fd::AsRawFd as _,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use rustix::mount::{MountFlags, UnmountFlags};
use serde_json::Value;
use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Inside, Process, Registry, RegistryOptions, World, find, image_name, run, until,
};

fn create_volume(world: &World, arguments: &[&str]) {
    let _ = world.warren(&[&["volume", "create"][..], arguments].concat()).succeeded();
}

fn inspect(world: &World, name: &str) -> Value {
    let shown = world.warren(&["volume", "inspect", name, "--format", "json"]).succeeded();
    serde_json::from_str(&shown).expect("JSON")
}

fn replaced(world: &World, service: &str, before: &Inside) -> Inside {
    let _ = before.shell(world, "kill -9 -1; kill -TERM 1");
    until("another runs", || Inside::all(world, service).into_iter().find(|container| container.id != before.id))
}

#[test]
fn a_volume_outlives_containers_until_it_is_deleted() {
    let mut world = World::with_warren("volume");
    create_volume(&world, &["data", "--label", "team=blue"]);
    let options = ["--mount", "type=volume,source=data,target=/data", "--restart-delay", "10ms"];
    let first = Inside::of(&world, "db", &options);
    assert_eq!(first.shell(&world, "echo kept > /data/file").0, 0);
    let second = replaced(&world, "db", &first);
    assert_eq!(second.shell(&world, "cat /data/file").1, "kept\n");
    // Another service mounts it read-only.
    let reader = Inside::of(&world, "reader", &["--mount", "type=volume,source=data,target=/in,readonly"]);
    assert_eq!(reader.shell(&world, "cat /in/file").1, "kept\n");
    assert_ne!(reader.shell(&world, "touch /in/no").0, 0);
    let volume = inspect(&world, "data");
    assert_eq!(volume["usedBy"], serde_json::json!(["db", "reader"]));
    assert_eq!(volume["labels"]["team"], "blue");
    assert_eq!(volume["nodeId"].as_str(), Some(second.node.as_str()), "it is where its first container was");
    let directory = world.path("agent/volumes/data").join(volume["id"].as_str().expect("an id"));
    assert!(directory.join("file").exists());
    let mounts = ["operation=\"mount\"", "result=\"success\""];
    assert_eq!(world.agent_metrics().sum("warren_volume_operations_total", &mounts), 3.0);
    // After a restart of the manager and the agent, the volume and its users are still known.
    world.agent.take().expect("it runs").kill();
    world.manager.take().expect("it runs").kill();
    world.start_manager();
    world.start_agent(&[]);
    world.wait_ready();
    let in_use = world.warren(&["volume", "rm", "data"]).failed(1);
    assert!(in_use.contains("volume \"data\" is in use by db, reader"), "{in_use}");
    let _ = world.warren(&["service", "rm", "reader", "--wait"]).succeeded();
    // With `--force` the volume is deleted when its containers are gone; until then they keep it.
    let _ = world.warren(&["volume", "rm", "data", "--force"]).succeeded();
    assert_eq!(second.shell(&world, "cat /data/file").1, "kept\n");
    // The volume's data is deleted with the last container.
    let _ = world.warren(&["service", "scale", "db", "0"]).succeeded();
    let _ = world.warren(&["service", "rm", "db", "--wait"]).succeeded();
    until("its data is gone", || (!directory.exists()).then_some(()));
    assert_eq!(world.manager_metrics().sum("warren_volumes_total", &[]), 0.0);
    assert_eq!(
        world.agent_metrics().sum("warren_volume_operations_total", &["operation=\"remove\"", "result=\"success\""]),
        1.0
    );
    // An unused volume is removed without `--force`, and its name can be reused.
    create_volume(&world, &["data"]);
    let _ = world.warren(&["volume", "rm", "data"]).succeeded();
}

#[test]
fn one_container_at_a_time_has_an_exclusive_volume() {
    let world = World::with_warren("exclusive");
    create_volume(&world, &["own", "--exclusive"]);
    let options = ["--mount", "type=volume,source=own,target=/data", "--restart-delay", "10ms"];
    let first = Inside::of(&world, "db", &options);
    let other = ["service", "create", "other", "--image", image_name()];
    let _ = world.warren(&[&other[..], &options].concat()).succeeded();
    let waiting = |service: &str| {
        world.container_when(service, "it waits", |c| {
            c["status"]["message"]
                .as_str()
                .is_some_and(|message| message.contains("an exclusive volume is used by another container"))
        })
    };
    let _ = waiting("other");
    // When the volume becomes free, the container that has waited longest gets it, and the previous user waits.
    let _ = first.shell(&world, "kill -9 -1; kill -TERM 1");
    until("the other has it now", || (Inside::all(&world, "other").len() == 1).then_some(()));
    let _ = waiting("db");
    let _ = world.warren(&["service", "rm", "other", "--wait"]).succeeded();
    until("it has it again", || (Inside::all(&world, "db").len() == 1).then_some(()));
}

#[test]
fn volumes_can_be_bind_mounts_or_tmpfs() {
    let world = World::with_warren("types");
    let shared = world.path("shared");
    fs::create_dir(&shared).expect("writable");
    fs::write(shared.join("file"), "the node's").expect("writable");
    create_volume(&world, &["bound", "--opt", "type=bind", "--opt", &format!("device={}", shared.display())]);
    create_volume(&world, &["memory", "--opt", "type=tmpfs", "--opt", "o=size=1m,nosuid,mode=0750"]);
    let options = [
        "--mount",
        "type=volume,source=bound,target=/bound",
        "--mount",
        "type=volume,source=memory,target=/memory",
        "--restart-delay",
        "10ms",
    ];
    let inside = Inside::of(&world, "both", &options);
    assert_eq!(inside.shell(&world, "cat /bound/file").1, "the node's");
    let memory = inside.mount("/memory");
    for part in ["tmpfs", "size=1024k", "nosuid", "mode=750"] {
        assert!(memory.contains(part), "{part} is not in {memory}");
    }
    // A tmpfs volume is shared by containers that run at the same time, and lost with the last of them.
    let again = Inside::of(&world, "again", &options);
    assert_eq!(inside.shell(&world, "echo here > /memory/x").0, 0);
    assert_eq!(again.shell(&world, "cat /memory/x").1, "here\n");
    let mounted = || {
        fs::read_to_string("/proc/self/mounts")
            .expect("readable")
            .contains(&world.path("agent/volumes").display().to_string())
    };
    assert!(mounted());
    let _ = world.warren(&["service", "rm", "both", "again", "--wait"]).succeeded();
    until("it is unmounted", || (!mounted()).then_some(()));
    let _ = world.warren(&["volume", "rm", "bound", "memory"]).succeeded();
    assert!(shared.join("file").exists(), "a bound directory is not the volume's to remove");

    // An unreachable file server is reported in a readable message.
    create_volume(
        &world,
        &["remote", "--opt", "type=nfs", "--opt", "device=:/export", "--opt", "o=addr=127.0.0.1,vers=4"],
    );
    let nfs = [
        "service",
        "create",
        "nfs",
        "--image",
        image_name(),
        "--restart",
        "never",
        "--mount",
        "type=volume,source=remote,target=/r",
    ];
    let _ = world.warren(&nfs).succeeded();
    let failed = world.container_when("nfs", "it fails", |c| c["status"]["state"] == "CONTAINER_STATE_FAILED");
    assert!(failed["status"]["message"].as_str().unwrap_or_default().starts_with("volume \"remote\": "), "{failed}");
    assert_eq!(inspect(&world, "remote")["nodeId"], Value::Null, "every node could mount it");

    for (arguments, field) in [
        (&["../x"][..], "NAME"),
        (&["x", "--driver", "ceph"], "--driver"),
        (&["x", "--opt", "type=ext4"], "--opt type"),
        (&["x", "--opt", "device=/x"], "--opt type"),
        (&["x", "--opt", "type=bind", "--opt", "device=x"], "--opt device"),
        (&["x", "--opt", "type=nfs", "--opt", "device=:/x"], "--opt o"),
        (&["x", "--opt", "size=1"], "--opt"),
    ] {
        let error = world.warren(&[&["volume", "create"][..], arguments].concat()).failed(2);
        assert!(error.starts_with(&format!("error: {field}: ")), "{error}");
    }
    let missing = ["service", "create", "x", "--image", "x", "--mount", "type=volume,source=nobody,target=/x"];
    let missing = world.warren(&missing).failed(2);
    assert!(missing.contains("--mount: there is no volume \"nobody\""), "{missing}");
}

/// The kernel's NFS server, in this test's network namespace, which exports one directory to all clients.
struct FileServer {
    _mountd: Process,
    directory: PathBuf,
}

impl FileServer {
    fn start(world: &World) -> Self {
        let directory = world.path("exported");
        fs::create_dir(&directory).expect("writable");
        let _ = run("mount", &["-t", "nfsd", "nfsd", "/proc/fs/nfsd"]).succeeded();
        fs::create_dir_all("/var/lib/nfs").expect("writable");
        for table in ["etab", "rmtab"] {
            fs::write(format!("/var/lib/nfs/{table}"), "").expect("writable");
        }
        let exported = format!("*:{}", directory.display());
        // An exported tmpfs has no device to identify it, so it needs an `fsid`.
        let options = "rw,fsid=0,no_root_squash,no_subtree_check,insecure";
        let _ = run("exportfs", &["-o", options, &exported]).succeeded();
        let mut mountd = Command::new(find("rpc.mountd"));
        let mountd =
            Process::start("mountd", mountd.args(["--foreground", "-N", "2", "-N", "3"]), world.directory.path());
        // A short grace period, since no client had files open before.
        let _ = run("rpc.nfsd", &["-N", "3", "--port", "2049", "--grace-time", "10", "2"]).succeeded();
        Self { _mountd: mountd, directory }
    }
}

impl Drop for FileServer {
    fn drop(&mut self) {
        let _ = run("rpc.nfsd", &["0"]);
        let _ = run("exportfs", &["-ua"]);
        let _ = run("umount", &["/proc/fs/nfsd"]);
    }
}

#[test]
#[ignore = "a kernel with NFS is needed: `cargo xtask kernels` has some"]
fn an_nfs_export_can_be_a_volume() {
    let world = World::with_warren("nfs");
    let server = FileServer::start(&world);
    fs::write(server.directory.join("file"), "the server's").expect("writable");
    let options = "o=addr=localhost,vers=4.2,soft,timeo=50,nosuid";
    create_volume(&world, &["remote", "--opt", "type=nfs", "--opt", "device=:/", "--opt", options]);
    let inside = Inside::of(&world, "user", &["--mount", "type=volume,source=remote,target=/remote"]);
    assert_eq!(inside.shell(&world, "cat /remote/file").1, "the server's");
    assert_eq!(inside.shell(&world, "echo the container > /remote/answer").0, 0);
    assert_eq!(fs::read_to_string(server.directory.join("answer")).expect("readable"), "the container\n");
    let mount = inside.mount("/remote");
    assert!(mount.contains(" nfs4 ") && mount.contains("nosuid"), "{mount}");
    let _ = world.warren(&["service", "rm", "user", "--wait"]).succeeded();
    until("it is unmounted", || {
        (!fs::read_to_string("/proc/self/mounts").expect("readable").contains(" nfs4 ")).then_some(())
    });
    assert!(server.directory.join("answer").exists(), "what the server has is not the volume's to remove");
    // The kernel still sends requests to the server after the mount has disappeared from the list, so the server stops
    // last.
    drop(world);
    drop(server);
}

/// A file system that never responds, like one whose server is down: every access blocks.
struct Hung {
    path: PathBuf,
    _unanswered: fs::File,
}

impl Hung {
    fn on(path: PathBuf) -> Self {
        fs::create_dir(&path).expect("writable");
        let device = fs::File::options().read(true).write(true).open("/dev/fuse").expect("FUSE");
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        let options = CString::new(options).expect("no zero");
        rustix::mount::mount("hung", &path, "fuse", MountFlags::empty(), options.as_c_str()).expect("mounted");
        Self { path, _unanswered: device }
    }
}

impl Drop for Hung {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.path, UnmountFlags::DETACH);
    }
}

#[test]
fn a_hanging_file_system_blocks_only_its_volume() {
    let mut world = World::with_warren("hung");
    let hung = Hung::on(world.path("hung"));
    create_volume(&world, &["bad", "--opt", "type=bind", "--opt", &format!("device={}", hung.path.display())]);
    create_volume(&world, &["good"]);
    let arguments = ["service", "create", "stuck", "--image", image_name(), "--replicas", "3"];
    let _ = world.warren(&[&arguments[..], &["--mount", "source=bad,target=/data"]].concat()).succeeded();
    let began = Instant::now();
    world.create("fine", 3, &["--mount", "source=good,target=/data"], EXIT_ON_SIGTERM);
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
    assert_eq!(world.get(world.agent_port, "/ready").map(|(status, _)| status), Some(200));
    let stuck = world.containers("stuck");
    assert!(stuck.len() == 3 && stuck.iter().all(|one| !one["status"]["pid"].is_number()), "{stuck:?}");
    // Other containers can be started and stopped, and the agent can be restarted.
    let _ = world.warren(&["service", "scale", "fine", "1", "--wait"]).succeeded();
    let began = Instant::now();
    let _ = world.agent.take().expect("it runs").terminate();
    assert!(began.elapsed() < Duration::from_secs(30), "{:?}", began.elapsed());
    world.start_agent(&[]);
    world.wait_ready();
    let _ = world.warren(&["service", "scale", "fine", "2", "--wait"]).succeeded();
    // When the file system responds again or is given up, waiting containers continue and can be removed.
    drop(hung);
    let _ = world.warren(&["service", "rm", "stuck", "fine", "--wait"]).succeeded();
    let _ = world.warren(&["volume", "rm", "bad", "good"]).succeeded();
}

#[test]
fn containers_are_scheduled_where_their_volume_is() {
    let world = World::empty("affinity");
    let network = world.cgroup_parent().trim_start_matches('/').to_owned();
    let _ = run("ip", &["netns", "add", &network]).succeeded();
    let mut world = world.and_containerd();
    world.start_manager();
    world.start_agent(&[]);
    let second = world.start_other_agent("node-2", &network, &[]);
    until("both nodes are ready", || {
        (world.warren(&["node", "ls"]).succeeded().matches("ready").count() == 2).then_some(())
    });
    create_volume(&world, &["far", "--node", "node-2"]);
    create_volume(&world, &["near"]);
    world.create("far", 3, &["--mount", "type=volume,source=far,target=/data"], EXIT_ON_SIGTERM);
    world.create("near", 3, &["--mount", "type=volume,source=near,target=/data"], EXIT_ON_SIGTERM);
    let nodes = |service: &str| {
        let mut nodes: Vec<_> = Inside::all(&world, service).into_iter().map(|container| container.node).collect();
        nodes.dedup();
        nodes
    };
    assert_eq!(nodes("far").len(), 1);
    assert_eq!(nodes("near").len(), 1, "the first decides for all");
    assert_eq!(inspect(&world, "far")["nodeId"].as_str(), nodes("far").first().map(String::as_str));
    // While the volume's node is down, its containers stay pending even if other nodes have room.
    let _ = world.warren(&["service", "rm", "far", "near", "--wait"]).succeeded();
    // SIGTERM, not SIGKILL: the agent may still be deleting tasks.
    let _ = second.terminate();
    until("the node is down", || world.warren(&["node", "ls"]).succeeded().contains("down").then_some(()));
    let again = ["service", "create", "far", "--image", image_name(), "--mount", "type=volume,source=far,target=/data"];
    let _ = world.warren(&again).succeeded();
    let waiting = world.container_when("far", "it waits", |c| c["status"]["state"] == "CONTAINER_STATE_PENDING");
    let message = waiting["status"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("1 a volume is on another node") && message.contains("1 without heartbeat"), "{message}");
    let _ = run("ip", &["netns", "del", &network]);
}

/// Builds a layer with a directory that belongs to the demo user, and files in it.
fn layer_with_data() -> Vec<u8> {
    let mut layer = tar::Builder::new(Vec::new());
    let mut add = |path: &str, kind: tar::EntryType, mode: u32, owner: u64, content: &str| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(owner);
        header.set_gid(owner);
        header.set_mtime(1_000_000_000);
        if kind == tar::EntryType::Symlink {
            header.set_size(0);
            layer.append_link(&mut header, path, content).expect("appended");
        } else {
            header.set_size(content.len() as u64);
            layer.append_data(&mut header, path, content.as_bytes()).expect("appended");
        }
    };
    add("data", tar::EntryType::Directory, 0o2750, 1000, "");
    add("data/seed", tar::EntryType::Regular, 0o600, 1000, "from the image\n");
    add("data/sub", tar::EntryType::Directory, 0o700, 33, "");
    add("data/sub/passwd", tar::EntryType::Symlink, 0o777, 0, "/etc/shadow");
    add("by-link", tar::EntryType::Symlink, 0o777, 0, "/data");
    layer.into_inner().expect("written")
}

#[test]
fn a_new_volume_is_filled_from_the_image() {
    let world = World::with_warren("seeded");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let _ = registry.push_with(&world.path("demo.tar"), "seeded", "v1", &[layer_with_data()], |_| {});
    let image = format!("{}/seeded:v1", registry.host);
    for name in ["one", "two", "bare"] {
        create_volume(&world, &[name]);
    }
    let service = |name: &str, image: &str, volume: &str, target: &str| {
        let mount = format!("source={volume},target={target}");
        let arguments = ["service", "create", name, "--image", image, "--user", "demo", "--mount", &mount, "--wait"];
        let _ = world.warren(&[&arguments[..], &["--", "sh", "-c", EXIT_ON_SIGTERM]].concat()).succeeded();
        Inside::only(&world, name)
    };
    let one = service("one", &image, "one", "/data");
    let (code, said) =
        one.shell(&world, "cat /data/seed; stat -c '%a %u:%g %Y' /data /data/seed; touch /data/new && echo written");
    assert_eq!(
        (code, said.as_str()),
        (0, "from the image\n2750 1000:1000 1000000000\n600 1000:1000 1000000000\nwritten\n")
    );
    let directory =
        |name: &str| world.path("agent/volumes/data").join(inspect(&world, name)["id"].as_str().expect("an id"));
    let link = fs::read_link(directory("one").join("sub/passwd")).expect("a link");
    assert_eq!(link, PathBuf::from("/etc/shadow"), "what is linked to was not followed");
    // Volumes can be mounted at a symbolic link of the image, and existing content is not overwritten.
    let two = service("two", &image, "two", "/by-link");
    assert_eq!(two.shell(&world, "cat /by-link/seed").1, "from the image\n");
    let again = service("again", &image, "one", "/data");
    assert_eq!(again.shell(&world, "rm /data/seed; ls /data").1, "new\nsub\n");
    let _ = world.warren(&["service", "rm", "again", "one", "--wait"]).succeeded();
    let third = service("third", &image, "one", "/data");
    assert_eq!(third.shell(&world, "ls /data").1, "new\nsub\n");
    // Where the image has no directory, the volume belongs to the container's user.
    let bare = service("bare", image_name(), "bare", "/no/such/place");
    let (code, said) = bare.shell(&world, "touch /no/such/place/x && stat -c '%a %u:%g' /no/such/place");
    assert_eq!((code, said.as_str()), (0, "755 1000:1000\n"));
}
