//! Checks certificates for HTTPS, and returns the changes that store them.

use std::{collections::BTreeMap, sync::Arc};

use warren_certificate::Certificate;
use warren_proto::v1::{self, SecretKind};
use warren_spec::Stack;
use zeroize::Zeroizing;

use crate::{
    admission::{Admission, hosts, secrets::SecretRules},
    clock::Timestamp,
    error::Error,
    faults,
    ids::CertificateId,
    messages::validate::{self, Invalid},
    state::{Certification, Change, Expected, Ingress, Secret, State, TlsCertificate},
};

/// Reads an uploaded certificate, and checks that the ingresses that refer to it can use it now. Returns it with its
/// chain and private key.
fn uploaded(
    spec: &v1::TlsCertificateSpec,
    state: &State,
    stack: &Stack,
    now: Timestamp,
) -> Result<Zeroizing<Vec<u8>>, Invalid> {
    use warren_certificate::Error;

    const CERTIFICATE: &str = "spec.certificate";
    const KEY: &str = "spec.private_key";
    let pem = Zeroizing::new([spec.certificate.trim_ascii_end(), spec.private_key.as_slice()].join(&b'\n'));
    let certificate = Certificate::read(&pem).map_err(|error| match error {
        Error::OtherKey => Invalid::new(KEY, "is for another certificate"),
        Error::NoKey | Error::EncryptedKey => Invalid::new(KEY, error.to_string()),
        _ => Invalid::new(CERTIFICATE, error.to_string()),
    })?;
    certificate.check_chain().map_err(|error| Invalid::new(CERTIFICATE, error.to_string()))?;
    faults::validity(&certificate, now).map_err(|why| Invalid::new(CERTIFICATE, why))?;
    for ingress in state.ingresses().filter(|it| it.stack == *stack && it.certificate() == Some(spec.name.as_str())) {
        if let Some(host) = faults::uncovered_host(&certificate, &ingress.spec) {
            let why = format!(
                "is not valid for {host}, a host of ingress {:?}; upload one that covers this host",
                ingress.spec.name
            );
            return Err(Invalid::new(CERTIFICATE, why));
        }
    }
    Ok(pem)
}

/// Returns the spec of a certificate, without uploaded files.
pub(crate) fn public_spec(certificate: &TlsCertificate) -> v1::TlsCertificateSpec {
    v1::TlsCertificateSpec {
        name: certificate.name.clone(),
        labels: certificate.labels.clone(),
        hosts: certificate.hosts.iter().cloned().collect(),
        email: certificate.email.clone(),
        ..Default::default()
    }
}

pub(crate) struct CertificateRules<'a>(pub(crate) &'a Admission);

impl CertificateRules<'_> {
    /// Returns the secret with an uploaded certificate, which is not stored yet; `None` if the stored one is the same.
    fn secret(&self, state: &State, certificate: &TlsCertificate, pem: &[u8]) -> Result<Option<Secret>, Error> {
        let secrets = SecretRules(self.0);
        let Some(known) = state.secret(&certificate.secret()) else {
            let request = v1::CreateSecretRequest {
                kind: SecretKind::Secret.into(),
                name: certificate.name.clone(),
                data: pem.to_vec(),
                stack: certificate.stack.to_proto(),
                ..Default::default()
            };
            return secrets.first_with(certificate.secret(), request).map(Some);
        };
        if self.0.vault.open_sealed(&known.id, known.sequence, &known.sealed)?.as_slice() == pem {
            return Ok(None);
        }
        let next = secrets.next(state, known, pem)?;
        // Clears the labels, which may still mark the secret as issued by an ACME server.
        Ok(Some(Secret { labels: BTreeMap::new(), ..next }))
    }

    /// Validates a spec, and returns the change that creates the certificate or updates `known`; `None` if `known` is the
    /// same.
    pub(crate) fn change(
        &self,
        state: &State,
        stack: &Stack,
        spec: Option<v1::TlsCertificateSpec>,
        known: Option<&TlsCertificate>,
        expected: Expected,
    ) -> Result<Option<Change>, Error> {
        let spec = validate::certificate_spec(spec)?;
        if known.is_some_and(|known| known.name != spec.name) {
            return Err(Invalid::new("spec.name", "cannot be changed").into());
        }
        for (i, host) in spec.hosts.iter().enumerate() {
            let field = format!("spec.hosts[{i}]");
            hosts::check_issuable(self.0, stack, &field, host)?;
            hosts::check_unused(state, stack, host).map_err(|why| Invalid::new(field, why))?;
        }
        let now = self.0.environment.now();
        let pem = spec.hosts.is_empty().then(|| uploaded(&spec, state, stack, now)).transpose()?;
        let has_own = |ingress: &&Arc<Ingress>| {
            ingress.stack == *stack
                && ingress.spec.tls.as_ref().is_some_and(|tls| tls.auto_issue && tls.secret_name == spec.name)
        };
        if let Some(ingress) = state.ingresses().find(has_own) {
            let why = format!("is taken by the certificate that is issued for ingress {:?}", ingress.spec.name);
            return Err(Invalid::new("spec.name", why).into());
        }
        let certificate = TlsCertificate {
            id: known.map_or_else(|| CertificateId::generate(&*self.0.environment), |known| known.id.clone()),
            stack: stack.clone(),
            version: 0,
            name: spec.name,
            labels: spec.labels,
            created_at: known.map_or(now, |known| known.created_at),
            updated_at: now,
            hosts: spec.hosts.into_iter().collect(),
            email: spec.email,
            certification: Certification::default(),
        };
        let secret = match &pem {
            Some(pem) => self.secret(state, &certificate, pem)?,
            None => None,
        };
        let is_same = |known: &TlsCertificate| {
            (&known.labels, &known.hosts, &known.email) == (&certificate.labels, &certificate.hosts, &certificate.email)
        };
        if secret.is_none() && known.is_some_and(is_same) {
            return Ok(None);
        }
        let (certificate, secret) = (Box::new(certificate), secret.map(Box::new));
        Ok(Some(Change::PutCertificate { certificate, secret, expected }))
    }

    /// Returns the change that would create or update a certificate in a hypothetical state; `None` if it is the same.
    pub(crate) fn planned(
        &self,
        state: &State,
        stack: &Stack,
        spec: v1::TlsCertificateSpec,
    ) -> Result<Option<Change>, Error> {
        let known = state.certificate_named(stack, &spec.name).cloned();
        let expected = known.as_ref().map_or(Expected::Absent, |known| Expected::Version(known.version));
        self.change(state, stack, Some(spec), known.as_deref(), expected)
    }
}
