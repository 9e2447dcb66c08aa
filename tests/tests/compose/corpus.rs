//! `cargo xtask compose FOLDER`: reads and plans other people's Compose projects. They are never built or run: the
//! manager has no node, and its network namespace no route out.
//!
//! Each project's directory has `expected.json`, the output of `docker-compose config --format json` with paths relative
//! to it. `binds.json` describes the mounted files, which the corpus leaves out.

use std::{
    env,
    fs::{self, File},
    path::{Component, Path, PathBuf},
};

use regex::Regex;
use serde_json::Value;
use tempfile::TempDir;
use warren_tests::{Output, World, run};

/// Share of the projects that `compose up --dry-run` must accept, in percent.
const ACCEPTED: usize = 85;

/// A temporary copy of a project.
struct Sample {
    root: TempDir,
    directory: PathBuf,
    expected: Value,
}

impl Sample {
    fn copy(world: &World, original: &Path) -> Self {
        let root = tempfile::tempdir_in(world.directory.path()).expect("a directory");
        // Deep enough for paths that begin with `../`.
        let parent = root.path().join("a/b/c");
        fs::create_dir_all(&parent).expect("writable");
        let _ = run("cp", &["-RL", &original.to_string_lossy(), &parent.to_string_lossy()]).succeeded();
        let directory = parent.join(original.file_name().expect("a name"));
        Self { expected: json(&directory.join("expected.json")), root, directory }
    }

    fn compose(&self, world: &World, arguments: &[&str]) -> Output {
        let mut command = World::binary("warren");
        command.env_clear().env("WARREN_CONFIG_DIR", "/nonexistent").current_dir(&self.directory);
        World::run(command.args(["--manager", &world.manager_address(), "compose"]).args(arguments))
    }

    /// Returns how Warren's reading differs from Compose's.
    fn misreading(&self, world: &World) -> Option<String> {
        let Output { stdout, stderr, .. } = self.compose(world, &["config", "--format", "json"]);
        let relative = |text: String, (path, dots): (&Path, &str)| text.replace(&*path.to_string_lossy(), dots);
        match serde_json::from_str(&self.directory.ancestors().zip([".", ".."]).fold(stdout, relative)) {
            Ok(read) => difference(&read, &self.expected),
            Err(_) => Some(stderr),
        }
    }

    /// Creates stand-ins for mounted files, build contexts, and the files of secrets and configs.
    fn complete(&self) {
        for (path, about) in entries(&json(&self.directory.join("binds.json"))) {
            let bytes = about["bytes"].as_u64().unwrap_or(1);
            match about["kind"].as_str() {
                Some("file") => self.create_file(Path::new(path), bytes),
                Some("directory") => self.create_file(&Path::new(path).join("content"), bytes),
                _ => {}
            }
        }
        for build in entries(&self.expected["services"]).map(|(_, service)| &service["build"]) {
            if let Some(context) = build["context"].as_str().filter(|context| context.starts_with('.')) {
                self.create_file(&Path::new(context).join(build["dockerfile"].as_str().unwrap_or("Dockerfile")), 1);
                self.create_file(&Path::new(context).join("content"), 1);
            }
        }
        let values = entries(&self.expected["secrets"]).chain(entries(&self.expected["configs"]));
        for file in values.filter_map(|(_, value)| value["file"].as_str()) {
            self.create_file(Path::new(file), 8);
        }
    }

    /// Creates a file, unless it exists or would be outside the copy.
    fn create_file(&self, relative: &Path, bytes: u64) {
        let mut path = self.directory.clone();
        for component in relative.components() {
            if component == Component::ParentDir {
                path.pop();
            } else {
                path.push(component);
            }
        }
        if path.starts_with(self.root.path()) && !path.exists() {
            fs::create_dir_all(path.parent().expect("a parent")).expect("writable");
            File::create(path).and_then(|file| file.set_len(bytes)).expect("writable");
        }
    }
}

/// Reads a JSON file; null if there is none.
fn json(path: &Path) -> Value {
    fs::read(path).map_or(Value::Null, |bytes| serde_json::from_slice(&bytes).expect("JSON"))
}

fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

/// Describes the first difference, with its path.
fn difference(read: &Value, expected: &Value) -> Option<String> {
    if read == expected {
        return None;
    }
    let mut keys = entries(read).chain(entries(expected));
    let inner = keys.find_map(|(key, _)| Some(format!(".{key}{}", difference(&read[key], &expected[key])?)));
    inner.or_else(|| Some(format!(" is {read}, not {expected}")))
}

#[test]
#[ignore = "needs a folder of projects: run `cargo xtask compose FOLDER`"]
fn projects_are_read_as_compose_does_and_accepted() {
    let folder = env::var_os("WARREN_COMPOSE_CORPUS").expect("set by `cargo xtask compose`");
    let listed = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("readable").path());
    let mut projects: Vec<_> = listed.filter(|path| path.join("expected.json").exists()).collect();
    projects.sort();
    assert!(!projects.is_empty(), "no directory has an expected.json");

    let mut world = World::empty("corpus");
    let mut manager = world.manager_command();
    manager.arg("--allow-privileged");
    world.start_manager_as(manager);

    let located = Regex::new(r"^\S+:\d+: (services|volumes|networks|secrets|configs|models|name)\S*: ").expect("valid");
    let (mut equal, mut accepted, mut without_key) = (0, 0, Vec::new());
    for original in &projects {
        let (sample, name) = (Sample::copy(&world, original), original.file_name().expect("a name").display());
        match sample.misreading(&world) {
            Some(difference) => println!("{name}: read differently: {difference}"),
            None => equal += 1,
        }
        sample.complete();
        let planned = sample.compose(&world, &["up", "--dry-run"]);
        if planned.code == 0 {
            accepted += 1;
            continue;
        }
        let errors = planned.stderr.lines().filter(|it| !it.starts_with("warning: ") && !it.ends_with("was changed:"));
        for error in errors.map(|line| line.trim_start_matches("error:").trim()) {
            println!("{name}: refused: {error}");
            if !located.is_match(error) {
                without_key.push(format!("{name}: {error}"));
            }
        }
    }
    let all = projects.len();
    println!("read as Compose does: {equal} of {all}");
    println!("accepted by `compose up --dry-run`: {accepted} of {all} ({} %)", accepted * 100 / all);
    assert_eq!(equal, all);
    assert!(without_key.is_empty(), "refusals without a key: {without_key:#?}");
    assert!(accepted * 100 >= ACCEPTED * all, "fewer than {ACCEPTED} % are accepted");
}
