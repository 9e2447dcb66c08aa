//! Property tests: random sequences of all kinds of changes.

use proptest::{prelude::*, sample::Index, strategy::ValueTree as _};
use warren_spec::Overlay;

use super::*;

fn id(prefix: &'static str, count: u8) -> impl Strategy<Value = String> + Clone {
    (0..count).prop_map(move |number| format!("{prefix}{number}"))
}

/// An object never changes its stack, so that follows from its id.
fn stack_of(id: &str) -> Stack {
    if id.ends_with('2') { "prod".parse().expect("a stack") } else { Stack::DEFAULT }
}

fn session_change() -> impl Strategy<Value = SessionChange> {
    let open = |(id, owner): (String, String)| {
        let voucher = Voucher::Operator(owner.as_str().into());
        let session = Some(Session { kind: warren_proto::v1::SessionKind::Page, voucher });
        SessionChange::Open {
            operator: Box::new(Operator { session, ..invited(&id, &owner) }),
            provider: None,
            token: None,
        }
    };
    prop_oneof![
        (id(SESSION_PREFIX, 3), id("o", 3)).prop_map(open),
        id(SESSION_PREFIX, 3).prop_map(|id| SessionChange::End(id.as_str().into())),
        (0..20_u64).prop_map(|now| SessionChange::Expire(Timestamp(now))),
    ]
}

/// Changes of containers.
fn container_change() -> impl Strategy<Value = Change> {
    let (container_id, node_id, service_id) = (id("c", 6), id("n", 3), id("s", 3));
    let observed = prop::sample::select(&ContainerState::ALL[3..]);
    let at = Timestamp(5);
    prop_oneof![
        (container_id.clone(), service_id.clone()).prop_map(|(id, s)| Change::CreateContainer(Box::new(container(
            &id,
            &service(&s, "any", 1),
            1,
            1
        )))),
        (container_id.clone(), service_id, 1u64..5, 1u32..3, prop::option::of(container_id.clone())).prop_map(
            move |(id, service, generation, slot, beside)| {
                let (id, service) = (id.as_str().into(), service.as_str().into());
                let beside = beside.map(|id| id.as_str().into());
                Change::Create(NewContainer {
                    id,
                    service,
                    generation,
                    slot,
                    pinned: None,
                    failures: 0,
                    beside,
                    starts_after: false,
                    at,
                })
            }
        ),
        (container_id.clone(), node_id.clone()).prop_map(move |(id, node)| Change::Assign {
            id: id.as_str().into(),
            node: node.as_str().into(),
            at
        }),
        container_id.clone().prop_map(move |id| Change::Refuse {
            id: id.as_str().into(),
            message: "full".to_owned(),
            at
        }),
        container_id.clone().prop_map(|id| Change::Drain { id: id.as_str().into() }),
        container_id.clone().prop_map(|id| Change::Remove { id: id.as_str().into() }),
        container_id.clone().prop_map(|id| Change::RemoveUnready { id: id.as_str().into() }),
        (container_id.clone(), node_id, observed).prop_map(|(id, node, state)| observe(&id, &node, state, 9)),
        container_id.prop_map(|id| Change::DeleteContainer { id: id.as_str().into() }),
    ]
}

/// A service with a port and, in some cases, a secret and a volume; or a job.
fn any_service() -> impl Strategy<Value = Service> {
    (id("s", 3), id("name", 3), 0u32..4, 1u64..5, 0u32..3).prop_map(|(id, name, replicas, generation, port)| {
        let (image, secret, volume) = (format!("image{generation}"), generation % 2 == 0, generation > 2);
        let mut made = service(&id, &name, replicas);
        (made.generation, made.stack) = (generation, stack_of(&id));
        let mounted = v1::SecretMount {
            source: "secret0".to_owned(),
            on_update: v1::OnUpdate::Restart.into(),
            ..Default::default()
        };
        let mount = v1::Mount {
            r#type: v1::MountType::Volume.into(),
            source: "volume0".to_owned(),
            target: "/data".to_owned(),
            ..Default::default()
        };
        made.spec.container = Arc::new(v1::ContainerSpec {
            image,
            secrets: Some(mounted).filter(|_| secret).into_iter().collect(),
            mounts: Some(mount).filter(|_| volume).into_iter().collect(),
            ..Default::default()
        });
        made.spec.ports = vec![v1::Port { container_port: 80 + port, host_port: 80, ..Default::default() }];
        let sleeping = v1::Autoscale { min_replicas: Some(0), max_replicas: Some(2), ..Default::default() };
        made.spec.autoscale = (port == 0 && replicas > 0).then_some(sleeping);
        if id == "s1" && replicas == 0 {
            // The API refuses ports and a restart policy for a job.
            let job = Some(v1::JobConfig::default());
            let spec = v1::ServiceSpec { job, ports: Vec::new(), restart: None, ..made.spec.to_proto() };
            (made.id, made.spec) = ("j1".into(), spec.try_into().expect("a valid spec"));
        }
        made
    })
}

fn image_change() -> impl Strategy<Value = ImageChange> {
    let digest = (0..2).prop_map(|number| Digest::from_hex(&format!("{number:064}")).expect("a digest"));
    prop_oneof![
        (id("app:", 2), digest.clone()).prop_map(|(name, digest)| {
            let content = ImageContent { blobs: [digest.clone()].into(), ..ImageContent::default() };
            ImageChange::Put { name, digest, content }
        }),
        id("app:", 2).prop_map(ImageChange::Delete),
        (digest, 0u64..100).prop_map(|(digest, seen)| ImageChange::Expire { digests: [digest].into(), seen }),
    ]
}

fn backup_change() -> impl Strategy<Value = BackupChange> {
    let backup = || (id("b", 3), 1..5).prop_map(|(id, state)| v1::Backup { id, state, ..Default::default() });
    prop_oneof![
        backup().prop_map(|backup| BackupChange::Record(Box::new(backup))),
        backup().prop_map(|backup| BackupChange::Import(vec![backup])),
        id("b", 3).prop_map(|id| BackupChange::Forget([id].into())),
    ]
}

fn incident_change() -> impl Strategy<Value = IncidentChange> {
    let parts = vec![v1::Incident { failed_requests: 7, ..Default::default() }];
    prop_oneof![
        id("i", 3).prop_map(move |id| IncidentChange::Put(Incident { id: id.into(), parts: parts.clone() })),
        id("i", 3).prop_map(|id| IncidentChange::Delete(id.into())),
    ]
}

fn notifier_change() -> impl Strategy<Value = NotifierChange> {
    let notifier = (id("t", 3), id("notifier", 2)).prop_map(|(id, name)| Notifier {
        id: id.as_str().into(),
        name,
        created_at: Timestamp(1),
        kind: v1::NotifierType::Slack,
        url: Sealed { key: String::new(), value: String::new() },
        host: "chat.example".to_owned(),
        ca_certificates: String::new(),
        selection: Selection {
            stacks: [stack_of(&id)].into(),
            severity: v1::Severity::Warning,
            omits_log_lines: false,
        },
        interval: None,
        ledger: Ledger::default(),
    });
    let ledger =
        (0usize..3).prop_map(|count| Ledger { outbox: vec![Notification::default(); count], ..Ledger::default() });

    prop_oneof![
        notifier.prop_map(|notifier| NotifierChange::Create(Box::new(notifier))),
        (id("t", 3), ledger).prop_map(|(id, ledger)| NotifierChange::Record(id.as_str().into(), ledger)),
        id("t", 3).prop_map(|id| NotifierChange::Delete(id.as_str().into())),
    ]
}

/// Changes of objects that users and operators create.
fn object_change() -> impl Strategy<Value = Change> {
    let sealed = || Sealed { key: String::new(), value: String::new() };
    let secret =
        (id("x", 3), id("secret", 2), any::<bool>(), 1u32..4).prop_map(move |(id, name, config, sequence)| Secret {
            id: id.as_str().into(),
            version: 0,
            stack: stack_of(&id),
            kind: if config { v1::SecretKind::Config } else { v1::SecretKind::Secret },
            name,
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            sequence,
            size: 1,
            sealed: sealed(),
        });
    let volume = (id("v", 3), id("volume", 2), any::<bool>()).prop_map(|(id, name, exclusive)| Volume {
        id: id.as_str().into(),
        version: 0,
        stack: stack_of(&id),
        name,
        options: BTreeMap::new(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        node: None,
        exclusive,
        transfers: Default::default(),
        attached: None,
    });
    let ingress = (id("i", 3), id("ingress", 2), any::<bool>()).prop_map(|(id, name, has_tls)| Ingress {
        id: id.as_str().into(),
        version: 0,
        stack: stack_of(&id),
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        spec: v1::IngressSpec {
            name,
            tls: has_tls.then(|| v1::IngressTls { secret_name: "secret0".to_owned(), ..Default::default() }),
            ..Default::default()
        },
        is_paused_by_operator: false,
        certification: Certification::default(),
    });
    let certificate =
        (id("x", 3), id("secret", 2), any::<bool>()).prop_map(|(id, name, is_from_acme)| TlsCertificate {
            id: id.as_str().into(),
            version: 0,
            stack: stack_of(&id),
            name,
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            hosts: is_from_acme.then(|| "a.example".to_owned()).into_iter().collect(),
            email: String::new(),
            certification: Certification::default(),
        });
    let availability = prop::option::of(prop::sample::select(vec![
        Availability::Active,
        Availability::Cordoned,
        Availability::Drained,
    ]));
    let node_id = id("n", 3);
    prop_oneof![
        4 => any_service().prop_map(put),
        1 => id("s", 3).prop_map(|id| Change::DeleteService {
            id: id.as_str().into(),
            expected: Expected::Any,
            ports_stay: true
        }),
        1 => (id("s", 3), id("c", 6)).prop_map(|(id, moved)| Change::RebalanceService {
            id: id.as_str().into(),
            moved: BTreeSet::from([moved.as_str().into()]),
        }),
        2 => secret.prop_map(|secret| Change::PutSecret { secret: Box::new(secret), expected: Expected::Any }),
        1 => id("x", 3).prop_map(|id| Change::DeleteSecret { id: id.as_str().into() }),
        2 => volume.prop_map(|volume| Change::CreateVolume(Box::new(volume))),
        1 => (id("v", 3), any::<bool>()).prop_map(|(id, force)| Change::DeleteVolume { id: id.as_str().into(), force }),
        2 => ingress.prop_map(|ingress| Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Any }),
        1 => (id("i", 3), any::<u8>()).prop_map(|(id, failures)| Change::SetIngressCertification {
            id: id.as_str().into(),
            certification: Box::new(Certification { failures: failures.into(), ..Certification::default() }),
        }),
        1 => id("i", 3).prop_map(|id| Change::DeleteIngress { id: id.as_str().into() }),
        1 => certificate.prop_map(|certificate| Change::PutCertificate {
            certificate: Box::new(certificate),
            secret: None,
            expected: Expected::Any,
        }),
        1 => (id("x", 3), any::<u8>()).prop_map(|(id, failures)| Change::SetCertification {
            id: id.as_str().into(),
            certification: Box::new(Certification { failures: failures.into(), ..Certification::default() }),
        }),
        1 => id("x", 3).prop_map(|id| Change::DeleteCertificate { id: id.as_str().into() }),
        3 => node_id.clone().prop_map(|id| Change::PutNode(Box::new(node(&id, 1000, 1000)))),
        1 => (node_id.clone(), availability, any::<bool>()).prop_map(|(id, availability, set)| Change::SetNode {
            id: id.as_str().into(),
            availability,
            labels: BTreeMap::from([("zone".to_owned(), set.then(|| "eu".to_owned()))]),
        }),
        1 => (node_id.clone(), any::<bool>())
            .prop_map(|(id, is_down)| Change::SetNodeDown { id: id.as_str().into(), is_down }),
        1 => (node_id.clone(), any::<bool>())
            .prop_map(|(id, supports_stacks)| Change::SetStackSupport { id: id.as_str().into(), supports_stacks }),
        1 => (node_id.clone(), 0..20_u32)
            .prop_map(|(id, schema)| Change::SetAgentSchema { id: id.as_str().into(), schema: schema.try_into().ok() }),
        1 => backup_change().prop_map(Change::Backup),
        1 => incident_change().prop_map(Change::Incident),
        1 => notifier_change().prop_map(Change::Notifier),
        1 => session_change().prop_map(Change::Session),
        1 => image_change().prop_map(Change::Image),
        2 => prop::collection::vec("[sxvi][012]", 1..6).prop_map(Change::MarkApplied),
        1 => node_id.prop_map(|id| Change::DeleteNode { id: id.as_str().into() }),
    ]
}

/// Changes of the cluster and its members.
fn cluster_change() -> impl Strategy<Value = Change> {
    let sealed = || Sealed { key: String::new(), value: String::new() };
    let authority = move |certificate: String| SealedAuthority { certificate, key: sealed() };
    let token = |(hash, manager, expires_at)| JoinToken {
        hash,
        role: if manager { TokenRole::Manager } else { TokenRole::Worker },
        created_at: Timestamp(3),
        expires_at: Timestamp(expires_at),
    };
    let operator_id = id("o", 3);
    prop_oneof![
        Just(Change::CreateCluster(Box::new(founded().cluster.map(|known| (*known).clone()).expect("founded")))),
        (OLDEST_WRITTEN_SCHEMA..=SCHEMA).prop_map(Change::RaiseSchema),
        prop_oneof![Just(Overlay::WireGuard), Just(Overlay::Vxlan)].prop_map(Change::SetOverlay),
        any::<bool>().prop_map(move |locked| Change::SetLock(locked.then(sealed))),
        id("authority", 2).prop_map(move |certificate| Change::BeginRotation(authority(certificate))),
        any::<bool>().prop_map(|signs| Change::AdvanceRotation { from: signs.into() }),
        (id("node n", 3), id("digest", 2)).prop_map(|(member, digest)| Change::ConfirmTrust { member, digest }),
        (1u64..4).prop_map(|id| Change::AdmitManager(Manager {
            id,
            hostname: format!("m{id}"),
            created_at: Timestamp(1),
            voter: true
        })),
        (1u64..4, any::<bool>()).prop_map(|(id, voter)| Change::SetManager { id, voter }),
        (1u64..4, id("m", 3)).prop_map(|(id, hostname)| Change::RenameManager { id, hostname }),
        id("n", 3).prop_map(|id| Change::EnrollNode { id: id.as_str().into() }),
        (1u64..4).prop_map(|id| Change::RemoveManager { id }),
        id("n", 3).prop_map(|id| Change::AdmitNode { id: id.as_str().into(), hostname: id }),
        (id("token", 3), any::<bool>(), 2u64..6).prop_map(token).prop_map(Change::PutToken),
        any::<bool>().prop_map(|manager| Change::RevokeTokens {
            role: if manager { TokenRole::Manager } else { TokenRole::Worker }
        }),
        operator_id.clone().prop_map(|id| Change::CreateOperator(invited(&id, &format!("name of {id}")))),
        operator_id.clone().prop_map(|id| admit_operator(&id)),
        operator_id.clone().prop_map(|id| demote_operator(&id)),
        operator_id.prop_map(|id| Change::DeleteOperator { id: id.as_str().into() }),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![4 => container_change(), 4 => object_change(), 1 => cluster_change()]
}

/// Returns changes that refer to versions, revisions and stages of this state, which random ones would miss.
fn follow_ups(state: &State) -> Vec<Change> {
    use v1::DeploymentAction::{Abort, Pause, Promote, Resume};

    let at = Timestamp(10 + state.revision());
    let mut changes = Vec::new();
    for service in state.services() {
        let (id, generation) = (&service.id, service.generation);
        let mut changed = Box::new(Service::clone(service));
        Arc::make_mut(&mut changed.spec.container).image.push('x');
        changes.extend([put(*changed.clone()), Change::RestoreService { service: changed }]);
        let run = state.latest_run(id).map_or(1, |run| run.number);
        let new = NewContainer {
            id: format!("c{}", state.revision() % 6).into(),
            service: id.clone(),
            generation,
            slot: run,
            pinned: None,
            failures: 0,
            beside: None,
            starts_after: false,
            at,
        };
        changes.push(Change::Create(new.clone()));
        if service.spec.job.is_some() {
            let due = JobChange::Due { version: service.version, time: at, skipped: None, at };
            let end = JobChange::End { run, outcome: RunOutcome::Succeeded, at };
            let steps = [JobChange::Start(at), due, JobChange::Running(run), end, JobChange::Settle];
            changes.extend(steps.map(|step| Change::Job(id.clone(), step)));
        }
        if let Some(Scaling { version, .. }) = state.scaling(id).cloned() {
            let step = |phase| ScalingStep {
                service: id.clone(),
                version,
                phase,
                replicas: 2,
                refusal: None,
                why: String::new(),
                at,
            };
            changes.extend([v1::ScalingPhase::Asleep, v1::ScalingPhase::Awake].map(step).map(Change::Scale));
        }
        for to in 1..generation {
            changes.push(Change::RollBack(Rollback { service: id.clone(), generation, to, verdict: None, at }));
            changes.push(Change::CreateEarlier { container: new.clone(), revision: to });
        }
        if let Some(deployment) = state.deployment(id) {
            changes
                .extend([Abort, Pause, Promote, Resume].into_iter().flat_map(|it| deployment.steer(it, service, at)));
            changes.push(Change::During(deployment.stage(), Box::new(Change::Create(NewContainer { slot: 2, ..new }))));
        }
        let steps = [
            StackChange::Record(RevisionSource::Apply(None)),
            StackChange::Record(RevisionSource::Drift),
            StackChange::SetSource(Box::default()),
            StackChange::SetFetchError("no route".to_owned()),
            StackChange::Forget,
        ];
        changes.push(Change::DiscardCopies(service.stack.clone(), vec!["copy".into()]));
        changes.extend(steps.map(|step| Change::Stack(service.stack.clone(), step)));
    }
    for secret in state.secrets() {
        let earlier = StackChange::RestoreValue { kind: secret.kind, name: secret.name.clone(), sequence: 1 };
        changes.extend(
            [earlier, StackChange::Retire(secret.id.clone())].map(|it| Change::Stack(secret.stack.clone(), it)),
        );
    }
    for node in state.nodes() {
        let stored = ["v0", "v3"].map(|id| (id.into(), "volume0".to_owned()));
        changes.push(Change::Inventory(InventoryChange::Report(node.id.clone(), stored.into())));
    }
    for found in state.unclaimed_volumes() {
        let adopted = Volume { id: found.id.clone(), node: Some(found.node.id.clone()), ..volume("volume0", &[]) };
        changes.push(Change::Inventory(InventoryChange::Adopt(Box::new(adopted))));
    }
    for volume in state.volumes() {
        let with_node = [TransferStep::Copy, TransferStep::Moved, TransferStep::Restored, TransferStep::Discarded];
        let steps = state.nodes().flat_map(|node| with_node.map(|step| step(node.id.clone())));
        let steps = steps.chain([
            TransferStep::Lock("t".to_owned()),
            TransferStep::Abort(String::new()),
            TransferStep::BackedUp,
        ]);
        changes.extend(steps.map(|step| Change::TransferVolume {
            id: volume.id.clone(),
            version: volume.version,
            step,
        }));
    }
    changes
}

/// Random changes, of which half give way to one of the [`follow_ups`].
fn history() -> impl Strategy<Value = Vec<(Change, Option<Index>)>> {
    prop::collection::vec((change(), any::<Option<Index>>()), 0..120)
}

/// Returns the change that a step of a history makes in this state.
fn chosen(state: &State, (random, follow_up): &(Change, Option<Index>)) -> Change {
    let possible = if follow_up.is_some() && state.schema() >= SCHEMA_17 { follow_ups(state) } else { Vec::new() };
    as_the_api_has_it(state, follow_up.filter(|_| !possible.is_empty()).map_or(random, |it| it.get(&possible)))
}

/// Sets a service's generation as the API does: it increases exactly when the container spec changes.
fn as_the_api_has_it(state: &State, change: &Change) -> Change {
    let mut change = change.clone();
    if let Change::PutService { service, .. } = &mut change {
        service.generation = state
            .service(&service.id)
            .map_or(1, |known| known.generation + u64::from(known.spec.container != service.spec.container));
    }
    change
}

/// Numbers the kinds of changes. A new kind has to be added here, and then to the strategies above.
fn kind_of(change: &Change) -> usize {
    match change {
        Change::CreateCluster(_) => 0,
        Change::RaiseSchema(_) => 1,
        Change::SetLock(_) => 2,
        Change::BeginRotation(_) => 3,
        Change::AdvanceRotation { .. } => 4,
        Change::ConfirmTrust { .. } => 5,
        Change::AdmitManager(_) => 6,
        Change::SetManager { .. } => 7,
        Change::RemoveManager { .. } => 8,
        Change::AdmitNode { .. } => 9,
        Change::PutToken(_) => 10,
        Change::RevokeTokens { .. } => 11,
        Change::CreateOperator(_) => 12,
        Change::AdmitOperator { .. } => 13,
        Change::DeleteOperator { .. } => 14,
        Change::PutService { .. } => 15,
        Change::DeleteService { .. } => 16,
        Change::PutSecret { .. } => 17,
        Change::DeleteSecret { .. } => 18,
        Change::CreateVolume(_) => 19,
        Change::DeleteVolume { .. } => 20,
        Change::PutNode(_) => 21,
        Change::SetNode { .. } => 22,
        Change::DeleteNode { .. } => 23,
        Change::CreateContainer(_) => 24,
        Change::Create(_) => 25,
        Change::Assign { .. } => 26,
        Change::Refuse { .. } => 27,
        Change::Remove { .. } => 28,
        Change::Observe { .. } => 29,
        Change::DeleteContainer { .. } => 30,
        Change::Drain { .. } => 31,
        Change::PutIngress { .. } => 32,
        Change::DeleteIngress { .. } => 33,
        Change::SetIngressCertification { .. } => 34,
        Change::SetNodeDown { .. } => 35,
        Change::PutCertificate { .. } => 36,
        Change::SetCertification { .. } => 37,
        Change::DeleteCertificate { .. } => 38,
        Change::RebalanceService { .. } => 39,
        Change::RenameManager { .. } => 40,
        Change::EnrollNode { .. } => 41,
        Change::Image(_) => 52,
        Change::MarkApplied(_) => 42,
        Change::SetStackSupport { .. } => 43,
        Change::RollBack(_) => 44,
        Change::RestoreService { .. } => 45,
        Change::Stack(..) => 46,
        Change::Job(..) => 47,
        Change::TransferVolume { .. } => 48,
        Change::CreateEarlier { .. } => 49,
        Change::MoveDeployment { .. } => 50,
        Change::During(..) => 51,
        Change::UpdateOperator { .. } => 53,
        Change::Inventory(_) => 54,
        Change::DiscardCopies(..) => 55,
        Change::Notifier(_) => 56,
        Change::SetAgentSchema { .. } => 57,
        Change::Backup(_) => 58,
        Change::RemoveUnready { .. } => 59,
        Change::Incident(_) => 60,
        Change::Scale(_) => 61,
        Change::Session(_) => 62,
        Change::SetOverlay(_) => 63,
    }
}

#[test]
fn generated_histories_contain_every_kind_of_change() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let made = (0..3000).map(|_| change().new_tree(&mut runner).expect("a change").current());
    let mut kinds: BTreeSet<_> = made.map(|change| kind_of(&change)).collect();
    // Follow-ups count only if the state accepts them.
    for _ in 0..200 {
        let mut state = State { schema: Schema(SCHEMA), ..founded() };
        for step in history().new_tree(&mut runner).expect("a history").current() {
            let change = chosen(&state, &step);
            let kind = kind_of(&change);
            kinds.extend(apply(&mut state, [change])[0].is_ok().then_some(kind));
        }
    }
    assert_eq!(kinds, (0..64).collect());
}

proptest! {
    #[test]
    fn replaying_any_history_gives_an_identical_state(
        schema in prop::sample::select(&[OLDEST_WRITTEN_SCHEMA, SCHEMA][..]),
        steps in history(),
    ) {
        let mut one = State { schema: Schema(schema), ..founded() };
        let mut two = one.clone();
        let mut gone = BTreeSet::new();
        for (i, step) in steps.iter().enumerate() {
            let change = chosen(&one, step);
            // Ids are random: a new service never has the id of a deleted one.
            match &change {
                Change::PutService { service, .. } if gone.contains(&service.id) => continue,
                Change::PutService { service, .. } if schema_of(&service.stack) > one.schema() => continue,
                Change::PutService { service, .. } if service.spec.job.is_some() && one.schema() < SCHEMA_17 => continue,
                Change::DeleteService { id, .. } if one.service(id).is_some() => drop(gone.insert(id.clone())),
                _ => {}
            }
            let transaction = Transaction { changes: vec![change], ..Transaction::default() };
            prop_assert_eq!(one.apply(i as u64 + 1, &transaction), two.apply(i as u64 + 1, &transaction));
            if i % 7 == 3 {
                // Restore one of the states from a snapshot now and then.
                two = State::from_bytes(&two.to_bytes().expect("bytes")).expect("a state");
            }
        }
        prop_assert_eq!(one.to_bytes().expect("bytes"), two.to_bytes().expect("bytes"));
        // The indexes match the tables.
        for state in [&one, &two] {
            prop_assert_eq!(state.by_slot.len(), state.containers().count(), "a slot lists a deleted container");
            let subnets: BTreeSet<_> = state.nodes().map(|node| node.subnet_index).collect();
            prop_assert_eq!(subnets.len(), state.nodes().count(), "two nodes have one subnet");
            let addresses: BTreeSet<_> = state.services().map(|service| service.virtual_index).collect();
            prop_assert_eq!(addresses.len(), state.services().count(), "two services have one address");
            let mut queued: Vec<_> = state.queue_heads().flat_map(|head| state.queue_of(head)).collect();
            queued.sort_by_key(|container| container.id.clone());
            let waiting: Vec<_> = state.containers().filter(|c| c.is_live() && c.node.is_none()).collect();
            prop_assert_eq!(&queued, &waiting);
            prop_assert_eq!(state.waiting().collect::<Vec<_>>(), waiting);
            for node in state.nodes() {
                let indexed = state.containers_on(&node.id).count();
                prop_assert_eq!(indexed, state.containers().filter(|c| c.node.as_ref() == Some(&node.id)).count());
            }
            for service in state.services() {
                let indexed = state.containers_of(&service.id).count();
                prop_assert_eq!(indexed, state.containers().filter(|c| c.service == service.id).count());
                let named = state.service_named(&service.stack, &service.spec.name);
                prop_assert_eq!(named.map(|s| &s.id), Some(&service.id));
            }
            for container in state.containers() {
                prop_assert_eq!(container.stack(), &stack_of(container.service.as_str()));
                let of_service = state.containers_of(&container.service);
                let in_slot = of_service.filter(|c| c.slot == container.slot && c.pinned == container.pinned);
                prop_assert_eq!(state.containers_in_slot(container).collect::<Vec<_>>(), in_slot.collect::<Vec<_>>());
            }
            let objects: BTreeSet<_> = state.stacks().into_values().flatten().map(Object::id).collect();
            prop_assert!(state.applied.iter().all(|id| objects.contains(id.as_str())), "a mark outlives its object");
        }
    }
}
