//! Sets up a manager's data directory, either for a new cluster or for joining one. Both only write files. The manager
//! that uses the directory does the rest; if it is already running, it waits for them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use warren_pki::{Authority, Credentials, Identity, Request, Role, Secret, Token};
use warren_proto::v1;
use warren_spec::Overlay;

use crate::{
    clock::System,
    data::data_dir::{self, IDENTITY},
    ids::NodeId,
    state::{SealedAuthority, TokenRole},
    trust::{
        founding::{self, CERTIFICATE_LIFETIME, Networks},
        vault::{self, Vault},
    },
};

/// File with the cluster to create, until it has been written to the state.
const FOUNDING: &str = "founding.json";
/// File with the addresses of the other managers from `warren cluster join`.
const MANAGERS: &str = "managers.json";
/// File with the hostname that the machine had when the cluster last heard of it.
const HOSTNAME: &str = "hostname";
const HOSTNAME_KIND: &[u8; 8] = b"WRNHOST1";

/// The id of a cluster's first manager.
const FIRST_MANAGER: u64 = 1;

/// Why a data directory could not be set up for a manager.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It already belongs to a manager.
    #[error(
        "this machine already has a manager, with its data in {}: to set up another one, stop it and move this directory away",
        .0.display()
    )]
    Taken(PathBuf),
    /// The response to the join request is invalid.
    #[error("the cluster's answer cannot be used: {0}")]
    Answer(&'static str),
    /// A key or certificate could not be created or stored.
    #[error(transparent)]
    Pki(#[from] warren_pki::Error),
    /// The key-encryption key (KEK) of secrets cannot be used.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// The directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    /// A file in it could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

/// The result of creating a cluster. The tokens are not stored, only their hashes.
#[derive(Debug)]
pub struct Founded {
    /// The cluster's id.
    pub cluster_id: String,
    /// Join token for managers.
    pub manager_token: Token,
    /// Join token for nodes.
    pub worker_token: Token,
}

/// Content of `founding.json`. The manager writes it to the state on its first start.
#[derive(Serialize, Deserialize)]
struct FoundingFile {
    cluster_id: String,
    authority: SealedAuthority,
    tokens: Vec<(String, TokenRole)>,
    hostname: String,
    #[serde(default)]
    overlay: Overlay,
}

fn write(directory: &Path, file: &str, content: &impl Serialize) -> Result<(), Error> {
    let path = directory.join(file);
    let failed = |source| Error::File { path: path.display().to_string(), source };
    let bytes = serde_json::to_vec_pretty(content).map_err(|error| failed(error.into()))?;
    warren_durable::replace(&path, &bytes).map_err(failed)
}

fn read<T: for<'a> Deserialize<'a>>(directory: &Path, file: &str) -> Result<Option<T>, Error> {
    read_with(directory, file, |bytes| Ok(serde_json::from_slice(bytes)?))
}

fn read_with<T>(directory: &Path, file: &str, decode: fn(&[u8]) -> io::Result<T>) -> Result<Option<T>, Error> {
    let path = directory.join(file);
    let failed = |source| Error::File { path: path.display().to_string(), source };
    match fs::read(&path) {
        Ok(bytes) => decode(&bytes).map(Some).map_err(failed),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

/// Checks that a directory belongs to no manager, and creates it if it does not exist.
///
/// # Errors
///
/// When it belongs to a manager, or cannot be created.
pub fn check_free(directory: &Path) -> Result<(), Error> {
    match data_dir::open(directory)? {
        Some(_) => Err(Error::Taken(directory.to_owned())),
        None => Ok(data_dir::prepare(directory)?),
    }
}

/// Sets up the directory for the first manager of a new cluster.
///
/// # Errors
///
/// When it belongs to a manager, or cannot be written.
pub fn init(directory: &Path, hostname: &str, overlay: Overlay) -> Result<Founded, Error> {
    check_free(directory)?;
    let cluster_id = NodeId::generate(&System).to_string();
    let now = SystemTime::now();
    let authority = Authority::generate(&cluster_id, now)?;
    let identity = Identity { cluster: cluster_id.clone(), role: Role::Manager, id: FIRST_MANAGER.to_string() };
    let request = Request::new()?;
    let certificate = authority.sign(request.pem(), &identity, now, CERTIFICATE_LIFETIME)?;
    Credentials::create(&directory.join(IDENTITY), &request.key_pem(), &certificate, authority.certificate_pem())?;
    let vault = Vault::open(directory)?;
    let (manager, worker) = (Secret::random()?, Secret::random()?);
    let founding = FoundingFile {
        authority: SealedAuthority {
            certificate: authority.certificate_pem().to_owned(),
            key: vault.seal_authority(&cluster_id, &authority.key_pem())?,
        },
        tokens: vec![(manager.hash(), TokenRole::Manager), (worker.hash(), TokenRole::Worker)],
        hostname: hostname.to_owned(),
        cluster_id: cluster_id.clone(),
        overlay,
    };
    write(directory, FOUNDING, &founding)?;
    data_dir::mark_owner(directory, FIRST_MANAGER)?;
    Ok(Founded {
        cluster_id,
        manager_token: Token::new(authority.certificate_pem(), manager)?,
        worker_token: Token::new(authority.certificate_pem(), worker)?,
    })
}

/// Sets up the directory for a manager that was admitted to a cluster. `key` is the private key of its certificate
/// request.
///
/// # Errors
///
/// When the directory belongs to a manager, or cannot be written, or the response is invalid.
pub fn set_up_joined(directory: &Path, joined: &v1::JoinClusterResponse, key: &str) -> Result<(), Error> {
    check_free(directory)?;
    let id = joined.id.parse().map_err(|_| Error::Answer("a manager's id is a number"))?;
    // An interrupted `init` may have left this file.
    remove_founding(directory)?;
    Credentials::create(&directory.join(IDENTITY), key, &joined.certificate, &joined.authorities)?;
    Vault::create(directory, &joined.key_of_secrets)?;
    write(directory, MANAGERS, &joined.managers)?;
    Ok(data_dir::mark_owner(directory, id)?)
}

/// Returns the cluster that the directory's manager is to create, if any.
///
/// # Errors
///
/// When the directory cannot be read.
pub(crate) fn founding(directory: &Path, networks: Networks) -> Result<Option<founding::Founding>, Error> {
    let founding: Option<FoundingFile> = read(directory, FOUNDING)?;
    Ok(founding.map(|founding| founding::Founding {
        cluster_id: Some(founding.cluster_id),
        networks,
        overlay: founding.overlay,
        authority: Some(founding.authority),
        tokens: founding.tokens,
        hostname: founding.hostname,
    }))
}

/// Deletes the data of the cluster to create, once it is in the state.
///
/// # Errors
///
/// When the directory cannot be written.
pub(crate) fn remove_founding(directory: &Path) -> Result<(), Error> {
    let path = directory.join(FOUNDING);
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(Error::File { path: path.display().to_string(), source })
        }
        _ => Ok(()),
    }
}

/// Returns the addresses of the managers that `warren cluster join` has stored.
///
/// # Errors
///
/// When the directory cannot be read.
pub fn managers(directory: &Path) -> Result<Vec<String>, Error> {
    Ok(read(directory, MANAGERS)?.unwrap_or_default())
}

/// Stores addresses at which the manager looks for the others while it has no leader.
///
/// # Errors
///
/// When the directory cannot be written.
pub fn store_managers(directory: &Path, addresses: &[String]) -> Result<(), Error> {
    write(directory, MANAGERS, &addresses)
}

/// Returns the certificate of the directory's manager, if there is one.
///
/// # Errors
///
/// When it cannot be read.
pub fn credentials(directory: &Path) -> Result<Option<Credentials>, Error> {
    Ok(Credentials::load(&directory.join(IDENTITY))?)
}

/// Returns what [`store_hostname`] has stored.
pub(crate) fn hostname(directory: &Path) -> Result<Option<String>, Error> {
    read_with(directory, HOSTNAME, |bytes| {
        let (name, _) = warren_durable::unpack(HOSTNAME_KIND, bytes)
            .map_err(|damage| io::Error::other(format!("{damage}; delete it")))?;
        Ok(String::from_utf8_lossy(name).into_owned())
    })
}

/// Stores the machine's hostname, so that a change is noticed after a restart too.
pub(crate) fn store_hostname(directory: &Path, hostname: &str) -> Result<(), Error> {
    let path = directory.join(HOSTNAME);
    warren_durable::replace(&path, &warren_durable::pack(HOSTNAME_KIND, hostname.as_bytes(), &[]))
        .map_err(|source| Error::File { path: path.display().to_string(), source })
}
