//! Derives from pods and Services which workload an address leads to, and on which nodes. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    net::IpAddr,
};

use warren_proto::v1;

use crate::probes::peers::Owners;

/// Number of nodes that a sentence names.
const NAMED_NODES: usize = 3;

/// `NAMESPACE/NAME`.
pub(super) type ObjectKey = String;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct KnownPod {
    /// Its name as a peer.
    pub(super) workload: String,
    pub(super) node: String,
    pub(super) addresses: Box<[IpAddr]>,
    /// See [`hashes`].
    pub(super) labels: Box<[u64]>,
    pub(super) is_ending: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct KnownService {
    pub(super) addresses: Box<[IpAddr]>,
    pub(super) selector: Box<[u64]>,
}

/// The peers of a Kubernetes cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterNames {
    pub(crate) owners: Owners,
    /// Each Service's name as a peer.
    services: HashMap<ObjectKey, String>,
    /// The nodes of each peer's pods.
    nodes: HashMap<String, Vec<String>>,
}

/// Returns a hash of each label with its value and namespace, which is all that a selector needs.
pub(super) fn hashes(namespace: &str, labels: &BTreeMap<String, String>) -> Box<[u64]> {
    labels.iter().map(|label| BuildHasherDefault::<DefaultHasher>::default().hash_one((namespace, label))).collect()
}

impl ClusterNames {
    pub(super) fn updated(
        &self,
        pods: &HashMap<ObjectKey, KnownPod>,
        services: &HashMap<ObjectKey, KnownService>,
    ) -> Self {
        let mut next = Self::default();
        let mut by_label: HashMap<_, _> =
            services.values().flat_map(|service| &service.selector).map(|label| (label, Vec::new())).collect();
        // The address of a pod that is ending may be that of a new one already.
        let (ending, others): (Vec<_>, Vec<_>) = pods.values().partition(|pod| pod.is_ending);
        for pod in ending.into_iter().chain(others) {
            next.add(&pod.workload, &pod.addresses, &[pod]);
            for label in &pod.labels {
                by_label.entry(label).and_modify(|labelled| labelled.push(pod));
            }
        }

        for (key, service) in services {
            let rarest = service.selector.iter().map(|label| &by_label[label]).min_by_key(|labelled| labelled.len());
            let mut selected = rarest.cloned().unwrap_or_default();
            selected.retain(|pod| service.selector.iter().all(|label| pod.labels.contains(label)));
            let name = match selected.first() {
                // That a workload has no pods is when its name matters most.
                None => self.services.get(key).unwrap_or(key),
                Some(first) if selected.iter().all(|pod| pod.workload == first.workload) => &first.workload,
                // A client's socket does not show which of them it has reached.
                Some(_) => key,
            };
            next.add(name, &service.addresses, &selected);
            next.services.insert(key.clone(), name.clone());
        }
        next
    }

    fn add(&mut self, name: &str, addresses: &[IpAddr], pods: &[&KnownPod]) {
        self.owners.extend(addresses.iter().map(|address| (*address, name.to_owned())));
        let nodes = pods.iter().map(|pod| pod.node.clone()).filter(|node| !node.is_empty());
        self.nodes.entry(name.to_owned()).or_default().extend(nodes);
    }

    /// Says of each cause that ends at a peer on which other nodes its chain goes on.
    pub(crate) fn locate(&self, report: &mut v1::GetFindingsResponse, own_node: &str) {
        let local = BTreeSet::from_iter(report.services.iter().map(|workload| workload.name.clone()));
        for cause in report.services.iter_mut().filter_map(|workload| workload.cause.as_mut()) {
            let [_, .., last] = cause.chain.as_slice() else { continue };
            // Without the container.
            let peer = Vec::from_iter(last.split('/').take(2)).join("/");
            let nodes = self.nodes.get(&peer).into_iter().flatten().filter(|node| *node != own_node);
            cause.nodes = BTreeSet::from_iter(nodes).into_iter().cloned().collect();

            let mut named = cause.nodes[..cause.nodes.len().min(NAMED_NODES)].join(", ");
            if cause.nodes.len() > NAMED_NODES {
                named += &format!(" and {} more", cause.nodes.len() - NAMED_NODES);
            }
            match self.nodes.get(&peer) {
                Some(nodes) if nodes.is_empty() => cause.message += &format!("; {peer} has no pod on any node"),
                Some(_) if !named.is_empty() => cause.message += &format!("; for {peer}, ask the agent on {named}"),
                None if peer.contains('/') && !local.contains(last) => {
                    cause.message += &format!("; {peer} is no workload of this node")
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(namespace: &str) -> Box<[u64]> {
        hashes(namespace, &[("app".to_owned(), "api".to_owned())].into())
    }

    #[test]
    fn a_service_has_the_name_of_its_only_workload_even_while_that_has_no_pod() {
        let address = IpAddr::from([10, 0, 0, 1]);
        let services =
            [("shop/front-door".to_owned(), KnownService { addresses: [address].into(), selector: labels("shop") })]
                .into();
        let mut names = ClusterNames::default();
        for (workloads, expected, advice) in [
            ("blog/api", "shop/front-door", "has no pod on any node"),
            ("shop/api shop/api blog/api", "shop/api", "ask the agent on n1"),
            ("", "shop/api", "has no pod on any node"),
            ("shop/api shop/api shop/canary", "shop/front-door", "ask the agent on n1, n2"),
        ] {
            let pods = workloads.split_whitespace().enumerate().map(|(number, workload)| {
                let pod = KnownPod {
                    workload: workload.to_owned(),
                    node: format!("n{number}"),
                    addresses: [].into(),
                    labels: labels(&workload[..4]),
                    is_ending: false,
                };
                (number.to_string(), pod)
            });
            names = names.updated(&pods.collect(), &services);
            assert_eq!(names.owners[&address], expected);

            let cause = Some(v1::RootCause {
                chain: vec!["shop/web/app".to_owned(), expected.to_owned()],
                ..Default::default()
            });
            let mut report = v1::GetFindingsResponse {
                services: vec![v1::ServiceFindings { cause, ..Default::default() }],
                ..Default::default()
            };
            names.locate(&mut report, "n0");
            let message = &report.services[0].cause.as_ref().expect("a cause").message;
            assert!(message.ends_with(advice), "{message}");
        }
    }
}
