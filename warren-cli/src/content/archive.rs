//! Sends a tar archive that replaces the content of a volume.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_proto::v1::{self, restore_volume_request as restore};

use crate::{client::ClientArguments, error::Error, output::progress::TransferMeter};

/// Most bytes of an archive in one message.
const CHUNK: usize = 256 << 10;

/// Restores a volume from a file, which errors call `path`. The volume changes only if `is_complete` succeeds after
/// the end of the file: the program that writes to a pipe may have failed.
pub(crate) async fn restore(
    client: &ClientArguments,
    start: v1::RestoreVolumeStart,
    file: File,
    path: &Path,
    is_complete: impl Future<Output = io::Result<()>>,
) -> Result<v1::TransferSummary, Error> {
    let start = v1::RestoreVolumeStart { volume: client.qualify(&start.volume), ..start };
    let mut api = client.transfers().await?;
    let (to, requests) = mpsc::channel(1);
    let response = tokio::select! {
        response = api.restore_volume(ReceiverStream::new(requests)) => response?,
        Err(source) = upload(start, file, is_complete, to) => return Err(Error::File { path: path.to_owned(), source }),
    };
    Ok(response.into_inner().summary.unwrap_or_default())
}

/// Sends the requests of a restore. Stops early if the call has ended; its status then says why.
async fn upload(
    start: v1::RestoreVolumeStart,
    file: File,
    is_complete: impl Future<Output = io::Result<()>>,
    to: mpsc::Sender<v1::RestoreVolumeRequest>,
) -> io::Result<()> {
    let found = file.metadata()?;
    let mut meter = TransferMeter::new(found.is_file().then_some(found.len()));
    let (mut chunks, mut sent) = (read_chunks(file), 0);
    let send = |message| to.send(v1::RestoreVolumeRequest { message: Some(message) });
    let _ = send(restore::Message::Start(start)).await;
    while let Some(data) = chunks.recv().await.transpose()? {
        sent += data.len() as u64;
        if send(restore::Message::Data(data)).await.is_err() {
            return Ok(());
        }
        meter.show(sent);
    }
    is_complete.await?;
    let _ = send(restore::Message::End(sent)).await;
    Ok(())
}

/// Reads a file on a thread of its own, so that a silent pipe does not delay the program's exit.
fn read_chunks(mut file: File) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, chunks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK];
        loop {
            let chunk = file.read(&mut buffer).map(|length| buffer[..length].to_vec());
            if chunk.as_ref().is_ok_and(Vec::is_empty) || sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    chunks
}
