//! How restarts, scaling, drains and rebalancing spread a service over the nodes.

use super::*;
use crate::scheduler::rebalance::{self, Immovable, RebalancePlan};

const NODES: [&str; 3] = ["a", "b", "c"];

impl World {
    /// Runs a service that was created while these nodes were down.
    fn after_outage(web: Service, down: &[&'static str]) -> Self {
        let mut world = Self::new(&NODES);
        world.down = down.to_vec();
        apply(&mut world.state, [put(web)]);
        world.finish();
        world.down.clear();
        world
    }

    /// Runs until nothing is left to do. Returns the lowest number of containers that served meanwhile.
    fn finish(&mut self) -> usize {
        let mut fewest = usize::MAX;
        for _ in 0..200 {
            let before: Vec<_> = self.state.containers().cloned().collect();
            self.cycle();
            fewest = fewest.min(self.live().iter().filter(|container| container.status.serves()).count());
            self.agents_obey();
            let states = |container: &Arc<Container>| (container.id.clone(), container.desired, container.status.state);
            if self.state.containers().map(states).eq(before.iter().map(states)) {
                return fewest;
            }
        }
        panic!("the containers keep changing");
    }

    fn spread(&self) -> [usize; 3] {
        NODES.map(|node| self.state.containers_on(&node.into()).filter(|container| container.is_live()).count())
    }

    fn skew(&self) -> usize {
        let mut spread = self.spread();
        spread.sort_unstable();
        spread[2] - spread[0]
    }

    fn service(&self, id: &str) -> Service {
        Service::clone(self.state.service(&id.into()).expect("it exists"))
    }

    fn restart(&mut self, id: &str) {
        let known = self.service(id);
        apply(&mut self.state, [put(Service { generation: known.generation + 1, ..known })]);
    }

    /// Scales as the API does. Returns the number of containers that move.
    fn scale(&mut self, replicas: u32) -> usize {
        let mut web = self.service("s");
        web.spec.mode = Mode::Replicated(replicas);
        apply(&mut self.state, [put(web.clone())]);
        self.start_moving(rebalance::after_scale_down(&self.state, &web, |node| self.health(node).into()))
    }

    fn rebalance_plan(&self) -> Result<RebalancePlan, Immovable> {
        rebalance::plan(&self.state, &self.service("s"), |node| self.health(node).into(), |_, _, _| false)
    }

    fn rebalance(&mut self) -> usize {
        self.start_moving(self.rebalance_plan().expect("a plan").moved)
    }

    fn start_moving(&mut self, moved: BTreeSet<ContainerId>) -> usize {
        let count = moved.len();
        apply(&mut self.state, (count > 0).then(|| Change::RebalanceService { id: "s".into(), moved }));
        count
    }
}

#[test]
fn a_restart_is_even_at_every_step() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        let mut web = service("s", "web", 3);
        web.spec.update_config.get_or_insert_default().set_order(order);
        let mut world = World::after_outage(web, &[]);
        let places = |world: &World| world.live().iter().map(|it| (it.slot, it.node.clone())).collect::<BTreeSet<_>>();
        let before = places(&world);
        world.restart("s");
        world.finish();
        assert_eq!((world.spread(), world.made, places(&world)), ([1, 1, 1], 6, before), "{order:?}");
    }
}

/// <https://github.com/moby/moby/issues/26826>
#[test]
fn services_of_one_replica_stay_apart() {
    let mut world = World::new(&NODES);
    apply(&mut world.state, ["x", "y", "z"].map(|id| put(service(id, id, 1))));
    world.finish();
    for restarted in [&["z"][..], &["y"], &["x"], &["y", "z"], &["x", "y", "z"]] {
        restarted.iter().for_each(|id| world.restart(id));
        world.finish();
        assert_eq!(world.spread(), [1, 1, 1], "{restarted:?}");
    }
}

#[test]
fn nodes_without_room_for_a_successor_keep_their_share() {
    for (each, full) in
        [1, 2, 3].into_iter().flat_map(|each| [&["a"][..], &["c"], &["b", "c"]].map(|full| (each, full)))
    {
        let mut web = service("s", "web", 3 * each);
        web.spec.resources.reservations.cpu_millis = 1000;
        let mut world = World::after_outage(web, &[]);
        apply(&mut world.state, full.iter().map(|id| Change::PutNode(Box::new(node(id, u64::from(each) * 1000, 1)))));
        world.restart("s");
        assert_eq!(world.finish(), 3 * each as usize, "none is stopped first");
        assert_eq!((world.spread(), world.made), ([each as usize; 3], 6 * each), "{full:?}");
    }
}

#[test]
fn a_drain_during_an_update_ends_evenly() {
    for rounds in 0..12 {
        let mut world = World::after_outage(service("s", "web", 6), &[]);
        world.restart("s");
        for _ in 0..rounds {
            world.cycle();
            world.agents_obey();
        }
        apply(&mut world.state, [set("b", Availability::Drained)]);
        world.finish();
        assert_eq!(world.spread(), [3, 0, 3], "after {rounds} rounds");
    }
}

#[test]
fn rebalancing_moves_the_fewest_containers_while_all_serve() {
    for (replicas, down, moves) in
        [(3, &["c"][..], 1), (6, &["c"], 2), (7, &["b", "c"], 4), (2, &["c"], 0), (0, &[], 0)]
    {
        let mut world = World::after_outage(service("s", "web", replicas), down);
        assert_eq!(world.rebalance(), moves as usize);
        assert_eq!(world.finish(), replicas as usize);
        assert!(world.skew() <= 1, "{:?}", world.spread());
        assert_eq!((world.made, world.rebalance()), (replicas + moves, 0));
    }
}

#[test]
fn rebalancing_moves_only_what_other_nodes_can_take() {
    let mut web = service("s", "web", 6);
    web.spec.resources.reservations.cpu_millis = 1000;
    let mut world = World::after_outage(web, &["b", "c"]);
    apply(&mut world.state, [set("b", Availability::Cordoned), Change::PutNode(Box::new(node("c", 1000, 1)))]);
    assert_eq!(world.rebalance_plan().expect("a plan").unsuitable_nodes, "1 cordoned; 1 not enough CPU left");
    assert_eq!(world.rebalance(), 1);
    assert_eq!(world.rebalance_plan(), Err(Immovable::Updating));
    world.finish();
    assert_eq!(world.spread(), [5, 0, 1]);
}

#[test]
fn global_services_and_jobs_are_not_rebalanced() {
    let (mut global, mut job) = (service("s", "agent", 0), service("s", "job", 3));
    global.spec.mode = Mode::Global;
    job.spec.restart.set_condition(RestartCondition::Never);
    assert_eq!(World::after_outage(global, &[]).rebalance_plan(), Err(Immovable::Global));
    assert_eq!(World::after_outage(job, &["c"]).rebalance_plan(), Err(Immovable::RunsOnce));
}

/// <https://github.com/kubernetes/kubernetes/issues/96542>
#[test]
fn scaling_down_keeps_the_spread_if_moving_is_harmless() {
    for (order, moves, spread) in [(UpdateOrder::Unspecified, 2, [1, 1, 1]), (UpdateOrder::StopFirst, 0, [3, 0, 0])] {
        let mut web = service("s", "web", 3);
        web.spec.update_config.get_or_insert_default().set_order(order);
        let mut world = World::after_outage(web, &["b", "c"]);
        world.scale(11);
        world.finish();
        assert_eq!((world.scale(3), world.finish(), world.spread()), (moves, 3, spread));
    }
}

#[test]
fn scaling_down_moves_nothing_to_nodes_that_lose_nothing() {
    assert_eq!(World::after_outage(service("s", "web", 4), &["b", "c"]).scale(3), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn restarts_and_scaling_stay_even_without_moves(steps in prop::collection::vec((0u32..9, any::<bool>()), 1..6)) {
        let mut world = World::after_outage(service("s", "web", 3), &[]);
        // New slots are filled before old ones are replaced, so growing during a restart may put low slots on one node.
        let mut is_reordered = false;
        for (replicas, restarts) in steps {
            is_reordered |= restarts && replicas as usize > world.live().len();
            if restarts {
                world.restart("s");
            }
            prop_assert!(world.scale(replicas) == 0 || is_reordered);
            world.finish();
            prop_assert!(world.skew() <= 1, "{:?}", world.spread());
        }
    }
}
