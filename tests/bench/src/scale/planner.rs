//! The scheduler and the state on one thread, without Raft.

use std::{collections::BTreeMap, time::Instant};

use warren_manager::{
    clock::Timestamp,
    control::{liveness::Health, scheduler},
    ids::ContainerId,
    state::{
        Amounts, Availability, Change, Cluster, ClusterNetwork, Description, Expected, NewContainer, SCHEMA, Service,
        State, Transaction,
    },
};
use warren_proto::v1::{self, service_spec};
use warren_spec::PROJECT_LABEL;

use super::{CONTAINERS, NODES};
use crate::{
    measuring::median,
    report::{Table, count, millis, per_second},
};

/// Number of services with one container each. Limited because each takes a virtual address, of which a cluster has
/// 65,534.
const DISTINCT_SERVICES: u32 = 50_000;

fn node(number: usize) -> warren_manager::state::Node {
    let resources = Amounts { cpu_millis: 64_000, memory_bytes: 1 << 38 };
    let hostname = format!("node-{number:05}");
    warren_manager::state::Node {
        id: format!("n{number:05}").as_str().into(),
        version: 0,
        created_at: Timestamp(1),
        description: Description { hostname, resources, ..Description::default() },
        subnet_index: 0,
        supports_stacks: true,
        agent_schema: None,
        availability: Availability::Active,
        labels: BTreeMap::new(),
    }
}

/// Returns a spec without name and mode, whose environment has this many bytes.
fn template(environment: usize) -> v1::ServiceSpec {
    let reservations = Some(v1::ResourceAmounts { cpu_millis: 10, memory_bytes: 1 << 20 });
    let env = [("TEXT".to_owned(), "x".repeat(environment))].into();
    v1::ServiceSpec {
        container: Some(v1::ContainerSpec { image: "demo".to_owned(), env, ..Default::default() }),
        resources: Some(v1::Resources { reservations, limits: None }),
        ..Default::default()
    }
}

/// Like [`template`], for a Compose service that mounts `.:/code`. Each of its containers looks for what an earlier one
/// of its slot has left on a node.
fn compose_template() -> v1::ServiceSpec {
    let mut spec = template(0);
    spec.labels.insert(PROJECT_LABEL.to_owned(), "bench".to_owned());
    spec.container.get_or_insert_default().mounts.push(v1::Mount {
        r#type: v1::MountType::Files.into(),
        source: ".".to_owned(),
        target: "/code".to_owned(),
        ..Default::default()
    });
    spec
}

fn service(number: u32, replicas: u32, template: &v1::ServiceSpec) -> Service {
    let spec = v1::ServiceSpec {
        name: format!("s{number:05}"),
        mode: Some(service_spec::Mode::Replicated(v1::Replicated { replicas: replicas.into() })),
        ..template.clone()
    };
    Service {
        id: format!("s{number:05}").as_str().into(),
        version: 0,
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        generation: 1,
        virtual_index: 0,
        trace: String::new(),
        stack: Default::default(),
        spec: spec.try_into().expect("a valid spec"),
    }
}

/// Builds a cluster with nodes, services and pending containers.
fn waiting(services: u32, replicas: u32, template: &v1::ServiceSpec) -> State {
    let mut state = State::default();
    let cluster = Cluster {
        id: "bench".to_owned(),
        created_at: Timestamp(1),
        network: ClusterNetwork::of_random(1),
        authority: None,
        lock: None,
        rotation: None,
        overlay: None,
    };
    let mut changes = vec![Change::CreateCluster(Box::new(cluster)), Change::RaiseSchema(SCHEMA)];
    changes.extend((0..NODES).map(|number| Change::PutNode(Box::new(node(number)))));
    for number in 0..services {
        let made = service(number, replicas, template);
        changes.extend((1..=replicas).map(|slot| {
            Change::Create(NewContainer {
                id: ContainerId::from(format!("c{number:05}-{slot:06}")),
                service: made.id.clone(),
                generation: 1,
                slot,
                pinned: None,
                failures: 0,
                beside: None,
                starts_after: false,
                at: Timestamp(1),
            })
        }));
        let at = changes.len() - replicas as usize;
        changes.insert(at, Change::PutService { service: Box::new(made), expected: Expected::Absent });
    }
    state.apply(1, &Transaction { changes, ..Transaction::default() }).expect("all of it is possible");
    state
}

/// Measures scheduling decisions alone, without committing them.
pub(super) fn placements() -> Table {
    let rate = |services, replicas, template| {
        let state = waiting(services, replicas, &template);
        let mut rates: Vec<_> = (0..5)
            .map(|_| {
                let began = Instant::now();
                let plan = scheduler::plan(&state, |_| Health::Ready);
                assert_eq!(plan.assignments.len(), (services * replicas) as usize);
                plan.assignments.len() as f64 / began.elapsed().as_secs_f64()
            })
            .collect();
        median(&mut rates)
    };
    let one = rate(1, CONTAINERS, template(0));
    let with_files = rate(1, CONTAINERS, compose_template());
    let distinct = rate(DISTINCT_SERVICES, 1, template(0));

    let title = format!("the scheduler alone, with {NODES} nodes; median of 5");
    let mut table = Table::new("scale", &title, &["containers assigned"]);
    table.row(&format!("one service with {} containers", count(CONTAINERS.into())), [per_second(one)]);
    table.row("the same as a Compose service that can write to its project's files", [per_second(with_files)]);
    table.row(&format!("{} services with one container each", count(DISTINCT_SERVICES.into())), [per_second(distinct)]);
    table
}

/// Measures restoring the snapshot that a manager reads when it starts.
pub(super) fn snapshot() -> Table {
    const SIZE: u32 = 10_000;
    const ENVIRONMENT: usize = 100 << 10;
    let bytes = waiting(1, SIZE, &template(ENVIRONMENT)).to_bytes().expect("a snapshot");
    let mut restored: Vec<_> = (0..5)
        .map(|_| {
            let began = Instant::now();
            let state = State::from_bytes(&bytes).expect("a state");
            assert_eq!(state.containers().count(), SIZE as usize);
            began.elapsed().as_secs_f64()
        })
        .collect();

    let title =
        format!("a snapshot of {} containers with {} KiB of environment", count(SIZE.into()), ENVIRONMENT >> 10);
    let mut table = Table::new("scale", &title, &["result"]);
    table.row("size, uncompressed", [format!("{:.1} MB", bytes.len() as f64 / 1e6)]);
    table.row("time to restore it, median of 5", [millis(median(&mut restored) * 1e3)]);
    table
}
