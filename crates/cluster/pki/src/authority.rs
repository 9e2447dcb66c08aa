//! A cluster's certificate authority.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use zeroize::Zeroizing;

use crate::{
    Error, Identity, Role,
    tls::{self, MANAGER_NAME},
};

/// Lifetime of an authority's certificate. Authorities are replaced by rotation, not by expiry.
const LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// Certificates are backdated by this time, because clocks of new nodes may be behind.
const SKEW: Duration = Duration::from_secs(3600);

/// A certificate authority. Its `Debug` output does not contain the key.
pub struct Authority {
    certificate: String,
    key: Zeroizing<KeyPair>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

fn validity(params: &mut CertificateParams, now: SystemTime, lifetime: Duration) {
    params.not_before = (now - SKEW).into();
    params.not_after = (now + lifetime).into();
}

impl Authority {
    /// Generates a new authority.
    ///
    /// # Errors
    ///
    /// When the system's random number generator fails.
    pub fn generate(cluster: &str, now: SystemTime) -> Result<Self, Error> {
        let unusable = |error: rcgen::Error| Error::unusable("the CA", error);
        let key = Zeroizing::new(KeyPair::generate().map_err(unusable)?);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, cluster);
        params.distinguished_name.push(DnType::CommonName, "Warren cluster authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        validity(&mut params, now, LIFETIME);
        let certificate = params.self_signed(&*key).map_err(unusable)?.pem();
        Ok(Self { certificate, key })
    }

    /// Loads an authority from its certificate and key, both in PEM.
    ///
    /// # Errors
    ///
    /// When either is invalid, the certificate is not an authority's, or they do not match.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, Error> {
        let key = KeyPair::from_pem(key).map_err(|error| Error::unusable("the CA", error))?;
        let authority = Self { certificate: certificate.to_owned(), key: Zeroizing::new(key) };
        tls::check_authority(certificate, &rcgen::PublicKeyData::subject_public_key_info(&*authority.key))?;
        authority.issuer()?;
        Ok(authority)
    }

    /// Returns the issuer for a signature. It is created each time, because one that owns its key does not zeroize it.
    fn issuer(&self) -> Result<Issuer<'_, &KeyPair>, Error> {
        Issuer::from_ca_cert_pem(&self.certificate, &*self.key).map_err(|error| Error::unusable("the CA", error))
    }

    /// The authority's certificate, in PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// The authority's private key, in PEM. Keep it secret: it can sign certificates for any identity.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.key.serialize_pem())
    }

    /// Issues a certificate for `identity` and returns it in PEM. Only the public key is taken from the request.
    ///
    /// # Errors
    ///
    /// When the request is invalid or its signature does not match its key.
    pub fn sign(
        &self,
        request: &str,
        identity: &Identity,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let unusable = |error: rcgen::Error| Error::unusable("the certificate request", error);
        let request = CertificateSigningRequestParams::from_pem(request).map_err(unusable)?;
        // All managers share one DNS name, independent of their addresses. The authority identifies the cluster.
        let names = if identity.role == Role::Manager { vec![MANAGER_NAME.to_owned()] } else { Vec::new() };
        let mut params = CertificateParams::new(names).map_err(unusable)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, identity.cluster.as_str());
        params.distinguished_name.push(DnType::OrganizationalUnitName, identity.role.name());
        params.distinguished_name.push(DnType::CommonName, identity.id.as_str());
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role == Role::Manager {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        validity(&mut params, now, lifetime);
        Ok(params.signed_by(&request.public_key, &self.issuer()?).map_err(unusable)?.pem())
    }
}
