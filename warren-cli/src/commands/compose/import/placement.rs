//! Chooses nodes for volumes that get their data before any container has been scheduled. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::v1;

use crate::error::Error;

/// Returns the id of a node for each of these volumes. Volumes that a service mounts together get the same one.
pub(super) fn choose(
    volumes: &[&str],
    services: &[&v1::ServiceSpec],
    existing: &[v1::Volume],
    nodes: &[v1::Node],
) -> Result<Vec<String>, Error> {
    let placed = existing.iter().filter(|volume| !volume.node_id.is_empty());
    let mut homes: BTreeMap<&str, &str> =
        placed.map(|volume| (volume.name.as_str(), volume.node_id.as_str())).collect();
    let mut chosen = Vec::new();
    for &volume in volumes {
        let tied = tied_to(volume, services);
        let mut neighbours = [volume].into_iter().chain(tied.iter().flat_map(|spec| volumes_of(spec)));
        let home = neighbours.find_map(|name| homes.get(name).copied()).or_else(|| {
            let usable = nodes.iter().filter(|node| is_available(node) && tied.iter().all(|spec| suits(node, spec)));
            let load =
                |node: &&v1::Node| node.containers as usize + homes.values().filter(|home| **home == node.id).count();
            usable.min_by_key(load).map(|node| node.id.as_str())
        });
        let why = || format!("volume {volume} cannot be imported: no ready node meets the constraints of its services");
        let home = home.ok_or_else(|| tonic::Status::failed_precondition(why()))?;
        homes.insert(volume, home);
        chosen.push(home.to_owned());
    }
    Ok(chosen)
}

pub(super) fn volumes_of(spec: &v1::ServiceSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.container.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.r#type() == v1::MountType::Volume).map(|mount| mount.source.as_str())
}

/// Returns the services that must run on a volume's node, also because of other volumes or a shared network namespace.
fn tied_to<'a>(volume: &str, services: &[&'a v1::ServiceSpec]) -> Vec<&'a v1::ServiceSpec> {
    let joins =
        |guest: &v1::ServiceSpec, owner: &v1::ServiceSpec| guest.container.iter().any(|it| it.network_of == owner.name);
    let mut tied: Vec<&v1::ServiceSpec> = Vec::new();
    let mut others = services.to_vec();
    loop {
        let volumes: BTreeSet<_> = tied.iter().flat_map(|spec| volumes_of(spec)).chain([volume]).collect();
        let next = others.iter().position(|spec| {
            volumes_of(spec).any(|own| volumes.contains(own))
                || tied.iter().any(|known| joins(spec, known) || joins(known, spec))
        });
        match next {
            Some(position) => tied.push(others.swap_remove(position)),
            None => return tied,
        }
    }
}

fn is_available(node: &v1::Node) -> bool {
    node.status() == v1::NodeStatus::Ready && node.availability() == v1::Availability::Active
}

/// Whether a node meets a service's constraints, which the manager has validated.
fn suits(node: &v1::Node, spec: &v1::ServiceSpec) -> bool {
    let description = node.description.clone().unwrap_or_default();
    spec.constraints.iter().all(|constraint| {
        let (attribute, rest) = constraint.split_at(constraint.find(['=', '!']).unwrap_or(0));
        let actual = match attribute {
            "node.id" => Some(node.id.as_str()),
            "node.hostname" => Some(description.hostname.as_str()),
            "node.architecture" => Some(warren_spec::architecture(&description.architecture)),
            label => label.strip_prefix("node.labels.").and_then(|name| node.labels.get(name)).map(String::as_str),
        };
        (actual == rest.get(2..)) == rest.starts_with("==")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn service(volumes: &[&str], constraints: &[&str]) -> v1::ServiceSpec {
        let mounts: Vec<_> = volumes.iter().map(|name| json!({"type": "MOUNT_TYPE_VOLUME", "source": name})).collect();
        from_value(json!({"name": volumes.concat(), "constraints": constraints, "container": {"mounts": mounts}}))
            .unwrap()
    }

    #[test]
    fn volumes_are_spread_unless_services_tie_them() {
        let node = |id| json!({"id": id, "status": "NODE_STATUS_READY", "availability": "AVAILABILITY_ACTIVE"});
        let nodes: Vec<v1::Node> = from_value(json!([node("1"), node("2")])).unwrap();
        let services = [service(&["a", "b"], &[]), service(&["b", "c"], &["node.id!=1"]), service(&["d"], &[])];
        let services: Vec<_> = services.iter().collect();
        assert_eq!(choose(&["a", "c", "d"], &services, &[], &nodes).unwrap(), ["2", "2", "1"]);
        assert_eq!(choose(&["d", "e"], &services, &[], &nodes).unwrap(), ["1", "2"]);
        assert!(choose(&["a"], &services, &[], &nodes[..1]).is_err());
    }
}
