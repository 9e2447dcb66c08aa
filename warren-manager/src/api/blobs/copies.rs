//! gRPC service `BlobCopies`, with which managers replicate blobs.

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, blob_copies_server};

use super::{
    download::{self, BlobStream},
    parse_digest, parse_digests,
};
use crate::{
    api::{Context, Error},
    blobs::{BlobError, BlobStore},
};

#[derive(Debug)]
pub(in crate::api) struct BlobCopies(pub(in crate::api) Context, pub(in crate::api) BlobStore);

impl BlobCopies {
    /// Checks that the call is meant for this manager, which would otherwise count twice towards a majority.
    fn check_recipient(&self, recipient: u64) -> Result<(), Error> {
        match self.0.store.raft().status().id {
            own if own == recipient => Ok(()),
            own => Err(Error::Precondition(format!("manager {own} has the address of manager {recipient}"))),
        }
    }
}

#[warren_handlers::handlers]
impl blob_copies_server::BlobCopies for BlobCopies {
    type ReadCopyStream = BlobStream;

    async fn find_copies(
        &self,
        request: Request<v1::FindCopiesRequest>,
    ) -> Result<Response<v1::FindCopiesResponse>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.recipient)?;
        let found = self.1.local.find(&parse_digests(&request.digests)?).await.map_err(BlobError::from)?;
        let sizes = found.into_iter().map(|(digest, size)| (digest.to_string(), size)).collect();
        Ok(Response::new(v1::FindCopiesResponse { sizes }))
    }

    async fn read_copy(&self, request: Request<v1::ReadBlobRequest>) -> Result<Response<BlobStream>, Status> {
        let request = request.into_inner();
        let file = self.1.local.open(&parse_digest(&request.digest)?).await.map_err(BlobError::from)?;
        let file = file.ok_or(Error::NotFound { kind: "copy of blob", name: request.digest })?;
        download::respond(file, request.offset, None).await
    }

    async fn make_copies(
        &self,
        request: Request<v1::MakeCopiesRequest>,
    ) -> Result<Response<v1::MakeCopiesResponse>, Status> {
        let request = request.into_inner();
        self.check_recipient(request.recipient)?;
        self.1.hold(&parse_digests(&request.digests)?).await?;
        Ok(Response::new(v1::MakeCopiesResponse {}))
    }

    async fn get_latest_revision(
        &self,
        _request: Request<v1::GetLatestRevisionRequest>,
    ) -> Result<Response<v1::GetLatestRevisionResponse>, Status> {
        let revision = self.0.store.read().await.map_err(Error::from)?.revision();
        Ok(Response::new(v1::GetLatestRevisionResponse { revision }))
    }
}
