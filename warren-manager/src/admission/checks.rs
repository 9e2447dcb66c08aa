//! Checks of a service's spec against the cluster's other objects and its nodes.

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1;
use warren_spec::Stack;

use crate::{
    admission::{
        Admission,
        ports::{self, FreeOn},
        secrets::check_variable,
    },
    error::Error,
    ids::NodeId,
    messages::validate::{self, Invalid},
    state::{Mode, Rejection, Service, ServiceSpec, State, protocol_name},
};

/// Validates the spec of a service or job for the current task's caller, and fills in its defaults.
pub(crate) fn validated(
    admission: &Admission,
    stack: &Stack,
    spec: Option<v1::ServiceSpec>,
) -> Result<ServiceSpec, Error> {
    let label =
        spec.as_ref().map(|spec| format!("{} {:?}", spec.kind().word(), stack.qualify(&spec.name))).unwrap_or_default();
    validate::service_spec(spec, &admission.policy).map_err(|invalid| Error::invalid_or_denied(invalid, &label))
}

/// Checks whether this state and its nodes allow a validated spec. `before` is the service's current spec.
pub(crate) fn check(
    admission: &Admission,
    state: &State,
    stack: &Stack,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Error> {
    check_schema(state, spec)?;
    check_kind(state, stack, spec, before)?;
    check_strategy(state, stack, spec)?;
    check_replicas(state, stack, spec)?;
    check_networks(stack, spec)?;
    check_shared_network(state, stack, spec)?;
    check_volumes(state, stack, spec, before)?;
    check_variables(admission, state, stack, spec)?;
    check_names(state, stack, spec, before)?;
    check_hostname(state, stack, spec, before)?;
    check_ports(admission, state, stack, spec, before)
}

/// Checks that all managers support the spec's fields. New fields cannot be used while a manager has an earlier
/// version.
fn check_schema(state: &State, spec: &ServiceSpec) -> Result<(), Error> {
    match spec.since() {
        Some((since, field)) if state.schema() < since => Err(Invalid::unsupported(field).into()),
        _ => Ok(()),
    }
}

/// Checks that a service does not take the place of a job, or the other way round.
fn check_kind(state: &State, stack: &Stack, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Invalid> {
    let known = before.or_else(|| state.service_named(stack, &spec.name).map(|known| &known.spec));
    let Some(known) = known.filter(|known| known.kind() != spec.kind()) else { return Ok(()) };
    let (was, is) = (known.kind().word(), spec.kind().word());
    Err(Invalid::new("spec.name", format!("{:?} is a {was}, which cannot become a {is}", known.name)))
}

/// Checks that old and new containers can run side by side if the strategy needs that.
fn check_strategy(state: &State, stack: &Stack, spec: &ServiceSpec) -> Result<(), Invalid> {
    match state.always_stops_first(stack, spec) {
        Some(why) if spec.update_policy().strategy != v1::DeploymentStrategy::Rolling => {
            let why = format!("must be rolling, because old and new containers cannot run side by side: {why}");
            Err(Invalid::new("spec.update_config.strategy", why))
        }
        _ => Ok(()),
    }
}

/// Checks that the autoscaler would not give data a second writer.
fn check_replicas(state: &State, stack: &Stack, spec: &ServiceSpec) -> Result<(), Invalid> {
    match state.single_writer_of(stack, spec).filter(|_| spec.autoscale.is_some() && spec.max_slots() > 1) {
        Some(storage) => Err(Invalid::new(
            "spec.autoscale.max_replicas",
            format!("must be 1, because the service is the single writer of {storage}"),
        )),
        None => Ok(()),
    }
}

/// Checks that networks are asked for only outside of the stack `default`, whose services all reach each other.
fn check_networks(stack: &Stack, spec: &ServiceSpec) -> Result<(), Invalid> {
    if stack.is_default() && (spec.internal || !spec.networks.is_empty()) {
        let field = if spec.internal { "spec.internal" } else { "spec.networks" };
        return Err(Invalid::new(field, "needs a stack other than default"));
    }
    Ok(())
}

/// Checks that a service can join the network namespace of another, and that others can still join its own.
fn check_shared_network(state: &State, stack: &Stack, spec: &ServiceSpec) -> Result<(), Invalid> {
    const FIELD: &str = "spec.container.network_of";
    const OWNER: &str = "must be a service with one replica and a network of its own";
    if let Some(owner) = state.service_named(stack, &spec.container.network_of) {
        if !owner.spec.can_have_guests() {
            return Err(Invalid::new(FIELD, format!("{:?} {OWNER}", owner.spec.name)));
        }
        if !spec.is_single() && spec.mode != Mode::Job {
            return Err(Invalid::new(FIELD, "is only for a job, or a service with one replica"));
        }
    }
    match state.guests_of(stack, &spec.name).next().filter(|_| !spec.can_have_guests()) {
        Some(guest) => Err(Invalid::new("spec", format!("{OWNER}, because {} joins that network", guest.spec.name))),
        None => Ok(()),
    }
}

/// Checks that one node has all of a service's volumes. A service whose volumes are being moved one by one can still
/// be changed in other ways.
fn check_volumes(
    state: &State,
    stack: &Stack,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Invalid> {
    let had: BTreeSet<_> =
        before.iter().flat_map(|it| state.volumes_of(stack, &it.container)).map(|it| &it.id).collect();
    let local = state.volumes_of(stack, &spec.container).filter(|volume| volume.is_local());
    let mut placed: Vec<_> = local.filter_map(|volume| Some((volume, state.node(volume.node.as_ref()?)?))).collect();
    // The volumes that it has already decide where it runs.
    placed.sort_by_key(|(volume, _)| !had.contains(&volume.id));
    let Some((first, home)) = placed.first() else { return Ok(()) };
    let stray = placed.iter().find(|(volume, node)| node.id != home.id && !had.contains(&volume.id));
    let Some((stray, elsewhere)) = stray else { return Ok(()) };

    let home = &home.description.hostname;
    let why = format!(
        "volume {} is on node {home} and volume {} on {}, so no node can mount both: run `warren volume move {} {home}`",
        first.name,
        stray.name,
        elsewhere.description.hostname,
        stray.qualified_name(),
    );
    Err(Invalid::new("spec.container.mounts", why))
}

/// Checks that each secret and config that is passed as an environment variable can be one.
fn check_variables(admission: &Admission, state: &State, stack: &Stack, spec: &ServiceSpec) -> Result<(), Error> {
    let lists = [
        ("secrets", v1::SecretKind::Secret, &spec.container.secrets),
        ("configs", v1::SecretKind::Config, &spec.container.configs),
    ];
    for (list, kind, mounts) in lists {
        for (i, mount) in mounts.iter().enumerate().filter(|(_, mount)| !mount.env.is_empty()) {
            let Some(secret) = state.secret_named(stack, kind, &mount.source) else { continue };
            let value = admission.vault.open_sealed(&secret.id, secret.sequence, &secret.sealed)?;
            check_variable(&mount.env, &mount.source, &value)
                .map_err(|why| Invalid::new(format!("spec.container.{list}[{i}].env"), why))?;
        }
    }
    Ok(())
}

/// Checks that the names of the service's containers are neither too long nor taken: `web-1` is the first container
/// of `web`.
fn check_names(state: &State, stack: &Stack, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Error> {
    const FIELD: &str = "spec.name";
    /// The maximum length of a DNS label.
    const MAX_LABEL: usize = 63;
    let replicas = spec.max_slots();
    if before.is_some_and(|before| before.name == spec.name && before.max_slots() >= replicas) {
        return Ok(());
    }
    let longest = spec.name.len() + 1 + replicas.to_string().len();
    if replicas > 0 && longest > MAX_LABEL {
        let why = format!(
            "is too long: its containers are called {}-{replicas} and so on, and a name may have {MAX_LABEL} characters",
            spec.name
        );
        return Err(Invalid::new(FIELD, why).into());
    }
    let own = before.and_then(|before| state.service_named(stack, &before.name)).map(|own| own.id.clone());
    if let Some((service, slot)) = warren_spec::slot(&spec.name)
        && let Some(other) = state.service_named(stack, service).filter(|other| Some(&other.id) != own.as_ref())
        && slot <= other.spec.max_slots()
    {
        let why = format!("{:?} is already the name of a container of service {service:?}", spec.name);
        return Err(Invalid::new(FIELD, why).into());
    }
    let clashes = |other: &&Arc<Service>| {
        Some(&other.id) != own.as_ref() && warren_spec::slot(&other.spec.name).is_some_and(|(_, slot)| slot <= replicas)
    };
    if let Some(other) = state.services_named_like_slots_of(stack, &spec.name).find(clashes) {
        let why = format!("one of its containers would have the name of service {:?}", other.spec.name);
        return Err(Invalid::new(FIELD, why).into());
    }
    Ok(())
}

/// Checks that no containers have another service's name as their hostname. They resolve it to themselves, and
/// could not reach that service.
fn check_hostname(state: &State, stack: &Stack, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Error> {
    let hostname = &spec.container.hostname;
    let is_new = !hostname.is_empty() && before.is_none_or(|before| before.container.hostname != *hostname);
    if is_new && *hostname != spec.name && state.service_named(stack, hostname).is_some() {
        let why = format!("{hostname:?} would shadow the DNS name of another service: choose another hostname");
        return Err(Invalid::new("spec.container.hostname", why).into());
    }
    if is_new
        && let Some((service, slot)) = warren_spec::slot(hostname)
        && let Some(other) = state.service_named(stack, service).filter(|other| other.spec.name != spec.name)
        && slot <= other.spec.max_slots()
    {
        let why = format!("{hostname:?} is a container of service {service:?}");
        return Err(Invalid::new("spec.container.hostname", why).into());
    }
    let own = before.map(|before| &before.name);
    let is_other = |other: &&Arc<Service>| other.spec.name != spec.name && Some(&other.spec.name) != own;
    if own != Some(&spec.name)
        && let Some(other) = state.services_with_hostname(stack, &spec.name).find(is_other)
    {
        let why = format!("{:?} is the hostname of service {:?}'s containers", spec.name, other.spec.name);
        return Err(Invalid::new("spec.name", why).into());
    }
    Ok(())
}

/// Checks that newly published ports are not in use by Warren, ingresses or processes on the nodes. Conflicts with
/// other services are checked by the state, except for ports in host mode on nodes that both services already use.
fn check_ports(
    admission: &Admission,
    state: &State,
    stack: &Stack,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Error> {
    for (i, port) in spec.ports.iter().enumerate().filter(|(_, port)| port.host_port != 0) {
        let (number, protocol) = (port.host_port, port.protocol());
        let is_alike = |other: &&v1::Port| (other.host_port, other.protocol()) == (number, protocol);
        if before.is_some_and(|before| before.ports.iter().find(is_alike).is_some()) {
            continue;
        }
        let free = if port.publish_mode() == v1::PublishMode::Host { FreeOn::OneNode } else { FreeOn::AllNodes };
        ports::check(admission, state, number, protocol, free, stack, None)
            .map_err(|why| Invalid::new(format!("spec.ports[{i}].host_port"), why))?;
        // Services of one stack may share a port in host mode, on different nodes. Stacks must not compete for nodes.
        let has_port = |other: &&Arc<Service>| other.spec.node_ports().any(|theirs| is_alike(&theirs));
        if let Some(other) = state.services_publishing(number).filter(has_port).find(|other| other.stack != *stack) {
            let holder = ports::holder(&other.stack, &other.spec.name, stack);
            let why = format!("port {number}/{} is published by service {holder}", protocol_name(port));
            return Err(Invalid::new(format!("spec.ports[{i}].host_port"), why)
                .with_cause(v1::Cause::PortTaken)
                .into());
        }
        // A published port applies to running containers immediately, not only to new ones, so it would conflict on
        // every node that runs both services.
        let own = before.and_then(|before| state.service_named(stack, &before.name));
        let shares = |other: &&Arc<Service>| {
            has_port(other) && own.is_some_and(|own| own.id != other.id && share_a_node(state, own, other))
        };
        if let Some(other) = state.services_publishing(number).find(shares) {
            let (port, service) = (format!("{number}/{}", protocol_name(port)), other.qualified_name());
            return Err(Rejection::PortTaken { port, service }.into());
        }
    }
    Ok(())
}

/// Whether a node has containers of both services.
fn share_a_node(state: &State, one: &Service, other: &Service) -> bool {
    let nodes = |service: &Service| -> BTreeSet<NodeId> {
        let own = state.containers_of(&service.id).filter(|container| container.holds_resources());
        own.filter_map(|container| container.node.clone()).collect()
    };
    !nodes(one).is_disjoint(&nodes(other))
}
