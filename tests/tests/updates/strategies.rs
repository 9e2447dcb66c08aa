//! Rolling, canary and blue-green deployments on two nodes: which version gets the traffic on each path to a service,
//! and that neither a deployment nor its rollback loses a request.

use std::{
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use warren_tests::{Cli as _, ExternalHost, Process, Requests, Server, Target, World, run, start_two_nodes, until};

/// Minimum number of requests around each deployment and each rollback.
const REQUESTS: usize = 20_000;
/// Pause between a client's requests.
const PAUSE: Duration = Duration::from_millis(3);

/// A service of three containers with an ingress, on two nodes.
struct Stage {
    server: Server,
    /// Addresses at which the service is reached.
    paths: [(&'static str, SocketAddr); 5],
    second_agent: Process,
    _other: ExternalHost,
    world: World,
}

impl Stage {
    /// Starts version 1, with more lines for the manifest's `spec`.
    fn new(name: &str, more: &'static str) -> Self {
        let (world, _other, second_agent) = start_two_nodes(name, &[]);
        let server = Server { delay_ms: 300, env: ", ADDRESS: \"[::]\"", more, ..Server::new(3) };
        let _ = world.apply(&server.manifest(), &["--wait"]).succeeded();
        let _ = world
            .warren(&["ingress", "create", "site", "--host", "test", "--service", "api", "--port", "8000"])
            .succeeded();
        let at = |address: &str, port| SocketAddr::new(address.parse().expect("an address"), port);
        let service = server.inspect(&world);
        let [v4, v6] = [0, 1].map(|i| at(service["virtualAddresses"][i].as_str().expect("an address"), 8000));
        let [here, there] = [ExternalHost::HERE, ExternalHost::THERE].map(|node| at(node, 80));
        until("both ingresses listen", || TcpStream::connect(here).and_then(|_| TcpStream::connect(there)).ok());
        let paths = [
            ("ingress", here),
            ("other node's ingress", there),
            ("virtual IPv4 address", v4),
            ("virtual IPv6 address", v6),
            ("other node's published port", at(ExternalHost::THERE, server.port)),
        ];
        Self { server, paths, second_agent, _other, world }
    }

    /// Deploys a version, and waits until that has ended or awaits promotion.
    fn deploy(&self, version: u32) {
        let _ = self.world.apply(&Server { version, ..self.server.clone() }.manifest(), &["--wait"]).succeeded();
    }

    /// Runs `warren service COMMAND api`.
    fn service(&self, command: &[&str]) {
        let _ = self.world.warren(&[&["service"], command, &["api"]].concat()).succeeded();
    }

    fn phase(&self) -> String {
        let service = self.server.inspect(&self.world);
        service["deployment"]["phase"].as_str().unwrap_or_default().replace("DEPLOYMENT_PHASE_", "")
    }

    /// Returns the sorted IDs of the running containers.
    fn running(&self) -> Vec<String> {
        let all = self.world.containers("api");
        let running = all.iter().filter(|container| container["status"]["state"] == "CONTAINER_STATE_RUNNING");
        let mut ids: Vec<_> = running.map(|container| container["id"].to_string()).collect();
        ids.sort();
        ids
    }

    /// Asserts that a version gets this percentage of the new connections on every path, within five standard
    /// deviations: exactly for 100.
    #[track_caller]
    fn assert_share(&self, version: u32, percent: u32) {
        let enough = if percent == 100 { 200 } else { 1000 };
        for (path, address) in self.paths {
            let clients = Requests::start(&Target::Address(address), false, 4, Duration::ZERO);
            until(path, || (clients.answered() + clients.failures() >= enough).then_some(()));
            let outcome = clients.stop();
            let (all, share) = (outcome.requests as f64, f64::from(percent) / 100.0);
            let got = outcome.answers.get(&format!("version={version}")).copied().unwrap_or(0) as f64;
            let is_close = (got - all * share).abs() <= 5.0 * (all * share * (1.0 - share)).sqrt();
            assert!(is_close && outcome.failed.is_empty(), "{path}: not {percent} % to version {version}: {outcome:?}");
        }
    }

    /// Runs `work` while clients use every path, with new and with kept connections. Asserts that no request fails,
    /// and that exactly these versions answer.
    #[track_caller]
    fn under_load(&self, what: &str, versions: &[u32], work: impl FnOnce()) {
        let start = |(path, address)| {
            [false, true].map(|keeps| (path, Requests::start(&Target::Address(address), keeps, 1, PAUSE)))
        };
        let clients: Vec<_> = self.paths.into_iter().flat_map(start).collect();
        let sent = || clients.iter().map(|(_, requests)| requests.answered() + requests.failures());
        until("all clients have begun", || sent().all(|count| count > 0).then_some(()));
        work();
        let enough = REQUESTS.max(sent().sum::<usize>() + 1000);
        until("enough requests are sent", || (sent().sum::<usize>() >= enough).then_some(()));
        let (mut answers, mut count) = (Vec::new(), 0);
        for (path, requests) in clients {
            let outcome = requests.stop();
            assert!(outcome.failed.is_empty(), "{what}: {path}: {outcome:?}");
            count += outcome.requests;
            answers.extend(outcome.answers.into_keys());
        }
        answers.sort();
        answers.dedup();
        assert_eq!(answers, Vec::from_iter(versions.iter().map(|version| format!("version={version}"))), "{what}");
        eprintln!("{what}: 0 of {count} requests failed");
    }
}

#[test]
fn a_rolling_update_and_its_rollback_lose_no_request() {
    let stage = Stage::new("rolling", "");
    stage.under_load("rolling update", &[1, 2], || stage.deploy(2));
    stage.assert_share(2, 100);
    stage.under_load("rollback of a rolling update", &[1, 2], || stage.service(&["rollback", "--wait"]));
    stage.assert_share(1, 100);
}

#[test]
fn canaries_get_their_share_and_lose_no_request() {
    let manual = "  updateConfig: {strategy: canary, canarySteps: [10, 60], promotion: manual, monitor: 1s}\n";
    let mut stage = Stage::new("canary", manual);
    let old = stage.running();
    stage.under_load("canary and its rollback", &[1, 2], || {
        // By their numbers, the canaries would get 25 %, and then 40 %.
        stage.deploy(2);
        assert_eq!((&*stage.phase(), stage.running().len()), ("AWAITING_PROMOTION", 4));
        stage.assert_share(2, 10);
        stage.service(&["promote", "--wait"]);
        assert_eq!((&*stage.phase(), stage.running().len()), ("AWAITING_PROMOTION", 5));
        stage.assert_share(2, 60);
        stage.service(&["abort"]);
        stage.assert_share(1, 100);
        stage.service(&["wait"]);
    });
    assert_eq!(stage.running(), old);

    stage.server.more = "  updateConfig: {strategy: canary, canaryStabilityWindow: 2s}\n";
    stage.under_load("canary with automatic promotion", &[1, 3], || stage.deploy(3));
    assert_eq!((&*stage.phase(), stage.running().len()), ("SUCCEEDED", 3));
    stage.assert_share(3, 100);
}

#[test]
fn blue_green_switches_and_returns_at_once_and_loses_no_request() {
    let manual = "  updateConfig: {strategy: blue-green, promotion: manual, monitor: 1s, blueGreenGracePeriod: 1h}\n";
    let mut stage = Stage::new("blue-green", manual);
    let slots = || run("dig", &["+short", "@169.254.1.1", "api-1", "api-2", "api-3"]).succeeded();
    let (blue, blue_addresses) = (stage.running(), slots());
    // A deployment that supersedes another is where peers have erred: https://github.com/argoproj/argo-rollouts/issues/4390.
    stage.under_load("blue-green before its promotion", &[1], || {
        stage.deploy(2);
        stage.service(&["abort", "--wait"]);
        stage.deploy(3);
        stage.deploy(4);
    });
    assert_eq!((&*stage.phase(), &slots()), ("AWAITING_PROMOTION", &blue_addresses));

    stage.under_load("blue-green and its rollback", &[1, 4], || {
        // Both commands return when all nodes have switched.
        stage.service(&["promote"]);
        stage.assert_share(4, 100);
        assert_eq!(slots().lines().filter(|green| blue_addresses.lines().all(|blue| blue != *green)).count(), 3);
        stage.service(&["rollback"]);
        stage.assert_share(1, 100);
        stage.service(&["wait"]);
    });
    assert_eq!(stage.running(), blue);

    stage.server.more = "  updateConfig: {strategy: blue-green, monitor: 1s, blueGreenGracePeriod: 2s}\n";
    stage.under_load("blue-green with automatic promotion", &[1, 5], || {
        stage.deploy(5);
        until("the grace period ends", || (stage.phase() == "SUCCEEDED" && stage.running().len() == 3).then_some(()));
    });
    stage.assert_share(5, 100);
}

#[test]
fn a_switch_names_the_nodes_that_have_not_confirmed_it() {
    let stage = Stage::new("unconfirmed", "  updateConfig: {strategy: blue-green, promotion: manual, monitor: 0s}\n");
    stage.deploy(2);
    let stopped = Instant::now();
    stage.second_agent.signal(Signal::STOP);
    let promoted = stage.world.warren(&["service", "promote", "api"]);
    stage.second_agent.signal(Signal::CONT);
    // On a slow machine, the node may be down by now, and then need not confirm.
    assert!(promoted.stderr.contains("node-2") || stopped.elapsed() > Duration::from_secs(6), "{promoted:?}");
    assert!(promoted.code == 0 && !promoted.stderr.contains("node-1"), "{promoted:?}");
}
