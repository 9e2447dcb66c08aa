//! An application on two machines, with its visitors.
//!
//! Each is a directory of `tests/bench`, which is named like its stack. There, `tools.sh` has the command `open_site`,
//! `visitors.toml` the [`VisitedPaths`], and `healthy.toml` a day without faults.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use serde::de::DeserializeOwned;
use serde_json::Value;
use warren_tests::{DnsServer, Output, Site, World, image_name, tool, until, without_settings};

use super::visitors::{VisitedPaths, Visitors};

const DNS_PORT: u16 = 5353;
/// How long it serves before anything is done to it. Warren needs half a minute for its first usual values.
const WARM_UP: Duration = Duration::from_secs(45);
/// It works if no visit that has begun within this time has failed.
const RECENT: Duration = Duration::from_secs(3);

pub(super) struct RunningApplication {
    pub(super) name: &'static str,
    pub(super) visitors: Arc<Visitors>,
    _upstreams: [DnsServer; 2],
    pub(super) site: Site,
}

fn directory(application: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(application)
}

/// Reads a TOML file of an application.
pub(super) fn read<T: DeserializeOwned>(application: &str, file: &str) -> T {
    let path = directory(application).join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    toml::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

impl RunningApplication {
    /// Returns when it has warmed up.
    pub(super) fn open(name: &'static str, requests_per_second: u32) -> Self {
        let mut site = Site::new(&format!("bench-{name}"), 1, 1);
        let upstreams = [0, 1].map(|machine| site.inside(machine, || DnsServer::start(DNS_PORT)));
        site.agent_arguments.push(format!("--dns-upstreams=127.0.0.1:{DNS_PORT}"));
        let site = site.and_cluster_with(&["--overlay=vxlan"]);
        let visitors =
            Visitors::new(format!("http://{}", site.address(0)), read::<VisitedPaths>(name, "visitors.toml"));
        let application = Self { name, visitors, _upstreams: upstreams, site };

        let _ = application.run("open_site").succeeded();
        application.visitors.set_rate(requests_per_second);
        application.visitors.start();
        application.until_it_works();
        thread::sleep(WARM_UP);
        application
    }

    /// Runs a script with the commands of `tools.sh`.
    pub(super) fn run(&self, script: &str) -> Output {
        let programs = env::current_exe().expect("a path").with_file_name("");
        let mut shell = without_settings("sh");
        shell.args(["-ec", &format!("PATH={}:$PATH:/usr/sbin; . $FILES/tools.sh; {script}", programs.display())]);
        shell.env("WARREN_MANAGER", self.site.world.manager_address()).env("WARREN_STACK", self.name);
        shell.env("ORIGIN", &self.visitors.origin);
        // The source of a mount may not have `..`.
        let gitea = tool("gitea-1.25.5/gitea").canonicalize().expect("it exists");
        World::run(shell.env("FILES", directory(self.name)).env("IMAGE", image_name()).env("GITEA", gitea))
    }

    /// Returns the output of a command of `warren`, or null.
    pub(super) fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("warren {command} --format json")).stdout).unwrap_or_default()
    }

    /// Saves what the leader knows of it beside this program, to be replayed as a unit test.
    pub(super) fn save_evidence(&self, name: &str) {
        let directory = env::current_exe().expect("a path").with_file_name("bench/evidence").join(self.name);
        fs::create_dir_all(&directory).expect("writable");
        let evidence = self.run("warren why front --evidence").stdout;
        fs::write(directory.join(format!("{name}.json")), evidence).expect("writable");
    }

    pub(super) fn until_it_works(&self) {
        until("the application works", || {
            let visits = self.visitors.since(Instant::now().checked_sub(RECENT.max(self.visitors.time_of_a_turn()))?);
            (!visits.is_empty() && visits.iter().all(|visit| !visit.has_failed)).then_some(())
        });
    }
}
