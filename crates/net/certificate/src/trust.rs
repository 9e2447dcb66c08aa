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
    crypto::{
        WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer as _, x509::X509Version};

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
        let before = self.certificates.len();
        let trust = self.and_any_in_pem(pem)?;
        if trust.certificates.len() == before { Err(io::Error::other(Error::NoCertificate)) } else { Ok(trust) }
    }

    /// Like [`Self::and_pem`], for a file that may have none.
    ///
    /// # Errors
    ///
    /// If one is damaged.
    pub fn and_any_in_pem(self, pem: &[u8]) -> io::Result<Self> {
        Ok(self.and(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(io::Error::other)?))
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

    fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
        verify_server_name(&parsed, name)
    }

    /// Replaces the errors that mean "not trusted" by one that says what to do.
    fn explain(&self, error: rustls::Error, certificate: &[u8]) -> rustls::Error {
        use CertificateError::{BadSignature, NotValidForNameContext, Other, UnknownIssuer};
        let (rustls::Error::InvalidCertificate(cause), Ok((_, parsed))) =
            (&error, X509Certificate::from_der(certificate))
        else {
            return error;
        };
        let advice = match cause {
            // A trusted certificate of the same name, such as an earlier one of this server, has not signed it.
            UnknownIssuer | BadSignature => "is not trusted: give it, or that of its CA,",
            Other(_) if parsed.is_ca() => "is not trusted: give it",
            Other(_) | NotValidForNameContext { .. } if has_only_subject(&parsed) => {
                "has no subjectAltName: issue it again with one, or give the certificate itself"
            }
            _ => return error,
        };
        rustls::Error::General(format!("its certificate {advice} to {}", self.setting))
    }
}

/// Returns the innermost cause of a failed request: the others only say that it has failed, and repeat its URL.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    // The prefix is how rustls introduces the words of a verifier.
    error.source().map_or_else(|| error.to_string().replace("unexpected error: ", ""), root_cause)
}

fn has_only_subject(certificate: &X509Certificate<'_>) -> bool {
    matches!(certificate.subject_alternative_name(), Ok(None))
}

/// Returns the key of a certificate in the format without extensions, which webpki does not parse. `openssl x509 -req`
/// writes that before version 3.2.
fn key_of_version_1<'a>(der: &'a CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'a>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    (certificate.version() == X509Version::V1).then_some(certificate.tbs_certificate.subject_pki.raw.into())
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

    let mut common_names = certificate.subject().iter_common_name().filter_map(|common| common.as_str().ok());
    if has_only_subject(&certificate) && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str())) {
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
            self.verify_chain(own, intermediates, name, now).map_err(|error| self.explain(error, own))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match key_of_version_1(certificate) {
            // rustls has no such function for TLS 1.2. Servers prefer the schemes that both versions have.
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms),
            None => verify_tls12_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match key_of_version_1(certificate) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms),
            None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, process::Command};

    use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
    use rustls::{
        ClientConnection, Connection, ServerConfig, ServerConnection,
        pki_types::PrivateKeyDer,
        sign::{CertifiedKey, SingleCertAndKey},
    };

    use super::*;

    fn self_signed(alternative_names: &[String], years: Range<i32>) -> Certificate {
        let mut parameters = CertificateParams::new(alternative_names).expect("valid");
        parameters.distinguished_name.push(DnType::CommonName, "subject.test");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_before = date_time_ymd(years.start, 1, 1);
        parameters.not_after = date_time_ymd(years.end, 1, 1);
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
        let plain = self_signed(&[], 2000..3000);
        let named = self_signed(&["named.test".to_owned()], 2000..3000);
        assert_eq!(verify(&plain, &plain, "subject.test"), Ok(()));
        assert_eq!(verify(&named, &named, "named.test"), Ok(()));
        assert!(verify(&plain, &plain, "other.test").is_err());
        assert!(verify(&named, &named, "subject.test").is_err());
        for invalid in [self_signed(&[], 1990..2000), self_signed(&[], 2990..3000)] {
            assert!(verify(&invalid, &invalid, "subject.test").is_err());
        }

        let impostor = verify(&plain, &self_signed(&[], 2000..3000), "subject.test");
        assert!(impostor.is_err_and(|why| why.ends_with("is not trusted: give it to --ca")));
    }

    /// Returns a new key and a certificate without extensions, in PEM.
    fn made_by_openssl() -> Vec<u8> {
        let request = "req -x509 -config /dev/null -newkey rsa:2048 -nodes -subj /CN=old.test -keyout -";
        Command::new("openssl").args(request.split(' ')).output().expect("openssl").stdout
    }

    /// Connects to a server that presents the certificate in one PEM file, and signs with the key in another.
    fn handshake(trust: Trust, certificate: &[u8], key: &[u8]) -> Result<(), String> {
        let client = Arc::new(trust.client().with_no_client_auth());
        let key = ring::sign::any_supported_type(&PrivateKeyDer::from_pem_slice(key).expect("a key")).expect("a key");
        let identity = CertifiedKey::new(vec![CertificateDer::from_pem_slice(certificate).expect("valid")], key);
        let server = ServerConfig::builder()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        let mut ends = [
            Connection::from(ClientConnection::new(client, "old.test".try_into().expect("a name")).expect("a client")),
            Connection::from(ServerConnection::new(Arc::new(server)).expect("a server")),
        ];
        while ends[0].is_handshaking() || ends[1].is_handshaking() {
            let mut flight = Vec::new();
            ends[0].write_tls(&mut flight).expect("memory");
            let mut unread = flight.as_slice();
            while !unread.is_empty() {
                ends[1].read_tls(&mut unread).expect("memory");
                ends[1].process_new_packets().map_err(|error| error.to_string())?;
            }
            ends.reverse();
        }
        Ok(())
    }

    #[test]
    fn a_certificate_of_version_1_works_if_it_is_trusted_itself() {
        let (own, other) = (made_by_openssl(), made_by_openssl());
        let trusting = |pem: &[u8]| Trust::new("--ca").and_pem(pem).expect("valid");
        assert_eq!(handshake(trusting(&own), &own, &own), Ok(()));
        assert!(handshake(trusting(&own), &own, &other).is_err(), "a server without the key");
        assert!(handshake(trusting(&other), &own, &own).is_err_and(|why| why.ends_with(" to --ca")));
    }
}
