//! The `warren` command, run against whatever reaches a manager.

use std::{fs, path::PathBuf, process::Command};

use serde_json::Value;

use crate::{
    process::until,
    world::{Output, World, image_name},
};

/// A place from which `warren` reaches a manager: a [`World`], a manager's own machine, an operator's.
pub trait Cli {
    /// `--timeout` of a command that has `--wait` and no timeout of its own, in seconds; `None` leaves the default of
    /// `warren`. A service may need five minutes on a slow or emulated machine.
    const WAIT_TIMEOUT: Option<&'static str> = Some("300");

    /// Builds a `warren` command that reaches the manager, without a subcommand.
    #[must_use]
    fn warren_command(&self) -> Command;

    /// Runs `warren`, for at most ten minutes. Commands with `--wait` get [`Self::WAIT_TIMEOUT`].
    #[must_use]
    fn warren(&self, arguments: &[&str]) -> Output {
        let end = arguments.iter().position(|argument| *argument == "--").unwrap_or(arguments.len());
        let (own, rest) = arguments.split_at(end);
        let lacks_timeout = own.contains(&"--wait") && !own.contains(&"--timeout");

        let mut command = self.warren_command();
        command.args(own);
        if lacks_timeout && let Some(timeout) = Self::WAIT_TIMEOUT {
            command.args(["--timeout", timeout]);
        }
        World::run(command.args(rest))
    }

    /// Runs [`Self::warren`] with the words of a line, which is split at each space.
    #[must_use]
    fn warren_line(&self, line: &str) -> Output {
        self.warren(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs `warren apply` on a file `manifest.yaml` with this text.
    #[must_use]
    fn apply(&self, manifest: &str, options: &[&str]) -> Output {
        // A directory for each call, so that threads can apply at the same time.
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("manifest.yaml").display().to_string();
        fs::write(&file, manifest).expect("writable");
        self.warren(&[&["apply", "-f", &file], options].concat())
    }

    /// Creates a service that runs `script` in the demo image, and waits until it is ready.
    fn create(&self, name: &str, replicas: u32, options: &[&str], script: &str) {
        let replicas = replicas.to_string();
        let options = [&["--replicas", &replicas, "--wait"], options].concat();
        let _ = self.try_create(name, &options, script).succeeded();
    }

    /// Like [`Self::create`], but it adds no options, so it does not wait, and it may fail.
    #[must_use]
    fn try_create(&self, name: &str, options: &[&str], script: &str) -> Output {
        let mut arguments = vec!["service", "create", name, "--image", image_name()];
        arguments.extend(options);
        arguments.extend(["--", "sh", "-c", script]);
        self.warren(&arguments)
    }
}

impl Cli for World {
    fn warren_command(&self) -> Command {
        let mut command = Self::binary("warren");
        command.args(["--manager", &self.manager_address()]);
        self.of_its_release(command)
    }
}

impl World {
    /// A service's containers as JSON.
    #[must_use]
    pub fn containers(&self, service: &str) -> Vec<Value> {
        let listed = self.warren(&["service", "ps", "--all", service, "--format", "json"]).succeeded();
        match serde_json::from_str(&listed).expect("JSON") {
            Value::Array(containers) => containers,
            other => panic!("not a list: {other}"),
        }
    }

    /// The directory with the data of a volume on this node.
    #[must_use]
    pub fn volume_directory(&self, volume: &str) -> PathBuf {
        let shown = self.warren(&["volume", "inspect", volume, "--format", "json"]).succeeded();
        let volume: Value = serde_json::from_str(&shown).expect("JSON");
        self.path("agent/volumes/data").join(volume["id"].as_str().expect("an id"))
    }

    /// Waits for a container of a service for which `check` holds, and returns it.
    #[must_use]
    pub fn container_when(&self, service: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
        until(what, || self.containers(service).into_iter().find(|container| check(container)))
    }
}
