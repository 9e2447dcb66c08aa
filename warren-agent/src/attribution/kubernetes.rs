//! Names the pods of other nodes, and Services, from a read-only watch of the Kubernetes API. While that fails, the
//! last names stay.

mod inventory;
mod mirror;

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use k8s_openapi::api::{core::v1 as core, discovery::v1::EndpointSlice};
use kube::{
    Api, Client,
    api::{ApiResource, NotUsed, Object},
    runtime::watcher::Config,
};
use serde::Deserialize;
use tokio::sync::watch;

pub(crate) use self::inventory::ClusterNames;
use self::{
    inventory::{KnownPod, KnownService, KnownSlice},
    mirror::{Mirror, warn},
};
use super::pods;

/// What is lost without the pods or the Services.
const NO_NAMES: &str = "new ClusterIPs and pods of other nodes are `external`";
/// The same for EndpointSlices.
const NO_SLICES: &str = "Services without a selector keep their own names";
/// Each update looks at all pods, and many change at once.
const PAUSE: Duration = Duration::from_millis(500);

// The API's objects, reduced to the fields that are used here.

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    node_name: String,
    host_network: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct PodStatus {
    #[serde(default, rename = "podIPs")]
    addresses: Vec<core::PodIP>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    #[serde(rename = "clusterIPs")]
    addresses: Vec<String>,
    selector: BTreeMap<String, String>,
}

/// Keeps `names` current. Returns only if there are no credentials.
pub(crate) async fn follow(names: watch::Sender<ClusterNames>) {
    let client = match Client::try_default().await {
        Ok(client) => client,
        Err(error) => return warn(&error, NO_NAMES),
    };
    let (pod_sender, mut pods) = watch::channel(None);
    let (service_sender, mut services) = watch::channel(None);
    let (slice_sender, mut slices) = watch::channel(None);
    let publish = async {
        loop {
            tokio::select! {
                _ = pods.changed() => {}
                _ = services.changed() => {}
                _ = slices.changed() => {}
            }
            // With only one of the lists, Services would have another name at first.
            if let (Some(pods), Some(services)) = (&*pods.borrow_and_update(), &*services.borrow_and_update()) {
                // The role of an earlier release's chart does not allow these.
                names.send_modify(|names| *names = names.updated(pods, services, slices.borrow_and_update().as_ref()));
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    // A pod that has ended keeps its address in the API, although another may have it.
    let running = Config::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    // This controller makes the slices of Services with a selector, which are nearly all.
    let unselected =
        Config::default().labels("endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io");
    let pods = Api::all_with(client.clone(), &ApiResource::erase::<core::Pod>(&()));
    let services = Api::all_with(client.clone(), &ApiResource::erase::<core::Service>(&()));
    tokio::join!(
        Mirror { api: pods, selection: running, reduce: pod, loss: NO_NAMES }.run(pod_sender),
        Mirror { api: services, selection: Config::default(), reduce: service, loss: NO_NAMES }.run(service_sender),
        Mirror { api: Api::all(client), selection: unselected, reduce: slice, loss: NO_SLICES }.run(slice_sender),
        publish,
    );
}

fn pod(Object { metadata, spec, status, .. }: Object<PodSpec, PodStatus>) -> KnownPod {
    let namespace = metadata.namespace.unwrap_or_default();
    let labels = metadata.labels.unwrap_or_default();
    let hashes = inventory::hashes(&namespace, &labels);
    let workload = pods::workload(&namespace, &metadata.name.unwrap_or_default(), &labels.into_iter().collect());
    let name = workload.shared_name.filter(|_| metadata.generate_name.is_some()).unwrap_or(workload.name);
    let addresses = status.filter(|_| !spec.host_network).map(|status| status.addresses).unwrap_or_default();
    KnownPod {
        workload: format!("{namespace}/{name}"),
        node: spec.node_name,
        addresses: addresses.iter().filter_map(|address| address.ip.parse().ok()).collect(),
        labels: hashes,
        is_ending: metadata.deletion_timestamp.is_some(),
    }
}

fn service(Object { metadata, spec, .. }: Object<ServiceSpec, NotUsed>) -> KnownService {
    KnownService {
        // A headless Service has the address `None`.
        addresses: spec.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        selector: inventory::hashes(&metadata.namespace.unwrap_or_default(), &spec.selector),
    }
}

fn slice(EndpointSlice { metadata, endpoints, .. }: EndpointSlice) -> KnownSlice {
    let namespace = metadata.namespace.unwrap_or_default();
    let service = metadata.labels.unwrap_or_default().remove("kubernetes.io/service-name").unwrap_or_default();
    let mut slice = KnownSlice { service: format!("{namespace}/{service}"), pods: Vec::new(), addresses: Vec::new() };
    for endpoint in endpoints {
        // A pod in its node's network has no address of its own.
        if let Some(pod) = endpoint.target_ref.filter(|target| target.kind.as_deref() == Some("Pod")) {
            slice.pods.push(format!(
                "{}/{}",
                pod.namespace.as_ref().unwrap_or(&namespace),
                pod.name.unwrap_or_default()
            ));
        }
        slice.addresses.extend(endpoint.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()));
    }
    slice
}
