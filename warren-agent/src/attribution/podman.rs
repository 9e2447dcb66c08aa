//! Podman's containers, by its API or, because that is often switched off, by the files of its storage.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures::future::{BoxFuture, FutureExt as _};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::{Attributor, Error, History, Names, Workload, docker};

/// Files in which Podman lists root's containers; the second has those that were started with `--rm`.
const STORAGE: [&str; 2] = [
    "/var/lib/containers/storage/overlay-containers/containers.json",
    "/var/lib/containers/storage/overlay-containers/volatile-containers.json",
];
/// Log of root's events, unless Podman writes them to the journal.
const EVENTS: &str = "/run/libpod/events/events.log";
/// Longest time from an event until it is in the log.
const EVENT_DELAY: Duration = Duration::from_secs(10);

/// Timeout of the API. After it, or without the API, the names are read from the storage.
const API_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Podman {
    socket: PathBuf,
    /// Events up to this time are in the history.
    recalled: Mutex<SystemTime>,
}

/// An event in [`EVENTS`].
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Logged {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    status: String,
    #[serde(default)]
    image: String,
}

/// A container as Podman's storage lists it.
#[derive(Debug, Deserialize)]
struct Stored {
    id: String,
    #[serde(default)]
    names: Vec<String>,
    /// JSON, with the name of its image.
    #[serde(default)]
    metadata: String,
}

impl Podman {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, recalled: Mutex::new(History::horizon()) }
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
        for Stored { id, names: own, metadata } in stored {
            // CRI-O uses the same storage; its containers are named over the CRI.
            let Some(name) = own.first().filter(|name| !name.starts_with("k8s_")) else { continue };
            let metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap_or_default();
            let image = metadata["image-name"].as_str().unwrap_or_default();
            names.insert(id.clone(), docker::workload(&id, name, image, HashMap::new()));
        }
    }
    Ok(names)
}

/// Returns the containers whose start is in the log of events, with the names that they have in the storage.
fn started(log: &[u8]) -> impl Iterator<Item = (String, Workload)> {
    let events = log.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Logged>(line).ok());
    let starts = events.filter(|event| event.status == "start");
    starts.map(|Logged { id, name, image, .. }| (id.clone(), docker::workload(&id, &name, &image, HashMap::new())))
}

impl Attributor for Podman {
    fn engine(&self) -> &'static str {
        "Podman"
    }

    fn names(&self) -> BoxFuture<'_, Result<Names, Error>> {
        self.list().boxed()
    }

    // Not `follow`: systemd starts Podman's API on demand, and an open request would keep it running.
    fn recall<'a>(&'a self, history: &'a History) -> BoxFuture<'a, Result<(), Error>> {
        async move {
            let (mut recalled, now) = (self.recalled.lock().await, SystemTime::now());
            let path = "/v4.0.0/libpod/events?stream=false&";
            if docker::read_events(&self.socket, path, now.min(*recalled), history).await.is_ok() {
                *recalled = now - EVENT_DELAY;
                return Ok(());
            }
            let log = tokio::fs::read(EVENTS).await.map_err(|source| Error::File { path: EVENTS.into(), source })?;
            started(&log).for_each(|(id, workload)| history.add(id, workload));
            Ok(())
        }
        .boxed()
    }
}
