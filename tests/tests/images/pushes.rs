//! `warren image push`, and the builds of `warren compose up`, with the real Docker, Podman, Buildah and containerd.

mod link;

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use warren_proto::v1;
use warren_tests::{
    Cli as _, Docker, EXIT_ON_SIGTERM, ImageLayout, Output, Process, Terminal, World,
    cluster::{self, Manager},
    image_name, without_settings,
};

use link::MeteredLink;

const WEB: &str = "localhost/web:latest";

/// Builds the command for a script in the world's directory. All programs in it use the world's daemons and storage.
fn script(world: &World, text: &str) -> Command {
    let directory = world.directory.path().display();
    let warren = World::binary("warren");
    let programs = Path::new(warren.get_program()).parent().expect("a directory").display();
    let mut command = without_settings("sh");
    let storage = format!("[storage]\ndriver='vfs'\ngraphroot='{directory}/graph'\nrunroot='{directory}/graph-run'");
    let engine = format!("[engine]\ncgroup_manager='cgroupfs'\nevents_logger='none'\ntmp_dir='{directory}/libpod'");
    for (variable, content) in [("CONTAINERS_STORAGE_CONF", storage), ("CONTAINERS_CONF", engine)] {
        fs::write(world.path(variable), content).expect("writable");
        command.env(variable, world.path(variable));
    }
    command
        .args(["-ec", text])
        .current_dir(world.directory.path())
        .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap_or_default()))
        .env("DOCKER_HOST", format!("unix://{directory}/d.sock"))
        .env("WARREN_MANAGER", world.manager_address())
        .env("WARREN_IDENTITY", world.path("identity"))
        .env("WARREN_CONTAINERD_SOCKET", world.containerd_socket())
        .env("IMAGE", image_name());
    command
}

fn shell(world: &World, text: &str) -> Output {
    World::run(&mut script(world, text))
}

/// Runs a script that must succeed, and returns its stderr.
fn messages(world: &World, text: &str) -> String {
    let output = shell(world, text);
    let _ = output.clone().succeeded();
    output.stderr
}

fn pushed(world: &World) -> Vec<v1::PushedImage> {
    serde_json::from_str(&shell(world, "warren image ls --cluster --format json").succeeded()).expect("images")
}

fn run_service(world: &World, name: &str, image: &str) {
    let create = ["service", "create", name, "--image", image, "--wait", "--", "sh", "-c", EXIT_ON_SIGTERM];
    let _ = world.warren(&create).succeeded();
}

fn start_engines(world: &World) -> Docker {
    let mut base = ImageLayout::new(world);
    // Buildah's layer cache needs it.
    base.config["history"] = serde_json::json!([{ "created": "2026-01-01T00:00:00Z" }]);
    messages(world, &format!("skopeo copy oci:{} containers-storage:$IMAGE", base.save(image_name())));
    Docker::start(world, &["--bridge", "none", "--iptables=false", "--cgroup-parent", &world.cgroup_parent()])
}

#[test]
fn images_from_every_source_run() {
    let world = World::with_warren("sources");
    let _docker = start_engines(&world);
    // Another tag of the same repository must stay behind.
    messages(
        &world,
        "skopeo copy oci-archive:demo.tar docker-archive:saved.tar:localhost/saved:latest
        gzip -1 < saved.tar | warren image push - --name piped
        warren image push saved.tar
        warren image push demo.tar --name oci
        docker tag $IMAGE docker; docker import saved.tar docker:other
        podman tag $IMAGE podman
        warren image push docker
        warren image push podman
        warren image push $IMAGE --from buildah --name buildah",
    );
    let layout = ImageLayout::new(&world).with_file("large", 1 << 20).save("localhost/containerd");
    // The node must fetch it from the manager, and so it is in another namespace.
    let elsewhere = "export WARREN_CONTAINERD_NAMESPACE=other";
    messages(&world, &format!("{elsewhere}; warren image import {layout}; warren image push localhost/containerd"));

    let images = pushed(&world);
    let names: Vec<_> = images.iter().filter_map(|image| image.name.rsplit(['/', ':']).nth(1)).collect();
    assert_eq!(names, ["buildah", "docker", "oci", "piped", "podman", "containerd", "saved"]);
    assert_eq!((&images[0].digest, &images[3].digest), (&images[4].digest, &images[6].digest));
    let mut seen = BTreeSet::new();
    for (name, image) in names.iter().zip(&images).filter(|(_, image)| seen.insert(image.digest.clone())) {
        run_service(&world, name, &image.name);
    }
    let why = shell(&world, "warren image push layout").failed(3);
    assert!(["./layout", "docker: ", "podman: ", "containerd: "].iter().all(|words| why.contains(words)), "{why}");
}

#[test]
fn only_missing_layers_are_read_and_sent() {
    let world = World::with_warren("layers");
    let push = |image: &ImageLayout| format!("exec warren image push {}", image.save(WEB));
    let damage = |image: &ImageLayout| {
        let size = image.top_layer().metadata().expect("a file").len();
        fs::write(image.top_layer(), vec![0; size as usize]).expect("writable");
    };
    let first = ImageLayout::new(&world).with_file("first", 1 << 20);
    let mut terminal = Terminal::start(&mut script(&world, &push(&first)), 24, 80);
    terminal.until("4 of 4 blobs");
    terminal.until("] copied");
    assert!(terminal.ended().success());
    run_service(&world, "web", "localhost/web");
    assert_eq!(messages(&world, &push(&first)), "");

    damage(&first);
    let mut second = first.with_file("second", 100);
    let shown = messages(&world, &push(&second));
    assert!(shown.contains("3 of 5 blobs") && !shown.contains(['\r', '\x1b']), "{shown}");
    assert!(shown.contains("`warren service restart web`"), "{shown}");
    let _ = world.warren(&["service", "restart", "web", "--wait"]).succeeded();
    messages(&world, "warren container exec web-1 -- ls /first /second");

    let (before, third) = (pushed(&world), second.with_file("third", 100));
    damage(&third);
    let refused = shell(&world, &push(&third));
    assert!(refused.code == 1 && refused.stderr.contains("digest"), "{refused:?}");
    assert_eq!(pushed(&world), before);

    second.config["architecture"] = "s390x".into();
    let shown = messages(&world, &push(&second));
    assert!(shown.contains("warning: no node can run localhost/web:latest: it is for s390x"), "{shown}");
    let removed = shell(&world, "warren image rm --cluster nothing localhost/web");
    assert_eq!((removed.code, removed.stdout.as_str(), pushed(&world)), (3, "localhost/web removed\n", vec![]));
}

#[test]
fn a_remote_push_through_a_follower_resumes_and_survives_the_leader() {
    const MIB: usize = 1 << 20;
    let mut world = World::empty("resume");
    let mut managers = ["m1", "m2", "m3"].map(|name| Manager::new(&world, name));
    let token = cluster::found(&mut managers);
    let leader = cluster::leader(&managers);
    let follower = &managers[(leader + 1) % 3];
    world.use_manager(follower.socket());
    world.join(&token, &follower.address());
    messages(&world, "warren operator create ada | sh");
    let link = MeteredLink::to(follower.address(), 10 * MIB);
    let push = |path: String| format!("exec warren --manager {} image push {path}", link.address);
    let start = |name: &str, text: &str| Process::start(name, &mut script(&world, text), world.directory.path());

    let base = ImageLayout::new(&world);
    messages(&world, &push(base.save("localhost/base")));
    let uncompressed = base.top_layer().metadata().expect("a file").len() as usize;
    assert!(10 * MIB - link.left() < uncompressed, "the layer was not compressed");

    let earlier = push(base.with_file("earlier", 16 << 20).save("localhost/earlier"));
    let interrupted = start("interrupted", &earlier);
    link.wait_stalled();
    interrupted.kill();
    link.allow(32 * MIB);
    let shown = messages(&world, &earlier);
    assert!(shown.contains("resuming after") && link.left() > 16 * MIB, "{} bytes left: {shown}", link.left());

    link.allow(2 * MIB);
    let mut surviving = start("surviving", &push(base.with_file("later", 8 << 20).save("localhost/later")));
    link.wait_stalled();
    // An overloaded machine may have had an election meanwhile.
    let still_leads = cluster::leader(&managers) == leader;
    managers[leader].kill();
    link.allow(usize::MAX);
    warren_tests::until("the push ends", || (!surviving.is_running()).then_some(()));
    let shown = surviving.log();
    assert!(surviving.wait().success() && (!still_leads || shown.contains("the push was interrupted")), "{shown}");

    world.start_containerd();
    world.start_agent(&[]);
    world.wait_ready();
    for name in ["earlier", "later"] {
        run_service(&world, name, &format!("localhost/{name}"));
        messages(&world, &format!("warren container exec {name}-1 -- ls /{name}"));
    }
}

#[test]
fn each_builder_gives_an_unchanged_project_the_same_image() {
    let world = World::with_warren("builders");
    let _docker = start_engines(&world);
    let dockerfile = format!("FROM {} AS app\nARG FILE\nCOPY $FILE /page\nFROM app\nCOPY absent /\n", image_name());
    let write_project = |key: &str, value: &str, target: &str| {
        let build = serde_json::json!({ "context": "app", key: value, "target": target, "args": ["FILE=page"] });
        let project = serde_json::json!({ "services": { "web": { "build": build, "command": "sleep 1000" } } });
        fs::write(world.path("compose.yaml"), project.to_string()).expect("writable");
    };
    fs::create_dir(world.path("app")).expect("writable");
    fs::write(world.path("app/Recipe"), &dockerfile).expect("writable");
    let inline = dockerfile.replace('$', "$$");
    for (count, (builder, setting, key, value)) in (1..).zip([
        ("docker", "", "dockerfile", "Recipe"),
        ("podman", "DOCKER_HOST=unix://$PWD/none.sock", "dockerfile", "Recipe"),
        ("buildah", "WARREN_BUILDER=buildah", "dockerfile_inline", &inline),
    ]) {
        write_project(key, value, "app");
        fs::write(world.path("app/page"), builder).expect("writable");
        let up = format!("{setting} warren compose -p {builder} up --detach");
        let first = shell(&world, &up);
        assert!(first.stderr.contains(&format!(" with {builder}\n")) && first.stderr.contains("COPY"), "{first:?}");
        assert!(!first.succeeded().contains("COPY"));
        let again = messages(&world, &up);
        assert!(!again.contains("pushing") && pushed(&world).len() == count, "{again}");
        warren_tests::until("the built image runs", || {
            let page = shell(&world, &format!("warren --stack {builder} container exec web-1 -- cat /page"));
            (page.stdout == builder).then_some(())
        });
    }
    let tags = shell(&world, "docker images; podman images").succeeded();
    assert!(tags.contains("docker-web") && !tags.contains("build-"), "{tags}");
    write_project("dockerfile_inline", &format!("FROM {} AS bad\nCOPY absent /", image_name()), "bad");
    let failed = shell(&world, "warren compose -p docker up --detach");
    assert!(failed.code == 1 && failed.stderr.contains("absent"), "{failed:?}");
    assert!(failed.stderr.contains("error: building web for linux/"), "{failed:?}");
}
