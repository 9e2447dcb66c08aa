//! The objects whose certificates come from the ACME server: standalone certificates (`TlsCertificate`) and ingresses.

use std::{collections::BTreeSet, fmt, sync::Arc};

use warren_spec::Stack;

use super::{Certification, Change, Ingress, State, TlsCertificate};

/// An object whose certificate is requested and renewed.
#[derive(Clone, Debug)]
pub enum CertificateOwner {
    /// An ingress with automatic issuance.
    Ingress(Arc<Ingress>),
    /// A certificate that is independent of ingresses.
    Certificate(Arc<TlsCertificate>),
}

/// Kind and name, like `ingress site`.
impl fmt::Display for CertificateOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ingress(ingress) => write!(f, "ingress {}", ingress.stack.qualify(&ingress.spec.name)),
            Self::Certificate(certificate) => write!(f, "certificate {}", certificate.stack.qualify(&certificate.name)),
        }
    }
}

impl CertificateOwner {
    /// Returns all of them.
    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        let is_from_acme = |ingress: &&Arc<Ingress>| ingress.spec.tls.as_ref().is_some_and(|tls| tls.auto_issue);
        let ingresses = state.ingresses().filter(is_from_acme).map(|ingress| Self::Ingress(Arc::clone(ingress)));
        let certificates = state.certificates().filter(|certificate| certificate.is_from_acme());
        ingresses.chain(certificates.map(|certificate| Self::Certificate(Arc::clone(certificate))))
    }

    /// Returns those with DNS records that have to be removed, also if their certificate is no longer requested.
    pub fn with_records(state: &State) -> impl Iterator<Item = Self> {
        let ingresses = state.ingresses().map(|ingress| Self::Ingress(Arc::clone(ingress)));
        let certificates = state.certificates().map(|certificate| Self::Certificate(Arc::clone(certificate)));
        ingresses.chain(certificates).filter(|owner| !owner.certification().dns_records.is_empty())
    }

    /// Returns the hosts that the certificate must be for.
    pub fn hosts(&self) -> BTreeSet<String> {
        match self {
            Self::Ingress(ingress) => ingress.hosts(),
            Self::Certificate(certificate) => certificate.hosts.clone(),
        }
    }

    /// Returns the e-mail address for the server; may be empty.
    pub fn email(&self) -> &str {
        match self {
            Self::Ingress(ingress) => ingress.spec.tls.as_ref().map(|tls| tls.email.as_str()).unwrap_or_default(),
            Self::Certificate(certificate) => &certificate.email,
        }
    }

    /// Returns its stack, which is also that of its secret.
    pub fn stack(&self) -> &Stack {
        match self {
            Self::Ingress(ingress) => &ingress.stack,
            Self::Certificate(certificate) => &certificate.stack,
        }
    }

    /// Returns the name of the secret that stores the certificate.
    pub fn secret_name(&self) -> &str {
        match self {
            Self::Ingress(ingress) => ingress.certificate().unwrap_or_default(),
            Self::Certificate(certificate) => &certificate.name,
        }
    }

    /// Returns the progress of the request.
    pub fn certification(&self) -> &Certification {
        match self {
            Self::Ingress(ingress) => &ingress.certification,
            Self::Certificate(certificate) => &certificate.certification,
        }
    }

    /// Returns the progress of the request in a later state.
    pub fn certification_in(&self, state: &State) -> Certification {
        let known = match self {
            Self::Ingress(own) => state.ingress(&own.id).map(|known| &known.certification),
            Self::Certificate(own) => state.certificate(&own.id).map(|known| &known.certification),
        };
        known.cloned().unwrap_or_default()
    }

    /// Whether the outcome of its request still applies: it was not deleted, or changed so that a new request starts.
    pub fn is_current(&self, state: &State) -> bool {
        match self {
            Self::Ingress(own) => state.ingress(&own.id).is_some_and(|known| known.has_certificate_of(own)),
            Self::Certificate(own) => state.certificate(&own.id).is_some_and(|known| known.version == own.version),
        }
    }

    /// Whether a certificate that was requested for it can be stored: meanwhile, a user may have deleted it, or uploaded
    /// a certificate.
    pub fn accepts(&self, state: &State) -> bool {
        match self {
            Self::Ingress(own) => state.ingress(&own.id).is_some(),
            Self::Certificate(own) => state.certificate(&own.id).is_some_and(|known| known.is_from_acme()),
        }
    }

    /// Returns the change that records the progress of the request.
    pub fn certified(&self, certification: Certification) -> Change {
        let certification = Box::new(certification);
        match self {
            Self::Ingress(ingress) => Change::SetIngressCertification { id: ingress.id.clone(), certification },
            Self::Certificate(certificate) => Change::SetCertification { id: certificate.id.clone(), certification },
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::{
        Expected,
        clock::Timestamp,
        fixtures::{apply, founded},
    };

    #[test]
    fn a_pause_does_not_invalidate_a_request() {
        let mut state = founded();
        let mut put = |host: &str, is_paused: bool| {
            let rules = vec![v1::IngressRule { host: host.to_owned(), paths: Vec::new() }];
            let (name, pause) = ("site".to_owned(), is_paused.then(pbjson_types::Duration::default));
            let ingress = Ingress {
                id: "i".into(),
                stack: Stack::DEFAULT,
                version: 0,
                created_at: Timestamp(1),
                updated_at: Timestamp(1),
                spec: v1::IngressSpec { name, rules, pause, ..Default::default() },
                is_paused_by_operator: false,
                certification: Certification::default(),
            };
            apply(&mut state, [Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Any }]);
            state.clone()
        };
        let before = put("a.example", false);
        let owner =
            CertificateOwner::Ingress(Arc::clone(before.ingress_named(&Stack::DEFAULT, "site").expect("it exists")));
        assert!(owner.is_current(&put("a.example", true)));
        assert!(!owner.is_current(&put("b.example", true)));
    }
}
