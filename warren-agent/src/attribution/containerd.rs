//! Containers of nerdctl, ctr and Warren, by the labels of their containerd records.

use std::{collections::HashMap, path::PathBuf};

use containerd_client::{
    events::ContainerCreate,
    services::v1::{SubscribeRequest, events_client::EventsClient},
};
use futures::future::{BoxFuture, FutureExt as _};
use prost::Message as _;
use tokio::net::UnixStream;
use warren_spec::Stack;

use super::{Attributor, BUILDKIT, Error, History, Names, Workload};
use crate::runtime;

/// Namespaces of Docker and Kubernetes, whose own APIs have the containers' names.
const OTHERS: [&str; 2] = ["moby", "k8s.io"];
/// Label with the name that nerdctl gave to a container.
const NERDCTL_NAME: &str = "nerdctl/name";

pub(super) struct ContainerdLabels {
    socket: PathBuf,
}

impl ContainerdLabels {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }
}

impl Attributor for ContainerdLabels {
    fn engine(&self) -> &'static str {
        "containerd"
    }

    fn names(&self) -> BoxFuture<'_, Result<Names, Error>> {
        async {
            // Connect first: `all_records` also returns an empty list if containerd does not run.
            if let Err(source) = UnixStream::connect(&self.socket).await {
                return Err(Error::File { path: self.socket.clone(), source });
            }
            let records = runtime::all_records(&self.socket).await.into_iter();
            let own = records.filter(|record| !OTHERS.contains(&record.namespace.as_str()));
            let named = own.map(|record| {
                let workload = workload(&record.namespace, &record.id, &record.labels);
                (record.id, workload)
            });
            Ok(named.collect())
        }
        .boxed()
    }

    fn follow<'a>(&'a self, history: &'a History) -> BoxFuture<'a, Result<(), Error>> {
        async move {
            let mut client = EventsClient::new(containerd_client::connect(&self.socket).await.map_err(Error::api)?);
            let request = SubscribeRequest { filters: vec![r#"topic=="/containers/create""#.to_owned()] };
            let mut events = client.subscribe(request).await.map_err(Error::api)?.into_inner();
            while let Some(envelope) = events.message().await.map_err(Error::api)? {
                let created = envelope.event.and_then(|event| ContainerCreate::decode(&*event.value).ok());
                // Events have no labels, so only an id that was chosen is a name.
                if let Some(ContainerCreate { id, .. }) = created
                    && !OTHERS.contains(&envelope.namespace.as_str())
                    && (envelope.namespace == BUILDKIT || !is_generated(&id))
                {
                    let workload = workload(&envelope.namespace, &id, &HashMap::new());
                    history.add(id, workload);
                }
            }
            Ok(())
        }
        .boxed()
    }
}

/// Whether an id looks like the random ones that nerdctl and Warren make.
fn is_generated(id: &str) -> bool {
    id.len() >= 25 && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

fn workload(namespace: &str, id: &str, labels: &HashMap<String, String>) -> Workload {
    match labels.get(runtime::SERVICE_LABEL) {
        _ if namespace == BUILDKIT => Workload { name: BUILDKIT.to_owned(), ..Workload::default() },
        Some(service) => {
            let (stack, name) = Stack::split(service);
            Workload { namespace: stack.to_proto(), name: name.to_owned(), ..Workload::default() }
        }
        // `ctr` lets people choose the id.
        None => super::docker::workload(id, labels.get(NERDCTL_NAME).map_or(id, String::as_str), "", labels.clone()),
    }
}
