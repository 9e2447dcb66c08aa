//! gRPC service `Deployments`: follows, steers and undoes the changes of services.

mod edits;
mod history;
mod rollout;

use std::time::Duration;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, deployments_server};

use super::{Context, Error, services::Services};
use crate::{
    admission::images,
    lookup,
    messages::validate::{self, Invalid},
    state::{Record as _, Rejection, SCHEMA, Service, Transaction},
    store,
};

/// How long a call waits for the nodes to confirm new weights.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an action is tried on a deployment that the updater changes at the same time.
const ATTEMPTS: usize = 5;

#[derive(Clone, Debug)]
pub(super) struct Deployments(pub(super) Context, pub(super) Services);

impl Deployments {
    async fn steer(&self, request: v1::SteerDeploymentRequest) -> Result<v1::SteerDeploymentResponse, Error> {
        validate::request_id(&request.request_id)?;
        if request.action() == v1::DeploymentAction::Unspecified {
            return Err(Invalid::new("action", "is missing or not known").into());
        }
        // A second attempt to promote would end a step that the caller has not seen.
        let is_repeatable = request.action() != v1::DeploymentAction::Promote;
        for attempt in 1..=ATTEMPTS {
            match self.try_steer(&request, attempt).await {
                Err(Error::Store(store::Error::Rejected(Rejection::Conflict(_))))
                    if attempt < ATTEMPTS && is_repeatable => {}
                Err(error) => return Err(error),
                Ok(()) => break,
            }
        }
        let unconfirmed_nodes = self.unconfirmed_nodes().await;
        let state = self.0.store.view();
        let service = self.0.show(&*lookup::find::<Service>(&state, &request.service)?, &state);
        Ok(v1::SteerDeploymentResponse { service: Some(service), unconfirmed_nodes })
    }

    /// Waits for the nodes to confirm the current weights, and returns the hostnames of those that do not.
    async fn unconfirmed_nodes(&self) -> Vec<String> {
        let Context { store, confirmations, .. } = &self.0;
        confirmations.applied(store, store.view().revision(), CONFIRMATION_TIMEOUT).await
    }

    async fn try_steer(&self, request: &v1::SteerDeploymentRequest, attempt: usize) -> Result<(), Error> {
        // The state remembers rejections by id too, so each attempt needs its own.
        let id = |attempt| {
            if request.request_id.is_empty() { String::new() } else { format!("{}/{attempt}", request.request_id) }
        };
        let state = self.0.store.read().await?;
        if (1..=ATTEMPTS).any(|attempt| state.is_applied(&id(attempt))) {
            return Ok(());
        }
        let service = lookup::find::<Service>(&state, &request.service)?;
        let Some(deployment) = state.active_deployment(&service.id) else {
            return Err(Error::Precondition(format!("{} has no deployment in progress", service.label())));
        };
        let change = deployment.steer(request.action(), &service, self.0.store.now()).map_err(Error::Precondition)?;
        let changes = vec![change];
        images::require_blobs(&self.0.admission, &changes).await?;
        self.0.store.transact(&Transaction { request_id: id(attempt), changes, origin: None }).await?;
        Ok(())
    }

    async fn update_image(&self, request: v1::UpdateServiceImageRequest) -> Result<v1::UpdateServiceResponse, Error> {
        let v1::UpdateServiceImageRequest { service, image, request_id } = request;
        let known = lookup::find::<Service>(&self.0.store.read().await?, &service)?;
        let mut spec = known.spec.to_proto();
        let container = spec.container.get_or_insert_default();
        (container.image, container.image_digest) = (image, String::new());
        let (spec, version) = (Some(spec), known.version);
        self.1
            .update(v1::UpdateServiceRequest { service, spec, version, request_id, restart: true, schema: SCHEMA })
            .await
    }
}

#[warren_handlers::handlers]
impl deployments_server::Deployments for Deployments {
    async fn get_rollout(&self, request: Request<v1::GetRolloutRequest>) -> Result<Response<v1::Rollout>, Status> {
        Ok(Response::new(rollout::get(&self.0, request.into_inner()).await?))
    }

    async fn steer_deployment(
        &self,
        request: Request<v1::SteerDeploymentRequest>,
    ) -> Result<Response<v1::SteerDeploymentResponse>, Status> {
        Ok(Response::new(self.steer(request.into_inner()).await?))
    }

    async fn update_service_image(
        &self,
        request: Request<v1::UpdateServiceImageRequest>,
    ) -> Result<Response<v1::UpdateServiceResponse>, Status> {
        Ok(Response::new(self.update_image(request.into_inner()).await?))
    }

    async fn scale_service(
        &self,
        request: Request<v1::ScaleServiceRequest>,
    ) -> Result<Response<v1::UpdateServiceResponse>, Status> {
        Ok(Response::new(edits::scale(&self.1, request.into_inner()).await?))
    }

    async fn restart_service(
        &self,
        request: Request<v1::RestartServiceRequest>,
    ) -> Result<Response<v1::UpdateServiceResponse>, Status> {
        Ok(Response::new(edits::restart(&self.1, request.into_inner()).await?))
    }

    async fn restart_containers(
        &self,
        request: Request<v1::RestartContainersRequest>,
    ) -> Result<Response<v1::RestartContainersResponse>, Status> {
        edits::restart_containers(&self.1, request.into_inner()).await?;
        Ok(Response::new(v1::RestartContainersResponse {}))
    }

    async fn rollback_service(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> Result<Response<v1::RollbackServiceResponse>, Status> {
        let mut response = history::roll_back(&self.0, request).await?;
        let nodes = self.unconfirmed_nodes().await.into_iter();
        response.warnings.extend(nodes.map(|node| format!("node {node} may still divide the traffic as before")));
        Ok(Response::new(response))
    }

    async fn list_service_revisions(
        &self,
        request: Request<v1::ListServiceRevisionsRequest>,
    ) -> Result<Response<v1::ListServiceRevisionsResponse>, Status> {
        Ok(Response::new(history::list(&self.0, request.into_inner()).await?))
    }
}
