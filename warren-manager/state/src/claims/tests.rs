use super::*;
use crate::{
    Certification, Change, Expected, SCHEMA,
    clock::Timestamp,
    fixtures::{apply, founded, service},
};

fn ingress(stack: &str, spec: v1::IngressSpec) -> Change {
    let (id, stack) = (format!("{stack}{}", spec.name).as_str().into(), stack.parse().expect("a stack"));
    let (at, certification) = (Timestamp(1), Certification::default());
    let ingress = Ingress {
        id,
        stack,
        version: 0,
        created_at: at,
        updated_at: at,
        spec,
        is_paused_by_operator: false,
        certification,
    };
    Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Any }
}

fn host(stack: &str, name: &str, host: &str) -> Change {
    let rules = vec![v1::IngressRule { host: host.to_owned(), paths: Vec::new() }];
    ingress(stack, v1::IngressSpec { name: name.to_owned(), rules, ..Default::default() })
}

fn forwarded(stack: &str) -> Change {
    let tcp = Some(v1::IngressTcp { port: 5432, ..Default::default() });
    ingress(stack, v1::IngressSpec { name: "db".to_owned(), tcp, ..Default::default() })
}

fn published(stack: &str, protocol: v1::Protocol, mode: v1::PublishMode) -> Change {
    let mut db = Service { stack: stack.parse().expect("a stack"), ..service(stack, "db", 1) };
    let port = v1::Port { host_port: 5432, protocol: protocol.into(), publish_mode: mode.into(), ..Default::default() };
    db.spec.ports = vec![v1::Port::default(), port];
    Change::PutService { service: Box::new(db), expected: Expected::Any }
}

/// Returns why `last` is refused by a manager that has restored the `earlier` changes from a snapshot.
fn clash(earlier: impl IntoIterator<Item = Change>, last: Change) -> Option<String> {
    let mut state = founded();
    let replies = apply(&mut state, [Change::RaiseSchema(SCHEMA)].into_iter().chain(earlier));
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    let mut state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    match apply(&mut state, [last]).remove(0).err()? {
        Rejection::Claimed(clash) => Some(format!("{}: {clash}", clash.field)),
        other => panic!("{other}"),
    }
}

/// In nginx/kubernetes-ingress#76, a second environment took over the host of the first.
#[test]
fn a_host_belongs_to_one_stack_until_it_is_given_up() {
    let (prod, staging) = (host("prod", "site", "a.example"), host("staging", "site", "a.example"));
    assert_eq!(
        clash([prod.clone()], staging.clone()).expect("it is taken"),
        "spec.rules[0].host: host \"a.example\" belongs to ingress \"site\" of stack prod: choose another host for \
         stack staging"
    );
    assert_eq!(clash([prod, host("prod", "site", "b.example")], staging), None);
}

#[test]
fn wildcards_claim_the_hosts_that_they_match() {
    for (a, b, clashes) in [
        ("*.a.example", "*.a.example", true),
        ("*.a.example", "www.a.example", true),
        ("*.a.example", "a.example", false),
        ("*.a.example", "www.b.a.example", false),
        ("*.a.example", "*.b.a.example", false),
        ("a.example", "b.example", false),
        ("a.example", "a.example.org", false),
        ("", "", true),
        ("", "a.example", false),
    ] {
        for (a, b) in [(a, b), (b, a)] {
            assert_eq!(clash([host("prod", "a", a)], host("default", "b", b)).is_some(), clashes, "{a:?} {b:?}");
            assert_eq!(clash([host("prod", "a", a)], host("prod", "b", b)), None);
        }
    }
}

#[test]
fn a_port_belongs_to_one_stack_whether_published_or_forwarded() {
    let tcp = |stack| published(stack, v1::Protocol::Tcp, v1::PublishMode::Ingress);
    for (first, kind) in [(tcp("default"), "service"), (forwarded("default"), "ingress")] {
        let why =
            format!("port 5432/tcp is published by {kind} \"db\" of stack default: choose another port for stack prod");
        assert_eq!(clash([first.clone()], tcp("prod")), Some(format!("spec.ports[1].host_port: {why}")));
        assert_eq!(clash([first.clone()], forwarded("prod")), Some(format!("spec.tcp.port: {why}")));
        assert_eq!(clash([first], published("prod", v1::Protocol::Udp, v1::PublishMode::Ingress)), None);
    }
    let on_own_nodes = |stack| published(stack, v1::Protocol::Tcp, v1::PublishMode::Host);
    assert_eq!(clash([on_own_nodes("default")], on_own_nodes("prod")), None);
}
