//! Podman's containers, by its API or, because that is often switched off, by the files of its storage.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _};
use serde::Deserialize;

use super::{Attributor, Error, Names, Workload, docker};

/// Files in which Podman lists root's containers; the second has those that were started with `--rm`.
const STORAGE: [&str; 2] = [
    "/var/lib/containers/storage/overlay-containers/containers.json",
    "/var/lib/containers/storage/overlay-containers/volatile-containers.json",
];

/// Timeout of the API. After it, or without the API, the names are read from the storage.
const API_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Podman {
    socket: PathBuf,
}

/// A container as Podman's storage lists it.
#[derive(Debug, Deserialize)]
struct Stored {
    id: String,
    #[serde(default)]
    names: Vec<String>,
}

impl Podman {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    async fn list(&self) -> Result<Names, Error> {
        let path = "/v4.0.0/libpod/containers/json?all=true";
        let listed = tokio::time::timeout(API_TIMEOUT, docker::get::<Vec<docker::Container>>(&self.socket, path)).await;
        match listed {
            Ok(Ok(containers)) => Ok(containers.into_iter().filter_map(docker::named).collect()),
            Ok(Err(error)) if !STORAGE.iter().any(|path| Path::new(path).exists()) => Err(error),
            _ => stored().await,
        }
    }
}

/// Reads the names from the storage.
async fn stored() -> Result<Names, Error> {
    let mut names = Names::new();
    for path in STORAGE.map(Path::new).into_iter().filter(|path| path.exists()) {
        let failed = |source| Error::File { path: path.to_owned(), source };
        let text = tokio::fs::read(path).await.map_err(failed)?;
        let stored: Vec<Stored> = serde_json::from_slice(&text).map_err(|error| failed(error.into()))?;
        let named =
            stored.into_iter().filter_map(|container| Some((container.id, container.names.into_iter().next()?)));
        // CRI-O uses the same storage; its containers are named over the CRI.
        let named = named.filter(|(_, name)| !name.starts_with("k8s_"));
        names.extend(named.map(|(id, name)| (id, Workload { name, ..Workload::default() })));
    }
    Ok(names)
}

impl Attributor for Podman {
    fn engine(&self) -> &'static str {
        "Podman"
    }

    fn names(&self) -> BoxFuture<'_, Result<Names, Error>> {
        self.list().boxed()
    }
}
