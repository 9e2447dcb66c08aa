//! Calls to the gRPC service `BlobCopies` of another manager.

use std::{collections::BTreeSet, time::Duration};

use tonic::{Code, Status, transport::Channel};
use warren_proto::v1::{self, blob_copies_client::BlobCopiesClient};

use super::{MAX_DIGESTS, STALL_TIMEOUT, Sizes, error::BlobError, local::LocalBlobs};
use crate::{peers::Peers, state::Digest};

/// Timeout of calls that transfer no blob.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Another manager.
#[derive(Clone, Debug)]
pub(super) struct BlobPeer {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) connections: Peers,
}

impl BlobPeer {
    /// Returns those of the blobs that it has.
    pub(super) async fn find(&self, digests: &BTreeSet<Digest>) -> Result<Sizes, BlobError> {
        let (mut client, mut sizes) = (self.client(Peers::channel)?, Sizes::new());
        for digests in batches(digests) {
            let request = v1::FindCopiesRequest { recipient: self.id, digests };
            let found = self.within(ANSWER_TIMEOUT, client.find_copies(request)).await?.into_inner().sizes;
            sizes.extend(found.into_iter().filter_map(|(digest, size)| Some((digest.parse::<Digest>().ok()?, size))));
        }
        Ok(sizes)
    }

    /// Returns when it has the blobs, and has renewed their leases.
    pub(super) async fn make_copies(&self, digests: &BTreeSet<Digest>) -> Result<(), BlobError> {
        let mut client = self.client(Peers::channel)?;
        for digests in batches(digests) {
            let request = v1::MakeCopiesRequest { recipient: self.id, digests };
            client.make_copies(request).await.map_err(|status| self.failed(status))?;
        }
        Ok(())
    }

    /// Returns the revision of the state with all acknowledged writes.
    pub(super) async fn latest_revision(&self) -> Result<u64, BlobError> {
        let mut client = self.client(Peers::channel)?;
        let answer = self.within(ANSWER_TIMEOUT, client.get_latest_revision(v1::GetLatestRevisionRequest {})).await?;
        Ok(answer.into_inner().revision)
    }

    /// Copies a blob of `size` bytes to this manager. Returns false if the peer no longer has it.
    pub(super) async fn download(&self, digest: &Digest, size: u64, to: &LocalBlobs) -> Result<bool, BlobError> {
        let _turn = to.fetch_turn(digest).await;
        if to.open(digest).await?.is_some() {
            return Ok(true);
        }
        match self.resume(digest, size, to).await {
            // What an earlier transfer had left was damaged, and is gone now.
            Err(BlobError::Mismatch(_) | BlobError::Gap(_)) => self.resume(digest, size, to).await,
            outcome => outcome,
        }
    }

    async fn resume(&self, digest: &Digest, size: u64, to: &LocalBlobs) -> Result<bool, BlobError> {
        let mut offset = to.received(digest).await?.min(size);
        let request = v1::ReadBlobRequest { digest: digest.to_string(), offset };
        // On a connection of its own, whose flow control delays no other call.
        let mut client = self.client(Peers::unshared_channel)?;
        // Without a timeout: the peer first verifies its copy, which takes as long as the blob is large.
        let mut chunks = match client.read_copy(request).await {
            Ok(response) => response.into_inner(),
            Err(status) if status.code() == Code::NotFound => return Ok(false),
            Err(status) => return Err(self.failed(status)),
        };
        while let Some(chunk) = self.within(STALL_TIMEOUT, chunks.message()).await? {
            let length = chunk.data.len() as u64;
            to.append(digest, size, offset, chunk.data).await?;
            offset += length;
        }
        // Completes a blob of which no byte was missing.
        to.append(digest, size, offset, Vec::new()).await
    }

    fn client(
        &self,
        connect: fn(&Peers, &str) -> Result<Channel, warren_pki::Error>,
    ) -> Result<BlobCopiesClient<Channel>, BlobError> {
        let channel = connect(&self.connections, &self.address);
        channel.map(BlobCopiesClient::new).map_err(|error| self.failed(Status::internal(error.to_string())))
    }

    async fn within<T>(&self, limit: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, BlobError> {
        let silent = |_| Err(Status::unavailable(format!("no answer within {} s", limit.as_secs())));
        tokio::time::timeout(limit, call).await.unwrap_or_else(silent).map_err(|status| self.failed(status))
    }

    fn failed(&self, status: Status) -> BlobError {
        BlobError::Peer { manager: self.id, status }
    }
}

fn batches(digests: &BTreeSet<Digest>) -> Vec<Vec<String>> {
    let all: Vec<_> = digests.iter().map(Digest::to_string).collect();
    all.chunks(MAX_DIGESTS).map(<[_]>::to_vec).collect()
}
