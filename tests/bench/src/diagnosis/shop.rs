//! The shop of `tests/bench/shop` on two machines, with its visitors.

use std::{
    env,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use warren_tests::{DnsServer, Output, Site, World, image_name, until, without_settings};

use super::visitors::Visitors;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shop");
const DNS_PORT: u16 = 5353;

pub(super) struct Shop {
    pub(super) visitors: Arc<Visitors>,
    _upstreams: [DnsServer; 2],
    pub(super) site: Site,
}

impl Shop {
    /// Returns when it has served 8 requests a second for 45 s.
    pub(super) fn open() -> Self {
        let mut site = Site::new("bench-shop", 1, 1);
        let upstreams = [0, 1].map(|machine| site.inside(machine, || DnsServer::start(DNS_PORT)));
        site.agent_arguments.push(format!("--dns-upstreams=127.0.0.1:{DNS_PORT}"));
        let site = site.and_cluster();
        let visitors = Visitors::start(format!("http://{}/", site.address(0)));
        let shop = Self { visitors, _upstreams: upstreams, site };

        let _ = shop.run("open_shop").succeeded();
        shop.visitors.set_rate(8);
        shop.until_it_works();
        thread::sleep(Duration::from_secs(45));
        shop
    }

    /// Runs a script with the commands of `tools.sh`.
    pub(super) fn run(&self, script: &str) -> Output {
        let programs = env::current_exe().expect("a path").with_file_name("");
        let mut shell = without_settings("sh");
        shell.args(["-ec", &format!("PATH={}:$PATH:/usr/sbin; . $SHOP/tools.sh; {script}", programs.display())]);
        shell.env("WARREN_MANAGER", self.site.world.manager_address()).env("WARREN_STACK", "shop");
        World::run(shell.env("SHOP", FILES).env("IMAGE", image_name()))
    }

    /// Returns the output of a command of `warren`, or null.
    pub(super) fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("warren {command} --format json")).stdout).unwrap_or_default()
    }

    pub(super) fn until_it_works(&self) {
        until("the shop works", || {
            let visits = self.visitors.since(Instant::now().checked_sub(Duration::from_secs(3))?);
            (!visits.is_empty() && visits.iter().all(|visit| !visit.has_failed)).then_some(())
        });
    }
}
