//! gRPC service `Certificates`: creates, updates, renews, lists and deletes certificates for HTTPS. It never returns a
//! private key.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, certificates_server, renew_tls_certificate_response};
use warren_spec::Stack;

use super::{
    Context, Error,
    pages::{self, page},
};
use crate::{
    admission::certificates::{CertificateRules, public_spec},
    clock::Timestamp,
    faults, lookup,
    messages::validate,
    state::{CertificateOwner, Change, Expected, Ingress, State, TlsCertificate, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Certificates(pub(super) Context);

/// Finds what requests a certificate, by the name of its secret or of an ingress that uses it, or by its id.
fn owner(state: &State, reference: &str) -> Result<CertificateOwner, Error> {
    let (stack, name) = Stack::split(reference);
    let of_secret = |stack: &Stack, name: &str| {
        CertificateOwner::all(state).find(|it| it.stack() == stack && it.secret_name() == name)
    };
    let is_visible = lookup::Scope::visible().includes(&stack);
    let found = match (of_secret(&stack, name), state.ingress_named(&stack, name)) {
        (Some(owner), _) if is_visible => Some(owner),
        (None, Some(ingress)) if is_visible => ingress.certificate().and_then(|name| of_secret(&stack, name)),
        _ => lookup::find::<TlsCertificate>(state, reference).map(|it| of_secret(&it.stack, &it.name))?,
    };
    found.ok_or_else(|| {
        Error::Precondition(format!(
            "{name:?} has no certificate from an ACME server: replace an uploaded one with `warren certificate update`"
        ))
    })
}

impl Certificates {
    fn shown(&self, certificate: &TlsCertificate, state: &State) -> v1::TlsCertificate {
        let (vault, now) = (&self.0.vault, self.0.environment.now());
        let secret = state.secret(&certificate.secret());
        let current = secret.and_then(|secret| faults::read(vault, secret)?.ok()).map(|bundle| bundle.latest);
        let time = |seconds: i64| pbjson_types::Timestamp { seconds, nanos: 0 };
        let uses =
            |it: &&Arc<Ingress>| it.stack == certificate.stack && it.certificate() == Some(certificate.name.as_str());
        let mut used_by: Vec<_> = state.ingresses().filter(uses).map(|ingress| ingress.spec.name.clone()).collect();
        used_by.sort();
        v1::TlsCertificate {
            id: certificate.id.to_string(),
            version: certificate.version,
            created_at: Some(certificate.created_at.to_proto()),
            updated_at: Some(certificate.updated_at.to_proto()),
            stack: certificate.stack.to_proto(),
            spec: Some(public_spec(certificate)),
            valid_hosts: current.as_ref().map(|current| current.names.clone()).unwrap_or_default(),
            not_before: current.as_ref().map(|current| time(current.not_before)),
            not_after: current.as_ref().map(|current| time(current.not_after)),
            issuer: current.map(|current| current.issuer).unwrap_or_default(),
            used_by,
            retry_at: certificate.certification.next_attempt().map(Timestamp::to_proto),
            problems: faults::of_certificate(certificate, state, vault, now),
        }
    }

    fn shown_now(&self, name: &str) -> Result<v1::TlsCertificate, Error> {
        let state = self.0.store.view();
        Ok(self.shown(&*lookup::find::<TlsCertificate>(&state, name)?, &state))
    }

    async fn create(&self, request: v1::CreateTlsCertificateRequest) -> Result<v1::TlsCertificate, Error> {
        let v1::CreateTlsCertificateRequest { spec, request_id, stack } = request;
        validate::request_id(&request_id)?;
        let name = spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let state = self.0.store.read().await?;
        let stack = lookup::stack(&stack)?;
        if !state.is_applied(&request_id) {
            let changes = CertificateRules(&self.0.admission)
                .change(&state, &stack, spec, None, Expected::Absent)?
                .into_iter()
                .collect();
            self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        }
        self.shown_now(&stack.qualify(&name))
    }

    async fn update(&self, request: v1::UpdateTlsCertificateRequest) -> Result<v1::TlsCertificate, Error> {
        let v1::UpdateTlsCertificateRequest { certificate, spec, version, request_id } = request;
        validate::request_id(&request_id)?;
        let state = self.0.store.read().await?;
        let known = lookup::find::<TlsCertificate>(&state, &certificate)?;
        if !state.is_applied(&request_id) {
            let expected = Expected::Version(if version == 0 { known.version } else { version });
            if let Some(change) =
                CertificateRules(&self.0.admission).change(&state, &known.stack, spec, Some(&known), expected)?
            {
                let changes = vec![change];
                self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
            }
        }
        self.shown_now(&known.qualified_name())
    }

    async fn renew(&self, request: v1::RenewTlsCertificateRequest) -> Result<CertificateOwner, Error> {
        let v1::RenewTlsCertificateRequest { certificate, request_id } = request;
        validate::request_id(&request_id)?;
        let state = self.0.store.read().await?;
        let owner = owner(&state, &certificate)?;
        let now = self.0.environment.now();
        let renewed = owner.certification().renewed(now);
        // Other ingresses with the same hosts have failed for the same reason.
        let failed = CertificateOwner::all(&state)
            .filter(|it| !it.certification().problem.is_empty() && it.hosts() == owner.hosts());
        let retried = failed.map(|it| it.certified(it.certification().renewed(now)));
        let changes = retried.chain([owner.certified(renewed)]).collect();
        self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        Ok(owner)
    }

    async fn delete(&self, request: v1::DeleteTlsCertificateRequest) -> Result<(), Error> {
        let v1::DeleteTlsCertificateRequest { certificate, request_id } = request;
        validate::request_id(&request_id)?;
        let state = self.0.store.read().await?;
        if state.is_applied(&request_id) {
            return Ok(());
        }
        let changes =
            vec![Change::DeleteCertificate { id: lookup::find::<TlsCertificate>(&state, &certificate)?.id.clone() }];
        self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        Ok(())
    }
}

#[warren_handlers::handlers]
impl certificates_server::Certificates for Certificates {
    async fn create_tls_certificate(
        &self,
        request: Request<v1::CreateTlsCertificateRequest>,
    ) -> Result<Response<v1::CreateTlsCertificateResponse>, Status> {
        let certificate = self.create(request.into_inner()).await?;
        Ok(Response::new(v1::CreateTlsCertificateResponse { certificate: Some(certificate) }))
    }

    async fn update_tls_certificate(
        &self,
        request: Request<v1::UpdateTlsCertificateRequest>,
    ) -> Result<Response<v1::UpdateTlsCertificateResponse>, Status> {
        let certificate = self.update(request.into_inner()).await?;
        Ok(Response::new(v1::UpdateTlsCertificateResponse { certificate: Some(certificate) }))
    }

    async fn renew_tls_certificate(
        &self,
        request: Request<v1::RenewTlsCertificateRequest>,
    ) -> Result<Response<v1::RenewTlsCertificateResponse>, Status> {
        let owner = match self.renew(request.into_inner()).await? {
            CertificateOwner::Ingress(it) => renew_tls_certificate_response::Owner::Ingress(it.spec.name.clone()),
            CertificateOwner::Certificate(it) => renew_tls_certificate_response::Owner::Certificate(it.name.clone()),
        };
        Ok(Response::new(v1::RenewTlsCertificateResponse { owner: Some(owner) }))
    }

    async fn get_tls_certificate(
        &self,
        request: Request<v1::GetTlsCertificateRequest>,
    ) -> Result<Response<v1::GetTlsCertificateResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let certificate = lookup::find::<TlsCertificate>(&state, &request.into_inner().certificate)?;
        Ok(Response::new(v1::GetTlsCertificateResponse { certificate: Some(self.shown(&certificate, &state)) }))
    }

    async fn list_tls_certificates(
        &self,
        request: Request<v1::ListTlsCertificatesRequest>,
    ) -> Result<Response<v1::ListTlsCertificatesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut certificates: Vec<_> = state.certificates().filter(|it| scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<TlsCertificate>| pages::key(&it.stack, &it.name);
        certificates.sort_by_cached_key(key);
        let shown = |certificate: Arc<TlsCertificate>| Ok(self.shown(&certificate, &state));
        let (certificates, next_page_token) = page(certificates, key, (request.page_size, &request.page_token), shown)?;
        Ok(Response::new(v1::ListTlsCertificatesResponse { certificates, next_page_token }))
    }

    async fn delete_tls_certificate(
        &self,
        request: Request<v1::DeleteTlsCertificateRequest>,
    ) -> Result<Response<v1::DeleteTlsCertificateResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteTlsCertificateResponse {}))
    }
}
