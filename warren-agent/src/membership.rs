//! Cluster membership of a node: its certificate and the managers' addresses. `warren cluster join` writes both as
//! files, before the agent starts or while it waits for them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use warren_pki::{Asked, Credentials, Dialer};
use warren_proto::v1::{self, cluster_client::ClusterClient};

/// Directory of the node's key and certificate, below its data directory.
const IDENTITY: &str = "identity";
const MANAGERS: &str = "managers.json";
const NODE_ID: &str = "node-id";
/// Exists once the agent has had a session with the node's cluster; holds the node's id.
const REGISTERED: &str = "registered";
/// Holds the node's hostname, if joining has set one.
const HOSTNAME: &str = "hostname";
/// How often a node that is not in a cluster checks whether it has joined one.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between attempts to confirm the node's trust bundle to the cluster.
const CONFIRM_AGAIN: Duration = Duration::from_millis(500);

/// Why a node cannot join a cluster or connect to its managers.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node's key or certificate cannot be used.
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    /// The node's certificate has another id than the agent was started with.
    #[error("this node has the new ID {0}: restart the agent")]
    Renamed(String),
    /// The node's certificate has expired or is not valid yet: managers would not accept it.
    #[error(
        "{why}; if the clock is right, remove the node (`warren node rm` at a manager), move {} away, and let it join again",
        directory.display()
    )]
    Expired {
        /// What is wrong with the certificate.
        why: String,
        /// The node's data directory.
        directory: PathBuf,
    },
    /// The data directory belongs to a cluster's node already. A reset without `--delete-data` keeps the node's identity.
    #[error(
        "this machine already belongs to a cluster: to join another one, stop the agent and run `warren-agent reset --delete-data --data-dir {}`, which also deletes local volumes",
        .0.display()
    )]
    Taken(PathBuf),
    /// A file of the data directory cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Its path.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Error {
    let path = path.display().to_string();
    move |source| Error::File { path: path.clone(), source }
}

/// Returns the node's id; `None` if it has none yet.
#[must_use]
pub fn known_id(data_dir: &Path) -> Option<String> {
    let id = fs::read_to_string(data_dir.join(NODE_ID)).ok()?.trim().to_owned();
    Some(id).filter(|id| !id.is_empty())
}

/// Returns the node's id. Creates and stores a random one if there is none. The agent and `warren cluster join` may do
/// so at the same time, and get the same one.
///
/// # Errors
///
/// When the directory cannot be used.
pub fn node_id(data_dir: &Path) -> io::Result<String> {
    if warren_durable::private_directory(data_dir)? {
        tracing::warn!(directory = %data_dir.display(), "the data directory was accessible to other users than root; its permissions were corrected");
    }
    let path = data_dir.join(NODE_ID);
    if !path.exists() {
        let id = format!("{:032x}", rand::random::<u128>());
        let own = data_dir.join(&id);
        warren_durable::replace(&own, id.as_bytes())?;
        // Unlike a rename, a link fails if the file exists by now.
        let linked = fs::hard_link(&own, &path);
        fs::remove_file(&own)?;
        match linked {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    let id = fs::read_to_string(&path)?.trim().to_owned();
    if id.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{} is empty", path.display())));
    }
    Ok(id)
}

/// Checks that a data directory does not belong to a cluster's node yet.
///
/// # Errors
///
/// When it does, or cannot be read.
pub fn check_free(data_dir: &Path) -> Result<(), Error> {
    match Credentials::load(&data_dir.join(IDENTITY))? {
        Some(_) => Err(Error::Taken(data_dir.to_owned())),
        None => Ok(()),
    }
}

/// Whether the agent has had a session with the cluster since its node joined.
#[must_use]
pub fn has_registered(data_dir: &Path) -> bool {
    fs::read_to_string(data_dir.join(REGISTERED)).is_ok_and(|id| Some(id) == known_id(data_dir))
}

/// Records that the agent has a session with the node's cluster.
pub(crate) fn note_registered(data_dir: &Path, node_id: &str) {
    if !has_registered(data_dir)
        && let Err(error) = fs::write(data_dir.join(REGISTERED), node_id)
    {
        tracing::warn!(%error, "cannot save that this node has connected to its cluster");
    }
}

/// Returns the hostname that was set when the node joined, if any.
#[must_use]
pub fn stored_hostname(data_dir: &Path) -> Option<String> {
    let name = fs::read_to_string(data_dir.join(HOSTNAME)).ok()?.trim().to_owned();
    Some(name).filter(|name| !name.is_empty())
}

/// Stores the node's hostname.
///
/// # Errors
///
/// When it cannot be written.
pub fn store_hostname(data_dir: &Path, hostname: &str) -> Result<(), Error> {
    let path = data_dir.join(HOSTNAME);
    warren_durable::replace(&path, hostname.as_bytes()).map_err(failed(&path))
}

/// Sets up the data directory of a node that has joined a cluster. `key` is the private key of its certificate request.
///
/// # Errors
///
/// When the directory belongs to a node already, or cannot be written.
pub fn set_up_joined(data_dir: &Path, joined: &v1::JoinClusterResponse, key: &str) -> Result<(), Error> {
    check_free(data_dir)?;
    // It may be left from another cluster.
    let _ = fs::remove_file(data_dir.join(REGISTERED));
    node_id(data_dir).map_err(failed(data_dir))?;
    let path = data_dir.join(NODE_ID);
    warren_durable::replace(&path, joined.id.as_bytes()).map_err(failed(&path))?;
    write_managers(data_dir, &joined.managers)?;
    // Last: the identity marks the directory as this node's.
    Credentials::create(&data_dir.join(IDENTITY), key, &joined.certificate, &joined.authorities)?;
    Ok(())
}

fn write_managers(data_dir: &Path, managers: &[String]) -> Result<(), Error> {
    let path = data_dir.join(MANAGERS);
    let bytes = serde_json::to_vec(managers).map_err(|error| failed(&path)(error.into()))?;
    warren_durable::replace(&path, &bytes).map_err(failed(&path))
}

fn read_managers(data_dir: &Path) -> Result<Vec<String>, Error> {
    let path = data_dir.join(MANAGERS);
    let bytes = fs::read(&path).map_err(failed(&path))?;
    serde_json::from_slice(&bytes).map_err(|error| failed(&path)(error.into()))
}

impl Leader {
    /// Records the leader's address, if it should be tried. Returns whether it should.
    fn hint(&mut self, address: Option<String>) -> bool {
        let avoided = self.avoid_until.is_some_and(|until| Instant::now() < until);
        if !avoided {
            self.address = address;
        }
        !avoided
    }

    /// Takes the leader's address for one attempt. Hints within the next [`AVOID`] are ignored, since they mean that
    /// the attempt has failed.
    fn take(&mut self) -> Option<String> {
        let address = self.address.take()?;
        self.avoid_until = Some(Instant::now() + AVOID);
        Some(address)
    }
}

/// The order in which managers are tried: random on each node, and each of them once before any is tried again.
#[derive(Debug, Default)]
struct Round {
    left: Vec<String>,
    last: String,
}

impl Round {
    /// Returns the next manager to try: `wanted` if there is one, or else the next in order.
    fn next(&mut self, managers: Vec<String>, wanted: Option<String>) -> String {
        if let Some(wanted) = wanted {
            self.left.retain(|address| *address != wanted);
            self.last.clone_from(&wanted);
            return wanted;
        }
        self.left.retain(|address| managers.contains(address));
        if self.left.is_empty() {
            self.left = managers;
            self.left.shuffle(&mut rand::rng());
            if self.left.last() == Some(&self.last) {
                self.left.rotate_right(1);
            }
        }
        self.last = self.left.pop().unwrap_or_default();
        self.last.clone()
    }
}

/// Connects to the cluster's managers.
#[derive(Clone, Debug)]
pub(crate) struct Managers {
    data_dir: PathBuf,
    node_id: String,
    socket: PathBuf,
    /// Set once the node has joined a cluster. Shared by all clones, so that a renewed certificate applies to all of
    /// them.
    credentials: Arc<OnceLock<Credentials>>,
    /// Digest of the trust bundle that the cluster wants its members to use, once a manager has sent it.
    authorities: watch::Sender<Option<String>>,
    leader: Arc<Mutex<Leader>>,
    round: Arc<Mutex<Round>>,
}

/// The leader's address, as other managers report it. A session with the leader avoids a detour through another
/// manager.
#[derive(Debug, Default)]
struct Leader {
    address: Option<String>,
    /// Hints are ignored until then, because the last one has just been tried.
    avoid_until: Option<Instant>,
}

/// How long hints are ignored after an attempt to connect to the leader. Any manager is used meanwhile.
const AVOID: Duration = Duration::from_secs(60);

impl Managers {
    /// Connects to the managers of the cluster that the node of `data_dir` has joined, or, before it has, to the local
    /// manager's socket.
    pub(crate) fn new(data_dir: PathBuf, node_id: String, socket: PathBuf) -> Self {
        let (authorities, leader, round) = Default::default();
        Self { data_dir, node_id, socket, credentials: Arc::default(), authorities, leader, round }
    }

    /// Returns a dialer for one manager: the leader if it is known.
    ///
    /// # Errors
    ///
    /// When the node's certificate is not valid, or its files cannot be used.
    pub(crate) fn any(&self) -> Result<Dialer, Error> {
        if self.credentials.get().is_none()
            && let Some(loaded) = Credentials::load(&self.data_dir.join(IDENTITY))?
        {
            // Another clone may have set them first, from the same files.
            let _ = self.credentials.set(loaded);
        }
        let Some(credentials) = self.credentials.get() else { return Ok(Dialer::socket(&self.socket)?) };
        let id = credentials.identity().id;
        if id != self.node_id {
            return Err(Error::Renamed(id));
        }
        let expired = |why| Error::Expired { why, directory: self.data_dir.clone() };
        credentials.check_valid().map_err(expired)?;
        let addresses = read_managers(&self.data_dir)?;
        let leader = self.leader().take();
        let address = self.round().next(addresses, leader);
        Ok(Dialer::new(&address, credentials)?)
    }

    /// Records that a manager has accepted the node's session.
    pub(crate) fn registered(&self) {
        note_registered(&self.data_dir, &self.node_id);
    }

    /// Whether the node has joined a cluster, as of the last call of [`Self::any`].
    pub(crate) fn has_joined(&self) -> bool {
        self.credentials.get().is_some()
    }

    fn round(&self) -> MutexGuard<'_, Round> {
        // No change can leave it inconsistent.
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn leader(&self) -> MutexGuard<'_, Leader> {
        // No change can leave it inconsistent.
        self.leader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests the cluster's trust bundle with this digest. With `confirm`, also reports to the cluster when the node
    /// uses it.
    pub(crate) fn follow_trust_bundle(&self, digest: String, confirm: bool) {
        let Some(credentials) = self.credentials.get().cloned() else { return };
        self.authorities.send_replace(Some(digest.clone()));
        if confirm {
            let managers = self.clone();
            tokio::spawn(async move { managers.confirm(&credentials, digest).await });
        }
    }

    /// Confirms to the cluster that the node uses the trust bundle with this digest. Stops when the cluster wants
    /// another one.
    async fn confirm(self, credentials: &Credentials, digest: String) {
        let wanted = self.authorities.subscribe();
        while wanted.borrow().as_ref() == Some(&digest) {
            if credentials.digest() == digest {
                let reported = async {
                    let channel = self.any().map_err(|error| error.to_string())?.connect().await;
                    let mut cluster = ClusterClient::new(channel.map_err(|error| error.to_string())?);
                    let request = v1::ConfirmAuthoritiesRequest { digest: digest.clone() };
                    cluster.confirm_authorities(request).await.map_err(|status| status.message().to_owned())
                };
                match reported.await {
                    Ok(_) => return,
                    Err(why) => {
                        tracing::debug!(why, "the cluster has not yet been told which CA certificates this node trusts")
                    }
                }
            }
            tokio::time::sleep(CONFIRM_AGAIN).await;
        }
    }

    /// Keeps the node's certificate renewed, once it has one.
    pub(crate) async fn renew(self) {
        let credentials = loop {
            // Errors are reported by the session.
            if self.any().is_ok()
                && let Some(credentials) = self.credentials.get()
            {
                break credentials.clone();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let ask = |certificate_request: String| -> Asked {
            let manager = self.any().map_err(|error| error.to_string());
            Box::pin(async move {
                let channel = manager?.connect().await.map_err(|error| error.to_string())?;
                let request = v1::RequestCertificateRequest { certificate_request };
                let signed = ClusterClient::new(channel).request_certificate(request).await;
                let signed = signed.map_err(|status| status.message().to_owned())?.into_inner();
                Ok((signed.certificate, signed.authorities))
            })
        };
        let wanted = self.authorities.subscribe();
        warren_pki::keep_valid(credentials, &self.data_dir.join(IDENTITY), wanted, ask).await;
    }

    /// Stores the managers' addresses. Returns whether a manager other than the one that answered leads and should be
    /// tried.
    pub(crate) fn learn(&self, info: &v1::GetClusterInfoResponse) -> bool {
        let leader = info.managers.iter().find(|manager| manager.leader).map(|manager| manager.address.clone());
        let is_another = leader.is_some() && info.leader_id != info.manager_id && self.credentials.get().is_some();
        tokio::task::block_in_place(|| self.keep(info));
        is_another && self.leader().hint(leader)
    }

    fn keep(&self, info: &v1::GetClusterInfoResponse) {
        let mut addresses: Vec<String> = info.managers.iter().map(|manager| manager.address.clone()).collect();
        addresses.sort();
        if self.credentials.get().is_none() || addresses.is_empty() {
            return;
        }
        let known = read_managers(&self.data_dir).unwrap_or_default();
        if known != addresses
            && let Err(error) = write_managers(&self.data_dir, &addresses)
        {
            tracing::warn!(%error, "cannot save the addresses of the managers");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn concurrent_processes_agree_on_the_node_id() {
        let directory = tempfile::tempdir().expect("a directory");
        let ids: BTreeSet<String> = std::thread::scope(|scope| {
            let asked: Vec<_> = (0..16).map(|_| scope.spawn(|| node_id(directory.path()).expect("an id"))).collect();
            asked.into_iter().map(|asked| asked.join().expect("no panic")).collect()
        });
        assert_eq!(ids.len(), 1, "{ids:?}");
        let files = fs::read_dir(directory.path()).expect("a directory").count();
        assert_eq!(files, 1, "nothing else is left");
    }

    #[test]
    fn unresponsive_managers_are_retried_after_the_others() {
        let managers = || ["a", "b", "c"].map(str::to_owned).to_vec();
        let mut round = Round::default();
        let mut before = String::new();
        for _ in 0..200 {
            let asked: BTreeSet<String> = (0..3)
                .map(|_| {
                    let next = round.next(managers(), None);
                    assert_ne!(next, before);
                    before.clone_from(&next);
                    next
                })
                .collect();
            assert_eq!(asked.len(), 3);
        }
        // A hinted leader counts as tried, both within a round and before one. Managers that were removed are not
        // tried.
        for _ in 0..50 {
            let leader = round.next(managers(), Some("b".to_owned()));
            assert_eq!(leader, "b");
            assert_ne!(round.next(managers(), None), "b");
            while !round.left.is_empty() {
                let _ = round.next(managers(), None);
            }
        }
        assert_eq!(round.next(vec!["d".to_owned()], None), "d");
        assert_eq!(round.next(vec!["d".to_owned()], None), "d");
        assert_eq!(Round::default().next(Vec::new(), None), "");
    }
}
