//! Canary and blue-green deployments.

use warren_proto::v1::{
    DeploymentAction::{Abort, Pause, Promote, PromoteFully, Resume},
    DeploymentPhase::{AwaitingPromotion, Rolling, Starting, Succeeded, Switched, Watching},
    VerdictOutcome,
};

use super::{rig::Rig, *};

const CANARY: &str = r#""strategy": "DEPLOYMENT_STRATEGY_CANARY", "canaryStabilityWindow": "10s""#;
const BLUE_GREEN: &str = r#""strategy": "DEPLOYMENT_STRATEGY_BLUE_GREEN", "blueGreenGracePeriod": "10s""#;

fn awaiting_promotion(replicas: u32, strategy: &str) -> Rig {
    let mut rig =
        Rig::new(replicas, &format!(r#"{strategy}, "promotion": "PROMOTION_MANUAL", "progressDeadline": "20s""#));
    rig.update("next");
    rig.reach(AwaitingPromotion);
    rig
}

#[test]
fn each_phase_has_its_weight_and_its_containers() {
    let canary = [
        (Starting, 0, Some(0), [6, 0]),
        (Watching, 0, Some(10), [6, 1]),
        (Starting, 10, Some(10), [6, 3]),
        (Watching, 0, Some(50), [6, 3]),
        (Rolling, 10, None, [3, 3]),
        (Succeeded, 2, None, [0, 6]),
    ];
    let blue_green = [
        (Starting, 0, Some(0), [6, 0]),
        (Watching, 0, Some(0), [6, 6]),
        (Switched, 5, Some(100), [6, 6]),
        (Rolling, 10, Some(100), [0, 6]),
        (Succeeded, 0, None, [0, 6]),
    ];
    for (config, phases) in [(CANARY, &canary[..]), (BLUE_GREEN, &blue_green)] {
        let mut rig = Rig::new(6, config);
        rig.update("next");
        for expected @ (phase, ..) in phases {
            assert_eq!((*phase, rig.reach(*phase), rig.deployment().weight, rig.serving([1, 2])), *expected);
        }
        assert_eq!(rig.extremes.1, 6);
    }
}

#[test]
fn a_new_leader_watches_anew_once_it_has_heard_from_the_nodes() {
    for mode in [Mode::Replicated(3), Mode::Global] {
        for (config, phase, next, seconds) in [
            ("", Watching, Rolling, 5),
            (CANARY, Watching, Starting, 10),
            (BLUE_GREEN, Watching, Switched, 5),
            (BLUE_GREEN, Switched, Rolling, 10),
            (BLUE_GREEN, Rolling, Succeeded, 0),
        ] {
            let mut rig = Rig::shaped(SCHEMA, 3, config, |web| web.spec.mode = mode);
            rig.update("next");
            rig.reach(phase);
            // The cluster has no leader for longer than the deadline.
            rig.world.now += 3_600_000;
            rig.change_leader();
            let before = rig.serving([1, 2]);
            rig.is_unheard = true;
            rig.tick();
            assert_eq!((rig.deployment().phase, rig.serving([1, 2])), (phase, before));
            rig.is_unheard = false;
            assert_eq!((rig.reach(next), rig.deployment().to), (seconds, 2), "{config} {phase:?}");
        }
    }
}

/// <https://github.com/hashicorp/nomad/issues/6407>, <https://github.com/hashicorp/nomad/issues/7058>
#[test]
fn a_canary_that_dies_long_after_its_start_can_be_promoted_once_it_is_back() {
    let mut rig = awaiting_promotion(4, CANARY);
    rig.world.now += 3_600_000;
    assert_eq!(rig.plan(), []);
    rig.crash_all_of(2);
    rig.tick();
    assert!(rig.steer(Promote).unwrap_err().contains("until its new containers are ready"));
    rig.reach(AwaitingPromotion);
    rig.world.now += 3_600_000;
    rig.steer(PromoteFully).unwrap();
    assert_eq!((rig.reach(Succeeded), rig.serving([2])), (3, [4]));
}

#[test]
fn both_sides_follow_crashes_scaling_and_nodes() {
    for (strategy, new) in [(CANARY, [1, 2, 1]), (BLUE_GREEN, [4, 12, 3])] {
        let mut rig = awaiting_promotion(4, strategy);
        rig.crash_all_of(1);
        for (replicas, new) in [4, 12, 3].into_iter().zip(new) {
            rig.edit(|web| web.spec.mode = Mode::Replicated(replicas));
            rig.run(5);
            assert_eq!(rig.serving([1, 2]), [replicas as usize, new]);
        }
        apply(&mut rig.world.state, [set("a", Availability::Drained)]);
        for _ in 0..30 {
            rig.tick();
            assert!(rig.serving([1]) >= [3] && rig.serving([2]) >= [new[2]], "both move without a gap");
        }
        rig.world.down = vec!["b"];
        rig.run(10);
        assert!(rig.world.live().iter().all(|container| container.node == Some("c".into())));
        assert_eq!((rig.deployment().phase, rig.serving([1, 2])), (AwaitingPromotion, [3, new[2]]));
    }
}

#[test]
fn the_side_that_loses_is_withdrawn_in_the_transaction_that_ends_the_weights() {
    // `None` aborts, and `demo` is the image of revision 1.
    for (strategy, is_promoted, image, serving, from, weight) in [
        (CANARY, false, Some("third"), [4, 0, 0], 1, Some(0)),
        (CANARY, false, Some("demo"), [0, 0, 4], 1, None),
        (CANARY, false, None, [0, 0, 4], 1, None),
        (BLUE_GREEN, false, Some("third"), [4, 0, 0], 1, Some(0)),
        (BLUE_GREEN, true, Some("third"), [0, 4, 0], 2, Some(0)),
        (BLUE_GREEN, true, None, [0, 0, 4], 1, None),
    ] {
        let mut rig = awaiting_promotion(4, strategy);
        if is_promoted {
            rig.steer(Promote).unwrap();
        }
        match image {
            Some(image) => rig.update(image),
            None => rig.steer(Abort).unwrap(),
        }
        let next = rig.deployment();
        assert_eq!((rig.serving([1, 2, 3]), next.from, next.weight), (serving, from, weight), "{strategy} {image:?}");
        rig.reach(if weight.is_some() { AwaitingPromotion } else { Succeeded });
        assert_eq!(rig.extremes, (if strategy == CANARY { 5 } else { 8 }, 4));
    }
}

#[test]
fn a_bad_verdict_in_the_grace_period_returns_to_the_kept_containers() {
    let mut rig = awaiting_promotion(3, BLUE_GREEN);
    rig.steer(Promote).unwrap();
    rig.verdict = VerdictOutcome::Worse;
    rig.reach(Succeeded);
    assert_eq!(
        (rig.message_of(2).as_str(), rig.serving([3]), rig.world.made),
        ("rolled back: requests failed", [3], 6)
    );
}

#[test]
fn a_failed_revision_has_not_taken_over_although_it_has_all_traffic() {
    let mut rig = awaiting_promotion(3, &format!(r#"{BLUE_GREEN}, "onFailure": "FAILURE_ACTION_PAUSE""#));
    rig.steer(Promote).unwrap();
    rig.verdict = VerdictOutcome::Worse;
    rig.tick();
    rig.update("third");
    assert_eq!((rig.serving([1, 2]), rig.deployment().from), ([3, 0], 1));
}

#[test]
fn a_new_leader_watches_a_service_with_clients_before_its_deployment_succeeds() {
    // The responses of the old containers, the seconds until the first sample, and those from then until the end.
    for (unreadable_responses, silence, watch) in [(0, None, 0), (100, Some(12), 5), (100, None, 35)] {
        let mut rig = Rig::new(3, BLUE_GREEN);
        rig.baseline = Some(warren_manager_state::Baseline { unreadable_responses, ..Default::default() });
        rig.update("next");
        rig.reach(Rolling);

        rig.change_leader();
        if let Some(seconds) = silence {
            rig.run(seconds);
            rig.doubts.first_sample_at = Some(Timestamp(rig.world.now));
        }
        assert_eq!(rig.reach(Succeeded), watch, "{unreadable_responses} {silence:?}");
        rig.verdict = VerdictOutcome::NoWorse;
        rig.tick();
        assert_eq!(rig.deployment().baseline.as_ref().map(|it| it.unreadable_responses), Some(unreadable_responses));
    }
}

#[test]
fn a_suspicion_from_after_the_start_of_a_round_is_watched_unless_the_clock_was_set_back() {
    for (ahead, watch) in [(0, 35), (3, 38), (3600, 0)] {
        let mut rig = Rig::new(1, "");
        rig.update("next");
        rig.reach(Rolling);
        rig.doubts.is_suspect = true;
        rig.doubts.suspect_alone_since = Some(Timestamp(rig.world.now + ahead * 1000));
        assert_eq!(rig.reach(Succeeded), watch, "{ahead}");
    }
}

#[test]
fn ample_requests_end_the_last_watch_unless_it_is_asked_for_or_in_doubt() {
    for (config, verdict, is_suspect, watch) in [
        ("", VerdictOutcome::NoWorse, false, 0),
        (r#""monitor": "5s""#, VerdictOutcome::NoWorse, false, 5),
        ("", VerdictOutcome::Inconclusive, false, 5),
        ("", VerdictOutcome::NoWorse, true, 35),
    ] {
        let mut rig = Rig::new(1, config);
        // The deployment keeps this verdict when a later one is inconclusive.
        rig.verdict = VerdictOutcome::NoWorse;
        rig.update("next");
        rig.reach(Rolling);
        rig.doubts.handed_over_at = Some(Timestamp(rig.world.now));
        rig.doubts.is_handover_complete = true;
        rig.doubts.is_suspect = is_suspect;
        rig.verdict = verdict;
        assert_eq!(rig.reach(Succeeded), watch, "{config} {verdict:?} {is_suspect}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn every_deployment_ends_whatever_happens(
        config in prop::sample::select(vec![CANARY, BLUE_GREEN, r#""maxSurge": "2""#, r#""maxSurge": "0""#]),
        happenings in prop::collection::vec((0..11, 0u32..6), 0..16),
    ) {
        let mut rig = Rig::new(3, config);
        rig.update("next");
        for (happening, number) in happenings {
            match happening {
                0..4 => drop(rig.steer([Pause, Resume, Promote, Abort][happening as usize])),
                4 => rig.change_leader(),
                5 => rig.update(&format!("image-{number}")),
                6 => rig.edit(|web| web.spec.mode = Mode::Replicated(number)),
                7 => rig.crash_all_of(rig.deployment().from),
                8 => rig.crash_all_of(rig.deployment().to),
                9 => drop(apply(&mut rig.world.state, [set("a", Availability::Drained)])),
                _ => rig.world.down = if rig.world.down.is_empty() { vec!["b"] } else { Vec::new() },
            }
            (0..number * number).for_each(|_| rig.tick());
        }
        let _ = rig.steer(Resume);
        for _ in 0..20 {
            rig.world.now += 20_000;
            rig.run(1);
        }
        let web = rig.service();
        prop_assert!(!rig.deployment().is_active(), "{:?}", rig.deployment());
        prop_assert_eq!(Mode::Replicated(rig.world.reachable() as u32), web.spec.mode);
        prop_assert_eq!((rig.serving([web.generation]), rig.plan()), ([rig.world.reachable()], Vec::new()));
    }
}
