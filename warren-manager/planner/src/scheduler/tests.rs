mod placement;

use std::collections::BTreeMap;

use proptest::prelude::*;
use warren_manager_state::{
    Change, ContainerState, Expected, Status,
    fixtures::{apply, container, founded, node, put, service},
};
use warren_proto::v1;

use super::*;

fn cluster(nodes: &[(&str, u64, u64)]) -> State {
    let mut state = founded();
    apply(&mut state, nodes.iter().map(|(id, cpu, memory)| Change::PutNode(Box::new(node(id, *cpu, *memory)))));
    state
}

fn add(state: &mut State, name: &str, count: u32, reservations: Amounts) {
    let mut service = service(name, name, count);
    service.spec.resources.reservations = reservations;
    let containers = (1..=count).map(|slot| container(&format!("{name}-{slot:03}"), &service, slot, 1));
    let containers: Vec<_> = containers.map(|c| Change::CreateContainer(Box::new(c))).collect();
    apply(state, [put(service)]);
    apply(state, containers);
}

fn ready(_: &NodeId) -> Health {
    Health::Ready
}

fn by_node(plan: &Placements) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for (_, node) in &plan.assignments {
        *counts.entry(node.as_str()).or_default() += 1;
    }
    counts
}

const NOTHING: Amounts = Amounts { cpu_millis: 0, memory_bytes: 0 };

#[test]
fn replicas_are_spread_evenly_over_nodes() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 1000, 1000), ("c", 1000, 1000)]);
    add(&mut state, "web", 7, NOTHING);
    let plan = plan(&state, ready);
    assert_eq!(by_node(&plan), BTreeMap::from([("a", 3), ("b", 2), ("c", 2)]));
}

#[test]
fn single_replica_services_are_spread_over_nodes() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 1000, 1000)]);
    for i in 0..6 {
        add(&mut state, &format!("s{i}"), 1, NOTHING);
    }
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("a", 3), ("b", 3)]));
}

#[test]
fn the_less_loaded_node_is_preferred() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 4000, 4000)]);
    add(&mut state, "web", 1, Amounts { cpu_millis: 500, memory_bytes: 0 });
    apply(&mut state, [Change::Assign { id: "web-001".into(), node: "b".into(), at: Timestamp(1) }]);
    // Both nodes have the same amount reserved, but for b this is a smaller share.
    add(&mut state, "other", 1, Amounts { cpu_millis: 500, memory_bytes: 0 });
    apply(&mut state, [Change::Assign { id: "other-001".into(), node: "a".into(), at: Timestamp(1) }]);
    add(&mut state, "new", 1, NOTHING);
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("b", 1)]));
}

#[test]
fn flapping_nodes_get_no_new_containers() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 1000, 1000)]);
    let unsteady = |node: &NodeId| if node.as_str() == "a" { Health::Unsteady } else { Health::Ready };
    add(&mut state, "web", 4, NOTHING);
    assert_eq!(by_node(&plan(&state, unsteady)), BTreeMap::from([("b", 4)]));
    let all = plan(&state, |_| Health::Unsteady);
    assert!(all.assignments.is_empty());
    assert_eq!(all.refusals[0].1, "no suitable node (2 nodes: 2 went down too often lately)");
}

#[test]
fn scheduling_failures_state_their_reasons() {
    let mut state = cluster(&[("a", 1000, 100), ("b", 100, 1000), ("c", 9000, 9000)]);
    add(&mut state, "web", 1, Amounts { cpu_millis: 500, memory_bytes: 500 });
    let down = |node: &NodeId| if node.as_str() == "c" { Health::Down } else { Health::Ready };
    let plan = plan(&state, down);
    assert!(plan.assignments.is_empty());
    let words = "no suitable node (3 nodes: 1 without heartbeat; 1 not enough CPU left; 1 not enough memory left)";
    assert_eq!(plan.refusals[0].1, words);
    let empty = super::plan(
        &{
            let mut state = cluster(&[]);
            add(&mut state, "web", 1, NOTHING);
            state
        },
        ready,
    );
    assert_eq!(empty.refusals[0].1, "no node has joined the cluster");
}

/// Adds a service with pending containers, each of which needs port 80 of its node.
fn add_with_port(state: &mut State, id: &str, replicas: u32) {
    let mut web = service(id, "web", replicas);
    let publish_mode = v1::PublishMode::Host.into();
    web.spec.ports = vec![v1::Port { container_port: 80, host_port: 80, publish_mode, ..Default::default() }];
    let containers = (1..=replicas).map(|slot| container(&format!("{id}-{slot}"), &web, slot, 1));
    let containers: Vec<_> = containers.map(|c| Change::CreateContainer(Box::new(c))).collect();
    apply(state, [put(web)]);
    apply(state, containers);
}

#[test]
fn a_host_port_is_used_by_one_container() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 1000, 1000)]);
    add_with_port(&mut state, "web", 3);
    let plan = plan(&state, ready);
    assert_eq!(by_node(&plan), BTreeMap::from([("a", 1), ("b", 1)]));
    assert_eq!(plan.refusals[0].1, "no suitable node (2 nodes: 2 a host port is taken)");
}

#[test]
fn host_ports_used_by_node_processes_are_unavailable() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 1000, 1000)]);
    add_with_port(&mut state, "web", 2);
    let listens = |node: &NodeId, port, protocol| (node.as_str(), port, protocol) == ("a", 80, v1::Protocol::Tcp);
    let plan = plan_beside(&state, |_| Health::Ready.into(), listens);
    assert_eq!(by_node(&plan), BTreeMap::from([("b", 1)]));
    assert_eq!(plan.refusals[0].1, "no suitable node (2 nodes: 2 a host port is taken)");
}

#[test]
fn a_limit_needs_a_node_with_its_controller() {
    let mut state = cluster(&[("pi", 1000, 1000)]);
    add(&mut state, "reserves", 1, Amounts { cpu_millis: 0, memory_bytes: 10 });
    let mut limited = service("limited", "limited", 1);
    limited.spec.resources.limits.memory_bytes = 10;
    let waiting = container("limited-1", &limited, 1, 1);
    apply(&mut state, [put(limited), Change::CreateContainer(Box::new(waiting))]);
    let absent_controllers = Controllers::matching(|controller| controller == Controller::Memory);
    let plan = plan_beside(&state, |_| Standing { absent_controllers, ..Health::Ready.into() }, |_, _, _| false);
    assert_eq!(plan.assignments, [("reserves-001".into(), "pi".into())]);
    let why = "no suitable node (1 node: 1 cannot enforce the limit without the cgroup controller memory)";
    assert_eq!(plan.refusals[0].1, why);
}

#[test]
fn a_host_port_is_reserved_until_its_container_ends() {
    let mut state = cluster(&[("a", 1000, 1000)]);
    add_with_port(&mut state, "old", 1);
    let id = ContainerId::from("old-1");
    let node = NodeId::from("a");
    apply(
        &mut state,
        [
            Change::Assign { id: id.clone(), node: node.clone(), at: Timestamp(2) },
            Change::DeleteService { id: "old".into(), expected: Expected::Any, ports_stay: true },
            Change::Remove { id: id.clone() },
        ],
    );
    add_with_port(&mut state, "new", 1);
    // The same applies to a manager that starts from a snapshot.
    let mut state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    let refused = plan(&state, ready);
    assert_eq!(refused.refusals[0].1, "no suitable node (1 node: 1 a host port is taken)");
    let ended = Status::new(ContainerState::Shutdown, "", Timestamp(3));
    apply(&mut state, [Change::Observe { id, node, status: Box::new(ended) }]);
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("a", 1)]));
}

#[test]
fn nodes_with_failed_starts_are_tried_last() {
    let mut state = cluster(&[("a", 1000, 1000), ("b", 100, 100)]);
    let observe = |id: &str, node: &str, state, started_at| {
        let status = Status { started_at, ..Status::new(state, "", Timestamp(3)) };
        Change::Observe { id: id.into(), node: node.into(), status: Box::new(status) }
    };
    let assign = |id: &str, node: &str| Change::Assign { id: id.into(), node: node.into(), at: Timestamp(2) };
    // A service that has started nowhere does not count against the node.
    add(&mut state, "one", 1, NOTHING);
    apply(&mut state, [assign("one-001", "a"), observe("one-001", "a", ContainerState::Failed, None)]);
    add(&mut state, "new", 1, NOTHING);
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("a", 1)]));
    add(&mut state, "two", 2, NOTHING);
    apply(&mut state, [assign("two-001", "a"), observe("two-001", "a", ContainerState::Failed, None)]);
    apply(&mut state, [assign("two-002", "b"), observe("two-002", "b", ContainerState::Running, Some(Timestamp(3)))]);
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("b", 1)]));
    // The node has recovered.
    let mut later = container("later", &service("three", "three", 1), 1, 9);
    later.created_at = Timestamp(9);
    apply(&mut state, [put(service("three", "three", 1)), Change::CreateContainer(Box::new(later))]);
    apply(&mut state, [assign("later", "a"), observe("later", "a", ContainerState::Running, Some(Timestamp(9)))]);
    assert_eq!(by_node(&plan(&state, ready)), BTreeMap::from([("a", 1)]));
}

#[test]
fn a_node_gets_no_more_containers_than_addresses() {
    let mut state = cluster(&[("a", 1000, 1000)]);
    add(&mut state, "web", ADDRESSES + 1, NOTHING);
    let plan = plan(&state, ready);
    assert_eq!(plan.assignments.len(), ADDRESSES as usize);
    assert_eq!(plan.refusals[0].1, "no suitable node (1 node: 1 no container address left)");
}

#[test]
fn refused_containers_are_planned_again_only_for_another_result() {
    let mut state = cluster(&[("a", 1000, 1000)]);
    add(&mut state, "big", 3, Amounts { cpu_millis: 2000, memory_bytes: 0 });
    let refusals = plan(&state, ready).refusals.into_iter();
    apply(&mut state, refusals.map(|(id, message, _)| Change::Refuse { id, message, at: Timestamp(2) }));
    assert_eq!(plan(&state, ready), Placements::default());
    assert_eq!(plan(&state, |_| Health::Down).refusals.len(), 3, "for another reason");
    add(&mut state, "small", 1, NOTHING);
    assert_eq!(decided(&plan(&state, ready)), [("small-001".into(), Some("a".into()))]);
    apply(&mut state, [Change::PutNode(Box::new(node("a", 4000, 1000)))]);
    assert_eq!(plan(&state, ready).assignments.len(), 3, "two big ones fit");
}

/// Places containers one by one, checking every node for each of them. This is slow, but exactly what the module's
/// documentation describes.
fn slow_plan(state: &State, health: impl Fn(&NodeId) -> Health) -> Vec<(ContainerId, Option<NodeId>)> {
    let mut waiting: Vec<_> = state.waiting().collect();
    waiting.sort_by(|a, b| (a.created_at, &a.service, a.slot, &a.id).cmp(&(b.created_at, &b.service, b.slot, &b.id)));
    let mut round = Round::begin(state, &waiting, |node| health(node).into());
    round.avoid_failures(state, &waiting);
    for container in &waiting {
        let wanted = Wanted::new(state, container);
        let ranks = round.candidates.iter().enumerate().filter_map(|(at, candidate)| {
            let is_own = container.pinned.as_ref().is_none_or(|pinned| *pinned == candidate.node.id);
            let takes = is_own && candidate.refuses(&wanted, &round.claims).is_none();
            takes.then(|| (round.count(&container.service, at), candidate.load(), at))
        });
        match ranks.min() {
            Some((_, _, at)) => round.give(container, &wanted, at),
            None => round.refuse(&[container], &wanted),
        }
    }
    decided(&round.plan)
}

fn decided(plan: &Placements) -> Vec<(ContainerId, Option<NodeId>)> {
    let placed = plan.assignments.iter().map(|(id, node)| (id.clone(), Some(node.clone())));
    let refused = plan.refusals.iter().map(|(id, ..)| (id.clone(), None));
    let mut all: Vec<_> = placed.chain(refused).collect();
    all.sort();
    all
}

proptest! {
    #[test]
    fn the_scheduler_agrees_with_checking_every_node(
        nodes in prop::collection::vec((500u64..4000, 500u64..4000, 0u8..4, 0u8..3), 1..8),
        services in prop::collection::vec((1u32..9, 0u64..900, 0u64..900, 0u8..4, 0u32..6), 1..10),
    ) {
        let mut state = founded();
        apply(&mut state, nodes.iter().enumerate().map(|(i, (cpu, memory, ..))| {
            Change::PutNode(Box::new(node(&format!("n{i}"), *cpu, *memory)))
        }));
        apply(&mut state, nodes.iter().enumerate().map(|(i, (_, _, availability, zone))| Change::SetNode {
            id: format!("n{i}").into(),
            availability: Some(match availability {
                0 => Availability::Cordoned,
                1 => Availability::Drained,
                _ => Availability::Active,
            }),
            labels: BTreeMap::from([("zone".to_owned(), Some(zone.to_string()))]),
        }));
        let health = |node: &NodeId| if node.as_str() == "n3" { Health::Down } else { Health::Ready };
        for (i, (count, cpu_millis, memory_bytes, kind, before)) in services.iter().enumerate() {
            let name = format!("s{i}");
            let mut service = service(&name, &name, *count);
            service.spec.resources.reservations = Amounts { cpu_millis: *cpu_millis, memory_bytes: *memory_bytes };
            match kind {
                0 => service.spec.constraints = vec!["node.labels.zone==1".parse().expect("a constraint")],
                1 => {
                    let publish_mode = v1::PublishMode::Host.into();
                    let port = v1::Port { container_port: 80, host_port: 80, publish_mode, ..Default::default() };
                    service.spec.ports = vec![port];
                }
                _ => {}
            }
            let mut made: Vec<_> = (1..=*count).map(|slot| container(&format!("{name}-{slot}"), &service, slot, slot.into())).collect();
            if *kind == 3 {
                made[0].pinned = Some("n0".into());
            }
            apply(&mut state, [put(service)]);
            apply(&mut state, made.into_iter().map(|c| Change::CreateContainer(Box::new(c))));
            // Some containers are on nodes already.
            let placed = plan(&state, health).assignments.into_iter().take(*before as usize);
            apply(&mut state, placed.map(|(id, node)| Change::Assign { id, node, at: Timestamp(1) }).collect::<Vec<_>>());
        }
        prop_assert_eq!(decided(&plan(&state, health)), slow_plan(&state, health));
    }

    #[test]
    fn reservations_never_exceed_a_nodes_resources(
        nodes in prop::collection::vec((500u64..4000, 500u64..4000), 1..6),
        services in prop::collection::vec((1u32..8, 0u64..1200, 0u64..1200), 1..6),
    ) {
        let named: Vec<_> = nodes.iter().enumerate().map(|(i, (cpu, memory))| (format!("n{i}"), *cpu, *memory)).collect();
        let mut state = cluster(&named.iter().map(|(id, cpu, memory)| (id.as_str(), *cpu, *memory)).collect::<Vec<_>>());
        for (i, (count, cpu_millis, memory_bytes)) in services.iter().enumerate() {
            add(&mut state, &format!("s{i}"), *count, Amounts { cpu_millis: *cpu_millis, memory_bytes: *memory_bytes });
        }
        let first = plan(&state, ready);
        prop_assert_eq!(&first, &plan(&state, ready), "the same state gives the same plan");
        let decided = first.assignments.len() + first.refusals.len();
        prop_assert_eq!(decided, services.iter().map(|(count, ..)| *count as usize).sum::<usize>());
        apply(&mut state, first.assignments.iter().map(|(id, node)| {
            Change::Assign { id: id.clone(), node: node.clone(), at: Timestamp(2) }
        }));
        for node in state.nodes() {
            let mut used = Amounts::default();
            for container in state.containers_on(&node.id) {
                used.cpu_millis += container.revision.resources.reservations.cpu_millis;
                used.memory_bytes += container.revision.resources.reservations.memory_bytes;
            }
            let has = node.description.resources;
            prop_assert!(used.cpu_millis <= has.cpu_millis && used.memory_bytes <= has.memory_bytes);
        }
        // Containers that were refused still fit on no node.
        let again = plan(&state, ready);
        prop_assert!(again.assignments.is_empty());
    }
}
