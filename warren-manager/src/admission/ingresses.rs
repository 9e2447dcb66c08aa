//! Checks an ingress against the others, and against what it refers to.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use warren_proto::v1;
use warren_routing::Match;
use warren_spec::Stack;

use super::ports::{self, FreeOn};
use crate::{
    admission::{Admission, hosts},
    error::Error,
    faults,
    ids::IngressId,
    messages::validate::{self, Invalid},
    state::{Certification, Change, Expected, Ingress, State},
};

/// Returns the paths of a spec, each with what it matches and its field.
fn paths(spec: &v1::IngressSpec) -> impl Iterator<Item = (Match, String, &v1::IngressPath)> {
    spec.rules.iter().enumerate().flat_map(|(i, rule)| {
        rule.paths.iter().enumerate().map(move |(j, path)| {
            let field = format!("spec.rules[{i}].paths[{j}]");
            (Match::new(&rule.host, path), field, path)
        })
    })
}

/// Returns the fields of a spec that refer to services, each with the service's name.
pub(crate) fn services(spec: &v1::IngressSpec) -> impl Iterator<Item = (String, &str)> {
    let of_paths = paths(spec).flat_map(|(_, field, path)| {
        let backends = validate::backends(path).map(|(key, backend)| (key, &backend.service_name));
        let mirror = path.mirror.iter().map(|mirror| ("mirror".to_owned(), &mirror.service_name));
        backends.chain(mirror).map(move |(key, name)| (format!("{field}.{key}"), name))
    });
    let of_tcp = spec.tcp.iter().flat_map(|tcp| &tcp.backends).enumerate();
    let of_tcp = of_tcp.map(|(i, backend)| (format!("spec.tcp.backends[{i}]"), &backend.service_name));
    let auth = spec.forward_auth.iter().map(|auth| ("spec.forward_auth".to_owned(), &auth.service_name));
    of_paths.chain(of_tcp).chain(auth).map(|(field, name)| (format!("{field}.service_name"), name.as_str()))
}

/// Returns a spec without settings that only state a default, which an exported manifest leaves out.
fn without_defaults(spec: &v1::IngressSpec) -> v1::IngressSpec {
    let mut spec = spec.clone();
    if spec.balancing() == v1::Balancing::RoundRobin {
        spec.set_balancing(v1::Balancing::Unspecified);
    }
    for headers in [&mut spec.request_headers, &mut spec.response_headers] {
        headers.take_if(|it| *it == v1::HeaderChanges::default());
    }
    for key in spec.rate_limit.iter_mut().map(|rate| &mut rate.key).chain([&mut spec.hash_key]) {
        key.take_if(|it| *it == v1::HashKey::default());
    }
    spec
}

pub(crate) struct IngressRules<'a>(pub(crate) &'a Admission);

impl IngressRules<'_> {
    /// Checks that all managers support the spec, that no other ingress has one of its rules, that its services exist,
    /// and that its secrets are valid if they exist. References that were already in `before` are not checked again.
    pub(crate) fn check(
        &self,
        state: &State,
        ingress: &Ingress,
        before: Option<&v1::IngressSpec>,
    ) -> Result<(), Error> {
        let Ingress { id, stack, spec, .. } = ingress;
        if state.schema() < Ingress::since(spec) {
            return Err(Invalid::unsupported("spec").into());
        }
        if spec.tls.as_ref().is_some_and(|tls| tls.auto_issue) {
            for (i, rule) in spec.rules.iter().enumerate() {
                hosts::check_issuable(self.0, stack, &format!("spec.rules[{i}].host"), &rule.host)?;
            }
        }
        for (i, rule) in spec.rules.iter().enumerate() {
            hosts::check_not_requested(state, stack, &rule.host)
                .map_err(|why| Invalid::new(format!("spec.rules[{i}].host"), why))?;
        }
        let overlapping = state.ingresses_overlapping(stack, spec);
        let others = || overlapping.iter().copied().filter(|other| other.id != *id);
        let hosts = |spec: &v1::IngressSpec| spec.rules.iter().map(|rule| rule.host.clone()).collect::<BTreeSet<_>>();
        let issued =
            |spec: &v1::IngressSpec| spec.tls.as_ref().filter(|tls| tls.auto_issue).map(|tls| tls.secret_name.clone());
        let shares = |other: &&Arc<Ingress>| {
            issued(spec).is_some() && issued(&other.spec) == issued(spec) && hosts(&other.spec) != hosts(spec)
        };
        if let Some(other) = others().find(shares) {
            let why = format!(
                "already has the certificate of ingress {:?}, which has other hosts: choose another name",
                other.spec.name
            );
            return Err(Invalid::new("spec.tls.secret_name", why).into());
        }
        // The path of a request is not known when its connection begins.
        let passes = |spec: &v1::IngressSpec| spec.tls.as_ref().is_some_and(|tls| tls.passthrough);
        let differs = |other: &&Arc<Ingress>| {
            let have_tls = spec.tls.is_some() && other.spec.tls.is_some();
            have_tls && (passes(spec) || passes(&other.spec)) && !hosts(&other.spec).is_disjoint(&hosts(spec))
        };
        if let Some(other) = others().find(differs) {
            let why = format!(
                "conflicts with ingress {:?}, which has the same host: with passthrough, all TLS connections of a host \
                 belong to one ingress",
                other.spec.name
            );
            return Err(Invalid::new("spec.tls", why).into());
        }
        if let Some(own) = Ingress::client_ca(spec) {
            // A client is asked for its certificate before it names a path.
            let differs = |other: &&Arc<Ingress>| {
                Ingress::client_ca(&other.spec).is_some_and(|name| name != own)
                    && !hosts(&other.spec).is_disjoint(&hosts(spec))
            };
            if let Some(other) = others().find(differs) {
                let why = format!("must be the same as in ingress {:?}, which has the same host", other.spec.name);
                return Err(Invalid::new("spec.tls.client_ca_secret", why).into());
            }
            if before.and_then(Ingress::client_ca) != Some(own)
                && let Some(secret) = state.secret_named(stack, v1::SecretKind::Secret, own)
            {
                faults::client_ca_in(&self.0.vault, secret)
                    .map_err(|why| Invalid::new("spec.tls.client_ca_secret", format!("{own:?}: {why}")))?;
            }
        }
        let taken: HashMap<Match, &str> =
            others().flat_map(|other| paths(&other.spec).map(|(rule, ..)| (rule, other.spec.name.as_str()))).collect();
        for (rule, field, _) in paths(spec) {
            if let Some(other) = taken.get(&rule) {
                let why = format!("{:?} of this host is already used by ingress {other:?}", rule.path);
                return Err(Invalid::new(format!("{field}.path"), why).into());
            }
        }
        if let Some(tcp) = &spec.tcp
            && before.and_then(|before| before.tcp.as_ref()).is_none_or(|before| before.port != tcp.port)
        {
            self.check_port(state, ingress, tcp.port).map_err(|why| Invalid::new("spec.tcp.port", why))?;
        }
        let known: BTreeSet<_> = before.into_iter().flat_map(services).map(|(_, name)| name).collect();
        let is_missing = |name: &str| !known.contains(name) && state.service_named(stack, name).is_none();
        if let Some((field, name)) = services(spec).find(|(_, name)| is_missing(name)) {
            let why = format!("there is no service {:?}", stack.qualify(name));
            return Err(Invalid::new(field, why).with_cause(v1::Cause::UnknownReference).into());
        }
        if before.is_none_or(|before| before.basic_auth_secret != spec.basic_auth_secret)
            && let Some(secret) = state.secret_named(stack, v1::SecretKind::Secret, &spec.basic_auth_secret)
        {
            faults::users_in(&self.0.vault, secret)
                .map_err(|why| Invalid::new("spec.basic_auth_secret", format!("{:?}: {why}", secret.name)))?;
        }
        self.check_certificate(state, stack, spec, before)
    }

    /// Checks that a TCP port is free on all nodes. Without this check, the ingress would take the port away from a
    /// program that uses it, as soon as that program restarts.
    fn check_port(&self, state: &State, ingress: &Ingress, port: u32) -> Result<(), String> {
        let is_same = |published: &v1::Port| published.host_port == port && published.protocol() != v1::Protocol::Udp;
        if let Some(service) = state.services_publishing(port).find(|service| service.spec.ports.iter().any(is_same)) {
            let holder = ports::holder(&service.stack, &service.spec.name, &ingress.stack);
            return Err(format!("{port}/tcp is published by service {holder}"));
        }
        let own = state.ingress(&ingress.id).map(|own| own.spec.name.as_str());
        ports::check(self.0, state, port, v1::Protocol::Tcp, FreeOn::AllNodes, &ingress.stack, own)
    }

    /// Checks that the certificate of a spec, if it exists, is for its hosts.
    fn check_certificate(
        &self,
        state: &State,
        stack: &Stack,
        spec: &v1::IngressSpec,
        before: Option<&v1::IngressSpec>,
    ) -> Result<(), Error> {
        const FIELD: &str = "spec.tls.secret_name";
        let Some(tls) = &spec.tls else { return Ok(()) };
        let name = &tls.secret_name;
        let certificate = state.certificate_named(stack, name);
        if tls.auto_issue {
            if certificate.is_some() {
                let why = format!("{name:?} is an existing certificate: turn off automatic issuance to use it");
                return Err(Invalid::new(FIELD, why).into());
            }
            return Ok(());
        }
        if let Some(requested) = certificate.filter(|certificate| certificate.is_from_acme()) {
            // Checks the requested hosts, because the certificate in the secret may still be for other hosts.
            let is_known = before.is_some_and(|before| (&before.tls, &before.rules) == (&spec.tls, &spec.rules));
            let other = spec.rules.iter().find(|rule| !rule.host.is_empty() && !requested.is_requested_for(&rule.host));
            if let Some(rule) = other.filter(|_| !is_known) {
                let why = format!("certificate {name:?} is not for {}", rule.host);
                return Err(Invalid::new(FIELD, why).into());
            }
            return Ok(());
        }
        let had_host = |before: &v1::IngressSpec, host: &str| before.rules.iter().any(|rule| rule.host == host);
        let was_checked = before
            .is_some_and(|before| before.tls == spec.tls && spec.rules.iter().all(|rule| had_host(before, &rule.host)));
        if !was_checked && let Some(secret) = state.secret_named(stack, v1::SecretKind::Secret, name) {
            let now = self.0.environment.now();
            faults::certificate(&self.0.vault, secret, spec, now)
                .map_err(|why| Invalid::new(FIELD, format!("{name:?}: {why}")))?;
        }
        Ok(())
    }

    pub(crate) fn first(&self, stack: Stack, spec: v1::IngressSpec) -> Ingress {
        let now = self.0.environment.now();
        let id = IngressId::generate(&*self.0.environment);
        let certification = Certification::default();
        Ingress {
            id,
            stack,
            version: 0,
            created_at: now,
            updated_at: now,
            spec,
            is_paused_by_operator: false,
            certification,
        }
    }

    /// Returns the change that creates or updates the ingress of this name, unchecked; `None` if it is the same. An
    /// operator's pause stays: it is most likely there for this very deployment.
    pub(crate) fn planned(&self, state: &State, stack: &Stack, spec: v1::IngressSpec) -> Result<Option<Change>, Error> {
        let mut spec = validate::ingress_spec(Some(spec))?;
        let known = state.ingress_named(stack, &spec.name);
        let mut is_paused_by_operator = false;
        if let Some(known) = known
            && known.is_paused_by_operator
            && spec.pause.is_none()
        {
            spec.pause = known.spec.pause;
            is_paused_by_operator = spec.pause.is_some();
        }

        let (ingress, expected) = match known {
            Some(known) if without_defaults(&known.spec) == without_defaults(&spec) => return Ok(None),
            Some(known) => {
                let updated_at = self.0.environment.now();
                let ingress = Ingress { updated_at, spec, is_paused_by_operator, ..Ingress::clone(known) };
                (ingress, Expected::Version(known.version))
            }
            None => (self.first(stack.clone(), spec), Expected::Absent),
        };
        Ok(Some(Change::PutIngress { ingress: Box::new(ingress), expected }))
    }
}
