use std::sync::Arc;

use warren_proto::v1::{self, ScalingPhase::*};

use super::*;
use crate::{
    Change, SCHEMA,
    fixtures::{apply, founded, put, service},
};

fn autoscaled(min: u32, max: u32) -> Service {
    let mut web = service("w", "web", 1);
    web.spec.autoscale = Some(v1::Autoscale { min_replicas: Some(min), max_replicas: Some(max), ..Default::default() });
    web
}

fn cluster_with(web: &Service) -> State {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA), put(web.clone())]);
    state
}

fn step(state: &State, phase: ScalingPhase, replicas: u32) -> Change {
    let version = state.scaling(&"w".into()).unwrap().version;
    Change::Scale(ScalingStep {
        service: "w".into(),
        version,
        phase,
        replicas,
        refusal: None,
        why: "load".into(),
        at: Timestamp(9),
    })
}

fn take_step(state: &mut State, phase: ScalingPhase, replicas: u32) {
    let change = step(state, phase, replicas);
    assert!(apply(state, [change])[0].is_ok());
}

fn scaling(state: &State) -> (ScalingPhase, u32) {
    state.scaling(&"w".into()).map(|scaling| (scaling.phase, scaling.replicas)).unwrap()
}

#[test]
fn a_new_spec_keeps_the_number_within_its_bounds() {
    let mut web = service("w", "web", 5);
    let mut state = cluster_with(&web);
    for (replicas, bounds, expected) in
        [(1, (1, 8), 5), (1, (2, 9), 5), (7, (2, 9), 7), (1, (2, 9), 7), (1, (1, 3), 3), (0, (1, 3), 0), (2, (1, 3), 2)]
    {
        web = autoscaled(bounds.0, bounds.1);
        web.spec.mode = Mode::Replicated(replicas);
        apply(&mut state, [put(web.clone())]);
        assert_eq!(state.mode_of(&web), Mode::Replicated(expected), "{replicas} {bounds:?}");
    }
    web.spec.autoscale = None;
    apply(&mut state, [put(web.clone())]);
    assert_eq!((state.mode_of(&web), state.autoscaled().count()), (Mode::Replicated(2), 0));
}

#[test]
fn a_step_is_an_event_and_leaves_the_version_of_the_service() {
    let mut state = cluster_with(&autoscaled(1, 8));
    let (version, stale) = (state.service(&"w".into()).unwrap().version, step(&state, Awake, 2));
    take_step(&mut state, Awake, 4);
    let event = state.events().last().unwrap();
    assert_eq!((&*event.kind, &*event.message), ("service.scaled", "scaled from 1 to 4: load"));
    assert_eq!(state.service(&"w".into()).unwrap().version, version);
    assert!(apply(&mut state, [stale])[0].is_err());
}

#[test]
fn only_new_containers_wake_a_service_and_are_deployed() {
    let mut web = autoscaled(0, 1);
    let mut state = cluster_with(&web);
    take_step(&mut state, Asleep, 1);
    web.spec.labels.insert("team".into(), "a".into());
    apply(&mut state, [put(web.clone())]);
    assert_eq!(scaling(&state), (Asleep, 1));

    web.generation = state.service(&web.id).unwrap().generation + 1;
    Arc::make_mut(&mut web.spec.container).image = "next".into();
    apply(&mut state, [put(web.clone())]);
    assert_eq!(scaling(&state), (Waking, 1));
    let deployment = state.active_deployment(&web.id).unwrap();
    assert!(deployment.is_trial && deployment.keeps_old(), "the old revision wakes first");
}

#[test]
fn a_service_that_is_stopped_in_its_sleep_starts_like_any_other() {
    let mut web = autoscaled(0, 1);
    let mut state = cluster_with(&web);
    take_step(&mut state, Asleep, 1);
    for stopped in [true, false] {
        web.spec.stopped = stopped;
        apply(&mut state, [put(web.clone())]);
        assert_eq!((scaling(&state).0, state.is_idle(&web)), (Awake, stopped));
    }
    assert!(state.events().all(|event| event.kind != "service.woke"));
}

#[test]
fn a_writer_of_a_host_path_has_one_replica_unless_it_can_share() {
    let mut web = autoscaled(2, 8);
    let mount = v1::Mount { r#type: v1::MountType::Bind.into(), source: "/srv".into(), ..Default::default() };
    Arc::make_mut(&mut web.spec.container).mounts.push(mount);
    assert_eq!(founded().replica_bounds(&web), Some(1..=1));
    web.spec.update_config.get_or_insert_default().set_order(v1::UpdateOrder::StartFirst);
    assert_eq!(founded().replica_bounds(&web), Some(2..=8));
}
