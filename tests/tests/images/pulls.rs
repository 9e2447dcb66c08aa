//! Images: pulling them from registries, importing them, and the errors that are reported.

use std::{
    fs,
    io::Read as _,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use warren_tests::{
    BlobFault, Cli as _, Front, Inside, Process, Registry, RegistryOptions, World, image_name, until, until_within,
};

/// Starts a world whose demo image is in a registry only.
fn world(name: &str, options: RegistryOptions<'_>, agent: &[&str]) -> (World, Registry) {
    let mut world = World::empty(name).and_containerd();
    let registry = Registry::start(&world, "registry", options);
    let _ = world.ctr(&["images", "rm", image_name()]).succeeded();
    world.start_manager();
    world.start_agent(agent);
    world.wait_ready();
    (world, registry)
}

fn create_from_image(world: &World, name: &str, image: &str, options: &[&str]) {
    let mut arguments = vec!["service", "create", name, "--image", image, "--restart", "never"];
    arguments.extend(options);
    let _ = world.warren(&arguments).succeeded();
}

/// Waits until a service's container was rejected or has failed; returns the reason.
fn refusal(world: &World, name: &str) -> String {
    until("it is refused", || {
        let containers = world.containers(name);
        let status = &containers.first()?["status"];
        let ended =
            ["CONTAINER_STATE_REJECTED", "CONTAINER_STATE_FAILED"].iter().any(|state| status["state"] == *state);
        ended.then(|| status["message"].as_str().unwrap_or_default().to_owned())
    })
}

fn pull(world: &World, image: &str, more: &[&str]) -> warren_tests::Output {
    let mut command = World::binary("warren");
    command.args(["image", "pull", image]).arg("--containerd-socket").arg(world.containerd_socket()).args(more);
    World::run(&mut command)
}

#[test]
fn all_replicas_run_one_digest_pulled_once() {
    let (world, registry) = world("pinned", RegistryOptions::default(), &["--keep-images-h", "0.001"]);
    let archive = world.path("demo.tar");
    let first = registry.push(&archive, "demo", "v1", |_| {});
    let image = format!("{}/demo:v1", registry.host);
    create_from_image(&world, "web", &image, &["--replicas", "5", "--wait"]);
    let spec = world.warren(&["service", "inspect", "web", "--format", "json"]).succeeded();
    assert!(spec.contains(&first), "{spec}");
    let layer = registry.layer(&first);
    // The registry logs a request after responding.
    let asked = until("the pull is logged", || Some(registry.asked(&layer)).filter(|asked| *asked > 0));
    assert_eq!(asked, 1, "five containers, one pull");
    let pulled = world.agent_metrics().sum("warren_container_phase_duration_seconds_count", &["phase=\"pull\""]);
    assert_eq!(pulled, 5.0);
    // After the tag has moved, existing and additional containers still run the original image.
    let second = registry.push(&archive, "demo", "v1", |config| config["config"]["Env"] = json!(["PATH=/bin", "V=2"]));
    assert_ne!(first, second);
    let _ = world.warren(&["service", "scale", "web", "6", "--wait"]).succeeded();
    let with_two = |service: &str| {
        let all = Inside::all(&world, service);
        all.iter().filter(|container| container.proc("environ").contains("V=2")).count()
    };
    assert_eq!((Inside::all(&world, "web").len(), with_two("web")), (6, 0));
    create_from_image(&world, "new", &image, &["--wait"]);
    assert_eq!(with_two("new"), 1);
    // An image can also be named by its digest, and pulled with `warren image pull`.
    let by_digest = format!("{}/demo@{first}", registry.host);
    create_from_image(&world, "digest", &by_digest, &["--wait"]);
    assert_eq!(with_two("digest"), 0);
    assert_eq!(pull(&world, &image, &[]).succeeded(), format!("{image} {second}\n"));
    let listed = || {
        let mut command = World::binary("warren");
        command.args(["image", "ls", "--containerd-socket"]).arg(world.containerd_socket());
        World::run(&mut command).succeeded()
    };
    assert!(listed().contains(&image) && listed().contains(&first), "{}", listed());
    // Images that no container uses are removed.
    let _ = world.warren(&["service", "rm", "web", "new", "digest", "--wait"]).succeeded();
    until("unused images are removed", || (!listed().contains("demo")).then_some(()));
    until("and what was in them", || (!world.ctr(&["content", "ls"]).stdout.contains(&layer)).then_some(()));
}

#[test]
fn failed_pulls_report_the_reason() {
    let (world, registry) = world("broken", RegistryOptions::default(), &[]);
    let archive = world.path("demo.tar");
    let host = &registry.host;
    let good = registry.push(&archive, "good", "v1", |_| {});
    // Errors that are detected when the service is created.
    for (image, words) in [
        (format!("{host}/good:none"), format!("{host} has no image {host}/good:none")),
        (format!("{host}/none"), format!("{host} has no image {host}/none:latest")),
    ] {
        let error = world.warren(&["service", "create", "none", "--image", &image]).failed(2);
        assert!(error.contains(&format!("--image: {words}")), "{error}");
    }
    // Images for another architecture, alone and in an index.
    registry.push(&archive, "alien", "v1", |config| config["architecture"] = json!("s390x"));
    create_from_image(&world, "alien", &format!("{host}/alien:v1"), &[]);
    let said = refusal(&world, "alien");
    assert!(said.contains("it is for linux/s390x, this node is linux/"), "{said}");
    let size = fs::metadata(registry.blob(&good)).expect("a manifest").len();
    let entry = |architecture: &str| {
        json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": good, "size": size,
            "platform": { "architecture": architecture, "os": "linux" },
        })
    };
    let index = |entries: &[serde_json::Value]| {
        json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": entries,
        })
    };
    let own = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    registry.put_manifest("good", "others", &index(&[entry("s390x")]));
    registry.put_manifest("good", "all", &index(&[entry("s390x"), entry(own)]));
    create_from_image(&world, "others", &format!("{host}/good:others"), &[]);
    let said = refusal(&world, "others");
    assert!(said.contains("it has no image for linux/"), "{said}");
    create_from_image(&world, "all", &format!("{host}/good:all"), &["--wait"]);

    // Image configurations that are missing, truncated or corrupted.
    let damaged = |name: &str, damage: fn(&std::path::Path)| {
        let changed = |config: &mut serde_json::Value| config["config"]["Env"] = json!(["PATH=/bin", name]);
        let digest = registry.push(&archive, name, "v1", changed);
        let manifest = fs::read(registry.blob(&digest)).expect("a manifest");
        let manifest: serde_json::Value = serde_json::from_slice(&manifest).expect("JSON");
        let config = manifest["config"]["digest"].as_str().expect("a digest").to_owned();
        damage(&registry.blob(&config));
        create_from_image(&world, name, &format!("{host}/{name}:v1"), &[]);
        refusal(&world, name)
    };
    let said = damaged("missing", |blob| fs::remove_file(blob).expect("removable"));
    assert!(said.contains(host), "{said}");
    let said = damaged("cut", |blob| fs::write(blob, &fs::read(blob).expect("readable")[..20]).expect("writable"));
    assert!(said.contains("sha256:"), "{said}");
    let said = damaged("other", |blob| {
        let mut bytes = fs::read(blob).expect("readable");
        bytes[0] ^= 1;
        fs::write(blob, bytes).expect("writable");
    });
    assert!(said.contains("sha256:"), "{said}");

    // With `--pull never`, a missing image is an error, and an image on the node is used.
    let image = format!("{host}/good:v1");
    create_from_image(&world, "never", &format!("{host}/unheard:of"), &["--pull", "never"]);
    let said = refusal(&world, "never");
    assert!(said.contains("is not on this node, and the service's pull policy is never"), "{said}");
    let _ = pull(&world, &image, &[]).succeeded();
    create_from_image(&world, "here", &image, &["--pull", "never", "--wait"]);
    // When the registry is down, the tag is not resolved, and nodes report what they find.
    drop(registry);
    create_from_image(&world, "away", &image.replace(":v1", ":v2"), &[]);
    let said = refusal(&world, "away");
    assert!(said.contains("request to "), "{said}");
}

#[test]
fn registry_mirrors_are_tried_first() {
    let mut world = World::empty("mirror").and_containerd();
    let mirror = Registry::start(&world, "mirror", RegistryOptions { tls: true, ..RegistryOptions::default() });
    let archive = world.path("demo.tar");
    mirror.push(&archive, "library/demo", "latest", |_| {});
    let flag = format!("docker.io=https://{}", mirror.host);
    let ca = mirror.ca().display().to_string();
    let reached = ["--registry-mirror", &flag, "--registry-ca", &ca];
    let mut manager = world.manager_command();
    manager.args(reached);
    world.start_manager_as(manager);
    world.start_agent(&reached);
    world.wait_ready();
    create_from_image(&world, "short", "demo", &["--wait"]);
    assert!(world.ctr(&["images", "ls", "-q"]).succeeded().contains("docker.io/library/demo@sha256:"));
    // Without the CA's certificate the mirror is not trusted.
    let refused = pull(&world, "demo", &["--registry-mirror", &flag]).failed(4);
    assert!(refused.contains("index.docker.io") || refused.contains("request to docker.io failed"), "{refused}");
}

#[test]
fn private_registries_require_valid_credentials() {
    let (world, registry) =
        world("auth", RegistryOptions { user: Some(("ann", "pass:word")), ..RegistryOptions::default() }, &[]);
    let archive = world.path("demo.tar");
    registry.push(&archive, "demo", "v1", |_| {});
    let image = format!("{}/demo:v1", registry.host);
    let refused = world.warren(&["service", "create", "web", "--image", &image]).failed(2);
    assert!(refused.contains("denied access to") && refused.contains("--image: "), "{refused}");
    let file = world.path("credentials");
    for (text, right) in [("ann:wrong", false), ("ann:pass:word", true)] {
        fs::write(&file, text).expect("writable");
        let pulled = pull(&world, &image, &["--credentials", &file.display().to_string()]);
        if right {
            assert!(pulled.succeeded().starts_with(&image));
        } else {
            assert!(pulled.failed(1).contains("needs other credentials"));
        }
    }
}

#[test]
fn registries_with_a_token_server_are_supported() {
    let options = RegistryOptions { user: Some(("ann", "pass:word")), tokens: true, ..RegistryOptions::default() };
    let (world, registry) = world("tokens", options, &[]);
    registry.push(&world.path("demo.tar"), "demo", "v1", |_| {});
    let image = format!("{}/demo:v1", registry.host);
    let tokens = registry.tokens.as_ref().expect("they are given out");
    assert_eq!(tokens.asked(), 0);
    let refused = world.warren(&["service", "create", "web", "--image", &image]).failed(2);
    assert!(refused.contains("denied access to") && refused.contains("--image: "), "{refused}");
    assert!(tokens.asked() > 0, "as somebody whom nobody knows");
    for (name, text) in [("wrong", "ann:wrong"), ("right", "ann:pass:word")] {
        let file = world.path(name);
        fs::write(&file, text).expect("writable");
        let _ = world.warren(&["secret", "create", name, &file.display().to_string()]).succeeded();
    }
    let refused =
        world.warren(&["service", "create", "web", "--image", &image, "--registry-secret", "wrong"]).failed(2);
    assert!(refused.contains("denied access to"), "{refused}");
    // The manager and the node both use the credentials from the secret.
    create_from_image(&world, "web", &image, &["--registry-secret", "right", "--wait"]);
    let spec = world.warren(&["service", "inspect", "web", "--format", "json"]).succeeded();
    assert!(spec.contains("sha256:"), "{spec}");
    assert_eq!(Inside::all(&world, "web").len(), 1);
}

#[test]
fn pulls_use_the_proxy_from_the_environment() {
    let mut world = World::empty("proxy").and_containerd();
    world.start_manager();
    let asked = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let proxy = format!("http://{}", asked.local_addr().expect("an address"));
    let mut command = World::binary("warren");
    command.args(["image", "pull", "registry.example/demo"]).env("HTTPS_PROXY", &proxy);
    command.arg("--containerd-socket").arg(world.containerd_socket());
    let pulled = std::thread::spawn(move || World::run(&mut command));
    asked.set_nonblocking(true).expect("a socket");
    let (mut stream, _) = until("the proxy is asked", || asked.accept().ok());
    let mut request = [0; 512];
    stream.set_nonblocking(false).expect("a socket");
    let read = stream.read(&mut request).expect("readable");
    let request = String::from_utf8_lossy(&request[..read]).into_owned();
    drop(stream);
    let _ = pulled.join().expect("it ends").failed(4);
    assert!(request.starts_with("CONNECT registry.example:443"), "{request}");
}

#[test]
fn local_images_run_without_installed_ca_certificates() {
    let mut world = World::empty("distrust").and_containerd();
    let distrusting = |mut command: std::process::Command| {
        command.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
        command
    };
    let manager = distrusting(world.manager_command());
    world.start_manager_as(manager);
    let mut agent = distrusting(world.agent_command());
    world.agent = Some(Process::start("agent", &mut agent, world.directory.path()));
    world.wait_ready();
    create_from_image(&world, "here", image_name(), &["--wait"]);
    create_from_image(&world, "elsewhere", "registry.example/demo", &[]);
    let said = refusal(&world, "elsewhere");
    assert!(said.contains("no CA certificates are installed"), "{said}");
    // Registries without HTTPS need no CA certificates.
    create_from_image(&world, "local", "localhost:1/demo", &[]);
    let said = refusal(&world, "local");
    assert!(said.contains("request to localhost:1 failed: Connection refused"), "{said}");
}

/// Builds a layer with one incompressible file of `size` bytes.
fn layer(name: &str, size: usize) -> Vec<u8> {
    let mut state = name.bytes().fold(1_u64, |state, byte| state * 31 + u64::from(byte));
    let mut bytes = Vec::with_capacity(size + 8);
    while bytes.len() < size {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend(state.to_le_bytes());
    }
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o644);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, bytes.as_slice()).expect("memory");
    archive.into_inner().expect("memory")
}

/// Reasons why containers of a service were rejected or have failed.
fn failures(world: &World, service: &str) -> Vec<String> {
    let containers = world.containers(service);
    let status = |container: &Value| container["status"]["message"].as_str().unwrap_or_default().to_owned();
    let failed = |container: &&Value| {
        let state = container["status"]["state"].as_str().unwrap_or_default();
        state.ends_with("FAILED") || state.ends_with("REJECTED")
    };
    containers.iter().filter(failed).map(status).collect()
}

#[test]
fn concurrent_pulls_transfer_a_blob_once() {
    let (world, registry) = world("shared", RegistryOptions::default(), &[]);
    let archive = world.path("demo.tar");
    let (twice, large) = (layer("twice", 1 << 20), layer("large", 48 << 20));
    let large_digest = registry.put_blob("large", &large);
    registry.push_with(&archive, "twice", "v1", &[twice.clone(), twice], |_| {});
    for name in ["one", "two", "three"] {
        let own = layer(name, 1 << 20);
        registry.push_with(&archive, name, "v1", &[large.clone(), own], |config| config["author"] = json!(name));
    }
    let host = &registry.host;
    // `warren image pull` runs in its own process while the agent pulls the same image.
    let services = ["one", "two", "three", "twice"];
    let by_hand = std::thread::scope(|scope| {
        let by_hand = scope.spawn(|| pull(&world, &format!("{host}/three:v1"), &[]));
        for name in services {
            create_from_image(&world, name, &format!("{host}/{name}:v1"), &[]);
        }
        by_hand.join().expect("no panic")
    });
    let _ = by_hand.succeeded();
    for name in services {
        let running = || world.containers(name).iter().any(|c| c["status"]["state"] == "CONTAINER_STATE_RUNNING");
        until_within(Duration::from_secs(60), "it runs", || {
            assert_eq!(failures(&world, name), Vec::<String>::new(), "{name}");
            running().then_some(())
        });
    }
    let asked = until("the pull is logged", || Some(registry.asked(&large_digest)).filter(|asked| *asked > 0));
    assert_eq!(asked, 1);
}

#[test]
fn a_slow_registry_does_not_block_other_pulls() {
    let (mut world, registry) = world("slow", RegistryOptions::default(), &[]);
    let slow = Front::start(&registry.host, BlobFault::SlowBody);
    let archive = world.path("demo.tar");
    let shared = layer("shared", 1 << 20);
    for (name, layers) in [("a", [layer("a", 1 << 20)]), ("b", [layer("b", 1 << 20)]), ("good", [shared])] {
        registry.push_with(&archive, name, "v1", &layers, |config| config["author"] = json!(name));
    }
    create_from_image(&world, "a", &format!("{}/a:v1", slow.host), &[]);
    create_from_image(&world, "b", &format!("{}/b:v1", slow.host), &[]);
    // The same image is requested from the slow registry first, then from a good one.
    create_from_image(&world, "stuck", &format!("{}/good:v1", slow.host), &[]);
    until("all three are being pulled", || (slow.asked() >= 3).then_some(()));
    create_from_image(&world, "good", &format!("{}/good:v1", registry.host), &["--wait"]);
    // Blobs from the good registry also serve the container that waits for the slow one.
    until_within(Duration::from_secs(60), "it runs", || (!Inside::all(&world, "stuck").is_empty()).then_some(()));
    let message = &world.containers("a")[0]["status"]["message"];
    assert!(message.as_str().is_some_and(|message| message.contains("pulling the image: ")), "{message}");
    // Neither waits for the registry, not even for its next byte.
    let _ = world.warren(&["service", "rm", "a", "--wait", "--timeout", "60"]).succeeded();
    assert!(world.agent.take().expect("it runs").terminate().success());
    let log = fs::read_to_string(world.path("agent.log")).expect("readable");
    assert!(!log.contains("stopping while containerd still works"), "it has waited until its timeout: {log}");
    // A pull that is interrupted by the agent's shutdown does not fail the container.
    world.start_agent(&[]);
    world.wait_ready();
    until("it is pulled again", || {
        let containers = world.containers("b");
        assert_eq!(containers.len(), 1, "{containers:?}");
        (containers[0]["status"]["state"] == "CONTAINER_STATE_PREPARING").then_some(())
    });
    drop(slow);
    let _ = world.warren(&["service", "rm", "b", "good", "stuck", "--wait"]).succeeded();
}

#[test]
fn interrupted_blob_transfers_are_resumed() {
    let (world, registry) = world("resumed", RegistryOptions::default(), &[]);
    let archive = world.path("demo.tar");
    let breaking = Front::start(&registry.host, BlobFault::TruncatedBody(1 << 20));
    registry.push_with(&archive, "cut", "v1", &[layer("cut", 4 << 20)], |_| {});
    let began = Instant::now();
    create_from_image(&world, "cut", &format!("{}/cut:v1", breaking.host), &["--wait"]);
    // 4 MiB and a tar header need five requests at 1 MiB each; the others are for the image's first layer.
    assert!(breaking.asked() < 10, "{} requests in {:?}", breaking.asked(), began.elapsed());
    assert_eq!(failures(&world, "cut"), Vec::<String>::new());
}

#[test]
fn blobs_missing_on_a_mirror_come_from_the_registry() {
    let mut world = World::empty("lacking").and_containerd();
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let archive = world.path("demo.tar");
    registry.push_with(&archive, "demo", "v1", &[layer("large", 1 << 20)], |_| {});
    let mirror = Front::start(&registry.host, BlobFault::MissingBlob);
    let flag = format!("{}=http://{}", registry.host, mirror.host);
    world.start_manager();
    world.start_agent(&["--registry-mirror", &flag]);
    world.wait_ready();
    create_from_image(&world, "demo", &format!("{}/demo:v1", registry.host), &["--wait"]);
    assert!(mirror.asked() > 0, "the mirror was asked first");
}

#[test]
fn an_emptied_local_blob_is_pulled_again() {
    let (world, registry) = world("lost", RegistryOptions::default(), &[]);
    let archive = world.path("demo.tar");
    let lost = layer("lost", 1 << 20);
    let digest = registry.put_blob("demo", &lost);
    registry.push_with(&archive, "demo", "v1", &[lost], |_| {});
    let image = format!("{}/demo:v1", registry.host);
    let _ = pull(&world, &image, &[]).succeeded();
    // As after a power failure: containerd knows the blob, but its file is empty.
    let file =
        world.path("root/io.containerd.content.v1.content/blobs/sha256").join(digest.trim_start_matches("sha256:"));
    // containerd 2 protects blobs against writes with fs-verity, where the file system has it.
    fs::remove_file(&file).expect("it is there");
    fs::write(&file, b"").expect("writable");
    create_from_image(&world, "demo", &image, &["--wait"]);
    let asked = until("the second pull is logged", || Some(registry.asked(&digest)).filter(|asked| *asked > 1));
    assert_eq!(asked, 2);
}

/// Writes a tar archive with these files.
fn write_archive(path: &std::path::Path, files: &[(String, Vec<u8>)]) {
    let mut archive = tar::Builder::new(fs::File::create(path).expect("writable"));
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, name, bytes.as_slice()).expect("writable");
    }
    archive.finish().expect("writable");
}

#[test]
fn image_archives_are_imported_or_rejected_with_a_reason() {
    use sha2::{Digest as _, Sha256};

    let (world, registry) = world("builders", RegistryOptions::default(), &[]);
    let archive = world.path("demo.tar");
    let good = registry.push(&archive, "good", "v1", |config| config["architecture"] = json!(""));
    let manifest: Value = serde_json::from_slice(&fs::read(registry.blob(&good)).expect("a manifest")).expect("JSON");
    let blob = |digest: &str| {
        let bytes = fs::read(registry.blob(digest)).expect("a blob");
        (format!("blobs/{}", digest.replace(':', "/")), bytes)
    };
    let document = |document: &Value| {
        let bytes = document.to_string().into_bytes();
        let hex: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
        let entry = json!({ "digest": format!("sha256:{hex}"), "size": bytes.len() });
        (entry, (format!("blobs/sha256/{hex}"), bytes))
    };
    let (config, layer) = (&manifest["config"]["digest"], &manifest["layers"][0]["digest"]);
    let own = vec![blob(&good), blob(config.as_str().expect("text")), blob(layer.as_str().expect("text"))];
    let with = |kind: &str, entry: &Value, platform: Option<&str>| {
        let mut entry = entry.clone();
        entry["mediaType"] = json!(format!("application/vnd.{kind}"));
        if let Some(platform) = platform {
            entry["platform"] = json!({ "os": platform, "architecture": platform });
        }
        entry
    };
    let image = json!({ "digest": good, "size": own[0].1.len() });
    let (attestation, attestation_blob) = document(&json!({
        "schemaVersion": 2, "layers": [],
        "config": { "mediaType": "application/vnd.in-toto+json", "digest": good, "size": own[0].1.len() },
    }));
    // A manifest list inside an index, as skopeo and buildkit create them, with any name.
    let (list, list_blob) = document(&json!({
        "schemaVersion": 2, "mediaType": "application/vnd.docker.distribution.manifest.list.v2+json",
        "manifests": [
            with("oci.image.manifest.v1+json", &attestation, Some("unknown")),
            with("docker.distribution.manifest.v2+json", &image, None),
        ],
    }));
    let named = |entry: &Value, name: &str| {
        let mut entry = entry.clone();
        entry["annotations"] = json!({ "org.opencontainers.image.ref.name": name });
        entry
    };
    let index = |entries: &[Value]| {
        let index = json!({ "schemaVersion": 2, "manifests": entries });
        ("index.json".to_owned(), index.to_string().into_bytes())
    };
    let all = |first: (String, Vec<u8>)| {
        let mut files = vec![first, list_blob.clone(), attestation_blob.clone()];
        files.extend(own.clone());
        files
    };
    let path = world.path("other.tar");
    let import = |files: &[(String, Vec<u8>)], name: Option<&str>| {
        write_archive(&path, files);
        let mut command = World::binary("warren");
        command.args(["image", "import"]).arg(&path).arg("--containerd-socket").arg(world.containerd_socket());
        World::run(command.args(name.into_iter().flat_map(|name| ["--name", name])))
    };
    let list = with("docker.distribution.manifest.list.v2+json", &list, None);
    let imported = import(&all(index(&[named(&list, "localhost/nested:1")])), None).succeeded();
    assert_eq!(imported, "localhost/nested:1\n");
    let _ = world.warren(&["service", "create", "nested", "--image", "localhost/nested:1", "--wait"]).succeeded();
    let log = world.manager.as_ref().expect("it runs").log();
    assert!(!log.contains(" WARN "), "no registry is to be expected on localhost: {log}");
    // The same from a registry.
    let outer = |manifests: Value| json!({ "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests });
    let mut inner = outer(json!([with("oci.image.manifest.v1+json", &image, None)]));
    inner["annotations"] = json!({ "which": "inner" });
    let digest = registry.put_manifest("good", "inner", &inner);
    let entry = json!({ "digest": digest, "size": inner.to_string().len() });
    registry.put_manifest("good", "outer", &outer(json!([with("oci.image.index.v1+json", &entry, None)])));
    create_from_image(&world, "outer", &format!("{}/good:outer", registry.host), &["--wait"]);
    // Next to an attestation, and with only a tag as its name.
    let signed = index(&[attestation.clone(), named(&image, "latest")]);
    let _ = import(&all(signed.clone()), Some("localhost/signed")).succeeded();
    let refused = import(&all(signed), None).failed(1);
    assert!(refused.contains("only the tag \"latest\": give it one with --name"), "{refused}");
    // Unusable archives are rejected when they are imported.
    let refused = import(&all(index(&[named(&attestation, "localhost/x:1")])), None).failed(1);
    assert!(refused.contains("an artifact with a config of type application/vnd.in-toto+json"), "{refused}");
    let refused = import(&[("manifest.json".to_owned(), b"[]".to_vec())], None).failed(1);
    assert!(refused.contains("it holds no image"), "{refused}");
    // An image whose content was deleted reports this, instead of that no registry has it.
    let (absent, _) = document(&json!({ "absent": true }));
    let partial = index(&[with("oci.image.manifest.v1+json", &named(&absent, "localhost/absent:1"), None)]);
    let refused = import(&all(partial), None).failed(1);
    assert!(refused.contains("is missing"), "{refused}");
    let deleted = config.as_str().expect("text");
    let _ = world.ctr(&["content", "rm", deleted]).succeeded();
    create_from_image(&world, "broken", "localhost/signed", &[]);
    let said = refusal(&world, "broken");
    assert!(said.contains(&format!("{deleted} is missing")), "{said}");
}
