//! A member's private key, certificate and trusted authorities.

use std::{
    collections::BTreeSet,
    fmt, fs,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use data_encoding::HEXLOWER;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::{Error, Identity, Role, tls};

/// Holds the key, its certificate and the trusted authorities. One file, so that they always match.
const FILE: &str = "identity.pem";

/// Tolerated difference between the clocks of the signing machine and this one.
const SLACK: Duration = Duration::from_secs(60);

struct Material {
    identity: Identity,
    not_before: SystemTime,
    not_after: SystemTime,
    authorities: String,
    client: Arc<ClientConfig>,
    /// Only for managers.
    server: Option<Arc<ServerConfig>>,
}

/// A member's key, certificate and trusted authorities. Cheap to clone; [`Self::replace`] affects all clones. The
/// `Debug` output does not contain the key.
#[derive(Clone)]
pub struct Credentials(Arc<ArcSwap<Material>>, Arc<watch::Sender<()>>);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.identity()).finish()
    }
}

fn time(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn read(text: &str) -> Result<Material, Error> {
    // rustls zeroizes the keys that it is given.
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| Error::unusable("the key", error))?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let chain = certificates.map_err(|error| Error::unusable("the certificate", error))?;
    let [own, authorities @ ..] = chain.as_slice() else {
        return Err(Error::unusable("the certificate", "there is none"));
    };
    if authorities.is_empty() {
        return Err(Error::unusable("the CA certificate", "there is none"));
    }
    let (identity, not_before, not_after) = tls::read(own)?;
    let authorities_at = text.match_indices("-----BEGIN CERTIFICATE-----").nth(1).map_or(text.len(), |(at, _)| at);
    let server = match identity.role {
        // The chain includes the authority's certificate, because joining nodes identify it by its digest.
        Role::Manager => Some(Arc::new(tls::server(chain.clone(), key.clone_key(), authorities)?)),
        Role::Worker | Role::Admin => None,
    };
    Ok(Material {
        client: Arc::new(tls::client(vec![own.clone()], key, authorities)?),
        server,
        not_before: time(not_before),
        not_after: time(not_after),
        authorities: text[authorities_at..].to_owned(),
        identity,
    })
}

/// Returns the key and the certificates saved in `directory`, in PEM; `None` if there are none.
pub(crate) fn read_saved(directory: &Path) -> Result<Option<Zeroizing<String>>, Error> {
    let path = directory.join(FILE);
    let named = || path.display().to_string();
    let text = match fs::read_to_string(&path).map(Zeroizing::new) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::File { path: named(), source }),
    };
    let checked = check(&text).ok_or_else(|| Error::Damaged {
        path: named(),
        why: "its checksum is missing, or does not match".to_owned(),
    })?;
    Ok(Some(Zeroizing::new(checked.to_owned())))
}

impl Credentials {
    /// Creates credentials from a key, its certificate, and the certificates of the trusted authorities, all in PEM.
    ///
    /// # Errors
    ///
    /// When one of them is invalid, or the key and certificate do not match.
    pub fn new(key: &str, certificate: &str, authorities: &str) -> Result<Self, Error> {
        let material = read(&Zeroizing::new([key, certificate, authorities].join("\n")))?;
        Ok(Self::of(material))
    }

    fn of(material: Material) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(material)), Arc::default())
    }

    /// Replaces the credentials, for all clones, and saves them in `directory`.
    ///
    /// # Errors
    ///
    /// When the new credentials are invalid or cannot be saved. The old ones then stay in use.
    pub fn replace(&self, directory: &Path, key: &str, certificate: &str, authorities: &str) -> Result<(), Error> {
        self.0.store(Arc::new(keep(directory, key, certificate, authorities)?));
        self.1.send_replace(());
        Ok(())
    }

    /// Creates credentials and saves them in `directory`.
    ///
    /// # Errors
    ///
    /// When they are invalid or cannot be saved.
    pub fn create(directory: &Path, key: &str, certificate: &str, authorities: &str) -> Result<Self, Error> {
        Ok(Self::of(keep(directory, key, certificate, authorities)?))
    }

    /// Loads the credentials saved in `directory`; `None` if there are none.
    ///
    /// # Errors
    ///
    /// When they cannot be read, or the file is damaged.
    pub fn load(directory: &Path) -> Result<Option<Self>, Error> {
        let Some(text) = read_saved(directory)? else { return Ok(None) };
        let path = directory.join(FILE).display().to_string();
        let material = read(&text).map_err(|error| Error::Damaged { path, why: error.to_string() })?;
        Ok(Some(Self::of(material)))
    }

    /// Adds a checksum to credentials saved in `directory` by a version that wrote none.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or written.
    pub fn add_checksum(directory: &Path) -> Result<(), Error> {
        let path = directory.join(FILE);
        match fs::read_to_string(&path).map(Zeroizing::new) {
            Ok(text) if !text.contains(CHECKSUM) => write(&path, &text),
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::File { path: path.display().to_string(), source })
            }
            _ => Ok(()),
        }
    }

    /// Deletes the credentials saved in `directory`.
    ///
    /// # Errors
    ///
    /// When the file does not exist or cannot be deleted.
    pub fn remove(directory: &Path) -> Result<(), Error> {
        let path = directory.join(FILE);
        fs::remove_file(&path).map_err(|source| Error::File { path: path.display().to_string(), source })
    }

    /// The identity in the certificate.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.0.load().identity.clone()
    }

    /// The certificates of the trusted authorities, in PEM.
    #[must_use]
    pub fn authorities(&self) -> String {
        self.0.load().authorities.clone()
    }

    /// The digest of the trusted authorities; see [`authorities_digest`].
    #[must_use]
    pub fn digest(&self) -> String {
        authorities_digest(&self.0.load().authorities)
    }

    /// The start and end of the certificate's validity.
    #[must_use]
    pub fn validity(&self) -> (SystemTime, SystemTime) {
        let material = self.0.load();
        (material.not_before, material.not_after)
    }

    /// Checks the certificate's validity against this machine's clock.
    ///
    /// # Errors
    ///
    /// A message for users, when the certificate has expired or is not valid yet.
    pub fn check_valid(&self) -> Result<(), String> {
        let (from, to) = self.validity();
        let now = SystemTime::now();
        let ago = |time: SystemTime| now.duration_since(time).unwrap_or_default().as_secs() / 3600;
        if now > to {
            return Err(format!("the certificate expired {} hours ago, by this machine's clock", ago(to)));
        }
        if now + SLACK < from {
            return Err("the certificate is not valid yet: this machine's clock is wrong".to_owned());
        }
        Ok(())
    }

    /// Returns once an authority that is trusted at the time of the call has been removed.
    pub(crate) async fn authority_removed(&self) {
        let certificates = || -> BTreeSet<Vec<u8>> {
            let authorities = self.authorities();
            CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten().map(|one| one.to_vec()).collect()
        };
        let mut changes = self.1.subscribe();
        let trusted = certificates();
        while certificates().is_superset(&trusted) {
            // Cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
        }
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.load().client)
    }

    pub(crate) fn server(&self) -> Option<Arc<ServerConfig>> {
        self.0.load().server.clone()
    }
}

/// Returns a digest of the authorities' certificates, given in PEM. Depends on their order.
#[must_use]
pub fn authorities_digest(authorities: &str) -> String {
    let certificates = CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten();
    let digest =
        certificates.fold(Sha256::new(), |digest, certificate| digest.chain_update(Sha256::digest(certificate)));
    HEXLOWER.encode(&digest.finalize())
}

/// Prefix of the file's last line, followed by the SHA-256 of the text before it.
const CHECKSUM: &str = "SHA-256 ";

/// Returns the file's text without its checksum line, or `None` if the checksum is missing or wrong.
fn check(text: &str) -> Option<&str> {
    let (content, sum) = text.split_once(CHECKSUM)?;
    (HEXLOWER.encode(&Sha256::digest(content)) == sum.trim_end()).then_some(content)
}

fn keep(directory: &Path, key: &str, certificate: &str, authorities: &str) -> Result<Material, Error> {
    let text = Zeroizing::new([key.trim(), certificate.trim(), authorities.trim(), ""].join("\n"));
    let material = read(&text)?;
    let path = directory.join(FILE);
    fs::create_dir_all(directory).map_err(|source| Error::File { path: path.display().to_string(), source })?;
    write(&path, &text)?;
    Ok(material)
}

fn write(path: &Path, text: &str) -> Result<(), Error> {
    let text = Zeroizing::new(format!("{text}{CHECKSUM}{}\n", HEXLOWER.encode(&Sha256::digest(text))));
    warren_durable::replace(path, text.as_bytes())
        .map_err(|source| Error::File { path: path.display().to_string(), source })
}
