//! Converts between the API's messages and the state's types.

use std::{collections::BTreeSet, time::Duration};

use warren_manager_planner::status::placed;
pub(crate) use warren_manager_planner::status::{desired, newest, of as status};
use warren_proto::v1;

pub(crate) use crate::state::duration;
use crate::{
    clock::Timestamp,
    control::{
        dependencies,
        liveness::{Condition, Health, Standing},
    },
    ids::NodeId,
    state::{
        Actor, Amounts, Availability, Container, ContainerState, Description, Desired, Node, Probes, Readiness,
        Service, State, Status, Timing, Volume, tcp_ports,
    },
};

pub(crate) fn wire_duration(duration: Duration) -> pbjson_types::Duration {
    pbjson_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: duration.subsec_nanos() as i32,
    }
}

/// Converts each item to text.
pub(crate) fn text(list: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    list.into_iter().map(|item| item.to_string()).collect()
}

/// Converts the actor of an event; `None` for the cluster itself.
pub(crate) fn actor(actor: &Actor) -> Option<v1::Actor> {
    let Actor { id, role, address } = actor.clone();
    (*actor != Actor::default()).then_some(v1::Actor { id, role, address })
}

/// Describes a node if the leader receives no heartbeats from it.
pub(crate) fn silent_node(node: &NodeId, state: &State, health: Health) -> Option<v1::SilentNode> {
    let hostname = state.node(node).filter(|_| !health.is_reachable())?.description.hostname.clone();
    Some(v1::SilentNode { id: node.to_string(), hostname, down: health == Health::Down })
}

/// Converts a service, including the numbers of its containers.
#[must_use]
pub(crate) fn service(service: &Service, state: &State, health: impl Fn(&NodeId) -> Health) -> v1::Service {
    let placed = placed(service, state);
    let nodes: BTreeSet<_> = placed.iter().filter_map(|container| container.node.as_ref()).collect();
    v1::Service {
        id: service.id.to_string(),
        version: service.version,
        created_at: Some(service.created_at.to_proto()),
        updated_at: Some(service.updated_at.to_proto()),
        spec: Some(service.spec.to_proto()),
        status: Some(status(service, state, &health)),
        silent_nodes: nodes.into_iter().filter_map(|node| silent_node(node, state, health(node))).collect(),
        virtual_addresses: text(state.virtual_addresses_of(service)),
        revision: service.generation,
        stack: service.stack.to_proto(),
        unmet_dependency: dependencies::holding_up(state, service).map(|it| it.to_string()).unwrap_or_default(),
        deployment: state.deployment(&service.id).map(|deployment| deployment.to_proto()),
        scale_warning: String::new(),
        written_files: Vec::new(),
        scaling: state.scaling(&service.id).map(|scaling| v1::Scaling {
            phase: scaling.phase.into(),
            last_change: scaling.last_change.clone(),
            changed_at: Some(scaling.changed_at.to_proto()),
            remark: String::new(),
        }),
    }
}

fn wire_state(state: ContainerState) -> v1::ContainerState {
    match state {
        ContainerState::New => v1::ContainerState::New,
        ContainerState::Pending => v1::ContainerState::Pending,
        ContainerState::Assigned => v1::ContainerState::Assigned,
        ContainerState::Accepted => v1::ContainerState::Accepted,
        ContainerState::Preparing => v1::ContainerState::Preparing,
        ContainerState::Starting => v1::ContainerState::Starting,
        ContainerState::Running => v1::ContainerState::Running,
        ContainerState::Complete => v1::ContainerState::Complete,
        ContainerState::Shutdown => v1::ContainerState::Shutdown,
        ContainerState::Failed => v1::ContainerState::Failed,
        ContainerState::Rejected => v1::ContainerState::Rejected,
    }
}

fn timing(wire: Option<v1::Timing>) -> Timing {
    wire.map_or_else(Timing::default, |wire| Timing {
        create_ns: wire.create_nanos,
        start_ns: wire.start_nanos,
        stop_ns: wire.stop_nanos,
        ready_ns: wire.ready_nanos,
        pull_ns: wire.pull_nanos,
        unpack_ns: wire.unpack_nanos,
        network_ns: wire.network_nanos,
        volumes_ns: wire.volumes_nanos,
        healthy_ns: wire.healthy_nanos,
    })
}

fn wire_timing(timing: Timing) -> v1::Timing {
    v1::Timing {
        create_nanos: timing.create_ns,
        start_nanos: timing.start_ns,
        stop_nanos: timing.stop_ns,
        ready_nanos: timing.ready_ns,
        pull_nanos: timing.pull_ns,
        unpack_nanos: timing.unpack_ns,
        network_nanos: timing.network_ns,
        volumes_nanos: timing.volumes_ns,
        healthy_nanos: timing.healthy_ns,
    }
}

/// Maximum length in bytes of an agent's messages about a container. They are stored in the Raft log and shown to all
/// clients.
const MAX_WORDS: usize = 1024;

/// Truncates an agent's message.
fn beginning(words: String) -> String {
    let mut words = v1::ExecFailed::without_arguments(words);
    if words.len() > MAX_WORDS {
        words.truncate(words.floor_char_boundary(MAX_WORDS));
        words.push('\u{2026}');
    }
    words
}

/// Converts a status that an agent reports; `None` for states that only managers set.
#[must_use]
pub(crate) fn observed_status(wire: v1::ContainerStatus) -> Option<Status> {
    let state = match wire.state() {
        v1::ContainerState::Accepted => ContainerState::Accepted,
        v1::ContainerState::Preparing => ContainerState::Preparing,
        v1::ContainerState::Starting => ContainerState::Starting,
        v1::ContainerState::Running => ContainerState::Running,
        v1::ContainerState::Complete => ContainerState::Complete,
        v1::ContainerState::Shutdown => ContainerState::Shutdown,
        v1::ContainerState::Failed => ContainerState::Failed,
        v1::ContainerState::Rejected => ContainerState::Rejected,
        _ => return None,
    };
    let time = |wire: Option<pbjson_types::Timestamp>| wire.as_ref().map(Timestamp::from_proto);
    Some(Status {
        state,
        message: beginning(wire.message),
        changed_at: time(wire.changed_at).unwrap_or_default(),
        exit_code: wire.exit_code,
        started_at: time(wire.started_at),
        finished_at: time(wire.finished_at),
        pid: wire.pid,
        kernel: timing(wire.kernel),
        runtime: timing(wire.runtime),
        oom_killed: wire.oom_killed,
        signal_ignored: wire.signal_ignored,
        addresses: wire.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        health: v1::Health::try_from(wire.health).unwrap_or_default(),
        health_message: beginning(wire.health_message),
        readiness: wire.readiness.map(|ready| Readiness {
            ipv4: ready.ipv4,
            ipv6: ready.ipv6,
            message: beginning(ready.message),
            since: Timestamp::default(),
        }),
        restarts: wire.restarts,
        failures: wire.failures,
        downloading: wire.downloading,
        startup: wire.startup.map(|mut startup| {
            // The declared ports, and one other.
            startup.listened_ports.truncate(warren_spec::MAX_PORTS + 1);
            startup
        }),
        image_digest: Some(wire.image_digest).filter(|digest| warren_spec::is_digest(digest)).unwrap_or_default(),
        written_copies: wire
            .written_copies
            .into_iter()
            .filter(|copy| is_plausible_copy(&copy.id, &copy.target))
            .take(MAX_COPIES)
            .collect(),
    })
}

/// Most written copies in the status of one container.
const MAX_COPIES: usize = 100;

/// Whether a node may report a copy with this id and path. When it is deleted, all nodes take its id for the name of a
/// directory.
pub(crate) fn is_plausible_copy(id: &str, path: &str) -> bool {
    let number = id.strip_prefix(warren_spec::files::COPY_ID_PREFIX).unwrap_or_default();
    number.len() == 32 && number.bytes().all(|byte| byte.is_ascii_hexdigit()) && path.len() <= 4096
}

fn wire_status(status: &Status) -> v1::ContainerStatus {
    v1::ContainerStatus {
        state: wire_state(status.state).into(),
        message: status.message.clone(),
        changed_at: Some(status.changed_at.to_proto()),
        exit_code: status.exit_code,
        started_at: status.started_at.map(Timestamp::to_proto),
        finished_at: status.finished_at.map(Timestamp::to_proto),
        pid: status.pid,
        kernel: Some(wire_timing(status.kernel)),
        runtime: Some(wire_timing(status.runtime)),
        oom_killed: status.oom_killed,
        signal_ignored: status.signal_ignored,
        addresses: text(&status.addresses),
        health: status.health.into(),
        health_message: status.health_message.clone(),
        readiness: status.readiness.as_ref().map(|ready| v1::Readiness {
            ipv4: ready.ipv4,
            ipv6: ready.ipv6,
            message: ready.message.clone(),
            since: Some(ready.since).filter(|since| *since > Timestamp::default()).map(Timestamp::to_proto),
        }),
        restarts: status.restarts,
        failures: status.failures,
        image_digest: status.image_digest.clone(),
        written_copies: status.written_copies.clone(),
        downloading: status.downloading,
        startup: status.startup.clone(),
    }
}

fn wire_desired(desired: Desired) -> v1::ContainerState {
    match desired {
        Desired::Running => v1::ContainerState::Running,
        Desired::Draining => v1::ContainerState::Draining,
        Desired::Removed => v1::ContainerState::Removed,
    }
}

/// Converts a container.
#[must_use]
pub(crate) fn container(container: &Container) -> v1::Container {
    v1::Container {
        id: container.id.to_string(),
        version: container.version,
        service_id: container.service.to_string(),
        service_name: container.service_name.clone(),
        slot: container.slot,
        node_id: container.node.as_ref().map(ToString::to_string).unwrap_or_default(),
        created_at: Some(container.created_at.to_proto()),
        desired_state: wire_desired(container.desired).into(),
        status: Some(wire_status(&container.status)),
        spec: Some(v1::ContainerSpec::clone(&container.revision.spec)),
        resources: Some(container.revision.resources.into()),
        revision: container.revision.number,
        failures: container.failures,
        stack: container.stack().to_proto(),
        // Callers that know the current time and the health of nodes set these.
        next_try_at: None,
        silent_node: None,
    }
}

/// Converts a container for its agent.
#[must_use]
pub(crate) fn assignment(container: &Container, state: &State) -> v1::Assignment {
    let runs = container.desired != Desired::Removed;
    let inherited =
        state.inheritance(container).into_iter().filter(|(_, copy)| container.node.as_ref() == Some(&copy.node));
    let at_most_once = state.run(&container.service, container.slot).map(|_| true);
    v1::Assignment {
        container_id: container.id.to_string(),
        service_id: container.service.to_string(),
        service_name: container.qualified_service_name(),
        slot: container.slot,
        // The agent needs no spec to stop the container.
        spec: runs.then(|| v1::ContainerSpec::clone(&container.revision.spec)),
        resources: Some(container.revision.resources.into()),
        // A draining container keeps running: draining only affects connections to it, which is not the agent's
        // concern.
        desired_state: if runs { v1::ContainerState::Running } else { v1::ContainerState::Removed }.into(),
        volumes: state.mounted_volumes(container).map(|volume| self::volume(volume, &[])).collect(),
        tcp_ports: tcp_ports(&container.revision.ports).into_iter().collect(),
        restart: state.service(&container.service).map(|service| service.spec.restart),
        failures: container.failures,
        traceparent: state.trace_of(container).to_owned(),
        inherited_copies: inherited.map(|(mount, copy)| (mount.target.clone(), copy.id.to_string())).collect(),
        predecessor: container.predecessor.as_ref().map(ToString::to_string).unwrap_or_default(),
        root_id: container.root.as_ref().map(ToString::to_string).unwrap_or_default(),
        ipv6_for_ports: ipv6_for_ports(&container.revision.spec, &container.revision.ports),
        at_most_once,
        has_started: at_most_once.filter(|_| container.status.state >= ContainerState::Starting),
    }
}

/// Docker publishes the ports of an IPv4 container over IPv6 too, with a proxy. The kernel cannot forward between the
/// families, so here the container needs an address.
pub(crate) fn ipv6_for_ports(spec: &v1::ContainerSpec, ports: &[v1::Port]) -> Option<bool> {
    let publishes = ports.iter().any(v1::Port::is_public);
    (spec.ipv4_only && spec.docker_defaults && publishes).then_some(true)
}

/// Converts a volume. `used_by` lists the services that use it.
#[must_use]
pub(crate) fn volume(volume: &Volume, used_by: &[String]) -> v1::Volume {
    v1::Volume {
        id: volume.id.to_string(),
        version: volume.version,
        name: volume.name.clone(),
        driver: "local".to_owned(),
        driver_options: volume.options.clone(),
        labels: volume.labels.clone(),
        created_at: Some(volume.created_at.to_proto()),
        node_id: volume.node.as_ref().map(ToString::to_string).unwrap_or_default(),
        exclusive: volume.exclusive,
        used_by: used_by.to_vec(),
        stack: volume.stack.to_proto(),
        attached: volume.attached,
    }
}

/// Converts an agent's description of its node.
#[must_use]
pub(crate) fn description(wire: v1::NodeDescription) -> Description {
    let probes = wire.probes.unwrap_or_default();
    Description {
        hostname: wire.hostname,
        labels: wire.labels,
        resources: wire.resources.unwrap_or_default().into(),
        agent_version: wire.agent_version,
        architecture: wire.architecture,
        kernel: wire.kernel,
        probes: Probes { lifecycle: probes.lifecycle, dns: probes.dns, message: probes.message },
        address: wire.address.parse().ok(),
        wireguard_public_key: wire.wireguard_public_key,
        // The leader finds that out.
        public_address: None,
    }
}

/// Converts a node, including what is reserved on it.
#[must_use]
pub(crate) fn node(node: &Node, state: &State, standing: Standing, conditions: &[Condition]) -> v1::Node {
    let (mut reserved, mut containers) = (Amounts::default(), 0);
    for container in state.containers_on(&node.id).filter(|container| container.holds_resources()) {
        reserved.cpu_millis += container.revision.resources.reservations.cpu_millis;
        reserved.memory_bytes += container.revision.resources.reservations.memory_bytes;
        containers += 1;
    }
    let (status, status_message) = match standing.health {
        Health::Unknown => (v1::NodeStatus::Unspecified, "no heartbeat since the leader changed".to_owned()),
        Health::Ready => (v1::NodeStatus::Ready, String::new()),
        Health::Unsteady => {
            (v1::NodeStatus::Ready, "it went down too often lately: it gets no new containers for a while".to_owned())
        }
        Health::NotReady => (v1::NodeStatus::NotReady, described(conditions.iter().filter(|it| it.blocks))),
        Health::Down => {
            let seconds = standing.down_for.as_secs();
            (v1::NodeStatus::Down, format!("no heartbeat from its agent; down for at least {seconds} s"))
        }
    };
    let description = &node.description;
    v1::Node {
        id: node.id.to_string(),
        version: node.version,
        created_at: Some(node.created_at.to_proto()),
        description: Some(v1::NodeDescription {
            hostname: description.hostname.clone(),
            labels: description.labels.clone(),
            resources: Some(description.resources.into()),
            agent_version: description.agent_version.clone(),
            architecture: description.architecture.clone(),
            kernel: description.kernel.clone(),
            probes: Some(v1::ProbeReport {
                lifecycle: description.probes.lifecycle,
                dns: description.probes.dns,
                message: description.probes.message.clone(),
            }),
            address: description.address.map(|address| address.to_string()).unwrap_or_default(),
            wireguard_public_key: description.wireguard_public_key.clone(),
            public_address: description.public_address.map(|address| address.to_string()).unwrap_or_default(),
        }),
        status: status.into(),
        status_message,
        reach: None,
        reserved: Some(reserved.into()),
        containers,
        subnets: text(state.subnets_of(node)),
        availability: match node.availability {
            Availability::Active => v1::Availability::Active,
            Availability::Cordoned => v1::Availability::Cordoned,
            Availability::Drained => v1::Availability::Drained,
        }
        .into(),
        labels: node.all_labels(),
        conditions: conditions.iter().map(condition).collect(),
    }
}

fn condition(condition: &Condition) -> v1::NodeCondition {
    v1::NodeCondition {
        r#type: condition.kind.clone(),
        message: condition.message.clone(),
        since: Some(condition.since.to_proto()),
        blocks_scheduling: condition.blocks,
    }
}

/// Describes conditions of a node in one line.
pub(crate) fn described<'a>(conditions: impl IntoIterator<Item = &'a Condition>) -> String {
    text(conditions).join("; ")
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::messages::validate;

    #[test]
    fn errors_of_runtimes_quote_no_arguments() {
        for (error, expected) in [
            (r#"exec: "db": executable file not found in $PATH"#, r#"exec: "db": executable file not found in $PATH"#),
            (
                r#"exec: "db -k 7": executable file not found in $PATH"#,
                r#"exec: "db ...": executable file not found in $PATH"#,
            ),
            (r#"exec: "K=7/8": stat K=7/8: no such file or directory"#, r#"exec: "K ...": no such file or directory"#),
            (r#"exec: "/opt/My App/run": permission denied"#, r#"exec: "/opt/My ...": permission denied"#),
            ("executable file `db -k 7` not found in $PATH", "executable file `db ...` not found in $PATH"),
        ] {
            assert_eq!(beginning(error.to_owned()), expected);
        }
    }

    /// Fuzzes the messages that agents, joining machines and operators send.
    #[test]
    fn arbitrary_input_is_parsed_or_rejected() {
        let status = v1::ContainerStatus {
            state: v1::ContainerState::Running.into(),
            message: "it runs".to_owned(),
            changed_at: Some(pbjson_types::Timestamp { seconds: 1, nanos: 2 }),
            addresses: vec!["10.128.0.2".to_owned(), "fd00::2".to_owned()],
            ..Default::default()
        };
        let resources = v1::ResourceAmounts { cpu_millis: 1000, memory_bytes: 1 << 30 };
        let node = v1::NodeDescription {
            hostname: "node-1".to_owned(),
            labels: [("zone".to_owned(), "eu".to_owned())].into(),
            resources: Some(resources),
            address: "192.0.2.1".to_owned(),
            ..Default::default()
        };
        let container = v1::ContainerSpec {
            image: "registry.example/web:1".to_owned(),
            command: vec!["sh".to_owned()],
            env: [("A".to_owned(), "b".to_owned())].into(),
            stop_timeout: Some(pbjson_types::Duration { seconds: 3, nanos: 4 }),
            user: "1:2".to_owned(),
            mounts: vec![v1::Mount {
                r#type: 2,
                source: "/srv".to_owned(),
                target: "/x".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let service = v1::ServiceSpec {
            name: "web".to_owned(),
            container: Some(container),
            ports: vec![v1::Port { container_port: 80, host_port: 8080, ..Default::default() }],
            constraints: vec!["node.labels.zone==eu".to_owned()],
            ..Default::default()
        };
        let good = [status.encode_to_vec(), node.encode_to_vec(), service.encode_to_vec()];
        let good: Vec<_> = good.iter().map(Vec::as_slice).collect();
        let policy = validate::Policy::default();
        warren_fuzz::fuzz(&good, |bytes| {
            if let Ok(status) = v1::ContainerStatus::decode(bytes)
                && let Some(status) = observed_status(status)
            {
                assert!(status.message.len() <= MAX_WORDS + 3 && status.health_message.len() <= MAX_WORDS + 3);
                let _ = status.changed_at.shifted(i64::MIN).to_proto();
                let _ = status.changed_at.shifted(i64::MAX).to_proto();
            }
            if let Ok(wire) = v1::NodeDescription::decode(bytes) {
                let _ = validate::description(&description(wire), None);
            }
            if let Ok(spec) = v1::ServiceSpec::decode(bytes) {
                let _ = validate::service_spec(Some(spec), &policy);
            }
        });
    }
}
