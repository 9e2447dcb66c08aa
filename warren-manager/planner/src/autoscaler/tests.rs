mod waking;

use std::sync::Arc;

use warren_manager_state::{
    Change, ContainerState, Readiness, SCHEMA, Status,
    fixtures::{apply, container, founded, node, observe, put, service},
};
use warren_proto::v1::ScalingPhase::*;

use warren_spec::CLIENT_WAIT;

use super::{usage::WARM_UP, *};
use crate::{Health, dependencies::holding_up, reconciler};

/// A leader with one node, on which containers are ready as soon as they are wanted.
struct Leader {
    state: State,
    autoscaler: Autoscaler,
    seconds: u64,
    loads: BTreeMap<NodeId, NodeLoad>,
    calls: BTreeMap<ServiceId, Call>,
    obstacle: Option<&'static str>,
    is_confirming: bool,
    is_starting: bool,
    /// Without it, the test creates and ends the containers.
    has_own_node: bool,
    /// The second of the last request.
    used_at: u64,
    /// The times and numbers of the changes of `web`.
    changes: Vec<(u64, u32)>,
}

fn following(max: u32) -> v1::Autoscale {
    let requests_per_second = Some(100);
    v1::Autoscale { min_replicas: Some(1), max_replicas: Some(max), requests_per_second, ..Default::default() }
}

fn sleeping() -> v1::Autoscale {
    let idle_after = Some(Duration::from_secs(30).into());
    v1::Autoscale { min_replicas: Some(0), max_replicas: Some(1), idle_after, ..Default::default() }
}

fn client() -> Call {
    Call { why: "a client".to_owned(), waited: Duration::ZERO }
}

fn named(name: &str, autoscale: v1::Autoscale) -> Service {
    let mut service = service(name, name, 1);
    service.spec.autoscale = Some(autoscale);
    service
}

fn start(service: &Service, slot: u32, now: u64) -> [Change; 3] {
    let id = format!("{}-{slot}", service.spec.name);
    [
        Change::CreateContainer(Box::new(container(&id, service, slot, now))),
        Change::Assign { id: id.as_str().into(), node: "n".into(), at: Timestamp(now) },
        observe(&id, "n", ContainerState::Running, now),
    ]
}

impl Leader {
    fn with(services: impl IntoIterator<Item = Service>) -> Self {
        let mut state = founded();
        apply(&mut state, [Change::RaiseSchema(SCHEMA), Change::PutNode(Box::new(node("n", 1, 1)))]);
        apply(&mut state, services.into_iter().map(put));
        Self {
            state,
            autoscaler: Autoscaler::default(),
            seconds: 0,
            loads: BTreeMap::new(),
            calls: BTreeMap::new(),
            obstacle: None,
            is_confirming: true,
            is_starting: true,
            has_own_node: true,
            used_at: 0,
            changes: Vec::new(),
        }
    }

    fn of(autoscale: v1::Autoscale) -> Self {
        Self::with([named("web", autoscale)])
    }

    /// Runs with this total of requests per second, each of which takes 10 ms of CPU; `None` is a silent node.
    fn run(&mut self, seconds: u64, rate: impl Fn(u64) -> Option<f64>) {
        for _ in 0..seconds {
            self.seconds += 1;
            if self.has_own_node {
                self.reconcile();
            }
            if let Some(rate) = rate(self.seconds) {
                self.report(rate);
            }
            let observed = Observed {
                now: Timestamp(self.seconds * 1000),
                uptime: Duration::from_secs(self.seconds),
                loads: &self.loads,
                calls: &self.calls,
                obstacle: self.obstacle,
                confirmed: if self.is_confirming { self.state.revision() } else { 0 },
            };
            let before = self.desired();
            let steps = self.autoscaler.plan(&self.state, &observed).steps;
            assert!(apply(&mut self.state, steps.into_iter().map(Change::Scale)).iter().all(Result::is_ok));
            self.changes.extend(Some((self.seconds, self.desired())).filter(|(_, after)| *after != before));
            self.calls.clear();
        }
    }

    fn idle(&mut self, seconds: u64) {
        self.run(seconds, |_| Some(0.0));
    }

    fn reconcile(&mut self) {
        let (mut changes, now) = (Vec::new(), self.seconds * 1000);
        for (service, scaling) in self.state.autoscaled() {
            let own = Vec::from_iter(self.state.containers_of(&service.id));
            let surplus = own.iter().filter(|it| it.slot > scaling.desired());
            changes.extend(surplus.map(|it| Change::DeleteContainer { id: it.id.clone() }));
            for slot in (own.len() as u32 + 1..=scaling.desired()).filter(|_| self.is_starting) {
                changes.extend(start(service, slot, now));
            }
        }
        apply(&mut self.state, changes);
    }

    fn report(&mut self, rate: f64) {
        if rate > 0.0 {
            self.used_at = self.seconds;
        }
        let each = rate / self.state.containers().count() as f64;
        let load = v1::ContainerLoad {
            cpu_millis: each * 10.0,
            requests_per_second: Some(each),
            idle_for: Some(Duration::from_secs(self.seconds - self.used_at).into()),
            ..Default::default()
        };
        let containers = self.state.containers().map(|it| (it.id.to_string(), load.clone())).collect();
        self.loads.insert("n".into(), NodeLoad { at: Duration::from_secs(self.seconds), containers });
    }

    fn update(&mut self, name: &str) {
        let mut next = Service::clone(self.state.service(&name.into()).unwrap());
        next.generation += 1;
        Arc::make_mut(&mut next.spec.container).image = "next".to_owned();
        apply(&mut self.state, [put(next)]);
    }

    fn desired(&self) -> u32 {
        self.state.scaling(&"web".into()).unwrap().desired()
    }

    fn phase(&self, service: &str) -> ScalingPhase {
        self.state.phase_of(&service.into())
    }

    fn until(&mut self, phase: ScalingPhase) {
        while self.phase("web") != phase {
            assert!(self.seconds < 1000, "it stays {:?}", self.phase("web"));
            self.idle(1);
        }
    }
}

#[test]
fn a_tenfold_load_is_followed_up_in_15_s_and_down_after_5_min() {
    let mut leader = Leader::of(following(20));
    let noisy = |rate: f64| move |second: u64| Some(rate * (0.7 + (second * 7 % 13) as f64 / 20.0));
    leader.run(60, noisy(85.0));
    leader.run(900, noisy(850.0));
    let rises = std::mem::take(&mut leader.changes);
    assert!(rises.is_sorted_by_key(|(_, replicas)| *replicas), "{rises:?}");
    assert!(matches!(rises.last(), Some((..=75, 8..=9))), "{rises:?}");

    leader.run(900, noisy(85.0));
    let falls = &leader.changes;
    assert!(falls.iter().rev().is_sorted_by_key(|(_, replicas)| *replicas), "{falls:?}");
    assert!(matches!(falls[..], [(1260.., _), .., (..=1280, 1)]), "{falls:?}");
}

#[test]
fn a_load_near_the_target_or_above_the_maximum_changes_nothing() {
    for (rate, max, expected) in [(109.0, 5, 1), (111.0, 5, 2), (5000.0, 5, 5)] {
        let mut leader = Leader::of(following(max));
        leader.run(700, |_| Some(rate));
        assert_eq!(leader.desired(), expected, "{rate}");
    }
}

#[test]
fn bursts_every_few_minutes_keep_their_replicas() {
    let mut leader = Leader::of(following(10));
    leader.run(3000, |second| Some(if second % 240 < 30 { 400.0 } else { 10.0 }));
    assert!(leader.changes.iter().all(|(at, _)| *at < 300) && leader.desired() == 4, "{:?}", leader.changes);
}

#[test]
fn the_higher_demand_decides_and_a_starting_container_has_none() {
    let mut leader = Leader::of(v1::Autoscale { cpu_millis: Some(500), ..following(10) });
    leader.run(WARM_UP.as_secs(), |_| Some(90.0));
    assert_eq!(leader.desired(), 1);
    leader.run(60, |_| Some(90.0));
    let last_change = &leader.state.scaling(&"web".into()).unwrap().last_change;
    assert!(last_change.starts_with("scaled from 1 to 2: 0.") && last_change.ends_with("cores, target 0.5 for each"));
}

#[test]
fn a_worker_that_listens_on_none_of_its_ports_is_scaled() {
    let mut leader = Leader::of(following(4));
    leader.idle(1);
    let mut status = Box::new(Status::new(ContainerState::Running, "", Timestamp(1000)));
    status.readiness =
        Some(Readiness { ipv4: true, ipv6: false, message: "not listening".into(), since: Timestamp(1000) });
    apply(&mut leader.state, [Change::Observe { id: "web-1".into(), node: "n".into(), status }]);
    leader.run(15, |_| Some(150.0));
    assert_eq!(leader.desired(), 2);
}

#[test]
fn without_reports_nothing_is_scaled_down_or_put_to_sleep() {
    let mut leader =
        Leader::of(v1::Autoscale { min_replicas: Some(0), idle_after: sleeping().idle_after, ..following(4) });
    leader.run(30, |_| Some(400.0));
    leader.run(2000, |_| None);
    assert_eq!((leader.phase("web"), leader.desired()), (Awake, 4));
    // One low figure says nothing about the time before it.
    leader.run(200, |_| Some(1.0));
    assert_eq!(leader.desired(), 4);
}

#[test]
fn a_service_sleeps_only_after_all_nodes_hold_its_clients() {
    let mut leader = Leader::of(sleeping());
    leader.is_confirming = false;
    leader.idle(30);
    assert_eq!(leader.phase("web"), Awake);
    leader.idle(PROOF_TIMEOUT.as_secs());
    assert_eq!(leader.phase("web"), FallingAsleep);
    leader.idle(2);
    assert_eq!(leader.phase("web"), Awake, "it gives up");
    leader.until(FallingAsleep);
    leader.is_confirming = true;
    leader.idle(1);
    assert_eq!(leader.phase("web"), FallingAsleep, "that report may be from before the last connection");
    leader.idle(1);
    assert_eq!(leader.phase("web"), Asleep);
}

#[test]
fn a_client_keeps_the_containers_of_a_service_that_falls_asleep() {
    for got_through in [true, false] {
        let mut leader = Leader::of(sleeping());
        leader.until(FallingAsleep);
        leader.calls.extend((!got_through).then(|| ("web".into(), client())));
        leader.run(1, |_| Some(u8::from(got_through).into()));
        leader.idle(29);
        assert_eq!((leader.phase("web"), &leader.changes), (Awake, &vec![]));
    }
}

#[test]
fn a_dependency_wakes_with_its_dependant_and_sleeps_after_it() {
    let mut web = named("web", sleeping());
    web.spec.depends_on = vec![v1::Dependency { name: "db".to_owned(), ..Default::default() }];
    let mut leader = Leader::with([named("db", sleeping()), web.clone()]);
    leader.until(Asleep);
    assert_eq!(leader.phase("db"), Awake);
    leader.idle(40);
    assert_eq!(leader.phase("db"), Asleep);

    leader.is_starting = false;
    leader.calls.insert("web".into(), client());
    leader.idle(2);
    assert_eq!([leader.phase("web"), leader.phase("db")], [Waking; 2]);
    let unmet = holding_up(&leader.state, &web).unwrap();
    assert_eq!(unmet.to_string(), "waits for service db to be ready");

    apply(&mut leader.state, start(&named("db", sleeping()), 1, leader.seconds * 1000));
    leader.update("db");
    assert!(holding_up(&leader.state, &web).is_none(), "the old version of db serves");
}

#[test]
fn an_update_waits_until_the_old_version_is_awake_or_has_crashed() {
    let mut leader = Leader::of(sleeping());
    leader.until(Asleep);
    leader.idle(1);
    leader.update("web");
    let reconcile = |state: &mut State| {
        let plan = reconciler::plan(state, |_| Health::Ready, Timestamp(100_000));
        let changes = plan.into_changes(state, |_| "old".into(), Timestamp(100_000));
        apply(state, changes);
        state.active_deployment(&"web".into()).unwrap().obstacle.clone()
    };
    assert_eq!(reconcile(&mut leader.state).as_deref(), Some("waits until the old version is awake"));

    let assign = Change::Assign { id: "old".into(), node: "n".into(), at: Timestamp(100_000) };
    apply(&mut leader.state, [assign, observe("old", "n", ContainerState::Failed, 100_000)]);
    assert_eq!(reconcile(&mut leader.state), None);
}

#[test]
fn a_dependant_that_has_completed_keeps_nothing_awake() {
    let mut seed = service("seed", "seed", 1);
    seed.spec.depends_on = vec![v1::Dependency { name: "web".to_owned(), ..Default::default() }];
    seed.spec.restart.set_condition(v1::RestartCondition::Never);
    let mut leader = Leader::with([named("web", sleeping()), seed.clone()]);
    let assign = Change::Assign { id: "s".into(), node: "n".into(), at: Timestamp(1) };
    apply(&mut leader.state, [Change::CreateContainer(Box::new(container("s", &seed, 1, 1))), assign]);
    leader.idle(100);
    assert_eq!(leader.phase("web"), Awake);

    apply(&mut leader.state, [observe("s", "n", ContainerState::Complete, 100_000)]);
    leader.until(Asleep);
}

#[test]
fn a_service_that_cannot_wake_stops_holding_clients_and_does_not_sleep() {
    let mut leader = Leader::of(sleeping());
    leader.until(Asleep);
    leader.idle(1);
    leader.is_starting = false;
    leader.obstacle = Some("a node cannot wake it");
    leader.idle(CLIENT_WAIT.as_secs());
    assert_eq!(leader.phase("web"), Waking);
    leader.obstacle = None;
    leader.idle(500);
    assert_eq!(leader.phase("web"), Awake);
}

#[test]
fn a_replica_that_is_too_busy_for_its_health_check_is_load() {
    for (has_been_ready, expected) in [(true, 4), (false, 1)] {
        let mut leader = Leader::of(v1::Autoscale { cpu_millis: Some(200), requests_per_second: None, ..following(4) });
        leader.reconcile();
        leader.idle(has_been_ready.into());
        let mut status = Box::new(Status::new(ContainerState::Running, "", Timestamp(1000)));
        status.health = v1::Health::Unhealthy;
        apply(&mut leader.state, [Change::Observe { id: "web-1".into(), node: "n".into(), status }]);
        leader.is_starting = false;
        leader.run(20, |_| Some(100.0));
        assert_eq!(leader.desired(), expected);
    }
}

#[test]
fn a_cpu_target_that_no_replica_can_exceed_is_warned_of() {
    let mut state = founded();
    apply(&mut state, [Change::PutNode(Box::new(node("n", 2000, 1)))]);
    for (target, limit, expected) in [
        (950, 1000, Some("its limit is 1;")),
        (900, 1000, None),
        (2000, 0, Some("the largest node has 2;")),
        (1900, 8000, Some("the largest node has 2;")),
        (500, 0, None),
    ] {
        let mut web = named("web", v1::Autoscale { cpu_millis: Some(target), ..following(4) });
        web.spec.resources.limits.cpu_millis = limit;
        let warning = unreachable_target(&state, &web);
        assert_eq!(warning.is_some(), expected.is_some(), "{target} {limit}");
        assert!(warning.zip(expected).is_none_or(|(warning, part)| warning.contains(part)));
    }
}
