//! The secrets of scheduled backups.
//!
//! Every node can read the repository, but the state has all secrets and the cluster's CA. So nodes get a password of their
//! own, and the state is encrypted once more, with a key from the password that they never see.

use std::num::NonZeroU32;

use data_encoding::HEXLOWER;
use ring::{hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use warren_proto::v1;
use zeroize::Zeroizing;

use super::vault::{Error, Vault, decrypt, encrypt, key, random};
use crate::state::Sealed;

/// Associated data, and the start of an encrypted state. Its salt follows.
const KIND: &str = "WRNSTAT1";
const SEALED_AS: &str = "warren backup keys";
const SALT_LEN: usize = 16;
/// OWASP's figure for PBKDF2 with SHA-512.
const ROUNDS: NonZeroU32 = NonZeroU32::new(210_000).unwrap();

/// What the leader needs to back up.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct BackupKeys {
    pub(crate) repository: v1::BackupRepository,
    /// Id of the repository's key for the nodes' password.
    pub(crate) nodes_key_id: String,
    salt: [u8; SALT_LEN],
    state_key: [u8; 32],
}

impl BackupKeys {
    /// Derives the key of the state, which is slow on purpose.
    pub(crate) fn new(repository: v1::BackupRepository) -> Result<Self, Error> {
        let salt = *random()?;
        let state_key = derive(&repository.password, &salt);
        Ok(Self { repository, nodes_key_id: String::new(), salt, state_key })
    }

    pub(crate) fn seal(&self, vault: &Vault) -> Result<Sealed, Error> {
        vault.seal_as(SEALED_AS, &Zeroizing::new(serde_json::to_vec(self).map_err(|_| Error::Sealed)?))
    }

    pub(crate) fn open(sealed: &Sealed, vault: &Vault) -> Result<Self, Error> {
        serde_json::from_slice(&vault.open_as(SEALED_AS, sealed)?).map_err(|_| Error::Sealed)
    }

    /// Returns what nodes get. Their password never changes, so that a cluster adds only one key to a repository.
    pub(crate) fn for_nodes(&self, vault: &Vault) -> v1::BackupRepository {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &Zeroizing::new(vault.key()));
        let password = HEXLOWER.encode(hmac::sign(&key, b"warren restic password of nodes").as_ref());
        v1::BackupRepository { password, key_id: self.nodes_key_id.clone(), ..self.repository.clone() }
    }

    pub(crate) fn encrypt_state(&self, state: &[u8]) -> Result<Vec<u8>, Error> {
        Ok([KIND.as_bytes(), &self.salt, &encrypt(&key(&self.state_key)?, state, KIND)?].concat())
    }
}

/// Reverses [`BackupKeys::encrypt_state`].
pub(crate) fn decrypt_state(encrypted: &[u8], password: &str) -> Result<Zeroizing<Vec<u8>>, Error> {
    let parts = encrypted.strip_prefix(KIND.as_bytes()).and_then(|rest| rest.split_at_checked(SALT_LEN));
    let (salt, body) = parts.ok_or(Error::Sealed)?;
    decrypt(&key(&derive(password, salt))?, body, KIND)
}

fn derive(password: &str, salt: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    // restic ignores white space around a password too.
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, ROUNDS, salt, password.trim().as_bytes(), &mut key);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_of_nodes_does_not_open_the_state() {
        let repository = v1::BackupRepository { password: "secret".to_owned(), ..Default::default() };
        let keys = BackupKeys::new(repository).expect("keys");
        let encrypted = keys.encrypt_state(b"state").expect("encrypted");
        assert_eq!(*decrypt_state(&encrypted, "secret\r\n").expect("decrypted"), b"state");

        let of_nodes = keys.for_nodes(&Vault::ephemeral().expect("a vault"));
        assert!(decrypt_state(&encrypted, &of_nodes.password).is_err());
    }
}
