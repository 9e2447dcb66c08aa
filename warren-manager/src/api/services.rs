//! gRPC service `Services`: validates, creates, updates, lists and deletes services.

mod old_clients;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, services_server};
use warren_spec::Stack;

use super::{
    CONFIRMATION_TIMEOUT, Context, Error,
    pages::{self, page},
    rebalance,
};
use crate::{
    admission::{changes, checks, images, second_writers, spread},
    caller::Caller,
    confinement,
    control::autoscaler::unreachable_target,
    lookup,
    messages::validate,
    state::{Change, Expected, Service, State, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Services(pub(super) Context);

impl Services {
    async fn write(&self, request_id: String, change: Change, began: Instant) -> Result<(), Error> {
        validate::request_id(&request_id)?;
        let changes = spread::with_moves(&self.0.admission, change);
        images::require_blobs(&self.0.admission, &changes).await?;
        self.0.store.transact_timed(&Transaction { request_id, changes, ..Transaction::default() }, began).await?;
        Ok(())
    }

    /// Returns the current state of a service.
    fn shown(&self, name: &str) -> Result<v1::Service, Error> {
        let state = self.0.store.view();
        Ok(self.0.show(&*lookup::find::<Service>(&state, name)?, &state))
    }

    async fn create(&self, request: v1::CreateServiceRequest) -> Result<v1::CreateServiceResponse, Error> {
        let began = Instant::now();
        let stack = lookup::stack(&request.stack)?;
        let spec = checks::validated(&self.0.admission, &stack, request.spec)?;
        let spec = images::pinned(&self.0.admission, &stack, spec, None, false).await?;
        // If a client repeats a request because the response was lost, it receives the service that the first request
        // created.
        let known = self.0.store.read().await?;
        if !known.is_applied(&request.request_id) {
            checks::check(&self.0.admission, &known, &stack, &spec, None)?;
        }
        let name = stack.qualify(&spec.name);
        let change = changes::create(&self.0.admission, stack, spec);
        self.write(request.request_id, change, began).await?;
        let service = self.shown(&name)?;
        let warnings = warnings(&known, &self.0.store.view(), &service.id);
        Ok(v1::CreateServiceResponse { service: Some(service), warnings })
    }

    pub(super) async fn update(
        &self,
        mut request: v1::UpdateServiceRequest,
    ) -> Result<v1::UpdateServiceResponse, Error> {
        let began = Instant::now();
        let state = self.0.store.read().await?;
        let known = lookup::find::<Service>(&state, &request.service);
        if let Some(spec) = &mut request.spec {
            let before = known.as_ref().map(|known| known.spec.to_proto()).unwrap_or_default();
            old_clients::keep_unknown_fields(spec, before, request.schema);
        }
        let stack = known.as_ref().map_or_else(|_| Stack::split(&request.service).0, |known| known.stack.clone());
        let spec = checks::validated(&self.0.admission, &stack, request.spec)?;
        if state.is_applied(&request.request_id) {
            // The request was repeated because the response was lost. A renamed service is not found by its old name.
            let service = self.shown(&stack.qualify(&spec.name)).or_else(|_| self.shown(&request.service))?;
            return Ok(v1::UpdateServiceResponse { service: Some(service), warnings: Vec::new() });
        }
        let known = known?;
        checks::check(&self.0.admission, &state, &known.stack, &spec, Some(&known.spec))?;
        // A deployer may be able to move the tag in its registry.
        let is_protected = || confinement::protected(&state, &known.stack).has_service(&known.id);
        // A page gives a service no spec that it has not had.
        let resolves = request.restart && !is_protected() && !Caller::is_current_a_page();
        let spec = images::pinned(&self.0.admission, &known.stack, spec, Some(&known.spec), resolves).await?;
        let change = changes::update(&self.0.admission, &known, spec, request.version, request.restart);
        self.write(request.request_id, change, began).await?;
        let service = self.shown(known.id.as_str())?;
        let mut warnings = warnings(&state, &self.0.store.view(), &service.id);
        warnings.extend(unheeded_replicas(&known, &self.0.store.view()));
        Ok(v1::UpdateServiceResponse { service: Some(service), warnings })
    }

    async fn delete(&self, request: v1::DeleteServiceRequest) -> Result<(), Error> {
        let began = Instant::now();
        let state = self.0.store.read().await?;
        if state.is_applied(&request.request_id) {
            return Ok(());
        }
        let known = lookup::find::<Service>(&state, &request.service)?;
        let change = Change::DeleteService { id: known.id.clone(), expected: Expected::Any, ports_stay: true };
        self.write(request.request_id, change, began).await
    }
}

/// Returns the warnings about a service that was stored by itself, not with its stack.
fn warnings(before: &State, after: &State, id: &str) -> Vec<String> {
    let mut warnings = second_writers::warnings_alone(before, after, id);
    if let Some(service) = after.service(&id.into()) {
        warnings.extend(unreachable_target(after, service));
        warnings.extend(bypassed_guards(after, service));
    }
    warnings
}

/// Names the public ports that lead to where an ingress admits only some clients.
fn bypassed_guards(state: &State, service: &Service) -> Vec<String> {
    let name = &service.spec.name;
    let mut warnings = Vec::new();
    for ingress in state.ingresses() {
        if ingress.stack != service.stack || !ingress.spec.has_guard() {
            continue;
        }
        let backends = ingress.spec.all_backends().filter(|backend| backend.service_name == *name);
        let guarded = BTreeSet::from_iter(backends.map(|backend| backend.port));
        for port in &service.spec.ports {
            if port.is_public() && port.protocol() != v1::Protocol::Udp && guarded.contains(&port.container_port) {
                let (number, guard) = (port.host_port, &ingress.spec.name);
                warnings.push(format!(
                    "port {number} bypasses the guard of ingress {guard}: everybody reaches {name} there"
                ));
            }
        }
    }
    warnings
}

/// Warns a client that has changed the replicas of a service, if the autoscaler keeps another number.
fn unheeded_replicas(known: &Service, after: &State) -> Option<String> {
    let service = after.service(&known.id).filter(|service| service.spec.mode != known.spec.mode)?;
    let (name, mode) = (&service.spec.name, after.mode_of(service));
    (mode != service.spec.mode).then(|| format!("{name} is autoscaled, and has {mode} replicas"))
}

#[warren_handlers::handlers]
impl services_server::Services for Services {
    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> Result<Response<v1::CreateServiceResponse>, Status> {
        Ok(Response::new(self.create(request.into_inner()).await?))
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> Result<Response<v1::UpdateServiceResponse>, Status> {
        Ok(Response::new(self.update(request.into_inner()).await?))
    }

    async fn rebalance_service(
        &self,
        request: Request<v1::RebalanceServiceRequest>,
    ) -> Result<Response<v1::RebalanceServiceResponse>, Status> {
        Ok(Response::new(rebalance::run(&self.0, request.into_inner()).await?))
    }

    async fn delete_service(
        &self,
        request: Request<v1::DeleteServiceRequest>,
    ) -> Result<Response<v1::DeleteServiceResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteServiceResponse {}))
    }

    async fn get_service(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> Result<Response<v1::GetServiceResponse>, Status> {
        let v1::GetServiceRequest { service, applied } = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        if applied {
            self.0.confirmations.applied(&self.0.store, state.revision(), CONFIRMATION_TIMEOUT).await;
        }
        let service = self.shown(&service)?;
        Ok(Response::new(v1::GetServiceResponse { service: Some(service) }))
    }

    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> Result<Response<v1::ListServicesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut services: Vec<_> =
            state.services_without_jobs().filter(|it| scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<Service>| pages::key(&it.stack, &it.spec.name);
        services.sort_by_cached_key(key);
        let shown = |service: Arc<Service>| Ok(self.0.show(&service, &state));
        let (services, next_page_token) = page(services, key, (request.page_size, &request.page_token), shown)?;
        Ok(Response::new(v1::ListServicesResponse { services, next_page_token }))
    }
}
