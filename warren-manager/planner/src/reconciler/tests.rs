mod deployments;
mod docker_defaults;
mod probation;
mod rig;
mod shutdown;
mod spread;
mod starts;
mod strategies;
mod successors;
mod updates;

use std::{collections::BTreeMap, time::Duration};

use proptest::prelude::*;
use warren_manager_state::{
    Availability, ContainerState, OLDEST_WRITTEN_SCHEMA, SCHEMA, Volume, fixtures,
    fixtures::{apply, founded, node, observe, put},
    ids::ContainerId,
};
use warren_proto::v1::{self, RestartCondition, UpdateOrder};
use warren_spec::Stack;

use super::*;
use crate::{Health, scheduler, slots::slot::KEPT_PER_SLOT};

/// A service whose containers count as stable as soon as they are ready.
fn service(id: &str, name: &str, replicas: u32) -> Service {
    let mut service = fixtures::service(id, name, replicas);
    service.spec.update_config.get_or_insert_default().monitor = Some(Duration::ZERO.into());
    service
}

/// A cluster whose agents are simulated by the tests.
struct World {
    state: State,
    now: u64,
    down: Vec<&'static str>,
    made: u32,
}

impl World {
    fn new(nodes: &[&'static str]) -> Self {
        Self::of_schema(SCHEMA, nodes)
    }

    fn of_schema(schema: u32, nodes: &[&'static str]) -> Self {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(schema)]);
        apply(&mut state, nodes.iter().map(|id| Change::PutNode(Box::new(node(id, 100_000, 1 << 40)))));
        Self { state, now: 1_000_000, down: Vec::new(), made: 0 }
    }

    fn health(&self, node: &NodeId) -> Health {
        if self.down.contains(&node.as_str()) { Health::Down } else { Health::Ready }
    }

    fn plan(&self) -> ReconcilePlan {
        plan(&self.state, |node| self.health(node), Moment { now: Timestamp(self.now), leads_since: Timestamp(0) })
    }

    /// Runs one round of the controller.
    fn cycle(&mut self) -> ReconcilePlan {
        let plan = self.plan();
        apply(&mut self.state, plan.deployments.iter().chain(&plan.changes).cloned());
        for creation in &plan.create {
            self.made += 1;
            let id = ContainerId::from(format!("c{:05}", self.made));
            apply(&mut self.state, [creation.change(id, Timestamp(self.now))]);
        }
        let placed = scheduler::plan(&self.state, |node| self.health(node));
        let at = Timestamp(self.now);
        apply(&mut self.state, placed.assignments.into_iter().map(|(id, node)| Change::Assign { id, node, at }));
        self.now += 10;
        plan
    }

    /// Simulates that the agents of all reachable nodes reach the desired state.
    fn agents_obey(&mut self) {
        let reports: Vec<_> = self
            .state
            .containers()
            .filter_map(|c| {
                let node = c.node.as_ref().filter(|node| self.health(node) == Health::Ready)?;
                let state = match c.desired {
                    Desired::Running | Desired::Draining if !c.status.state.is_terminal() => ContainerState::Running,
                    Desired::Removed if !c.status.state.is_terminal() => ContainerState::Shutdown,
                    _ => return None,
                };
                Some(observe(c.id.as_str(), node.as_str(), state, self.now))
            })
            .collect();
        apply(&mut self.state, reports);
        self.nodes_confirm();
    }

    /// Simulates that all nodes have stopped sending connections to draining containers.
    fn nodes_confirm(&mut self) {
        let draining = self.state.containers().filter(|container| container.desired == Desired::Draining);
        let removals: Vec<_> = draining.map(|container| Change::Remove { id: container.id.clone() }).collect();
        apply(&mut self.state, removals);
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            self.cycle();
            self.agents_obey();
        }
    }

    fn fail(&mut self, id: &ContainerId) {
        let node = self.state.container(id).and_then(|c| c.node.clone()).expect("it is on a node");
        apply(&mut self.state, [observe(id.as_str(), node.as_str(), ContainerState::Failed, self.now)]);
    }

    fn live(&self) -> Vec<Arc<Container>> {
        let live = |c: &&Arc<Container>| c.desired == Desired::Running && !c.status.state.is_terminal();
        self.state.containers().filter(live).map(Arc::clone).collect()
    }

    /// Counts the containers that may be running on reachable nodes.
    fn reachable(&self) -> usize {
        let runs = |c: &&Arc<Container>| {
            let up = c.node.as_ref().is_some_and(|node| self.health(node) == Health::Ready);
            up && !c.status.state.is_terminal()
        };
        self.state.containers().filter(runs).count()
    }
}

#[test]
fn a_service_is_created_scaled_and_removed() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 3))]);
    world.settle();
    let slots: Vec<_> = world.live().iter().map(|c| c.slot).collect();
    assert_eq!(slots, [1, 2, 3]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    assert_eq!(world.state.containers().count(), 1, "records of slots that are gone go too");
    apply(
        &mut world.state,
        [Change::DeleteService { id: "s".into(), expected: warren_manager_state::Expected::Any, ports_stay: true }],
    );
    world.settle();
    assert_eq!(world.state.containers().count(), 0);
    assert_eq!(world.cycle(), ReconcilePlan::default(), "nothing is left to do");
}

#[test]
fn repeated_failures_increase_the_restart_backoff() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    let mut delays = Vec::new();
    for _ in 0..12 {
        let id = world.live()[0].id.clone();
        world.fail(&id);
        let plan = world.plan();
        assert!(plan.create.is_empty());
        let due = plan.wake_at().expect("a time");
        delays.push((due.0 - world.now) / 1000);
        world.now = due.0;
        assert_eq!(world.cycle().create.len(), 1);
        world.agents_obey();
    }
    assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 300]);
    assert!(world.state.containers().count() <= KEPT_PER_SLOT + 1);
}

#[test]
fn replaced_containers_without_a_node_are_deleted() {
    let mut world = World::new(&[]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    let waiting = world.live()[0].id.clone();
    let mut other = service("s", "web", 1);
    other.generation = 2;
    apply(&mut world.state, [put(other)]);
    world.settle();
    assert!(world.state.container(&waiting).is_none(), "it was never more than wanted");
    assert_eq!(world.state.containers().count(), 1);
}

#[test]
fn the_restart_policy_decides_whether_containers_are_replaced() {
    for (condition, ended, replaced) in [
        (RestartCondition::Any, ContainerState::Complete, true),
        (RestartCondition::OnFailure, ContainerState::Complete, false),
        (RestartCondition::OnFailure, ContainerState::Failed, true),
        (RestartCondition::Never, ContainerState::Failed, false),
    ] {
        let mut world = World::new(&["a"]);
        let mut web = service("s", "web", 1);
        web.spec.restart.set_condition(condition);
        apply(&mut world.state, [put(web)]);
        world.settle();
        let id = world.live()[0].id.clone();
        apply(&mut world.state, [observe(id.as_str(), "a", ended, world.now)]);
        world.now += 10_000;
        world.settle();
        assert_eq!(world.live().len() == 1, replaced, "{condition:?} {ended:?}");
    }
}

#[test]
fn failed_starts_are_retried_elsewhere_even_without_restarts() {
    for (nodes, tries) in [(&["a"][..], 1), (&["a", "b"], 2), (&["a", "b", "c", "d"], 3)] {
        let mut world = World::new(nodes);
        let mut job = service("s", "job", 1);
        job.spec.restart.set_condition(RestartCondition::Never);
        apply(&mut world.state, [put(job)]);
        let mut tried = BTreeSet::new();
        while let Some(next) = {
            world.settle();
            world.live().first().cloned()
        } {
            assert!(tried.insert(next.node.clone()), "twice on {:?}", next.node);
            world.fail(&next.id);
        }
        assert_eq!(tried.len(), tries, "{nodes:?}");
    }
}

#[test]
fn a_slot_is_given_up_after_max_attempts() {
    let mut world = World::new(&["a"]);
    let mut web = service("s", "web", 1);
    web.spec.restart.max_attempts = 3;
    apply(&mut world.state, [put(web)]);
    for _ in 0..3 {
        world.settle();
        let id = world.live()[0].id.clone();
        world.fail(&id);
        world.now += 600_000;
    }
    world.settle();
    assert!(world.live().is_empty());
    assert_eq!(world.made, 3);
}

#[test]
fn containers_of_a_down_node_are_rescheduled() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 4))]);
    world.settle();
    world.down = vec!["a"];
    world.settle();
    let live = world.live();
    assert_eq!(live.len(), 4);
    assert!(live.iter().all(|c| c.node.as_ref().is_some_and(|node| node.as_str() == "b")));
    // The node comes back, and must stop the replaced containers.
    world.down.clear();
    world.settle();
    assert_eq!(world.reachable(), 4);

    let mut alone = World::new(&["a"]);
    apply(&mut alone.state, [put(service("s", "web", 2))]);
    alone.settle();
    alone.down = vec!["a"];
    alone.settle();
    assert_eq!((alone.live().len(), alone.made), (2, 2), "with nowhere to go they are left alone");
}

#[test]
fn lost_containers_are_removed_before_they_are_replaced() {
    let mut world = World::new(&["a", "b"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    let node = world.live()[0].node.clone().expect("it is on a node");
    world.down = vec![if node.as_str() == "a" { "a" } else { "b" }];
    let first = world.plan();
    assert_eq!((first.create.len(), first.changes.len()), (0, 1), "{first:?}");
    // If the node comes back while this is being written, the container must end before it is replaced.
    apply(&mut world.state, first.changes);
    let down = std::mem::take(&mut world.down);
    assert!(world.plan().create.is_empty());
    world.down = down;
    assert_eq!(world.plan().create.len(), 1);
}

#[test]
fn a_node_is_drained_one_container_at_a_time() {
    let mut world = World::new(&["a", "b"]);
    let mut everywhere = service("g", "everywhere", 1);
    everywhere.spec.mode = Mode::Global;
    apply(&mut world.state, [put(service("s", "web", 6)), put(everywhere)]);
    world.settle();
    let on = |world: &World, service: &str, node: &str| {
        let live = world.live();
        live.iter().filter(|c| c.service_name == service && c.node.as_ref().is_some_and(|n| n.as_str() == node)).count()
    };
    assert_eq!((on(&world, "web", "a"), on(&world, "everywhere", "a")), (3, 1));
    let set =
        |availability| Change::SetNode { id: "a".into(), availability: Some(availability), labels: BTreeMap::new() };
    apply(&mut world.state, [set(Availability::Cordoned)]);
    world.settle();
    assert_eq!((on(&world, "web", "a"), on(&world, "everywhere", "a")), (3, 1), "it keeps what it has");
    apply(&mut world.state, [set(Availability::Drained)]);
    for _ in 0..30 {
        world.cycle();
        let is_up = |c: &&Arc<Container>| c.service_name == "web" && c.status.state == ContainerState::Running;
        let up = world.live().iter().filter(is_up).count();
        assert!(up >= 5, "{up} of 6 are up");
        world.agents_obey();
    }
    assert_eq!((on(&world, "web", "a"), on(&world, "web", "b"), on(&world, "everywhere", "a")), (0, 6, 0));
    assert_eq!(world.cycle(), ReconcilePlan::default(), "nothing is left to do");
    // If a node becomes ineligible for one service, the other services keep their containers there.
    apply(&mut world.state, [set(Availability::Active)]);
    let mut constrained = service("s", "web", 6);
    constrained.spec.constraints = vec!["node.hostname==a".parse().expect("a constraint")];
    apply(&mut world.state, [put(constrained)]);
    world.settle();
    assert_eq!((on(&world, "web", "a"), on(&world, "everywhere", "b"), on(&world, "everywhere", "a")), (6, 1, 1));
}

fn set(node: &str, availability: Availability) -> Change {
    Change::SetNode { id: node.into(), availability: Some(availability), labels: BTreeMap::new() }
}

#[test]
fn containers_without_another_eligible_node_stay() {
    let mut world = World::new(&["a", "b"]);
    let mut bound = service("s", "bound", 1);
    bound.spec.constraints = vec!["node.hostname==a".parse().expect("a constraint")];
    apply(&mut world.state, [put(bound)]);
    world.settle();
    world.down = vec!["a"];
    assert_eq!(world.plan(), ReconcilePlan::default(), "b is not for it");
    apply(&mut world.state, [put(service("t", "web", 2))]);
    world.down.clear();
    world.settle();
    world.down = vec!["a"];
    apply(&mut world.state, [set("b", Availability::Cordoned)]);
    assert_eq!(world.plan(), ReconcilePlan::default(), "b takes nothing");
    apply(&mut world.state, [set("b", Availability::Active)]);
    assert_eq!(world.plan().changes.len(), 1);
}

#[test]
fn a_cordoned_node_does_not_block_global_updates() {
    let mut world = World::new(&["a", "b", "c"]);
    let everywhere = |generation| {
        let mut everywhere = service("g", "everywhere", 1);
        everywhere.spec.mode = Mode::Global;
        everywhere.generation = generation;
        put(everywhere)
    };
    apply(&mut world.state, [everywhere(1)]);
    world.settle();
    apply(&mut world.state, [set("b", Availability::Cordoned), everywhere(2)]);
    world.settle();
    let generations = |world: &World| {
        let live = world.live();
        let running =
            live.iter().filter(|c| c.status.state == ContainerState::Running && c.desired == Desired::Running);
        running.map(|c| (c.node.as_ref().map(ToString::to_string), c.revision.number)).collect::<BTreeMap<_, _>>()
    };
    let on = |node: &str, generation| (Some(node.to_owned()), generation);
    assert_eq!(generations(&world), BTreeMap::from([on("a", 2), on("b", 1), on("c", 2)]));
    assert_eq!(world.plan(), ReconcilePlan::default());
    apply(&mut world.state, [set("b", Availability::Active)]);
    world.settle();
    assert_eq!(generations(&world), BTreeMap::from([on("a", 2), on("b", 2), on("c", 2)]));
}

#[test]
fn containers_on_down_nodes_count_as_unavailable() {
    let mut world = World::new(&["a", "b", "c"]);
    let mut patient = service("s", "web", 2);
    patient.spec.lost_after = Some(Duration::from_secs(600).into());
    apply(&mut world.state, [put(patient)]);
    world.settle();
    let nodes: Vec<String> = world.live().iter().filter_map(|c| c.node.as_ref().map(ToString::to_string)).collect();
    let silent = ["a", "b", "c"].into_iter().find(|node| *node == nodes[0]).expect("one of them");
    apply(&mut world.state, [set(&nodes[1], Availability::Drained)]);
    world.down = vec![silent];
    assert_eq!(world.plan().changes, [], "the other is the only one that serves");
    world.down.clear();
    assert_eq!(world.plan().create.len(), 1);
}

#[test]
fn an_exclusive_volume_is_reassigned_after_its_lease_expires() {
    let mut world = World::new(&["a", "b"]);
    let mut db = service("s", "db", 1);
    let mount = v1::Mount { source: "data".to_owned(), r#type: v1::MountType::Volume.into(), ..Default::default() };
    Arc::make_mut(&mut db.spec.container).mounts.push(mount);
    let volume = |lease: Option<&str>| Volume {
        stack: Stack::DEFAULT,
        id: "v".into(),
        version: 0,
        name: "data".to_owned(),
        options: [("type", Some("nfs")), ("lease", lease)]
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        node: None,
        exclusive: true,
        transfers: Default::default(),
        attached: None,
    };
    apply(&mut world.state, [Change::CreateVolume(Box::new(volume(Some("20")))), put(db)]);
    world.settle();
    let first = world.live()[0].clone();
    let down_for = |seconds| {
        let lost = first.node.clone();
        move |node: &NodeId| match Some(node) == lost.as_ref() {
            true => Standing { down_for: Duration::from_secs(seconds), ..Health::Down.into() },
            false => Health::Ready.into(),
        }
    };
    let now = Timestamp(world.now);
    let early = plan(&world.state, down_for(29), now);
    assert_eq!((early.wake_at(), early.changes), (Some(now.after(Duration::from_secs(1))), Vec::new()));
    let late = plan(&world.state, down_for(30), now);
    apply(&mut world.state, late.changes);
    let ended = world.state.container(&first.id).expect("its record is kept").status.clone();
    assert!(ended.state.is_failure() && ended.message.contains("lease"), "{ended:?}");
    assert_eq!(plan(&world.state, down_for(30), now).create.len(), 1, "another takes over");

    // Without a lease, it is unknown when the node stops using the volume.
    apply(&mut world.state, [Change::DeleteVolume { id: "v".into(), force: true }]);
    apply(&mut world.state, [Change::CreateVolume(Box::new(volume(None)))]);
    world.settle();
    let first = world.live()[0].clone();
    let standing = |node: &NodeId| match Some(node) == first.node.as_ref() {
        true => Standing { down_for: Duration::from_secs(1_000_000), ..Health::Down.into() },
        false => Health::Ready.into(),
    };
    assert_eq!(plan(&world.state, standing, Timestamp(world.now)).changes, []);
}

#[test]
fn a_leased_container_is_replaced_after_lease_expiry() {
    let mut world = World::new(&["a", "b"]);
    let mut single = service("s", "single", 1);
    Arc::make_mut(&mut single.spec.container).lease = Some(pbjson_types::Duration { seconds: 20, nanos: 0 });
    apply(&mut world.state, [put(single)]);
    world.settle();
    let lost = world.live()[0].node.clone();
    let changes = |seconds| {
        let standing = |node: &NodeId| match Some(node) == lost.as_ref() {
            true => Standing { down_for: Duration::from_secs(seconds), ..Health::Down.into() },
            false => Health::Ready.into(),
        };
        plan(&world.state, standing, Timestamp(world.now)).changes
    };
    assert_eq!(changes(29), [], "its node may still run it");
    assert!(matches!(changes(30)[..], [Change::Remove { .. }, Change::Observe { .. }]));
}

#[test]
fn a_leaders_slow_clock_does_not_delay_restarts() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    world.settle();
    let id = world.live()[0].id.clone();
    world.fail(&id);
    // A new leader takes over, whose clock shows a time before the container's failure.
    let leads_since = Timestamp(world.now / 2);
    let after = |seconds| Moment { now: leads_since.after(Duration::from_secs(seconds)), leads_since };
    let health = |_: &NodeId| Health::Ready;
    assert_eq!(plan(&world.state, health, after(0)).create.len(), 0, "it waits as long as the first time");
    assert_eq!(plan(&world.state, health, after(1)).create.len(), 1, "and no longer");
}

#[test]
fn a_leaders_fast_clock_does_not_reorder_a_slot() {
    let mut world = World::new(&["a"]);
    apply(&mut world.state, [put(service("s", "web", 1))]);
    // The second container is created at an earlier time than the first.
    for now in [1_000_000, 500_000] {
        world.now = now;
        world.settle();
        let id = world.live()[0].id.clone();
        world.fail(&id);
    }
    world.state = State::from_bytes(&world.state.to_bytes().expect("bytes")).expect("a state");
    world.now = 2_000_000;
    assert_eq!(world.plan().create[0].failures, 2);
}

#[test]
fn replacement_of_lost_containers_waits_for_lost_after() {
    let mut world = World::new(&["a", "b"]);
    let mut patient = service("s", "web", 2);
    patient.spec.lost_after = Some(Duration::from_secs(60).into());
    apply(&mut world.state, [put(patient)]);
    world.settle();
    let plan_when_down_for = |world: &World, seconds: u64| {
        let standing = |node: &NodeId| match node.as_str() {
            "a" => Standing { down_for: Duration::from_secs(seconds), ..Health::Down.into() },
            _ => Health::Ready.into(),
        };
        plan(&world.state, standing, Timestamp(world.now))
    };
    let waits = plan_when_down_for(&world, 20);
    assert_eq!((waits.create.len(), waits.changes.len()), (0, 0), "{waits:?}");
    assert_eq!(waits.wake_at(), Some(Timestamp(world.now + 40_000)));
    let gives_up = plan_when_down_for(&world, 60);
    assert_eq!(gives_up.changes.len(), 1, "{gives_up:?}");
    assert_eq!(gives_up.wake_at(), None);
}

#[test]
fn a_global_service_follows_added_and_removed_nodes() {
    let mut world = World::new(&["a", "b"]);
    let mut agent = service("s", "agent", 0);
    agent.spec.mode = Mode::Global;
    apply(&mut world.state, [put(agent)]);
    world.settle();
    assert_eq!(world.live().len(), 2);
    apply(&mut world.state, [Change::PutNode(Box::new(node("c", 1000, 1000)))]);
    world.settle();
    assert_eq!(world.live().len(), 3);
    apply(&mut world.state, [Change::DeleteNode { id: "a".into() }]);
    world.settle();
    assert_eq!(world.live().len(), 2);
}

#[derive(Clone, Debug)]
enum Happening {
    Scale(u32),
    Obey,
    Fail(prop::sample::Index),
    Down(bool),
    Change,
    Wait,
}

fn happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        (0u32..6).prop_map(Happening::Scale),
        Just(Happening::Obey),
        Just(Happening::Obey),
        any::<prop::sample::Index>().prop_map(Happening::Fail),
        any::<bool>().prop_map(Happening::Down),
        Just(Happening::Change),
        Just(Happening::Wait),
    ]
}

proptest! {
    #[test]
    fn services_converge_with_at_most_one_extra_container(
        happenings in prop::collection::vec(happening(), 0..60),
        starts_first: bool,
    ) {
        let schema = if starts_first { SCHEMA } else { OLDEST_WRITTEN_SCHEMA };
        let mut world = World::of_schema(schema, &["a", "b", "c"]);
        let (mut replicas, mut generation) = (2, 1);
        let spec = |replicas, generation| {
            let mut web = service("s", "web", replicas);
            web.generation = generation;
            put(web)
        };
        apply(&mut world.state, [spec(replicas, generation)]);
        for happening in happenings {
            match happening {
                Happening::Scale(n) => {
                    replicas = n;
                    apply(&mut world.state, [spec(replicas, generation)]);
                }
                Happening::Obey => world.agents_obey(),
                Happening::Fail(index) => {
                    let running: Vec<_> = world.live().into_iter().filter(|c| c.node.is_some()).collect();
                    if !running.is_empty() {
                        world.fail(&index.get(&running).id.clone());
                    }
                }
                Happening::Down(down) => world.down = if down { vec!["a"] } else { Vec::new() },
                Happening::Change => {
                    generation += 1;
                    apply(&mut world.state, [spec(replicas, generation)]);
                }
                Happening::Wait => world.now += 400_000,
            }
            world.cycle();
            // As in `agents::draining`, a drain ends at once on a node that is down.
            let on_down_nodes = world.state.containers().filter(|c| c.node == world.down.first().map(|&it| it.into()));
            let drained = on_down_nodes.filter(|c| c.desired == Desired::Draining);
            let removals: Vec<_> = drained.map(|c| Change::Remove { id: c.id.clone() }).collect();
            apply(&mut world.state, removals);
            let not_ended = world.state.containers().filter(|c| !c.status.state.is_terminal());
            // A node that comes back still runs containers that were replaced, until its agent has stopped them.
            let comes_back = |c: &Container| c.desired == Desired::Removed && c.node == Some("a".into());
            let mut slots = BTreeMap::<u32, usize>::new();
            for container in not_ended.filter(|c| !comes_back(c) && !c.is_scaled_in) {
                if container.node.as_ref().is_none_or(|node| world.health(node) == Health::Ready) {
                    *slots.entry(container.slot).or_default() += 1;
                }
            }
            // Only one container is replaced at a time.
            let more: usize = slots.values().map(|count| count - 1).sum();
            prop_assert!(more <= usize::from(starts_first), "containers by slot: {:?}", slots);
            prop_assert!(world.live().iter().all(|c| c.slot <= replicas), "a slot that is gone has a container");
        }
        world.down.clear();
        for _ in 0..40 {
            world.now += 400_000;
            world.cycle();
            world.agents_obey();
        }
        prop_assert_eq!(world.reachable(), replicas as usize);
        prop_assert!(world.live().iter().all(|c| c.revision.number == generation));
    }
}
