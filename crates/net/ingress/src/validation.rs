//! Proves to an ACME server that this machine serves a host, in a TLS handshake (TLS-ALPN-01, RFC 8737).

use std::{io, sync::Arc};

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{
    ServerConfig,
    crypto::ring::sign::any_supported_type,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use sha2::{Digest as _, Sha256};

/// The protocol of these handshakes. The ACME server, which is the TLS client here, offers no other one.
pub(crate) const PROTOCOL: &[u8] = b"acme-tls/1";

/// Returns the settings for one handshake: a self-signed certificate with the hash of the response to the challenge.
pub(crate) fn settings(host: &str, response: &str) -> io::Result<ServerConfig> {
    let mut parameters = CertificateParams::new(vec![host.to_owned()]).map_err(io::Error::other)?;
    parameters.custom_extensions = vec![CustomExtension::new_acme_identifier(&Sha256::digest(response))];
    let key = KeyPair::generate().map_err(io::Error::other)?;
    let certificate = parameters.self_signed(&key).map_err(io::Error::other)?;
    let key = any_supported_type(&PrivateKeyDer::from(key)).map_err(io::Error::other)?;
    // Skips rustls's check that key and certificate match: it rejects certificates with the critical extension
    // `acmeIdentifier`.
    let certified = CertifiedKey::new(vec![certificate.der().clone()], key);
    let mut tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(tls)
}
