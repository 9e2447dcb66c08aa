//! `warren compose config` against Docker Compose 5, on the projects in `config/`.
//!
//! In those files, `== TITLE` starts a project and `-- PATH` one of its files. Before the files come shell commands, in
//! which `compose` is either program and `json` is short for `compose ... config --format json`. Both programs must
//! print the same for `$ COMMAND`, and both must refuse `! COMMAND`.

// `cargo xtask setup` has Compose for this architecture only.
#![cfg(target_arch = "x86_64")]

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;
use warren_tests::{World, tool};

#[test]
fn variables_are_read_as_by_compose() {
    compare(include_str!("config/variables.txt"));
}

#[test]
fn keys_are_read_as_by_compose() {
    compare(include_str!("config/keys.txt"));
}

#[test]
fn files_are_found_and_merged_as_by_compose() {
    compare(include_str!("config/files.txt"));
}

#[test]
fn mistakes_are_refused_as_by_compose() {
    compare(include_str!("config/mistakes.txt"));
}

fn compare(cases: &str) {
    let warren = format!("'{}' compose", World::binary("warren").get_program().display());
    let docker = format!("'{}'", tool("docker-compose-5.5.1/docker-compose").display());
    let mut failures = Vec::new();
    for case in cases.split("\n== ") {
        let temporary = tempfile::tempdir().expect("a directory");
        let directory = temporary.path().join("My Shop.2");
        let mut parts = case.split("\n-- ");
        let (title, commands) = parts.next().and_then(|head| head.split_once('\n')).expect("a title and commands");
        for (name, text) in parts.map(|file| file.split_once('\n').expect("a name and text")) {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, format!("{text}\n")).expect("written");
        }
        for line in commands.lines() {
            let (kind, command) = line.split_once(' ').expect("`$` or `!`, and a command");
            let (ours, theirs) = (run(&warren, command, &directory), run(&docker, command, &directory));
            let differences = match (kind, ours.status.code(), theirs.status.success()) {
                ("$", Some(0), true) => differences("", Some(&printed(&ours)), Some(&printed(&theirs))),
                ("!", Some(2), false) => Vec::new(),
                _ => vec![format!("Warren: {}; Compose: {}", outcome(&ours), outcome(&theirs))],
            };
            failures.extend(differences.iter().map(|difference| format!("{title}: {line}: {difference}")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn run(program: &str, command: &str, directory: &Path) -> Output {
    let script =
        format!(r#"compose() {{ {program} "$@"; }}; json() {{ compose "$@" config --format json; }}; {command}"#);
    let mut shell = Command::new("/bin/bash");
    shell.args(["--norc", "-c", &script]).env_clear().current_dir(directory).output().expect("bash runs")
}

fn outcome(output: &Output) -> String {
    format!("{} {}", output.status, String::from_utf8_lossy(&output.stderr).trim())
}

/// Returns the JSON that was printed, or else the lines, sorted: Compose lists names in no fixed order.
fn printed(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let mut lines: Vec<_> = str::from_utf8(&output.stdout).expect("text").lines().collect();
        lines.sort_unstable();
        lines.into()
    })
}

fn differences(path: &str, ours: Option<&Value>, theirs: Option<&Value>) -> Vec<String> {
    let shown = |value: Option<&Value>| value.map_or("nothing".to_owned(), Value::to_string);
    match (ours, theirs) {
        _ if ours == theirs => Vec::new(),
        (Some(Value::Object(ours)), Some(Value::Object(theirs))) => {
            let keys = ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key)));
            keys.flat_map(|key| differences(&format!("{path}.{key}"), ours.get(key), theirs.get(key))).collect()
        }
        _ => vec![format!("at {path}, Warren has {}, and Compose {}", shown(ours), shown(theirs))],
    }
}
