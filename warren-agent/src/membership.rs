//! Cluster membership of a node: its certificate and the managers' addresses. `warren cluster join` writes both as
//! files, before the agent starts or while it waits for them. An agent beside a manager needs no token: it *enrolls*
//! at that manager's socket.

mod managers;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use warren_pki::{Credentials, Request};
use warren_proto::v1;

pub(crate) use managers::{Managers, Route};

/// Directory of the node's key and certificate, below its data directory.
const IDENTITY: &str = "identity";
/// The same for a node that has enrolled.
const ENROLLED: &str = "enrolled";
const MANAGERS: &str = "managers.json";
const NODE_ID: &str = "node-id";
/// Exists once the agent has had a session with the node's cluster; holds the node's id.
const REGISTERED: &str = "registered";
/// Holds the node's hostname, if joining has set one.
const HOSTNAME: &str = "hostname";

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
        "{0}; if the clock is right, run `warren cluster join` here with a new token (`warren cluster token create --role worker` at a manager): the node keeps its labels and volumes"
    )]
    Expired(String),
    /// The data directory belongs to a cluster's node already. A reset without `--delete-data` keeps the node's identity.
    #[error(
        "this machine already belongs to a cluster: to join another one, stop the agent and run `warren-agent reset --delete-data --data-dir {}`, which also deletes local volumes",
        .0.display()
    )]
    Taken(PathBuf),
    /// The node belongs to the cluster that it is to join, and knows that manager.
    #[error("this machine already belongs to a cluster, the one at {0}: there is nothing to do")]
    Joined(String),
    /// The cluster that has issued the node's certificate does not accept it.
    #[error(
        "this machine's certificate is of that cluster, but was not accepted ({why}); if the node was removed, or is missing in a restored backup, move {} away, join again, and restart the agent: the data of volumes stays, for `warren volume adopt`",
        data_dir.join(IDENTITY).display()
    )]
    Disowned {
        /// The manager's answer.
        why: String,
        /// The node's data directory.
        data_dir: PathBuf,
    },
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
fn note_registered(data_dir: &Path, node_id: &str) {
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

/// For a node that has joined and whose certificate is not valid now: returns a request for its key, and that certificate.
///
/// # Errors
///
/// When its files cannot be read.
pub fn expired_identity(data_dir: &Path) -> Result<Option<(Request, String)>, Error> {
    let directory = data_dir.join(IDENTITY);
    let expired = Credentials::load(&directory)?.filter(|credentials| credentials.check_valid().is_err());
    Ok(expired.map(|_| warren_pki::prove_identity(&directory)).transpose()?)
}

/// Replaces the certificate of [`expired_identity`].
///
/// # Errors
///
/// When the directory cannot be written.
pub fn set_up_renewed(data_dir: &Path, joined: &v1::JoinClusterResponse, key: &str) -> Result<(), Error> {
    redirect(data_dir, &joined.managers)?;
    Credentials::create(&data_dir.join(IDENTITY), key, &joined.certificate, &joined.authorities)?;
    Ok(())
}

/// How a node got its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    /// With a join token.
    Joined,
    /// At the socket of its machine's manager.
    Enrolled,
}

impl Admission {
    fn directory(self, data_dir: &Path) -> PathBuf {
        data_dir.join(match self {
            Self::Joined => IDENTITY,
            Self::Enrolled => ENROLLED,
        })
    }
}

fn load(data_dir: &Path) -> Result<Option<(Admission, Credentials)>, Error> {
    if let Some(joined) = Credentials::load(&Admission::Joined.directory(data_dir))? {
        return Ok(Some((Admission::Joined, joined)));
    }
    // The next session at the socket replaces a certificate that is damaged or of no use.
    let enrolled = Credentials::load(&Admission::Enrolled.directory(data_dir)).unwrap_or_default();
    Ok(enrolled.filter(|it| Some(it.identity().id) == known_id(data_dir)).map(|it| (Admission::Enrolled, it)))
}

/// Returns the node's certificate, if it has one.
///
/// # Errors
///
/// When it cannot be read.
pub fn credentials(data_dir: &Path) -> Result<Option<Credentials>, Error> {
    Ok(load(data_dir)?.map(|(_, credentials)| credentials))
}

/// Replaces the managers' addresses. [`has_registered`] is false until the agent has next heard from a manager.
///
/// # Errors
///
/// When the directory cannot be written.
pub fn redirect(data_dir: &Path, managers: &[String]) -> Result<(), Error> {
    // It is missing if the agent has never connected.
    let _ = fs::remove_file(data_dir.join(REGISTERED));
    write_managers(data_dir, managers)
}

fn write_managers(data_dir: &Path, managers: &[String]) -> Result<(), Error> {
    let path = data_dir.join(MANAGERS);
    let bytes = serde_json::to_vec(managers).map_err(|error| failed(&path)(error.into()))?;
    warren_durable::replace(&path, &bytes).map_err(failed(&path))
}

/// Returns the managers' addresses that the node knows.
///
/// # Errors
///
/// When there are none, or they cannot be read.
pub fn read_managers(data_dir: &Path) -> Result<Vec<String>, Error> {
    let path = data_dir.join(MANAGERS);
    let bytes = fs::read(&path).map_err(failed(&path))?;
    serde_json::from_slice(&bytes).map_err(|error| failed(&path)(error.into()))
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
}
