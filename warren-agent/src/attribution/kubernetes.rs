//! Names the pods of other nodes, and Services, from a read-only watch of the Kubernetes API. While that fails, the
//! last names stay.

mod inventory;

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Debug,
    pin::pin,
    time::Duration,
};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1 as core;
use kube::{
    Api, Client,
    api::{ApiResource, NotUsed, Object},
    runtime::{
        WatchStreamExt as _,
        watcher::{self, Event},
    },
};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::sync::watch;

pub(crate) use self::inventory::ClusterNames;
use self::inventory::{KnownPod, KnownService, ObjectKey};
use super::pods;
use crate::probes::describe;

/// Objects in one answer. A whole page is in memory at once.
const PAGE: u32 = 100;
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
        Err(error) => return warn(&error),
    };
    let (pod_sender, mut pods) = watch::channel(None);
    let (service_sender, mut services) = watch::channel(None);
    let publish = async {
        loop {
            tokio::select! {
                _ = pods.changed() => {}
                _ = services.changed() => {}
            }
            // With only one of the lists, Services would have another name at first.
            if let (Some(pods), Some(services)) = (&*pods.borrow_and_update(), &*services.borrow_and_update()) {
                names.send_modify(|names| *names = names.updated(pods, services));
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    // A pod that has ended keeps its address in the API, although another may have it.
    let running = "status.phase!=Succeeded,status.phase!=Failed";
    tokio::join!(
        mirror(Api::all_with(client.clone(), &ApiResource::erase::<core::Pod>(&())), running, pod, pod_sender),
        mirror(Api::all_with(client, &ApiResource::erase::<core::Service>(&())), "", service, service_sender),
        publish,
    );
}

/// Keeps what `reduce` leaves of each object that has these `fields`.
async fn mirror<K, T: PartialEq>(
    api: Api<K>,
    fields: &str,
    reduce: fn(K) -> T,
    all: watch::Sender<Option<HashMap<ObjectKey, T>>>,
) where
    K: kube::Resource + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let mut events =
        pin!(watcher::watcher(api, watcher::Config::default().fields(fields).page_size(PAGE)).default_backoff());
    let mut listed = HashMap::new();
    let mut is_failing = false;
    while let Some(event) = events.next().await {
        match event {
            Ok(Event::Init) => listed.clear(),
            Ok(Event::InitApply(object)) => _ = listed.insert(key(&object), reduce(object)),
            Ok(Event::InitDone) => {
                is_failing = false;
                all.send_replace(Some(std::mem::take(&mut listed)));
            }
            Ok(Event::Apply(object)) => {
                is_failing = false;
                let key = key(&object);
                let reduced = reduce(object);
                if all.borrow().as_ref().and_then(|all| all.get(&key)) != Some(&reduced) {
                    all.send_modify(|all| _ = all.get_or_insert_default().insert(key, reduced));
                }
            }
            Ok(Event::Delete(object)) => all.send_modify(|all| _ = all.get_or_insert_default().remove(&key(&object))),
            Err(error) if !std::mem::replace(&mut is_failing, true) => warn(&error),
            Err(_) => {}
        }
    }
}

fn warn(error: &dyn std::error::Error) {
    tracing::warn!(
        error = describe(error),
        "the Kubernetes API cannot be watched: new ClusterIPs and pods of other nodes are `external`"
    );
}

fn key(object: &impl kube::Resource) -> ObjectKey {
    let metadata = object.meta();
    format!("{}/{}", metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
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
