//! A member whose certificate has expired cannot connect as itself. It proves its identity with a signing request for the
//! key of that certificate.

use std::{path::Path, time::Duration};

use rcgen::{CertificateSigningRequestParams, KeyPair, PublicKeyData as _};
use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject as _};

use crate::{Error, Identity, Request, credentials, tls};

/// Returns a request for the key of the credentials in `directory`, and their certificates in PEM.
///
/// # Errors
///
/// When there are none, or they cannot be read.
pub fn prove_identity(directory: &Path) -> Result<(Request, String), Error> {
    let text = credentials::read_saved(directory)?.unwrap_or_default();
    let start =
        text.find("-----BEGIN CERTIFICATE-----").ok_or_else(|| Error::unusable("the certificate", "there is none"))?;
    let (key, certificates) = text.split_at(start);
    let key = KeyPair::from_pem(key).map_err(|error| Error::unusable("the key", error))?;
    Ok((Request::for_key(key)?, certificates.to_owned()))
}

/// Returns the identity in a certificate, whether or not that has expired. All arguments are in PEM.
///
/// # Errors
///
/// When none of the authorities has issued the certificate, or the request is not signed with its key.
pub fn proven_identity(request: &str, certificate: &str, authorities: &str) -> Result<Identity, Error> {
    let unusable = |why: &str| Error::unusable("the certificate", why);
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| unusable("it is damaged"))?;
    let (identity, not_before, _) = tls::read(&certificate)?;
    let authorities: Vec<_> = CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten().collect();
    let issued_at = UnixTime::since_unix_epoch(Duration::from_secs(not_before.unsigned_abs()));
    let verified = tls::client_verifier(&authorities)?.verify_client_cert(&certificate, &[], issued_at);
    verified.map_err(|_| unusable("this cluster's CA has not issued it"))?;

    // This also verifies the request's signature.
    let request = CertificateSigningRequestParams::from_pem(request)
        .map_err(|error| Error::unusable("the certificate request", error))?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&certificate).map_err(|_| unusable("it is damaged"))?;
    if parsed.public_key().raw != request.public_key.subject_public_key_info() {
        return Err(unusable("the request has another key"));
    }
    Ok(identity)
}
