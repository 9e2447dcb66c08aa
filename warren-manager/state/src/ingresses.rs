//! Ingresses: rules by which the nodes forward HTTP requests to services.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use warren_proto::{
    fields::{self, Reflect as _},
    v1,
};
use warren_spec::Stack;

use super::{
    Certification, Expected, INGRESSES, KEPT_CERTIFICATIONS, Record, Rejection, State, Table, events::EventDraft,
};
use crate::{clock::Timestamp, ids::IngressId};

/// Rules by which the nodes forward HTTP requests to services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ingress {
    /// Its id.
    pub id: IngressId,
    /// Its stack.
    #[serde(default, skip_serializing_if = "Stack::is_default")]
    pub stack: Stack,
    /// The revision of its last write.
    pub version: u64,
    /// When it was created.
    pub created_at: Timestamp,
    /// When its spec was last changed.
    pub updated_at: Timestamp,
    /// What users set, including its unique name.
    pub spec: v1::IngressSpec,
    /// Whether the spec's `pause` was set on this ingress alone, and not by applying a file. A file without one then
    /// leaves it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused_by_operator: bool,
    /// The request for its certificate. A change of the hosts or TLS settings resets all of it except the challenges
    /// and DNS records.
    #[serde(default)]
    pub certification: Certification,
}

impl Record for Ingress {
    type Id = IngressId;
    type Name = String;
    const KIND: &'static str = "ingress";

    fn table(state: &State) -> &Table<Self> {
        &state.ingresses
    }

    fn id(&self) -> &IngressId {
        &self.id
    }

    fn name(&self) -> Option<String> {
        Some(self.qualified_name())
    }

    fn stack(&self) -> &Stack {
        &self.stack
    }

    fn keys(&self) -> Vec<String> {
        let hosts = self.spec.rules.iter().flat_map(|rule| {
            let below = rule.host.split_once('.').map(|(_, domain)| IngressKey::Below(domain));
            below.into_iter().chain([IngressKey::Host(&rule.host)])
        });
        let shared = hosts.chain(self.spec.tcp.iter().map(|tcp| IngressKey::Port(tcp.port)));
        claims(&self.stack, &self.spec).chain(shared.map(|key| key.prefix() + self.stack.as_str())).collect()
    }

    fn label(&self) -> String {
        format!("ingress {:?}", self.qualified_name())
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn set_version(&mut self, revision: u64) {
        self.version = revision;
    }
}

/// What the ingresses of all stacks are found by.
#[derive(Clone, Copy)]
pub(super) enum IngressKey<'a> {
    /// A rule's host, as it is written.
    Host(&'a str),
    /// A rule's host without its first label.
    Below(&'a str),
    /// The TCP port.
    Port(u32),
}

impl IngressKey<'_> {
    /// Returns the table's key, up to the stack.
    fn prefix(self) -> String {
        match self {
            Self::Host(host) => format!("host {host} "),
            Self::Below(domain) => format!("below {domain} "),
            Self::Port(port) => format!("port {port} "),
        }
    }
}

/// Returns what a stack's ingresses can be in conflict about: paths, hosts with TLS, and secrets for issued certificates.
fn claims(stack: &Stack, spec: &v1::IngressSpec) -> impl Iterator<Item = String> {
    let paths =
        spec.rules.iter().flat_map(|rule| rule.paths.iter().map(|it| format!("path {} {}", rule.host, it.path)));
    let hosts = spec.rules.iter().filter(|_| spec.tls.is_some()).map(|rule| format!("tls {}", rule.host));
    let secret = spec.tls.iter().filter(|tls| tls.auto_issue).map(|tls| format!("secret {}", tls.secret_name));
    paths.chain(hosts).chain(secret).map(|claim| stack.qualify(&claim))
}

impl Ingress {
    /// Returns its name, qualified with its stack.
    #[must_use]
    pub fn qualified_name(&self) -> String {
        self.stack.qualify(&self.spec.name)
    }

    /// Returns its spec for nodes: its name, and those of the objects that it refers to, are qualified with its stack.
    pub fn qualified_spec(&self) -> v1::IngressSpec {
        let mut spec = self.spec.clone();
        spec.visit_names(&mut |name| {
            if name.contains('/') {
                // Earlier versions stored such names. They must not lead to another stack.
                *name = format!("{}/{name}", self.stack);
            } else if !name.is_empty() {
                *name = self.stack.qualify(name);
            }
        });
        spec
    }

    /// Returns the first schema that supports everything in a spec.
    pub fn since(spec: &v1::IngressSpec) -> u32 {
        fields::since(spec).0.max(INGRESSES)
    }

    /// Returns the name of the secret with its certificate, if it has one.
    pub fn certificate(&self) -> Option<&str> {
        self.spec.tls.as_ref().map(|tls| tls.secret_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the hosts that its certificate must be for.
    pub fn hosts(&self) -> BTreeSet<String> {
        self.spec.rules.iter().map(|rule| rule.host.clone()).collect()
    }

    /// Whether both have the same hosts and TLS settings, so that a request for a certificate is valid for both.
    pub fn has_certificate_of(&self, other: &Self) -> bool {
        self.spec.tls == other.spec.tls && self.hosts() == other.hosts()
    }

    /// Returns the name of the secret with the CA certificates for its clients, if it requires client certificates.
    pub fn client_ca(spec: &v1::IngressSpec) -> Option<&str> {
        spec.tls.as_ref().map(|tls| tls.client_ca_secret.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the names of the secrets that nodes need to serve it.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        let users = Some(self.spec.basic_auth_secret.as_str()).filter(|name| !name.is_empty());
        self.certificate().into_iter().chain(Self::client_ca(&self.spec)).chain(users)
    }
}

impl State {
    /// All ingresses, by id.
    pub fn ingresses(&self) -> impl Iterator<Item = &Arc<Ingress>> {
        self.ingresses.values()
    }

    /// One ingress of each stack that has this key.
    pub(super) fn ingresses_with<'a>(
        &'a self,
        key: IngressKey<'_>,
    ) -> impl Iterator<Item = &'a Arc<Ingress>> + use<'a> {
        self.ingresses.first_of_keys(key.prefix())
    }

    /// One ingress of each stack that has a rule for exactly this host.
    pub fn ingresses_with_host<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a Arc<Ingress>> + use<'a> {
        self.ingresses_with(IngressKey::Host(host))
    }

    /// The only ingresses of a stack with which the rules and TLS settings of a spec can be in conflict, by id.
    pub fn ingresses_overlapping(&self, stack: &Stack, spec: &v1::IngressSpec) -> Vec<&Arc<Ingress>> {
        let mut found: Vec<_> = claims(stack, spec).flat_map(|claim| self.ingresses.with_key(&claim)).collect();
        found.sort_by(|a, b| a.id.cmp(&b.id));
        found.dedup_by(|a, b| a.id == b.id);
        found
    }

    /// An ingress by name.
    #[must_use]
    pub fn ingress_named(&self, stack: &Stack, name: &str) -> Option<&Arc<Ingress>> {
        self.ingresses.named_in(stack, &stack.qualify(name))
    }

    /// An ingress by id.
    #[must_use]
    pub fn ingress(&self, id: &IngressId) -> Option<&Arc<Ingress>> {
        self.ingresses.get(id)
    }

    /// Whether no ingress, certificate or secret was written between the two states.
    pub fn has_ingresses_of(&self, other: &Self) -> bool {
        self.ingresses.is_untouched(&other.ingresses)
            && self.certificates.is_untouched(&other.certificates)
            && self.secrets.is_untouched(&other.secrets)
    }

    pub(super) fn put_ingress(&mut self, ingress: &Ingress, expected: Expected) -> Result<EventDraft, Rejection> {
        let known = self.ingresses.check(ingress, expected)?;
        let stack = &ingress.stack;
        // Only newly used secrets must exist, so that an ingress with a missing one can still be changed.
        let is_from_acme = ingress.spec.tls.as_ref().is_some_and(|tls| tls.auto_issue);
        let missing = ingress.secrets().find(|name| {
            let was_used = known.as_ref().is_some_and(|known| known.secrets().any(|used| used == *name));
            let is_made_later =
                ingress.certificate() == Some(name) && (is_from_acme || self.certificate_named(stack, name).is_some());
            !was_used && !is_made_later && self.secret_named(stack, v1::SecretKind::Secret, name).is_none()
        });
        if let Some(name) = missing {
            let field = match Some(name) {
                name if name == ingress.certificate() => "spec.tls.secret_name",
                name if name == Ingress::client_ca(&ingress.spec) => "spec.tls.client_ca_secret",
                _ => "spec.basic_auth_secret",
            };
            return Err(Rejection::Unknown {
                field: field.to_owned(),
                what: format!("secret {:?}", stack.qualify(name)),
            });
        }
        let keeps_certification = self.schema() >= KEPT_CERTIFICATIONS;
        let certification = match &known {
            Some(known) if keeps_certification && known.has_certificate_of(ingress) => known.certification.clone(),
            Some(known) => known.certification.restarted(),
            None => Certification::default(),
        };
        if let Some(known) = &known {
            self.leave_ui_host(known.spec.ui_host(), ingress.spec.ui_host());
        }
        self.ingresses.put(Ingress { certification, ..ingress.clone() }, self.revision);
        self.shared_revision = self.revision;
        let verb = if known.is_some() { "updated" } else { "created" };
        Ok(EventDraft::new(format!("ingress.{verb}"), &ingress.id, &ingress.spec.name, "").in_stack(stack))
    }

    /// Records the progress of the request for an ingress's certificate. Ignored if the ingress was deleted.
    pub(super) fn certify_ingress(&mut self, id: &IngressId, certification: &Certification) {
        if let Some(known) = self.ingress(id) {
            let certified = Ingress { certification: certification.clone(), ..Ingress::clone(known) };
            self.ingresses.insert(Arc::new(certified));
            self.shared_revision = self.revision;
        }
    }

    pub(super) fn delete_ingress(&mut self, id: &IngressId) -> Result<EventDraft, Rejection> {
        let known = self.ingresses.remove(id)?;
        self.leave_ui_host(known.spec.ui_host(), None);
        self.shared_revision = self.revision;
        Ok(EventDraft::new("ingress.deleted", id, &known.spec.name, "").in_stack(&known.stack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Change, SCHEMA,
        fixtures::{apply, founded},
    };

    /// Returns the number of failed requests for a certificate after a change of the ingress. Before the change, it is
    /// 3.
    fn failures_after(schema: u32, change: fn(&mut v1::IngressSpec)) -> u32 {
        let tls = v1::IngressTls { secret_name: "site".to_owned(), auto_issue: true, ..Default::default() };
        let rule = v1::IngressRule { host: "a.example".to_owned(), paths: Vec::new() };
        let (name, rules) = ("site".to_owned(), vec![rule]);
        let mut ingress = Ingress {
            id: "i".into(),
            stack: Stack::DEFAULT,
            version: 0,
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            spec: v1::IngressSpec { name, rules, tls: Some(tls), ..Default::default() },
            is_paused_by_operator: false,
            certification: Certification::default(),
        };
        let put = |it: &Ingress| Change::PutIngress { ingress: Box::new(it.clone()), expected: Expected::Any };
        let certification = Box::new(Certification { failures: 3, ..Certification::default() });
        let failed = Change::SetIngressCertification { id: "i".into(), certification };
        let mut changes = vec![Change::RaiseSchema(schema), put(&ingress), failed];
        change(&mut ingress.spec);
        changes.push(put(&ingress));
        let mut state = founded();
        let replies = apply(&mut state, changes);
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
        state.ingress_named(&Stack::DEFAULT, "site").expect("it exists").certification.failures
    }

    #[test]
    fn a_spec_is_compared_only_with_ingresses_that_it_overlaps() {
        let spec = |name: &str, path: &str| {
            let paths = vec![v1::IngressPath { path: path.to_owned(), ..Default::default() }];
            let rules = vec![v1::IngressRule { host: "a.example".to_owned(), paths }];
            v1::IngressSpec { name: name.to_owned(), rules, ..Default::default() }
        };
        let put = |name: &str, path: &str| {
            let (spec, at, certification) = (spec(name, path), Timestamp(1), Certification::default());
            let ingress = Ingress {
                id: name.into(),
                stack: Stack::DEFAULT,
                version: 0,
                created_at: at,
                updated_at: at,
                spec,
                is_paused_by_operator: false,
                certification,
            };
            Change::PutIngress { ingress: Box::new(ingress), expected: Expected::Any }
        };
        let overlapping = |state: &State| -> Vec<_> {
            state
                .ingresses_overlapping(&Stack::DEFAULT, &spec("new", "/7"))
                .iter()
                .map(|it| it.spec.name.clone())
                .collect()
        };
        let mut state = founded();
        apply(&mut state, (0..300).map(|i| put(&format!("i{i}"), &format!("/{i}"))));
        assert_eq!(overlapping(&state), ["i7"]);
        let deleted = Change::DeleteIngress { id: "i9".into() };
        apply(&mut state, [put("i8", "/7"), put("i9", "/7"), put("i7", "/moved"), deleted]);
        assert_eq!(overlapping(&state), ["i8"]);
        assert_eq!(overlapping(&State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state")), ["i8"]);
    }

    #[test]
    fn only_other_hosts_or_tls_settings_restart_the_request_for_a_certificate() {
        let pause = |spec: &mut v1::IngressSpec| spec.pause = Some(pbjson_types::Duration::default());
        assert_eq!(failures_after(SCHEMA, pause), 3);
        assert_eq!(failures_after(KEPT_CERTIFICATIONS - 1, pause), 0, "all managers must do the same");
        assert_eq!(failures_after(SCHEMA, |spec| spec.rules[0].host = "b.example".to_owned()), 0);
        let email = |spec: &mut v1::IngressSpec| spec.tls.get_or_insert_default().email = "admin@a.example".to_owned();
        assert_eq!(failures_after(SCHEMA, email), 0);
    }
}
