//! Containers that are prepared while their predecessors serve.

use std::num::NonZeroU32;

use warren_manager_state::Baseline;
use warren_proto::v1::{DeploymentAction, DeploymentPhase, VerdictOutcome};

use super::{rig::Rig, *};

/// Runs one replica that stops first, on nodes whose agents have this schema.
fn single(agent_schema: u32, shape: impl FnOnce(&mut Service)) -> Rig {
    let mut rig =
        Rig::shaped(SCHEMA, 1, r#""order": "UPDATE_ORDER_STOP_FIRST", "onFailure": "FAILURE_ACTION_ROLLBACK""#, shape);
    let schema = NonZeroU32::new(agent_schema);
    apply(&mut rig.world.state, ["a", "b", "c"].map(|id| Change::SetAgentSchema { id: id.into(), schema }));
    rig
}

#[test]
fn the_old_container_serves_until_its_successor_is_prepared_on_its_node() {
    for (agent_schema, serving) in [(SCHEMA, 1), (20, 0)] {
        let mut rig = single(agent_schema, |_| {});
        rig.update("slow");
        rig.run(30);
        assert_eq!(rig.serving([1]), [serving], "{agent_schema}");
        assert_eq!(BTreeSet::from_iter(rig.world.live().iter().map(|it| it.node.clone())).len(), 1);
    }
}

#[test]
fn a_successor_uses_the_room_of_its_predecessor_and_one_without_room_stops_nothing() {
    let mut rig = single(SCHEMA, |web| web.spec.resources.reservations.cpu_millis = 900);
    let capacity = rig.world.state.nodes().next().expect("a node").description.resources.cpu_millis;
    let old = rig.world.live()[0].clone();
    rig.edit(|web| web.spec.resources.reservations.cpu_millis = capacity);
    rig.update("next");
    rig.reach(DeploymentPhase::Succeeded);
    let new = rig.world.live()[0].clone();
    assert!(new.follows(&old) && new.node == old.node, "{new:?}");

    rig.update("huge");
    rig.run(60);
    assert_eq!(rig.extremes.1, 1);
}

#[test]
fn an_abort_or_a_pause_during_the_preparation_leaves_the_old_container_alone() {
    for action in [DeploymentAction::Abort, DeploymentAction::Pause] {
        let mut rig = single(SCHEMA, |_| {});
        let old = rig.world.live()[0].id.clone();
        rig.update("next");
        rig.tick();
        rig.steer(action).expect("allowed");
        rig.run(30);
        assert!(rig.world.state.container(&old).is_some_and(|it| it.is_live()), "{action:?}");
    }
}

#[test]
fn a_rollback_passes_over_a_revision_whose_counts_show_that_it_has_failed_unless_it_was_proven() {
    for (verdict, restored) in [(VerdictOutcome::Inconclusive, 1), (VerdictOutcome::NoWorse, 2)] {
        let mut rig = single(SCHEMA, |_| {});
        (rig.verdict, rig.baseline) = (verdict, Some(Baseline::default()));
        rig.update("second");
        rig.reach(DeploymentPhase::Succeeded);

        (rig.verdict, rig.baseline) =
            (VerdictOutcome::Inconclusive, Some(Baseline { has_failed: true, ..Baseline::default() }));
        rig.update("third");
        rig.tick();
        rig.baseline = None;
        rig.run(3);
        rig.steer(DeploymentAction::Abort).expect("allowed");
        assert_eq!(rig.deployment().restores, Some(restored), "{verdict:?}");
    }
}

#[test]
fn a_release_that_fails_nearly_all_requests_in_an_outage_succeeds_only_when_that_ends() {
    for ends in [true, false] {
        let mut rig = single(SCHEMA, |_| {});
        rig.doubts.is_failing = Some(true);
        rig.update("next");
        rig.run(60);
        rig.doubts.is_failing = None;
        rig.change_leader();
        rig.run(60);
        assert_eq!(rig.message_of(2), "nearly all its requests fail");

        rig.doubts.is_failing = Some(!ends);
        rig.run(600);
        let failure = "rolled back: no progress for 10m (nearly all its requests fail)";
        assert_eq!(rig.message_of(2), if ends { "succeeded" } else { failure });
    }
}

#[test]
fn successors_on_full_nodes_are_prepared_side_by_side() {
    let config = r#""order": "UPDATE_ORDER_STOP_FIRST", "parallelism": 4"#;
    let mut rig = Rig::shaped(SCHEMA, 1, config, |_| {});
    let capacity = rig.world.state.nodes().next().expect("a node").description.resources.cpu_millis;
    apply(&mut rig.world.state, [Change::SetAgentSchema { id: "a".into(), schema: NonZeroU32::new(SCHEMA) }]);
    let drain = |id: &str| Change::SetNode {
        id: id.into(),
        availability: Some(Availability::Drained),
        labels: BTreeMap::new(),
    };
    apply(&mut rig.world.state, ["b", "c"].map(drain));
    rig.edit(|web| {
        (web.spec.mode, web.spec.resources.reservations.cpu_millis) = (Mode::Replicated(3), capacity * 3 / 10)
    });
    rig.update("reserved");
    rig.run(60);

    rig.update("next");
    assert!(rig.reach(DeploymentPhase::Succeeded) < 30);
    assert!(rig.world.live().iter().all(|container| container.predecessor.is_some()));
}
