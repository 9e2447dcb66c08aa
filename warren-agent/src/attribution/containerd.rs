//! Containers of nerdctl, ctr and Warren, by the labels of their containerd records.

use std::{collections::HashMap, path::PathBuf};

use futures::future::{BoxFuture, FutureExt as _};
use tokio::net::UnixStream;

use super::{Attributor, BUILDKIT, Error, Names, Workload};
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
                let workload = match record.namespace.as_str() {
                    BUILDKIT => Workload { name: BUILDKIT.to_owned(), ..Workload::default() },
                    _ => workload(&record.id, &record.labels),
                };
                (record.id, workload)
            });
            Ok(named.collect())
        }
        .boxed()
    }
}

fn workload(id: &str, labels: &HashMap<String, String>) -> Workload {
    match labels.get(runtime::SERVICE_LABEL) {
        Some(service) => Workload { name: service.clone(), ..Workload::default() },
        // `ctr` lets people choose the id.
        None => super::docker::workload(labels, labels.get(NERDCTL_NAME).map_or(id, String::as_str)),
    }
}
