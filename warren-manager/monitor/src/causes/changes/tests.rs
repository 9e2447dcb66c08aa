use warren_manager_state::{
    Actor, Change, ContainerState, Incident, IncidentChange, Origin, SCHEMA, Status, Transaction, fixtures::*,
};

use super::*;
use crate::inputs::Uniform;

/// The time of the first nightly backup, and of all other changes.
const THEN: Timestamp = Timestamp(3 * 3_600_000);

fn db(replicas: u32) -> Service {
    let mut db = service("db", "db", replicas);
    let mount = v1::Mount { r#type: v1::MountType::Volume.into(), source: "data".to_owned(), ..Default::default() };
    std::sync::Arc::make_mut(&mut db.spec.container).mounts.push(mount);
    db
}

fn release(generation: u64, image: &str) -> Change {
    let mut release = Service { generation, ..db(1) };
    std::sync::Arc::make_mut(&mut release.spec.container).image = image.to_owned();
    put(release)
}

/// Returns what has preceded an onset at `db`, some seconds after these changes. Its node `n` is silent meanwhile.
fn told(seconds: u64, changes: impl IntoIterator<Item = Change>) -> Vec<String> {
    told_despite(seconds, changes, None)
}

/// The same, with a change a minute after the onset.
fn told_despite(seconds: u64, changes: impl IntoIterator<Item = Change>, later: Option<Change>) -> Vec<String> {
    let mut state = founded();
    let create = Change::CreateContainer(Box::new(container("db", &db(1), 1, 1)));
    let assign = Change::Assign { id: "db".into(), node: "n".into(), at: Timestamp(1) };
    let join = Change::PutNode(Box::new(node("n", 1000, 1 << 30)));
    let data = Change::CreateVolume(Box::new(volume("data", &[])));
    apply(&mut state, [Change::RaiseSchema(SCHEMA), enable_backups(), join, data, put(db(1)), create, assign]);
    let origin = Some(Origin { actor: Actor { id: "ada".to_owned(), ..Actor::default() }, at: THEN });
    let transaction = Transaction { origin, changes: Vec::from_iter(changes), ..Transaction::default() };
    state.apply(state.revision() + 1, &transaction).unwrap();

    if let Some(later) = later {
        let origin = Some(Origin { actor: Actor::default(), at: THEN.after(Duration::from_secs(seconds + 60)) });
        state
            .apply(state.revision() + 1, &Transaction { origin, changes: vec![later], ..Transaction::default() })
            .unwrap();
    }

    let silence = Duration::from_secs(seconds);
    let heartbeats = Uniform { health: if seconds > 10 { Health::Down } else { Health::Ready }, silence };
    let now = THEN.after(Duration::from_secs(seconds));
    let changes =
        RecentChanges { state: &state, heartbeats: &heartbeats, now }.before(now, &Stack::DEFAULT, &["db".into()]);
    changes
        .into_iter()
        .flat_map(|change| [change.message, change.undo, change.node])
        .filter(|text| !text.is_empty())
        .collect()
}

#[test]
fn a_drain_a_lost_node_a_crash_and_a_backup_are_changes() {
    let drain = Change::SetNode { id: "n".into(), availability: Some(Availability::Drained), labels: [].into() };
    assert_eq!(told(1, [drain]), ["node n was drained by ada", "warren node uncordon n", "n"]);
    assert_eq!(told(60, []), ["node n went down", "n"]);
    assert!(told(600, []).is_empty());

    let status = Box::new(Status { exit_code: Some(3), ..Status::new(ContainerState::Failed, "", THEN) });
    let crash = Change::Observe { id: "db".into(), node: "n".into(), status };
    assert_eq!(told(1, [crash]), ["a container of db exited with code 3"]);
    assert_eq!(told(1, [nightly_backup(0, &["data"])]), ["a backup of db's volumes began"]);
    let two_nights = [0, 1].map(|day| nightly_backup(day, &["data"]));
    assert!(told(86_401, two_nights).contains(&"a backup of db's volumes began".to_owned()));
}

#[test]
fn what_has_ended_an_incident_is_not_offered_for_undo() {
    assert_eq!(told(1, [put(db(2))]), ["db was scaled to 2 by ada", "warren service scale db 1"]);

    let [started_at, ended_at] = [THEN.shifted(-60_000), THEN].map(|time| Some(time.to_proto()));
    let parts = vec![v1::Incident { services: vec!["db".to_owned()], started_at, ended_at, ..Default::default() }];
    let incident = Change::Incident(IncidentChange::Put(Incident { id: "1".into(), parts }));
    assert!(told(1, [put(db(2)), incident.clone()]).is_empty());

    let still_deploying = told(1, [release(2, "db:2"), incident]);
    assert_eq!(still_deploying, ["db was updated to revision 2 by ada", "warren service rollback db"]);
}

#[test]
fn a_scaling_is_offered_for_undo_after_a_restart_but_not_after_another() {
    let restart = put(Service { generation: 2, ..db(0) });
    assert_eq!(
        told_despite(1, [put(db(0))], Some(restart)),
        ["db was scaled to 0 by ada", "warren service scale db 1"]
    );
    assert_eq!(told_despite(1, [put(db(0))], Some(put(db(10)))), ["db was scaled to 0 by ada"]);
}

#[test]
fn a_deployment_is_offered_for_undo_after_a_restart_or_a_fix_that_has_not_helped() {
    let told = |later| told_despite(1, [release(2, "db:2")], Some(release(3, later)));
    assert_eq!(told("db:2"), ["db was updated to revision 2 by ada", "warren service rollback db"]);
    assert_eq!(told("db:3"), ["db was updated to revision 2 by ada", "warren service rollback db"]);
}

#[test]
fn a_rollback_does_not_undo_a_restart_but_the_release_before_it() {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA), Change::CreateVolume(Box::new(volume("data", &[]))), put(db(1))]);
    apply(&mut state, [Change::CreateContainer(Box::new(container("db", &db(1), 1, 1)))]);
    let is_undone = [2, 3].map(|generation| {
        apply(&mut state, [release(generation, "db:2")]);
        let active = state.deployment(&"db".into()).unwrap();
        let ended =
            Deployment { phase: v1::DeploymentPhase::Succeeded, ended_at: Some(THEN), ..Deployment::clone(active) };
        let end = Change::MoveDeployment { from: active.stage(), to: Box::new(ended.clone()), at: THEN };
        apply(&mut state, [end]);

        let heartbeats = Uniform { health: Health::Ready, silence: Duration::ZERO };
        let changes = RecentChanges { state: &state, heartbeats: &heartbeats, now: THEN };
        changes.is_undone_by_rollback(state.service_named(&Stack::DEFAULT, "db").unwrap(), &ended)
    });
    assert_eq!(is_undone, [true, false]);
}

#[test]
fn no_rollback_is_advised_while_a_release_is_starting() {
    let told_if = |is_starting| {
        let new = container("new", &Service { generation: 2, ..db(1) }, 2, 1);
        let assign = Change::Assign { id: "new".into(), node: "n".into(), at: THEN };
        let startup = Some(v1::Startup { is_starting, ..Default::default() });
        let status = Box::new(Status { startup, ..Status::new(ContainerState::Running, "", THEN) });
        let run = Change::Observe { id: "new".into(), node: "n".into(), status };
        told(1, [release(2, "next"), Change::CreateContainer(Box::new(new)), assign, run])
    };
    assert_eq!(told_if(false), ["db was updated to revision 2 by ada", "warren service rollback db"]);
    let starting = "db was updated to revision 2 by ada; it is starting, and may migrate its data for up to 10m";
    assert_eq!(told_if(true), [starting]);
}
