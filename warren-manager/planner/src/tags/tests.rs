use warren_manager_state::{
    Change, ContainerState, Rollback, SCHEMA, Status,
    clock::Timestamp,
    fixtures::{apply, container, founded, node, observe, put, service},
};
use warren_proto::v1;

use super::*;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Services that run the digest `old` of an image each, and check it every 60 s.
fn following(images: &[&str], min_age: u64) -> State {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
    for (index, image) in images.iter().enumerate() {
        let mut web = service(&format!("s{index}"), &format!("web{index}"), 1);
        let container = Arc::make_mut(&mut web.spec.container);
        container.image = (*image).to_owned();
        container.image_digest = "old".to_owned();
        let [every, min_age] = [60, min_age].map(|time| Some(seconds(time).into()));
        web.spec.follow_image = Some(v1::FollowImage { every, min_age });
        apply(&mut state, [put(web)]);
        finish_deployment(&mut state, index);
    }
    state
}

fn finish_deployment(state: &mut State, index: usize) {
    let Some(active) = state.active_deployment(&format!("s{index}").as_str().into()) else { return };
    let mut ended = warren_manager_state::Deployment::clone(active);
    ended.end(v1::DeploymentPhase::Succeeded, Timestamp(2));
    let change = active.move_to(ended, Timestamp(2));
    assert!(apply(state, [change])[0].is_ok());
}

/// Answers the checks that are due. Returns how many there were, and how many updates they have caused.
fn round(watch: &mut TagWatch, state: &State, at: u64, answer: &TagCheck) -> (usize, usize) {
    let due = watch.due(state, seconds(at));
    due.iter().for_each(|tag| watch.record(tag.clone(), answer.clone(), seconds(at)));
    (due.len(), due.iter().map(|tag| watch.updates(state, tag).len()).sum())
}

fn found(digest: &str) -> TagCheck {
    TagCheck::Found(digest.to_owned())
}

#[test]
fn services_share_a_check_and_a_registry_gets_one_at_a_time() {
    let state = following(&["a.example/web", "a.example/web:latest", "a.example/api", "b.example/web"], 0);
    let mut watch = TagWatch::default();
    let checks = [0, 1, 2, 59, 60, 61].map(|at| round(&mut watch, &state, at, &found("old")));
    assert_eq!(checks, [(2, 0), (1, 0), (0, 0), (0, 0), (2, 0), (1, 0)]);
}

#[test]
fn a_digest_must_have_been_seen_for_its_minimum_age() {
    let (state, mut watch) = (following(&["web"], 120), TagWatch::default());
    let answers = [(0, "a"), (60, "a"), (120, "b"), (180, "b"), (240, "b")];
    assert_eq!(answers.map(|(at, digest)| round(&mut watch, &state, at, &found(digest)).1), [0, 0, 0, 0, 1]);
    assert_eq!(round(&mut watch, &state, 300, &TagCheck::Failed("down".to_owned())), (1, 0));
}

#[test]
fn a_refusal_pauses_all_tags_of_its_registry_and_becomes_a_problem() {
    let (state, mut watch) = (following(&["a.example/web", "a.example/api"], 0), TagWatch::default());
    let checked_at = |watch: &mut TagWatch, times: std::ops::Range<u64>, answer: TagCheck| {
        Vec::from_iter(times.filter(|at| round(watch, &state, *at, &answer).0 > 0))
    };
    assert_eq!(checked_at(&mut watch, 0..1000, TagCheck::Limited(Duration::ZERO)), [0, 60, 180, 420, 900]);
    let obstacles = Vec::from_iter(state.services().filter_map(|service| watch.obstacle(&state, service)));
    assert_eq!(obstacles, ["a.example/api:latest cannot be checked: a.example is busy, or its rate limit is reached"]);
    assert_eq!(checked_at(&mut watch, 1000..3000, TagCheck::Limited(seconds(500))), [1860, 2360, 2860]);
}

#[test]
fn a_rolled_back_digest_is_remembered_for_longer_than_its_revision() {
    let (mut state, mut watch) = (following(&["web"], 0), TagWatch::default());
    let update = |state: &mut State, edit: &dyn Fn(&mut v1::ContainerSpec)| {
        let mut web = Service::clone(state.services().next().expect("a service"));
        edit(Arc::make_mut(&mut web.spec.container));
        web.generation += 1;
        apply(state, [put(web)]);
    };
    let web = Arc::clone(state.services().next().expect("a service"));
    let create = Change::CreateContainer(Box::new(container("c", &web, 1, 1)));
    let assign = Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(1) };
    apply(
        &mut state,
        [Change::PutNode(Box::new(node("n", 1, 1))), create, assign, observe("c", "n", ContainerState::Running, 2)],
    );
    update(&mut state, &|container| container.image_digest = "bad".to_owned());
    assert_eq!(round(&mut watch, &state, 0, &found("next")).1, 0, "a deployment gets its verdict first");
    let rollback = Rollback { service: "s0".into(), generation: 2, to: 1, verdict: None, at: Timestamp(3) };
    assert!(apply(&mut state, [Change::RollBack(rollback)])[0].is_ok());
    for number in 0..20 {
        update(&mut state, &|container| container.args = vec![number.to_string()]);
        finish_deployment(&mut state, 0);
    }
    assert_eq!(round(&mut watch, &state, 60, &found("bad")).1, 0);
    assert_eq!(round(&mut watch, &state, 120, &found("next")).1, 1);
}

#[test]
fn a_new_digest_waits_for_a_container_that_is_starting() {
    let (mut state, mut watch) = (following(&["web"], 0), TagWatch::default());
    let web = state.service(&"s0".into()).expect("it exists").clone();
    let create = Change::CreateContainer(Box::new(container("c", &web, 1, 1)));
    let assign = Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(1) };
    apply(&mut state, [Change::PutNode(Box::new(node("n", 1, 1))), create, assign]);
    for (at, is_starting, updates) in [(0, true, 0), (60, false, 1)] {
        let startup = Some(v1::Startup { is_starting, ..Default::default() });
        let status = Box::new(Status { startup, ..Status::new(ContainerState::Running, "", Timestamp(2)) });
        apply(&mut state, [Change::Observe { id: "c".into(), node: "n".into(), status }]);
        assert_eq!(round(&mut watch, &state, at, &found("new")), (1, updates));
    }
}
