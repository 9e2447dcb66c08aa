//! gRPC service `Blobs`: receives blobs from operators, and sends them to nodes.

pub(super) mod copies;
mod download;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};
use warren_pki::Role;
use warren_proto::v1::{self, blobs_server};

use super::{Context, Error};
use crate::{
    blobs::{BlobError, BlobStore, MAX_DIGESTS, STALL_TIMEOUT},
    caller::Caller,
    ids::NodeId,
    messages::validate::Invalid,
    state::Digest,
    store::quorum_ok,
};
use download::BlobStream;

/// Maximum size of a blob, and of the data in one message, in bytes.
const MAX_BLOB: u64 = 64 << 30;
const MAX_CHUNK: usize = 1 << 20;
/// Maximum number of concurrent pushes, and of concurrent reads. It bounds the memory for their buffers.
const MAX_TRANSFERS: usize = 64;
/// How long a follower waits to learn of a container that the leader has just assigned.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Blobs {
    context: Context,
    store: BlobStore,
    pushes: Semaphore,
    reads: Arc<Semaphore>,
}

impl Blobs {
    pub(super) fn new(context: Context, store: BlobStore) -> Self {
        Self { context, store, pushes: Semaphore::new(MAX_TRANSFERS), reads: Arc::new(Semaphore::new(MAX_TRANSFERS)) }
    }

    /// Writes a push to this manager's disk.
    async fn receive(&self, mut messages: Streaming<v1::PushBlobRequest>) -> Result<Digest, Status> {
        // A push that waited would use up its connection's flow control window, and so stall those that it waits for.
        let _permit =
            self.pushes.try_acquire().map_err(|_| Status::unavailable("too many pushes at once: try again"))?;
        let first = next(&mut messages).await?.unwrap_or_default();
        let (digest, size, mut offset) = (parse_digest(&first.digest)?, first.size, first.offset);
        if size > MAX_BLOB {
            return Err(invalid("size", format!("must be at most {} GiB", MAX_BLOB >> 30)));
        }
        if offset > size {
            return Err(invalid("offset", format!("is beyond the size of {size} bytes")));
        }
        let (is_resumed, mut is_complete, mut message) = (offset > 0, false, Some(first));
        while let Some(v1::PushBlobRequest { data, .. }) = message {
            let end = offset + data.len() as u64;
            if data.len() > MAX_CHUNK {
                return Err(invalid("data", format!("must be at most {MAX_CHUNK} bytes in each message")));
            }
            if end > size {
                return Err(invalid("data", format!("exceeds the size of {size} bytes")));
            }
            is_complete = match self.store.local.append(&digest, size, offset, data).await {
                Err(BlobError::Mismatch(digest)) if is_resumed => Err(BlobError::Gap(digest)),
                appended => appended,
            }?;
            (offset, message) = (end, next(&mut messages).await?);
        }
        if is_complete { Ok(digest) } else { Err(invalid("data", format!("ends after {offset} of {size} bytes"))) }
    }

    /// Checks that a node has a container which needs a blob.
    async fn check_node(&self, node: &NodeId, digest: &Digest) -> Result<(), Error> {
        let mut states = self.context.store.watch();
        let assigned = states.wait_for(|state| state.node_needs_blob(node, digest));
        let is_needed = matches!(tokio::time::timeout(ASSIGNMENT_TIMEOUT, assigned).await, Ok(Ok(_)));
        if is_needed { Ok(()) } else { Err(Error::Refused(format!("no container of node {node} needs blob {digest}"))) }
    }
}

#[warren_handlers::handlers]
impl blobs_server::Blobs for Blobs {
    type ReadBlobStream = BlobStream;

    async fn check_blobs(
        &self,
        request: Request<v1::CheckBlobsRequest>,
    ) -> Result<Response<v1::CheckBlobsResponse>, Status> {
        let digests = parse_digests(&request.get_ref().digests)?;
        // Fails early without a quorum.
        self.context.store.read().await.map_err(Error::from)?;
        let mut missing = Vec::new();
        for digest in self.store.missing(&digests).await? {
            let offset = self.store.local.received(&digest).await.map_err(BlobError::from)?;
            missing.push(v1::MissingBlob { digest: digest.to_string(), offset });
        }
        Ok(Response::new(v1::CheckBlobsResponse { missing }))
    }

    async fn push_blob(
        &self,
        request: Request<Streaming<v1::PushBlobRequest>>,
    ) -> Result<Response<v1::PushBlobResponse>, Status> {
        // Fails early without a quorum.
        self.context.store.read().await.map_err(Error::from)?;
        let digest = self.receive(request.into_inner()).await?;
        self.store.replicate(&[digest].into()).await?;
        Ok(Response::new(v1::PushBlobResponse {}))
    }

    async fn read_blob(&self, request: Request<v1::ReadBlobRequest>) -> Result<Response<BlobStream>, Status> {
        let (caller, digest) = (Caller::of(&request)?, parse_digest(&request.get_ref().digest)?);
        if caller.role == Some(Role::Worker) {
            self.check_node(&NodeId::from(caller.id.as_str()), &digest).await?;
        }
        let file = self.store.open(&digest).await.map_err(|error| match error {
            // Without a leader, this manager may not know all the others.
            BlobError::Missing(_) if !quorum_ok(&self.context.store.raft().status()) => {
                Status::unavailable(format!("this manager lacks blob {digest}, and has no leader"))
            }
            // Another manager may serve it.
            BlobError::NoSpace { .. } | BlobError::Io(_) => Status::unavailable(error.to_string()),
            error => error.into(),
        })?;
        let permit = Arc::clone(&self.reads).acquire_owned().await.ok();
        download::respond(file, request.get_ref().offset, permit).await
    }
}

/// Parses the field `digest` of a request.
pub(super) fn parse_digest(text: &str) -> Result<Digest, Error> {
    text.parse::<Digest>().map_err(|error| Invalid::new("digest", error.to_string()).into())
}

fn parse_digests(texts: &[String]) -> Result<BTreeSet<Digest>, Status> {
    if texts.len() > MAX_DIGESTS {
        return Err(invalid("digests", format!("must be at most {MAX_DIGESTS}")));
    }
    let parsed = texts.iter().map(|text| text.parse::<Digest>()).enumerate();
    parsed.map(|(i, digest)| digest.map_err(|error| invalid(&format!("digests[{i}]"), error.to_string()))).collect()
}

async fn next(messages: &mut Streaming<v1::PushBlobRequest>) -> Result<Option<v1::PushBlobRequest>, Status> {
    tokio::time::timeout(STALL_TIMEOUT, messages.message()).await.map_err(|_| stalled())?
}

fn stalled() -> Status {
    Status::unavailable(format!("the transfer has stalled for {} s", STALL_TIMEOUT.as_secs()))
}

fn invalid(field: &str, why: String) -> Status {
    Error::from(Invalid::new(field.to_owned(), why)).into()
}
