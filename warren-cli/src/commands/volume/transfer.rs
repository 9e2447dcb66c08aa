//! `warren volume backup`, `restore` and `move`.

use std::{fs::File, io, os::fd::AsFd as _, path::Path};

use tonic::Code;
use warren_proto::v1::{self, backup_volume_response as backup, move_volume_response as moving};

use super::destination::BackupDestination;
use crate::{
    client::ClientArguments,
    content::archive,
    error::Error,
    objects::request_id,
    output::{self, progress::TransferMeter, say, size::bytes, terminal},
    signals::interruption,
};

pub(super) async fn back_up(client: &ClientArguments, volume: &str, path: &Path) -> Result<(), Error> {
    if path == "-" && terminal::is_output() {
        return Err(Error::Usage("cannot write an archive to a terminal: name a file, or redirect the output".into()));
    }
    let mut destination = BackupDestination::open(path).map_err(about(path))?;
    let is_file = matches!(destination, BackupDestination::File { .. });
    let download = async {
        let request = v1::BackupVolumeRequest { volume: client.qualify(volume) };
        let mut responses = client.transfers().await?.backup_volume(request).await?.into_inner();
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
    let summary = archive::restore(client, start, file, path, async { Ok(()) }).await?;
    warn(&summary);
    say!("{volume} restored ({})", bytes(summary.bytes));
    Ok(())
}

pub(super) async fn relocate(client: &ClientArguments, volume: &str, node: &str, force: bool) -> Result<(), Error> {
    let request = v1::MoveVolumeRequest { volume: client.qualify(volume), node: node.to_owned(), force };
    let mut responses = client.transfers().await?.move_volume(request).await?.into_inner();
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

fn warn(summary: &v1::TransferSummary) {
    summary.warnings.iter().for_each(|warning| output::warn(warning));
}

fn about(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::File { path: path.to_owned(), source }
}
