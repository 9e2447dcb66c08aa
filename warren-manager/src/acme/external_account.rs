//! External account binding (EAB): links the cluster's ACME account to a customer account at the certificate authority
//! (RFC 8555, section 7.3.4).

use std::path::PathBuf;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::ExternalAccountKey;
use zeroize::Zeroizing;

/// An account at the certificate authority, which some ACME servers require.
#[derive(Clone, Debug)]
pub struct ExternalAccount {
    /// Identifier of its key.
    pub key_id: String,
    /// File with its HMAC key in base64url.
    pub key_file: PathBuf,
}

impl ExternalAccount {
    /// Reads the key.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or has no key in base64url.
    pub(super) fn read(&self) -> Result<ExternalAccountKey, String> {
        let path = self.key_file.display();
        let text = warren_input::read_text(&self.key_file).map(Zeroizing::new);
        let text = text.map_err(|error| format!("--acme-eab-key-file: cannot read {path}: {error}"))?;
        let key = decode(&text).ok_or_else(|| format!("--acme-eab-key-file: {path} has no key in base64url"))?;
        Ok(ExternalAccountKey::new(self.key_id.clone(), &key))
    }
}

/// Decodes a key, with or without padding.
fn decode(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let key = URL_SAFE_NO_PAD.decode(text.trim().trim_end_matches('=')).ok()?;
    (!key.is_empty()).then(|| Zeroizing::new(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_certificate_authorities_print_them() {
        let decoded = |text: &str| decode(text).map(|key| key.to_vec());
        for text in ["-_-_AQ", "-_-_AQ==", " -_-_AQ\r\n"] {
            assert_eq!(decoded(text), Some(vec![0xfb, 0xff, 0xbf, 1]), "{text:?}");
        }
        for text in ["", "\n", "+/+/AQ", "two words"] {
            assert_eq!(decoded(text), None, "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_option_and_not_the_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let account = ExternalAccount { key_id: "one".to_owned(), key_file: directory.path().join("key") };
        let missing = account.read().err().expect("it does not exist");
        assert!(missing.starts_with("--acme-eab-key-file: cannot read "), "{missing}");
        std::fs::write(&account.key_file, "not+base64url").expect("writable");
        let wrong = account.read().err().expect("it is wrong");
        assert!(wrong.ends_with("has no key in base64url") && !wrong.contains("not+"), "{wrong}");
    }
}
