//! Services with `followImage`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use serde_json::{Value, json};
use warren_tests::{Cli as _, Registry, RegistryOptions, World, run, until};

use super::registries::gateway::{Action, Gateway};
use crate::scaling::wait_asleep;

/// A cluster whose registry is behind a gateway that counts requests, and can refuse them.
struct Cluster {
    gateway: Gateway,
    is_limited: Arc<AtomicBool>,
    registry: Registry,
    world: World,
}

impl Cluster {
    fn start(name: &str) -> Self {
        let world = World::with_warren(name);
        let registry = Registry::start(&world, "registry", RegistryOptions::default());
        let is_limited = Arc::new(AtomicBool::new(false));
        let refuses = Arc::clone(&is_limited);
        let gateway = Gateway::start(&registry.host, move |head| match refuses.load(Ordering::Relaxed) {
            true => Action::Respond("429 Too Many Requests\r\nRetry-After: 3600".to_owned()),
            false => Action::Forward(head),
        });
        Self { gateway, is_limited, registry, world }
    }

    /// Moves the tag to an image that runs a script, and then serves `page`.
    fn push(&self, script: &str, page: &str) -> String {
        let command = format!("{script}; mkdir /tmp/www; echo {page} >/tmp/www/index.html; exec httpd -f -h /tmp/www");
        self.registry.push(&self.world.path("demo.tar"), "web", "latest", |image| {
            image["config"]["Cmd"] = json!(["sh", "-c", command]);
        })
    }

    fn create(&self, more: &str) {
        let image = format!("{}/web:latest", self.gateway.host);
        let spec = format!("image: '{image}', init: true, ports: ['8080:80'], followImage: {{every: 5s}}, {more}");
        let manifest =
            format!("{{apiVersion: warren.io/v1, kind: Service, metadata: {{name: web}}, spec: {{{spec}}}}}");
        let _ = self.world.apply(&manifest, &["--wait"]).succeeded();
    }

    fn service(&self) -> Value {
        serde_json::from_str(&self.world.warren_line("service inspect web --format json").succeeded()).expect("JSON")
    }

    fn wait_for_checks(&self, count: usize) {
        let checks = || self.gateway.count("HEAD /v2/web/manifests/latest");
        let before = checks();
        until("the tag is checked", || (checks() >= before + count).then_some(()));
    }
}

fn wait_for_page(text: &str) {
    let page = || run("curl", &["-s", "127.0.0.1:8080"]).stdout;
    until(&format!("the site says {text}"), || (page().trim() == text).then_some(()));
}

#[test]
fn a_moved_tag_is_deployed_and_a_digest_that_was_rolled_back_is_not_tried_again() {
    let cluster = Cluster::start("follow-image");
    cluster.push("true", "1");
    cluster.create("");
    cluster.push("true", "2");
    wait_for_page("2");

    let broken = cluster.push("exit 1", "3");
    let problems = || cluster.world.warren_line("problems --format json").succeeded();
    let message = format!("names {broken}, which was rolled back");
    until("the rollback is a problem", || problems().contains(&message).then_some(()));
    let revision = cluster.service()["revision"].clone();
    cluster.wait_for_checks(2);
    assert_eq!(cluster.service()["revision"], revision);
    wait_for_page("2");

    cluster.push("true", "4");
    wait_for_page("4");
    assert!(!problems().contains("image_not_followed"));
}

#[test]
fn checks_write_nothing_wake_nobody_and_pause_when_the_registry_says_so() {
    let cluster = Cluster::start("follow-quietly");
    let world = &cluster.world;
    cluster.push("true", "1");
    cluster.create("autoscale: {idleAfter: 5s}");
    wait_asleep(world, "web");
    let observed =
        || (world.manager_metrics().sum("warren_raft_log_index", &[]), cluster.gateway.count("GET /v2/web/"));
    let mut before = observed();
    until("nothing more is to be written", || {
        cluster.wait_for_checks(1);
        (std::mem::replace(&mut before, observed()) == before).then_some(())
    });
    cluster.wait_for_checks(2);
    assert_eq!(observed(), before);
    assert_eq!(cluster.service()["scaling"]["phase"], "SCALING_PHASE_ASLEEP");

    cluster.is_limited.store(true, Ordering::Relaxed);
    let log = || world.manager.as_ref().expect("it runs").log();
    until("a check is refused", || log().contains("Limited(3600s)").then_some(()));
    let requests = cluster.gateway.count("/v2/");
    world.wait_for_reports(8);
    assert_eq!(cluster.gateway.count("/v2/"), requests);
}
