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

/// Endpoints of a Service without a selector, which an operator like Patroni sets.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KnownSlice {
    pub(super) service: ObjectKey,
    /// The pods that its endpoints name.
    pub(super) pods: Vec<ObjectKey>,
    pub(super) addresses: Vec<IpAddr>,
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
    /// Returns the names for these objects. `slices` is `None` while they cannot be listed.
    pub(super) fn updated(
        &self,
        pods: &HashMap<ObjectKey, KnownPod>,
        services: &HashMap<ObjectKey, KnownService>,
        slices: Option<&HashMap<ObjectKey, KnownSlice>>,
    ) -> Self {
        let mut next = Self::default();
        let mut by_label: HashMap<_, _> =
            services.values().flat_map(|service| &service.selector).map(|label| (label, Vec::new())).collect();
        // The address of a pod that is ending may be that of a new one already.
        let (ending, others): (Vec<_>, Vec<_>) = pods.values().partition(|pod| pod.is_ending);
        let mut by_address = HashMap::new();
        for pod in ending.into_iter().chain(others) {
            by_address.extend(pod.addresses.iter().map(|address| (address, pod)));
            next.add(&pod.workload, &pod.addresses, &[pod]);
            for label in &pod.labels {
                by_label.entry(label).and_modify(|labelled| labelled.push(pod));
            }
        }

        // The pods behind each Service that has endpoints in a slice.
        let mut sliced = HashMap::<_, Vec<_>>::new();
        for slice in slices.into_iter().flat_map(HashMap::values).filter(|slice| !slice.addresses.is_empty()) {
            let named = slice.pods.iter().filter_map(|key| pods.get(key));
            let addressed = slice.addresses.iter().filter_map(|address| by_address.get(address).copied());
            sliced.entry(&slice.service).or_default().extend(named.chain(addressed));
        }

        for (key, service) in services {
            let rarest = service.selector.iter().map(|label| &by_label[label]).min_by_key(|labelled| labelled.len());
            let mut selected = rarest.or(sliced.get(key)).cloned().unwrap_or_default();
            selected.retain(|pod| service.selector.iter().all(|label| pod.labels.contains(label)));
            let may_lead_outside = service.selector.is_empty() && (slices.is_none() || sliced.contains_key(key));
            if selected.is_empty() && may_lead_outside {
                // Its endpoints may be outside the cluster, so `why` must not say that it has no pod.
                next.owners.extend(service.addresses.iter().map(|address| (*address, key.clone())));
                continue;
            }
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
            names = names.updated(&pods.collect(), &services, None);
            assert_eq!(names.owners[&address], expected);
            let message = advice_about(&names, expected);
            assert!(message.ends_with(advice), "{message}");
        }
    }

    #[test]
    fn a_service_without_a_selector_leads_where_its_slices_do() {
        let (address, own, outside) = ([10, 0, 0, 1].into(), [10, 1, 0, 2].into(), [192, 0, 2, 1].into());
        let services =
            [("db/main".to_owned(), KnownService { addresses: [address].into(), selector: [].into() })].into();
        let pod = KnownPod {
            workload: "db/patroni".to_owned(),
            node: "n1".to_owned(),
            addresses: [own].into(),
            labels: labels("db"),
            is_ending: false,
        };
        let pods = [("db/patroni-0".to_owned(), pod)].into();
        let slice = |pods: &[&str], addresses: &[IpAddr]| {
            let pods = pods.iter().map(ToString::to_string).collect();
            let slice = KnownSlice { service: "db/main".to_owned(), pods, addresses: addresses.to_vec() };
            Some(HashMap::from([("db/main-1".to_owned(), slice)]))
        };
        let mut names = ClusterNames::default();
        for (slices, expected, advice) in [
            (None, "db/main", "is no workload of this node"),
            (slice(&[], &[own]), "db/patroni", "ask the agent on n1"),
            (slice(&["db/patroni-0"], &[outside]), "db/patroni", "ask the agent on n1"),
            (slice(&[], &[outside]), "db/main", "is no workload of this node"),
            (slice(&[], &[]), "db/main", "has no pod on any node"),
        ] {
            names = names.updated(&pods, &services, slices.as_ref());
            assert_eq!(names.owners[&address], expected, "{slices:?}");
            let message = advice_about(&names, expected);
            assert!(message.ends_with(advice), "{slices:?}: {message}");
        }
    }

    /// Returns what the node `n0` says of a cause that ends at a peer.
    fn advice_about(names: &ClusterNames, peer: &str) -> String {
        let chain = vec!["shop/web/app".to_owned(), peer.to_owned()];
        let cause = Some(v1::RootCause { chain, ..Default::default() });
        let mut report = v1::GetFindingsResponse {
            services: vec![v1::ServiceFindings { cause, ..Default::default() }],
            ..Default::default()
        };
        names.locate(&mut report, "n0");
        report.services.remove(0).cause.expect("a cause").message
    }
}
