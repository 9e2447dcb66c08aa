mod histories;
mod issuers;
mod stacks;

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1;

use super::{fixtures::*, *};
use crate::clock::Timestamp;

#[test]
fn service_names_are_unique_and_reusable() {
    let mut state = founded();
    let replies = apply(&mut state, [put(service("a", "web", 1)), put(service("b", "web", 1))]);
    assert_eq!(replies, [Ok(1), Err(Rejection::NameTaken("web".to_owned()))]);
    assert_eq!(state.service_named(&Stack::DEFAULT, "web").map(|s| s.id.as_str()), Some("a"));
    apply(&mut state, [put(service("a", "renamed", 1)), put(service("b", "web", 1))]);
    assert_eq!(state.service_named(&Stack::DEFAULT, "web").map(|s| s.id.as_str()), Some("b"));
    apply(&mut state, [Change::DeleteService { id: "b".into(), expected: Expected::Any, ports_stay: true }]);
    assert!(state.service_named(&Stack::DEFAULT, "web").is_none());
}

#[test]
fn a_port_is_published_once_in_the_whole_cluster() {
    use v1::PublishMode::{Host, Ingress};
    let publishing = |id: &str, host_port, mode: v1::PublishMode| {
        let mut service = service(id, id, 1);
        let publish_mode = mode.into();
        service.spec.ports = vec![v1::Port { container_port: 80, host_port, publish_mode, ..Default::default() }];
        put(service)
    };
    let mut state = founded();
    let taken = |port: &str, by: &str| Err(Rejection::PortTaken { port: port.to_owned(), service: by.to_owned() });
    let changes = [
        publishing("a", 80, Ingress),
        publishing("b", 80, Ingress),
        publishing("b", 80, Host),
        publishing("b", 81, Host),
        publishing("c", 81, Host),
        publishing("d", 81, Ingress),
        // A service may keep its own port.
        publishing("a", 80, Ingress),
        publishing("a", 0, Ingress),
        publishing("d", 0, Ingress),
    ];
    let replies: Vec<_> = apply(&mut state, changes).into_iter().map(|reply| reply.map(drop)).collect();
    let b_has_it = taken("81/tcp", "b");
    assert_eq!(
        replies,
        [Ok(()), taken("80/tcp", "a"), taken("80/tcp", "a"), Ok(()), Ok(()), b_has_it, Ok(()), Ok(()), Ok(())]
    );
}

#[test]
fn writes_based_on_an_older_version_are_rejected() {
    let mut state = founded();
    apply(&mut state, [put(service("a", "web", 1)), put(service("a", "web", 2))]);
    let stale = Change::PutService { service: Box::new(service("a", "web", 9)), expected: Expected::Version(1) };
    assert!(matches!(apply(&mut state, [stale])[0], Err(Rejection::Conflict(_))));
    let absent = Change::PutService { service: Box::new(service("a", "web", 9)), expected: Expected::Absent };
    assert!(matches!(apply(&mut state, [absent])[0], Err(Rejection::Conflict(_))));
    let fresh = Change::PutService { service: Box::new(service("a", "web", 9)), expected: Expected::Version(2) };
    assert!(apply(&mut state, [fresh])[0].is_ok());
}

#[test]
fn a_transaction_is_all_or_nothing() {
    let mut state = founded();
    let missing = Change::DeleteService { id: "nope".into(), expected: Expected::Any, ports_stay: true };
    let transaction = Transaction { changes: vec![put(service("a", "web", 1)), missing], ..Transaction::default() };
    assert!(state.apply(1, &transaction).is_err());
    assert_eq!(state.services().count(), 0);
    assert!(state.service_named(&Stack::DEFAULT, "web").is_none());
}

#[test]
fn only_successful_changes_create_events() {
    let mut state = founded();
    let mut changed = service("a", "web", 5);
    Arc::make_mut(&mut changed.spec.container).image = "newer".to_owned();
    let labels = BTreeMap::from([("zone".to_owned(), Some("eu".to_owned()))]);
    let drained = Change::SetNode { id: "n".into(), availability: Some(Availability::Drained), labels };
    for (at, changes) in [
        vec![put(service("a", "web", 3))],
        vec![put(changed)],
        vec![put(service("b", "web", 1))],
        vec![Change::PutNode(Box::new(node("n", 1, 1)))],
        vec![drained],
        vec![Change::DeleteService { id: "a".into(), expected: Expected::Any, ports_stay: true }],
    ]
    .into_iter()
    .enumerate()
    {
        let _ = state.apply(at as u64 + 1, &by_root(changes));
    }
    // A change without an origin creates no event.
    apply(&mut state, [put(service("c", "other", 1))]);
    let told: Vec<_> = state
        .events()
        .map(|event| (event.revision, event.kind.as_str(), event.name.as_str(), event.message.as_str()))
        .collect();
    let expected = [
        (1, "service.created", "web", "image demo"),
        (2, "service.updated", "web", "replicas 3 -> 5, image demo -> newer"),
        (4, "node.joined", "n", ""),
        (5, "node.drained", "n", "zone=eu"),
        (6, "service.deleted", "web", ""),
    ];
    assert_eq!(told, expected);
    let restored = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    assert!(restored.events().eq(state.events()));
    for at in 10..10 + EVENTS as u64 {
        let _ = state.apply(at, &by_root(vec![put(service("a", "web", 1))]));
    }
    assert_eq!(state.events().count(), EVENTS);
}

#[test]
fn agents_cannot_change_availability_or_operators_labels() {
    let mut state = founded();
    let labels = BTreeMap::from([("zone".to_owned(), Some("eu".to_owned()))]);
    apply(
        &mut state,
        [
            Change::PutNode(Box::new(node("n", 1, 1))),
            Change::SetNode { id: "n".into(), availability: Some(Availability::Cordoned), labels },
            Change::PutNode(Box::new(node("n", 2, 2))),
        ],
    );
    let known = state.node(&"n".into()).expect("a node");
    assert_eq!((known.availability, known.label("zone")), (Availability::Cordoned, Some("eu")));
    assert_eq!(known.description.resources.cpu_millis, 2);
    let missing = Change::SetNode { id: "x".into(), availability: None, labels: BTreeMap::new() };
    assert!(apply(&mut state, [missing])[0].is_err());
}

#[test]
fn members_confirm_each_step_of_ca_rotation() {
    let mut state = founded();
    let authority = |name: &str| SealedAuthority {
        certificate: name.to_owned(),
        key: Sealed { key: String::new(), value: String::new() },
    };
    let mut cluster = state.cluster().expect("a cluster").clone();
    cluster.authority = Some(authority("old"));
    state.cluster = Some(Arc::new(cluster));
    let manager = Manager { id: 1, hostname: "m".to_owned(), created_at: Timestamp(1), voter: true };
    let token = JoinToken {
        hash: "hash".to_owned(),
        role: TokenRole::Worker,
        created_at: Timestamp(1),
        expires_at: Timestamp(u64::MAX),
    };
    let trusted = |state: &State| state.cluster().expect("a cluster").authorities();
    let confirm =
        |member: &str, digest: &str| Change::ConfirmTrust { member: member.to_owned(), digest: digest.to_owned() };
    apply(
        &mut state,
        [
            Change::AdmitManager(manager),
            Change::AdmitNode { id: "n".into(), hostname: String::new() },
            Change::PutToken(token),
            Change::CreateOperator(invited("a", "ada")),
            Change::CreateOperator(invited("b", "bob")),
            admit_operator("a"),
            // Ignored, because no rotation is in progress.
            confirm("manager 1", "x"),
            Change::BeginRotation(authority("new")),
        ],
    );
    assert_eq!(trusted(&state), "old\nnew");
    assert!(apply(&mut state, [Change::BeginRotation(authority("newer"))])[0].is_err(), "one at a time");
    assert_eq!(state.unconfirmed_members("x").collect::<Vec<_>>(), ["manager 1", "node n", "operator a"]);
    apply(&mut state, [confirm("manager 1", "x"), confirm("node n", "y"), confirm("operator a", "x")]);
    assert_eq!(state.unconfirmed_members("x").collect::<Vec<_>>(), ["node n"]);
    assert!(
        apply(&mut state, [Change::AdvanceRotation { from: RotationPhase::Renewing }])[0].is_err(),
        "that is not where it is"
    );
    apply(&mut state, [Change::AdvanceRotation { from: RotationPhase::Distributing }]);
    assert_eq!((trusted(&state).as_str(), state.tokens().count()), ("new\nold", 0));
    let left: Vec<_> = state.operators().map(|operator| operator.name.as_str()).collect();
    assert_eq!(left, ["ada"], "invitations name the old one");
    assert_eq!(state.unconfirmed_members("x").count(), 3, "each step is confirmed anew");
    apply(&mut state, [Change::DeleteOperator { id: "a".into() }]);
    assert_eq!(state.unconfirmed_members("x").count(), 2, "who is removed is not waited for");
    apply(&mut state, [Change::AdvanceRotation { from: RotationPhase::Renewing }]);
    assert_eq!(trusted(&state), "new");
    assert!(apply(&mut state, [Change::AdvanceRotation { from: RotationPhase::Renewing }])[0].is_err());
}

#[test]
fn a_repeated_request_is_applied_once() {
    let mut state = founded();
    let request = |service| Transaction {
        origin: None,
        request_id: "r1".to_owned(),
        changes: vec![Change::PutService { service: Box::new(service), expected: Expected::Absent }],
    };
    assert_eq!(state.apply(1, &request(service("a", "web", 1))), Ok(1));
    // The client did not receive the reply and retries; the manager has generated another id.
    assert_eq!(state.apply(2, &request(service("b", "web", 1))), Ok(1));
    assert_eq!(state.services().count(), 1);
    let restored = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    let mut restored = restored;
    assert_eq!(restored.apply(3, &request(service("c", "web", 1))), Ok(1));
}

#[test]
fn container_states_advance_only_by_their_nodes_reports() {
    let mut state = founded();
    let web = service("a", "web", 1);
    apply(
        &mut state,
        [
            put(web.clone()),
            Change::PutNode(Box::new(node("n", 1, 1))),
            Change::CreateContainer(Box::new(container("c", &web, 1, 1))),
            Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(2) },
            observe("c", "n", ContainerState::Running, 3),
            observe("c", "n", ContainerState::Preparing, 4),
            observe("c", "other", ContainerState::Failed, 5),
        ],
    );
    let current = |state: &State| state.container(&"c".into()).map(|c| c.status.state);
    assert_eq!(current(&state), Some(ContainerState::Running));
    apply(&mut state, [observe("c", "n", ContainerState::Complete, 6), observe("c", "n", ContainerState::Failed, 7)]);
    assert_eq!(current(&state), Some(ContainerState::Complete), "an end is final");
    // An assignment that was planned on an outdated state does nothing.
    apply(&mut state, [Change::Assign { id: "c".into(), node: "n".into(), at: Timestamp(8) }]);
    assert_eq!(current(&state), Some(ContainerState::Complete));
}

#[test]
fn watchers_get_every_change_or_an_error() {
    let mut state = founded();
    let web = service("a", "web", 1);
    apply(&mut state, [put(web.clone())]);
    for (i, slot) in (1..).take(HISTORY + 10).enumerate() {
        apply(&mut state, [Change::CreateContainer(Box::new(container(&format!("c{i}"), &web, slot, 1)))]);
    }
    let last = state.revision();
    assert_eq!(state.changes_since(last - 5).expect("known").count(), 5);
    assert!(state.changes_since(2).is_none(), "forgotten");
}

#[test]
fn a_state_with_a_newer_schema_is_rejected() {
    let refused = State::from_bytes(br#"{"schema": 99, "everything": "else"}"#).expect_err("is of the future");
    assert!(refused.to_string().contains("of schema 99, this manager reads 3 to"), "{refused}");
    assert!(State::from_bytes(br#"{"schema": 5}"#).is_err());
}

#[test]
fn a_slot_cannot_get_a_second_container() {
    let mut state = founded();
    let web = service("a", "web", 1);
    apply(&mut state, [put(web.clone())]);
    let mut create = |id: &str, slot| {
        let index = state.revision() + 1;
        let changes = vec![Change::CreateContainer(Box::new(container(id, &web, slot, 1)))];
        let reply = state.apply(index, &Transaction { changes, ..Transaction::default() });
        (reply.is_ok(), state.clone())
    };
    assert!(create("one", 1).0);
    let (refused, _) = create("two", 1);
    assert!(!refused, "another leader has planned the same");
    assert!(create("three", 2).0);
    apply(&mut state, [Change::Remove { id: "one".into() }]);
    let changes = vec![Change::CreateContainer(Box::new(container("two", &web, 1, 1)))];
    let index = state.revision() + 1;
    assert!(state.apply(index, &Transaction { changes, ..Transaction::default() }).is_ok());
}

#[test]
fn member_ids_are_never_reused() {
    let mut state = founded();
    let admit =
        |id| Change::AdmitManager(Manager { id, hostname: "m".to_owned(), created_at: Timestamp(1), voter: true });
    let mut does = |change: Change| {
        let index = state.revision() + 1;
        let done = state.apply(index, &Transaction { changes: vec![change], ..Transaction::default() }).is_ok();
        (done, state.clone())
    };
    assert!(does(admit(1)).0 && does(admit(2)).0);
    assert!(!does(admit(2)).0 && !does(admit(4)).0, "the next one is 3");
    assert!(does(Change::RemoveManager { id: 2 }).0);
    assert!(!does(Change::RemoveManager { id: 2 }).0 && !does(admit(2)).0);
    let node_id = NodeId::from("n");
    assert!(does(Change::AdmitNode { id: node_id.clone(), hostname: "box".to_owned() }).0);
    assert!(!does(Change::AdmitNode { id: node_id.clone(), hostname: "box".to_owned() }).0);
    assert!(does(Change::PutNode(Box::new(node("n", 1, 1)))).0);
    let (_, before) = does(admit(3));
    assert!(before.is_admitted(&node_id) && before.manager(2).is_none());
    let (_, after) = does(Change::DeleteNode { id: node_id.clone() });
    assert!(!after.is_admitted(&node_id) && !after.is_new_node(&node_id));
    assert!(!does(Change::AdmitNode { id: node_id.clone(), hostname: "box".to_owned() }).0);
    let restored = State::from_bytes(&after.to_bytes().expect("bytes")).expect("the same");
    assert_eq!((restored.next_manager(), restored.is_new_node(&node_id)), (4, false));
}

#[test]
fn tokens_expire_or_are_revoked_by_role() {
    let mut state = founded();
    let token = |hash: &str, role, at: u64| {
        Change::PutToken(JoinToken {
            hash: hash.to_owned(),
            role,
            created_at: Timestamp(at),
            expires_at: Timestamp(at + 10),
        })
    };
    apply(&mut state, [token("a", TokenRole::Worker, 0), token("b", TokenRole::Worker, 5)]);
    apply(&mut state, [token("c", TokenRole::Manager, 12)]);
    assert!(state.token("a").is_none() && state.token("b").is_some(), "the first has expired");
    apply(&mut state, [Change::RevokeTokens { role: TokenRole::Worker }]);
    assert!(state.token("b").is_none() && state.token("c").is_some());
}

fn invited(id: &str, name: &str) -> Operator {
    let invitation = Invitation { hash: format!("hash of {id}"), expires_at: Timestamp(10), is_reusable: false };
    Operator {
        id: id.into(),
        name: name.to_owned(),
        created_at: Timestamp(1),
        invitation: Some(invitation),
        grant: Grant::ADMIN,
        expires_at: None,
        session: None,
    }
}

fn demote_operator(id: &str) -> Change {
    let to = Grant { role: OperatorRole::Viewer, ..Grant::ADMIN };
    Change::UpdateOperator { id: id.into(), from: Grant::ADMIN, to, expires_at: None }
}

fn admit_operator(id: &str) -> Change {
    Change::AdmitOperator { id: id.into(), hash: format!("hash of {id}") }
}

#[test]
fn an_invitation_admits_one_operator_once() {
    let mut state = founded();
    apply(&mut state, [Change::CreateOperator(invited("a", "ada"))]);
    assert!(apply(&mut state, [Change::CreateOperator(invited("b", "ada"))])[0].is_err(), "her name is taken");
    let found = |state: &State, at| state.invited("hash of a", Timestamp(at)).map(|operator| operator.name.clone());
    assert_eq!((found(&state, 9).as_deref(), found(&state, 10)), (Some("ada"), None));
    let wrong = Change::AdmitOperator { id: "a".into(), hash: "another".to_owned() };
    assert!(apply(&mut state, [wrong])[0].is_err());
    assert!(apply(&mut state, [admit_operator("a")])[0].is_ok());
    assert!(apply(&mut state, [admit_operator("a")])[0].is_err(), "it is used up");
    assert_eq!(found(&state, 9), None);
    let mut restored = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    assert_eq!(restored.operator_named("ada"), state.operator_named("ada"));
    restored.revoke_tokens_and_operators();
    assert_eq!(restored.operators().count(), 0);
    assert!(apply(&mut state, [Change::DeleteOperator { id: "a".into() }])[0].is_ok());
    assert!(apply(&mut state, [Change::DeleteOperator { id: "a".into() }])[0].is_err());
}

/// A service that publishes port 80, which leads to `container_port`.
fn publishing(generation: u64, container_port: u32, image: &str) -> Service {
    let mut web = service("s", "web", 2);
    web.generation = generation;
    web.spec.container = Arc::new(v1::ContainerSpec { image: image.to_owned(), ..Default::default() });
    web.spec.ports = vec![v1::Port { container_port, host_port: 80, ..Default::default() }];
    web
}

fn create(id: &str, generation: u64, slot: u32) -> Change {
    let (service, at) = ("s".into(), Timestamp(1));
    Change::Create(NewContainer {
        id: id.into(),
        service,
        generation,
        slot,
        pinned: None,
        failures: 0,
        beside: None,
        starts_after: false,
        at,
    })
}

/// Each container's id, revision number, image and container port.
fn made_of(state: &State) -> Vec<(String, u64, String, u32)> {
    let of = |container: &Arc<Container>| {
        let revision = &container.revision;
        (container.id.to_string(), revision.number, revision.spec.image.clone(), revision.ports[0].container_port)
    };
    state.containers().map(of).collect()
}

#[test]
fn containers_keep_the_revision_they_were_created_from() {
    for schema in [OLDEST_WRITTEN_SCHEMA, SCHEMA] {
        let mut state = State { schema: Schema(schema), ..founded() };
        apply(&mut state, [put(publishing(1, 8000, "one")), create("a", 1, 1), create("b", 1, 2)]);
        // Another image requires new containers: existing ones keep their revision, including its ports.
        let replies = apply(
            &mut state,
            [
                put(publishing(2, 9000, "two")),
                Change::Remove { id: "b".into() },
                Change::DeleteContainer { id: "b".into() },
                create("late", 1, 2),
                create("c", 2, 2),
            ],
        );
        assert_eq!(replies[3], Err(Rejection::Conflict("service \"web\"".to_owned())));
        let own = |id: &str, number, image: &str, port| (id.to_owned(), number, image.to_owned(), port);
        // In earlier schemas, ports are always the service's.
        let kept = |services| if schema == SCHEMA { 8000 } else { services };
        assert_eq!(made_of(&state), [own("a", 1, "one", kept(9000)), own("c", 2, "two", 9000)]);
        // A change that requires no new containers applies to existing ones at once.
        apply(&mut state, [put(publishing(2, 9001, "two"))]);
        let newest = if schema == SCHEMA { 3 } else { 2 };
        let expected = [own("a", 1, "one", kept(9001)), own("c", newest, "two", 9001)];
        assert_eq!(made_of(&state), expected);
        assert_eq!(state.service(&"s".into()).map(|service| service.generation), Some(newest));
        let bytes = state.to_bytes().expect("bytes");
        let restored = State::from_bytes(&bytes).expect("a state");
        assert_eq!(restored.to_bytes().expect("bytes"), bytes);
        assert_eq!(made_of(&restored), expected);
        assert_eq!(restored.revisions_of(&"s".into()).count(), if schema == SCHEMA { 3 } else { 2 });
        let text = String::from_utf8(bytes).expect("JSON");
        assert_eq!(text.contains("\"revisions\""), schema == SCHEMA, "{text}");
    }
}

#[test]
fn a_rollback_keeps_containers_that_already_match() {
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    apply(&mut state, [put(publishing(1, 80, "one")), create("a", 1, 1), create("b", 1, 2)]);
    let mut beside = create("c", 2, 1);
    if let Change::Create(new) = &mut beside {
        new.beside = Some("a".into());
    }
    apply(&mut state, [put(publishing(2, 80, "broken")), beside]);
    apply(&mut state, [put(publishing(3, 80, "one"))]);
    let numbers = |state: &State| made_of(state).into_iter().map(|(id, number, ..)| (id, number)).collect::<Vec<_>>();
    let own = |id: &str, number| (id.to_owned(), number);
    assert_eq!(numbers(&state), [own("a", 3), own("b", 3), own("c", 2)]);
    // Writing the same content again is a restart: all containers are to be replaced.
    apply(&mut state, [put(publishing(4, 80, "one"))]);
    assert_eq!(numbers(&state), [own("a", 3), own("b", 3), own("c", 2)]);
}

#[test]
fn old_revisions_are_deleted_unless_in_use() {
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    apply(&mut state, [put(publishing(1, 80, "1")), create("a", 1, 1)]);
    for number in 2..=30 {
        apply(&mut state, [put(publishing(number, 80, &number.to_string()))]);
    }
    let numbers = |state: &State| state.revisions_of(&"s".into()).map(|one| one.number).collect::<Vec<_>>();
    let newest: Vec<_> = (21..=30).collect();
    assert_eq!(numbers(&state), [&[1], &newest[..]].concat(), "those that are in use, and the latest");
    apply(&mut state, [Change::DeleteService { id: "s".into(), expected: Expected::Any, ports_stay: true }]);
    assert_eq!(numbers(&state), [1]);
    let mut state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    assert_eq!(made_of(&state), [("a".to_owned(), 1, "1".to_owned(), 80)]);
    apply(&mut state, [Change::DeleteContainer { id: "a".into() }]);
    assert!(state.revisions.is_empty() && state.users.is_empty());
}

#[test]
fn a_changed_secret_creates_a_new_revision() {
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    let secret = |sequence| {
        let secret = Secret {
            id: "x".into(),
            stack: Stack::DEFAULT,
            version: 0,
            kind: v1::SecretKind::Secret,
            name: "key".to_owned(),
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            sequence,
            size: 1,
            sealed: Sealed { key: String::new(), value: String::new() },
        };
        Change::PutSecret { secret: Box::new(secret), expected: Expected::Any }
    };
    let mut web = publishing(1, 80, "one");
    let mut mount = v1::SecretMount { source: "key".to_owned(), ..Default::default() };
    mount.set_on_update(v1::OnUpdate::Restart);
    Arc::make_mut(&mut web.spec.container).secrets = vec![mount];
    apply(&mut state, [secret(1), put(web), create("a", 1, 1), secret(2)]);
    let values: Vec<_> = state.revisions_of(&"s".into()).map(|one| (one.number, one.values["secret/key"])).collect();
    assert_eq!(values, [(1, 1), (2, 2)]);
    let [first, second] = [1, 2].map(|number| Arc::clone(&state.revisions[&("s".into(), number)]));
    assert!(Arc::ptr_eq(&first.spec, &second.spec), "it is the same spec");
}

#[test]
fn a_spec_shared_by_earlier_revisions_is_stored_once() {
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    let mut web = service("s", "web", 0);
    for (generation, value, port) in [(1, "shared", 1), (2, "shared", 2), (3, "new", 2)] {
        web.generation = generation;
        let env = [("KEY".to_owned(), value.to_owned())].into();
        web.spec.container = Arc::new(v1::ContainerSpec { env, ..Default::default() });
        web.spec.ports = vec![v1::Port { container_port: port, ..Default::default() }];
        apply(&mut state, [put(web.clone())]);
    }
    let bytes = state.to_bytes().expect("bytes");
    assert_eq!(String::from_utf8_lossy(&bytes).matches("shared").count(), 1);
    let restored = State::from_bytes(&bytes).expect("a state");
    let specs: Vec<_> = restored.revisions_of(&"s".into()).map(|one| one.spec.clone()).collect();
    assert!(specs.len() == 3 && Arc::ptr_eq(&specs[0], &specs[1]) && specs[2].env["KEY"] == "new", "{specs:?}");
}

#[test]
fn a_spec_shared_by_containers_is_stored_once() {
    const CONTAINERS: u32 = 10_000;
    let mut state = State { schema: Schema(SCHEMA), ..founded() };
    let mut web = service("s", "web", CONTAINERS);
    let env = [("LARGE".to_owned(), "x".repeat(100 << 10))].into();
    web.spec.container = Arc::new(v1::ContainerSpec { env, ..Default::default() });
    let creations = (1..=CONTAINERS).map(|slot| create(&format!("container-{slot}"), 1, slot));
    let changes = std::iter::once(put(web)).chain(creations).collect();
    state.apply(1, &Transaction { changes, ..Transaction::default() }).expect("made");
    let bytes = state.to_bytes().expect("bytes");
    // Compressed, as on disk.
    let stored = zstd::encode_all(bytes.as_slice(), 1).expect("compressed");
    assert!(stored.len() < 2 << 20, "{} of {} bytes", stored.len(), bytes.len());
    assert!(bytes.len() < 8 << 20, "{}", bytes.len());
    let restored = State::from_bytes(&bytes).expect("a state");
    let mut specs = restored.containers().map(|container| Arc::as_ptr(&container.revision));
    let first = specs.next();
    assert!(first.is_some() && specs.all(|spec| Some(spec) == first), "and kept once");
}
