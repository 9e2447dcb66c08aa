//! The resources of workloads, by OpenTelemetry's semantic conventions.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::resource::v1::Resource;

use crate::{
    stacks::attribute,
    workloads::{Description, WorkloadName},
};

pub(super) type Attributes = BTreeMap<String, String>;

/// Returns the attributes of a workload on the node of a process.
pub(super) fn of_workload(
    process: &Attributes,
    workload: WorkloadName<'_>,
    description: Option<&Description>,
) -> Attributes {
    let mut attributes = process.clone();
    attributes.retain(|key, _| is_of_node(key));

    // The kernel counts for all replicas on a node together.
    let node = process.get("service.instance.id").map_or("", String::as_str);
    let instance = [workload.namespace, workload.name, workload.container, node];
    let instance = Vec::from_iter(instance.into_iter().filter(|part| !part.is_empty())).join(".");
    let is_pod = description.is_some_and(|known| known.attributes.contains_key("k8s.namespace.name"));
    let own = [
        ("service.name", workload.name),
        ("service.namespace", workload.namespace),
        ("service.instance.id", &instance),
        ("container.name", if workload.container.is_empty() { workload.name } else { workload.container }),
        ("k8s.container.name", if is_pod { workload.container } else { "" }),
    ];
    let described =
        description.iter().flat_map(|known| &known.attributes).map(|(key, value)| (key.as_str(), value.as_str()));
    let all = own.into_iter().chain(described).filter(|(_, value)| !value.is_empty());
    attributes.extend(all.map(|(key, value)| (key.to_owned(), value.to_owned())));
    attributes
}

/// Whether an attribute of the agent holds for its neighbours too, like the environment or the cloud's region.
fn is_of_node(key: &str) -> bool {
    let mut parts = key.split('.');
    match parts.next() {
        Some("service" | "container" | "process") => false,
        Some("k8s") => matches!(parts.next(), Some("cluster" | "node")),
        _ => true,
    }
}

/// Adds `job` and `instance` as Prometheus derives them, for stores that turn each attribute into a label instead.
pub(super) fn as_target(attributes: &mut Attributes) {
    // In these stores, all series would begin again with each upgrade.
    attributes.remove("service.version");
    let job = ["service.namespace", "service.name"].into_iter().filter_map(|key| attributes.get(key).cloned());
    let job = Vec::from_iter(job).join("/");
    let instance = attributes.get("service.instance.id").cloned().unwrap_or_default();
    attributes.entry("job".to_owned()).or_insert(job);
    attributes.entry("instance".to_owned()).or_insert(instance);
}

pub(super) fn encode(attributes: &Attributes) -> Resource {
    Resource { attributes: attributes.iter().map(|(key, value)| attribute(key, value)).collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_has_the_attributes_of_its_node_but_not_those_of_the_agent() {
        let process = [
            ("service.instance.id", "n1"),
            ("service.version", "1"),
            ("k8s.pod.name", "agent"),
            ("k8s.node.name", "n1"),
            ("team", "a"),
        ];
        let process = process.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let attributes = [("k8s.namespace.name", "shop"), ("service.name", "cart")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let description = Description { attributes: attributes.into(), ..Description::default() };
        let found = of_workload(
            &process,
            WorkloadName { namespace: "shop", name: "api", container: "app" },
            Some(&description),
        );
        assert_eq!(
            Vec::from_iter(found.iter().map(|(key, value)| format!("{key}={value}"))).join(" "),
            "container.name=app k8s.container.name=app k8s.namespace.name=shop k8s.node.name=n1 \
             service.instance.id=shop.api.app.n1 service.name=cart service.namespace=shop team=a"
        );
    }
}
