//! Join tokens: `WRN-1-<digest>-<secret>`. The digest identifies the certificate authority that a new node must trust;
//! the secret authorizes the node to join. The cluster stores only a hash of the secret.

use std::{fmt, str::FromStr};

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};

use crate::Error;

const PREFIX: &str = "WRN-1-";
const SECRET_LEN: usize = 16;
const DIGEST_LEN: usize = 32;

/// The secret part of a token: 128 random bits.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; SECRET_LEN]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// Generates a secret.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn random() -> Result<Self, Error> {
        let mut bytes = [0; SECRET_LEN];
        SystemRandom::new().fill(&mut bytes).map_err(|_| Error::Random)?;
        Ok(Self(bytes))
    }

    /// The hash that the cluster stores. With 128 random bits, a plain SHA-256 cannot be reversed.
    #[must_use]
    pub fn hash(&self) -> String {
        HEXLOWER.encode(&Sha256::digest(self.0))
    }

    /// The secret as text, which [`Token::read_secret`] parses.
    #[must_use]
    pub fn text(&self) -> String {
        BASE32_NOPAD.encode(&self.0).to_lowercase()
    }
}

/// The SHA-256 digest of an authority's certificate, written as `sha256:` and 64 hexadecimal digits. It is not secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub(crate) [u8; DIGEST_LEN]);

impl Fingerprint {
    /// Returns the fingerprint of a certificate in PEM.
    ///
    /// # Errors
    ///
    /// When the certificate is invalid.
    pub fn of(authority: &str) -> Result<Self, Error> {
        let certificate = CertificateDer::from_pem_slice(authority.as_bytes());
        Ok(Self(digest(&certificate.map_err(|error| Error::unusable("the CA certificate", error))?)))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", HEXLOWER.encode(&self.0))
    }
}

impl FromStr for Fingerprint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let digits = text.trim().strip_prefix("sha256:").map(str::to_lowercase);
        let digest = digits.and_then(|digits| HEXLOWER.decode(digits.as_bytes()).ok()?.try_into().ok());
        digest
            .map(Self)
            .ok_or_else(|| Error::unusable("the fingerprint", "it is not sha256: and 64 hexadecimal digits"))
    }
}

/// A join token. Only [`fmt::Display`] shows its contents.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    digest: [u8; DIGEST_LEN],
    secret: Secret,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// Returns the SHA-256 digest of a certificate in DER.
pub(crate) fn digest(certificate: &[u8]) -> [u8; DIGEST_LEN] {
    Sha256::digest(certificate).into()
}

impl Token {
    /// Creates a token for the cluster whose authority has this certificate, in PEM.
    ///
    /// # Errors
    ///
    /// When the certificate is invalid.
    pub fn new(authority: &str, secret: Secret) -> Result<Self, Error> {
        Ok(Self { digest: Fingerprint::of(authority)?.0, secret })
    }

    /// The secret as text, as sent in a join request.
    #[must_use]
    pub fn secret(&self) -> String {
        self.secret.text()
    }

    /// Parses the secret of a join request.
    ///
    /// # Errors
    ///
    /// When `text` is not a valid secret.
    pub fn read_secret(text: &str) -> Result<Secret, Error> {
        let bytes = BASE32_NOPAD.decode(text.to_uppercase().as_bytes()).ok();
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Secret).ok_or(Error::Token("its last part is not 26 letters and digits"))
    }

    /// The SHA-256 digest of the authority's certificate.
    pub(crate) fn digest(&self) -> [u8; DIGEST_LEN] {
        self.digest
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}", BASE32_NOPAD.encode(&self.digest).to_lowercase(), self.secret())
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(Error::Token("it does not begin with WRN-1-"))?;
        let (digest, secret) = rest.split_once('-').ok_or(Error::Token("it is cut off"))?;
        let digest = BASE32_NOPAD.decode(digest.to_uppercase().as_bytes()).ok();
        let digest = digest.and_then(|digest| digest.try_into().ok());
        let digest = digest.ok_or(Error::Token("its middle part is not 52 letters and digits"))?;
        Ok(Self { digest, secret: Self::read_secret(secret)? })
    }
}
