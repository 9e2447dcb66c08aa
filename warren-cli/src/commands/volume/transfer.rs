//! `warren volume backup`, `restore` and `move`.

use std::{
    fs::File,
    io::{self, Read as _},
    os::fd::AsFd as _,
    path::Path,
};

use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use warren_proto::v1::{
    self, backup_volume_response as backup, move_volume_response as moving, restore_volume_request as restore,
};

use super::destination::BackupDestination;
use crate::{
    client::ClientArguments,
    error::Error,
    objects::{request_id, stack::refused},
    output::{self, progress::TransferMeter, say, size::bytes, terminal},
};

/// Most bytes of an archive in one message.
const CHUNK: usize = 256 << 10;

pub(super) async fn back_up(client: &ClientArguments, volume: &str, path: &Path) -> Result<(), Error> {
    if path == "-" && terminal::is_output() {
        return Err(Error::Usage("cannot write an archive to a terminal: name a file, or redirect the output".into()));
    }
    let mut destination = BackupDestination::open(path).map_err(about(path))?;
    let is_file = matches!(destination, BackupDestination::File { .. });
    let download = async {
        let request = v1::BackupVolumeRequest { volume: client.qualify(volume) };
        let mut responses = client.transfers().await?.backup_volume(request).await.map_err(refused)?.into_inner();
        let (mut meter, mut received) = (TransferMeter::new(None), 0);
        loop {
            match responses.message().await?.ok_or(Error::NoAnswer)?.message {
                Some(backup::Message::Warning(warning)) => output::warn(&warning),
                Some(backup::Message::Data(data)) => {
                    destination.write(&data).map_err(about(path))?;
                    received += data.len() as u64;
                    meter.show(received);
                }
                Some(backup::Message::End(summary)) if summary.bytes == received => return Ok(summary),
                Some(backup::Message::End(summary)) => {
                    return Err(Error::Copy(format!("received {received} of {} bytes", summary.bytes)));
                }
                None => {}
            }
        }
    };
    let summary = tokio::select! {
        summary = download => summary?,
        // Returning deletes the draft.
        Ok(code) = interruption(), if is_file => return Err(Error::Exited(code)),
    };
    destination.commit().map_err(about(path))?;
    warn(&summary);
    if is_file {
        say!("{volume} backed up to {} ({})", path.display(), bytes(summary.bytes));
    }
    Ok(())
}

pub(super) async fn restore(client: &ClientArguments, start: v1::RestoreVolumeStart, path: &Path) -> Result<(), Error> {
    if path == "-" && terminal::is_input() {
        return Err(Error::Usage("cannot read an archive from a terminal: name a file, or redirect the input".into()));
    }
    let file = if path == "-" { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(path) };
    let file = file.map_err(about(path))?;
    let volume = start.volume.clone();
    create_if_missing(client, &volume, &start.node).await?;
    let start = v1::RestoreVolumeStart { volume: client.qualify(&volume), ..start };
    let mut api = client.transfers().await?;
    let (to, requests) = mpsc::channel(1);
    let response = tokio::select! {
        response = api.restore_volume(ReceiverStream::new(requests)) => response.map_err(refused)?,
        Err(error) = upload(start, file, to) => return Err(about(path)(error)),
    };
    let summary = response.into_inner().summary.unwrap_or_default();
    warn(&summary);
    say!("{volume} restored ({})", bytes(summary.bytes));
    Ok(())
}

pub(super) async fn relocate(client: &ClientArguments, volume: &str, node: &str, force: bool) -> Result<(), Error> {
    let request = v1::MoveVolumeRequest { volume: client.qualify(volume), node: node.to_owned(), force };
    let mut responses = client.transfers().await?.move_volume(request).await.map_err(refused)?.into_inner();
    let mut meter = TransferMeter::new(None);
    let summary = loop {
        match responses.message().await?.ok_or(Error::NoAnswer)?.message {
            Some(moving::Message::Progress(done)) => meter.show(done),
            Some(moving::Message::End(summary)) => break summary,
            None => {}
        }
    };
    drop(meter);
    warn(&summary);
    match summary.bytes {
        0 => say!("{volume} is on {node}; there was nothing to copy"),
        size => say!("{volume} moved to {node} ({})", bytes(size)),
    }
    Ok(())
}

/// Creates a volume that does not exist, but only with a node: otherwise its name is more likely misspelled.
async fn create_if_missing(client: &ClientArguments, volume: &str, node: &str) -> Result<(), Error> {
    let mut api = client.volumes().await?;
    match api.get_volume_by_name(v1::GetVolumeByNameRequest { volume: client.qualify(volume) }).await {
        Ok(_) => Ok(()),
        Err(status) if status.code() != Code::NotFound => Err(status.into()),
        Err(status) if node.is_empty() => {
            Err(tonic::Status::not_found(format!("{}: use --node to create it", status.message())).into())
        }
        Err(_) => {
            let (stack, name) = client.stack().resolve(volume);
            let (stack, name, node) = (stack.to_proto(), name.to_owned(), node.to_owned());
            let request = v1::CreateVolumeRequest { stack, name, node, request_id: request_id(), ..Default::default() };
            api.create_volume(request).await?;
            Ok(())
        }
    }
}

/// Sends the requests of a restore. Stops early if the call has ended; its status then says why.
async fn upload(
    start: v1::RestoreVolumeStart,
    file: File,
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

/// Waits for SIGINT or SIGTERM, and returns the exit code that a shell would report for it.
async fn interruption() -> io::Result<u8> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => Ok(130),
        _ = terminate.recv() => Ok(143),
    }
}

fn warn(summary: &v1::TransferSummary) {
    summary.warnings.iter().for_each(|warning| output::warn(warning));
}

fn about(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::File { path: path.to_owned(), source }
}
