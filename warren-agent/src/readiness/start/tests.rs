use v1::{
    Health::{Healthy, Starting, Unspecified},
    ReadinessCondition::Settled,
};

use super::*;
use crate::readiness::tests::found;

const SOON: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(600);

fn spec(condition: ReadinessCondition) -> v1::ContainerSpec {
    v1::ContainerSpec { readiness: condition.into(), ..Default::default() }
}

fn start(spec: &v1::ContainerSpec, declared: &[u32]) -> Start {
    Start::new(spec, &Criteria::new(spec, declared), v1::Startup { is_starting: true, ..Default::default() })
}

impl Start {
    fn look(
        &mut self,
        expected: &Expectation,
        found: &BTreeSet<Listener>,
        health: v1::Health,
        up: Duration,
    ) -> Option<Duration> {
        self.note_ports(expected, found, up);
        self.advance(expected, found, health, up)
    }
}

fn after(past: Past) -> Expectation {
    Expectation { timeout: TIMEOUT, past }
}

fn after_one_on(ports: &[u32]) -> Expectation {
    after(Past::Ready { ports: ports.to_vec() })
}

#[test]
fn a_container_is_starting_until_it_listens_as_the_last_one_did() {
    for (case, declared, last, listeners, is_starting) in [
        ("it migrates", &[80][..], &[80][..], &[][..], true),
        ("it listens", &[80], &[80], &["0.0.0.0:80"], false),
        ("sshd comes first", &[22, 80], &[22, 80], &["0.0.0.0:22"], true),
        ("a port that is never used", &[80, 443], &[80], &["0.0.0.0:80"], false),
        ("a temporary server", &[80], &[80], &["127.0.0.1:80"], true),
        ("metrics come first", &[80], &[80], &["0.0.0.0:9100"], true),
        ("no declared port", &[], &[80], &[], true),
        ("no declared port, and it has moved", &[], &[80], &["0.0.0.0:81"], false),
        ("another declared port", &[81], &[80], &[], true),
        ("a worker with the server's image", &[80], &[], &[], false),
    ] {
        let left = start(&spec(Settled), declared).look(&after_one_on(last), &found(listeners), Unspecified, SOON);
        assert_eq!(left, is_starting.then_some(TIMEOUT - SOON), "{case}");
    }
}

#[test]
fn a_first_container_is_awaited_only_if_it_is_meant_to_be_a_server() {
    for (condition, past, listeners, is_starting) in [
        (Settled, Past::Unknown, &[][..], false),
        (Settled, Past::AwaitsVisitors, &[], true),
        (Settled, Past::AwaitsVisitors, &["127.0.0.1:80"], false),
        (ReadinessCondition::Unspecified, Past::Unknown, &[], true),
    ] {
        let case = format!("{condition:?} {past:?} {listeners:?}");
        let left = start(&spec(condition), &[80]).look(&after(past), &found(listeners), Unspecified, SOON);
        assert_eq!(left.is_some(), is_starting, "{case}");
    }
}

#[test]
fn a_container_that_listens_is_starting_until_it_is_healthy_only_if_it_has_data() {
    let is_starting = |read_only, expected: Expectation, health| {
        let mount = v1::Mount { r#type: v1::MountType::Volume.into(), read_only, ..Default::default() };
        let spec = v1::ContainerSpec { mounts: vec![mount], ..spec(Settled) };
        start(&spec, &[80]).look(&expected, &found(&["0.0.0.0:80"]), health, SOON).is_some()
    };
    assert!(is_starting(false, after_one_on(&[80]), Starting));
    assert!(!is_starting(false, after_one_on(&[80]), Healthy));
    assert!(!is_starting(true, after_one_on(&[80]), Starting), "it can only read");
    assert!(!is_starting(false, after(Past::AwaitsVisitors), Starting), "its check has never passed");
}

#[test]
fn a_start_ends_with_its_timeout_unless_that_is_extended_in_time() {
    let longer = Expectation { timeout: 2 * TIMEOUT, ..after_one_on(&[80]) };
    let mut extended = start(&spec(Settled), &[80]);
    assert_eq!(extended.look(&longer, &found(&[]), Unspecified, TIMEOUT), Some(TIMEOUT));

    let mut overdue = start(&spec(Settled), &[80]);
    assert_eq!(overdue.look(&after_one_on(&[80]), &found(&[]), Unspecified, TIMEOUT), None);
    assert_eq!(overdue.look(&longer, &found(&[]), Unspecified, TIMEOUT), None);
}

#[test]
fn an_overdue_container_settles_unless_it_has_lost_all_declared_ports() {
    let settles = |spec: &v1::ContainerSpec, declared: &[u32], listeners: &[&str], up| {
        let (mut start, expected) = (start(spec, declared), after_one_on(&[22, 80]));
        start.look(&expected, &found(listeners), Unspecified, up);
        start.admit(&expected)
    };
    assert!(!settles(&spec(Settled), &[22, 80], &["0.0.0.0:80"], SOON));
    assert!(settles(&spec(Settled), &[22, 80], &["0.0.0.0:80"], TIMEOUT), "SSH may have been turned off");
    assert!(settles(&spec(Settled), &[], &[], TIMEOUT), "it has promised nothing");
    assert!(!settles(&spec(Settled), &[22, 80], &["0.0.0.0:81"], TIMEOUT));

    let impatient = v1::ContainerSpec { ready_timeout: Some(SOON.into()), ..spec(Settled) };
    assert!(settles(&impatient, &[22, 80], &[], SOON));
}

#[test]
fn ports_that_come_and_go_do_not_change_the_status() {
    let mut start = start(&spec(Settled), &[80]);
    for listeners in [&["0.0.0.0:9100"][..], &["0.0.0.0:80"], &["0.0.0.0:40001"], &[]] {
        start.look(&after_one_on(&[80]), &found(listeners), Unspecified, SOON);
    }
    assert_eq!(start.status().listened_ports, [80, 9100]);
}

#[test]
fn a_port_that_is_open_for_a_moment_does_not_make_a_worker_a_server() {
    let (mut start, expected) = (start(&spec(Settled), &[]), after(Past::Unknown));
    let open = found(&["0.0.0.0:40001"]);
    assert_eq!(start.note_ports(&expected, &open, Duration::ZERO), Some(PROOF_TIME));
    assert_eq!(start.note_ports(&expected, &found(&[]), PROOF_TIME), None);
    assert_eq!(start.note_ports(&expected, &open, SOON), Some(PROOF_TIME), "it begins anew");
    assert!(start.status().listened_ports.is_empty());

    start.note_ports(&expected, &open, SOON + PROOF_TIME);
    assert_eq!(start.status().listened_ports, [40001]);
}

#[test]
fn a_port_that_a_worker_opens_long_after_its_start_does_not_make_it_a_server() {
    let mut start = start(&spec(Settled), &[]);
    start.look(&after_one_on(&[]), &found(&[]), Unspecified, SOON);
    start.look(&after_one_on(&[]), &found(&["0.0.0.0:5678"]), Unspecified, LEARNING_TIME);
    assert!(start.status().listened_ports.is_empty());
}

#[test]
fn readiness_waits_for_the_start_unless_the_service_says_when_it_is_ready() {
    let checked = v1::ContainerSpec { health_check: Some(v1::HealthCheck::default()), ..spec(Settled) };
    for (spec, is_ready) in [
        (spec(Settled), false),
        (spec(ReadinessCondition::Unspecified), false),
        (spec(ReadinessCondition::Running), true),
        (checked, true),
    ] {
        let (mut start, expected) = (start(&spec, &[]), after_one_on(&[80]));
        start.look(&expected, &found(&[]), Healthy, SOON);
        assert_eq!(start.admit(&expected), is_ready, "{spec:?}");
        assert_eq!(start.status().is_starting, !is_ready, "{spec:?}");
    }
}
