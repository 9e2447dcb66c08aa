//! Certificates for HTTPS: uploaded, or obtained from an ACME server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use warren_proto::v1::SecretKind;
use warren_spec::Stack;

use super::{Expected, Record, Rejection, Secret, State, Table, events::EventDraft};
use crate::{
    clock::Timestamp,
    ids::{CertificateId, SecretId},
};

/// The progress of the request for a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certification {
    /// Responses to the ACME server's challenges: to HTTP-01 by token, to TLS-ALPN-01 by host.
    pub challenges: BTreeMap<String, String>,
    /// DNS records for the server's DNS-01 challenges, which have to be removed: their names, by their values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dns_records: BTreeMap<String, String>,
    /// Number of consecutive failures.
    pub failures: u32,
    /// When to request it again.
    pub retry_at: Timestamp,
    /// Why the last request failed.
    pub problem: String,
    /// Whether an operator has asked for a new certificate before it is due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_forced: bool,
}

impl Certification {
    /// Returns when a failed request is repeated; `None` if the last one did not fail.
    pub fn next_attempt(&self) -> Option<Timestamp> {
        (!self.problem.is_empty()).then_some(self.retry_at)
    }

    /// Returns a copy that is requested `now`. After a failure only what failed is repeated, so that attempts for one
    /// host do not use up the server's limit of certificates for the others.
    pub fn renewed(&self, now: Timestamp) -> Self {
        Self { failures: 0, retry_at: now, is_forced: self.is_forced || self.problem.is_empty(), ..self.clone() }
    }

    /// Returns a copy without failures and backoff, so that the certificate of a changed object is requested at once.
    /// Pending challenges and DNS records are kept.
    pub(super) fn restarted(&self) -> Self {
        let (challenges, dns_records) = (self.challenges.clone(), self.dns_records.clone());
        Self { challenges, dns_records, ..Self::default() }
    }
}

/// Whether these hosts include a wildcard for a host: `*.example.com` for `www.example.com`.
pub fn is_in_wildcard(hosts: &BTreeSet<String>, host: &str) -> bool {
    host.split_once('.').is_some_and(|(_, domain)| hosts.contains(&format!("*.{domain}")))
}

/// A certificate for HTTPS. Its value, with the chain and the private key, is in the secret with the same name and id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsCertificate {
    /// Its id.
    pub id: CertificateId,
    /// The revision of its last write.
    pub version: u64,
    /// Its stack.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
    /// Name, unique in its stack.
    pub name: String,
    /// Labels set by the user.
    pub labels: BTreeMap<String, String>,
    /// When it was created.
    pub created_at: Timestamp,
    /// When a user last changed it.
    pub updated_at: Timestamp,
    /// Hosts for which it is requested from an ACME server. Empty if users upload it.
    pub hosts: BTreeSet<String>,
    /// E-mail address for the ACME server; may be empty.
    pub email: String,
    /// The request for it. Any write of the certificate resets all of it except the challenges and DNS records.
    pub certification: Certification,
}

impl Record for TlsCertificate {
    type Id = CertificateId;
    type Name = String;
    const KIND: &'static str = "certificate";

    fn table(state: &State) -> &Table<Self> {
        &state.certificates
    }

    fn id(&self) -> &CertificateId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.qualified_name())
    }

    fn stack(&self) -> &Stack {
        &self.stack
    }

    fn label(&self) -> String {
        format!("certificate {:?}", self.qualified_name())
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }
}

impl TlsCertificate {
    /// Returns its name, qualified with its stack.
    #[must_use]
    pub fn qualified_name(&self) -> String {
        self.stack.qualify(&self.name)
    }

    /// Returns the id of the secret with its value. The secret does not exist until the certificate has been issued.
    #[must_use]
    pub fn secret(&self) -> SecretId {
        self.id.as_str().into()
    }

    /// Whether both have the same labels, hosts and e-mail address.
    pub fn has_spec_of(&self, other: &Self) -> bool {
        (&self.labels, &self.hosts, &self.email) == (&other.labels, &other.hosts, &other.email)
    }

    /// Whether it is requested for a host.
    pub fn is_requested_for(&self, host: &str) -> bool {
        self.hosts.contains(host) || is_in_wildcard(&self.hosts, host)
    }

    /// Whether it is requested from an ACME server.
    #[must_use]
    pub fn is_from_acme(&self) -> bool {
        !self.hosts.is_empty()
    }
}

impl State {
    /// All certificates, by id.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<TlsCertificate>> {
        self.certificates.values()
    }

    /// A certificate by id.
    #[must_use]
    pub fn certificate(&self, id: &CertificateId) -> Option<&Arc<TlsCertificate>> {
        self.certificates.get(id)
    }

    /// A certificate by name.
    #[must_use]
    pub fn certificate_named(&self, stack: &Stack, name: &str) -> Option<&Arc<TlsCertificate>> {
        self.certificates.named_in(stack, &stack.qualify(name))
    }

    pub(super) fn put_certificate(
        &mut self,
        certificate: &TlsCertificate,
        secret: Option<&Secret>,
        expected: Expected,
    ) -> Result<EventDraft, Rejection> {
        let known = self.certificates.check(certificate, expected)?;
        let other = self.secret_named(&certificate.stack, SecretKind::Secret, &certificate.name);
        if let Some(other) = other.filter(|other| other.id != certificate.secret()) {
            return Err(Rejection::Exists(other.label()));
        }
        let certification = known.as_ref().map(|known| known.certification.restarted()).unwrap_or_default();
        self.certificates.put(TlsCertificate { certification, ..certificate.clone() }, self.revision);
        if let Some(secret) = secret {
            self.put_secret(secret, Expected::Any)?;
        }
        let verb = if known.is_some() { "updated" } else { "created" };
        Ok(EventDraft::new(format!("certificate.{verb}"), &certificate.id, &certificate.name, "")
            .in_stack(&certificate.stack))
    }

    /// Records the progress of the request for a certificate. Ignored if the certificate was deleted.
    pub(super) fn set_certification(&mut self, id: &CertificateId, certification: &Certification) {
        if let Some(known) = self.certificate(id) {
            let certified = TlsCertificate { certification: certification.clone(), ..TlsCertificate::clone(known) };
            self.certificates.insert(Arc::new(certified));
        }
    }

    /// Deletes a certificate with all of its values.
    pub(super) fn delete_certificate(&mut self, id: &CertificateId) -> Result<EventDraft, Rejection> {
        let known = Arc::clone(self.certificates.find(id)?);
        self.erase_values(&known.stack, SecretKind::Secret, &known.name);
        self.remove_certificate(id)
    }

    pub(super) fn remove_certificate(&mut self, id: &CertificateId) -> Result<EventDraft, Rejection> {
        let known = self.certificates.remove(id)?;
        let users = self.users_of_secret(&known.stack, SecretKind::Secret, &known.name);
        if !users.is_empty() {
            return Err(Rejection::InUse { what: known.label(), users });
        }
        if self.secrets.contains(&known.secret()) {
            self.secrets.remove(&known.secret())?;
            self.shared_revision = self.revision;
        }
        Ok(EventDraft::new("certificate.deleted", id, &known.name, "").in_stack(&known.stack))
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::{
        CERTIFICATES, Change, Ingress, Sealed,
        fixtures::{apply, founded},
    };

    fn certificate(id: &str, name: &str, hosts: &[&str]) -> TlsCertificate {
        TlsCertificate {
            id: id.into(),
            version: 0,
            stack: Stack::DEFAULT,
            name: name.to_owned(),
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            email: String::new(),
            certification: Certification::default(),
        }
    }

    fn secret(id: &str, name: &str) -> Secret {
        Secret {
            id: id.into(),
            version: 0,
            stack: Stack::DEFAULT,
            kind: SecretKind::Secret,
            name: name.to_owned(),
            labels: BTreeMap::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            sequence: 1,
            size: 1,
            sealed: Sealed { key: String::new(), value: String::new() },
        }
    }

    fn put(certificate: TlsCertificate, secret: Option<Secret>) -> Change {
        Change::PutCertificate {
            certificate: Box::new(certificate),
            secret: secret.map(Box::new),
            expected: Expected::Any,
        }
    }

    fn put_secret(secret: Secret) -> Change {
        Change::PutSecret { secret: Box::new(secret), expected: Expected::Any }
    }

    fn ingress(secret_name: &str) -> Change {
        let tls = Some(v1::IngressTls { secret_name: secret_name.to_owned(), ..Default::default() });
        let ingress = Ingress {
            id: "i".into(),
            version: 0,
            stack: Stack::DEFAULT,
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            spec: v1::IngressSpec { name: "site".to_owned(), tls, ..Default::default() },
            is_paused_by_operator: false,
            certification: Certification::default(),
        };
        Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Any }
    }

    fn succeeded(state: &mut State, change: Change) {
        let replies = apply(state, [change]);
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    }

    fn rejected(state: &mut State, change: Change) -> String {
        apply(state, [change]).remove(0).expect_err("it is rejected").to_string()
    }

    #[test]
    fn a_certificate_and_its_secret_are_written_and_deleted_together() {
        let mut state = founded();
        succeeded(&mut state, put(certificate("a", "shop", &[]), Some(secret("a", "shop"))));
        assert!(state.secret_named(&Stack::DEFAULT, SecretKind::Secret, "shop").is_some());
        let message = rejected(&mut state, Change::DeleteSecret { id: "a".into() });
        assert_eq!(message, "secret \"shop\" is in use by certificate shop");
        succeeded(&mut state, ingress("shop"));
        let message = rejected(&mut state, Change::DeleteCertificate { id: "a".into() });
        assert_eq!(message, "certificate \"shop\" is in use by ingress site");
        succeeded(&mut state, Change::DeleteIngress { id: "i".into() });
        succeeded(&mut state, Change::DeleteCertificate { id: "a".into() });
        assert_eq!((state.certificates().count(), state.secrets().count()), (0, 0));
    }

    #[test]
    fn no_other_secret_has_the_name_of_a_certificate() {
        let mut state = founded();
        succeeded(&mut state, put_secret(secret("s", "password")));
        let message = rejected(&mut state, put(certificate("a", "password", &["a.example"]), None));
        assert_eq!(message, "secret \"password\" already exists");
        succeeded(&mut state, put(certificate("a", "shop", &["a.example"]), None));
        assert_eq!(rejected(&mut state, put_secret(secret("t", "shop"))), "certificate \"shop\" already exists");
        assert_eq!(
            rejected(&mut state, put(certificate("b", "shop", &["b.example"]), None)),
            "certificate \"shop\" already exists"
        );
        succeeded(&mut state, put_secret(secret("a", "shop")));
    }

    #[test]
    fn ingresses_can_use_a_certificate_before_it_is_issued() {
        let mut state = founded();
        assert_eq!(rejected(&mut state, ingress("shop")), "spec.tls.secret_name: there is no secret \"shop\"");
        succeeded(&mut state, put(certificate("a", "shop", &["a.example"]), None));
        succeeded(&mut state, ingress("shop"));
        assert!(rejected(&mut state, Change::DeleteCertificate { id: "a".into() }).contains("ingress site"));
    }

    #[test]
    fn a_change_requests_a_certificate_at_once_and_keeps_its_challenges() {
        let mut state = founded();
        succeeded(&mut state, put(certificate("a", "shop", &["a.example"]), None));
        let challenges = BTreeMap::from([("token".to_owned(), "answer".to_owned())]);
        let failed = Certification {
            challenges: challenges.clone(),
            dns_records: challenges.clone(),
            failures: 3,
            retry_at: Timestamp(99),
            problem: "refused".to_owned(),
            is_forced: false,
        };
        let version = state.certificate_named(&Stack::DEFAULT, "shop").expect("it exists").version;
        succeeded(&mut state, Change::SetCertification { id: "a".into(), certification: Box::new(failed.clone()) });
        let known = state.certificate_named(&Stack::DEFAULT, "shop").expect("it exists");
        assert_eq!((&known.certification, known.version), (&failed, version));
        succeeded(&mut state, put(certificate("a", "shop", &["b.example"]), None));
        let known = state.certificate_named(&Stack::DEFAULT, "shop").expect("it exists");
        let dns_records = challenges.clone();
        assert_eq!(known.certification, Certification { challenges, dns_records, ..Certification::default() });
    }

    #[test]
    fn certificates_are_in_snapshots_and_need_their_schema() {
        let mut state = founded();
        succeeded(&mut state, put(certificate("a", "shop", &["a.example"]), None));
        let restored = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
        assert_eq!(
            restored.certificate_named(&Stack::DEFAULT, "shop"),
            state.certificate_named(&Stack::DEFAULT, "shop")
        );
        let transaction =
            crate::Transaction { changes: vec![Change::DeleteCertificate { id: "a".into() }], ..Default::default() };
        assert!(crate::encode(&transaction, CERTIFICATES - 1).is_err());
        assert!(crate::encode(&transaction, CERTIFICATES).is_ok());
    }
}
