//! Docker's containers, by its HTTP API.

use std::{
    collections::HashMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, FutureExt as _};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::net::UnixStream;

use super::{Attributor, Error, History, Names, PAUSE, Workload, generated, pods};

/// Labels of Compose with a container's project and service. Podman and nerdctl set them too.
const COMPOSE: [&str; 2] = ["com.docker.compose.project", "com.docker.compose.service"];
/// Label of Swarm with a container's service.
const SWARM: &str = "com.docker.swarm.service.name";
/// Labels of Kubernetes' containers.
const POD: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
const POD_CONTAINER: &str = "io.kubernetes.container.name";
const KIND: &str = "io.kubernetes.docker.type";
const SANDBOX_ID: &str = "io.kubernetes.sandbox.id";
/// Maximum size of a list of containers, in bytes.
const MAX_LIST: usize = 64 << 20;
/// Maximum size of an event, in bytes.
const MAX_EVENT: usize = 1 << 20;
/// `{"type":["container","network"],"event":["create","start","rename","connect"]}`, percent-encoded.
const EVENT_FILTERS: &str = "%7B%22type%22:%5B%22container%22,%22network%22%5D,%22event%22:%5B%22create%22,%22start%22,%22rename%22,%22connect%22%5D%7D";

/// An event as Docker and Podman send it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EngineEvent {
    #[serde(default, rename = "Type")]
    kind: String,
    #[serde(default)]
    action: String,
    actor: Actor,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    /// The container's labels, its `name` and its `image`.
    attributes: HashMap<String, String>,
}

/// A container as Docker and Podman list it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    #[serde(default)]
    pub(super) names: Vec<String>,
    pub(super) labels: Option<HashMap<String, String>>,
    #[serde(default)]
    image: String,
    ports: Option<Vec<ListedPort>>,
    /// Podman only.
    #[serde(default)]
    pub(super) pod_name: String,
    /// Podman only: whether this is the infra container, which holds the namespaces of its pod.
    #[serde(default)]
    pub(super) is_infra: bool,
}

/// A port of a container as Docker lists it. Podman's fields have other names.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListedPort {
    #[serde(rename = "IP")]
    address: String,
    #[serde(rename = "PublicPort")]
    published: Option<u16>,
    #[serde(rename = "Type")]
    protocol: String,
}

pub(super) struct Docker {
    socket: PathBuf,
}

impl Docker {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }
}

impl Attributor for Docker {
    fn engine(&self) -> &'static str {
        "Docker"
    }

    fn names(&self) -> BoxFuture<'_, Result<Names, Error>> {
        async { Ok(names(get(&self.socket, "/containers/json?all=true").await?)) }.boxed()
    }

    fn follow<'a>(&'a self, history: &'a History) -> BoxFuture<'a, Result<(), Error>> {
        read_events(&self.socket, "/events?", History::horizon(), history).boxed()
    }
}

/// Returns the workloads of containers by ID. Those of Kubernetes are recognised by their labels, because the socket of
/// its adapter for Docker, which has their names too, may be anywhere.
fn names(containers: Vec<Container>) -> Names {
    let mut names: Names = containers.iter().filter_map(sandbox).collect();
    let in_pods: Vec<_> = containers.iter().filter_map(|container| in_pod(container, &names)).collect();
    names.extend(in_pods);
    for container in containers {
        if !names.contains_key(&container.id) {
            names.extend(named(container));
        }
    }
    names
}

/// Returns the ID and the workload of a pod's sandbox. Only the sandbox has the pod's own labels.
fn sandbox(container: &Container) -> Option<(String, Workload)> {
    let labels = container.labels.as_ref()?;
    if labels.get(KIND)? != "podsandbox" {
        return None;
    }
    let workload = pods::workload(labels.get(POD_NAMESPACE)?, labels.get(POD)?, labels);
    Some((container.id.clone(), Workload { container: PAUSE.to_owned(), ..workload }))
}

/// Returns the ID and the workload of a container in one of these pods.
fn in_pod(container: &Container, sandboxes: &Names) -> Option<(String, Workload)> {
    let labels = container.labels.as_ref()?;
    let pod = sandboxes.get(labels.get(SANDBOX_ID)?)?;
    Some((container.id.clone(), Workload { container: labels.get(POD_CONTAINER)?.clone(), ..pod.clone() }))
}

/// Returns a container's id and workload. A container that is being removed may have no name any more.
pub(super) fn named(container: Container) -> Option<(String, Workload)> {
    // Names with another slash are links from other containers.
    let mut names = container.names.iter().map(|name| name.trim_start_matches('/'));
    let name = names.find(|name| !name.is_empty() && !name.contains('/'))?;
    let mut workload = workload(&container.id, name, &container.image, container.labels.unwrap_or_default());
    if workload.namespace.is_empty() && !container.pod_name.is_empty() {
        workload.container = std::mem::replace(&mut workload.name, container.pod_name);
        workload.shared_name = None;
        if container.is_infra {
            workload.container = PAUSE.to_owned();
        }
    }
    let ports = container.ports.into_iter().flatten().filter(|port| port.protocol == "tcp");
    workload.instance.ports =
        ports.filter_map(|port| Some(SocketAddr::new(port.address.parse().ok()?, port.published?))).collect();
    name.clone_into(&mut workload.instance.name);
    Some((container.id, workload))
}

/// Returns the workload from the labels of Compose or Swarm; default: the container's own name.
pub(super) fn workload(id: &str, name: &str, image: &str, labels: HashMap<String, String>) -> Workload {
    let [project, service] = COMPOSE.map(|label| labels.get(label));
    let mut workload = match (project, service, labels.get(SWARM)) {
        (Some(project), Some(service), _) => {
            Workload { namespace: project.clone(), name: service.clone(), ..Workload::default() }
        }
        (_, _, Some(service)) => Workload { name: service.clone(), ..Workload::default() },
        _ => Workload {
            name: name.to_owned(),
            shared_name: generated::of_container(id, name, image),
            ..Workload::default()
        },
    };
    Arc::make_mut(&mut workload.description).labels = Some(labels);
    workload.describe_image(image);
    workload
}

/// Adds the containers that were created or started after `since` to the history, until the engine ends its response.
/// `path` ends with `?` or `&`.
pub(super) async fn read_events(socket: &Path, path: &str, since: SystemTime, history: &History) -> Result<(), Error> {
    let since = since.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut body = request(socket, &format!("{path}since={since}&filters={EVENT_FILTERS}")).await?;
    let mut received = BytesMut::new();
    while let Some(frame) = body.frame().await {
        received.extend_from_slice(&frame.map_err(Error::api)?.into_data().unwrap_or_default());
        while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            let Ok(event) = serde_json::from_slice::<EngineEvent>(&received.split_to(end + 1)) else { continue };
            if event.action != "create" {
                history.changed.notify_one();
            }
            if let Some((id, workload)) = named_in_event(event) {
                history.add(id, workload);
            }
        }
        if received.len() > MAX_EVENT {
            return Err(Error::Api("an event is too large".to_owned()));
        }
    }
    Ok(())
}

/// Returns the id and workload of an event's container, unless it is in a Kubernetes pod, whose labels no event has.
fn named_in_event(event: EngineEvent) -> Option<(String, Workload)> {
    let Actor { id, attributes } = event.actor;
    let name = attributes.get("name").filter(|_| event.kind != "network" && !attributes.contains_key(KIND))?;
    let workload = workload(&id, name, attributes.get("image").map_or("", String::as_str), attributes.clone());
    Some((id, workload))
}

/// Sends a GET request over a socket and decodes the JSON response.
pub(crate) async fn get<Answer: DeserializeOwned>(socket: &Path, path: &str) -> Result<Answer, Error> {
    serde_json::from_slice(&get_bytes(socket, path).await?).map_err(Error::api)
}

pub(crate) async fn get_bytes(socket: &Path, path: &str) -> Result<Bytes, Error> {
    let body = Limited::new(request(socket, path).await?, MAX_LIST).collect().await;
    Ok(body.map_err(|error| Error::Api(error.to_string()))?.to_bytes())
}

/// Sends a GET request over a socket. The connection is closed when the response's body is dropped.
async fn request(socket: &Path, path: &str) -> Result<Incoming, Error> {
    let stream = UnixStream::connect(socket).await;
    let stream = stream.map_err(|source| Error::File { path: socket.to_owned(), source })?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(Error::api)?;
    tokio::spawn(connection);
    let request = hyper::Request::get(path).header("host", "localhost").body(Empty::<Bytes>::new());
    let response = sender.send_request(request.map_err(Error::api)?).await.map_err(Error::api)?;
    if !response.status().is_success() {
        return Err(Error::Api(format!("HTTP status {}", response.status())));
    }
    Ok(response.into_body())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compose_and_swarm_labels_override_the_container_name() {
        let named_as = |json: &str| {
            let container = serde_json::from_str(json).expect("a container");
            named(container).expect("a name").1.to_string()
        };
        assert_eq!(named_as(r#"{"Id": "1", "Names": ["/web"], "Labels": null}"#), "/web/");
        let compose = r#"{"com.docker.compose.project": "shop", "com.docker.compose.service": "api"}"#;
        assert_eq!(named_as(&format!(r#"{{"Id": "1", "Names": ["/shop-api-1"], "Labels": {compose}}}"#)), "shop/api/");
        let swarm = r#"{"com.docker.swarm.service.name": "shop_api"}"#;
        assert_eq!(named_as(&format!(r#"{{"Id": "1", "Names": ["/x.1"], "Labels": {swarm}}}"#)), "/shop_api/");
        assert_eq!(named_as(r#"{"Id": "1", "Names": ["db"], "PodName": "pod", "Labels": {}}"#), "/pod/db");
        let infra = r#"{"Id": "1", "Names": ["0123-infra"], "PodName": "pod", "IsInfra": true, "Labels": {}}"#;
        assert_eq!(named_as(infra), "/pod/pause");
        assert_eq!(named_as(r#"{"Id": "1", "Names": ["/web/db", "/db"], "Labels": null}"#), "/db/", "a link's name");
        assert_eq!(named(serde_json::from_str(r#"{"Id": "1", "Names": []}"#).expect("a container")), None);
    }

    #[test]
    fn kubernetes_containers_belong_to_the_controller_of_their_pod() {
        let containers = r#"[
            {"Id": "1", "Names": ["/k8s_nginx_api-7d4b9c6f5-x2x9k_shop_0123_0"], "Labels": {
                "io.kubernetes.docker.type": "container", "io.kubernetes.sandbox.id": "2",
                "io.kubernetes.pod.name": "api-7d4b9c6f5-x2x9k", "io.kubernetes.pod.namespace": "shop",
                "io.kubernetes.container.name": "nginx"}},
            {"Id": "2", "Names": ["/k8s_POD_api-7d4b9c6f5-x2x9k_shop_0123_0"], "Labels": {
                "io.kubernetes.docker.type": "podsandbox", "io.kubernetes.container.name": "POD",
                "io.kubernetes.pod.name": "api-7d4b9c6f5-x2x9k", "io.kubernetes.pod.namespace": "shop",
                "pod-template-hash": "7d4b9c6f5"}},
            {"Id": "3", "Names": ["/db"], "Labels": {}}
        ]"#;
        let names = names(serde_json::from_str(containers).expect("containers"));
        let workloads = ["1", "2", "3"].map(|id| names[id].to_string());
        assert_eq!(workloads, ["shop/api/nginx", "shop/api/pause", "/db/"]);
    }
}
