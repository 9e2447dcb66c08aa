//! Rolling deployments: their bounds, their deadline, and what follows a failure.

use warren_proto::v1::{
    DeploymentAction::{Abort, Pause, Promote, Resume},
    DeploymentPhase::{Rolling, Succeeded, Waiting, Watching},
    VerdictOutcome,
};

use super::{rig::Rig, *};

const FULL_SURGE: &str = r#""maxSurge": "100%""#;
const STOP_FIRST: &str = r#""order": "UPDATE_ORDER_STOP_FIRST""#;
const ROLL_BACK: &str = r#""onFailure": "FAILURE_ACTION_ROLLBACK", "progressDeadline": "30s""#;

fn published(host_port: u32) -> Vec<v1::Port> {
    vec![v1::Port { container_port: 80, host_port, ..Default::default() }]
}

/// A slot's turn takes 0.75 s.
#[test]
fn an_update_uses_its_bounds_and_waits_only_as_configured() {
    for (config, seconds, extremes) in [
        ("", 12, (11, 10)),
        (FULL_SURGE, 6, (20, 10)),
        (r#""maxSurge": "100%", "parallelism": 5"#, 6, (15, 10)),
        (r#""maxSurge": "25%", "maxUnavailable": "25%""#, 7, (13, 8)),
        (r#""maxSurge": "0", "maxUnavailable": "3""#, 8, (10, 7)),
        (r#""monitor": "5s", "progressDeadline": "2s""#, 57, (11, 10)),
        (r#""delay": "10s", "progressDeadline": "2s""#, 102, (11, 10)),
    ] {
        let mut rig = Rig::new(10, config);
        rig.update("next");
        assert_eq!((rig.reach(Succeeded), rig.extremes), (seconds, extremes), "{config}");
        assert_eq!(rig.events(), ["started", "succeeded"], "{config}");
        assert_eq!((rig.serving([1, 2]), rig.plan()), ([0, 10], Vec::new()));
    }
}

#[test]
fn the_first_wave_has_the_traffic_of_one_container_and_replaces_nothing() {
    let mut rig = Rig::new(9, r#""maxSurge": "4", "maxUnavailable": "2""#);
    rig.update("next");
    rig.run(4);
    assert_eq!((rig.serving([1, 2]), rig.deployment().weight, rig.plan()), ([9, 4], Some(10), Vec::new()));
    rig.steer(Promote).unwrap();
    rig.tick();
    assert_eq!((rig.serving([1]), rig.deployment().weight), ([3], None));
}

#[test]
fn a_draining_container_keeps_its_turn_on_a_node_that_a_new_leader_has_not_heard_from() {
    let mut rig = Rig::new(3, "");
    let node = rig.world.live()[0].node.clone().unwrap();
    apply(&mut rig.world.state, [set(node.as_str(), Availability::Cordoned)]);
    rig.update("next");
    rig.reach(Rolling);
    for (health, begun) in [(Health::Unknown, 0), (Health::Down, 1)] {
        let health = |id: &NodeId| if *id == node { health } else { Health::Ready };
        assert_eq!(plan(&rig.world.state, health, Timestamp(rig.world.now)).create.len(), begun);
    }
}

#[test]
fn the_deadline_counts_whatever_a_container_waits_for() {
    for (image, cause) in [("huge", "is pending: no room"), ("slow", "is preparing"), ("brief", "has ended")] {
        let mut rig = Rig::new(3, ROLL_BACK);
        rig.update(image);
        assert!((30..=32).contains(&rig.reach(Succeeded)), "{image}");
        assert_eq!(rig.message_of(2), format!("rolled back: no progress for 30s (a new container {cause})"));
        assert_eq!(rig.events(), ["started", "failed", "rolled_back", "started", "succeeded"]);
        assert_eq!((rig.serving([3]), rig.extremes), ([3], (3 + usize::from(image != "huge"), 3)));
    }
}

#[test]
fn by_default_a_failed_update_goes_on_trying() {
    let mut rig = Rig::new(2, r#""progressDeadline": "10s""#);
    rig.update("huge");
    rig.run(20);
    assert!(rig.message_of(2).starts_with("starting the first new container, but no progress for 10s"));
    assert_eq!(rig.plan(), []);
    apply(&mut rig.world.state, [Change::PutNode(Box::new(node("d", 2_000_000, 1)))]);
    rig.reach(Succeeded);
    assert_eq!(rig.message_of(2), "succeeded");
}

#[test]
fn an_update_neither_succeeds_nor_runs_out_of_time_while_its_service_is_stopped() {
    let mut rig = Rig::new(2, ROLL_BACK);
    rig.update("slow");
    rig.run(2);
    rig.edit(|web| web.spec.stopped = true);
    rig.run(60);
    assert_eq!(rig.events(), ["started"]);
    assert_eq!((rig.serving([1, 2]), rig.plan()), ([0, 0], Vec::new()));

    rig.edit(|web| web.spec.stopped = false);
    rig.reach(Succeeded);
    assert!(rig.message_of(2).starts_with("rolled back: no progress"));
    assert_eq!(rig.serving([3]), [2]);
}

/// Makes the service depend on one whose revision 7 never starts, as an update or as its first.
fn depend_on_slow(rig: &mut Rig, is_update: bool) {
    let mut db = service("d", "db", 1);
    (db.generation, db.spec.restart.max_attempts) = (6, 1);
    apply(&mut rig.world.state, is_update.then(|| put(db.clone())));
    rig.run(1);
    (db.generation, Arc::make_mut(&mut db.spec.container).image) = (7, "slow".to_owned());
    apply(&mut rig.world.state, [put(db)]);
    rig.edit(|web| web.spec.depends_on = vec![v1::Dependency { name: "db".to_owned(), condition: 0, optional: false }]);
}

#[test]
fn after_scaling_to_zero_only_a_new_revision_waits_for_dependencies() {
    for (is_changed, ticks, serving) in [(false, 8, [2, 0]), (true, 1, [0, 0]), (true, 8, [0, 0])] {
        let mut rig = Rig::new(2, "");
        depend_on_slow(&mut rig, true);
        rig.edit(|web| web.spec.mode = Mode::Replicated(0));
        (0..ticks).for_each(|_| rig.tick());
        rig.edit(|web| (web.spec.mode, web.generation) = (Mode::Replicated(2), 1 + u64::from(is_changed)));
        rig.change_leader();
        rig.run(3);
        assert_eq!(rig.serving([1, 2]), serving, "{is_changed} {ticks}");
    }
}

#[test]
fn a_dependency_without_a_deadline_uses_up_that_of_its_dependant() {
    let mut rig = Rig::new(2, ROLL_BACK);
    depend_on_slow(&mut rig, false);
    rig.update("next");
    assert_eq!((rig.reach(Succeeded), rig.deployment().restores), (30, Some(1)));
}

#[test]
fn a_dependency_that_is_being_deployed_uses_up_the_deadline_once_it_has_failed() {
    let mut rig = Rig::new(2, ROLL_BACK);
    depend_on_slow(&mut rig, true);
    rig.update("next");
    rig.crash_all_of(1);
    rig.run(60);
    assert_eq!((rig.deployment().phase, rig.serving([1, 2])), (Waiting, [2, 0]));
    rig.crash_all_of(7);
    assert_eq!(rig.reach(Succeeded), 30);
    assert!(rig.message_of(2).starts_with("rolled back: no progress for 30s (waits for service db"));
}

#[test]
fn a_paused_update_restarts_each_side_and_has_no_deadline() {
    let mut rig = Rig::new(4, ROLL_BACK);
    rig.update("next");
    rig.reach(Rolling);
    rig.steer(Pause).unwrap();
    rig.crash_all_of(1);
    rig.crash_all_of(2);
    rig.run(60);
    assert_eq!((rig.serving([1, 2]), rig.deployment().deadline), ([3, 1], None));
    assert_eq!(rig.steer(Promote).unwrap_err(), "the deployment of service \"web\" is paused: resume it first");
    rig.steer(Resume).unwrap();
    rig.reach(Succeeded);
    assert_eq!(rig.events(), ["started", "paused", "resumed", "succeeded"]);
}

#[test]
fn resuming_accepts_the_failure_that_has_paused_it() {
    let mut rig = Rig::new(3, r#""onFailure": "FAILURE_ACTION_PAUSE""#);
    rig.update("next");
    rig.reach(Watching);
    // The verdict comes in the round in which the watch ends.
    (rig.verdict, rig.world.now) = (VerdictOutcome::Worse, rig.world.now + 5000);
    rig.run(10);
    assert_eq!((rig.message_of(2).as_str(), rig.serving([1, 2])), ("paused: requests failed", [3, 1]));
    rig.steer(Resume).unwrap();
    rig.tick();
    rig.change_leader();
    rig.reach(Succeeded);
    assert_eq!(rig.message_of(2), "succeeded, but requests failed");
}

#[test]
fn a_rollback_that_would_be_rejected_pauses_until_it_is_possible() {
    let mut rig = Rig::shaped(SCHEMA, 2, ROLL_BACK, |web| web.spec.ports = published(80));
    rig.update("next");
    rig.reach(Watching);
    rig.edit(|web| web.spec.ports = published(81));
    assert_eq!((rig.deployment().to, rig.events()), (3, vec!["started"]), "another port lets it go on");
    let mut other = service("o", "other", 0);
    other.spec.ports = published(80);
    apply(&mut rig.world.state, [put(other)]);
    rig.verdict = VerdictOutcome::Worse;
    rig.run(10);
    assert!(rig.message_of(3).starts_with("paused: requests failed; it cannot be rolled back: port 80/tcp"));
    assert_eq!((rig.serving([1, 3]), rig.plan()), ([2, 1], Vec::new()));
    apply(&mut rig.world.state, [put(service("o", "other", 0))]);
    rig.reach(Succeeded);
    assert_eq!(rig.message_of(4), "restored revision 1");
}

#[test]
fn a_plan_that_an_operator_has_overtaken_drains_nothing() {
    for (action, old) in [(Pause, 1), (Abort, 3)] {
        let mut rig = Rig::new(3, FULL_SURGE);
        rig.update("next");
        rig.reach(Watching);
        rig.world.now += 5000;
        let stale = rig.plan();
        assert_eq!(stale.len(), 4, "a move and three drains");
        rig.steer(action).unwrap();
        assert!(apply(&mut rig.world.state, stale).iter().all(Result::is_err));
        assert_eq!(rig.serving([old]), [3]);
    }
}

#[test]
fn a_rollback_is_as_fast_as_availability_allows() {
    for (config, seconds, extremes) in [("", 1, (11, 6)), (STOP_FIRST, 4, (6, 5))] {
        let mut rig = Rig::new(6, config);
        rig.update("next");
        while rig.serving([1, 2]) != [1, 5] || rig.world.reachable() > 6 {
            rig.tick();
        }
        rig.steer(Abort).unwrap();
        assert!(rig.steer(Abort).unwrap_err().ends_with("is a rollback already"));
        assert_eq!((rig.reach(Succeeded), rig.extremes, rig.serving([3])), (seconds, extremes, [6]), "{config}");
    }
}

#[test]
fn a_surge_without_room_stops_one_container_at_a_time() {
    for mode in [Mode::Replicated(3), Mode::Global, Mode::Replicated(4)] {
        for config in ["", FULL_SURGE] {
            let mut rig = Rig::shaped(SCHEMA, 3, config, |web| {
                (web.spec.mode, web.spec.resources.reservations.cpu_millis) = (mode, 60_000);
            });
            rig.update("next");
            rig.reach(Succeeded);
            assert_eq!((rig.extremes, rig.serving([2])), ((3, 2), [3]), "{mode} {config}");
        }
    }
}

#[test]
fn a_revision_that_fits_nowhere_stops_one_container_at_most() {
    for mode in [Mode::Replicated(3), Mode::Global] {
        let mut rig = Rig::shaped(SCHEMA, 3, STOP_FIRST, |web| web.spec.mode = mode);
        rig.update("huge");
        rig.run(20);
        assert_eq!(rig.serving([1]), [2], "{mode}");
    }
}

#[test]
fn an_update_under_way_at_the_upgrade_ends_without_a_record() {
    let mut rig = Rig::shaped(warren_manager_state::SCHEMA_17 - 1, 4, "", |_| {});
    rig.update("next");
    rig.run(4);
    assert_eq!(rig.serving([1, 2]), [4, 1]);
    apply(&mut rig.world.state, [Change::RaiseSchema(SCHEMA)]);
    rig.run(5);
    assert_eq!((rig.serving([1, 2]), rig.extremes, rig.events()), ([0, 4], (5, 4), Vec::new()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn bounds_hold_through_pauses_leaders_and_further_updates(
        (replicas, surge, unavailable, parallelism) in (1u32..8, 0u32..4, 0u32..3, 0u32..4),
        happenings in prop::collection::vec((0..6, 0..12), 0..12),
    ) {
        let limits = format!(r#""maxSurge": "{surge}", "maxUnavailable": "{unavailable}""#);
        let mut rig = Rig::new(replicas, &format!(r#"{limits}, "parallelism": {parallelism}, "monitor": "1s""#));
        let bounds = rig.service().spec.update_policy().bounds(replicas, true);
        rig.update("next");
        for (happening, ticks) in happenings {
            match happening {
                0 => drop(rig.steer(Pause)),
                1 => drop(rig.steer(Resume)),
                2 => drop(rig.steer(Promote)),
                3 => rig.change_leader(),
                4 => drop(apply(&mut rig.world.state, [set("a", Availability::Drained)])),
                _ => rig.edit(|web| web.generation += 1),
            }
            (0..ticks).for_each(|_| rig.tick());
        }
        let _ = rig.steer(Resume);
        rig.run(30);
        prop_assert!(!rig.deployment().is_active());
        prop_assert_eq!(rig.serving([rig.service().generation]), [replicas as usize]);
        // While it is paused, each side may move one container off the drained node.
        let was_drained = rig.world.state.nodes().any(|node| node.availability == Availability::Drained);
        let moves = 2 * u32::from(was_drained && rig.events().contains(&"paused"));
        prop_assert!(rig.extremes.0 as u32 <= replicas + bounds.surge + moves, "{:?}", rig.extremes);
        prop_assert!(rig.extremes.1 as u32 + bounds.unavailable >= replicas, "{:?}", rig.extremes);
    }
}

#[test]
fn a_container_that_becomes_ready_is_not_removed_by_an_earlier_plan() {
    let mut rig = Rig::shaped(SCHEMA, 1, "", |web| Arc::make_mut(&mut web.spec.container).image = "slow".into());
    rig.update("next");
    let overtaken = rig.plan();

    let old = rig.world.live().remove(0);
    let node = old.node.as_ref().expect("it is assigned");
    let ready = observe(old.id.as_str(), node.as_str(), ContainerState::Running, rig.world.now);
    apply(&mut rig.world.state, [ready]);
    apply(&mut rig.world.state, overtaken);
    assert_eq!(rig.serving([1]), [1]);
}
