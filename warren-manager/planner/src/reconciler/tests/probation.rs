//! Deployments that succeed without evidence.

use warren_manager_state::Status;
use warren_proto::v1::{
    DeploymentPhase::Succeeded,
    VerdictOutcome::{Inconclusive, NoWorse, Worse},
};

use super::{rig::Rig, *};

const ROLLBACK: &str = r#""onFailure": "FAILURE_ACTION_ROLLBACK", "probation": "60s""#;

fn updated(mut rig: Rig) -> Rig {
    rig.update("next");
    rig.reach(Succeeded);
    rig
}

#[test]
fn a_release_that_proves_worse_after_its_success_is_rolled_back_also_by_another_leader() {
    let mut rig = updated(Rig::new(2, ROLLBACK));
    rig.run(30);
    rig.change_leader();
    rig.verdict = Worse;
    rig.run(10);
    assert_eq!(rig.message_of(2), "rolled back: requests failed");
    assert_eq!(rig.serving([2, 3]), [0, 2]);
    assert_eq!(rig.events()[1..], ["succeeded", "failed", "rolled_back", "started", "succeeded"]);
    assert!(!rig.deployment().is_on_probation(), "the rollback is not judged");
}

#[test]
fn evidence_time_and_anything_else_that_could_explain_failures_end_it() {
    type Event = fn(&mut Rig);
    let ends: [(&str, Event); 7] = [
        ("evidence", |rig| rig.verdict = NoWorse),
        ("time", |rig| rig.run(60)),
        ("another culprit", |rig| rig.doubts.has_other_culprit = true),
        ("a stop", |rig| rig.edit(|web| web.spec.stopped = true)),
        ("its setting", |rig| rig.edit(|web| web.spec.update_config = None)),
        ("a clock that was set back", |rig| {
            rig.world.now = 1;
            rig.change_leader();
            rig.run(61);
        }),
        ("a dependency", |rig| {
            let mut db = service("d", "db", 1);
            Arc::make_mut(&mut db.spec.container).image = "slow".to_owned();
            apply(&mut rig.world.state, [put(db)]);
            rig.edit(|web| web.spec.depends_on = vec![v1::Dependency { name: "db".to_owned(), ..Default::default() }]);
        }),
    ];
    for (what, end) in ends {
        let mut rig = updated(Rig::new(1, ROLLBACK));
        assert!(rig.deployment().is_on_probation());
        end(&mut rig);
        rig.run(1);
        rig.verdict = Worse;
        rig.run(5);
        let last = rig.deployment();
        assert_eq!((last.to, last.phase, last.is_on_probation()), (2, Succeeded, false), "{what}");
    }
}

#[test]
fn a_crash_that_leaves_no_container_is_evidence_but_a_kill_is_not() {
    for (exit_code, is_undone) in [(Some(1), true), (Some(137), false), (None, false)] {
        let never = |web: &mut Service| web.spec.restart.set_condition(v1::RestartCondition::Never);
        let mut rig = updated(Rig::shaped(SCHEMA, 1, ROLLBACK, never));
        let only = rig.world.live().remove(0);
        let status = Status { exit_code, ..Status::new(ContainerState::Failed, "", Timestamp(rig.world.now)) };
        let (id, node) = (only.id.clone(), only.node.clone().expect("it runs"));
        apply(&mut rig.world.state, [Change::Observe { id, node, status: Box::new(status) }]);
        rig.run(5);
        assert_eq!(rig.message_of(2).starts_with("rolled back: a new container failed"), is_undone, "{exit_code:?}");
    }
}

#[test]
fn a_later_deployment_ends_it() {
    let mut rig = updated(Rig::new(1, ROLLBACK));
    rig.update("later");
    assert!(rig.world.state.probation(&"s".into()).is_none());
    rig.verdict = Worse;
    rig.run(10);
    assert_eq!((rig.message_of(2).as_str(), rig.deployment().restores), ("succeeded", Some(2)));
}

#[test]
fn there_is_none_with_evidence_or_without_a_rollback() {
    let off = r#""onFailure": "FAILURE_ACTION_ROLLBACK", "probation": "0s""#;
    for (schema, config, verdict) in
        [(SCHEMA, ROLLBACK, NoWorse), (SCHEMA, "", Inconclusive), (SCHEMA, off, Inconclusive)]
    {
        let rig = updated(Rig { verdict, ..Rig::shaped(schema, 1, config, |_| {}) });
        assert!(!rig.deployment().is_on_probation(), "{config} {verdict:?}");
    }
}
