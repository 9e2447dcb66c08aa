//! gRPC service `Ingresses`: creates, updates, lists and deletes ingresses.

pub(super) mod problems;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Instant,
};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, ingresses_server};
use warren_routing::Match;
use warren_spec::Stack;

use super::{
    Context, Error,
    certificates::hosts,
    lookup,
    pages::{self, page},
    ports::{self, FreeOn},
    stacks::support,
};
use crate::{
    clock::Timestamp,
    ids::IngressId,
    messages::validate::{self, Invalid},
    state::{Certification, Change, Expected, Ingress, State, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Ingresses(pub(super) Context);

/// Returns the paths of a spec, each with what it matches and its field.
fn paths(spec: &v1::IngressSpec) -> impl Iterator<Item = (Match, String, &v1::IngressPath)> {
    spec.rules.iter().enumerate().flat_map(|(i, rule)| {
        rule.paths.iter().enumerate().map(move |(j, path)| {
            let field = format!("spec.rules[{i}].paths[{j}]");
            (Match::new(&rule.host, path), field, path)
        })
    })
}

/// Returns the services that get copies of a spec's requests.
fn mirrors(spec: &v1::IngressSpec) -> impl Iterator<Item = &v1::IngressMirror> {
    spec.rules.iter().flat_map(|rule| &rule.paths).filter_map(|path| path.mirror.as_ref())
}

/// Returns the fields of a spec that refer to services, each with the service's name.
pub(super) fn services(spec: &v1::IngressSpec) -> impl Iterator<Item = (String, &str)> {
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

impl Ingresses {
    fn shown(&self, ingress: &Ingress, state: &State) -> v1::Ingress {
        let expiries = problems::certificate_expiries(ingress, state, &self.0.vault);
        let is_complete = expiries.len() == ingress.hosts().len();
        v1::Ingress {
            id: ingress.id.to_string(),
            stack: ingress.stack.to_proto(),
            version: ingress.version,
            created_at: Some(ingress.created_at.to_proto()),
            updated_at: Some(ingress.updated_at.to_proto()),
            spec: Some(ingress.spec.clone()),
            problems: problems::of(ingress, state, &self.0).messages,
            certificate_not_after: expiries.values().copied().min_by_key(|at| at.seconds).filter(|_| is_complete),
            host_certificates_not_after: expiries,
            certificate_retry_at: problems::certification(ingress, state).next_attempt().map(Timestamp::to_proto),
        }
    }

    fn shown_now(&self, name: &str) -> Result<v1::Ingress, Error> {
        let state = self.0.store.view();
        Ok(self.shown(&*lookup::find::<Ingress>(&state, name)?, &state))
    }

    /// Checks that all managers support the spec, that no other ingress has one of its rules, that its services exist,
    /// and that its secrets are valid if they exist. References that were already in `before` are not checked again.
    pub(super) fn check(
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
                hosts::check_issuable(&self.0, stack, &format!("spec.rules[{i}].host"), &rule.host)?;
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
                problems::client_ca_in(&self.0.vault, secret)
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
            problems::users_in(&self.0.vault, secret)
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
        ports::check(&self.0, state, port, v1::Protocol::Tcp, FreeOn::AllNodes, &ingress.stack, own)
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
        if before.and_then(|before| before.tls.as_ref()) != Some(tls)
            && let Some(secret) = state.secret_named(stack, v1::SecretKind::Secret, name)
        {
            let now = self.0.environment.now();
            problems::certificate(&self.0.vault, secret, spec, now)
                .map_err(|why| Invalid::new(FIELD, format!("{name:?}: {why}")))?;
        }
        Ok(())
    }

    async fn write(
        &self,
        request_id: String,
        ingress: Ingress,
        expected: Expected,
        began: Instant,
    ) -> Result<v1::Ingress, Error> {
        validate::request_id(&request_id)?;
        let name = ingress.qualified_name();
        let changes = vec![Change::PutIngress { ingress: Box::new(ingress), expected }];
        self.0.store.transact_timed(&Transaction { request_id, changes, ..Transaction::default() }, began).await?;
        self.shown_now(&name)
    }

    fn first(&self, stack: Stack, spec: v1::IngressSpec) -> Ingress {
        let now = self.0.environment.now();
        let id = IngressId::generate(&*self.0.environment);
        let certification = Certification::default();
        Ingress { id, stack, version: 0, created_at: now, updated_at: now, spec, certification }
    }

    /// Returns the change that creates or updates the ingress of this name, unchecked; `None` if it is the same.
    pub(super) fn planned(&self, state: &State, stack: &Stack, spec: v1::IngressSpec) -> Result<Option<Change>, Error> {
        let spec = validate::ingress_spec(Some(spec))?;
        let (ingress, expected) = match state.ingress_named(stack, &spec.name) {
            Some(known) if without_defaults(&known.spec) == without_defaults(&spec) => return Ok(None),
            Some(known) => {
                let updated_at = self.0.environment.now();
                (Ingress { updated_at, spec, ..Ingress::clone(known) }, Expected::Version(known.version))
            }
            None => (self.first(stack.clone(), spec), Expected::Absent),
        };
        Ok(Some(Change::PutIngress { ingress: Box::new(ingress), expected }))
    }

    async fn create(&self, request: v1::CreateIngressRequest) -> Result<v1::Ingress, Error> {
        let began = Instant::now();
        let spec = validate::ingress_spec(request.spec)?;
        let state = self.0.store.read().await?;
        let ingress = self.first(support::writable_stack(&state, &request.stack)?, spec);
        if !state.is_applied(&request.request_id) {
            self.check(&state, &ingress, None)?;
        }
        self.write(request.request_id, ingress, Expected::Absent, began).await
    }

    async fn update(&self, request: v1::UpdateIngressRequest) -> Result<v1::Ingress, Error> {
        let began = Instant::now();
        let spec = validate::ingress_spec(request.spec)?;
        let state = self.0.store.read().await?;
        let known = lookup::find::<Ingress>(&state, &request.ingress);
        if state.is_applied(&request.request_id) {
            let stack = known.map_or_else(|_| Stack::split(&request.ingress).0, |known| known.stack.clone());
            return self.shown_now(&stack.qualify(&spec.name));
        }
        let known = known?;
        let ingress = Ingress { updated_at: self.0.environment.now(), spec, ..Ingress::clone(&known) };
        self.check(&state, &ingress, Some(&known.spec))?;
        if known.spec == ingress.spec {
            return Ok(self.shown(&known, &state));
        }
        let expected = if request.version == 0 { known.version } else { request.version };
        self.write(request.request_id, ingress, Expected::Version(expected), began).await
    }

    async fn delete(&self, request: v1::DeleteIngressRequest) -> Result<(), Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        if state.is_applied(&request.request_id) {
            return Ok(());
        }
        let changes = vec![Change::DeleteIngress { id: lookup::find::<Ingress>(&state, &request.ingress)?.id.clone() }];
        let request_id = request.request_id;
        self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        Ok(())
    }
}

#[warren_handlers::handlers]
impl ingresses_server::Ingresses for Ingresses {
    async fn create_ingress(
        &self,
        request: Request<v1::CreateIngressRequest>,
    ) -> Result<Response<v1::CreateIngressResponse>, Status> {
        let ingress = self.create(request.into_inner()).await?;
        Ok(Response::new(v1::CreateIngressResponse { ingress: Some(ingress) }))
    }

    async fn update_ingress(
        &self,
        request: Request<v1::UpdateIngressRequest>,
    ) -> Result<Response<v1::UpdateIngressResponse>, Status> {
        let ingress = self.update(request.into_inner()).await?;
        Ok(Response::new(v1::UpdateIngressResponse { ingress: Some(ingress) }))
    }

    async fn get_ingress(
        &self,
        request: Request<v1::GetIngressRequest>,
    ) -> Result<Response<v1::GetIngressResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let ingress = lookup::find::<Ingress>(&state, &request.into_inner().ingress)?;
        Ok(Response::new(v1::GetIngressResponse { ingress: Some(self.shown(&ingress, &state)) }))
    }

    async fn list_ingresses(
        &self,
        request: Request<v1::ListIngressesRequest>,
    ) -> Result<Response<v1::ListIngressesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut ingresses: Vec<_> = state.ingresses().filter(|it| scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<Ingress>| pages::key(&it.stack, &it.spec.name);
        ingresses.sort_by_cached_key(key);
        let shown = |ingress: Arc<Ingress>| Ok(self.shown(&ingress, &state));
        let (ingresses, next_page_token) = page(ingresses, key, (request.page_size, &request.page_token), shown)?;
        Ok(Response::new(v1::ListIngressesResponse { ingresses, next_page_token }))
    }

    async fn delete_ingress(
        &self,
        request: Request<v1::DeleteIngressRequest>,
    ) -> Result<Response<v1::DeleteIngressResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteIngressResponse {}))
    }
}
