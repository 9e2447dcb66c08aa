//! TLS clients for tests.

use std::sync::Arc;

use rustls::{ClientConfig, ConfigBuilder, RootCertStore, client::WantsClientCert, pki_types::CertificateDer};

/// Returns the settings of a client that trusts only these certificates. Its own certificate is still to be chosen.
pub(crate) fn trusting(certificates: &[&CertificateDer<'static>]) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add((*certificate).clone()).expect("valid");
    }
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("supported")
        .with_root_certificates(roots)
}
