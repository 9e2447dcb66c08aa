//! Objects and states for the tests of this crate, and of those above it.

pub mod stacks;

use std::collections::BTreeMap;

use warren_proto::v1;

use super::*;

/// An empty cluster.
pub fn founded() -> State {
    let network = ClusterNetwork::of_random(7);
    let (id, created_at) = ("cluster".to_owned(), Timestamp(0));
    let cluster = Cluster { id, created_at, network, authority: None, lock: None, rotation: None, overlay: None };
    State { cluster: Some(Arc::new(cluster)), ..State::default() }
}

pub fn service(id: &str, name: &str, replicas: u32) -> Service {
    let spec = v1::ServiceSpec {
        name: name.to_owned(),
        mode: Mode::Replicated(replicas).into(),
        container: Some(v1::ContainerSpec { image: "demo".to_owned(), ..Default::default() }),
        ..Default::default()
    };
    Service {
        id: id.into(),
        stack: Stack::DEFAULT,
        version: 0,
        created_at: Timestamp(1),
        updated_at: Timestamp(1),
        generation: 1,
        virtual_index: 0,
        trace: String::new(),
        spec: spec.try_into().expect("a valid spec"),
    }
}

pub fn node(id: &str, cpu_millis: u64, memory_bytes: u64) -> Node {
    let resources = Amounts { cpu_millis, memory_bytes };
    let description = Description { hostname: id.to_owned(), resources, ..Description::default() };
    Node {
        id: id.into(),
        version: 0,
        created_at: Timestamp(1),
        description,
        subnet_index: 0,
        availability: Availability::Active,
        supports_stacks: true,
        agent_schema: None,
        labels: BTreeMap::new(),
    }
}

/// A volume without a node, whose name is also its id.
pub fn volume(name: &str, options: &[(&str, &str)]) -> Volume {
    Volume {
        id: name.into(),
        version: 0,
        stack: Stack::DEFAULT,
        name: name.to_owned(),
        options: options.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect(),
        labels: BTreeMap::new(),
        created_at: Timestamp(1),
        node: None,
        exclusive: false,
        transfers: TransferState::default(),
        attached: None,
    }
}

/// Turns nightly backups on, at the epoch.
pub fn enable_backups() -> Change {
    let settings = v1::BackupSettings { schedule: "0 3 * * *".to_owned(), ..Default::default() };
    let keys = Sealed { key: String::new(), value: String::new() };
    let setup = BackupSetup { settings, keys, scheduled_until: Timestamp(0), since: Timestamp(0) };
    Change::Backup(BackupChange::Enable(Box::new(setup)))
}

/// Records the nightly backup of a day since the epoch, which is also its id. A volume like `!data` has failed.
pub fn nightly_backup(day: u64, volumes: &[&str]) -> Change {
    let copy = |name: &&str| match name.strip_prefix('!') {
        Some(name) => v1::VolumeBackup { name: name.to_owned(), error: "no room".to_owned(), ..Default::default() },
        None => v1::VolumeBackup { name: (*name).to_owned(), snapshot: "s".to_owned(), ..Default::default() },
    };
    let at = Some(Timestamp((day * 24 + 3) * 3_600_000).to_proto());
    let mut backup = v1::Backup {
        id: day.to_string(),
        cluster_id: "cluster-00000000".to_owned(),
        started_at: at,
        ended_at: at,
        volumes: volumes.iter().map(copy).collect(),
        state_snapshot: "s".to_owned(),
        ..Default::default()
    };
    backup.set_state(if backup.failure().is_some() { v1::BackupState::Partial } else { v1::BackupState::Succeeded });
    Change::Backup(BackupChange::Record(Box::new(backup)))
}

/// A service's current revision.
pub fn revision(service: &Service) -> Arc<Revision> {
    Arc::new(Revision {
        service: service.id.clone(),
        stack: service.stack.clone(),
        number: service.generation,
        made_at: 0,
        spec: service.spec.container.clone(),
        resources: service.spec.resources,
        ports: service.spec.ports.clone(),
        constraints: service.spec.constraints.clone(),
        values: BTreeMap::new(),
    })
}

pub fn container(id: &str, service: &Service, slot: u32, created_at: u64) -> Container {
    Container {
        id: id.into(),
        version: 0,
        service: service.id.clone(),
        service_name: service.spec.name.clone(),
        slot,
        pinned: None,
        node: None,
        created_at: Timestamp(created_at),
        created_in: None,
        desired: Desired::Running,
        status: Status::new(ContainerState::New, "", Timestamp(created_at)),
        revision: revision(service),
        failures: 0,
        root: None,
        predecessor: None,
        is_scaled_in: false,
    }
}

/// Applies changes, each as a transaction of its own.
pub fn apply(state: &mut State, changes: impl IntoIterator<Item = Change>) -> Vec<Reply> {
    changes
        .into_iter()
        .map(|change| {
            let index = state.revision() + 1;
            state.apply(index, &Transaction { changes: vec![change], ..Transaction::default() })
        })
        .collect()
}

pub fn put(service: Service) -> Change {
    Change::PutService { service: Box::new(service), expected: Expected::Any }
}

pub fn observe(id: &str, node: &str, state: ContainerState, at: u64) -> Change {
    let mut status = Status::new(state, "", Timestamp(at));
    if state.is_terminal() {
        status.finished_at = Some(Timestamp(at));
    }
    Change::Observe { id: id.into(), node: node.into(), status: Box::new(status) }
}

pub(crate) fn by_root(changes: Vec<Change>) -> Transaction {
    let actor = Actor { id: "root".to_owned(), role: "admin".to_owned(), address: "here".to_owned() };
    Transaction { origin: Some(Origin { actor, at: Timestamp(9) }), changes, ..Transaction::default() }
}

/// All fields that the spec of a service had in schema 16, but for its name and image.
pub fn full_spec() -> serde_json::Value {
    serde_json::json!({
        "labels": {"a": "b"}, "replicated": {"replicas": 3}, "container": {"env": {"KEY": "hidden"}},
        "resources": {"limits": {"cpuMillis": 500, "memoryBytes": 256 << 20}},
        "restart": {"condition": "RESTART_CONDITION_ON_FAILURE", "maxAttempts": 2},
        "ports": [{"containerPort": 80}], "endpointMode": "ENDPOINT_MODE_DNSRR",
        "constraints": ["node.labels.zone == eu"], "lostAfter": "120s", "drainDelay": "0s",
        "updateConfig": {"order": "UPDATE_ORDER_STOP_FIRST", "monitor": "1.5s"},
    })
}
