//! Encryption of secrets at rest. Each value is encrypted with its own data key (AES-256-GCM, with the secret's
//! identity as associated data), and the data key with the key-encryption key (KEK). The KEK is in a file beside the
//! state, never in it: the log or a snapshot alone reveals no secret.
//!
//! With autolock, that file is encrypted with an unlock key, which operators hold. A manager that starts then waits for
//! it.

use std::{fmt, fs, io, path::Path, str::FromStr, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use data_encoding::BASE32_NOPAD;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom as _, SystemRandom},
};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use crate::{
    ids::{NotifierId, SecretId},
    state::Sealed,
};

const KEY_LEN: usize = 32;
const FILE: &str = "secrets.key";

/// Why a value cannot be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file of the KEK cannot be used.
    #[error("the key-encryption key {path} cannot be used: {source}")]
    KeyFile {
        /// The file.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The KEK is locked.
    #[error("the key-encryption key {path} is locked: run `warren cluster unlock`")]
    Locked {
        /// Its file.
        path: String,
    },
    /// The KEK is locked, and no unlock key was given.
    #[error("the key-encryption key is locked: give the unlock key (--unlock-key or WARREN_UNLOCK_KEY)")]
    NoUnlockKey,
    /// The unlock key is wrong or malformed.
    #[error("the unlock key is wrong")]
    UnlockKey,
    /// The value was encrypted with another key, or is damaged.
    #[error("a secret cannot be decrypted: it was encrypted with another key, or is damaged")]
    Sealed,
    /// The system's random number generator failed.
    #[error("the system's random number generator failed")]
    Random,
}

/// Encrypts and decrypts secrets with the key-encryption key (KEK). Cheap to clone; its `Debug` output does not contain
/// the key.
#[derive(Clone)]
pub struct Vault(Arc<KeyEncryptionKey>);

/// Decrypts a locked key-encryption key (KEK). Operators hold it. Only its [`fmt::Display`] output contains the key.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey(Zeroizing<[u8; KEY_LEN]>);

const UNLOCK_PREFIX: &str = "WRNKEY-1-";
const LOCK: &str = "warren key of secrets";

impl UnlockKey {
    /// Generates a random key.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn random() -> Result<Self, Error> {
        random().map(Self)
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey")
    }
}

impl fmt::Display for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{UNLOCK_PREFIX}{}", BASE32_NOPAD.encode(&self.0[..]).to_lowercase())
    }
}

impl FromStr for UnlockKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim().strip_prefix(UNLOCK_PREFIX).ok_or(Error::UnlockKey)?;
        let bytes = BASE32_NOPAD.decode(text.to_uppercase().as_bytes()).map_err(|_| Error::UnlockKey)?;
        let bytes = Zeroizing::new(bytes);
        <[u8; KEY_LEN]>::try_from(&bytes[..]).map(|key| Self(Zeroizing::new(key))).map_err(|_| Error::UnlockKey)
    }
}

/// The key-encryption key (KEK) as stored in a file: in plain text, or encrypted with the unlock key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoredKey {
    /// The key, followed by the first 8 bytes of its SHA-256; in base64. The checksum reveals damage when the key is
    /// loaded, not only when decrypting a secret fails.
    Open(String),
    /// The key, encrypted with the unlock key; in base64.
    Locked(String),
}

impl fmt::Debug for StoredKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stored = if matches!(self, Self::Open(_)) { "Open" } else { "Locked" };
        f.debug_tuple(stored).finish_non_exhaustive()
    }
}

impl Drop for StoredKey {
    fn drop(&mut self) {
        let (Self::Open(text) | Self::Locked(text)) = self;
        text.zeroize();
    }
}

impl StoredKey {
    /// Returns a key in plain text, with its checksum.
    fn plain(key: &[u8]) -> Self {
        Self::Open(STANDARD.encode(Zeroizing::new([key, &checksum(key)].concat())))
    }

    /// Returns the vault with this key.
    ///
    /// # Errors
    ///
    /// When the key is locked and the unlock key is missing or wrong, or when it is damaged.
    pub fn open(&self, unlock: Option<&UnlockKey>) -> Result<Vault, Error> {
        let decode = |text: &str| STANDARD.decode(text).map(Zeroizing::new).map_err(|_| Error::Sealed);
        let bytes = match (self, unlock) {
            (Self::Open(text), _) => {
                let checked = decode(text)?;
                let (key, sum) = checked.split_at_checked(KEY_LEN).ok_or(Error::Sealed)?;
                if sum != checksum(key) {
                    return Err(Error::Sealed);
                }
                Zeroizing::new(key.to_vec())
            }
            (Self::Locked(_), None) => return Err(Error::NoUnlockKey),
            (Self::Locked(text), Some(unlock)) => {
                decrypt(&key(&unlock.0[..])?, &decode(text)?, LOCK).map_err(|_| Error::UnlockKey)?
            }
        };
        Ok(Vault(Arc::new(KeyEncryptionKey::new(&bytes)?)))
    }
}

struct KeyEncryptionKey {
    cipher: LessSafeKey,
    bytes: Zeroizing<[u8; KEY_LEN]>,
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Vault")
    }
}

pub(super) fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, Error> {
    let mut bytes = Zeroizing::new([0_u8; N]);
    SystemRandom::new().fill(&mut bytes[..]).map_err(|_| Error::Random)?;
    Ok(bytes)
}

impl KeyEncryptionKey {
    /// Fails if the key has the wrong length.
    fn new(bytes: &[u8]) -> Result<Self, Error> {
        let bytes = <[u8; KEY_LEN]>::try_from(bytes).map(Zeroizing::new).map_err(|_| Error::Sealed)?;
        Ok(Self { cipher: key(&bytes[..])?, bytes })
    }
}

pub(super) fn key(bytes: &[u8]) -> Result<LessSafeKey, Error> {
    UnboundKey::new(&AES_256_GCM, bytes).map(LessSafeKey::new).map_err(|_| Error::Sealed)
}

/// Returns a nonce, followed by the ciphertext with its authentication tag. Each key encrypts few texts, so a random
/// nonce is safe.
pub(super) fn encrypt(key: &LessSafeKey, text: &[u8], about: &str) -> Result<Vec<u8>, Error> {
    let nonce = random::<NONCE_LEN>()?;
    let mut body = text.to_vec();
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(*nonce), Aad::from(about.as_bytes()), &mut body)
        .map_err(|_| Error::Sealed)?;
    Ok([&nonce[..], &body].concat())
}

pub(super) fn decrypt(key: &LessSafeKey, sealed: &[u8], about: &str) -> Result<Zeroizing<Vec<u8>>, Error> {
    let (nonce, body) = sealed.split_at_checked(NONCE_LEN).ok_or(Error::Sealed)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| Error::Sealed)?;
    let mut body = Zeroizing::new(body.to_vec());
    let text = key.open_in_place(nonce, Aad::from(about.as_bytes()), &mut body).map_err(|_| Error::Sealed)?;
    Ok(Zeroizing::new(text.to_vec()))
}

/// Associated data of a secret's value: the ciphertext cannot be used for another secret, or for another value of the
/// same one.
fn identity(id: &SecretId, sequence: u32) -> String {
    format!("warren secret {id} {sequence}")
}

fn notifier(id: &NotifierId) -> String {
    format!("warren notifier {id}")
}

fn identity_provider(name: &str) -> String {
    format!("warren identity provider {name}")
}

fn authority(cluster: &str) -> String {
    format!("warren authority {cluster}")
}

const CHECKSUM_LEN: usize = 8;

fn checksum(key: &[u8]) -> [u8; CHECKSUM_LEN] {
    let digest = ring::digest::digest(&ring::digest::SHA256, key);
    std::array::from_fn(|at| digest.as_ref()[at])
}

fn lock(cluster: &str) -> String {
    format!("warren unlock key {cluster}")
}

/// Whether a file contains only the key, as in format 3, and not the beginning of a truncated JSON file.
fn is_bare(bytes: &[u8]) -> bool {
    bytes.len() == KEY_LEN && !bytes.starts_with(b"{\"")
}

fn missing(directory: &Path) -> Error {
    let source = io::Error::new(io::ErrorKind::NotFound, "it is missing; without it secrets cannot be decrypted");
    Error::KeyFile { path: directory.join(FILE).display().to_string(), source }
}

/// Reads the KEK's file; `None` if it does not exist.
fn stored(directory: &Path) -> Result<Option<StoredKey>, Error> {
    let path = directory.join(FILE);
    let failed = |source| Error::KeyFile { path: path.display().to_string(), source };
    match fs::read(&path).map(Zeroizing::new) {
        // In format 3 the file contains only the key.
        Ok(bytes) if is_bare(&bytes) => Ok(Some(StoredKey::plain(&bytes))),
        Ok(bytes) => {
            let damaged = || failed(io::Error::other("it holds no key, or is damaged"));
            let stored: StoredKey = serde_json::from_slice(&bytes).map_err(|_| damaged())?;
            match stored.open(None) {
                Err(Error::Sealed) => Err(damaged()),
                // A locked key can be checked only with the unlock key.
                _ => Ok(Some(stored)),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

impl Vault {
    /// Returns a vault with a new random key, which is not stored.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn ephemeral() -> Result<Self, Error> {
        Ok(Self(Arc::new(KeyEncryptionKey::new(&random::<KEY_LEN>()?[..])?)))
    }

    /// Returns the vault of a data directory, which must have a key.
    ///
    /// # Errors
    ///
    /// When the key's file is missing, cannot be read, or holds no key; [`Error::Locked`] when it is locked.
    pub fn load(directory: &Path) -> Result<Self, Error> {
        if stored(directory)?.is_none() {
            return Err(missing(directory));
        }
        Self::open(directory)
    }

    /// Returns the vault of a data directory, and creates its key if there is none.
    ///
    /// # Errors
    ///
    /// When the key's file cannot be read or written, or holds no key; [`Error::Locked`] when it is locked.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        match stored(directory)? {
            Some(StoredKey::Locked(_)) => Err(Error::Locked { path: directory.join(FILE).display().to_string() }),
            Some(open) => open.open(None),
            None => Self::create(directory, &random::<KEY_LEN>()?[..]),
        }
    }

    /// Returns the vault of a data directory whose key is locked.
    ///
    /// # Errors
    ///
    /// When the unlock key is wrong, or the key's file cannot be read.
    pub fn unlock(directory: &Path, unlock: &UnlockKey) -> Result<Self, Error> {
        stored(directory)?.ok_or_else(|| missing(directory))?.open(Some(unlock))
    }

    /// Stores a key in a data directory, and returns the vault with it.
    ///
    /// # Errors
    ///
    /// When the key has the wrong length, or its file cannot be written.
    pub fn create(directory: &Path, bytes: &[u8]) -> Result<Self, Error> {
        let path = directory.join(FILE);
        let failed = |source| Error::KeyFile { path: path.display().to_string(), source };
        let key = KeyEncryptionKey::new(bytes).map_err(|_| failed(io::Error::other("the key has the wrong length")))?;
        let vault = Self(Arc::new(key));
        vault.keep(directory, None)?;
        Ok(vault)
    }

    /// Returns the key as stored in a file, locked if there is an unlock key.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn stored(&self, unlock: Option<&UnlockKey>) -> Result<StoredKey, Error> {
        Ok(match unlock {
            None => StoredKey::plain(&self.0.bytes[..]),
            Some(unlock) => StoredKey::Locked(STANDARD.encode(encrypt(&key(&unlock.0[..])?, &self.0.bytes[..], LOCK)?)),
        })
    }

    /// Writes the key's file, locked if there is an unlock key. Does nothing if the file is up to date.
    ///
    /// # Errors
    ///
    /// When it cannot be written.
    pub fn keep(&self, directory: &Path, unlock: Option<&UnlockKey>) -> Result<(), Error> {
        let path = directory.join(FILE);
        let failed = |source| Error::KeyFile { path: path.display().to_string(), source };
        let is_so = |known: &StoredKey| match (known, unlock) {
            (StoredKey::Open(_), None) => self.stored(None).is_ok_and(|own| own == *known),
            (StoredKey::Locked(_), Some(unlock)) => {
                known.open(Some(unlock)).is_ok_and(|own| own.0.bytes == self.0.bytes)
            }
            _ => false,
        };
        let is_old = fs::read(&path).map(Zeroizing::new).is_ok_and(|bytes| is_bare(&bytes));
        if !is_old && stored(directory).ok().flatten().is_some_and(|known| is_so(&known)) {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&self.stored(unlock)?).map_err(|error| failed(error.into()))?;
        warren_durable::replace(&path, &Zeroizing::new(bytes)).map_err(failed)
    }

    /// Returns the key-encryption key (KEK), for the message to a manager that joins.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        self.0.bytes.to_vec()
    }

    /// Encrypts the value of a secret.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn seal(&self, id: &SecretId, sequence: u32, value: &[u8]) -> Result<Sealed, Error> {
        self.seal_as(&identity(id, sequence), value)
    }

    /// Encrypts the private key of the cluster's certificate authority (CA).
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn seal_authority(&self, cluster: &str, key: &str) -> Result<Sealed, Error> {
        self.seal_as(&authority(cluster), key.as_bytes())
    }

    /// Decrypts the private key of the cluster's certificate authority (CA).
    ///
    /// # Errors
    ///
    /// As [`Self::open_sealed`].
    pub fn open_authority(&self, cluster: &str, sealed: &Sealed) -> Result<Zeroizing<String>, Error> {
        let key = self.open_as(&authority(cluster), sealed)?;
        std::str::from_utf8(&key).map(|key| Zeroizing::new(key.to_owned())).map_err(|_| Error::Sealed)
    }

    /// Encrypts the unlock key with the KEK, for the cluster's state.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn seal_unlock_key(&self, cluster: &str, unlock: &UnlockKey) -> Result<Sealed, Error> {
        self.seal_as(&lock(cluster), Zeroizing::new(unlock.to_string()).as_bytes())
    }

    /// Decrypts the unlock key.
    ///
    /// # Errors
    ///
    /// As [`Self::open_sealed`].
    pub fn open_unlock_key(&self, cluster: &str, sealed: &Sealed) -> Result<UnlockKey, Error> {
        let text = self.open_as(&lock(cluster), sealed)?;
        std::str::from_utf8(&text).map_err(|_| Error::Sealed)?.parse()
    }

    /// Encrypts the URL of a notifier.
    pub(crate) fn seal_url(&self, id: &NotifierId, url: &str) -> Result<Sealed, Error> {
        self.seal_as(&notifier(id), url.as_bytes())
    }

    /// Decrypts the URL of a notifier.
    pub(crate) fn open_url(&self, id: &NotifierId, sealed: &Sealed) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.open_as(&notifier(id), sealed)
    }

    /// Encrypts the client secret of an identity provider.
    pub(crate) fn seal_client_secret(&self, provider: &str, secret: &str) -> Result<Sealed, Error> {
        self.seal_as(&identity_provider(provider), secret.as_bytes())
    }

    /// Decrypts the client secret of an identity provider.
    pub(crate) fn open_client_secret(&self, provider: &str, sealed: &Sealed) -> Result<String, Error> {
        let secret = self.open_as(&identity_provider(provider), sealed)?;
        String::from_utf8(secret.to_vec()).map_err(|_| Error::Sealed)
    }

    pub(super) fn seal_as(&self, about: &str, value: &[u8]) -> Result<Sealed, Error> {
        let own = random::<KEY_LEN>()?;
        let encode = |bytes: Vec<u8>| STANDARD.encode(bytes);
        Ok(Sealed {
            key: encode(encrypt(&self.0.cipher, &own[..], about)?),
            value: encode(encrypt(&key(&own[..])?, value, about)?),
        })
    }

    /// Decrypts the value of a secret.
    ///
    /// # Errors
    ///
    /// When it was encrypted with another key, or for another secret or sequence number, or is damaged.
    pub fn open_sealed(&self, id: &SecretId, sequence: u32, sealed: &Sealed) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.open_as(&identity(id, sequence), sealed)
    }

    pub(super) fn open_as(&self, about: &str, sealed: &Sealed) -> Result<Zeroizing<Vec<u8>>, Error> {
        let decode = |text: &str| STANDARD.decode(text).map_err(|_| Error::Sealed);
        let own = decrypt(&self.0.cipher, &decode(&sealed.key)?, about)?;
        decrypt(&key(&own)?, &decode(&sealed.value)?, about)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_values_are_bound_to_key_secret_and_version() {
        let directory = tempfile::tempdir().expect("a directory");
        let vault = Vault::open(directory.path()).expect("a vault");
        let id = SecretId::from("one");
        let sealed = vault.seal(&id, 1, b"value").expect("sealed");
        let bytes = STANDARD.decode(&sealed.value).expect("base64");
        assert!(!bytes.windows(5).any(|window| window == b"value"));
        assert_eq!(*vault.open_sealed(&id, 1, &sealed).expect("opens"), b"value");
        let again = Vault::open(directory.path()).expect("the same vault");
        assert_eq!(*again.open_sealed(&id, 1, &sealed).expect("opens"), b"value");
        assert!(vault.open_sealed(&id, 2, &sealed).is_err());
        assert!(vault.open_sealed(&SecretId::from("two"), 1, &sealed).is_err());
        assert!(Vault::ephemeral().expect("a vault").open_sealed(&id, 1, &sealed).is_err());
        let mut damaged = sealed.clone();
        let first = if damaged.value.starts_with('A') { "B" } else { "A" };
        damaged.value.replace_range(..1, first);
        assert!(vault.open_sealed(&id, 1, &damaged).is_err());
        assert_ne!(vault.seal(&id, 1, b"value").expect("sealed"), sealed, "never the same twice");
        use std::os::unix::fs::PermissionsExt as _;
        let mode = fs::metadata(directory.path().join(FILE)).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_locked_key_requires_the_unlock_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let vault = Vault::open(directory.path()).expect("a vault");
        let (unlock, other) = (UnlockKey::random().expect("a key"), UnlockKey::random().expect("a key"));
        assert_eq!(unlock.to_string().parse::<UnlockKey>().expect("reads"), unlock);
        assert!("WRNKEY-1-x".parse::<UnlockKey>().is_err());
        vault.keep(directory.path(), Some(&unlock)).expect("writable");
        let file = fs::read(directory.path().join(FILE)).expect("a file");
        let plain: String = STANDARD.encode(vault.key()).chars().take(40).collect();
        assert!(!String::from_utf8_lossy(&file).contains(&plain));
        assert!(matches!(Vault::open(directory.path()), Err(Error::Locked { .. })));
        assert!(matches!(Vault::unlock(directory.path(), &other), Err(Error::UnlockKey)));
        assert_eq!(Vault::unlock(directory.path(), &unlock).expect("fits").key(), vault.key());
        // The file is written again only if the unlock key differs.
        vault.keep(directory.path(), Some(&unlock)).expect("writable");
        assert_eq!(fs::read(directory.path().join(FILE)).expect("a file"), file);
        vault.keep(directory.path(), Some(&other)).expect("writable");
        assert!(Vault::unlock(directory.path(), &unlock).is_err());
        vault.keep(directory.path(), None).expect("writable");
        assert_eq!(Vault::open(directory.path()).expect("open").key(), vault.key());
        // The format of an earlier version.
        fs::write(directory.path().join(FILE), vault.key()).expect("writable");
        assert_eq!(Vault::open(directory.path()).expect("open").key(), vault.key());
        vault.keep(directory.path(), None).expect("writable");
        let good = fs::read(directory.path().join(FILE)).expect("a file");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            for damaged in [&bad[..], &good[..at]] {
                fs::write(directory.path().join(FILE), damaged).expect("writable");
                assert!(Vault::open(directory.path()).is_err(), "byte {at}");
            }
        }
    }
}
