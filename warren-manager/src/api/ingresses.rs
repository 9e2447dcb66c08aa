//! gRPC service `Ingresses`: creates, updates, lists and deletes ingresses.

use std::{sync::Arc, time::Instant};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, ingresses_server};
use warren_spec::Stack;

use super::{
    Context, Error,
    pages::{self, page},
};
use crate::{
    admission::ingresses::IngressRules,
    clock::Timestamp,
    faults, lookup,
    messages::validate,
    state::{Change, Expected, Ingress, SCHEMA_21, State, Transaction},
};

#[derive(Clone, Debug)]
pub(super) struct Ingresses(pub(super) Context);

impl Ingresses {
    fn shown(&self, ingress: &Ingress, state: &State) -> v1::Ingress {
        let expiries = faults::certificate_expiries(ingress, state, &self.0.vault);
        let is_complete = expiries.len() == ingress.hosts().len();
        v1::Ingress {
            id: ingress.id.to_string(),
            stack: ingress.stack.to_proto(),
            version: ingress.version,
            created_at: Some(ingress.created_at.to_proto()),
            updated_at: Some(ingress.updated_at.to_proto()),
            spec: Some(ingress.spec.clone()),
            problems: faults::of(ingress, state, &self.0.liveness, &self.0.vault, self.0.environment.now()).messages,
            certificate_not_after: expiries.values().copied().min_by_key(|at| at.seconds).filter(|_| is_complete),
            host_certificates_not_after: expiries,
            certificate_retry_at: faults::certification(ingress, state).next_attempt().map(Timestamp::to_proto),
        }
    }

    fn shown_now(&self, name: &str) -> Result<v1::Ingress, Error> {
        let state = self.0.store.view();
        Ok(self.shown(&*lookup::find::<Ingress>(&state, name)?, &state))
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

    async fn create(&self, request: v1::CreateIngressRequest) -> Result<v1::Ingress, Error> {
        let began = Instant::now();
        let spec = validate::ingress_spec(request.spec)?;
        let state = self.0.store.read().await?;
        let ingress = IngressRules(&self.0.admission).first(lookup::stack(&request.stack)?, spec);
        if !state.is_applied(&request.request_id) {
            IngressRules(&self.0.admission).check(&state, &ingress, None)?;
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
        let mut ingress = Ingress { updated_at: self.0.environment.now(), spec, ..Ingress::clone(&known) };
        if ingress.spec.pause != known.spec.pause {
            ingress.is_paused_by_operator = ingress.spec.pause.is_some() && state.schema() >= SCHEMA_21;
        }
        IngressRules(&self.0.admission).check(&state, &ingress, Some(&known.spec))?;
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
