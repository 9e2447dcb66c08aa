//! Which build runs when tags move and registries fail, and registries, images and archives as other tools make them.

pub(crate) mod gateway;

use std::{
    fs,
    path::PathBuf,
    process::Command,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use gateway::{Action, Gateway, redirect};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use warren_tests::{Cli as _, EXIT_ON_SIGTERM, Inside, Registry, RegistryOptions, World, image_name, run, until};

/// Runs a shell script in the world's directory, in which `$WARREN` uses the world's containerd.
fn shell(world: &World, script: &str) -> warren_tests::Output {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(world.directory.path());
    command.env_clear().envs(std::env::var("PATH").map(|path| ("PATH", path)));
    command.env("WARREN", World::binary("warren").get_program());
    World::run(command.env("WARREN_CONTAINERD_SOCKET", world.containerd_socket()))
}

/// Builds a layer with one file.
fn layer(name: &str, content: &[u8]) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, content).expect("memory");
    archive.into_inner().expect("memory")
}

/// Pushes `app:latest` with a file of `size` bytes that all are the build's number.
fn push_build(world: &World, registry: &Registry, build: u8, size: usize) -> String {
    registry.push_with(&world.path("demo.tar"), "app", "latest", &[layer("build", &vec![build; size])], |config| {
        config["config"]["Cmd"] = json!(["sh", "-c", EXIT_ON_SIGTERM]);
    })
}

/// Returns the builds that a service's containers run.
fn builds(world: &World, service: &str) -> Vec<u8> {
    Inside::all(world, service).iter().map(|container| container.proc("root/build").as_bytes()[0]).collect()
}

#[test]
fn a_failed_look_up_never_brings_back_an_older_build() {
    #[derive(Clone, Copy)]
    enum Fault {
        /// Delays the next request for longer than a manager waits for a new service's image.
        Pause,
        Outage,
    }
    let world = World::with_warren("builds");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let fault = Arc::new(Mutex::new(None));
    let current = Arc::clone(&fault);
    let gateway = Gateway::start(&registry.host, move |head| {
        let fault = *current.lock().expect("no panic");
        match fault {
            Some(Fault::Outage) => return Action::Respond("503 Unavailable\r\nRetry-After: 3600".to_owned()),
            Some(Fault::Pause) => {
                *current.lock().expect("no panic") = None;
                std::thread::sleep(Duration::from_secs(6));
            }
            None => {}
        }
        Action::Forward(head)
    });
    let set = |next| *fault.lock().expect("no panic") = next;
    let image = format!("{}/app", gateway.host);
    let create =
        |name: &str| world.warren_line(&format!("service create {name} --image {image} --restart never --wait"));

    // An image that was pulled in advance runs without its registry.
    push_build(&world, &registry, 1, 1);
    let _ = shell(&world, &format!("$WARREN image pull {image}")).succeeded();
    set(Some(Fault::Outage));
    let _ = create("web").succeeded();
    for (build, fault) in [(2, Some(Fault::Pause)), (3, None)] {
        let digest = push_build(&world, &registry, build, 1);
        set(fault);
        let _ = world.warren_line("service restart web --wait").succeeded();
        assert!(world.warren_line("service inspect web --format json").succeeded().contains(&digest));
        assert_eq!(builds(&world, "web"), [build]);
    }

    push_build(&world, &registry, 4, 1);
    set(Some(Fault::Outage));
    let error = world.warren_line("service restart web --wait").failed(1);
    assert!(error.contains("service web is unchanged") && error.contains("503"), "{error}");
    assert_eq!(builds(&world, "web"), [3]);
    // A new service gets neither the node's old tag nor the digest of another service.
    let error = create("during").failed(1);
    assert!(error.contains("503"), "{error}");
    set(Some(Fault::Pause));
    let _ = create("late").succeeded();
    assert_eq!(builds(&world, "late"), [4]);
}

#[test]
fn the_pull_policy_always_resolves_the_tag_when_containers_are_replaced() {
    let world = World::with_warren("always");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let apply = |fields: &str| {
        let spec = format!("{{image: \"{}/app\", pullPolicy: Always, {fields}}}", registry.host);
        let manifest = format!("apiVersion: warren.io/v1\nkind: Service\nmetadata: {{name: web}}\nspec: {spec}\n");
        let _ = world.apply(&manifest, &["--wait"]).succeeded();
        builds(&world, "web")
    };
    push_build(&world, &registry, 1, 1);
    assert_eq!(apply("env: {A: a}"), [1]);
    push_build(&world, &registry, 2, 1);
    assert_eq!(apply("env: {A: a}, replicas: 2"), [1, 1]);
    assert_eq!(apply("env: {A: b}"), [2]);
}

#[test]
fn tags_are_resolved_with_head_and_with_get_where_that_fails() {
    let mut world = World::with_containerd("head");
    world.start_manager();
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let digest = push_build(&world, &registry, 1, 1);
    let statuses = [None, Some("200 OK"), Some("403 Forbidden"), Some("405 Method Not Allowed")];
    for (i, status) in statuses.into_iter().enumerate() {
        let gateway = Gateway::start(&registry.host, move |head| match status {
            Some(status) if head.starts_with("HEAD") => Action::Respond(status.to_owned()),
            _ => Action::Forward(head),
        });
        let _ = world.warren_line(&format!("service create s{i} --image {}/app", gateway.host)).succeeded();
        assert_eq!((gateway.count("HEAD /"), gateway.count("GET /")), (1, usize::from(status.is_some())), "{status:?}");
        let shown = world.warren_line(&format!("service inspect s{i}")).succeeded();
        assert!(shown.contains(&digest), "{shown}");
    }
    let gateway = Gateway::start(&registry.host, |head| {
        if head.starts_with("HEAD") { Action::Respond("502 Bad Gateway".to_owned()) } else { Action::Forward(head) }
    });
    let pulled = shell(&world, &format!("for _ in 1 2; do $WARREN image pull {}/app; done", gateway.host)).succeeded();
    assert_eq!((pulled.matches(&digest).count(), gateway.count("HEAD /")), (2, 5));
}

#[test]
fn temporary_errors_are_retried_after_the_requested_time() {
    let world = World::with_warren("retries");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    push_build(&world, &registry, 1, 1);
    let times = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&times);
    let gateway = Gateway::start(&registry.host, move |head| {
        if !head.contains("/manifests/sha256:") {
            return Action::Forward(head);
        }
        let mut seen = seen.lock().expect("no panic");
        let status = ["429 Too Many\r\nRetry-After: 1", "408 Timeout", "502 Bad Gateway"].get(seen.len());
        seen.push(Instant::now());
        status.map_or(Action::Forward(head), |status| Action::Respond((*status).to_owned()))
    });
    let _ = world
        .warren_line(&format!("service create web --image {}/app --restart never --wait", gateway.host))
        .succeeded();
    let times = times.lock().expect("no panic");
    assert_eq!((times.len(), world.containers("web").len()), (4, 1));
    assert!(times[1] - times[0] >= Duration::from_secs(1), "{times:?}");
}

#[test]
fn keys_of_an_image_configuration_match_in_any_case() {
    let world = World::with_warren("keys");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    registry.push(&world.path("demo.tar"), "app", "latest", |config| {
        config["config"] = json!({ "user": "1000", "ENV": ["A=b", "UNSET"], "cmd": ["sh", "-c", EXIT_ON_SIGTERM] });
    });
    let _ = world
        .warren_line(&format!("service create web --image {}/app --restart never --wait", registry.host))
        .succeeded();
    let container = Inside::only(&world, "web");
    assert_eq!(container.status("Uid"), "1000 1000 1000 1000");
    assert!(container.proc("environ").contains("A=b"));
}

/// Starts a registry that requires a token, and writes its password to the file `login`.
fn private_registry(world: &World) -> (Registry, String) {
    let options = RegistryOptions { user: Some(("ann", "p@ss")), tokens: true, ..RegistryOptions::default() };
    let registry = Registry::start(world, "registry", options);
    fs::write(world.path("login"), "ann:p@ss").expect("writable");
    let digest = push_build(world, &registry, 1, 1);
    (registry, digest)
}

#[test]
fn credentials_reach_the_registry_behind_a_gateway_but_not_its_storage() {
    let world = World::with_containerd("gateway");
    let (registry, digest) = private_registry(&world);
    let pull =
        |from: &Gateway, name| shell(&world, &format!("$WARREN image pull {}/{name} --credentials login", from.host));
    let behind = registry.host.clone();
    let gateway = Gateway::start(&registry.host, move |head| redirect(&head.replace("/alias/", "/app/"), &behind));
    assert!(pull(&gateway, "alias").succeeded().contains(&digest));
    assert_eq!(gateway.count("authorization"), 0);

    let challenge = "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"storage\"";
    let storage = Gateway::start(&registry.host, move |_| Action::Respond(challenge.to_owned()));
    let behind = storage.host.clone();
    let front = Gateway::start(&registry.host, move |head| {
        if head.contains("authorization") { redirect(&head, &behind) } else { Action::Forward(head) }
    });
    assert!(pull(&front, "app").failed(1).contains("denied access"));
    assert_eq!((storage.count("GET /"), storage.count("authorization")), (1, 0));
}

#[test]
fn a_mirror_may_have_a_path_and_a_password() {
    let world = World::with_containerd("paths");
    let (registry, digest) = private_registry(&world);
    let missing = || Action::Respond("404 Not Found".to_owned());
    for (path, root) in [("/v2/hub", " /v2/hub/"), ("/hub/", " /hub/v2/"), ("/hub", " /v2/hub/")] {
        let origin = Gateway::start(&registry.host, move |_| missing());
        let mirror = Gateway::start(&registry.host, move |head| {
            if head.contains(root) { Action::Forward(head.replace(root, " /v2/")) } else { missing() }
        });
        let flag = format!("--registry-mirror {}=http://ann:p%40ss@{}{path}", origin.host, mirror.host);
        let pulled = shell(&world, &format!("$WARREN image pull {}/app {flag}", origin.host)).succeeded();
        assert!(pulled.contains(&digest), "{path}: {pulled}");
        assert!(mirror.count(&format!("?ns={}", origin.host)) > 0);
    }
}

#[test]
fn a_proxy_may_be_on_this_machine() {
    let world = World::with_containerd("near-proxy");
    let _ = run("ip", &["address", "add", "192.0.2.1/32", "dev", "lo"]).succeeded();
    let options = RegistryOptions { address: Some("192.0.2.1"), ..RegistryOptions::default() };
    let registry = Registry::start(&world, "registry", options);
    let digest = push_build(&world, &registry, 1, 1);
    let [proxy, local] = [(); 2].map(|()| Gateway::start(&registry.host, Action::Forward));
    let variable = format!("HTTP_PROXY=http://{}", proxy.host.replace("127.0.0.1", "localhost"));
    for (host, is_proxied) in [(&registry.host, true), (&local.host, false)] {
        let pulled = shell(&world, &format!("{variable} $WARREN image pull {host}/app --registry-plain {host}"));
        assert!(pulled.succeeded().contains(&digest));
        assert_eq!(proxy.count(&format!("GET http://{host}/")) > 0, is_proxied, "{host}");
    }
}

/// Writes `docker.tar`, which has build 7 in Docker's format: with a compressed layer as kaniko writes it, and with a
/// link for a repeated layer as Docker does.
fn write_docker_archive(world: &World) {
    let _ = shell(world, "mkdir -p saved/a saved/b; tar -xf demo.tar -C saved; rm saved/index.json").succeeded();
    let path = |name: &str| world.path("saved").join(name);
    let read = |name: &str| serde_json::from_slice::<Value>(&fs::read(path(name)).expect("a file")).expect("JSON");
    let demo = read("manifest.json");
    let mut config = read(demo[0]["Config"].as_str().expect("a path"));
    let top = layer("build", &[7]);
    let diff_id = json!(format!("sha256:{:x}", Sha256::digest(&top)));
    config["rootfs"]["diff_ids"].as_array_mut().expect("a list").extend([diff_id.clone(), diff_id]);
    let manifest = json!([{
        "Config": "config.json", "RepoTags": ["localhost/saved:1", "localhost/saved:2"],
        "Layers": [demo[0]["Layers"][0], "a/layer.tar.gz", "b/layer.tar"],
    }]);
    fs::write(path("a/layer.tar"), top).expect("writable");
    fs::write(path("config.json"), config.to_string()).expect("writable");
    fs::write(path("manifest.json"), manifest.to_string()).expect("writable");
    let pack = "cd saved; gzip a/layer.tar; ln -s ../a/layer.tar.gz b/layer.tar; tar -cf ../docker.tar .";
    let _ = shell(world, pack).succeeded();
}

#[test]
fn docker_archives_are_imported_also_compressed_and_from_pipes() {
    let world = World::with_warren("archives");
    write_docker_archive(&world);
    for script in [
        "gzip -1 < docker.tar | tee docker.tgz | $WARREN image import -",
        "$WARREN image import docker.tgz",
        "$WARREN image import docker.tar",
        "$WARREN image import - < docker.tar",
        "cat docker.tar | $WARREN image import /dev/stdin",
    ] {
        assert_eq!(shell(&world, script).succeeded(), "localhost/saved:1\nlocalhost/saved:2\n", "{script}");
    }
    let _ = world.warren_line("service create web --image localhost/saved:2 --restart never --wait").succeeded();
    assert_eq!(builds(&world, "web"), [7]);
    for (input, cause) in [
        ("true", "it is empty"),
        ("yes", "not a tar archive"),
        ("head -c 500000 docker.tar", "truncated"),
        ("cat saved/a/layer.tar.gz", "neither index.json nor manifest.json"),
    ] {
        let error = shell(&world, &format!("{input} | $WARREN image import -")).failed(1);
        assert!(error.contains(cause), "{input}: {error}");
    }
}

#[test]
fn different_images_under_one_name_are_reported() {
    let world = World::with_warren("mixed");
    world.create("web", 1, &[], EXIT_ON_SIGTERM);
    let digest = || {
        let listed: Value =
            serde_json::from_str(&shell(&world, "$WARREN image ls --format json").succeeded()).expect("JSON");
        listed[0]["digest"].as_str().expect("a digest")["sha256:".len()..][..8].to_owned()
    };
    let first = digest();
    write_docker_archive(&world);
    let _ = shell(&world, &format!("$WARREN image import docker.tar --name {}", image_name())).succeeded();
    let _ = world.warren_line("service scale web 2 --wait").succeeded();
    for command in ["service ps web", "service inspect web"] {
        let shown = world.warren_line(command).succeeded();
        assert!(shown.contains(&first) && shown.contains(&digest()), "{shown}");
    }
    let commands = ["service ls", "service inspect web", "cluster health"];
    let reported = || commands.map(|command| world.warren_line(command).stdout.contains("different images"));
    assert_eq!(reported(), [true; 3]);
    let _ = world.warren_line("service restart web --wait").succeeded();
    assert_eq!(reported(), [false; 3]);
}

/// A mount, until it is dropped.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

#[test]
fn unused_pulled_images_give_way_on_a_small_disk() {
    // Outside of the world's directory, so that it outlives containerd.
    let directory = tempfile::tempdir().expect("a directory");
    let disk = Mounted(directory.path().to_owned());
    let world = World::empty("eviction");
    let script = format!("mount -t tmpfs -o size=64m tmpfs {0}; ln -s {0} root", disk.0.display());
    let _ = shell(&world, &script).succeeded();
    let world = world.and_warren();
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    // Each build takes 16 MiB, as a blob and unpacked.
    let mut digests = vec![push_build(&world, &registry, 1, 8 << 20)];
    let _ = world
        .warren_line(&format!("service create web --image {}/app --restart never --wait", registry.host))
        .succeeded();
    for build in 2..=5 {
        digests.push(push_build(&world, &registry, build, 8 << 20));
        let _ = world.warren_line("service restart web --wait").succeeded();
        assert_eq!(builds(&world, "web"), [build]);
    }
    let has = |image: &str| shell(&world, "$WARREN image ls").succeeded().contains(image);
    assert!(has(&digests[3]), "the previous build stays while there is room");

    // Also when something else fills the disk.
    let free = rustix::fs::statvfs(&disk.0).map(|found| found.f_bavail * found.f_frsize).expect("a file system");
    fs::write(disk.0.join("filler"), vec![1; free as usize - (1 << 20)]).expect("room");
    until("the previous build is removed", || (!has(&digests[3])).then_some(()));
    assert!(has(&digests[4]) && has(image_name()), "used and imported images stay");
}

#[test]
#[ignore = "a kernel with AppArmor is needed: `cargo xtask kernels` has some"]
fn apparmor_confines_containers_if_its_parser_is_installed() {
    assert!(warren_tests::is_emulated(), "it changes the machine's programs and AppArmor policy");
    let world = World::with_warren("apparmor");
    // Earlier tests may have loaded it.
    let unload = || fs::write("/sys/kernel/security/apparmor/.remove", "warren-default");
    let _ = unload();
    fs::rename("/bin/apparmor_parser", "/bin/hidden").expect("it is installed");
    let without = Inside::of(&world, "without", &[]);
    fs::rename("/bin/hidden", "/bin/apparmor_parser").expect("it is there");
    assert_eq!(without.proc("attr/current").trim(), "unconfined");
    assert!(world.agent.as_ref().expect("it runs").log().contains("apparmor_parser cannot load"));

    let confined = Inside::of(&world, "confined", &[]);
    assert_eq!(confined.proc("attr/current").trim(), "warren-default (enforce)");
    let exec =
        |container: &Inside, script| world.warren(&["container", "exec", &container.id, "--", "sh", "-c", script]);
    let usual =
        "kill -0 1 && cat /proc/1/environ > /tmp/file && echo name > /proc/self/comm && cat /proc/self/attr/current";
    assert_eq!(exec(&confined, usual).succeeded().trim(), "warren-default (enforce)");
    // The runtime has masked this file with /dev/null, so that only the profile refuses it.
    let _ = exec(&without, "cat /proc/kcore").succeeded();
    let denied = exec(&confined, "cat /proc/kcore");
    assert!(denied.code == 1 && denied.stderr.contains("Permission denied"), "{}", denied.stderr);
    let _ = world.warren_line("service rm confined --wait").succeeded();

    let admin = Inside::of(&world, "admin", &["--cap-add", "SYS_ADMIN"]);
    assert_eq!(admin.proc("attr/current").trim(), "unconfined");
    unload().expect("it is loaded");
    assert_eq!(Inside::of(&world, "again", &[]).proc("attr/current").trim(), "warren-default (enforce)");
}
