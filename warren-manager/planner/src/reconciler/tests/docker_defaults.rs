//! Servers that are neither restarted when they exit, nor replaced when they are unhealthy.

use warren_proto::v1::DeploymentPhase::{Rolling, Succeeded};

use super::{
    rig::{Rig, unhealthy},
    *,
};

fn server(order: &str, image: &str) -> Rig {
    let config = format!(r#""onFailure": "FAILURE_ACTION_ROLLBACK", "order": "UPDATE_ORDER_{order}""#);
    Rig::shaped(SCHEMA, 3, &config, |web| {
        web.spec.restart.set_condition(v1::RestartCondition::Never);
        let container = Arc::make_mut(&mut web.spec.container);
        container.image = image.to_owned();
        container.set_readiness(v1::ReadinessCondition::Settled);
        container.health_check.get_or_insert_default().keep_unhealthy = true;
    })
}

fn sicken(rig: &mut Rig, container: &Container) {
    apply(&mut rig.world.state, [unhealthy(container, ContainerState::Running, rig.world.now)]);
}

#[test]
fn one_container_that_will_not_be_ready_rolls_an_update_back() {
    for (order, extremes) in [("START_FIRST", (4, 3)), ("STOP_FIRST", (3, 2))] {
        for (image, cause) in [("sick", "is unhealthy: no answer"), ("brief", "failed and is not restarted")] {
            let mut rig = server(order, "first");
            rig.update(image);
            assert!(rig.reach(Succeeded) < 5, "{order} {image}");
            assert_eq!(rig.message_of(2), format!("rolled back: a new container {cause}"));
            assert_eq!((rig.serving([3]), rig.extremes, rig.plan()), ([3], extremes, Vec::new()), "{order} {image}");
        }
    }
}

#[test]
fn an_exit_with_zero_fails_an_update_only_in_a_restart_loop() {
    for (condition, message) in [
        (v1::RestartCondition::Never, "succeeded"),
        (v1::RestartCondition::Any, "rolled back: a new container keeps exiting with code 0"),
    ] {
        let mut rig = server("START_FIRST", "first");
        rig.edit(|web| web.spec.restart.set_condition(condition));
        rig.update("done");
        rig.reach(Succeeded);
        assert_eq!(rig.message_of(2), message);
    }
}

#[test]
fn a_service_that_was_never_healthy_can_be_updated() {
    let mut rig = server("START_FIRST", "sick");
    rig.edit(|web| (web.generation, Arc::make_mut(&mut web.spec.container).init) = (2, true));
    rig.reach(Succeeded);
    assert_eq!((rig.deployment().to, rig.world.live().len(), rig.plan()), (2, 3, Vec::new()));
}

#[test]
fn an_unhealthy_replica_does_not_hold_up_a_rollback() {
    let mut rig = server("STOP_FIRST", "first");
    rig.update("next");
    rig.reach(Rolling);
    rig.verdict = v1::VerdictOutcome::Worse;
    rig.tick();
    let kept = rig.world.live().into_iter().find(|it| it.revision.number == 3).expect("an old container");
    sicken(&mut rig, &kept);
    rig.reach(Succeeded);
    assert_eq!(rig.serving([2, 3]), [0, 2]);
}

#[test]
fn a_drain_moves_servers_although_one_is_unhealthy() {
    let mut rig = server("START_FIRST", "first");
    let before = rig.world.live();
    sicken(&mut rig, &before[0]);
    rig.extremes = (0, usize::MAX);
    for (leaves, serving) in [(&before[1], 2), (&before[0], 3)] {
        apply(&mut rig.world.state, [set(leaves.node.as_ref().unwrap().as_str(), Availability::Drained)]);
        rig.run(5);
        assert!(rig.world.live().iter().all(|it| it.node != leaves.node));
        assert_eq!((rig.serving([1]), rig.extremes.1), ([serving], 2));
    }
}
