//! Verifies the servers outside the cluster: registries, collectors, ACME servers and the receivers of notifications.
//!
//! Like curl, it accepts a server whose own certificate is among the trusted ones. The Web PKI's rules refuse those that
//! `openssl req -x509` makes by default: they claim to be a CA's, and may name their host only in the subject.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _};

use crate::Error;

/// The certificates that a client trusts: those of CAs, and those of single servers.
#[derive(Clone, Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    /// The setting with which users add certificates, for errors.
    setting: &'static str,
}

impl Trust {
    /// Trusts nothing yet. Errors about unknown certificates name `setting`.
    #[must_use]
    pub fn new(setting: &'static str) -> Self {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Self { certificates: Vec::new(), roots: RootCertStore::empty(), algorithms, setting }
    }

    /// Adds the system's certificates, which takes milliseconds.
    #[must_use]
    pub fn and_system(self) -> Self {
        self.and(rustls_native_certs::load_native_certs().certs)
    }

    /// Adds the certificates in PEM.
    ///
    /// # Errors
    ///
    /// If there is none, or one is damaged.
    pub fn and_pem(self, pem: &[u8]) -> io::Result<Self> {
        let found: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(io::Error::other)?;
        if found.is_empty() { Err(io::Error::other(Error::NoCertificate)) } else { Ok(self.and(found)) }
    }

    fn and(mut self, certificates: Vec<CertificateDer<'static>>) -> Self {
        self.roots.add_parsable_certificates(certificates.iter().cloned());
        self.certificates.extend(certificates);
        self
    }

    /// Whether it trusts nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// Begins the TLS configuration of a client.
    #[must_use]
    pub fn client(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        // Fails only if a provider is installed already.
        let _ = ring::default_provider().install_default();
        ClientConfig::builder().dangerous().with_custom_certificate_verifier(Arc::new(self))
    }

    /// Replaces the errors that mean "not trusted" by one that says what to do.
    fn explain(&self, error: rustls::Error, certificate: &[u8]) -> rustls::Error {
        let is_of_ca = X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| parsed.is_ca());
        let missing = match error {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => "it, or that of its CA,",
            rustls::Error::InvalidCertificate(CertificateError::Other(_)) if is_of_ca => "it",
            _ => return error,
        };
        let why = format!("its certificate is not trusted: give {missing} to {}", self.setting);
        rustls::Error::General(why)
    }
}

/// Checks the dates and the name of a certificate that is trusted itself.
fn verify_pinned(der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }

    let has_only_subject = matches!(certificate.subject_alternative_name(), Ok(None));
    let mut common_names = certificate.subject().iter_common_name().filter_map(|common| common.as_str().ok());
    if has_only_subject && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str())) {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.certificates.iter().any(|trusted| trusted == own) {
            verify_pinned(own, name, now)?;
        } else {
            let parsed = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
                .map_err(|error| self.explain(error, own))?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed(alternative_names: &[String], until: i32) -> Certificate {
        let mut parameters = CertificateParams::new(alternative_names).expect("valid");
        parameters.distinguished_name.push(DnType::CommonName, "subject.test");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = date_time_ymd(until, 1, 1);
        parameters.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate")
    }

    fn verify(trusted: &Certificate, presented: &Certificate, host: &str) -> Result<(), String> {
        let trust = Trust::new("--ca").and_pem(trusted.pem().as_bytes()).expect("valid");
        let verified =
            trust.verify_server_cert(presented.der(), &[], &host.try_into().expect("a name"), &[], UnixTime::now());
        verified.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_trusted_certificate_is_accepted_only_for_its_hosts_and_while_it_is_valid() {
        let plain = self_signed(&[], 3000);
        let named = self_signed(&["named.test".to_owned()], 3000);
        let expired = self_signed(&[], 2000);
        assert_eq!(verify(&plain, &plain, "subject.test"), Ok(()));
        assert_eq!(verify(&named, &named, "named.test"), Ok(()));
        assert!(verify(&plain, &plain, "other.test").is_err());
        assert!(verify(&named, &named, "subject.test").is_err());
        assert!(verify(&expired, &expired, "subject.test").is_err());

        let impostor = verify(&plain, &self_signed(&[], 3000), "subject.test");
        assert!(impostor.is_err_and(|why| why.ends_with("is not trusted: give it to --ca")));
    }
}
