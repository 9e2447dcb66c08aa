//! How services are spread over nodes, what pending containers cost, and what is revoked with an operator.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use warren_tests::{
    Cli as _, EXIT_ON_SIGTERM, Hosts, Server, ServiceClients, World,
    cluster::{Manager, login_arguments},
    start_two_nodes, until,
};

/// Returns the nodes of these services' running containers, by container id.
fn running(world: &World, services: &[&str]) -> BTreeMap<String, String> {
    let containers = services.iter().flat_map(|service| world.containers(service));
    let running = containers.filter(|container| container["status"]["state"] == "CONTAINER_STATE_RUNNING");
    running.map(|container| (container["id"].to_string(), container["nodeId"].to_string())).collect()
}

/// Returns the number of these services' running containers on each node that has any.
fn spread(world: &World, services: &[&str]) -> Vec<usize> {
    let running = running(world, services);
    let nodes: BTreeSet<_> = running.values().collect();
    nodes.into_iter().map(|node| running.values().filter(|other| *other == node).count()).collect()
}

/// Runs a subcommand of `warren service`, and waits for its rollout.
fn roll_out(world: &World, arguments: &[&str]) -> String {
    world.warren(&[&["service"], arguments, &["--wait", "--timeout", "180"]].concat()).succeeded()
}

fn deploy(world: &World, name: &'static str, replicas: u32) -> Server {
    let server = Server { name, delay_ms: 0, more: "  updateConfig: {monitor: 0s}\n", ..Server::new(replicas) };
    let _ = world.apply(&server.manifest(), &["--wait", "--timeout", "180"]).succeeded();
    server
}

#[test]
fn restarts_keep_services_spread() {
    let (world, _other, _second) = start_two_nodes("spread", &[]);
    for name in ["one", "two"] {
        deploy(&world, name, 1);
    }
    deploy(&world, "api", 2);
    for name in ["api", "api", "two", "one"] {
        roll_out(&world, &["restart", name]);
        assert_eq!([spread(&world, &["api"]), spread(&world, &["one", "two"])], [[1, 1]; 2], "after {name}");
    }
}

#[test]
fn rebalancing_and_scaling_down_spread_a_service_without_losing_requests() {
    let (world, _other, _second) = start_two_nodes("rebalance", &[]);
    let _ = world.warren(&["node", "cordon", "node-2"]).succeeded();
    let server = deploy(&world, "api", 4);
    let said = roll_out(&world, &["rebalance", "api"]);
    assert!(said.contains("api has no container to move (nodes that can take no more: 1 cordoned)"), "{said}");
    let _ = world.warren(&["node", "uncordon", "node-2"]).succeeded();
    let clients = ServiceClients::start(&world, &server, Duration::from_millis(20));

    let before = running(&world, &["api"]);
    let said = roll_out(&world, &["rebalance", "api"]);
    assert!(said.contains("api rebalancing: moving api-3, api-4"), "{said}");
    assert_eq!(spread(&world, &["api"]), [2, 2]);
    assert_eq!(running(&world, &["api"]).keys().filter(|id| before.contains_key(*id)).count(), 2);

    // Both slots that remain are on the first node.
    roll_out(&world, &["scale", "api", "2"]);
    assert_eq!(spread(&world, &["api"]), [1, 1]);
    clients.stop_without_loss("moving containers");
}

#[test]
fn a_service_is_spread_over_zones_and_stays_so_in_an_update() {
    let world = World::empty("zones");
    let hosts = Hosts::new(&world, 2);
    let mut world = world.and_containerd();
    world.start_manager();
    world.start_agent(&[]);
    let _agents = [0, 1].map(|at| world.start_other_agent(&format!("node-{}", at + 2), hosts.name(at), &[]));
    until("all are ready", || (world.warren(&["node", "ls"]).succeeded().matches("ready").count() == 3).then_some(()));
    for (node, label) in [("node-1", "zone=east"), ("node-2", "zone=west"), ("node-3", "zone=west")] {
        let _ = world.warren(&["node", "label", node, label]).succeeded();
    }
    let more = "  updateConfig: {monitor: 0s, maxSurge: 100%}\n  placement: {spread: [node.labels.zone]}\n";
    for version in [1, 2] {
        let server = Server { version, delay_ms: 0, more, ..Server::new(6) };
        let _ = world.apply(&server.manifest(), &["--wait", "--timeout", "180"]).succeeded();
        assert_eq!(BTreeSet::from_iter(spread(&world, &["api"])), [1, 2, 3].into(), "version {version}");
    }
}

#[test]
fn a_service_at_its_limit_per_node_is_updated_without_losing_requests() {
    let (world, _other, _second) = start_two_nodes("per-node", &[]);
    let more = "  updateConfig: {monitor: 0s}\n  placement: {maxPerNode: 1}\n";
    let server = Server { delay_ms: 0, more, ..Server::new(2) };
    let _ = world.apply(&server.manifest(), &["--wait", "--timeout", "180"]).succeeded();
    let clients = ServiceClients::start(&world, &server, Duration::from_millis(20));
    roll_out(&world, &["restart", "api"]);
    assert_eq!(spread(&world, &["api"]), [1, 1]);

    let drained = world.warren(&["node", "drain", "node-2"]);
    assert!(drained.stderr.contains("1 drained; 1 at the placement.maxPerNode of 1"), "{}", drained.stderr);
    until("one replica is left", || (spread(&world, &["api"]) == [1]).then_some(()));

    // The replica that has no node must neither hold up the update of the other nor displace it.
    let before = running(&world, &["api"]);
    let _ = world.warren(&["service", "restart", "api"]).succeeded();
    until("it is replaced", || {
        let now = running(&world, &["api"]);
        (now.len() == 1 && now != before).then_some(())
    });
    clients.stop_without_loss("updating at the limit");
}

#[test]
fn pending_containers_are_left_alone_until_a_node_suits_them() {
    let world = World::with_warren("pending");
    for (name, replicas) in [("many", "1000"), ("few", "1")] {
        let (image, constraint) = (warren_tests::image_name(), format!("node.labels.for=={name}"));
        let create = ["service", "create", name, "--image", image, "--replicas", replicas, "--constraint", &constraint];
        let _ = world.warren(&[&create[..], &["--", "sh", "-c", EXIT_ON_SIGTERM]].concat()).succeeded();
    }
    let metric = |name| world.manager_metrics().sum(name, &[]);
    until("all are refused", || (metric("warren_containers_failed_total") >= 1001.0).then_some(()));
    let planned = metric("warren_scheduling_batch_size_sum");

    let _ = world.warren(&["node", "label", "node-1", "for=few"]).succeeded();
    until("the one that suits runs", || (spread(&world, &["few"]) == [1]).then_some(()));
    assert_eq!(metric("warren_scheduling_batch_size_sum") - planned, 1.0);
}

/// Runs `warren` with an operator's identity and these environment variables.
fn run_as(world: &World, operator: &str, variables: &[(&str, &str)], arguments: &[&str]) -> warren_tests::Output {
    let mut command = World::binary("warren");
    command.env_remove("WARREN_MANAGER").envs(variables.iter().copied());
    World::run(command.arg("--identity").arg(world.path(operator)).args(arguments))
}

#[test]
fn tokens_are_revoked_with_the_operator_who_created_them() {
    let mut world = World::empty("revoked");
    world.start_manager();
    let log_in = |name, printed: &str| run_as(&world, name, &[], &login_arguments(printed));
    let _ = log_in("ada", &world.warren(&["operator", "create", "ada"]).succeeded()).succeeded();
    let ada = |arguments: &[&str]| run_as(&world, "ada", &[], arguments).succeeded();
    let _ = log_in("bob", &ada(&["operator", "create", "bob"])).succeeded();
    let invitation = ada(&["operator", "create", "cy"]);
    let token = ada(&["cluster", "token", "create", "--role", "manager"]);
    ada(&["operator", "create", "di"]);

    let removed = world.warren(&["operator", "rm", "ada", "di"]);
    let [.., address] = login_arguments(&invitation);
    let joined = Manager::new(&world, "second").cluster(&["join", "--token", token.trim(), address]);
    for refused in [joined, log_in("cy", &invitation)] {
        assert!(refused.failed(6).contains("the token is invalid, expired or revoked"));
    }
    for words in ["join tokens revoked: 1", "login token of cy revoked", "warning: bob was created by ada"] {
        assert!(removed.stderr.contains(words), "{}", removed.stderr);
    }
    assert_eq!(removed.succeeded(), "ada removed\ndi removed\n");
    let _ = run_as(&world, "bob", &[], &["node", "ls"]).succeeded();
}

#[test]
fn login_falls_back_to_the_join_token_variable() {
    let mut world = World::empty("login");
    world.start_manager();
    for (name, variable) in [("ada", "WARREN_JOIN_TOKEN"), ("bob", "WARREN_LOGIN_TOKEN")] {
        let printed = world.warren(&["operator", "create", name]).succeeded();
        let [_, _, token, address] = login_arguments(&printed);
        let variables = [("WARREN_JOIN_TOKEN", "another"), (variable, token)];
        assert!(run_as(&world, name, &variables, &["login", address]).succeeded().contains("logged in"));
    }
}
