//! Sends the response to a scrape while it is encoded: the metrics of a large cluster have hundreds of megabytes as
//! text.
//!
//! Encoding never waits for the client. The encoded bytes that a slow client has not read stay in memory, but the
//! thread and the collected series are released, so the client does not delay other scrapes.

use std::{
    io::{self, BufWriter, Write},
    sync::Arc,
};

use axum::body::{Body, Bytes};
use futures::{StreamExt as _, stream};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Maximum number of scrapes that are encoded concurrently. Others wait.
const ENCODING: usize = 2;
/// Maximum size of a chunk of a response, in bytes.
const CHUNK: usize = 96 << 10;

/// Limits concurrent scrapes. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Scrapes(Arc<Semaphore>);

/// Writes the body of a response. Fails once the client has disconnected.
pub(super) struct Chunks(mpsc::UnboundedSender<Bytes>);

impl Default for Scrapes {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ENCODING)))
    }
}

impl Scrapes {
    /// Returns the body that `encode` writes. It runs in another thread, because collecting metrics takes locks and
    /// reads BPF maps. If it fails or panics, the body ends with an error: the client must not take it for complete.
    pub(super) async fn start<F>(&self, encode: F) -> Body
    where
        F: FnOnce(&mut BufWriter<Chunks>) -> io::Result<()> + Send + 'static,
    {
        // Cannot fail: the semaphore is never closed.
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let (sender, receiver) = mpsc::unbounded_channel();
        let encoded = tokio::task::spawn_blocking(move || {
            let (_permit, mut out) = (permit, BufWriter::with_capacity(CHUNK, Chunks(sender)));
            encode(&mut out)?;
            out.flush()
        });
        let end = stream::once(async { encoded.await?.map(|()| Bytes::new()) });
        Body::from_stream(UnboundedReceiverStream::new(receiver).map(Ok).chain(end))
    }
}

impl Write for Chunks {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let length = data.len().min(CHUNK);
        self.0.send(Bytes::copy_from_slice(&data[..length])).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::to_bytes;
    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    const MAX_WAIT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn clients_that_do_not_read_do_not_block_others() {
        let (scrapes, mut unread) = (Scrapes::default(), Vec::new());
        let large: Vec<u8> = (0..CHUNK * 50).map(|i| (i % 251) as u8).collect();
        for _ in 0..=ENCODING {
            let large = large.clone();
            unread.push(timeout(MAX_WAIT, scrapes.start(move |out| out.write_all(&large))).await.expect("started"));
        }
        for body in unread {
            assert!(to_bytes(body, usize::MAX).await.expect("complete") == large);
        }
    }

    #[tokio::test]
    async fn encoding_ends_when_the_client_disconnects() {
        let ((sender, ended), (disconnect, disconnected)) = (oneshot::channel(), oneshot::channel::<()>());
        let encode = |out: &mut BufWriter<Chunks>| {
            let _ = disconnected.blocking_recv();
            let _ = sender.send(out.write_all(&[0; CHUNK]).map_err(|error| error.kind()));
            Ok(())
        };
        drop((Scrapes::default().start(encode).await, disconnect));
        assert_eq!(ended.await, Ok(Err(io::ErrorKind::BrokenPipe)));
    }

    #[tokio::test]
    async fn a_body_is_incomplete_after_a_panic() {
        let panics = |out: &mut BufWriter<Chunks>| {
            out.write_all(b"first_total 1\n")?;
            panic!("a source of metrics has a bug")
        };
        assert!(to_bytes(Scrapes::default().start(panics).await, usize::MAX).await.is_err());
    }
}
