//! No verdict stops a container that is starting.

use warren_proto::v1::{DeploymentAction::Abort, DeploymentPhase::Succeeded, VerdictOutcome};

use super::{
    rig::{Rig, not_listening},
    *,
};

const ORDERS: [&str; 2] = ["START_FIRST", "STOP_FIRST"];

/// Returns a service of one replica whose new container is starting, and that container.
fn migrating(order: &str) -> (Rig, Arc<Container>) {
    let config = r#""onFailure": "FAILURE_ACTION_ROLLBACK", "progressDeadline": "30s""#;
    let mut rig = Rig::new(1, &format!(r#"{config}, "order": "UPDATE_ORDER_{order}""#));
    rig.update("migrating");
    rig.run(5);
    let new = rig.world.live().into_iter().find(|container| container.status.is_starting()).expect("it is starting");
    (rig, new)
}

fn runs(rig: &Rig, container: &Container) -> bool {
    rig.world.live().iter().any(|live| live.id == container.id)
}

#[test]
fn the_deadline_waits_until_the_node_ends_a_start() {
    for order in ORDERS {
        let (mut rig, new) = migrating(order);
        rig.run(45);
        assert_eq!(rig.events(), ["started"], "{order}");

        apply(&mut rig.world.state, [not_listening(&new, false, rig.world.now)]);
        assert!(rig.reach(Succeeded) < 5, "{order}");
        let message = "rolled back: no progress for 30s (a new container is not ready: not listening)";
        assert_eq!(rig.message_of(2), message, "{order}");
    }
}

#[test]
fn a_rollback_for_a_verdict_lets_a_start_finish() {
    for order in ORDERS {
        let (mut rig, new) = migrating(order);
        rig.verdict = VerdictOutcome::Worse;
        rig.run(45);
        assert_eq!(rig.message_of(2), "rolled back: requests failed", "{order}");
        assert!(runs(&rig, &new), "{order}");
        assert_eq!(rig.deployment().failure(), None, "{order}: the rollback is not overdue");

        let node = new.node.as_ref().expect("a node");
        apply(&mut rig.world.state, [observe(new.id.as_str(), node.as_str(), ContainerState::Running, rig.world.now)]);
        assert!(rig.reach(Succeeded) < 5, "{order}");
        assert_eq!(rig.serving([2, 3]), [0, 1], "{order}");
    }
}

#[test]
fn an_operator_can_end_a_start_at_once() {
    let abort: fn(&mut Rig) = |rig| rig.steer(Abort).expect("accepted");
    let fix: fn(&mut Rig) = |rig| rig.update("fixed");
    for order in ORDERS {
        for command in [abort, fix] {
            let (mut rig, new) = migrating(order);
            // The deployment has failed already, and goes on.
            rig.edit(|web| web.spec.update_config.get_or_insert_default().set_on_failure(v1::FailureAction::Continue));
            rig.verdict = VerdictOutcome::Worse;
            rig.run(1);
            command(&mut rig);
            rig.run(1);
            assert!(!runs(&rig, &new), "{order}");
        }
    }
}

#[test]
fn the_time_before_a_start_is_not_taken_from_it() {
    let mut rig = Rig::new(1, r#""progressDeadline": "30s""#);
    apply(&mut rig.world.state, ["a", "b", "c"].map(|node| set(node, Availability::Cordoned)));
    rig.update("migrating");
    rig.run(25);
    apply(&mut rig.world.state, [set("a", Availability::Active)]);
    rig.run(10);

    // It listens, and has yet to pass its health check.
    let new = rig.world.live().into_iter().find(|container| container.status.is_starting()).expect("it is starting");
    apply(&mut rig.world.state, [not_listening(&new, false, rig.world.now)]);
    rig.run(10);
    assert_eq!(rig.events(), ["started"]);
}
