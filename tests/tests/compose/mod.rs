//! `warren compose up` and `down`.

mod builds;
mod commands;
mod config;
mod corpus;
mod differential;
mod docker_defaults;
mod failures;
mod following;
mod moving_in;
mod ownership;
mod ports;
mod project_files;
mod shop;
mod writers;
mod writes;

use std::{fs, path::PathBuf, process::Command};

use serde_json::{Value, json};
use warren_tests::{Cli, Output, Process, Registry, RegistryOptions, World, image_name, until, without_settings};

use crate::ingress::serving::{Acme, curl};

/// The project `shop`. In its files, `$IMAGE` is the demo image.
pub(crate) struct Project<'a> {
    pub(crate) world: &'a World,
    pub(crate) directory: PathBuf,
    pub(crate) environment: Vec<(&'static str, String)>,
}

/// Returns the variables with which `warren` uses a Buildah that has its own storage.
pub(crate) fn buildah_environment(world: &World) -> [(&'static str, String); 3] {
    let (root, file) = (world.path("buildah"), world.path("storage.conf"));
    if !file.exists() {
        let storage =
            format!("[storage]\ndriver = 'vfs'\ngraphroot = '{0}/root'\nrunroot = '{0}/run'\n", root.display());
        fs::write(&file, storage).expect("writable");
    }
    [
        ("WARREN_BUILDER", "buildah".into()),
        ("BUILDAH_ISOLATION", "chroot".into()),
        ("CONTAINERS_STORAGE_CONF", file.display().to_string()),
    ]
}

impl<'a> Project<'a> {
    pub(crate) fn new(world: &'a World, compose: &str) -> Self {
        let project = Self { world, directory: world.path("shop"), environment: Vec::new() };
        project.write("compose.yaml", compose);
        project
    }

    pub(crate) fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        let path = self.directory.join(file);
        fs::create_dir_all(path.parent().expect("a parent"))
            .and_then(|()| fs::write(&path, content))
            .expect("writable");
    }

    pub(crate) fn compose(&self, arguments: &str) -> Output {
        self.warren_line(&format!("compose {arguments}"))
    }

    /// Runs a line of shell in the project's directory, in which `compose` is `warren compose`.
    pub(crate) fn shell(&self, line: &str) -> Output {
        let warren = self.warren_command();
        let mut shell = without_settings("sh");
        shell.envs(warren.get_envs().filter_map(|(name, value)| Some((name, value?)))).current_dir(&self.directory);
        World::run(
            shell.args(["-ec", &format!("compose() {{ \"$0\" compose \"$@\"; }}; {line}")]).arg(warren.get_program()),
        )
    }

    pub(crate) fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.compose(&format!("{arguments} --format json")).succeeded()).expect("JSON")
    }

    /// Runs a command, and returns the lines of its plan that say that something was done, sorted.
    fn changes(&self, arguments: &str) -> Vec<String> {
        let plan = self.compose(arguments).succeeded();
        let is_change =
            |line: &&str| matches!(line.split(' ').collect::<Vec<_>>()[..], [_, _, "created" | "updated" | "removed"]);
        let mut changes: Vec<_> = plan.lines().filter(is_change).map(str::to_owned).collect();
        changes.sort();
        changes
    }

    pub(crate) fn containers(&self, service: &str) -> Vec<Value> {
        self.json(&format!("ps {service}")).as_array().expect("a list").clone()
    }
}

/// Runs `warren` in the project's directory.
impl Cli for Project<'_> {
    const WAIT_TIMEOUT: Option<&'static str> = None;

    fn warren_command(&self) -> Command {
        let mut command = World::binary("warren");
        command.env("IMAGE", image_name()).envs(buildah_environment(self.world)).envs(self.environment.clone());
        command.env("WARREN_MANAGER", self.world.manager_address()).current_dir(&self.directory);
        command
    }
}

/// A cluster without nodes, which suffices for plans.
fn only_manager(name: &str) -> World {
    let mut world = World::empty(name);
    world.start_manager();
    world
}

/// Returns the error of a command that may have printed warnings before it.
#[track_caller]
pub(crate) fn error(output: Output, code: i32) -> String {
    assert_eq!(output.code, code, "{output:?}");
    let lines = output.stderr.lines().filter(|line| !line.starts_with("warning: "));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn the_habits_of_docker_users_work() {
    const COMPOSE: &str = r#"
services:
  my_app:
    image: $IMAGE
    command: sh -c 'echo >> /data/starts; echo start $$(wc -l < /data/starts) >&2; exec httpd -f'
    stop_grace_period: 1s
    volumes: ["./data:/data"]
"#;
    let world = World::with_warren("compose");
    let project = Project::new(&world, COMPOSE);
    let starts = |count: u32| {
        let plan = project.compose("-f compose.yaml up -d --wait --wait-timeout 300").succeeded();
        let logged = || project.compose("logs --tail 1 my_app").succeeded();
        until("it logs its start", || logged().ends_with(&format!("start {count}\n")).then_some(()));
        plan
    };
    let refused = project.warren_line("apply -f compose.yaml").failed(2);
    assert!(refused.contains("`warren compose up -f compose.yaml`"), "{refused}");
    let preview = project.compose("up --dry-run -f compose.yaml").succeeded();
    assert_eq!(project.json("ps"), json!([]));
    for plan in [preview, starts(1)] {
        assert!(plan.lines().any(|line| line.starts_with("  ") && line.contains("./data")), "{plan}");
    }
    assert_eq!(project.containers("my_app").len(), 1);

    // With Docker's default of `restart`, only `up` starts it again.
    let _ = project.warren_line("container kill shop/my-app-1").succeeded();
    until("it has ended", || project.containers("my_app")[0]["status"]["exitCode"].as_i64());
    assert!(starts(2).contains("restarts 1 container"));

    assert_eq!(project.changes("down"), ["service my-app removed"]);
    assert_eq!(world.tasks(), [], "`down` waits");
    starts(3);
    let _ = project.compose("down -v").succeeded();
    starts(1);

    // Before `logs`, -f names a file; after it, it follows. Files from both sides are merged.
    project.write("other.yaml", "name: other");
    for logs in ["-f other.yaml logs -f --file compose.yaml my_app", "-f compose.yaml logs --file other.yaml my_app"] {
        assert_eq!(project.compose(logs).failed(3), "error: project other has no deployed service \"my_app\"");
    }
}

#[test]
fn tags_are_resolved_again_only_on_request() {
    let mut world = World::with_containerd("compose-pull");
    let registry = Registry::start(&world, "registry", RegistryOptions::default());
    let mut manager = world.manager_command();
    manager.args(["--registry-plain", &registry.host]);
    world.start_manager_as(manager);
    let push = |user: &str| registry.push(&world.path("demo.tar"), "web", "1", |it| it["config"]["User"] = json!(user));
    // Applications publish such files, without the sources.
    let project = Project::new(&world, &format!("services:\n  web: {{image: '{}/web:1', build: src}}", registry.host));
    push("1");
    assert_eq!(project.changes("up"), ["service web created"]);
    push("2");
    assert!(project.changes("up --pull missing").is_empty());
    assert_eq!(project.changes("up --pull always"), ["service web updated"]);
    assert!(project.changes("up --pull always").is_empty());
    push("3");
    assert!(project.compose("pull").stderr.contains("has changed"));
    assert!(project.compose("up --dry-run").succeeded().contains("sha256:"));
    assert_eq!(project.changes("up"), ["service web updated"]);
    assert!(project.compose("pull").stderr.contains("is up to date"));
    push("4");
    assert!(project.changes("up").is_empty(), "a pull counts once");
    assert!(project.compose("up --pull never --dry-run").succeeded().contains("never"));
    let refused = error(project.compose("up --build"), 2);
    assert!(refused.starts_with("error: compose.yaml:2: services.web.build: the context "), "{refused}");
}

#[test]
fn refusals_name_key_and_line_and_come_before_builds() {
    let world = only_manager("compose-refusals");
    let project = Project::new(&world, "");
    project.write("Dockerfile", "FROM scratch\nCOPY missing /\n");
    for (setting, command, start) in [
        // The first is refused by the manager's policy, the second by the translation.
        ("privileged: true", "up", "compose.yaml:4: services.web.privileged: "),
        ("volumes: [/var/run/docker.sock:/s]", "up --dry-run", "compose.yaml:4: services.web.volumes[0]"),
    ] {
        project.write("compose.yaml", format!("services:\n  web:\n    build: .\n    {setting}\n"));
        let refused = error(project.compose(command), 2);
        assert!(refused.starts_with(&format!("error: {start}")), "{refused}");
    }
    project.write("compose.yaml", "services:\n  web:\n    build: .\n");
    assert!(project.compose("up --dry-run").succeeded().contains("service web would be created"));
    assert!(!world.path("buildah").exists(), "Buildah has not run");
    let refused = error(project.compose("up --no-build"), 2);
    assert!(refused.starts_with("error: compose.yaml:3: services.web.build: has not been built"), "{refused}");

    assert!(error(project.compose("up"), 1).contains("missing"));
    assert!(world.path("buildah").exists());
    let _ = project.warren_line("stack inspect shop").failed(3);

    project.write("missing", "one");
    assert_eq!(project.changes("up"), ["service web created"]);
    assert!(project.changes("up").is_empty());
    project.write("missing", "two");
    assert!(project.changes("up --no-build").is_empty());
    assert_eq!(project.changes("up"), ["service web updated"]);
}

const SITE: &str = r#"
services:
  web:
    image: $IMAGE
    command: httpd -f -p 8000 -h /site
    expose: [8000]
    volumes: ["./site:/site:ro"]
"#;

#[test]
fn a_host_gets_an_ingress_with_a_certificate() {
    let mut world = World::with_containerd("compose-host");
    let acme = Acme::new(&world);
    let (_servers, roots) = acme.start(&world, json!({}));
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    let project = Project::new(&world, &format!("{SITE}    x-warren: {{host: shop.example.com}}\n"));
    project.write("site/index.html", "open");
    assert_eq!(project.changes("up --wait --timeout 300"), ["ingress web created", "service web created"]);
    let page =
        || curl(&["--cacert", &roots, "--resolve", "shop.example.com:443:127.0.0.1", "https://shop.example.com/"]);
    until("the site has a trusted certificate", || (page().stdout == "open").then_some(()));
    assert!(project.changes("up").is_empty());

    project.write("compose.yaml", SITE);
    assert_eq!(project.changes("up"), ["ingress web removed"]);
    until("the site is offline", || (page().stdout != "open").then_some(()));
}

#[test]
fn a_host_without_its_certificate_is_no_success_and_is_not_served_in_plain_text() {
    let mut world = World::with_containerd("compose-no-acme");
    let acme = Acme::new(&world);
    world.start_manager_as(acme.manager_command(&world, acme.api));
    world.start_agent(&[]);
    world.wait_ready();
    let project = Project::new(&world, &format!("{SITE}    x-warren: {{host: shop.example.com}}\n"));
    project.write("site/index.html", "open");
    let over_http =
        || curl(&["--write-out", " %{http_code}", "--header", "Host: shop.example.com", "127.0.0.1"]).stdout;

    for attempt in ["new", "unchanged"] {
        let Output { code, stderr: error, .. } = project.compose("up --wait --timeout 300");
        assert!(
            code == 1 && error.contains("https://shop.example.com is not served") && error.contains("/dir"),
            "{attempt}: {error}"
        );
    }
    until("HTTP is redirected", || over_http().ends_with(" 308").then_some(()));

    project.write("compose.yaml", format!("{SITE}    x-warren: {{host: shop.example.com, allow_http: true}}\n"));
    let _ = project.compose("up --wait --timeout 300").succeeded();
    until("HTTP is served on request", || (over_http() == "open 200").then_some(()));
}

#[test]
fn an_interrupted_up_leaves_no_copy_of_the_project() {
    let world = only_manager("compose-interrupted");
    // The project is packed before its values are read, and this one is never written.
    let compose =
        "services: {web: {image: $IMAGE, volumes: [.:/app], secrets: [key]}}\nsecrets: {key: {file: ../pipe}}";
    let project = Project::new(&world, compose);
    let pipe = world.path("pipe");
    let _ = World::run(Command::new("mkfifo").arg(&pipe)).succeeded();
    let temporary = tempfile::tempdir().expect("a directory");
    let mut command = project.warren_command();
    let up =
        Process::start("up", command.args(["compose", "up"]).env("TMPDIR", temporary.path()), world.directory.path());
    until("it has a temporary file", || {
        let mut open = fs::read_dir(format!("/proc/{}/fd", up.id())).ok()?.flatten();
        open.find(|file| fs::read_link(file.path()).is_ok_and(|path| path.starts_with(temporary.path())))
    });
    up.kill();
    assert_eq!(fs::read_dir(temporary.path()).expect("readable").count(), 0);
}
