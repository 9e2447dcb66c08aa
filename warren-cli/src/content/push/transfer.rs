//! Sends the blobs that the managers lack. They keep what has arrived, so resuming needs no state here.

use std::{
    collections::HashMap,
    io::{self, IsTerminal as _},
    pin::pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures::{TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{codec::CompressionEncoding, transport::Channel};
use warren_proto::v1::{self, blobs_client::BlobsClient};

use super::{blob::Blob, retry};
use crate::{
    client::ClientArguments,
    error::Error,
    output::{
        printable,
        progress::{self, TransferMeter},
        size::bytes,
    },
};

/// Bytes in one message.
const CHUNK: u64 = 256 << 10;
/// Blobs that are sent at a time, so that the link is not idle while the managers store one.
const CONCURRENCY: usize = 4;
/// Managers remove an unused blob an hour after it was last pushed or checked, and a push can take longer.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
/// Time between lines of progress if stderr is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The transfer of the missing blobs over one connection.
struct PushAttempt<'a> {
    api: BlobsClient<Channel>,
    /// Each blob with the number of its bytes that the manager has.
    missing: Vec<(&'a Blob, u64)>,
    is_remote: bool,
    /// In bytes, before compression.
    sent: AtomicU64,
}

/// Sends what the managers lack of `blobs`, and returns when a majority has all. Progress goes to stderr, under the name
/// `what`. Interruptions are retried, with any manager.
pub(crate) async fn upload(client: &ClientArguments, what: &str, blobs: &[Blob]) -> Result<(), Error> {
    let (mut retries, mut reached, mut left) = (retry::RETRIES, false, u64::MAX);
    let mut concurrency = CONCURRENCY;
    loop {
        let outcome = async {
            let api = client.blobs().await?;
            reached = true;
            let attempt = PushAttempt::prepare(api, blobs, client.is_remote()).await?;
            if std::mem::replace(&mut left, attempt.left()) > attempt.left() {
                retries = retry::RETRIES;
            }
            tokio::select! {
                outcome = attempt.run(what, blobs.len(), concurrency) => outcome,
                error = renew(attempt.api.clone(), blobs) => Err(error),
            }
        };
        match outcome.await {
            Err(error) if reached => retry::wait(&mut retries, error).await?,
            outcome => return outcome,
        }
        // On a very slow link, blobs that share it might not complete one message before the next interruption.
        concurrency = 1;
    }
}

/// Returns the digests of the missing blobs, each with the offset from which it must be sent.
async fn check(api: &mut BlobsClient<Channel>, blobs: &[Blob]) -> Result<HashMap<String, u64>, Error> {
    let digests = blobs.iter().map(|blob| blob.digest.clone()).collect();
    let checked = api.check_blobs(v1::CheckBlobsRequest { digests }).await?.into_inner();
    Ok(checked.missing.into_iter().map(|blob| (blob.digest, blob.offset)).collect())
}

/// Keeps the blobs that have arrived from expiring, until that fails.
async fn renew(mut api: BlobsClient<Channel>, blobs: &[Blob]) -> Error {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        if let Err(error) = check(&mut api, blobs).await {
            return error;
        }
    }
}

impl<'a> PushAttempt<'a> {
    async fn prepare(mut api: BlobsClient<Channel>, blobs: &'a [Blob], is_remote: bool) -> Result<Self, Error> {
        let mut offsets = check(&mut api, blobs).await?;
        let missing = blobs.iter().filter_map(|blob| Some((blob, offsets.remove(&blob.digest)?))).collect();
        Ok(Self { api, missing, is_remote, sent: AtomicU64::new(0) })
    }

    /// Returns the number of bytes that it has to send.
    fn left(&self) -> u64 {
        self.missing.iter().fold(0, |sum, (blob, offset)| sum.saturating_add(blob.size.saturating_sub(*offset)))
    }

    async fn run(&self, what: &str, all: usize, concurrency: usize) -> Result<(), Error> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let what = printable(what);
        let resumed = match self.missing.iter().map(|(_, offset)| offset).sum::<u64>() {
            0 => String::new(),
            kept => format!(", resuming after {}", bytes(kept)),
        };
        eprintln!("pushing {what}: {} of {all} blobs, {}{resumed}", self.missing.len(), bytes(self.left()));
        let blobs = stream::iter(self.missing.iter().copied().map(Ok));
        let mut sending = pin!(blobs.try_for_each_concurrent(concurrency, |(blob, offset)| self.send(blob, offset)));
        let mut meter = TransferMeter::new(Some(self.left()));
        let is_terminal = io::stderr().is_terminal();
        let interval = if is_terminal { progress::INTERVAL } else { LOG_INTERVAL };
        loop {
            meter.show(self.sent.load(Relaxed));
            match tokio::time::timeout(interval, &mut sending).await {
                Ok(outcome) => return outcome,
                Err(_) if is_terminal => {}
                Err(_) => eprintln!("{what}: {}", meter.text(self.sent.load(Relaxed))),
            }
        }
    }

    async fn send(&self, blob: &Blob, offset: u64) -> Result<(), Error> {
        let mut api = self.api.clone();
        // Docker, Podman and Buildah export layers uncompressed. Compressing only messages leaves their digests alone.
        if self.is_remote && blob.is_tar().await? {
            api = api.send_compressed(CompressionEncoding::Gzip);
        }
        let (sender, messages) = mpsc::channel(1);
        let read = async move {
            let mut message =
                v1::PushBlobRequest { digest: blob.digest.clone(), size: blob.size, offset, data: vec![] };
            let mut position = offset;
            loop {
                message.data = blob.read(position, CHUNK).await?;
                self.sent.fetch_add(message.data.len() as u64, Relaxed);
                position += CHUNK;
                if sender.send(std::mem::take(&mut message)).await.is_err() || position >= blob.size {
                    return Ok::<_, Error>(());
                }
            }
        };
        tokio::select! {
            Err(error) = read => Err(error),
            response = api.push_blob(ReceiverStream::new(messages)) => Ok(response.map(drop)?),
        }
    }
}
