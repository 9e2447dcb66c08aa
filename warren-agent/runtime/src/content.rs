//! The content store: blobs by digest.
//!
//! A blob is written through an *ingest*, which containerd keeps when its writer disconnects: the next writer of the
//! same reference resumes where the last one stopped. An ingest has one writer at a time among all processes of the
//! node.

use std::{
    collections::HashMap,
    io::Read,
    time::{Duration, Instant},
};

use containerd_client::{
    services::v1 as api,
    tonic::{Code, Status, Streaming},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Containerd, Error, manifest::MAX_DOCUMENT};

/// Bytes sent in one message.
pub(super) const CHUNK: usize = 1 << 20;
/// Chunks that are read before containerd needs them.
const CHUNKS_AHEAD: usize = 4;
/// Delay between attempts to open an ingest that another writer holds.
const LOCK_POLL: Duration = Duration::from_millis(200);
/// If the writer of another process adds less than [`LEAST`] bytes in this time, the blob is written through a separate
/// ingest instead.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LEAST: u64 = 256 << 10;

impl Containerd {
    /// Reads a whole blob, which must be a manifest or configuration. Returns `None` if it does not exist. A blob
    /// larger than [`MAX_DOCUMENT`] is an error, whatever its declared size.
    pub(super) async fn read_blob(&self, digest: &str) -> Result<Option<Vec<u8>>, Error> {
        let read = async {
            let request = self.request(api::ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 0 });
            let mut stream = self.client().content().read(request).await?.into_inner();
            let mut blob = Vec::new();
            while let Some(part) = stream.message().await? {
                if (blob.len() + part.data.len()) as u64 > MAX_DOCUMENT {
                    return Err(Status::invalid_argument(format!("{digest} is larger than {MAX_DOCUMENT} bytes")));
                }
                blob.extend(part.data);
            }
            Ok::<_, Status>(blob)
        };
        match read.await {
            Ok(blob) => Ok(Some(blob)),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(Error::call("reading content")(status)),
        }
    }

    /// Whether a blob's content exists in full size: a power failure can leave containerd's record of a blob without
    /// its content.
    pub(super) async fn is_whole(&self, digest: &str, size: u64) -> Result<bool, Error> {
        let Some(last) = size.checked_sub(1) else { return Ok(true) };
        let offset = i64::try_from(last).unwrap_or(i64::MAX);
        let request = self.request(api::ReadContentRequest { digest: digest.to_owned(), offset, size: 1 });
        let read = async {
            let mut stream = self.client().content().read(request).await?.into_inner();
            Ok::<_, Status>(stream.message().await?.is_some_and(|part| part.data.len() == 1))
        };
        match read.await {
            Ok(whole) => Ok(whole),
            Err(status) if matches!(status.code(), Code::NotFound | Code::OutOfRange | Code::Unknown) => Ok(false),
            Err(status) => Err(Error::call("reading content")(status)),
        }
    }

    /// Deletes a blob. Succeeds if it does not exist.
    pub(super) async fn delete_blob(&self, digest: &str) -> Result<(), Error> {
        let request = self.request(api::DeleteContentRequest { digest: digest.to_owned() });
        match self.client().content().delete(request).await {
            Err(status) if status.code() != Code::NotFound => Err(Error::call("removing content")(status)),
            _ => Ok(()),
        }
    }

    /// Writes a blob with labels. containerd checks its digest. If the blob exists already, only its labels are added.
    pub(super) async fn write_blob(
        &self,
        digest: &str,
        size: u64,
        labels: HashMap<String, String>,
        body: impl Read + Send + 'static,
    ) -> Result<(), Error> {
        let Some(mut ingest) = self.open_ingest(digest, size, |_| {}).await? else {
            return self.label_blob(digest, labels).await;
        };
        if ingest.offset() == size && size > 0 {
            // The content is complete: another namespace has it, or an earlier writer stopped just before its commit.
            self.commit_ingest(ingest, labels.clone()).await?;
            return self.label_blob(digest, labels).await;
        }
        ingest.restart();
        let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let pump = tokio::task::spawn_blocking(move || send_chunks(body, &sender));
        let written = async {
            while let Some(chunk) = chunks.recv().await {
                ingest.write(chunk).await?;
            }
            Ok::<_, Error>(())
        };
        let written = written.await;
        drop(chunks);
        match pump.await {
            Ok(Err(source)) => {
                self.abort_ingest(ingest).await;
                return Err(Error::bad_image(digest, format!("its bytes cannot be read: {source}")));
            }
            Ok(Ok(())) => {}
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
        written?;
        self.commit_ingest(ingest, labels.clone()).await?;
        // If another writer committed the blob first, it has only that writer's labels.
        self.label_blob(digest, labels).await
    }

    /// Opens the ingest of a blob, once no other process of this node is writing it. Returns `None` if the blob exists.
    /// While waiting, calls `watch` with the number of bytes that the other process has written.
    pub(super) async fn open_ingest(
        &self,
        digest: &str,
        size: u64,
        mut watch: impl FnMut(u64),
    ) -> Result<Option<Ingest>, Error> {
        let mut reference = format!("warren-{digest}");
        let mut seen = (0, Instant::now());
        loop {
            match self.try_open_ingest(&reference, digest, size).await {
                Ok(ingest) => return Ok(Some(ingest)),
                Err(status) if status.code() == Code::AlreadyExists => return Ok(None),
                Err(status) if is_locked(&status) => {
                    let written = self.ingested(&reference).await;
                    watch(written);
                    if written >= seen.0 + LEAST {
                        seen = (written, Instant::now());
                    } else if seen.1.elapsed() >= LOCK_TIMEOUT {
                        reference = format!("warren-{digest}-{:016x}", rand::random::<u64>());
                        continue;
                    }
                    tokio::time::sleep(LOCK_POLL).await;
                }
                Err(status) => return Err(Error::call("writing content")(status)),
            }
        }
    }

    async fn try_open_ingest(&self, reference: &str, digest: &str, size: u64) -> Result<Ingest, Status> {
        let template = api::WriteContentRequest {
            r#ref: reference.to_owned(),
            total: i64::try_from(size).unwrap_or(i64::MAX),
            expected: digest.to_owned(),
            ..Default::default()
        };
        let (sender, requests) = mpsc::channel(1);
        let stat = api::WriteContentRequest { action: api::WriteAction::Stat.into(), ..template.clone() };
        // Cannot fail: the receiver still exists.
        let _ = sender.send(stat).await;
        let request = self.unlimited_request(ReceiverStream::new(requests));
        let mut answers = self.client().content().write(request).await?.into_inner();
        let Some(answer) = answers.message().await? else {
            return Err(Status::unavailable("containerd ended the transfer"));
        };
        let offset = u64::try_from(answer.offset).unwrap_or_default();
        Ok(Ingest { template, sender, answers, offset })
    }

    /// Returns how many bytes an ingest has.
    async fn ingested(&self, reference: &str) -> u64 {
        let request = self.request(api::StatusRequest { r#ref: reference.to_owned() });
        let status = self.client().content().status(request).await.ok();
        let status = status.and_then(|answer| answer.into_inner().status);
        status.and_then(|status| u64::try_from(status.offset).ok()).unwrap_or_default()
    }

    /// Commits an ingest as a blob. If the content does not match the digest, it is discarded.
    pub(super) async fn commit_ingest(&self, ingest: Ingest, labels: HashMap<String, String>) -> Result<(), Error> {
        let (digest, reference) = (ingest.template.expected.clone(), ingest.template.r#ref.clone());
        match ingest.commit(labels).await {
            Err(status) if status.code() == Code::AlreadyExists => Ok(()),
            Err(status) if status.code() == Code::FailedPrecondition => {
                self.abort(reference).await;
                Err(Error::bad_image(digest, status.message()))
            }
            other => other.map_err(Error::call("writing content")),
        }
    }

    /// Aborts an ingest and discards its content.
    pub(super) async fn abort_ingest(&self, ingest: Ingest) {
        let reference = ingest.template.r#ref.clone();
        drop(ingest);
        self.abort(reference).await;
    }

    async fn abort(&self, reference: String) {
        let request = self.request(api::AbortRequest { r#ref: reference });
        if let Err(status) = self.client().content().abort(request).await {
            // containerd removes it after a day.
            tracing::debug!(message = status.message(), "could not abort an ingest");
        }
    }

    /// Adds labels to a blob. They protect the blobs and snapshots that they refer to from garbage collection.
    pub(super) async fn label_blob(&self, digest: &str, labels: HashMap<String, String>) -> Result<(), Error> {
        if labels.is_empty() {
            return Ok(());
        }
        let paths = labels.keys().map(|label| format!("labels.{label}")).collect();
        let request = self.request(api::UpdateRequest {
            info: Some(api::Info { digest: digest.to_owned(), labels, ..Default::default() }),
            update_mask: Some(prost_types::FieldMask { paths }),
        });
        self.client().content().update(request).await.map_err(Error::call("labelling content"))?;
        Ok(())
    }
}

/// Whether another writer has locked the ingest. containerd returns `UNAVAILABLE` both for this and when it is down, so
/// the message is checked too.
fn is_locked(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message().contains("locked")
}

/// The writer of an ingest. If it is dropped, the next writer continues after the bytes that were written.
#[derive(Debug)]
pub(super) struct Ingest {
    template: api::WriteContentRequest,
    sender: mpsc::Sender<api::WriteContentRequest>,
    answers: Streaming<api::WriteContentResponse>,
    offset: u64,
}

impl Ingest {
    /// Returns how many bytes the ingest has.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Starts again at the first byte.
    pub(super) fn restart(&mut self) {
        // containerd truncates an ingest that is written to at offset 0.
        self.offset = 0;
    }

    /// Appends data of at most [`CHUNK`] bytes.
    pub(super) async fn write(&mut self, data: Vec<u8>) -> Result<(), Error> {
        let size = data.len() as u64;
        self.send(api::WriteAction::Write, data, HashMap::new()).await.map_err(Error::call("writing content"))?;
        self.offset += size;
        Ok(())
    }

    async fn commit(mut self, labels: HashMap<String, String>) -> Result<(), Status> {
        self.send(api::WriteAction::Commit, Vec::new(), labels).await
    }

    async fn send(
        &mut self,
        action: api::WriteAction,
        data: Vec<u8>,
        labels: HashMap<String, String>,
    ) -> Result<(), Status> {
        let offset = i64::try_from(self.offset).unwrap_or(i64::MAX);
        let request = api::WriteContentRequest { action: action.into(), data, labels, offset, ..self.template.clone() };
        // If this fails, containerd has closed the stream, and the response contains the reason.
        let _ = self.sender.send(request).await;
        match self.answers.message().await? {
            Some(_) => Ok(()),
            None => Err(Status::unavailable("containerd ended the transfer")),
        }
    }
}

fn send_chunks(mut body: impl Read, to: &mpsc::Sender<Vec<u8>>) -> std::io::Result<()> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK);
        let read = body.by_ref().take(CHUNK as u64).read_to_end(&mut chunk)?;
        if read == 0 || to.blocking_send(chunk).is_err() {
            // End of the data, or the receiver was dropped after an error that it reports itself.
            return Ok(());
        }
    }
}
