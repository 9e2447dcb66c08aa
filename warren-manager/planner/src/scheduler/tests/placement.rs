//! `placement.spread` and `placement.maxPerNode`, and containers of several revisions.

use warren_manager_state::{JobChange, SCHEMA, Service};

use super::*;
use crate::{drain, plan::Creation};

/// A cluster with one service, whose containers the tests create and delete.
struct Site {
    state: State,
    created: u64,
}

impl Site {
    /// The first character of a node's name is its zone, except for `-`, and the second its rack.
    fn new(nodes: &[&str], spread: &[&str], max_per_node: u32) -> Self {
        let mut site = Self { state: founded(), created: 0 };
        apply(&mut site.state, [Change::RaiseSchema(SCHEMA), put(service("s", "web", 0))]);
        let spread = spread.iter().map(|label| format!("node.labels.{label}")).collect();
        site.change(|web| web.spec.placement = Some(v1::Placement { spread, max_per_node }));
        site.join(nodes);
        site
    }

    fn join(&mut self, nodes: &[&str]) {
        for &id in nodes {
            let values = id.chars().map(|value| (value != '-').then(|| value.to_string()));
            let labels = ["zone", "rack"].map(String::from).into_iter().zip(values).collect();
            let label = Change::SetNode { id: id.into(), availability: None, labels };
            apply(&mut self.state, [Change::PutNode(Box::new(node(id, 1000, 1000))), label]);
        }
    }

    fn web(&self) -> Service {
        Service::clone(self.state.service(&"s".into()).unwrap())
    }

    fn change(&mut self, change: impl FnOnce(&mut Service)) {
        let mut web = self.web();
        change(&mut web);
        apply(&mut self.state, [put(web)]);
    }

    fn in_slot(&self, slot: u32) -> Option<ContainerId> {
        self.state.containers().find(|it| it.slot == slot).map(|it| it.id.clone())
    }

    /// Creates a container in each slot, beside the one that it has, and returns the refusals.
    fn start(&mut self, slots: &[u32], revision: u64) -> Vec<String> {
        for &slot in slots {
            self.created += 1;
            let (service, beside) = (Arc::new(self.web()), self.in_slot(slot));
            let creation = Creation {
                service,
                revision,
                slot,
                pinned: None,
                replaces: false,
                failures: 0,
                beside,
                starts_after: false,
            };
            apply(&mut self.state, [creation.change(format!("c{:03}", self.created).into(), Timestamp(self.created))]);
        }
        let (Placements { assignments, refusals, .. }, at) = (plan(&self.state, ready), Timestamp(self.created));
        let messages = refusals.iter().map(|(_, message, _)| message.clone()).collect();
        apply(&mut self.state, assignments.into_iter().map(|(id, node)| Change::Assign { id, node, at }));
        apply(&mut self.state, refusals.into_iter().map(|(id, message, _)| Change::Refuse { id, message, at }));
        messages
    }

    /// Deletes the oldest container of each slot.
    fn delete(&mut self, slots: &[u32]) {
        let ids: Vec<_> = slots.iter().filter_map(|slot| self.in_slot(*slot)).collect();
        apply(&mut self.state, ids.into_iter().map(|id| Change::DeleteContainer { id }));
    }

    fn scale(&mut self, replicas: u32) -> Vec<String> {
        self.change(|web| web.spec.mode = Mode::Replicated(replicas));
        let empty: Vec<_> = (1..=replicas).filter(|slot| self.in_slot(*slot).is_none()).collect();
        self.start(&empty, self.web().generation)
    }

    /// Replaces the outdated containers, `surge` at a time. None is stopped before its successor has a node.
    fn roll(&mut self, surge: usize) {
        let generation = self.web().generation;
        let outdated = self.state.containers().filter(|it| it.revision.number != generation);
        for wave in outdated.map(|it| it.slot).collect::<Vec<_>>().chunks(surge) {
            assert_eq!(self.start(wave, generation), [""; 0]);
            self.delete(wave);
        }
    }

    fn update(&mut self, surge: usize) {
        self.change(|web| web.generation += 1);
        self.roll(surge);
    }

    fn relocate(&mut self, moved: BTreeSet<ContainerId>) -> usize {
        let count = moved.len();
        apply(&mut self.state, [Change::RebalanceService { id: "s".into(), moved }]);
        self.roll(1);
        count
    }

    fn rebalance(&mut self) -> usize {
        let plan = rebalance::plan(&self.state, &self.web(), |_| Health::Ready.into(), |_, _, _| false);
        self.relocate(plan.unwrap().moved)
    }

    /// Counts the containers on the nodes whose names begin with each prefix.
    fn counts<const N: usize>(&self, prefixes: [&str; N]) -> [usize; N] {
        let nodes = || self.state.containers().filter_map(|it| it.node.as_ref());
        prefixes.map(|prefix| nodes().filter(|node| node.as_str().starts_with(prefix)).count())
    }

    fn places(&self) -> BTreeSet<(u32, Option<NodeId>)> {
        self.state.containers().map(|it| (it.slot, it.node.clone())).collect()
    }
}

#[test]
fn replicas_are_spread_by_each_label_in_turn() {
    let mut site = Site::new(&["a1x", "a1y", "a2", "b1"], &["zone", "rack"], 0);
    site.scale(8);
    assert_eq!(site.counts(["a1x", "a1y", "a2", "b1"]), [1, 1, 2, 4]);
}

#[test]
fn nodes_without_the_label_are_one_group() {
    let mut site = Site::new(&["a", "-1", "-2"], &["zone"], 0);
    site.scale(4);
    assert_eq!(site.counts(["a", "-1", "-2"]), [2, 1, 1]);
}

#[test]
fn the_limit_outranks_the_spread_and_is_named_in_refusals() {
    let mut site = Site::new(&["a1", "a2", "b"], &["zone"], 2);
    assert_eq!(site.scale(7), ["no suitable node (3 nodes: 3 at the placement.maxPerNode of 2)"]);
    assert_eq!(site.counts(["a1", "a2", "b"]), [2, 2, 2]);
    assert_eq!(plan(&site.state, ready), Placements::default(), "it is not refused again");
    site.change(|web| web.spec.placement.get_or_insert_default().max_per_node = 3);
    assert_eq!(by_node(&plan(&site.state, ready)), BTreeMap::from([("b", 1)]));
}

#[test]
fn a_failed_start_outranks_the_spread() {
    let mut site = Site::new(&["a", "b"], &["zone"], 0);
    site.scale(2);
    let status = Box::new(Status::new(ContainerState::Failed, "", Timestamp(3)));
    apply(&mut site.state, [Change::Observe { id: "c001".into(), node: "a".into(), status }]);
    site.start(&[1], 1);
    assert_eq!(site.counts(["b"]), [2]);
}

/// <https://github.com/moby/moby/issues/40797>
#[test]
fn a_service_that_fills_all_nodes_is_updated_in_place() {
    for surge in 1..=6 {
        let mut site = Site::new(&["a", "b", "c"], &[], 2);
        site.scale(6);
        let before = site.places();
        site.update(surge);
        assert_eq!(site.places(), before, "{surge} at a time");
    }
}

/// <https://github.com/docker-archive/classicswarm/issues/2979>
#[test]
fn a_slot_without_a_node_does_not_take_a_successors_place() {
    let mut site = Site::new(&["a"], &[], 1);
    site.scale(2);
    site.change(|web| web.generation += 1);
    site.delete(&[2]);
    site.start(&[2, 1], 2);
    assert_eq!(site.places(), BTreeSet::from([(1, Some("a".into())), (2, None)]));
}

#[test]
fn a_lowered_limit_moves_what_other_nodes_can_take() {
    for (max, moves, counts) in [(3, 1, [3, 5]), (2, 0, [4, 4])] {
        let lowered = || {
            let mut site = Site::new(&["a", "b1", "b2"], &["zone"], 0);
            site.scale(8);
            site.change(|web| web.spec.placement.get_or_insert_default().max_per_node = max);
            site
        };
        let (mut rebalanced, mut updated) = (lowered(), lowered());
        assert_eq!(rebalanced.rebalance(), moves);
        updated.update(8);
        assert_eq!([rebalanced, updated].map(|site| site.counts(["a", "b"])), [counts; 2], "at most {max}");
    }
}

#[test]
fn a_drain_cannot_move_replicas_to_nodes_at_the_limit() {
    let mut site = Site::new(&["a", "b"], &[], 2);
    site.scale(3);
    let a = NodeId::from("a");
    let left = drain::unmovable(&site.state, &a, Timestamp(9), |state| plan(state, ready));
    assert!(matches!(&left[..], [(_, why)] if why.contains("1 at the placement.maxPerNode of 2")), "{left:?}");
}

#[test]
fn scaling_down_leaves_no_zone_empty() {
    let mut site = Site::new(&["a1", "a2"], &["zone"], 0);
    site.scale(2);
    site.join(&["b1", "b2"]);
    site.scale(4);
    site.scale(2);
    let moved = rebalance::after_scale_down(&site.state, &site.web(), |_| Health::Ready.into());
    site.delete(&[3, 4]);
    assert_eq!((site.relocate(moved), site.counts(["a", "b"])), (1, [1, 1]));
}

#[test]
fn a_container_of_the_old_revision_is_spread_among_the_old_ones() {
    let mut site = Site::new(&["a", "b", "c"], &[], 0);
    site.scale(3);
    site.change(|web| web.generation += 1);
    site.start(&[3, 2, 1], 2);
    site.delete(&[3]);
    site.start(&[3], 1);
    assert_eq!(site.counts(["a", "b", "c"]), [2, 2, 2]);
}

#[test]
fn several_successors_are_spread_without_a_placement() {
    for surge in 1..=6 {
        let mut site = Site::new(&["a", "b", "c"], &[], 0);
        site.scale(6);
        site.update(surge);
        assert_eq!(site.counts(["a", "b", "c"]), [2, 2, 2], "{surge} at a time");
    }
}

#[test]
fn a_jobs_runs_count_for_the_limit_and_are_left_alone_by_a_drain() {
    let mut site = Site::new(&["a"], &[], 1);
    site.change(|job| (job.spec.mode, job.spec.job) = (Mode::Job, Some(v1::JobConfig::default())));
    apply(&mut site.state, [Change::Job("s".into(), JobChange::Start(Timestamp(1)))]);
    assert_eq!(site.start(&[1, 2], 1), ["no suitable node (1 node: 1 at the placement.maxPerNode of 1)"]);
    assert_eq!(drain::unmovable(&site.state, &"a".into(), Timestamp(9), |state| plan(state, ready)), []);
}

proptest! {
    /// <https://github.com/kubernetes/kubernetes/issues/98215>
    #[test]
    fn an_update_or_a_rebalance_ends_evenly(
        nodes in Just(["a1", "a2", "a3", "b1", "b2", "c1"]).prop_shuffle(),
        early in 1usize..=6,
        replicas in 1u32..14,
        surge in prop::option::of(1usize..14),
    ) {
        let mut site = Site::new(&nodes[..early], &["zone"], 0);
        site.scale(replicas);
        site.join(&nodes[early..]);
        let is_even = |counts: &[usize]| counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1;
        match surge {
            Some(surge) => site.update(surge),
            None => prop_assert!(site.rebalance() < replicas as usize),
        }
        prop_assert!(is_even(&site.counts(["a", "b", "c"])), "{:?}", site.places());
        if surge.is_none() {
            // Of two equal zones, a container may have gone to another than the plan assumed.
            site.rebalance();
        }
        prop_assert!(is_even(&site.counts(["a1", "a2", "a3"])) && is_even(&site.counts(["b1", "b2"])));
        prop_assert_eq!(site.rebalance(), 0);
    }
}
