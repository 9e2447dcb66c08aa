//! What containers see under Docker Compose and under Warren.
//!
//! Each project in `differential/` runs under both, and is restarted once. Its services, except those named `peer...`,
//! run `probe.sh`. `docker.txt` has their reports under Docker; `WARREN_BLESS=1` records them again.

// `cargo xtask setup` has Compose for this architecture only.
#![cfg(target_arch = "x86_64")]

mod keys;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
};

use regex::Regex;
use serde_json::Value;
use warren_tests::{Cli as _, Docker, Output, World, find, tool, until};

use super::Project;

/// The first has no keys. The reports of the others are kept as far as they differ from its.
const PROJECTS: [&str; 8] = ["none", "process", "limits", "mounts", "values", "networks", "order", "build"];

/// Values by topic.
type Report = BTreeMap<String, String>;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compose/differential").join(name)
}

fn yaml(name: &str) -> Value {
    serde_saphyr::from_str(&fs::read_to_string(fixture(name)).expect("readable")).expect("YAML")
}

#[track_caller]
fn assert_recorded(path: &Path, text: &str) {
    if env::var_os("WARREN_BLESS").is_some() {
        fs::write(path, text).expect("writable");
    }
    assert_eq!(fs::read_to_string(path).expect("readable"), text, "WARREN_BLESS=1 updates {}", path.display());
}

/// Creates the directory of all projects, and builds the probe's image with Buildah.
fn prepare(world: &World) -> Project<'_> {
    let mut project = Project::new(world, "");
    project
        .environment
        .extend([("VALUE", "value".to_owned()), ("OUTSIDE", world.path("outside").display().to_string())]);
    let copy = format!("cp '{}'/* '{}' .", fixture("").display(), find("busybox").display());
    let build = "buildah build --quiet --format docker --tag localhost/probe .";
    let save = "buildah push --quiet localhost/probe docker-archive:probe.tar:localhost/probe:latest";
    let _ =
        project.shell(&format!("umask 022; {copy}; sh setup.sh; mkdir -p $OUTSIDE/empty; {build}; {save}")).succeeded();
    project
}

/// Runs all projects with a program that takes the arguments of `docker compose`.
fn observe(compose: impl Fn(&str) -> Output) -> Report {
    let mut baseline = None;
    let mut all = Report::new();
    for name in PROJECTS {
        let run = |arguments: &str| compose(&format!("-f {name}.yaml -p {name} {arguments}")).succeeded();
        let services = run("config --services");
        let services: Vec<_> = services.lines().filter(|service| !service.starts_with("peer")).collect();
        let reports = |count: usize| -> Vec<Report> {
            let report = |service: &&str| {
                until(&format!("{name}/{service} has reported {count} times"), || {
                    let log = compose(&format!("-f {name}.yaml -p {name} logs --no-log-prefix {service}")).stdout;
                    let parts: Vec<_> = log.split("end of report\n").collect();
                    (parts.len() > count).then(|| parse(parts[count - 1]))
                })
            };
            services.iter().map(report).collect()
        };
        run("up -d");
        let first = reports(1);
        run(&format!("restart {}", services.join(" ")));
        for ((service, first), second) in services.iter().zip(first).zip(reports(2)) {
            let restarted = changes(&first, &second).into_iter();
            let mut report = first;
            report.extend(restarted.map(|(topic, value)| (format!("after a restart, {topic}"), value)));
            let own = changes(baseline.as_ref().unwrap_or(&Report::new()), &report);
            all.extend(own.into_iter().map(|(topic, value)| (format!("{name}/{service} {topic}"), value)));
            baseline.get_or_insert(report);
        }
        run("down");
    }
    all
}

fn parse(text: &str) -> Report {
    let pairs = text.lines().map(|line| line.split_once(": ").unwrap_or((line.trim_end_matches(':'), "")));
    pairs.map(|(topic, value)| (topic.to_owned(), value.trim().to_owned())).collect()
}

fn changes(before: &Report, after: &Report) -> Report {
    let topics = before.keys().chain(after.keys()).filter(|topic| before.get(*topic) != after.get(*topic));
    topics.map(|topic| (topic.clone(), after.get(topic).map_or("(absent)", String::as_str).to_owned())).collect()
}

#[test]
fn docker_gives_the_recorded_reports() {
    let world = World::with_containerd("differential-docker");
    let docker = Docker::start(&world, &["--cgroup-parent", &world.cgroup_parent()]);
    let mut project = prepare(&world);
    project.environment.extend([("DOCKER_HOST", docker.socket.clone()), ("DOCKER_BUILDKIT", "0".to_owned())]);
    let _ = project
        .shell("docker load -i probe.tar; docker volume create outside; docker network create outside")
        .succeeded();
    let compose = tool("docker-compose-5.5.1/docker-compose");
    let reports = observe(|arguments| project.shell(&format!("'{}' {arguments}", compose.display())));
    let lines = reports.iter().map(|(topic, value)| format!("{topic}: {value}").trim_end().to_owned() + "\n");
    assert_recorded(&fixture("docker.txt"), &lines.collect::<String>());
}

#[test]
fn warren_differs_from_docker_only_as_listed() {
    let world = World::with_warren("differential");
    let project = prepare(&world);
    let _ = project.warren_line("image push ./probe.tar").succeeded();
    let _ = project.warren_line("volume create --stack mounts outside").succeeded();
    let warren = observe(|arguments| project.compose(arguments));

    let docker = parse(&fs::read_to_string(fixture("docker.txt")).expect("readable"));
    let line = |topic: String| {
        let [theirs, ours] = [&docker, &warren].map(|report| report.get(&topic).map_or("-", String::as_str));
        format!("{topic}: {theirs} -> {ours}")
    };
    let mut unlisted: BTreeSet<_> = changes(&docker, &warren).into_keys().map(line).collect();
    let mut outdated = Vec::new();
    for difference in yaml("differences.yaml").as_array().expect("a list") {
        for pattern in difference["lines"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let listed = Regex::new(&format!("(^| )({pattern})$")).expect("a pattern");
            let before = unlisted.len();
            unlisted.retain(|line| !listed.is_match(line));
            outdated.extend((unlisted.len() == before).then(|| pattern.to_owned()));
        }
    }
    assert!(unlisted.is_empty() && outdated.is_empty(), "not listed: {unlisted:#?}\nlisted in vain: {outdated:#?}");
}

#[test]
fn the_manual_has_the_listed_differences() {
    const HEADER: &str = "| topic | in Warren | why |\n|---|---|---|\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides/compose.md");
    let page = fs::read_to_string(&path).expect("readable");
    let (before, rest) = page.split_once(HEADER).expect("the table");
    let (_, after) = rest.split_once("\n\n").expect("its end");
    let row = |difference: &Value| {
        format!("| {} |\n", ["topic", "warren", "reason"].map(|key| difference[key].as_str().expect(key)).join(" | "))
    };
    let rows: String = yaml("differences.yaml").as_array().expect("a list").iter().map(row).collect();
    assert_recorded(&path, &format!("{before}{HEADER}{rows}\n{after}"));
}
