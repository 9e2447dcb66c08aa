//! gRPC service `Backups`.

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, backups_server};

use super::{Context, status};
use crate::{
    backups::{Backups, cancel, check, enable, listing, restore},
    lookup::{self, Scope},
    state::{BackupChange, Change},
};

#[derive(Clone, Debug)]
pub(super) struct BackupsApi(pub(super) Context, pub(super) Backups);

#[warren_handlers::handlers]
impl backups_server::Backups for BackupsApi {
    async fn enable_backups(
        &self,
        request: Request<v1::EnableBackupsRequest>,
    ) -> Result<Response<v1::EnableBackupsResponse>, Status> {
        Ok(Response::new(v1::EnableBackupsResponse { warnings: enable::run(&self.1, request.into_inner()).await? }))
    }

    async fn disable_backups(
        &self,
        _request: Request<v1::DisableBackupsRequest>,
    ) -> Result<Response<v1::DisableBackupsResponse>, Status> {
        if self.0.store.read().await.map_err(status)?.catalogue().setup.is_some() {
            self.0.commit_once(String::new(), vec![Change::Backup(BackupChange::Disable)]).await?;
        }
        Ok(Response::new(v1::DisableBackupsResponse {}))
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let stack = &request.get_ref().stack;
        let scope = Scope::new(stack, stack.is_empty())?;
        let state = self.0.store.read().await.map_err(status)?;
        Ok(Response::new(listing::list(&state, &scope)))
    }

    async fn start_backup(
        &self,
        request: Request<v1::StartBackupRequest>,
    ) -> Result<Response<v1::StartBackupResponse>, Status> {
        let stack = match request.get_ref().stack.as_str() {
            "" if Scope::visible().is_everything() => None,
            name => Some(lookup::stack(name)?),
        };
        let id = self.1.start(stack, request.get_ref().keep_all).await?;
        Ok(Response::new(v1::StartBackupResponse { id }))
    }

    async fn restore_backup(
        &self,
        request: Request<v1::RestoreBackupRequest>,
    ) -> Result<Response<v1::RestoreBackupResponse>, Status> {
        Ok(Response::new(restore::start(&self.1, request.get_ref()).await?))
    }

    async fn cancel_backup(
        &self,
        request: Request<v1::CancelBackupRequest>,
    ) -> Result<Response<v1::CancelBackupResponse>, Status> {
        Ok(Response::new(cancel::run(&self.1, request.get_ref()).await?))
    }

    async fn check_backups(
        &self,
        request: Request<v1::CheckBackupsRequest>,
    ) -> Result<Response<v1::CheckBackupsResponse>, Status> {
        let check = check::run(&self.1, request.get_ref().percent).await?;
        Ok(Response::new(v1::CheckBackupsResponse { check: Some(check) }))
    }
}
