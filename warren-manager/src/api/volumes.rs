//! gRPC service `Volumes`: creates, lists and deletes volumes.

mod adoption;

use std::sync::Arc;

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, volumes_server};

use super::{
    Context, Error,
    pages::{self, page},
};
use crate::{
    admission::volumes::new_volume,
    lookup,
    messages::{convert, validate},
    state::{Change, State, Transaction, Volume, needed_volumes},
    transfers::Transfers,
};

#[derive(Clone, Debug)]
pub(super) struct Volumes(pub(super) Context, pub(super) Transfers);

fn shown(volume: &Volume, state: &State) -> v1::Volume {
    let uses = |service: &&Arc<crate::state::Service>| {
        service.stack == volume.stack && needed_volumes(&service.spec.container).any(|name| name == volume.name)
    };
    let mut users: Vec<_> = state.services().filter(uses).map(|service| service.spec.name.clone()).collect();
    users.sort();
    convert::volume(volume, &users)
}

impl Volumes {
    async fn create(&self, mut request: v1::CreateVolumeRequest) -> Result<v1::Volume, Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        let request_id = std::mem::take(&mut request.request_id);
        let volume = new_volume(&self.0.policy.containers, &*self.0.environment, &state, request)?;
        let name = volume.qualified_name();
        let changes = vec![Change::CreateVolume(Box::new(volume))];
        self.0.store.transact(&Transaction { request_id, changes, ..Transaction::default() }).await?;
        let state = self.0.store.view();
        Ok(shown(&*lookup::find::<Volume>(&state, &name)?, &state))
    }

    async fn delete(&self, request: v1::DeleteVolumeRequest) -> Result<(), Error> {
        validate::request_id(&request.request_id)?;
        let state = self.0.store.read().await?;
        if state.is_applied(&request.request_id) {
            return Ok(());
        }
        let known = lookup::find::<Volume>(&state, &request.volume)?;
        let changes = vec![Change::DeleteVolume { id: known.id.clone(), force: request.force }];
        self.0
            .store
            .transact(&Transaction { request_id: request.request_id, changes, ..Transaction::default() })
            .await?;
        Ok(())
    }
}

#[warren_handlers::handlers]
impl volumes_server::Volumes for Volumes {
    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Result<Response<v1::CreateVolumeResponse>, Status> {
        let volume = self.create(request.into_inner()).await?;
        Ok(Response::new(v1::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn get_volume_by_name(
        &self,
        request: Request<v1::GetVolumeByNameRequest>,
    ) -> Result<Response<v1::GetVolumeByNameResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let volume = lookup::find::<Volume>(&state, &request.into_inner().volume)?;
        Ok(Response::new(v1::GetVolumeByNameResponse { volume: Some(shown(&volume, &state)) }))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::ListVolumesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let scope = lookup::Scope::new(&request.stack, request.all_stacks)?;
        let mut volumes: Vec<_> = state.volumes().filter(|it| scope.includes(&it.stack)).cloned().collect();
        let key = |it: &Arc<Volume>| pages::key(&it.stack, &it.name);
        volumes.sort_by_cached_key(key);
        let shown = |volume: Arc<Volume>| Ok(shown(&volume, &state));
        let (volumes, next_page_token) = page(volumes, key, (request.page_size, &request.page_token), shown)?;
        let unclaimed = if request.page_token.is_empty() { adoption::list(&state) } else { Vec::new() };
        Ok(Response::new(v1::ListVolumesResponse { volumes, next_page_token, unclaimed }))
    }

    async fn adopt_volume(
        &self,
        request: Request<v1::AdoptVolumeRequest>,
    ) -> Result<Response<v1::AdoptVolumeResponse>, Status> {
        let mut request = request.into_inner();
        self.detach_copy(&mut request).await?;
        Ok(Response::new(self.adopt(request).await?))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> Result<Response<v1::DeleteVolumeResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteVolumeResponse {}))
    }
}
