//! Reads pushed blobs from the managers. Each read has a connection of its own, so that it does not delay the session,
//! and continues at another manager when one fails.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};
use warren_backoff::{Backoff, with_jitter};
use warren_pki::Dialer;
use warren_proto::v1::{self, blobs_client::BlobsClient};

pub use crate::runtime::blobs::{BlobError, Blobs};
use crate::{
    membership::Managers,
    runtime::blobs::{BlobSource, MAX_OUTAGE},
};

/// Timeout of each message. A manager may first have to get the blob from the others.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));

/// Cheap to clone.
#[derive(Clone, Debug)]
struct ManagerBlobs {
    managers: Managers,
    /// When each manager has last failed, by address.
    failures: Arc<Mutex<HashMap<String, Instant>>>,
}

/// A read in progress.
struct BlobRead {
    blobs: ManagerBlobs,
    /// Asks for what is still missing.
    request: v1::ReadBlobRequest,
    /// Hash of what was received; `None` if the read did not begin at the first byte.
    hash: Option<Sha256>,
    call: Option<(Dialer, Streaming<v1::ReadBlobResponse>)>,
}

pub(crate) fn from_managers(managers: Managers) -> Blobs {
    Arc::new(ManagerBlobs { managers, failures: Arc::default() })
}

impl BlobSource for ManagerBlobs {
    fn read(&self, digest: &str, offset: u64) -> BoxStream<'static, Result<Bytes, BlobError>> {
        let request = v1::ReadBlobRequest { digest: digest.to_owned(), offset };
        let read = BlobRead { blobs: self.clone(), request, hash: (offset == 0).then(Sha256::new), call: None };
        stream::try_unfold(read, |mut read| async move { Ok(read.next().await?.map(|data| (data, read))) }).boxed()
    }
}

impl ManagerBlobs {
    /// Returns the managers in the order in which to try them: the most recent failure comes last.
    fn candidates(&self) -> Result<Vec<Dialer>, String> {
        let mut managers = self.managers.all().map_err(|error| error.to_string())?;
        let failures = self.failures();
        managers.sort_by_cached_key(|manager| failures.get(&manager.to_string()).copied());
        Ok(managers)
    }

    fn note_failure(&self, manager: &Dialer, why: &str) {
        tracing::debug!(%manager, why, "reading a blob failed");
        let mut failures = self.failures();
        failures.retain(|_, at| at.elapsed() < MAX_OUTAGE);
        failures.insert(manager.to_string(), Instant::now());
    }

    fn failures(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.failures.lock()
    }
}

impl BlobRead {
    async fn next(&mut self) -> Result<Option<Bytes>, BlobError> {
        let Some(v1::ReadBlobResponse { data }) = self.receive().await? else { return self.verify().map(|()| None) };
        self.request.offset += data.len() as u64;
        if let Some(hash) = &mut self.hash {
            hash.update(&data);
        }
        Ok(Some(data.into()))
    }

    fn verify(&mut self) -> Result<(), BlobError> {
        if self.hash.take().is_none_or(|hash| format!("sha256:{:x}", hash.finalize()) == self.request.digest) {
            return Ok(());
        }
        if let Some((manager, _)) = &self.call {
            self.blobs.note_failure(manager, "digest mismatch");
        }
        Err(BlobError::Damaged(self.request.digest.clone()))
    }

    /// Returns the next message of the current call or, if that fails, of a new one.
    async fn receive(&mut self) -> Result<Option<v1::ReadBlobResponse>, BlobError> {
        if let Some((manager, messages)) = &mut self.call {
            match in_time(messages.message()).await {
                Ok(message) => return Ok(message),
                Err(status) => self.blobs.note_failure(manager, status.message()),
            }
        }
        self.call = None;
        let (began, mut backoff) = (Instant::now(), BACKOFF);
        loop {
            let digest = self.request.digest.clone();
            match self.ask_each().await {
                Ok(message) => return Ok(message),
                Err(status) if status.code() == Code::NotFound => return Err(BlobError::Missing(digest)),
                Err(status) if status.code() == Code::OutOfRange => return Err(BlobError::Damaged(digest)),
                Err(status) if began.elapsed() >= MAX_OUTAGE => {
                    return Err(BlobError::Unavailable { digest, why: status.message().to_owned() });
                }
                // That includes refusals: a follower may not know yet that the blob's container is on this node.
                Err(status) if backoff == BACKOFF => {
                    tracing::warn!(digest, why = status.message(), "no manager sends a blob; retrying");
                }
                Err(_) => {}
            }
            sleep(with_jitter(backoff.next_delay(), rand::random())).await;
        }
    }

    /// Tries each manager once, and returns the first message of the call that succeeds.
    async fn ask_each(&mut self) -> Result<Option<v1::ReadBlobResponse>, Status> {
        let mut failure = Status::unavailable("this node knows no manager");
        for manager in self.blobs.candidates().map_err(Status::unavailable)? {
            let status = match in_time(self.ask(&manager)).await {
                Ok(message) => return Ok(message),
                Err(status) => status,
            };
            self.blobs.note_failure(&manager, status.message());
            // A manager says NOT_FOUND for the whole cluster.
            if failure.code() != Code::NotFound {
                failure = Status::new(status.code(), format!("{manager}: {}", status.message()));
            }
        }
        Err(failure)
    }

    async fn ask(&mut self, manager: &Dialer) -> Result<Option<v1::ReadBlobResponse>, Status> {
        let channel = manager.connect().await.map_err(|error| Status::unavailable(warren_pki::reason(&error)))?;
        let mut messages = BlobsClient::new(channel).read_blob(self.request.clone()).await?.into_inner();
        let first = messages.message().await?;
        self.call = Some((manager.clone(), messages));
        Ok(first)
    }
}

async fn in_time<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(MESSAGE_TIMEOUT, answer).await.unwrap_or_else(|_| Err(Status::unavailable("it does not answer in time")))
}
