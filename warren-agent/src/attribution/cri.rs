//! Kubernetes' containers, by the Container Runtime Interface (CRI, `runtime.v1`) of containerd and CRI-O.

use std::{collections::HashMap, path::PathBuf};

use futures::future::{BoxFuture, FutureExt as _};
use hyper::http::uri::PathAndQuery;
use prost::Message;
use tonic::transport::Channel;

use super::{Attributor, Error, Names, PAUSE, Workload, pods};

// CRI messages, reduced to the fields that are used here.

#[derive(Clone, Copy, PartialEq, Message)]
struct ListRequest {}

#[derive(Clone, PartialEq, Message)]
struct ListPodSandboxResponse {
    #[prost(message, repeated, tag = "1")]
    items: Vec<PodSandbox>,
}

#[derive(Clone, PartialEq, Message)]
struct PodSandbox {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "2")]
    metadata: Option<PodSandboxMetadata>,
    #[prost(map = "string, string", tag = "5")]
    labels: HashMap<String, String>,
    #[prost(map = "string, string", tag = "6")]
    annotations: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct PodSandboxMetadata {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<CriContainer>,
}

#[derive(Clone, PartialEq, Message)]
struct CriContainer {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, tag = "2")]
    pod_sandbox_id: String,
    #[prost(message, optional, tag = "3")]
    metadata: Option<ContainerMetadata>,
    #[prost(message, optional, tag = "4")]
    image: Option<ImageSpec>,
}

#[derive(Clone, PartialEq, Message)]
struct ImageSpec {
    #[prost(string, tag = "1")]
    image: String,
    /// The image's name as in the pod's spec; the field `image` above may only be an ID. Since Kubernetes 1.28.
    #[prost(string, tag = "18")]
    user_specified_image: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerMetadata {
    #[prost(string, tag = "1")]
    name: String,
}

/// Maximum size of a list, in bytes. Kubelets accept this much too.
const MAX_LIST: usize = 16 << 20;

pub(super) struct Cri {
    socket: PathBuf,
}

impl Cri {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    async fn list(&self) -> Result<Names, Error> {
        let channel = containerd_client::connect(&self.socket).await;
        let channel = channel.map_err(|error| Error::Api(crate::probes::describe(&error)))?;
        let sandboxes: ListPodSandboxResponse = call(&channel, "/runtime.v1.RuntimeService/ListPodSandbox").await?;
        let containers: ListContainersResponse = call(&channel, "/runtime.v1.RuntimeService/ListContainers").await?;
        let mut names: Names = sandboxes
            .items
            .into_iter()
            .filter_map(|sandbox| {
                let metadata = sandbox.metadata?;
                let mut workload = pods::workload(&metadata.namespace, &metadata.name, &sandbox.labels);
                workload.instance.pod_uid = metadata.uid;
                for attribute in ["service.name", "service.namespace"] {
                    if let Some(value) = sandbox.annotations.get(&format!("resource.opentelemetry.io/{attribute}")) {
                        workload.describe(attribute, value);
                    }
                }
                Some((sandbox.id, Workload { container: PAUSE.to_owned(), ..workload }))
            })
            .collect();
        for container in containers.containers {
            if let Some(mut pod) = names.get(&container.pod_sandbox_id).cloned() {
                let name = container.metadata.unwrap_or_default().name;
                let ImageSpec { image: id, user_specified_image: image } = container.image.unwrap_or_default();
                pod.describe_image(&image);
                pod.instance.image = if image.is_empty() { id } else { image };
                names.insert(container.id, Workload { container: name, ..pod });
            }
        }
        Ok(names)
    }
}

async fn call<Answer: Message + Default + 'static>(channel: &Channel, method: &'static str) -> Result<Answer, Error> {
    let mut client = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(MAX_LIST);
    client.ready().await.map_err(|error| Error::Api(crate::probes::describe(&error)))?;
    let codec = tonic_prost::ProstCodec::<ListRequest, Answer>::default();
    let answer = client.unary(tonic::Request::new(ListRequest {}), PathAndQuery::from_static(method), codec).await;
    answer.map(tonic::Response::into_inner).map_err(|status| Error::Api(status.message().to_owned()))
}

impl Attributor for Cri {
    fn engine(&self) -> &'static str {
        "CRI"
    }

    fn names(&self) -> BoxFuture<'_, Result<Names, Error>> {
        self.list().boxed()
    }
}
