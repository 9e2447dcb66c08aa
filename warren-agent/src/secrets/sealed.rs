//! Encrypted copy of the node's secrets on its disk, for a reboot while no manager is reachable. It is encrypted with
//! AES-256-GCM. The key is derived from a random key, which is stored beside the copy, and from the machine's id.
//!
//! If the machine has a TPM, the random key is encrypted with it, and a copy of the disk is useless on other machines.
//! Without a TPM, a copy of the whole disk reveals the secrets; a copy of this directory alone does not, because the
//! machine's id is stored elsewhere. Root on this machine can read the secrets in any case, as it can read those of
//! running containers.

mod tpm;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use prost::Message as _;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom as _, SystemRandom},
};
use warren_proto::v1::{self, SecretValue};
use zeroize::Zeroizing;

const KEY: &str = "secrets.key";
/// The same key, encrypted by the machine's TPM.
const TPM_KEY: &str = "secrets.key.tpm";
const KEY_LEN: usize = 32;
const FILE: &str = "secrets.sealed";
const MACHINE: &str = "/etc/machine-id";

pub(super) struct Sealed {
    file: PathBuf,
    key: LessSafeKey,
    /// Whether the file was removed and not written since. The lock is held while it is written or removed.
    cleared: Mutex<bool>,
}

fn random(bytes: &mut [u8]) -> io::Result<()> {
    SystemRandom::new().fill(bytes).map_err(|_| io::Error::other("the system's random number generator failed"))
}

/// Returns the random key that is stored in a directory, or creates one. Secrets that were encrypted with another key
/// are lost until a manager sends them again. If there is a TPM, a key that was stored in plain text is encrypted with
/// it.
fn kept(directory: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let (file, by_tpm) = (directory.join(KEY), directory.join(TPM_KEY));
    let is_key = |kept: &Zeroizing<Vec<u8>>| kept.len() == KEY_LEN;
    match fs::read(&by_tpm) {
        Ok(encrypted) => match tpm::decrypt(&encrypted) {
            Ok(kept) if is_key(&kept) => return Ok(kept),
            Ok(_) => tracing::warn!("the key of cached secrets is damaged; a new one is made"),
            Err(error) => {
                tracing::warn!(%error, "the TPM does not decrypt the key of cached secrets; a new one is made")
            }
        },
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    let found = match fs::read(&file) {
        Ok(kept) => Some(Zeroizing::new(kept)).filter(is_key),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => None,
    };
    let is_new = found.is_none();
    let key = match found {
        Some(kept) => kept,
        None => {
            let mut new = Zeroizing::new(vec![0; KEY_LEN]);
            random(&mut new)?;
            new
        }
    };
    if tpm::is_there() {
        match tpm::encrypt(&key) {
            Ok(encrypted) => {
                warren_durable::replace(&by_tpm, &encrypted)?;
                if !is_new {
                    fs::remove_file(&file)?;
                }
                return Ok(key);
            }
            Err(error) => tracing::warn!(%error, "the TPM cannot be used: the key of cached secrets is kept in a file"),
        }
    }
    if is_new {
        warren_durable::replace(&file, &key)?;
    }
    // It may be from a TPM that was removed or cleared.
    let _ = fs::remove_file(by_tpm);
    Ok(key)
}

impl Sealed {
    /// Opens the encrypted secrets in a directory. Creates a key if there is none.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let kept = kept(directory)?;
        let machine = fs::read(MACHINE).unwrap_or_default();
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &kept), &machine);
        let key = UnboundKey::new(&AES_256_GCM, key.as_ref()).map_err(|_| io::Error::other("no key"))?;
        Ok(Self { file: directory.join(FILE), key: LessSafeKey::new(key), cleared: Mutex::default() })
    }

    /// Removes the files that were stored before caching was disabled.
    pub(super) fn remove(directory: &Path) {
        // The files may not exist.
        for file in [FILE, KEY, TPM_KEY] {
            let _ = fs::remove_file(directory.join(file));
        }
    }

    /// Removes the stored secrets, but not their key.
    pub(super) fn clear(&self) {
        let mut cleared = self.cleared.lock();
        // The file may not exist.
        let _ = fs::remove_file(&self.file);
        *cleared = true;
    }

    /// Whether the stored secrets were removed, and none have been stored since.
    pub(super) fn is_cleared(&self) -> bool {
        *self.cleared.lock()
    }

    /// Returns the secrets that were stored last; none if there is no file.
    pub(super) fn load(&self) -> io::Result<Vec<SecretValue>> {
        let mut sealed = match fs::read(&self.file) {
            Ok(sealed) => sealed,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let strange =
            || io::Error::new(io::ErrorKind::InvalidData, "it was encrypted on another machine, or is damaged");
        let (nonce, body) = sealed.split_at_mut_checked(NONCE_LEN).ok_or_else(strange)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| strange())?;
        let opened = self.key.open_in_place(nonce, Aad::from(FILE), body).map_err(|_| strange())?;
        Ok(v1::Assignments::decode(&*opened).map_err(io::Error::other)?.secrets)
    }

    /// Stores the secrets that `current` returns. It is called with the lock held, so that the last call stores the
    /// latest values.
    pub(super) fn store(&self, current: impl FnOnce() -> Vec<SecretValue>) -> io::Result<()> {
        let mut cleared = self.cleared.lock();
        let values = v1::Assignments { secrets: current(), ..Default::default() };
        let mut nonce = [0; NONCE_LEN];
        random(&mut nonce)?;
        let mut body = values.encode_to_vec();
        let sealed = self.key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(FILE), &mut body);
        sealed.map_err(|_| io::Error::other("they cannot be encrypted"))?;
        warren_durable::replace(&self.file, &[&nonce[..], &body].concat())?;
        *cleared = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_secrets_are_readable_only_with_their_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let sealed = Sealed::open(directory.path()).expect("opens");
        assert_eq!(sealed.load().expect("nothing"), []);
        let value = SecretValue { name: "db".to_owned(), data: b"correct horse".to_vec(), ..Default::default() };
        sealed.store(|| vec![value.clone()]).expect("stored");
        let bytes = fs::read(directory.path().join(FILE)).expect("written");
        assert!(!bytes.windows(7).any(|window| window == b"correct"), "it can be read");
        assert_eq!(Sealed::open(directory.path()).expect("opens").load().expect("readable"), [value]);
        fs::remove_file(directory.path().join(KEY)).expect("there");
        assert!(Sealed::open(directory.path()).expect("opens").load().is_err());
        fs::write(directory.path().join(FILE), "short").expect("writable");
        assert!(Sealed::open(directory.path()).expect("opens").load().is_err());
    }
}
