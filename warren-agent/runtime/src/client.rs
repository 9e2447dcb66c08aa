//! Connects to containerd, manages its leases, and lists the containers of all its namespaces.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use containerd_client::{
    Client,
    services::v1 as api,
    tonic::{Code, Request, transport::Channel},
};
use tokio::sync::OnceCell;
use warren_agent_host::disk;

use super::{Error, OciRuntime, keyed::Keyed, transfer::Transfer, users::Users};

/// Timeout of calls that only read or write metadata.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The snapshotter, which every containerd has.
pub(super) const SNAPSHOTTER: &str = "overlayfs";
/// containerd sends messages of up to 16 MiB.
pub(super) const MAX_MESSAGE: usize = 16 << 20;
/// Leases expire after this time if the agent crashed before deleting them. A pull over a slow connection takes hours;
/// containerd's own client uses the same time.
const LEASE_TIME: Duration = Duration::from_secs(24 * 3600);

/// A connection to containerd in one namespace. Cheap to clone; reconnects by itself.
#[derive(Clone)]
pub struct Containerd {
    channel: Channel,
    namespace: String,
    lease: Option<String>,
    in_flight: InFlight,
    /// Maximum size of an image in bytes, both as transferred and unpacked.
    max_image: u64,
    /// Program that runs new containers, if it is not containerd's default.
    pub(super) oci_runtime: Option<OciRuntime>,
}

/// Locks for work that is done once for all callers that need it.
#[derive(Clone, Default)]
struct InFlight {
    /// Transfers, by the blob's digest.
    transfers: Keyed<Transfer>,
    /// Unpacking of layers, by the snapshot's chain id.
    unpacking: Keyed<()>,
    /// Filling of new volumes, by directory.
    filling: Keyed<()>,
    /// Contents of images' `/etc/passwd` and `/etc/group`, by the chain id of their topmost snapshot.
    users: Keyed<OnceCell<Users>>,
}

impl std::fmt::Debug for Containerd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Containerd").field("namespace", &self.namespace).field("lease", &self.lease).finish()
    }
}

/// Connects to containerd, and creates the namespace if it does not exist.
///
/// # Errors
///
/// If nothing listens on the socket, or it does not respond as containerd does.
pub async fn connect(socket: &Path, namespace: &str) -> Result<Containerd, Error> {
    let unavailable = |source| Error::Unavailable { socket: PathBuf::from(socket), source };
    let channel = containerd_client::connect(socket).await.map_err(unavailable)?;
    let containerd = Containerd {
        channel,
        namespace: namespace.to_owned(),
        lease: None,
        in_flight: InFlight::default(),
        max_image: u64::MAX,
        oci_runtime: None,
    };
    containerd.version().await?;
    let made = containerd
        .client()
        .namespaces()
        .create(containerd.request(api::CreateNamespaceRequest {
            namespace: Some(api::Namespace { name: namespace.to_owned(), labels: HashMap::new() }),
        }))
        .await;
    if let Err(status) = made
        && status.code() != Code::AlreadyExists
    {
        return Err(Error::call("creating the namespace")(status));
    }
    Ok(containerd)
}

impl Containerd {
    /// Returns containerd's version.
    ///
    /// # Errors
    ///
    /// If it does not respond.
    pub async fn version(&self) -> Result<String, Error> {
        let answer = self.client().version().version(self.request(())).await;
        Ok(answer.map_err(Error::call("asking its version"))?.into_inner().version)
    }

    /// Returns directories on the file systems in which containerd stores images and containers' files; empty if it
    /// does not report them.
    pub async fn directories(&self) -> Vec<PathBuf> {
        let request = self.request(api::PluginsRequest { filters: Vec::new() });
        let Ok(answer) = self.client().introspection().plugins(request).await else { return Vec::new() };
        let keeps = |plugin: &api::Plugin| {
            matches!(
                (plugin.r#type.as_str(), plugin.id.as_str()),
                ("io.containerd.content.v1", "content") | ("io.containerd.snapshotter.v1", SNAPSHOTTER)
            )
        };
        let plugins = answer.into_inner().plugins.into_iter().filter(keeps);
        // containerd 1.7 to 2.1 create the content store's directory at the first write, in their own root.
        let existing = |root: PathBuf| match root.parent() {
            Some(parent) if matches!(root.try_exists(), Ok(false)) => parent.to_owned(),
            _ => root,
        };
        let roots: Vec<_> = plugins.filter_map(|plugin| plugin.exports.get("root").map(PathBuf::from)).collect();
        // A file system that hangs must not block the caller, which has a timeout for its own check.
        let reported = roots.clone();
        let found = tokio::task::spawn_blocking(move || roots.into_iter().map(existing).collect());
        tokio::time::timeout(disk::MAX_WAIT, found).await.ok().and_then(Result::ok).unwrap_or(reported)
    }

    /// Sets the maximum size of an image, in bytes.
    #[must_use]
    pub fn with_max_image(self, max_image: u64) -> Self {
        Self { max_image, ..self }
    }

    /// Sets the program that runs new containers; `None` is runc.
    #[must_use]
    pub fn with_oci_runtime(self, oci_runtime: Option<OciRuntime>) -> Self {
        Self { oci_runtime, ..self }
    }

    pub(super) fn max_image(&self) -> u64 {
        self.max_image
    }

    /// Returns the containerd namespace of all requests.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub(super) fn transfers(&self) -> &Keyed<Transfer> {
        &self.in_flight.transfers
    }

    pub(super) fn filling(&self) -> &Keyed<()> {
        &self.in_flight.filling
    }

    pub(super) fn users(&self) -> &Keyed<OnceCell<Users>> {
        &self.in_flight.users
    }

    pub(super) fn unpacking(&self) -> &Keyed<()> {
        &self.in_flight.unpacking
    }

    pub(super) fn client(&self) -> Client {
        Client::from(self.channel.clone())
    }

    /// Creates a request with the namespace, the lease and the default timeout.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = self.unlimited_request(message);
        request.set_timeout(CALL_TIMEOUT);
        request
    }

    /// Creates a request with the namespace and the lease, without a timeout.
    pub(super) fn unlimited_request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        if let Ok(namespace) = self.namespace.parse() {
            metadata.insert("containerd-namespace", namespace);
        }
        if let Some(lease) = self.lease.as_ref().and_then(|lease| lease.parse().ok()) {
            metadata.insert("containerd-lease", lease);
        }
        request
    }

    /// Returns the same connection with a new lease: what is created through it is not garbage collected until
    /// [`Containerd::end_lease`]. A lease is needed from preparing a snapshot to creating its container, or the
    /// snapshot may be removed in between.
    pub(super) async fn with_lease(&self) -> Result<Self, Error> {
        let expires: prost_types::Timestamp = (SystemTime::now() + LEASE_TIME).into();
        let labels = HashMap::from([("containerd.io/gc.expire".to_owned(), expires.to_string())]);
        let id = format!("warren-{:016x}", rand::random::<u64>());
        let request = self.request(api::CreateRequest { id: id.clone(), labels });
        self.client().leases().create(request).await.map_err(Error::call("creating a lease"))?;
        Ok(Self { lease: Some(id), ..self.clone() })
    }

    pub(super) async fn end_lease(self) {
        if let Err(error) = self.delete_lease(false).await {
            // It expires by itself.
            tracing::debug!(%error, "could not delete a containerd lease");
        }
    }

    /// Runs containerd's garbage collection and waits for it. It removes data without a record, such as the file of a
    /// deleted blob.
    pub(super) async fn collect_garbage(&self) -> Result<(), Error> {
        self.with_lease().await?.delete_lease(true).await
    }

    /// Deletes the lease. With `sync`, waits until containerd has removed the resulting garbage.
    async fn delete_lease(self, sync: bool) -> Result<(), Error> {
        let Some(id) = self.lease.clone() else { return Ok(()) };
        let unleased = Self { lease: None, ..self };
        let request = unleased.request(api::DeleteRequest { id, sync });
        unleased.client().leases().delete(request).await.map_err(Error::call("deleting a lease"))?;
        Ok(())
    }
}

/// Returns a connection to each namespace; empty if containerd does not respond.
pub(super) async fn every_namespace(socket: &Path) -> Vec<Containerd> {
    let Ok(channel) = containerd_client::connect(socket).await else { return Vec::new() };
    let any = Containerd {
        channel,
        namespace: String::new(),
        lease: None,
        in_flight: InFlight::default(),
        max_image: u64::MAX,
        oci_runtime: None,
    };
    let Ok(listed) = any.client().namespaces().list(api::ListNamespacesRequest::default()).await else {
        return Vec::new();
    };
    let here = |namespace: api::Namespace| Containerd { namespace: namespace.name, ..any.clone() };
    listed.into_inner().namespaces.into_iter().map(here).collect()
}

/// The record of a container in containerd.
#[derive(Clone, Debug)]
pub struct Record {
    /// Its namespace.
    pub namespace: String,
    /// Its id.
    pub id: String,
    /// Its labels.
    pub labels: HashMap<String, String>,
}

/// Returns the records of all containers on this containerd; empty if it does not respond. Unlike
/// [`super::all_containers`], this does not depend on the containers' shims.
pub async fn all_records(socket: &Path) -> Vec<Record> {
    let mut records = Vec::new();
    for here in every_namespace(socket).await {
        let listed = here.client().containers().list(here.request(api::ListContainersRequest::default())).await;
        let listed = listed.map(|listed| listed.into_inner().containers).unwrap_or_default();
        let record = |container: api::Container| Record {
            namespace: here.namespace.clone(),
            id: container.id,
            labels: container.labels,
        };
        records.extend(listed.into_iter().map(record));
    }
    records
}
