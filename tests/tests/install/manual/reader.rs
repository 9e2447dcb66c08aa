//! Follows a page on the first of three machines, with local servers in place of those on the internet.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use warren_tests::{Hosts, Output, Process, Registry, Site, Webhook, World, until, without_settings};

use super::{
    images,
    transcript::{Step, matches, steps},
};
use crate::{compose::buildah_environment, ingress::serving::Acme};

/// A command with one of these words changes nothing. It is repeated until the cluster has caught up with the page.
const READING: [&str; 10] = ["curl", "health", "history", "info", "inspect", "logs", "ls", "problems", "ps", "why"];
const NTFY_TOPIC: &str = "/YOUR-TOPIC";

pub(super) struct Reader {
    directory: PathBuf,
    ntfy: Webhook,
    _acme: [Process; 2],
    _docker_hub: Registry,
    site: Site,
}

impl Reader {
    pub(super) fn new() -> Self {
        // With one manager, the leader always finds the ACME server on its loopback interface.
        let mut site = Site::new("manual", 1, 2);
        let acme = Acme::new(&site.world);
        let (acme_servers, roots) = site.inside(0, || acme.start(&site.world, json!({})));

        let docker_hub = images::mirror(&site);
        site.agent_arguments = vec![
            format!("--registry-mirror=docker.io={}", docker_hub.host),
            format!("--registry-plain={}", docker_hub.host),
        ];
        site.manager_arguments = site.agent_arguments.clone();
        site.manager_arguments.extend(acme.manager_arguments(acme.api));

        let curlrc = format!("no-progress-meter\nmax-time 10\nconnect-to \"::127.0.0.1:\"\ncacert {roots}\n");
        fs::write(site.world.path(".curlrc"), curlrc).expect("writable");
        let directory = site.world.path("shop");
        fs::create_dir(&directory).expect("writable");

        let ntfy = Webhook::start(Hosts::ROUTER);
        Self { directory, ntfy, _acme: acme_servers, _docker_hub: docker_hub, site: site.and_cluster() }
    }

    pub(super) fn follow(&self, page: &str) {
        let page = page
            .replace("https://ntfy.sh", &self.ntfy.url)
            .replace("/mnt/backup", &self.site.world.path("backup").to_string_lossy());

        for step in steps(&page) {
            match step {
                Step::Save { file, content } => fs::write(self.directory.join(file), content).expect("writable"),
                Step::Run { command, shown } => self.run(command, shown),
                Step::Receive { message } => self.receive(message),
            }
        }
    }

    fn run(&self, command: &str, shown: &str) {
        let is_repeatable = command.split_whitespace().any(|word| READING.contains(&word));
        let is_to_fail = shown.lines().any(|line| line.starts_with("error: "));
        let expectation = format!("`{command}` prints\n{shown}");

        until(&expectation, || {
            let Output { code, stdout, .. } = self.site.inside(0, || World::run(&mut self.shell(command)));
            let stdout: String = stdout.split_inclusive('\n').filter(|line| !is_progress(line)).collect();
            println!("$ {command}\n{stdout}");

            let is_as_shown = matches(shown, &stdout) && (code != 0) == is_to_fail;
            assert!(is_as_shown || is_repeatable, "exit code {code}; the page says that {expectation}");
            is_as_shown.then_some(())
        });
    }

    fn receive(&self, message: &str) {
        until(&format!("this message arrives:\n{message}"), || {
            let received: Vec<_> =
                self.ntfy.received(&NTFY_TOPIC.to_lowercase()).into_iter().map(|one| one.body).collect();
            println!("received: {received:?}");
            // All notifications that are due share a message.
            received.iter().any(|body| matches(&format!("...\n{message}"), body)).then_some(())
        });
    }

    fn shell(&self, command: &str) -> Command {
        let world = &self.site.world;
        let warren = World::binary("warren");
        let programs = Path::new(warren.get_program()).parent().expect("a directory");

        let mut shell = without_settings("bash");
        shell
            .args(["-o", "pipefail", "-c", &format!("exec 2>&1; {command}")])
            .current_dir(&self.directory)
            .env("PATH", format!("{}:{}", programs.display(), env::var("PATH").expect("set")))
            .env("WARREN_MANAGER", world.manager_address())
            .env("CURL_HOME", world.directory.path())
            .envs(buildah_environment(world));
        shell
    }
}

/// Whether a line appears only because a wait, or the start of a job, takes long.
fn is_progress(line: &str) -> bool {
    line.starts_with(Output::PROGRESS)
        || matches!(line.split(' ').collect::<Vec<_>>()[..], ["job", name, ..] if name.ends_with(':'))
}
