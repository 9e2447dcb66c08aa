//! `warren backup restore`.

use clap::Args;
use warren_proto::v1;
use warren_spec::Stack;

use super::{await_restore, given_stack, list};
use crate::{
    client::{ClientArguments, stack_name},
    error::Error,
    objects::service,
    options::time,
    output::{self, say},
    waiting::{self, WaitArguments},
};

#[derive(Args, Debug)]
#[command(mut_arg("wait", |wait| wait.help("Wait until the data is restored and the services are ready; exits 1 with the reason on failure")))]
#[command(mut_arg("timeout", |timeout| timeout.help("How long --wait waits for the services, once the data is restored [default: 60s after the last progress]")))]
pub(crate) struct Arguments {
    /// Restore only this volume, which is created if necessary, or a mount as STACK:SOURCE; may be repeated.
    #[arg(long = "volume", value_name = "NAME")]
    volumes: Vec<String>,
    /// Take the data from the backups of another stack.
    #[arg(long, value_name = "STACK", value_parser = stack_name)]
    from: Option<Stack>,
    /// Use the last backup up to a time, like 2026-11-22T10:00:00Z, or 48h for so long ago [default: the last one]
    #[arg(long, value_name = "TIME", value_parser = time::past)]
    at: Option<pbjson_types::Timestamp>,
    /// Use the backup with this ID.
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    /// Node for the data [default: each volume's own, or one that suits its services]
    #[arg(long)]
    node: Option<String>,
    /// Replace the content of volumes and mounts that are not empty.
    #[arg(long)]
    force: bool,
    /// Only print what would be restored.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArguments,
}

pub(super) async fn run(arguments: Arguments, client: &ClientArguments) -> Result<(), Error> {
    let Arguments { volumes, from, at, backup, node, force, dry_run, wait } = arguments;
    let request = v1::RestoreBackupRequest {
        stack: given_stack(client),
        volumes,
        from_stack: from.map(|stack| stack.to_string()).unwrap_or_default(),
        at,
        backup_id: backup.unwrap_or_default(),
        node: node.unwrap_or_default(),
        force,
        dry_run,
    };
    let response = client.backups().await?.restore_backup(request).await?.into_inner();
    let v1::BackupRestore { id, volumes, mounts, services, .. } = response.restore.unwrap_or_default();
    output::warn_all(&response.warnings);
    output::table(["VOLUME", "NODE", "BACKUP", "TAKEN"], volumes.into_iter().chain(mounts).map(row));
    if !services.is_empty() {
        say!("restarts {}", services.join(", "));
    }
    if !wait.wait {
        say!(
            "{}",
            if dry_run { "dry run: nothing was changed" } else { "the restore has started: see `warren backup ls`" }
        );
        return Ok(());
    }

    let ended = await_restore(client, &id).await?;
    if !ended.error.is_empty() {
        return Err(Error::Backup(format!("the restore has failed: {}", ended.error)));
    }
    for v1::VolumeRestore { name, displaced, .. } in ended.mounts.iter().filter(|mount| !mount.displaced.is_empty()) {
        output::warn(&format!("files that were in {name} have made way: that node keeps them in {displaced}"));
    }
    let mut outcome = Ok(());
    if !response.unsaved_volumes.is_empty() {
        let names = response.unsaved_volumes.join(", ");
        outcome = Err(Error::Backup(format!("these volumes stay lost, for lack of a backup: {names}")));
    } else if response.uncovered.is_empty() {
        say!("the data is restored");
    } else {
        say!("the volumes are restored, but not {}", response.uncovered.join(", nor "));
    }
    // Their names are qualified.
    let client = &client.in_stack(Stack::DEFAULT);
    let mut restarted = Vec::new();
    for name in &services {
        restarted.push(service::get(client, name).await?);
    }
    Error::all([outcome, waiting::ready(client, restarted, wait).await])
}

fn row(volume: v1::VolumeRestore) -> [String; 4] {
    let (backup, taken) = match volume.taken_at {
        Some(at) => (volume.backup_id, format!("{} ({})", list::time(Some(at)), output::ago(Some(&at)))),
        None => ("-".to_owned(), "excluded: it starts without data".to_owned()),
    };
    [volume.name, volume.hostname, backup, taken]
}
