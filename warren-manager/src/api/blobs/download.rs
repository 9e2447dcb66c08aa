//! Sends the file of a blob as a stream of messages.

use std::io::SeekFrom;

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncSeekExt as _},
    sync::{OwnedSemaphorePermit, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};
use warren_proto::v1;

use super::{invalid, stalled};
use crate::blobs::{BlobError, STALL_TIMEOUT};

/// Bytes in a message.
const CHUNK: usize = 128 << 10;

pub(super) type BlobStream = BoxStream<'static, Result<v1::ReadBlobResponse, Status>>;

/// Responds with a file from `offset` on. The permit is released at its end, or when the client stops reading.
pub(super) async fn respond(
    mut file: File,
    offset: u64,
    permit: Option<OwnedSemaphorePermit>,
) -> Result<Response<BlobStream>, Status> {
    let size = file.metadata().await.map_err(BlobError::from)?.len();
    if offset > size {
        return Err(invalid("offset", format!("is beyond the size of {size} bytes")));
    }
    file.seek(SeekFrom::Start(offset)).await.map_err(BlobError::from)?;
    let (sender, chunks) = mpsc::channel(1);
    let sending = tokio::spawn(async move {
        let _permit = permit;
        send(file, sender).await
    });
    let failure = stream::once(sending).filter_map(|sent| async move {
        sent.unwrap_or_else(|_| Err(Status::unavailable("the manager is stopping"))).err()
    });
    Ok(Response::new(ReceiverStream::new(chunks).map(Ok).chain(failure.map(Err)).boxed()))
}

async fn send(mut file: File, to: mpsc::Sender<v1::ReadBlobResponse>) -> Result<(), Status> {
    loop {
        let mut data = Vec::with_capacity(CHUNK);
        if file.read_buf(&mut data).await.map_err(BlobError::from)? == 0 {
            return Ok(());
        }
        to.send_timeout(v1::ReadBlobResponse { data }, STALL_TIMEOUT).await.map_err(|_| stalled())?;
    }
}
