//! Certificate signing requests.

use std::fmt;

use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use zeroize::Zeroizing;

use crate::Error;

/// A private key and its certificate signing request. The `Debug` output does not contain the key.
pub struct Request {
    key: Zeroizing<KeyPair>,
    pem: String,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("pem", &self.pem).finish_non_exhaustive()
    }
}

impl Request {
    /// Generates the key and the request.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn new() -> Result<Self, Error> {
        Self::for_key(KeyPair::generate().map_err(|error| Error::unusable("the certificate request", error))?)
    }

    pub(crate) fn for_key(key: KeyPair) -> Result<Self, Error> {
        let unusable = |error: rcgen::Error| Error::unusable("the certificate request", error);
        let key = Zeroizing::new(key);
        let mut params = CertificateParams::default();
        // Left empty: the authority sets the subject.
        params.distinguished_name = DistinguishedName::new();
        let pem = params.serialize_request(&*key).and_then(|request| request.pem()).map_err(unusable)?;
        Ok(Self { key, pem })
    }

    /// The signing request, in PEM.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The private key, in PEM. It must not leave this machine.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.key.serialize_pem())
    }
}
