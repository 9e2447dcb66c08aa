//! The example application behind an ingress, with one container of each service.

use std::process::Command;

use warren_tests::{Cli as _, DnsServer, Inside, Process, Registry, RegistryOptions, World, free_port, until};

use super::{WAIT, expose};
use crate::stacks::application;

pub(super) const PASSWORD: &str = "correct horse battery staple";

pub(super) struct Shop {
    pub(super) manifest: String,
    _registry: Registry,
    _upstream: DnsServer,
    pub(super) world: World,
}

impl Shop {
    pub(super) fn open(mut world: World, edit: impl FnOnce(String) -> String) -> Self {
        let upstream = DnsServer::start(world.dns_port);
        let registry = Registry::start(&world, "registry", RegistryOptions::default());
        application::push_images(&world, &registry);
        world.start_manager();
        world.start_agent(&["--dns-ports", "53", "--dns-upstreams", &format!("127.0.0.1:{}", world.dns_port)]);
        world.wait_ready();
        let manifest = edit(application::manifest(&registry, free_port()).replace("replicas: 2", "replicas: 1"));
        let shop = Self { manifest, _registry: registry, _upstream: upstream, world };
        let _ = shop.world.apply(&shop.manifest, &WAIT).succeeded();
        expose(&shop.world, "front", "80");
        shop.until_it_works();
        shop
    }

    pub(super) fn until_it_works(&self) {
        until("the shop works", || self.world.get(80, "/hit").filter(|(status, _)| *status == 200));
    }

    /// Returns `psql` on the database's Unix socket.
    pub(super) fn psql(&self, password: &str, statement: &str) -> Command {
        let sockets = format!("/proc/{}/root/tmp", Inside::only(&self.world, "db").pid);
        let mut psql = Command::new("psql");
        psql.env("PGPASSWORD", password).args(["-X", "-h", &sockets, "-U", "app", "postgres", "-c", statement]);
        psql
    }

    pub(super) fn sql(&self, statement: &str) {
        let _ = World::run(&mut self.psql(PASSWORD, statement)).succeeded();
    }

    /// Starts visitors of a path, who give up after 5 s. A single one sends five requests a second at most.
    pub(super) fn visit(&self, path: &str, visitors: u32) -> Process {
        let pace = if visitors == 1 {
            "--rate 5/s".to_owned()
        } else {
            format!("-Z --parallel-immediate --parallel-max {visitors}")
        };
        let mut curl = Command::new("curl");
        curl.args(["-s", "-m", "5", "--noproxy", "*", "-o", "/dev/null"]).args(pace.split(' '));
        Process::start("visitors", curl.arg(format!("http://127.0.0.1/{path}?[1-100000]")), self.world.directory.path())
    }
}
